"""Reads and writes keys, secrets and tokens, in files that only their owner can read.

Every private key and secret passes through here, which encrypts it in a protected directory.

A test finds modules that handle keys in any other way.

``read_key`` may return a key in a hardware token. Such a key has ``is_external`` set, cannot be exported, and gives a
different signature each time. Its ``sign`` blocks for a limited time and may raise ``SignerUnavailable``. That is a
``StoreError``, so agents retry it like a failed write, but code that runs in the driver's turn must catch it, or the
node stops. The engine moves its guard before it signs, so a missed signature is like a lost message.

Source: docs/operate/keys.md, "Keys".
"""

import os
import re
import secrets
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Final

import msgspec

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, config_errors
from ledger.storage.durable_files import is_present, locked, replace_file
from ledgerd.base.runtime.keys import envelope
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.base.runtime.keys.protected_files import lock_for, plain_contents, unlock
from ledgerd.base.runtime.keys.token_key import TokenKey, open_token_key
from ledgerd.base.runtime.keys.token_uri import is_token_uri

ROLES: Final = {
    "cdr": "submit CDRs and call records, which the node or agent signs",
    "transactions": "submit signed transactions, rule decisions and cosignatures",
    "calls": "announce calls, request verdicts and look up the carrier of a number",
    "registrations": "register the SIP address at which a customer can be called",
    "read": "read the chain's records, members and metrics, without phone numbers or amounts",
    "private": "read phone numbers, Call-IDs and other private fields of your own calls",
    "settle-read": "view what you and your partners owe each other",
    "settle": "view accounts, and sign statements, dispute steps, corrections, notes and rate notices",
    "submit": "all of cdr, transactions, calls and registrations",
}
"""Each role of a token with a description; those with few rights first."""

_INCLUDED: Final = {
    "submit": ("cdr", "transactions", "calls", "registrations"),
    "private": ("read",),
    "settle-read": ("read",),
    "settle": ("settle-read", "read"),
}
ADMIN_ROLES: Final = ("settle", "private", "submit")
"""They include all others, so an administrator cannot grant more than it has."""
CHAIN_ROLES: Final = frozenset({"transactions", "read"})
"""The roles that can be limited to some of a service's chains."""


def with_included_roles(roles: Iterable[str]) -> frozenset[str]:
    """Return ``roles`` and the roles that they include."""
    return frozenset(one for role in roles for one in (role, *_INCLUDED.get(role, ())))


DEVELOPMENT_MARK = b"DEVELOPMENT ONLY"
"""Text in the first line of each key file of a development network. Such a key is refused without ``--dev``."""
DEVELOPMENT_NAME = "development"
"""Name of the chains that ``ledgerd --dev`` founds."""
DEVELOPMENT_NAMES = frozenset({DEVELOPMENT_NAME, "devnet"})
"""With that of this repository's ``genesis.json``. An agent accepts development keys only for these chains."""
SECRET_BYTES = 32
SHA256_HEX = re.compile(r"[0-9a-f]{64}")
FILE_BYTES_MAX = 1024 * 1024
"""Size limit for files with keys, secrets or tokens; a device given by mistake may have no end."""
EDITED_BYTES_MAX = 64 * 1024 * 1024
"""Size limit for a tokens file that is listed or edited, so that one that became too large can be reduced."""


class Token(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An API token, of which only the SHA-256 is stored."""

    name: str
    sha256: str
    roles: list[str]
    ends_ms: Annotated[int, msgspec.Meta(ge=0)] = 0
    """When the token expires; 0: never."""
    chains: list[str] = []
    """The chains of a service for which it is valid. Without any, ``transactions`` is valid for the shared ones."""
    has_exact_roles: bool = False
    """False if it is from before the role ``read``, which it then has at a standalone node. See ``new_token``."""


def with_former_reading(tokens: Iterable[Token]) -> list[Token]:
    """Return a standalone node's tokens. Those from when anyone could read it gain ``read``.

    Their file is not rewritten, because it may be read-only.
    """
    return [
        token
        if token.has_exact_roles or "read" in with_included_roles(token.roles)
        else msgspec.structs.replace(token, roles=[*token.roles, "read"])
        for token in tokens
    ]


def read_key(path: Path, *, is_dev: bool) -> PrivateKey:
    """Read a private key from a PEM file, or open that of a ``pkcs11:`` URI. Raises ConfigError, with a hint."""
    if is_token_uri(path):
        return open_token_key(str(path))
    data = read_private_file(path, "private key", "Create a key with: ledgerctl keygen " + str(path))
    if DEVELOPMENT_MARK in data and not is_dev:
        raise ConfigError(
            "development keys are public and can be used only on a development chain, whose nodes run with --dev",
            where=str(path),
            hint="Create your own with: ledgerctl keygen FILE",
        )
    return PrivateKey.from_pem(data[data.find(b"-----BEGIN") :] if b"-----BEGIN" in data else data, where=str(path))


def write_key(path: Path, key: PrivateKey, *, comment: str = "", lock: Lock | None = None) -> None:
    """Write a private key to a new file that only its owner can read. Raises ConfigError if the file exists."""
    head = f"# {comment}\n".encode() if comment else b""
    write_private(path, stored_keys(path, head + key.to_pem(), lock))


def key_for_process(key: PrivateKey) -> bytes:
    """Return what a child process needs to sign with a key. It must only be sent over a socket, and never stored."""
    return key.to_reference() if isinstance(key, TokenKey) else key.to_pem()


def key_from_process(data: bytes) -> PrivateKey:
    """Return the key for a result of ``key_for_process``."""
    return (
        PrivateKey.from_pem(data, where="the node key") if data.startswith(b"-----") else TokenKey.from_reference(data)
    )


def write_secret(path: Path, secret: bytes, *, lock: Lock | None = None) -> None:
    """Write a member's secret to a new file that only its owner can read. Raises ConfigError if the file exists."""
    write_private(path, stored_secret(path, secret.hex().encode() + b"\n", lock))


def stored_keys(path: Path, pem: bytes, lock: Lock | None = None) -> bytes:
    """Return PEM keys as they must be stored: encrypted with ``lock``, or else if the directory is protected."""
    lock = lock or lock_for(path)
    return pem if lock is None else envelope.encrypt_keys(pem, lock)


def stored_secret(path: Path, data: bytes, lock: Lock | None = None) -> bytes:
    """Return the contents of any other secret file as they must be stored; see ``stored_keys``."""
    lock = lock or lock_for(path)
    return data if lock is None else envelope.encrypt_secret(data, lock)


def read_private_file(path: Path, description: str, hint: str = "", *, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    """Return the plain contents of a file with a key or a secret, which may be encrypted. Raises ConfigError."""
    return plain_contents(path, read_small_file(path, description, hint, bytes_max=bytes_max))


def tls_password(key_file: Path) -> bytes:
    """Return the password for ``SSLContext.load_cert_chain``, which reads a key's file itself. Raises ConfigError.

    It is empty for a plain key. Without any password, OpenSSL would ask at the terminal.
    """
    data = read_small_file(key_file, "certificate's key")
    return unlock(key_file, data).passphrase if envelope.is_encrypted(data) else b""


def read_secret(path: Path) -> bytes:
    """Read a member's 32-byte secret from a file with hex digits. Raises ConfigError."""
    text = read_private_file(path, "member secret", f"Create a secret with: ledgerctl keygen --secret {path}").strip()
    try:
        secret = bytes.fromhex(text.decode("ascii"))
    except ValueError, UnicodeDecodeError:
        secret = b""
    if len(secret) != SECRET_BYTES:
        raise ConfigError("invalid member secret", where=str(path), expected=f"{SECRET_BYTES} bytes in hex")
    return secret


def new_secret() -> bytes:
    """Return a new random member secret."""
    return secrets.token_bytes(SECRET_BYTES)


def new_token(name: str, roles: list[str], ends_ms: int = 0, chains: Iterable[str] = ()) -> tuple[str, Token]:
    """Return a new random token, and its entry for the tokens file."""
    text = "lt_" + secrets.token_urlsafe(32)
    # A stored token without this mark can read, whatever its roles.
    lacks_reading = "read" not in with_included_roles(roles)
    digest = sha256(text.encode()).hexdigest()
    return text, Token(name, digest, roles, ends_ms, chains=list(chains), has_exact_roles=lacks_reading)


def read_tokens(path: Path, *, bytes_max: int = FILE_BYTES_MAX) -> list[Token]:
    """Read the tokens in a JSON file. Raises ConfigError naming file and field."""
    hint = f"Create the file with: ledgerctl token new NAME --role ROLE --file {path}"
    data = read_small_file(path, "tokens file", hint, _revoke_hint(path), bytes_max=bytes_max)
    try:
        tokens = msgspec.json.decode(data, type=list[Token])
    except (msgspec.DecodeError, RecursionError) as error:
        raise ConfigError(f"invalid tokens file: {error}", where=str(path)) from None
    for token in tokens:
        where = f"{path}: {token.name}"
        unknown = sorted(set(token.roles) - set(ROLES))
        if unknown:
            raise ConfigError("unknown role", where=where, expected=", ".join(ROLES), actual=", ".join(unknown))
        if not SHA256_HEX.fullmatch(token.sha256):
            # Do not show the value, because it may be the token itself.
            raise ConfigError("invalid token hash", where=where, expected="64 hex digits")
    return tokens


def _revoke_hint(path: Path) -> str:
    return (
        f"List the tokens with ledgerctl token list --file {path}, "
        f"then revoke unused ones with ledgerctl token revoke NAME --file {path}"
    )


@contextmanager
def edit_tokens(path: Path) -> Iterator[list[Token]]:
    """Yield the tokens in a file as a list that the caller may change, then save it. The file need not exist.

    Until the context ends, other programs that want to change the file have to wait. If this raises ConfigError, the
    file stays unchanged.
    """
    with ExitStack() as stack:
        with config_errors("cannot open the directory", str(path.parent)):
            stack.enter_context(locked(path.parent))
        before = read_tokens(path, bytes_max=EDITED_BYTES_MAX) if is_present(path) else []
        tokens = list(before)
        yield tokens
        if tokens != before:
            data = msgspec.json.format(msgspec.json.encode(tokens), indent=2) + b"\n"
            if len(data) > FILE_BYTES_MAX and len(tokens) >= len(before):
                # Nodes and agents would refuse to read the file, so that no token would be valid any more.
                raise ConfigError(
                    "too many tokens for one file",
                    where=str(path),
                    expected=f"at most {FILE_BYTES_MAX} bytes",
                    actual=f"{len(data)} bytes with {len(tokens)} tokens",
                    hint=_revoke_hint(path),
                )
            with config_errors("cannot write the file", str(path)):
                replace_file(path, data)


class ReloadableFile[T]:
    """The contents of a small file that may change while the program runs.

    Attributes:
        value: the contents when the file was last read.
    """

    def __init__(self, path: Path, read: Callable[[Path], T]) -> None:
        """Read the file. Raises what ``read`` raises."""
        self.path = path
        self._read = read
        self._state = _state_of(path)
        self.value = read(path)

    def refresh(self) -> bool:
        """Read the file again if it has changed; return whether it has.

        If the changed file is invalid, raises the error of ``read`` and keeps ``value``. Later calls return False
        until the file changes again.
        """
        state = _state_of(self.path)
        if state == self._state:
            return False
        self._state = state
        self.value = self._read(self.path)
        return True


def _state_of(path: Path) -> bytes | tuple[int, ...]:
    """Return a value that changes whenever the contents of a file change; empty if there is no file.

    For a regular file, the value is its contents, because a file with another token may have the same size and
    modification time.
    """
    try:
        found = path.stat()
        if stat.S_ISREG(found.st_mode):
            with path.open("rb") as file:
                return file.read(FILE_BYTES_MAX + 1)
    except OSError:
        return ()
    # The contents of a pipe can be read only once, so its metadata must do.
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def write_private(path: Path, data: bytes) -> None:
    """Write a new file that only its owner can read, and sync it. Raises ConfigError."""
    try:
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise ConfigError(
            "the file already exists", where=str(path), hint="Choose a different name, or move the existing file"
        ) from None
    except OSError as error:
        raise ConfigError(f"cannot write the file: {error.strerror}", where=str(path)) from None
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(data)
            file.flush()
            # Otherwise the chain might know a key before it is on disk.
            os.fsync(handle)
    except OSError as error:
        # An incomplete file would prevent another attempt.
        path.unlink(missing_ok=True)
        raise ConfigError(f"cannot write the file: {error.strerror}", where=str(path)) from None


def make_private_directory(path: Path) -> None:
    """Create a directory and its parents if necessary, only for their owner. Raises ConfigError."""
    hint = "Choose a directory that this user can write to"
    with config_errors("cannot create the directory", str(path), hint):
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    # The permission bits are not enough: on a read-only file system, not even root can write.
    if not os.access(path, os.W_OK | os.X_OK):
        raise ConfigError("the directory is not writable", where=str(path), hint=hint)


def read_small_file(
    path: Path, description: str, hint: str = "", hint_if_large: str = "", *, bytes_max: int = FILE_BYTES_MAX
) -> bytes:
    """Read a small file. Raises ConfigError naming ``description`` if it is unreadable or too large."""
    with config_errors(f"cannot read the {description}", str(path), hint), path.open("rb") as file:
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        expected = f"at most {bytes_max} bytes"
        raise ConfigError(f"the {description} is too large", where=str(path), expected=expected, hint=hint_if_large)
    return data


def read_token(path: Path) -> str:
    """Read the bearer token in a file. Raises ConfigError."""
    where = f"--token-file {path}"
    try:
        token = path.read_text("ascii").strip()
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", where=where) from None
    except UnicodeDecodeError:
        raise ConfigError("invalid token", where=where, expected="ASCII text") from None
    if not token or not token.isprintable() or " " in token:
        raise ConfigError("invalid token", where=where, expected="a single line without spaces")
    return token

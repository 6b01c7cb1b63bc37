"""Stores the secrets of partner references in a file that is encrypted with the member's secret.

For each agreement, the file has the secret of one day. Those of later days can be derived from it, but not those of
earlier days. To delete earlier days, the file is replaced by one with a later secret. After that, nobody can test
whether a number occurs in the records of those days.

Source: docs/operate/privacy.md, "Links".
"""

import secrets
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.errors import ConfigError, StoreDamaged, StoreError
from ledger.partner_references import SECRET_BYTES, ReferenceSecret
from ledger.state_entries import Day
from ledger.storage.durable_files import replace_file
from ledgerd.records.vault.key_files import derive_key
from ledgerd.records.vault.key_lines import NONCE_BYTES

BYTES_MAX: Final = 16 << 20


class _Line(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A line of the file: the encrypted secret of one agreement."""

    member_id: str
    number: Annotated[int, msgspec.Meta(ge=1)]
    day: Day
    last_day: Day | None
    wrapped: str


def read_reference_secrets(path: Path, member_secret: bytes) -> list[ReferenceSecret]:
    """Return the secrets in the file; none if the file does not exist.

    Raises ConfigError if the file is another member's or cannot be read, StoreDamaged if it is invalid.
    """
    return decrypt_reference_secrets(read_links_file(path), path, member_secret)


def read_links_file(path: Path) -> bytes:
    """Return the contents of the file; empty if it does not exist. Raises ConfigError."""
    try:
        with path.open("rb") as file:
            return file.read(BYTES_MAX)
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise ConfigError(f"cannot be read: {error.strerror}", where=str(path)) from None


def decrypt_reference_secrets(data: bytes, path: Path, member_secret: bytes) -> list[ReferenceSecret]:
    """Return the secrets in the contents of a file. Raises as ``read_reference_secrets`` does."""
    cipher = AESGCM(derive_key(member_secret, "links"))
    found = []
    for number, text in enumerate(data.splitlines(), 1):
        try:
            line = msgspec.json.decode(text, type=_Line)
            wrapped = bytes.fromhex(line.wrapped)
            secret = cipher.decrypt(wrapped[:NONCE_BYTES], wrapped[NONCE_BYTES:], _associated_data(line))
        except (msgspec.DecodeError, ValueError) as error:
            raise StoreDamaged(
                f"invalid line in links file: {error}", where=f"{path}:{number}", hint=_OWN_FILE_HINT
            ) from None
        except InvalidTag:
            raise ConfigError(
                "cannot be decrypted with this member secret", where=f"{path}:{number}", hint=_OWN_FILE_HINT
            ) from None
        found.append(ReferenceSecret(line.member_id, line.number, line.day, line.last_day, secret))
    return found


_OWN_FILE_HINT: Final = "Use the file that ledger-settle wrote with the same member secret"


def write_reference_secrets(path: Path, member_secret: bytes, links: Iterable[ReferenceSecret]) -> None:
    """Replace the file with one that has these secrets, durably. Only its owner can read it. Raises StoreError."""
    cipher = AESGCM(derive_key(member_secret, "links"))
    lines = []
    for link in links:
        assert len(link.secret) == SECRET_BYTES
        line = _Line(link.member_id, link.number, link.day, link.last_day, "")
        nonce = secrets.token_bytes(NONCE_BYTES)
        wrapped = nonce + cipher.encrypt(nonce, link.secret, _associated_data(line))
        lines.append(msgspec.json.encode(msgspec.structs.replace(line, wrapped=wrapped.hex())) + b"\n")
    replace_private_file(path, b"".join(lines))


def _associated_data(line: _Line) -> bytes:
    return msgspec.json.encode([line.member_id, line.number, line.day])


def replace_private_file(path: Path, data: bytes) -> None:
    """Replace a file atomically with one that only its owner can read. Raises StoreError."""
    try:
        replace_file(path, data)
    except OSError as error:
        raise StoreError(f"cannot be written: {error.strerror}", where=str(path)) from None

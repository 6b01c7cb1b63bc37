"""A private key in a hardware token, which signs within a deadline or not at all.

Consensus signs on the event loop, so a signature there has a short deadline and goes first. A late signature is
discarded. After a failure, every request fails at once, until a test signature in the background is in time again.
A token that hangs therefore delays the loop only once.

A signature that has begun cannot be interrupted. The deadline therefore counts from the start of a signature, which may
first wait as long again for its turn.

Source: docs/operate/keys.md, "A hardware token".
"""

import hmac
import os
import secrets
import threading
import time
import weakref
from collections.abc import Iterable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

import msgspec
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ledger.crypto import ORDER, PrivateKey, is_valid_signature, key_id_of
from ledger.errors import ConfigError, LedgerError, SignerUnavailable
from ledgerd.base.runtime.keys import passphrases
from ledgerd.base.runtime.keys.token_uri import TokenUri, is_token_uri, parse_token_uri

if TYPE_CHECKING:
    from ledgerd.base.runtime.keys.token_module import TokenModule

LOOP_DEADLINE_S: Final = 0.3
"""For votes and blocks. A producer may need two signatures in a slot of one second."""
THREAD_DEADLINE_S: Final = 3.0
"""For transactions and handshakes, which wait behind them."""
COMMAND_DEADLINE_S: Final = 60.0
"""For a login, and for a command, whose user may have to touch the token."""
PROBE_INTERVAL_S: Final = 1.0
PIN_CREDENTIAL: Final = "ledgerd.pin"
keys_in_use: Final = weakref.WeakSet["TokenKey"]()
"""For the metrics."""
_typed_pins: dict[tuple[object, ...], str] = {}


class _Reference(msgspec.Struct, frozen=True, array_like=True):
    """What another process of the same program needs to use a key."""

    uri: str
    pin: str
    public_key: bytes
    secret_seed: bytes


class TokenKey(PrivateKey):
    """Signs with a key that never leaves its token. Its signatures are random, so the same digest has many.

    Attributes:
        secret_seed: what ``derive_secret`` starts from; random unless the node sets a lasting one.
        problem: why the token does not sign at present; empty while it does.
        failures: the number of signatures that were missed.
    """

    is_external = True

    def __init__(self, uri: TokenUri, pin: str, public_key: bytes) -> None:
        self.uri = uri
        self.public_key = public_key
        self.key_id = key_id_of(public_key)
        self.secret_seed = secrets.token_bytes(32)
        self.problem = ""
        self.failures = 0
        self._pin = pin
        self._module = _module_of(uri)
        self._changing = threading.Lock()
        keys_in_use.add(self)

    def sign(self, digest: bytes) -> bytes:
        """Return ``r || s`` (64 bytes, low s) over a 32-byte digest. Raises SignerUnavailable."""
        deadline_s = _deadline_here()
        problem = self.problem
        if not problem:
            try:
                return self._sign_within(digest, deadline_s)
            except LedgerError as error:
                problem = error.what
            if deadline_s < COMMAND_DEADLINE_S:
                self._suspend(problem, deadline_s)
        self.failures += 1
        raise SignerUnavailable(problem, where=self.uri.name, hint="Check the token, and retry")

    def check_signing(self) -> None:
        """Raise ConfigError unless the key can sign, before a chain comes to depend on it."""
        self._sign_within(os.urandom(32), COMMAND_DEADLINE_S)

    def _sign_within(self, digest: bytes, deadline_s: float, *, is_probe: bool = False) -> bytes:
        has_begun = threading.Event()

        def job() -> bytes:
            has_begun.set()
            return self._module.sign(self.uri, self._pin, digest)

        future = self._module.submit(self.uri, job, is_urgent=deadline_s <= LOOP_DEADLINE_S and not is_probe)
        # A probe goes last, so its wait says nothing about how long a vote would wait.
        if not has_begun.wait(COMMAND_DEADLINE_S if is_probe else deadline_s) and future.cancel():
            raise _late_error(self.uri, deadline_s)
        raw = _result_within(future, deadline_s, self.uri)
        s = int.from_bytes(raw[32:]) % ORDER
        signature = raw[:32] + min(s, ORDER - s).to_bytes(32)
        # Peers would ban this node for the signatures of another token with the same labels.
        if not is_valid_signature(self.public_key, digest, signature):
            raise ConfigError("the token has signed with a different key", where=self.uri.name)
        return signature

    def _suspend(self, problem: str, deadline_s: float) -> None:
        from ledgerd.base.runtime.logs import get_log

        with self._changing:
            if self.problem:
                return
            self.problem = problem
        get_log("token").error("token does not sign", key=self.uri.name, reason=problem)
        threading.Thread(target=self._probe_until_back, args=(deadline_s,), name="pkcs11-probe", daemon=True).start()

    def _probe_until_back(self, deadline_s: float) -> None:
        from ledgerd.base.runtime.logs import get_log

        while self.problem:
            time.sleep(PROBE_INTERVAL_S)
            try:
                # The first may include a login. Nobody knows a message with a random digest.
                self._sign_within(os.urandom(32), COMMAND_DEADLINE_S, is_probe=True)
                self._sign_within(os.urandom(32), deadline_s, is_probe=True)
            except LedgerError as error:
                self.problem = error.what
            else:
                get_log("token").info("token signs again", key=self.uri.name)
                self.problem = ""
                return

    def derive_secret(self, digest: bytes) -> bytes:
        """Return a secret for the purpose that ``digest`` names, from ``secret_seed``."""
        return hmac.digest(self.secret_seed, self.key_id + digest, "sha512")

    def to_pem(self) -> NoReturn:
        """Raise ConfigError."""
        hint = "Only a separate node, an agent and commands can use such a key"
        raise ConfigError("a key in a token cannot be copied", where=self.uri.name, hint=hint)

    def exchange(self, public_key: bytes) -> NoReturn:  # noqa: ARG002
        """Raise ConfigError."""
        raise ConfigError("a key in a token can only sign", where=self.uri.name)

    def to_reference(self) -> bytes:
        """Return the argument of ``from_reference``. It contains the PIN."""
        return msgspec.json.encode(_Reference(self.uri.text, self._pin, self.public_key, self.secret_seed))

    @classmethod
    def from_reference(cls, data: bytes) -> TokenKey:
        """Return the key of another process, without waiting for the token."""
        reference = msgspec.json.decode(data, type=_Reference)
        key = cls(parse_token_uri(reference.uri), reference.pin, reference.public_key)
        key.secret_seed = reference.secret_seed
        # Log in now, because that takes longer than a signature may.
        key._module.submit(key.uri, partial(key._module.read_point, key.uri, key._pin))
        return key


def token_problem(key: PrivateKey | None) -> str:
    """Return a sentence if a key is in a token that does not sign at present; else an empty text."""
    if isinstance(key, TokenKey) and key.problem:
        return f"the hardware token of {key.uri.name} does not sign: {key.problem}"
    return ""


def _deadline_here() -> float:
    # Imported late: every command imports this module, and few need an event loop.
    import asyncio

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return COMMAND_DEADLINE_S if threading.current_thread() is threading.main_thread() else THREAD_DEADLINE_S
    return LOOP_DEADLINE_S


def _result_within[T](future: Future[T], deadline_s: float, uri: TokenUri) -> T:
    try:
        return future.result(deadline_s)
    except TimeoutError:
        future.cancel()
        raise _late_error(uri, deadline_s) from None


def _late_error(uri: TokenUri, deadline_s: float) -> ConfigError:
    return ConfigError(f"the token has not responded within {deadline_s:g} s", where=uri.name)


def _module_of(uri: TokenUri) -> TokenModule:
    try:
        from ledgerd.base.runtime.keys.token_module import module_at
    except ImportError:
        hint = "Install it with: pip install python-pkcs11"
        raise ConfigError("keys in a token require the python-pkcs11 package", where=uri.name, hint=hint) from None
    return module_at(os.path.realpath(uri.module) if "/" in uri.module else uri.module)


def read_pin(uri: TokenUri) -> str:
    """Return a token's PIN: from ``pin-source``, else a systemd credential, else the terminal. Raises ConfigError."""
    file = uri.pin_file or passphrases.credential_file(PIN_CREDENTIAL)
    if file is not None:
        return passphrases.read_line(file, "PIN").decode(errors="replace")
    token = (uri.module, uri.token)
    pin = _typed_pins.get(token) or passphrases.prompt(f"PIN for {uri.name}: ").decode(errors="replace")
    if not pin:
        hint = "Add &pin-source=FILE to the URI, or run the command in a terminal"
        raise ConfigError("the token's PIN is required", where=uri.name, hint=hint)
    _typed_pins[token] = pin
    return pin


def ask_for_pins(keys: Iterable[Path]) -> None:
    """Get the PINs of a long-running program's keys while it may still ask at the terminal. Raises ConfigError."""
    for key in filter(is_token_uri, keys):
        read_pin(parse_token_uri(str(key)))


def token_has_key(text: str) -> bool:
    """Return whether the key that a URI names exists. Raises ConfigError."""
    uri = parse_token_uri(text)
    module = _module_of(uri)
    return _result_within(module.submit(uri, partial(module.has_key, uri, read_pin(uri))), COMMAND_DEADLINE_S, uri)


def open_token_key(text: str, *, create: bool = False) -> TokenKey:
    """Return the key that a URI names, after creating it if asked to. Raises ConfigError."""
    uri = parse_token_uri(text)
    module = _module_of(uri)
    pin = read_pin(uri)
    if create:
        _result_within(module.submit(uri, partial(module.generate, uri, pin)), COMMAND_DEADLINE_S, uri)
    point = _result_within(module.submit(uri, partial(module.read_point, uri, pin)), COMMAND_DEADLINE_S, uri)
    try:
        public_key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), point)
    except ValueError:
        raise ConfigError("the token has returned an invalid public key", where=uri.name) from None
    return TokenKey(uri, pin, public_key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint))

"""Calls a PKCS #11 module, always from one thread of its own, so that a token that hangs stops no other thread.

Many modules recover, or notice a token that has returned, only when they are initialised again. Such a *reset* ends
the sessions of all the module's tokens, and a login may take longer than a signature is allowed to. A failing key
therefore resets the module at once only if no other key works, and otherwise every ``RESET_INTERVAL_S``.

Source: docs/operate/keys.md, "A hardware token".
"""

import itertools
import queue
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import cache
from typing import Any, Final, NamedTuple

import pkcs11
from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass, TokenFlag

from ledger.errors import ConfigError
from ledgerd.base.runtime.keys.passphrases import PinRefused
from ledgerd.base.runtime.keys.token_library import TokenLibrary
from ledgerd.base.runtime.keys.token_uri import TokenUri

_P256: Final = bytes.fromhex("06082a8648ce3d030107")
"""The object identifier of the curve, in DER."""
_POINT_BYTES: Final = 65
_PIN_FAULTS: Final = (pkcs11.PinIncorrect, pkcs11.PinInvalid, pkcs11.PinLenRange, pkcs11.PinLocked, pkcs11.PinExpired)
_SESSION_FAULTS: Final = (
    pkcs11.SessionHandleInvalid,
    pkcs11.SessionClosed,
    pkcs11.UserNotLoggedIn,
    pkcs11.DeviceRemoved,
    pkcs11.TokenNotPresent,
)
_FAULTS: Final = (pkcs11.PKCS11Error, RuntimeError, ConfigError)
RESET_INTERVAL_S: Final = 60.0


class _OpenKey(NamedTuple):
    """A private key whose last use has succeeded."""

    handle: Any
    pin: str
    needs_pin_to_sign: bool


class TokenModule:
    """One loaded module. Only ``submit`` may be called from other threads; it runs the other methods."""

    def __init__(self, path: str) -> None:
        self._library = TokenLibrary(path)
        self._sessions: dict[bytes, Any] = {}
        """By the token's serial number. A login applies to all sessions with a token, so there is only one."""
        self._serials: dict[TokenUri, bytes] = {}
        """The token in which each key was last looked for."""
        self._private_keys: dict[TokenUri, _OpenKey] = {}
        self._failing: set[TokenUri] = set()
        self._reset_due_s = 0.0
        self._refused_pins: set[tuple[bytes, str]] = set()
        self._jobs: queue.PriorityQueue[tuple[bool, int, Callable[[], Any], Future[Any]]] = queue.PriorityQueue()
        self._job_numbers = itertools.count()
        threading.Thread(target=self._work, name="pkcs11", daemon=True).start()

    def submit[T](self, uri: TokenUri, job: Callable[[], T], *, is_urgent: bool = False) -> Future[T]:
        """Run a job for a key; urgent ones go first. The future raises ConfigError, and may be cancelled."""
        future: Future[T] = Future()
        self._jobs.put((not is_urgent, next(self._job_numbers), lambda: self._run(uri, job), future))
        return future

    def _work(self) -> None:
        while True:
            _, _, job, future = self._jobs.get()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(job())
                except Exception as error:  # noqa: BLE001 - raised in the thread that waits
                    future.set_exception(error)

    def _run[T](self, uri: TokenUri, job: Callable[[], T]) -> T:
        try:
            result = job()
        except _FAULTS as error:
            self._recover(uri, error)
            if isinstance(error, ConfigError):
                raise
            raise ConfigError(f"the token has failed: {str(error) or type(error).__name__}", where=uri.name) from None
        self._failing.discard(uri)
        return result

    def _recover(self, uri: TokenUri, error: Exception) -> None:
        """Prepare the next attempt with a key that has failed, at the least cost to the keys that work."""
        self._forget(uri, error)
        if uri not in self._failing:
            self._failing.add(uri)
            self._reset_due_s = time.monotonic() + RESET_INTERVAL_S
            # A key that is rarely used may have failed too, and must not delay the reset.
            for other, key in list(self._private_keys.items()):
                try:
                    self.sign(other, key.pin, secrets.token_bytes(32))
                except _FAULTS as other_error:
                    self._forget(other, other_error)

        working = dict(self._private_keys)
        is_token_working = any(self._serials[other] == self._serials.get(uri) for other in working)
        if working and (is_token_working or isinstance(error, PinRefused) or time.monotonic() < self._reset_due_s):
            return
        self._reset()
        for other, key in working.items():
            with suppress(*_FAULTS):
                self._private_key(other, key.pin)

    def _forget(self, uri: TokenUri, error: Exception) -> None:
        """Drop the handles that an error has made useless."""
        if isinstance(error, _SESSION_FAULTS):
            self._sessions.pop(self._serials.get(uri, b""), None)
        self._private_keys.pop(uri, None)

    def _reset(self) -> None:
        self._private_keys.clear()
        self._sessions.clear()
        self._library.finalise()
        self._reset_due_s = time.monotonic() + RESET_INTERVAL_S

    def _find_token(self, uri: TokenUri) -> Any:
        tokens = []
        for slot in self._library.slots():
            with suppress(pkcs11.TokenNotPresent, pkcs11.TokenNotRecognised):
                token = slot.get_token()
                if token.flags & TokenFlag.TOKEN_INITIALIZED and set(uri.token) <= _attributes_of(token).items():
                    tokens.append(token)
        if not tokens:
            raise ConfigError("the token was not found", where=uri.name, hint="Check that it is connected")
        if len(tokens) > 1:
            raise ConfigError(
                "several tokens match", where=uri.name, hint="Add token=LABEL or serial=NUMBER to the URI"
            )
        return tokens[0]

    def _log_in(self, uri: TokenUri, pin: str, *, is_writable: bool = False) -> Any:
        token = self._find_token(uri)
        self._serials[uri] = token.serial
        if token.serial not in self._sessions:
            if token.flags & TokenFlag.USER_PIN_FINAL_TRY:
                hint = "Log in once with the token's own tools"
                raise PinRefused("one more wrong PIN would lock the token", where=uri.name, hint=hint)
            with self._trying_pin(uri, pin):
                self._sessions[token.serial] = token.open(rw=is_writable, user_pin=pin)
        return self._sessions[token.serial]

    @contextmanager
    def _trying_pin(self, uri: TokenUri, pin: str) -> Iterator[None]:
        """Raise PinRefused if the token refuses a PIN, or has done so before: it locks itself after a few attempts."""
        attempt = (self._serials[uri], pin)
        hint = "Correct the PIN before you start the program again, because the token locks after a few attempts"
        refusal = PinRefused("the token has refused the PIN", where=uri.name, hint=hint)
        if attempt in self._refused_pins:
            raise refusal
        try:
            yield
        except _PIN_FAULTS:
            self._refused_pins.add(attempt)
            raise refusal from None

    def _find_key(self, uri: TokenUri, pin: str, kind: ObjectClass, selection: dict[Attribute, Any]) -> Any:
        keys = list(self._log_in(uri, pin).get_objects({Attribute.CLASS: kind, **selection}))
        name = "private key" if kind == ObjectClass.PRIVATE_KEY else "public key"
        if not keys:
            raise ConfigError(f"the token has no such {name}", where=uri.name, hint="Create one with ledgerctl keygen")
        if len(keys) > 1:
            raise ConfigError(f"several {name}s match", where=uri.name, hint="Add id=... to the URI")
        return keys[0]

    def _private_key(self, uri: TokenUri, pin: str) -> _OpenKey:
        if uri not in self._private_keys:
            handle = self._find_key(uri, pin, ObjectClass.PRIVATE_KEY, _selection_of(uri))
            self._private_keys[uri] = _OpenKey(handle, pin, _needs_pin_to_sign(handle))
        return self._private_keys[uri]

    def read_point(self, uri: TokenUri, pin: str) -> bytes:
        """Return the public half of a key, as an uncompressed point."""
        private = self._private_key(uri, pin).handle
        if private.key_type != KeyType.EC or private[Attribute.EC_PARAMS] != _P256:
            raise ConfigError("unsupported private key", where=uri.name, expected="an EC key on P-256")
        # The halves of a pair share their ID, but some tokens label them differently.
        selection = {Attribute.ID: private.id} if private.id else _selection_of(uri)
        # Most modules wrap the point in an OCTET STRING, as the standard says.
        return bytes(self._find_key(uri, pin, ObjectClass.PUBLIC_KEY, selection)[Attribute.EC_POINT][-_POINT_BYTES:])

    def sign(self, uri: TokenUri, pin: str, digest: bytes) -> bytes:
        """Return ``r || s`` over a digest."""
        key = self._private_key(uri, pin)
        if not isinstance(key.handle, pkcs11.SignMixin):
            raise ConfigError("the key is not allowed to sign (CKA_SIGN is false)", where=uri.name)
        if not key.needs_pin_to_sign:
            return bytes(key.handle.sign(digest, mechanism=Mechanism.ECDSA))
        with self._trying_pin(uri, pin):
            return bytes(key.handle.sign(digest, mechanism=Mechanism.ECDSA, pin=pin))

    def has_key(self, uri: TokenUri, pin: str) -> bool:
        """Return whether the token has a private key for a URI."""
        selection = {Attribute.CLASS: ObjectClass.PRIVATE_KEY, **_selection_of(uri)}
        return bool(list(self._log_in(uri, pin).get_objects(selection)))

    def generate(self, uri: TokenUri, pin: str) -> None:
        """Create a key pair whose private half can sign, and can never leave the token."""
        self._reset()
        session = self._log_in(uri, pin, is_writable=True)
        for attribute, value in _selection_of(uri).items():
            if list(session.get_objects({Attribute.CLASS: ObjectClass.PRIVATE_KEY, attribute: value})):
                raise ConfigError("the key already exists", where=uri.name, hint="Choose a different name")
        parameters = session.create_domain_parameters(KeyType.EC, {Attribute.EC_PARAMS: _P256}, local=True)
        parameters.generate_keypair(
            store=True,
            label=uri.label,
            id=uri.object_id or secrets.token_bytes(16),
            capabilities=pkcs11.MechanismFlag.SIGN | pkcs11.MechanismFlag.VERIFY,
            private_template={Attribute.SENSITIVE: True, Attribute.EXTRACTABLE: False, Attribute.PRIVATE: True},
        )


@cache
def module_at(path: str) -> TokenModule:
    """Return the one object for a module, which a process can initialise only once."""
    return TokenModule(path)


def _needs_pin_to_sign(handle: Any) -> bool:
    try:
        return bool(handle[Attribute.ALWAYS_AUTHENTICATE])
    except pkcs11.AttributeTypeInvalid:
        # Modules before version 2.20 of the standard lack the attribute.
        return False


def _attributes_of(token: Any) -> dict[str, str]:
    return {
        "token": token.label,
        "serial": token.serial.decode(errors="replace"),
        "manufacturer": token.manufacturer_id,
        "model": token.model,
        "slot-id": str(token.slot.slot_id),
    }


def _selection_of(uri: TokenUri) -> dict[Attribute, Any]:
    attributes = {Attribute.LABEL: uri.label, Attribute.ID: uri.object_id}
    return {attribute: value for attribute, value in attributes.items() if value}

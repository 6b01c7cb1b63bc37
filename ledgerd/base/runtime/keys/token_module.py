"""Calls a PKCS #11 module, always from one thread of its own, so that a token that hangs stops no other thread.

Source: docs/operate/key-protection.md, "A hardware token".
"""

from __future__ import annotations

import itertools
import queue
import secrets
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import cache
from typing import Any, Final, TypeVar

import pkcs11
from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass, TokenFlag

from ledger.errors import ConfigError
from ledgerd.base.runtime.keys.token_uri import TokenUri

T = TypeVar("T")
_P256: Final = bytes.fromhex("06082a8648ce3d030107")
"""The object identifier of the curve, in DER."""
_POINT_BYTES: Final = 65
_PIN_FAULTS: Final = (pkcs11.PinIncorrect, pkcs11.PinInvalid, pkcs11.PinLenRange, pkcs11.PinLocked, pkcs11.PinExpired)


class TokenModule:
    """One loaded module. Only ``submit`` may be called from other threads; it runs the other methods."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._library: Any = None
        self._sessions: dict[bytes, Any] = {}
        """By the token's serial number. A login applies to all sessions with a token, so there is only one."""
        self._private_keys: dict[TokenUri, Any] = {}
        self._refused_pins: set[tuple[bytes, str]] = set()
        self._jobs: queue.PriorityQueue[tuple[bool, int, Callable[[], Any], Future[Any]]] = queue.PriorityQueue()
        self._job_numbers = itertools.count()
        threading.Thread(target=self._work, name="pkcs11", daemon=True).start()

    def submit(self, uri: TokenUri, job: Callable[[], T], *, is_urgent: bool = False) -> Future[T]:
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

    def _run(self, uri: TokenUri, job: Callable[[], T]) -> T:
        try:
            return job()
        except (pkcs11.PKCS11Error, RuntimeError) as error:
            self._reset()
            raise ConfigError(f"the token has failed: {str(error) or type(error).__name__}", where=uri.name) from None
        except ConfigError:
            self._reset()
            raise

    def _reset(self) -> None:
        """Start afresh: handles do not survive a removal, and many modules look for tokens only when initialised."""
        self._private_keys.clear()
        self._sessions.clear()
        if self._library is not None:
            with suppress(pkcs11.PKCS11Error):
                self._library.finalize()

    def _find_token(self, uri: TokenUri) -> Any:
        try:
            self._library = pkcs11.lib(self._path)
        except (pkcs11.PKCS11Error, RuntimeError, OSError) as error:
            reason = str(error) or type(error).__name__
            raise ConfigError(f"cannot load the PKCS#11 module: {reason}", where=self._path) from None
        tokens = []
        for slot in self._library.get_slots(token_present=True):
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
        if token.serial in self._sessions:
            return self._sessions[token.serial]
        # A token locks itself after a few wrong PINs, which a retry or a restart would soon have tried.
        if token.flags & TokenFlag.USER_PIN_FINAL_TRY:
            hint = "Log in once with the token's own tools"
            raise ConfigError("one more wrong PIN would lock the token", where=uri.name, hint=hint)
        if (token.serial, pin) not in self._refused_pins:
            try:
                self._sessions[token.serial] = token.open(rw=is_writable, user_pin=pin)
                return self._sessions[token.serial]
            except _PIN_FAULTS:
                self._refused_pins.add((token.serial, pin))
        raise ConfigError("the token has refused the PIN", where=uri.name)

    def _find_key(self, uri: TokenUri, pin: str, kind: ObjectClass, selection: dict[Attribute, Any]) -> Any:
        keys = list(self._log_in(uri, pin).get_objects({Attribute.CLASS: kind, **selection}))
        name = "private key" if kind == ObjectClass.PRIVATE_KEY else "public key"
        if not keys:
            raise ConfigError(f"the token has no such {name}", where=uri.name, hint="Create one with ledgerctl keygen")
        if len(keys) > 1:
            raise ConfigError(f"several {name}s match", where=uri.name, hint="Add id=... to the URI")
        return keys[0]

    def _private_key(self, uri: TokenUri, pin: str) -> Any:
        if uri not in self._private_keys:
            self._private_keys[uri] = self._find_key(uri, pin, ObjectClass.PRIVATE_KEY, _selection_of(uri))
        return self._private_keys[uri]

    def read_point(self, uri: TokenUri, pin: str) -> bytes:
        """Return the public half of a key, as an uncompressed point."""
        private = self._private_key(uri, pin)
        if private.key_type != KeyType.EC or private[Attribute.EC_PARAMS] != _P256:
            raise ConfigError("unsupported private key", where=uri.name, expected="an EC key on P-256")
        # The halves of a pair share their ID, but some tokens label them differently.
        selection = {Attribute.ID: private.id} if private.id else _selection_of(uri)
        # Most modules wrap the point in an OCTET STRING, as the standard says.
        return bytes(self._find_key(uri, pin, ObjectClass.PUBLIC_KEY, selection)[Attribute.EC_POINT][-_POINT_BYTES:])

    def sign(self, uri: TokenUri, pin: str, digest: bytes) -> bytes:
        """Return ``r || s`` over a digest."""
        return bytes(self._private_key(uri, pin).sign(digest, mechanism=Mechanism.ECDSA))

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

"""Signs with a governance key that stays in the user's browser, so that the service never has to hold it.

The page polls for the message to sign while its request is in progress, and returns the signature.

Source: docs/settle/partners.md, "The governance key".
"""

import threading
from concurrent.futures import Future
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

from ledger import merkle
from ledger.codec import Wire, encode
from ledger.crypto import is_valid_signature, key_id_of
from ledger.errors import ConfigError
from ledger.state.decision import KeySignature
from ledger.transaction import Envelope, Kind, Transaction
from ledgerd.base.runtime.clock import now_ms
from ledgerd.governance.governance import TransactionSubmitter

SIGNATURE_TIMEOUT_S: Final = 90.0
"""Longer than a minute, because browsers run the timers of a hidden tab only once a minute."""


@dataclass(frozen=True, slots=True)
class _SignatureRequest:
    public_key: bytes
    message: bytes
    signature: Future[bytes] = field(default_factory=Future)


class SignatureRelay:
    """Passes messages to browsers, and their signatures back. Thread-safe.

    A browser names its request with a random session id, so it never signs for another user's request.
    """

    def __init__(self, timeout_s: float = SIGNATURE_TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self._requests: dict[str, _SignatureRequest] = {}
        self._lock = threading.Lock()

    def request_signature(self, session: str, public_key: bytes, message: bytes) -> bytes:
        """Wait until the browser has signed a message. Raises ConfigError if it does not."""
        request = _SignatureRequest(public_key, message)
        with self._lock:
            self._requests[session] = request
        try:
            return request.signature.result(self._timeout_s)
        except TimeoutError:
            raise ConfigError(
                "timed out waiting for a signature from the browser", hint="Retry, and keep the page open"
            ) from None
        finally:
            with self._lock:
                self._requests.pop(session, None)

    def exchange(self, session: str, signature: bytes) -> bytes | None:
        """Take a browser's signature, if it is valid; return the message that is waiting for one."""
        with self._lock:
            request = self._requests.get(session)
            if request is None or request.signature.done():
                return None
            if signature and is_valid_signature(request.public_key, sha256(request.message).digest(), signature):
                request.signature.set_result(signature)
                return None
            return request.message


class BrowserSubmitter(TransactionSubmitter):
    """Submits transactions like ``base``, but has a browser sign them."""

    def __init__(self, base: TransactionSubmitter, relay: SignatureRelay, session: str, public_key: bytes) -> None:
        super().__init__(base.clients, base.key, chain_id=base.chain_id, member_id=base.member_id)
        self._relay = relay
        self._session = session
        self._public_key = public_key

    def sign_value(self, tag: str, value: Any) -> KeySignature:
        """Return the browser's signature of ``H(tag, value)``."""
        message = f"ledgerd/{tag}/1\0".encode() + encode(value)
        signature = self._relay.request_signature(self._session, self._public_key, message)
        return KeySignature(key_id_of(self._public_key), signature)

    def sign(self, kind: Kind, payload: Wire, *, lifetime_ms: int) -> Transaction:
        """Return a transaction that the browser has signed."""
        items = [encode(payload)]
        created_ms = now_ms()
        key_id = key_id_of(self._public_key)
        envelope = Envelope(
            version=1,
            chain_id=self.chain_id,
            kind=kind,
            member_id=self.member_id,
            key_id=key_id,
            created_ms=created_ms,
            expires_ms=created_ms + lifetime_ms,
            item_count=1,
            items_root=merkle.root_of(items),
        )
        return Transaction(envelope, self.sign_value("tx", envelope).signature, items)

"""Registrations: the SIP addresses at which the users of phone numbers can be reached, for an hour at most.

Either the carrier that serves a number registers its user, or the user does it with a key of its own, for which the
carrier has signed a number certificate.

Source: docs/spec/protocol.md, "Registrations".
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Annotated, Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Meta
from msgspec.structs import replace

from ledger.codec import Bytes16, Bytes20, Bytes33, Bytes64, MemberId, TimeMs, Wire
from ledger.crypto import PrivateKey, hash_of, is_valid_signature
from ledger.errors import BadSignature, FieldError
from ledger.state_entries import KeyEntry
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.call_verification.revoked_certificates import Revocation, RevokedCertificates
from ledgerd.call_verification.ttl_cache import TTLCache

LIFE_MS_MAX: Final = HOUR_MS
CERTIFICATE_LIFE_MS_MAX: Final = 366 * DAY_MS
AHEAD_MS: Final = 60_000
"""How far the clock of the registering user or node may be ahead of this one."""
ADDRESS_CHARACTERS_MAX: Final = 200
REGISTRATIONS_MAX: Final = 250_000
"""Some 200 MB; if there are more, those that expire first are removed."""
NONCE_BYTES: Final = 12
_ADDRESS: Final = re.compile(rf"[\x20-\x7e]{{1,{ADDRESS_CHARACTERS_MAX}}}")
"""Proxies write it into SIP messages: a line break would begin another header."""

CertificateKey = Callable[[bytes], KeyEntry | None]
"""Returns the key with this id if it may sign number certificates, else None."""


class NumberCertificate(Wire, frozen=True):
    """A carrier's signed statement that a number belongs to the user with a certain key."""

    number: Bytes16
    """See ``number_hash``."""
    public_key: Bytes33
    until_ms: TimeMs
    key_id: Bytes20
    """A submit key of the carrier that is in its option ``certificate_keys``."""
    signature: Bytes64
    """Over ``H("usercard", ...)`` of the fields above."""


class Registration(Wire, frozen=True):
    """The SIP address of a user, valid until ``until_ms``."""

    number: Bytes16
    place: Annotated[bytes, Meta(min_length=NONCE_BYTES + 16, max_length=NONCE_BYTES + 16 + ADDRESS_CHARACTERS_MAX)]
    """The SIP address, encrypted with a key that follows from the number."""
    from_ms: TimeMs
    until_ms: TimeMs
    card: NumberCertificate | None
    """Null if the carrier itself registers the user."""
    signature: Bytes64 | None
    """The user's signature, if there is a certificate: over ``H("registration", ...)`` of the fields above and of the
    member at whose node the user registers."""


class KeptRegistration(Wire, frozen=True):
    """A valid registration as nodes keep it, and exchange it with other nodes of their member."""

    registration: Registration
    carrier: MemberId
    """The member that has registered the user or signed the certificate; it must still serve the number."""
    member_id: MemberId
    """The member at whose node the user has registered: calls are also announced to this member."""
    from_ms: TimeMs
    """When the registration was made: later ones replace it.

    If the user's clock was ahead, this is the time at which the registration was received.
    """


class UserLocation(NamedTuple):
    """The SIP address at which the user of a number can be reached, and how it was registered."""

    address: str
    member_id: str
    """The member at whose node the user has registered."""
    until_ms: int
    is_by_user: bool


def number_hash(chain_id: bytes, digits: str) -> bytes:
    """Return the hash of a number; ``digits``: of E.164, without a plus."""
    return hash_of("number", (chain_id, digits))[:16]


def make_certificate(
    chain_id: bytes, digits: str, public_key: bytes, *, key: PrivateKey, until_ms: int
) -> NumberCertificate:
    """Return a number certificate for the user with ``public_key``, signed with the carrier's ``key``."""
    bare = NumberCertificate(number_hash(chain_id, digits), public_key, until_ms, key.key_id, bytes(64))
    return replace(bare, signature=key.sign(_certificate_digest(chain_id, bare)))


def make_registration(
    chain_id: bytes,
    digits: str,
    address: str,
    *,
    nonce: bytes,
    from_ms: int,
    until_ms: int,
    certificate: NumberCertificate | None = None,
    key: PrivateKey | None = None,
    member_id: str | None = None,
) -> Registration:
    """Return a registration of a user; a registration with a ``certificate`` is signed with the user's ``key``.

    member_id: the member at whose node the user registers, which the signature covers. With None,
    only the number's own carrier accepts the registration.
    nonce: 12 random bytes. Raises FieldError for an address that cannot be in a SIP message.
    """
    if not _ADDRESS.fullmatch(address):
        expected = f"a SIP address of at most {ADDRESS_CHARACTERS_MAX} printable ASCII characters"
        raise FieldError("invalid address", where="address", expected=expected, actual=address)
    place = nonce + AESGCM(_address_key(chain_id, digits)).encrypt(nonce, address.encode(), None)
    bare = Registration(number_hash(chain_id, digits), place, from_ms, until_ms, certificate, None)
    return bare if key is None else replace(bare, signature=key.sign(_registration_digest(chain_id, bare, member_id)))


def read_address(chain_id: bytes, digits: str, registration: Registration) -> str | None:
    """Return the SIP address in a registration; None if it is for another number, or cannot be in a SIP message."""
    nonce = registration.place[:NONCE_BYTES]
    encrypted = registration.place[NONCE_BYTES:]
    try:
        address = AESGCM(_address_key(chain_id, digits)).decrypt(nonce, encrypted, None).decode("latin-1")
    except InvalidTag:
        return None
    return address if _ADDRESS.fullmatch(address) else None


def _address_key(chain_id: bytes, digits: str) -> bytes:
    return hash_of("whereabouts", (chain_id, digits))


def _certificate_digest(chain_id: bytes, certificate: NumberCertificate) -> bytes:
    return hash_of(
        "usercard", (chain_id, certificate.number, certificate.public_key, certificate.until_ms, certificate.key_id)
    )


def _registration_digest(chain_id: bytes, registration: Registration, member_id: str | None) -> bytes:
    signed = (
        chain_id,
        registration.number,
        registration.place,
        registration.from_ms,
        registration.until_ms,
        registration.card,
    )
    return hash_of("registration", signed if member_id is None else (*signed, member_id))


def check_times(registration: Registration, *, now_ms: int) -> None:
    """Raise FieldError for a registration that is not valid now, or is valid for more than an hour."""
    if not now_ms < registration.until_ms <= registration.from_ms + LIFE_MS_MAX:
        raise FieldError(
            "the registration must expire within the next hour",
            where="until_ms",
            expected=f"> {now_ms}",
            actual=registration.until_ms,
        )
    if registration.from_ms > now_ms + AHEAD_MS:
        raise FieldError(
            "the start time is in the future", where="from_ms", expected=f"<= {now_ms}", actual=registration.from_ms
        )


class Registrations:
    """The registrations that were made at this member's nodes, or elsewhere for numbers that it serves.

    Attributes:
        changes: how many were added since the start.
        revoked: the certificates that this member has revoked; None if it keeps no such list.
    """

    def __init__(self, chain_id: bytes, certificate_key: CertificateKey) -> None:
        self.chain_id = chain_id
        self._certificate_key = certificate_key
        self._kept: TTLCache[KeptRegistration] = TTLCache(REGISTRATIONS_MAX)
        self.changes = 0
        self.revoked: RevokedCertificates | None = None
        self._revoked_numbers: dict[bytes, str] = {}

    def set_revocations(self, revocations: Iterable[Revocation]) -> None:
        """Replace the list of revoked certificates; registrations that were made with them no longer count."""
        self.revoked = RevokedCertificates(revocations)
        self._revoked_numbers = {number_hash(self.chain_id, digits): digits for digits in self.revoked.numbers}

    def _is_revoked(self, certificate: NumberCertificate) -> bool:
        digits = self._revoked_numbers.get(certificate.number)
        return bool(digits and self.revoked and self.revoked.is_revoked(digits, certificate.public_key))

    def __len__(self) -> int:
        return len(self._kept)

    def __iter__(self) -> Iterator[KeptRegistration]:
        """Return all registrations, the latest last."""
        return iter(self._kept.items().values())

    def verified_carrier(self, registration: Registration, member_id: str, *, now_ms: int) -> str:
        """Check a registration that a user made at a member's node; return the carrier that signed its certificate.

        Raises FieldError or BadSignature.
        """
        check_times(registration, now_ms=now_ms)
        certificate = registration.card
        if certificate is None:
            hint = "Ask the carrier that serves the number to issue one"
            raise FieldError("a number certificate is required", where="card", hint=hint)
        carrier = self._verified_certificate_issuer(certificate, registration.number, now_ms)
        # Without a member's name it is valid only at the carrier itself, or others could pass it on as their own.
        if not self._is_signed(registration, certificate, member_id) and not (
            member_id == carrier and self._is_signed(registration, certificate, None)
        ):
            expected = f"a signature by the user's key for {member_id}"
            raise BadSignature("the registration is not signed by the user's key", where="signature", expected=expected)
        return carrier

    def _is_signed(self, registration: Registration, certificate: NumberCertificate, member_id: str | None) -> bool:
        digest = _registration_digest(self.chain_id, registration, member_id)
        return registration.signature is not None and is_valid_signature(
            certificate.public_key, digest, registration.signature
        )

    def _verified_certificate_issuer(self, certificate: NumberCertificate, number: bytes, now_ms: int) -> str:
        """Check a number certificate; return the carrier that signed it. Raises FieldError or BadSignature."""
        if certificate.number != number:
            raise FieldError("the certificate is for a different number", where="card.number")
        if not now_ms < certificate.until_ms <= now_ms + CERTIFICATE_LIFE_MS_MAX:
            raise FieldError(
                "the certificate has expired, or expires more than a year from now",
                where="card.until_ms",
                expected=f"> {now_ms}",
            )
        key = self._certificate_key(certificate.key_id)
        if key is None or not is_valid_signature(
            key.public_key, _certificate_digest(self.chain_id, certificate), certificate.signature
        ):
            hint = "Ask the carrier to check the certificate_keys option on its nodes"
            raise BadSignature(
                "the certificate is not signed by a key authorised to issue number certificates",
                where="card.signature",
                hint=hint,
            )
        if self._is_revoked(certificate):
            raise FieldError("the certificate has been revoked", where="card", hint="Ask your carrier for a new one")
        return key.member_id

    def add(self, kept: KeptRegistration, *, now_ms: int) -> bool:
        """Add a registration that was checked; return False if it has expired, or a later one is known."""
        self._kept.expire(now_ms)
        name = kept.registration.number + kept.carrier.encode()
        known = self._kept.get(name)
        from_ms = min(kept.from_ms, now_ms)
        if known is not None and known.registration == kept.registration:
            return True
        # This node's clock may have been ahead when the known one was received.
        if kept.registration.until_ms <= now_ms or (known is not None and min(known.from_ms, now_ms) > from_ms):
            return False
        # Removed first, so that it becomes the last one.
        self._kept.pop(name)
        self._kept.put(name, replace(kept, from_ms=from_ms), kept.registration.until_ms)
        self.changes += 1
        return True

    def find(self, digits: str, carrier: str, *, now_ms: int) -> UserLocation | None:
        """Return where the user of a number is registered, or None. carrier: the member that serves the number."""
        kept = self._valid_registration(digits, carrier, now_ms)
        if kept is None:
            return None
        one = kept.registration
        address = read_address(self.chain_id, digits, one)
        if address is None:
            return None
        return UserLocation(address, kept.member_id, one.until_ms, one.card is not None)

    def user_key(self, digits: str, carrier: str, member_id: str, *, now_ms: int) -> bytes | None:
        """Return the key with which a user has registered at a member's node, or None."""
        kept = self._valid_registration(digits, carrier, now_ms)
        if kept is None or kept.member_id != member_id or kept.registration.card is None:
            return None
        return kept.registration.card.public_key

    def _valid_registration(self, digits: str, carrier: str, now_ms: int) -> KeptRegistration | None:
        """Return the registration of a number if it is still valid, or None."""
        kept = self._kept.get(number_hash(self.chain_id, digits) + carrier.encode())
        if kept is None or kept.registration.until_ms <= now_ms:
            return None
        certificate = kept.registration.card
        if certificate is not None and (
            certificate.until_ms <= now_ms
            or self._certificate_key(certificate.key_id) is None
            or self._is_revoked(certificate)
        ):
            return None
        return kept

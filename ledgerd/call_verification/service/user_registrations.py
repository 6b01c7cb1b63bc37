"""Registers the users of this member's numbers, and asks other carriers where their users are registered.

Source: docs/spec/protocol.md, "Registrations".
"""

import asyncio
import secrets
from collections.abc import Callable
from itertools import batched
from typing import Final, NamedTuple

import msgspec

from ledger.errors import BadSignature, FieldError
from ledgerd.base.http.errors import ServiceDown
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.call_verification.lookup_limits import LookupLimits
from ledgerd.call_verification.messages import (
    CALLED_NUMBERS_MAX,
    CalledNumbers,
    CallMessage,
    FindUser,
    FoundUser,
    Location,
    Register,
    RegisterResult,
    RegistrationMessage,
)
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.registrations import (
    NONCE_BYTES,
    KeptRegistration,
    Registration,
    Registrations,
    UserLocation,
    make_registration,
    number_hash,
)
from ledgerd.call_verification.service.call_messenger import CallMessenger
from ledgerd.call_verification.service.certificate_keys import CertificateSigningKeys
from ledgerd.call_verification.service.user_subscriptions import UserSubscriptions
from ledgerd.call_verification.ttl_cache import TTLCache

LOOKUP_S: Final = 0.040
"""How long a proxy waits for another carrier's answer. A later answer is used for the next request."""
CACHE_TTL_MS: Final = 30_000
"""How long another carrier's answer is cached. That carrier sends a new one if the address changes meanwhile."""
NOT_FOUND_MS: Final = 5_000
"""How long it is remembered that nobody has registered, or that no answer came."""
LOOKUPS_MAX: Final = 100_000
REGISTER_S: Final = 3.0
"""How long a user who registers at another member's node waits for the number's carrier."""
SHARE_INTERVAL_S: Final = 1.0
SHARE_BATCH_SIZE: Final = 200
"""Registrations that are sent every second to a node of this member that has restarted."""


class _Lookup(msgspec.Struct, gc=False):
    """A question to another carrier, where the user of a number is registered, and its answer."""

    is_done: asyncio.Event
    """The answer has come, or is not expected any more."""
    user: UserLocation | None = None


class _Askers(NamedTuple):
    """The members that may have cached where the user of a number is registered."""

    digits: str
    member_ids: set[str]


class UserRegistrations:
    """Registers the users of telephone numbers, and finds out where they are registered.

    Attributes:
        subscriptions: users who are notified of calls.
        keys: keys that may sign number certificates.
        registrations: the registrations that this member's nodes know.
        limits: limits how many users other members may look up.
    """

    def __init__(
        self,
        member_id: Callable[[], str | None],
        numbering: Callable[[], Numbering],
        keys: CertificateSigningKeys,
        chain_id: bytes,
        messenger: CallMessenger,
    ) -> None:
        """member_id: returns this node's member."""
        self._member_id = member_id
        self._numbering = numbering
        self._messenger = messenger
        self.keys = keys
        self.registrations = Registrations(chain_id, keys.find)
        self.limits = LookupLimits()
        self.subscriptions = UserSubscriptions(self.user_key)
        self._lookups: TTLCache[_Lookup] = TTLCache(LOOKUPS_MAX)
        """Lookups by carrier and number."""
        self._askers: TTLCache[_Askers] = TTLCache(LOOKUPS_MAX)
        """By the hash of one of this carrier's numbers."""
        self._registering: dict[tuple[str, bytes], asyncio.Future[bool]] = {}
        """By carrier and id of the request: users who wait for the carrier's answer."""
        self._to_share: list[KeptRegistration] = []
        self._called: dict[str, list[str]] = {}
        """By member: numbers that it has called, and may have looked up at another node of this carrier."""

    # -- finding users -------------------------------------------------------------------------------------------------

    async def find(self, digits: str, wait_s: float = LOOKUP_S) -> UserLocation | None:
        """Return where the user of a number is registered, or None; ask the number's carrier if necessary."""
        carrier = self._carrier_of(digits)
        if carrier and carrier != self._member_id():
            lookup = self._look_up(carrier, digits)
            await wait_for_event(lookup.is_done, wait_s)
            lookup.is_done.set()
        return self.find_known(digits)

    def find_known(self, digits: str) -> UserLocation | None:
        """Return where the user of a number is registered, or None if this node does not know it."""
        carrier = self._carrier_of(digits)
        if carrier == self._member_id():
            return self.registrations.find(digits, carrier, now_ms=now_ms())
        self._lookups.expire(steady_ms())
        lookup = self._lookups.get(_lookup_key(carrier, digits))
        user = lookup.user if lookup is not None else None
        return user if user is not None and now_ms() < user.until_ms else None

    def _look_up(self, carrier: str, digits: str) -> _Lookup:
        """Return the cached question to a number's carrier where its user is registered; if there is none, ask."""
        self._lookups.expire(steady_ms())
        lookup = self._lookups.get(_lookup_key(carrier, digits))
        if lookup is None:
            lookup = _Lookup(asyncio.Event())
            self._lookups.put(_lookup_key(carrier, digits), lookup, steady_ms() + NOT_FOUND_MS)
            if not self._messenger.send_to_one(carrier, FindUser(digits)):
                lookup.is_done.set()
        return lookup

    def _carrier_of(self, digits: str) -> str:
        """Return who serves a number, empty if nobody does."""
        held = self._numbering().holder_of(digits)
        return held.member_id if held is not None else ""

    def user_key(self, digits: str) -> bytes | None:
        """Return the key with which the user of a number has registered at this member's nodes, or None."""
        return self.registrations.user_key(digits, self._carrier_of(digits), self._member_id() or "", now_ms=now_ms())

    def revoked_links(self) -> str | None:
        """Return the revoked phone links in the form for proxies; None if this node keeps no such list."""
        revoked = self.registrations.revoked
        return None if revoked is None else revoked.for_proxies

    # -- registering ---------------------------------------------------------------------------------------------------

    def register(self, digits: str, address: str, life_ms: int) -> int:
        """Register a user of this carrier, as its proxy requests; return the time of expiry. Raises FieldError."""
        carrier = self._carrier_of(digits)
        member_id = self._member_id()
        from_ms = now_ms()
        if not member_id or carrier != member_id:
            actual = carrier or "nobody"
            raise FieldError(
                "this carrier does not serve the number", where="number", expected=member_id, actual=actual
            )
        nonce = secrets.token_bytes(NONCE_BYTES)
        until_ms = from_ms + life_ms
        chain_id = self.registrations.chain_id
        registration = make_registration(chain_id, digits, address, nonce=nonce, from_ms=from_ms, until_ms=until_ms)
        self._add(KeptRegistration(registration, carrier, member_id, from_ms))
        return until_ms

    async def register_signed(self, registration: Registration) -> int | None:
        """Store a registration that its user has signed, here and at the number's carrier; return when it expires.

        Returns None while the chain does not know this node. Raises FieldError, BadSignature, ServiceDown.
        """
        member_id = self._member_id()
        if member_id is None:
            return None
        carrier = self.registrations.verified_carrier(registration, member_id, now_ms=now_ms())
        if carrier != member_id and not await self._register_at(carrier, registration):
            hint = "The carrier does not accept certificates signed by this key, or already has a newer registration"
            raise FieldError("rejected by the number's carrier", where="card", actual=carrier, hint=hint)
        if not self._add(KeptRegistration(registration, carrier, member_id, registration.from_ms)):
            raise FieldError("a newer registration exists", where="from_ms", hint="Use the node's current time")
        return registration.until_ms

    async def _register_at(self, carrier: str, registration: Registration) -> bool:
        """Pass a registration on to the number's carrier; return whether that accepts it. Raises ServiceDown."""
        request_id = secrets.token_bytes(16)
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._registering[carrier, request_id] = answer
        try:
            if self._messenger.send(carrier, Register(request_id, registration)):
                async with asyncio.timeout(REGISTER_S):
                    return await answer
        except TimeoutError:
            pass
        finally:
            del self._registering[carrier, request_id]
        hint = f"Register with a node of {carrier}, or retry later"
        raise ServiceDown("the number's carrier is not responding", where="card", actual=carrier, hint=hint)

    def _add(self, kept: KeptRegistration) -> bool:
        """Add a registration here and at this member's other nodes; return False if a later one is known."""
        is_added = self._store(kept)
        if is_added:
            self._messenger.send(self._member_id() or "", kept)
        return is_added

    def _store(self, kept: KeptRegistration) -> bool:
        """Add a registration here, and send a changed address to the members that have cached the earlier one."""
        self._askers.expire(steady_ms())
        askers = self._askers.get(kept.registration.number)
        earlier = self._location(askers.digits) if askers else None
        is_added = self.registrations.add(kept, now_ms=now_ms())
        location = self._location(askers.digits) if askers else None
        if askers and location and (earlier is None or earlier.address != location.address):
            self._askers.set_expiry(kept.registration.number, steady_ms() + CACHE_TTL_MS)
            for member_id in askers.member_ids:
                self._messenger.send(member_id, FoundUser(askers.digits, location))
        return is_added

    # -- messages of other nodes ---------------------------------------------------------------------------------------

    def receive(self, member_id: str, message: RegistrationMessage, reply: Callable[[CallMessage], object]) -> None:
        """Process a message of another node, whose member was verified; ``reply`` answers it."""
        match message:
            case FindUser(digits):
                reply(FoundUser(digits, self._location_for(member_id, digits)))
            case FoundUser(digits, location):
                self._finish_lookup(member_id, digits, location)
            case Register(request_id, registration):
                reply(RegisterResult(request_id, int(self._register_for(member_id, registration))))
            case RegisterResult(request_id, is_kept):
                answer = self._registering.get((member_id, request_id))
                if answer is not None and not answer.done():
                    answer.set_result(is_kept == 1)
            case KeptRegistration() if member_id == self._member_id():
                self._store(message)
            case CalledNumbers(caller_id, numbers) if member_id == self._member_id():
                for digits in numbers:
                    self.limits.refund(caller_id, digits)

    def on_call_arrived(self, member_id: str, digits: str) -> None:
        """Refund a member's lookup of a number, because its call has reached one of this carrier's proxies.

        An announcement is not enough: a member can send one for every number without calling anybody.
        """
        if member_id != self._member_id() and not self.limits.refund(member_id, digits):
            self._called.setdefault(member_id, []).append(digits)

    def _location_for(self, member_id: str, digits: str) -> Location | None:
        """Return where a user of this carrier is registered; None if unknown or the asking member is over its limit."""
        if self._carrier_of(digits) != self._member_id() or not self._count_lookup(member_id, digits):
            return None
        location = self._location(digits)
        if location is not None:
            key = number_hash(self.registrations.chain_id, digits)
            self._askers.expire(steady_ms())
            askers = self._askers.get(key) or _Askers(digits, set())
            askers.member_ids.add(member_id)
            self._askers.put(key, askers, steady_ms() + CACHE_TTL_MS)
        return location

    def _location(self, digits: str) -> Location | None:
        user = self.find_known(digits)
        return None if user is None else Location(user.address, user.member_id, user.until_ms, int(user.is_by_user))

    def _count_lookup(self, member_id: str, number: str) -> bool:
        """Count the lookup of a number; log it and return False if the member has reached its limit."""
        if self.limits.count_lookup(member_id, number, now_ms=steady_ms()):
            return True
        hint = "the member is looking up numbers that it does not call"
        get_log("calls").warning("user lookups: limit reached", member_id=member_id, hint=hint)
        return False

    def _finish_lookup(self, member_id: str, digits: str, location: Location | None) -> None:
        key = _lookup_key(member_id, digits)
        lookup = self._lookups.get(key)
        if lookup is None:
            return
        if location is not None:
            lookup.user = UserLocation(
                location.address, location.member_id, location.until_ms, is_by_user=location.is_by_user == 1
            )
            self._lookups.set_expiry(key, steady_ms() + CACHE_TTL_MS)
        lookup.is_done.set()

    def _register_for(self, member_id: str, registration: Registration) -> bool:
        """Add a registration that was made at another member's node; return whether it was accepted.

        A registration is refused if it is not valid, or if the member has reached its limit of lookups. Registrations
        count as lookups, because two signatures have to be checked for each.
        """
        if not self._count_lookup(member_id, registration.number.hex()):
            return False
        try:
            carrier = self.registrations.verified_carrier(registration, member_id, now_ms=now_ms())
        except FieldError, BadSignature:
            return False
        kept = KeptRegistration(registration, carrier, member_id, registration.from_ms)
        return carrier == self._member_id() and self._store(kept)

    # -- in the background ---------------------------------------------------------------------------------------------

    def resend_if_own_member(self, member_id: str) -> None:
        """If a node of this node's own member has restarted, send all registrations to the member's nodes again.

        member_id: the member whose node has restarted.
        """
        if member_id == self._member_id():
            self._to_share = list(self.registrations)

    async def run(self) -> None:
        """Update this member's other nodes every second until cancelled."""
        while True:
            await poll_until(lambda: self._to_share or self._called, SHARE_INTERVAL_S)
            self.share_registrations()
            self.share_called_numbers()

    def share_called_numbers(self) -> None:
        """Send the numbers that ``on_call_arrived`` has queued to this member's other nodes."""
        called = self._called
        self._called = {}
        for member_id, numbers in called.items():
            for batch in batched(numbers, CALLED_NUMBERS_MAX, strict=False):
                message = CalledNumbers(member_id, list(batch))
                self._messenger.send(self._member_id() or "", message)

    def share_registrations(self) -> None:
        """Send the next registrations that ``resend_if_own_member`` has queued to this member's other nodes.

        At most ``SHARE_BATCH_SIZE`` are sent at a time, the latest first.
        """
        for _ in range(min(SHARE_BATCH_SIZE, len(self._to_share))):
            self._messenger.send(self._member_id() or "", self._to_share.pop())


def _lookup_key(carrier: str, digits: str) -> bytes:
    return f"{carrier}>{digits}".encode()

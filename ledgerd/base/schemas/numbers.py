"""Number ranges, points of interconnection, routes, and registrations of users."""

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ledger.number_entries import InterconnectionPoint
from ledgerd.base.schemas.chain import ReadableRecord
from ledgerd.base.schemas.governance import AtHead
from ledgerd.base.schemas.types import (
    Count,
    Id,
    JsonObject,
    MemberName,
    Readable,
    TimeMs,
    choices,
    matching,
)

MINUTES_MAX = 60
Prefix = Annotated[str, matching("^([1-9][0-9]{0,9})?$", "4420")]
WarningReason = Annotated[str, choices("forged", "one_ring", "pumped", "test_calls", "nuisance", "hijacked")]
CarbonBasis = Annotated[
    str,
    choices("lifecycle", "direct"),
    Meta(description="`lifecycle` includes power plant construction and fuel supply; `direct` covers only combustion."),
]
ReadablePoint = Annotated[JsonObject, Readable(InterconnectionPoint)]
_CallId = Annotated[str, Meta(pattern=r"^[0-9a-f]{32}\Z", description="The call id from the event stream.")]
_Signature = Annotated[
    str, Meta(pattern=r"^[0-9a-f]{128}\Z", description="The user's signature; see docs/spec/protocol.md.")
]


class NumberRange(Struct):
    """A number prefix and the member that serves it. The longest matching prefix applies."""

    prefix: Prefix
    member_id: str
    announces_all: Annotated[int, Meta(ge=0, le=1)]
    """1 if the member announces every call from these numbers."""
    granted_by: MemberName | None


class NumberRanges(AtHead):
    """Number ranges, in ascending order."""

    ranges: list[NumberRange]
    is_more: bool


class NumberWarning(Struct):
    """A member's warning about a number prefix."""

    member_id: MemberName
    prefix: Prefix
    reason: WarningReason
    until_ms: TimeMs


class NumberWarnings(AtHead):
    """The warnings in effect."""

    warnings: list[NumberWarning]


class OneNumber(AtHead):
    """The range that contains a number, its carrier's points of interconnection, and any warnings about it."""

    range: NumberRange | None
    points: list[ReadablePoint]
    warnings: list[NumberWarning]


class RangeRequest(Struct):
    """A request to assign a number range, which is waiting for other members' votes."""

    prefix: Prefix
    member_id: MemberName | None
    wanted_by: list[MemberName]
    weight: Count
    weight_needed: Count
    until_ms: TimeMs


class NumberWishes(AtHead):
    """The open requests to assign number ranges."""

    wishes: list[RangeRequest]


class Interconnections(AtHead):
    """The points of interconnection, by member."""

    points: dict[str, list[ReadablePoint]]


class UserLocation(Struct):
    """The address at which a user is registered."""

    address: str
    """A SIP URI."""
    member_id: MemberName
    """The member with which the user is registered."""
    until_ms: TimeMs
    is_by_user: bool
    """True if the user signed the registration, false if the carrier registered the user."""


class Way(Struct):
    """A point of interconnection, with the figures by which it is ranked."""

    name: str
    address: str
    grid_zone: str
    capacity: Annotated[str, choices("tens", "hundreds", "thousands", "ten_thousands")]
    """Capacity in concurrent calls, as an order of magnitude."""
    co2_ug: int | None
    """CO2 of a typical call in micrograms. Null if the grid zone's carbon intensity is unknown."""
    mos_milli: int | None
    """Mean MOS x 1000 of the calls that the carrier terminated in this grid zone in the last hour."""
    mos_records: Count
    """Number of records that the mean MOS is based on."""
    cost: Count
    """The ranking score from 0 to 1000; lower is better."""


class Route(Struct):
    """The routing information for a call."""

    member_id: MemberName | None
    """The member that serves the number, if any."""
    prefix: Prefix | None
    """The range that contains the number."""
    user: UserLocation | None
    carbon_basis: CarbonBasis
    points: list[Way]
    """The carrier's points of interconnection, best first."""


class RankedPop(Struct):
    """A point of presence, with the energy and CO2 of a call that it carries."""

    rank: Count
    """Position in the ranking; 0 is best."""
    name: str
    grid_zone: str
    pue_milli: Count
    """Power usage effectiveness x 1000."""
    uri: str
    """The site's SIP URI. Empty if none was specified."""
    table_id: str
    intensity_mg_per_kwh: Count
    energy_mj: Count
    """Energy used by the network and servers in millijoules, including PUE."""
    co2_ug: Count


class RankedPops(Struct):
    """Points of presence, lowest emissions first."""

    carbon_basis: CarbonBasis
    pops: list[RankedPop]


class RegistrationRequest(Struct, forbid_unknown_fields=True):
    """A carrier's request to register one of its users."""

    number: str
    """The user's phone number or SIP URI."""
    address: str
    """The SIP URI at which the user can be reached, at most 200 characters."""
    minutes: Annotated[int, Meta(ge=1, le=MINUTES_MAX)] = MINUTES_MAX


class SignedRegistrationRequest(Struct, forbid_unknown_fields=True):
    """A registration signed by the user."""

    registration: JsonObject
    """A `Registration` as readable JSON; see docs/spec/protocol.md. It contains only a hash of the number."""
    number: str = ""
    """The phone number. Include it to have the address checked, and to get credentials for the WebRTC SIP proxy."""


class RegisteredUntil(Struct):
    """A registration that was accepted."""

    until_ms: TimeMs
    """When the registration expires."""


class PhoneCredentials(Struct):
    """Temporary credentials for the carrier's WebRTC SIP proxy."""

    username: str
    password: str
    until_ms: TimeMs


class OwnRegistration(RegisteredUntil):
    """A user's signed registration that was accepted."""

    phone: PhoneCredentials | UnsetType = UNSET
    """Present only if the carrier has a WebRTC SIP proxy and the request included the number."""


class PhoneProxyAddress(Struct):
    """The carrier's WebRTC SIP proxy."""

    url: str
    """The proxy's WebSocket URL."""
    address: str
    """The `HOST:PORT` part of the users' SIP URIs."""


class Challenge(Struct):
    """Random bytes for a user to sign."""

    challenge: Id
    now_ms: TimeMs
    """The node's current time."""
    member_id: MemberName | None
    """The member that operates this node. Registrations must be signed for this member."""
    phone: PhoneProxyAddress | UnsetType = UNSET


class SubscriptionRequest(Struct, forbid_unknown_fields=True):
    """A user's request to be notified of calls."""

    number: str
    """The user's phone number or SIP URI."""
    challenge: Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
    """From `/v1/registrations/own/challenge`."""
    signature: _Signature
    screens: bool = False
    """Whether the client screens calls. If true, proxies wait up to 20 ms for it to accept or reject each call."""
    rings: bool = False
    """Whether the client is a browser phone. If true, earlier such streams of the number get the event `moved`."""
    states: bool = False
    """Send a `snapshot` of the user's recent calls, and then a call's whole `state` whenever it changes."""


class UserDecisionRequest(Struct, forbid_unknown_fields=True):
    """A user's decision to accept or reject a call."""

    id: _CallId
    refused: bool
    signature: _Signature


class UserDecisionResult(Struct):
    """Whether a user's decision arrived in time."""

    in_time: bool
    """False if the call was already answered, has ended, or has been ringing for 30 seconds."""


class OwnRecordRequest(Struct, forbid_unknown_fields=True):
    """A user's own record of a call, which the carrier adds to the chain."""

    id: _CallId
    record: ReadableRecord
    signature: _Signature
    revealed: list[JsonObject] | None = None
    """`caller` and `callee` with their proofs, as in a receipt. Required for the originating leg and for WebRTC."""
    ticket: str = ""
    """From the call's `call` or `placed` event. Required if the node has restarted since."""

"""How two members' records of the same calls compare."""

from typing import Annotated, Final

from msgspec import Struct

from ledgerd.base.schemas.types import Count, Id, MemberName, TimeMs, choices

OUTCOMES: Final = ("paired", "differing", "only_ours", "only_theirs", "waiting", "not_compared")
SIDES: Final = ("our_side", "between", "their_side", "unknown_side")
METHODS: Final = {
    "call_id": "by Call-ID",
    "number": "by the times and one byte of the number",
    "times": "by the times alone",
}
"""How two records were paired, in words."""
REASONS: Final = {
    "no_trunk": "from before both members had a trunk and each other's key",
    "unanswered": "unanswered, and recorded by one member, as a failed attempt often is",
    "call_ids": "the Call-IDs do not match",
    "unmarked": "the other member has a record with these times, but its trunks do not cover that call",
    "repeated": "a further record with the Call-ID of a paired call",
    "clocks": "the members' clocks are over a minute apart",
}
"""Why a call is not compared, in words."""
UNKNOWN_SIDES: Final = {
    "platform": "not both records have rtpengine's figures",
    "agreement": "the link of an agreement does not rule out a hold",
    "hold": "the call had a hold, a re-INVITE or a fork",
    "rounded": "a record has rounded times",
    "codecs": "the records have different codecs",
    "no_loss": "the cause is not packet loss",
    "direction": "a record does not say which direction lost packets",
    "counters": "the packet counts fit no single explanation",
    "unconfirmed": "the record of the member in question does not show the loss",
}
"""Why a bad call has no side, in words."""


class PairCounts(Struct, kw_only=True):
    """The calls between two members, each counted under one outcome. The bad ones among the pairs also have a side."""

    paired: Count = 0
    """Both members have a record, and the two agree."""
    differing: Count = 0
    """Both have a record, and the two differ in the outcome, the talk time or the MOS."""
    only_ours: Count = 0
    only_theirs: Count = 0
    waiting: Count = 0
    """One member has a record, and the other's may still arrive."""
    not_compared: Count = 0
    our_side: Count = 0
    between: Count = 0
    their_side: Count = 0
    unknown_side: Count = 0
    methods: dict[str, Count] = {}
    """The pairs, by how they were found."""
    reasons: dict[str, Count] = {}
    """The calls that are not compared, by reason."""


class PairDay(Struct):
    """The calls with a member that were set up on one day."""

    day: str
    """YYYY-MM-DD, in UTC."""
    counts: PairCounts


class PairAdvice(Struct):
    """Something that keeps calls from being compared, or that needs attention."""

    kind: Annotated[str, choices("setup", "stopped", "disagree")]
    text: str
    fix: str
    """What to do, without naming a command."""
    command: str = ""


class PartnerPairs(Struct):
    """The comparison with one member."""

    member_id: MemberName
    counts: PairCounts
    days: list[PairDay]
    """The days with calls."""
    silent_since_ms: TimeMs | None
    """The setup of your first answered call since the last one that this member has marked; null if there is none."""
    advice: list[PairAdvice]


class PairSummary(Struct):
    """The comparisons with all members for some days."""

    member_id: MemberName
    """Your own."""
    first_day: str
    last_day: str
    partners: list[PartnerPairs]
    is_partial: bool
    """The node lacks blocks that may have calls of these days."""


class PairSummaryAnswer(Struct):
    """The comparisons, once they are complete."""

    summary: PairSummary | None
    """Null while the node is still pairing. Repeat the request at once."""


class PairRecord(Struct):
    """The compared figures of one member's record."""

    member_id: MemberName
    tx_id: Id
    index: Count
    setup_ms: TimeMs
    answer_ms: TimeMs
    """0 if the call was not answered."""
    end_ms: TimeMs
    sip_code: Count
    mos_milli: Count | None
    mos_scale: str | None
    """The method, band and kind. Values of different scales are not comparable."""
    loss_ppm: Count | None
    packets_from_caller: Count
    packets_from_callee: Count


class PairedCall(Struct, kw_only=True):
    """One call between you and another member."""

    member_id: MemberName
    """The other member."""
    outcome: Annotated[str, choices(*OUTCOMES)]
    direction: Annotated[str, choices("incoming", "outgoing")] | None
    """Null if the records do not show it."""
    ours: PairRecord | None
    theirs: PairRecord | None
    """A call that is not compared has both if one only looks like the other."""
    method: Annotated[str, choices(*METHODS)] | None
    """How the records were paired."""
    differences: list[Annotated[str, choices("mos", "outcome", "talk")]]
    reason: Annotated[str, choices(*REASONS)] | None
    """Why it is not compared."""
    side: Annotated[str, choices(*SIDES)] | None
    """Where a bad call likely lost its packets."""
    outcome_text: str
    side_text: str
    """Both in words."""


class PairedCalls(Struct):
    """Calls in the order of their setup."""

    calls: list[PairedCall] | None
    """Null while the node is still pairing. Repeat the request at once."""
    next_page: str | None = None


class LevelSides(Struct):
    """A member's bad calls in a service level, as far as they are paired calls between you and another member."""

    level: str
    member_id: MemberName
    bad: Count
    other_side: Count
    """Those that likely lost their packets on the other member's side."""
    text: str


class LevelSidesAnswer(Struct):
    """The sides of a month's bad calls. They never change a verdict."""

    sides: list[LevelSides] | None
    """Null while the node is still pairing. Repeat the request at once."""


class TrunkSuggestion(Struct):
    """An address that seems to be a member's, and has no trunk."""

    partner: MemberName
    address: str
    calls: Count
    text: str
    command: str

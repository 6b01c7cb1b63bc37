"""Service levels, and each member's results and figures in a month."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from ledgerd.base.schemas.types import Count, MemberName

Verdict = Literal["met", "breached", "no verdict", "partial"]


class LevelDay(Struct, forbid_unknown_fields=True):
    """A level's counts for the calls that a member set up on one day."""

    day: str
    """YYYY-MM-DD, in UTC."""
    covered: Count
    bad: Count
    unmeasured: Count


class LevelResult(Struct, forbid_unknown_fields=True):
    """How a member has done on a level in a month."""

    member_id: MemberName
    verdict: Verdict
    """`no verdict` without covered calls, and `partial` if blocks have not been counted. See also `not_established`."""
    covered: Count
    bad: Count
    unmeasured: Count
    """Records that are not covered only because they lack measurements."""
    user_covered: Count
    """Users' own records that would be covered. All other counts leave them out."""
    user_bad: Count
    days: list[LevelDay]
    """The days with records."""


class LevelResults(Struct, forbid_unknown_fields=True):
    """A level, with the result of each member."""

    name: str
    max_ppm: Count
    """The greatest share of bad calls, in parts per million."""
    covered_if: str
    """A condition in the chain's grammar."""
    bad_if: str
    adopted_height: Count | None
    """The block of the decision that adopted the level with this limit. Null if the node lacks that block."""
    adopted_ms: Count | None
    members: list[LevelResult]


class MosSum(Struct, forbid_unknown_fields=True):
    """The MOS of the calls that were rated on one scale. Values of different scales are never added."""

    scale: Annotated[str, Meta(pattern=r"^[a-z0-9_]+ [a-z_]+ [a-z]+$")]
    """The method, band and kind, e.g. `g107 narrowband cq`."""
    calls: Count
    sum_milli: Count


class MemberFigures(Struct, forbid_unknown_fields=True):
    """A member's totals for a month. A transit call with two records counts twice, but has its energy once."""

    member_id: MemberName
    calls: Count
    """Call attempts, without streaming sessions and users' own records."""
    answered: Count
    talk_ms: Count
    mos: list[MosSum]
    sessions: Count
    """Streaming sessions."""
    energy_records: Count
    """Calls and sessions that have energy figures."""
    energy_mj: Count
    co2_ug: Count
    user_records: Count


class MonthResults(Struct, forbid_unknown_fields=True):
    """The calls that were set up in a month (UTC), judged by the levels in force at its end."""

    month: str
    to_height: Count
    """The last block that was counted."""
    to_time_ms: Count
    is_closed: bool
    """Whether no later block can contain a call of the month."""
    is_partial: bool
    """Whether blocks that may contain calls of the month were not counted."""
    vote_height: Count | None
    """The block of the last decision on rules and levels before the month's end. Null if the node has none."""
    levels: list[LevelResults]
    members: list[MemberFigures]


class LevelWarning(Struct):
    """A reason to doubt a member's figures."""

    level: str
    """Empty if it concerns no particular level."""
    member_id: MemberName
    text: str
    """A sentence without a full stop."""
    command: str
    """The command that proposes a level without the cause; empty if none would help."""


class LevelMonth(Struct):
    """The results of a month, as far as the node has counted it."""

    results: MonthResults
    is_counting: bool
    """Whether the node is still counting the month. If so, repeat the request."""
    words: dict[str, list[str]]
    """Each level in words, by its name."""
    not_established: list[LevelWarning] = []
    """The results whose `verdict` is `met` only because unmeasured calls are left out, without a vote for that."""
    carbon_levels: list[str] = []
    """The names of the levels that depend on the grid which a member claims."""


class ExplainedLevel(Struct):
    """A level that is in force."""

    name: str
    max_ppm: Count
    words: list[str]


class Breach(Struct):
    """A member whose share of bad calls is above a level's limit in the current month."""

    level: str
    month: str
    member_id: MemberName
    text: str
    """The breach as a sentence without a full stop."""


CauseKind = Literal["gateway", "source", "prefix", "codec", "hour"]


class CauseGroup(Struct):
    """The covered calls that have one gateway, source, called prefix, codec or hour of the day (UTC)."""

    name: str
    """In parentheses for calls whose group is `(unknown)`, `(erased)` or `(not stored on this node)`."""
    covered: Count
    bad: Count
    excess: int
    """The bad calls above the limit; negative within it."""


class CauseRanking(Struct):
    """The worst groups of one kind. A call is in a group for each address or field that names its gateway or source."""

    by: CauseKind
    total: Count
    """The number of groups, including those that are not listed."""
    groups: list[CauseGroup]
    """At most ten, with the most bad calls above the limit first."""


class LevelCauses(Struct):
    """Where a member's own bad calls were on some days."""

    level: str
    member_id: str
    max_ppm: Count
    first_day: str
    last_day: str
    covered: Count
    bad: Count
    analysed: Count
    """The calls in the groups. If they are fewer than `covered`, they are a sample of whole transactions."""
    is_partial: bool
    """Whether the node lacks blocks that may contain calls of these days."""
    days: list[LevelDay]
    """The exact counts of the days with records."""
    rankings: list[CauseRanking]


class LevelCausesAnswer(Struct):
    """The result of an analysis, once it has ended."""

    is_counting: bool
    """Whether the node is still working. If so, repeat the request."""
    causes: LevelCauses | None

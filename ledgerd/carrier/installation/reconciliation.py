"""The response to ``GET /v1/reconciliation``: where every answered call that a carrier's service received is now.

Source: docs/operate/service.md, "Reconciliation".
"""

from decimal import Decimal
from typing import Final, Literal, get_args

import msgspec

Outcome = Literal[
    "billed",
    "to_be_billed",
    "own_customers",
    "unassigned",
    "waiting",
    "no_agreement",
    "number_format",
    "unpriced",
    "duplicates",
    "corrected",
    "erased",
    "expired",
    "dead_letters",
    "discarded",
    "closed_chain",
]
OUTCOMES: Final[tuple[Outcome, ...]] = get_args(Outcome)
ItemKind = Literal[
    "unassigned",
    "waiting",
    "no_agreement",
    "unreferenced",
    "dead_letters",
    "recorded_twice",
    "parallel_sources",
    "remainder",
    "no_customer",
    "no_supplier",
    "number_format",
    "rate_by",
    "moving",
    "misrouted",
    "unbilled_side",
    "unstored",
    "uncomparable",
    "incomplete",
    "silent_days",
    "unread_files",
    "unfinished_import",
    "skipped_rows",
    "misread",
    "undoing",
    "dropped_copies",
    "expired",
    "erased",
    "lost",
    "unshifted",
    "shortened",
    "unread_messages",
    "expired_messages",
    "uncommitted_messages",
    "shared_group",
    "unread_source",
    "source_gap",
    "source_notice",
]


class Size(msgspec.Struct, frozen=True):
    """A number of calls, and their duration."""

    calls: int = 0
    seconds: int = 0

    def __bool__(self) -> bool:
        return bool(self.calls or self.seconds)

    def __add__(self, other: Size) -> Size:
        return Size(self.calls + other.calls, self.seconds + other.seconds)

    def __sub__(self, other: Size) -> Size:
        return Size(self.calls - other.calls, self.seconds - other.seconds)

    def limited_to(self, limit: Size) -> Size:
        """Return as much of this as ``limit`` allows, and nothing negative."""
        return Size(max(0, min(self.calls, limit.calls)), max(0, min(self.seconds, limit.seconds)))

    def __str__(self) -> str:
        minutes, tenths = divmod((abs(self.seconds) + 3) // 6, 10)
        calls = f"{abs(self.calls):,} {'call' if abs(self.calls) == 1 else 'calls'}"
        # An answered call has no seconds only if its duration is unknown.
        return f"{calls} ({minutes:,}.{tenths} minutes)" if self.seconds else calls


class ReconciledDay(msgspec.Struct, frozen=True):
    """The answered calls that began on one day in UTC. A transit call counts once for each of its partners."""

    day: str
    received: Size
    outcomes: dict[Outcome, Size]
    """Where they are; outcomes without calls are left out."""
    remainder: Size
    """The received calls that have no outcome; negative if more calls are recorded than were received."""


class Worth(msgspec.Struct, frozen=True):
    """What calls would cost: by their rates if these are known, or else at the average price of the partner's calls."""

    amount: str
    currency: str
    is_estimate: bool = False
    """Whether it is based on the average price of other calls."""


class Fix(msgspec.Struct, frozen=True):
    """The page on which a finding is resolved."""

    page: str
    """What follows `#/` in its URL."""
    action: str
    """The text of the link."""
    is_on_chain: bool = False
    """The page belongs to the partner's chain, and not to the service."""
    unknown_sides: tuple[str, ...] = ()
    """The directions in which the calls lack a trunk, so that a proposed trunk may resolve it."""


class OpenItem(msgspec.Struct, frozen=True):
    """Calls that may belong on a statement, but are not in any account, or whose price is in doubt."""

    kind: ItemKind
    partner: str
    """Empty if they may be any partner's."""
    size: Size
    first_ms: int
    """Not after the setup of the earliest one."""
    worth: Worth | None
    """Null if it is unknown, or if the token lacks the role ``settle-read``."""
    text: str
    remedy: str
    command: str
    """The command that applies the remedy; empty if there is none."""
    needs_rates: bool = False
    """The calls precede an account that is based on your records alone, which earlier rates extend."""
    percent_done: int | None = None
    """The progress, if the item is the comparison of earlier calls with changed trunks. Ignore ``size`` then."""
    cause: str = ""
    """The text without the size, which is the same in all periods; empty if the text has no size."""
    label: str = ""
    """The kind in a word or two."""
    worth_label: str = ""
    """The words that introduce ``worth``."""
    fix: Fix | None = None
    """Null if it takes the operator, or time."""
    can_expire: bool = False
    """The service's status says for how long the oldest of these calls can still be recorded."""
    is_undecided: bool = False
    """Keeping earlier calls as they were recorded ends the item."""


def describe_worth(item: OpenItem) -> str:
    """Return the value of an item's calls as a phrase."""
    if item.worth is None:
        return "of unknown value"
    return f"worth about {Decimal(item.worth.amount):,} {item.worth.currency}"


class UnmatchedTrunk(msgspec.Struct, frozen=True):
    """A partner's trunk that no recent call has matched."""

    partner: str
    trunk: str


class UnrecognisedCalls(msgspec.Struct, frozen=True):
    """A partner's erased calls of which only the times are known, so that a copy with a wrong date may be billed."""

    partner: str
    size: Size
    first_day: str
    """With ``last_day``, in UTC."""
    last_day: str


class PartitionProgress(msgspec.Struct, frozen=True):
    """How far one partition of a Kafka topic has been read."""

    partition: int
    stored_offset: int
    """The service has all earlier messages."""
    end_offset: int
    reader: str
    """The worker that reads it, or the carrier's name if the service does; empty if nobody does."""
    uncommitted: int = 0
    """The messages after ``end_offset``, which cannot be read until a producer ends its transaction."""

    @property
    def unread(self) -> int:
        """The number of messages that the service lacks."""
        return self.end_offset - self.stored_offset


class TopicProgress(msgspec.Struct, frozen=True):
    """How far a Kafka topic with CDRs has been read."""

    topic: str
    partitions: list[PartitionProgress]
    expired: int
    """The messages that the brokers deleted before they were read."""
    error: str
    """Why the end offsets are unknown or out of date; empty if they are current."""
    was_replaced: bool = False
    """It was recreated or truncated, perhaps with unread messages."""
    group: str = ""
    """The consumer group."""
    other_chains: list[str] = []
    """For each other service that has read the topic in this group, the first digits of its own chain's ID."""


class Reconciliation(msgspec.Struct, frozen=True):
    """The calls that were received, compared with where they are now."""

    days: list[ReconciledDay]
    """The latest first."""
    items: list[OpenItem]
    unmatched_trunks: list[UnmatchedTrunk]
    topics: list[TopicProgress] = msgspec.field(default_factory=list)
    unrecognised: list[UnrecognisedCalls] | None = None
    """Of all days. Null while the service reads earlier calls again, as after a restore."""
    notices: list[str] = msgspec.field(default_factory=list)
    """For a partner and a span of time, the suspicions that stop no closing. Requires the role ``settle-read``."""

    def totals(self) -> dict[str, Size]:
        """Return the sums of all days: ``received``, each outcome, and ``remainder``."""
        totals = {"received": sum((day.received for day in self.days), Size())}
        for outcome in OUTCOMES:
            totals[outcome] = sum((day.outcomes.get(outcome, Size()) for day in self.days), Size())
        return totals | {"remainder": sum((day.remainder for day in self.days), Size())}

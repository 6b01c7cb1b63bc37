"""Rate notices: messages by which the carrier that charges changes its rates without a new agreement.

Both carriers apply the same notices in the order of the chain, and so get the same rates. A notice never changes the
past. If it raises a rate or removes a destination before the agreed notice period has ended, all of it is void.

Source: docs/settle/rates.md.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta
from msgspec.structs import astuple, replace

from ledger.codec import U32, Bytes32, TimeMs, Wire
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.formats.account_parts import Actor
from ledgerd.carrier.billing.formats.price_lists import PRICE_ROWS_MAX, ConditionalPriceRow, PriceRow, Product, rate_of
from ledgerd.rating.decks.price_conditions import FALLBACK_CONDITIONS
from ledgerd.rating.rate_layers import FOREVER_MS, Layer, visible_spans
from ledgerd.rating.schedule.changes import charging_of, classify

ChangeKind = Literal["increase", "decrease", "new", "removed"]
_NEEDS_NOTICE: Final = frozenset({"increase", "removed"})
_NEVER: Final = 1 << 63
SCHEDULE_ROWS_MAX: Final = 4 * PRICE_ROWS_MAX
"""Limit for the rows of a rate deck with all its history, so that a partner's notices cannot exhaust our memory."""

_Key = tuple[str, str]
"""Prefix and condition."""
_Schedule = Mapping[_Key, Sequence[PriceRow]]
"""The rates of each prefix and condition, the earliest first."""


class RatePart(Wire, frozen=True, tag=1):
    """Some of the rates of a notice. One of the two lists is empty."""

    rows: Annotated[list[PriceRow], Meta(max_length=20_000)]
    conditional_rows: Annotated[list[ConditionalPriceRow], Meta(max_length=20_000)]


class RateNotice(Wire, frozen=True, tag=2):
    """Announces new rates of the sender. Its id is that of the message."""

    agreement: U32
    parts: Annotated[list[Bytes32], Meta(max_length=1_000)]
    """Ids of the earlier messages with the rates."""
    effective_ms: TimeMs
    """Rates take effect at this time, at their own start date, or when the notice is in a block, whichever is last."""
    is_complete: bool
    """Whether prefixes that the notice does not list lose their rates; otherwise they keep them."""
    actor: Actor


class ProductRateNotice(RateNotice, frozen=True, tag=3):
    """A notice about another product than the default one."""

    product: Product


def product_of(notice: RateNotice) -> str:
    """Return the product whose rates a notice changes; empty for the default one."""
    return notice.product if isinstance(notice, ProductRateNotice) else ""


class RateChange(NamedTuple):
    """A change of the rate for calls to a prefix. The old or the new rate may be that of a shorter prefix."""

    prefix: str
    condition: str
    from_ms: int
    kind: ChangeKind
    old: PriceRow | None
    new: PriceRow | None


class AppliedNotice(NamedTuple):
    """The effect of a notice on a rate deck."""

    rows: Sequence[PriceRow]
    """The deck with its history; unchanged if the notice is void."""
    proposed: Sequence[PriceRow]
    """The deck as the notice wants it, even if the notice is void."""
    changes: list[RateChange]
    problem: str
    """The reason why the notice is void; empty if it is valid."""


class SentNotice(NamedTuple):
    """A rate notice on the chain, with the deck before it and its effect."""

    id: str
    sender: str
    height: int
    sent_ms: int
    notice: RateNotice
    before: Sequence[PriceRow]
    applied: AppliedNotice

    @property
    def effective_ms(self) -> int:
        """Return when the first rate changes."""
        start_ms = max(self.notice.effective_ms, self.sent_ms)
        return min((change.from_ms for change in self.applied.changes), default=start_ms)

    @property
    def last_change_ms(self) -> int:
        """Return when the last rate changes, not counting rates that expire after that."""
        times = [change.from_ms for change in self.applied.changes if change.kind != "removed"]
        return max(times, default=self.effective_ms)


def apply_notice(
    deck: Sequence[PriceRow], notice: RateNotice, rates: Sequence[PriceRow], *, sent_ms: int, notice_days: int | None
) -> AppliedNotice:
    """Apply a notice to a rate deck.

    Args:
        deck: the agreed rates, with all earlier notices applied.
        notice: the notice.
        rates: the rows that the notice refers to.
        sent_ms: the time of the block with the notice.
        notice_days: the agreed notice period for increases; None if the agreement does not allow notices.
    """
    if notice_days is None or not deck:
        return AppliedNotice(deck, deck, [], "the agreement does not allow rate notices from this carrier")
    conditions = {"", *map(condition_of, deck)}
    if any(type(row) is not type(deck[0]) or condition_of(row) not in conditions for row in rates):
        return AppliedNotice(deck, deck, [], "the rates depend on conditions that are not part of the agreement")
    start_ms = max(notice.effective_ms, sent_ms)
    before = _by_key(deck)
    announced = _by_key(rates)
    if any(_overlap(rows) for rows in announced.values()):
        return AppliedNotice(deck, deck, [], "a prefix has two rates at the same time")
    after = dict(before)
    for key in announced.keys() | (before.keys() if notice.is_complete else set()):
        after[key] = _splice(before.get(key, []), announced.get(key, []), start_ms)
    prefixes = sorted({key[0] for key, rows in after.items() if rows != before.get(key, [])})
    changes = [change for prefix in prefixes for change in _changes_of(prefix, conditions, before, after, start_ms)]
    earliest_ms = sent_ms + notice_days * DAY_MS
    rows = [row for key in sorted(after) for row in after[key]]
    if any(change.kind in _NEEDS_NOTICE and change.from_ms < earliest_ms for change in changes):
        return AppliedNotice(deck, rows, changes, f"increases and removals require {notice_days} days' notice")
    if len(rows) > SCHEDULE_ROWS_MAX:
        return AppliedNotice(deck, deck, changes, "too many rate changes for one agreement")
    return AppliedNotice(rows, rows, changes, "")


def condition_of(row: PriceRow) -> str:
    """Return the calls that a rate is for; empty: all."""
    return row.condition if isinstance(row, ConditionalPriceRow) else ""


def rates_at(deck: Iterable[PriceRow], time_ms: int) -> list[PriceRow]:
    """Return the rates that apply at a time, as a deck without dates."""
    return [replace(row, from_ms=0, until_ms=None) for row in deck if row.from_ms <= time_ms < _end_of(row)]


def _end_of(row: PriceRow) -> int:
    return _NEVER if row.until_ms is None else row.until_ms


def _by_key(rows: Iterable[PriceRow]) -> dict[_Key, list[PriceRow]]:
    schedule: dict[_Key, list[PriceRow]] = {}
    for row in sorted(rows, key=lambda row: row.from_ms):
        schedule.setdefault((row.prefix, condition_of(row)), []).append(row)
    return schedule


def _overlap(rows: Sequence[PriceRow]) -> bool:
    return any(_end_of(row) > later.from_ms for row, later in pairwise(rows))


def _splice(old: Sequence[PriceRow], new: Sequence[PriceRow], start_ms: int) -> list[PriceRow]:
    """Return the old rates until the first new one takes effect, and then the new ones."""
    rows = list[PriceRow]()
    for span in visible_spans([Layer(start_ms, is_complete=True, rows=new), Layer(0, is_complete=True, rows=old)]):
        # Most rows of a complete deck are unchanged, and must not double its size.
        is_continued = rows and rows[-1].until_ms == span.from_ms and astuple(rows[-1])[3:] == astuple(span.row)[3:]
        from_ms = rows.pop().from_ms if is_continued else span.from_ms
        rows.append(replace(span.row, from_ms=from_ms, until_ms=None if span.until_ms == FOREVER_MS else span.until_ms))
    return rows


def _changes_of(
    prefix: str, conditions: Iterable[str], before: _Schedule, after: _Schedule, start_ms: int
) -> Iterator[RateChange]:
    """Yield the changes for calls whose number matches no prefix longer than ``prefix``."""
    reported = set[tuple[int, PriceRow | None, PriceRow | None]]()
    for condition in sorted(conditions):
        # In the order in which calls are priced: the longest prefix first, then the most specific condition.
        names = dict.fromkeys((condition, FALLBACK_CONDITIONS.get(condition, condition), ""))
        keys = [(prefix[:length], name) for length in range(len(prefix), 0, -1) for name in names]
        old_rows, new_rows = ([row for key in keys for row in each.get(key, ())] for each in (before, after))
        times = {time_ms for row in (*old_rows, *new_rows) for time_ms in (row.from_ms, _end_of(row))}
        last = None
        for time_ms in sorted({start_ms, *(time_ms for time_ms in times if start_ms < time_ms < _NEVER)}):
            old, new = (
                next((row for row in rows if row.from_ms <= time_ms < _end_of(row)), None)
                for rows in (old_rows, new_rows)
            )
            tariffs = [None if row is None else charging_of(rate_of(row)) for row in (old, new)]
            if tariffs != last and tariffs[0] != tariffs[1] and (time_ms, old, new) not in reported:
                reported.add((time_ms, old, new))
                yield RateChange(prefix, condition, time_ms, classify(*tariffs), old, new)
            last = tariffs

"""Finds the calls that a time shift may have missed, because their CDRs were held when it was made.

A *shift* corrects the times of the calls that an account has when it is made, for example by an hour after a switch
used the wrong time zone. A call that was *held* then, for example because it had no trunk or no rates, reaches the
account later and is not shifted. A shift is marked if any calls were held, and only marked shifts are examined here.

An answered call is suspect if it is unshifted, and began in the span of a marked shift. Its times may still be right,
if its CDR was read again with a corrected time zone. The data cannot tell, so these calls stop the closing of their
period, and a person decides.

A shift in an account that is shared with a partner has no such mark, so ``refuse_held_calls`` refuses it instead.

Source: docs/settle/balances.md, "Shift your times".
"""

from collections.abc import Iterable, Iterator
from typing import Final

from ledger.errors import ConfigError
from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.billing.finding_kinds import KINDS, Trait, has_trait, make_item
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.installation.reconciliation import OpenItem, Size

_UNSHIFTED: Final = """SELECT count(*), sum(ceil(talk_ms / 1000))::BIGINT, min(start_ms) FROM book.seen
    WHERE partner = $partner AND shift_ms IS NULL AND talk_ms > 0 AND NOT is_duplicate
        AND start_ms >= $first AND start_ms < $after AND EXISTS (
            FROM (SELECT unnest($froms) AS from_ms, unnest($untils) AS until_ms)
            WHERE start_ms >= from_ms AND start_ms < until_ms)"""


def may_arrive_later(items: Iterable[OpenItem]) -> bool:
    """Return whether any calls that the service has received may still reach an account."""
    return any(item.size.calls > 0 and not has_trait(item.kind, Trait.IN_ACCOUNT) for item in items)


def refuse_held_calls(items: Iterable[OpenItem]) -> None:
    """Raise ConfigError if any calls are held. This is for a chain, which cannot note that a shift has missed them."""
    for item in items:
        if item.size.calls > 0 and has_trait(item.kind, Trait.HELD):
            raise ConfigError(f"the shift would miss {item.text}", hint=f"{item.remedy}, and then shift the times")


def find_unshifted(
    journal: OwnJournal, tables: DatabaseReader, partner: str, span_ms: tuple[int, int]
) -> Iterator[OpenItem]:
    """Yield the item for such calls that are in a span of time, or would be once shifted. Raises StoreError."""
    spans = set[tuple[int, int]]()
    for entry in journal.entries():
        if entry.shift is not None and entry.shift.has_held_calls and (shift := entry.shift.shift).minutes:
            shift_ms = shift.minutes * MINUTE_MS
            # The recorded times of the calls that are in the period now, or would be once shifted.
            earliest_ms = span_ms[0] - max(shift_ms, 0)
            latest_ms = span_ms[1] - min(shift_ms, 0)
            # A call that really began after the shift was made cannot have been held then.
            made_ms = entry.time_ms - shift_ms
            spans.add((max(shift.from_ms, earliest_ms), min(shift.until_ms, made_ms, latest_ms)))
    if not spans:
        return
    froms, untils = map(list, zip(*spans, strict=True))
    values = {"partner": partner, "first": min(froms), "after": max(untils), "froms": froms, "untils": untils}
    ((calls, seconds, first_ms),) = tables.fetch_rows(_UNSHIFTED, values)
    if calls:
        advice = KINDS["unshifted"].wordings[""].with_values(partner=partner)
        yield make_item("unshifted", partner, Size(calls, seconds), first_ms, advice)

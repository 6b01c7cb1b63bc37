"""Says what a valid statement proves, and what it does not."""

from collections.abc import Iterator
from typing import Final

from ledger.util.time_units import HOUR_MS
from ledgerd.audit.statements.series import SeriesFacts
from ledgerd.audit.statements.verify import StatementFacts
from ledgerd.audit.unchecked import Unchecked

LIMITS: Final = (
    "The proof does not show that the calls took place, that they went to the stated destinations, or that the "
    "rates are those that you agreed. Keep this file to check the next statement against it."
)
UNSIGNED: Final = (
    "This statement has the unsigned format of ledgerd 1.2.0. Anyone could have changed its prices, totals, parties "
    "and PDF, or removed calls."
)


def describe_statement(facts: StatementFacts, series: SeriesFacts, *, is_pinned: bool) -> Iterator[str]:
    """Yield the verdict, then its details. is_pinned: the recipient supplied the issuer's genesis."""
    if (statement := facts.statement) is None:
        yield "AMOUNT NOT PROVEN: only the start and duration of the listed calls were checked"
        yield UNSIGNED
    else:
        period = f"{statement.first_day} to {statement.last_day} ({statement.time_zone})"
        issuer, recipient = (_name_of(party, facts) for party in (statement.issuer, statement.recipient))
        yield f"OK: statement {statement.recipient}-{statement.number:04} for {recipient}, {period}, signed by {issuer}"
        for due in statement.payments:
            yield f"The calls total {due.amount} {due.currency} in favour of {due.to}, before fees and credit"
        for charge in facts.not_recomputed:
            yield f"Signed, but not recomputed (adjustments and calls without a rate): {charge}"
        yield f"All {'other ' * bool(facts.not_recomputed)}prices match the rates in rates.csv."
        yield "The PDF has the amount to pay, with any fees, notes and credit on the account."
    yield f"Calls that match the issuer's own records: {facts.calls:,}. The issuer's chain ID is {facts.chain_id}"
    if unstamped := facts.calls - facts.stamped_calls:
        which = "these records" if unstamped == facts.calls else f"{unstamped:,} of these records"
        yield f"No verified time stamp shows that the issuer has not rewritten {which} since the calls."
    if facts.corrected:
        yield f"Calls with a corrected duration, which is not proven: {facts.corrected:,}"
    if series.earlier:
        yield f"Earlier statements checked for gaps and double billing: {series.earlier:,}"
    elif not is_pinned:
        yield "The issuer's identity is not verified. Confirm the chain ID with it, or use --genesis or --earlier."
    if series.billed_again:
        yield f"Calls billed again as corrections, which the adjustments should credit: {series.billed_again:,}"
    yield from (f"None of these statements covers {days}." for days in series.uncovered_days)
    yield from _describe_times(facts)
    yield LIMITS


def _name_of(party: str, facts: StatementFacts) -> str:
    """Return a party's name as on the PDF, with the short name to which its keys belong."""
    title = facts.titles.get(party) or party
    return party if title == party else f"{title} ({party})"


def list_unchecked(
    facts: StatementFacts, series: SeriesFacts, *, is_pinned: bool, has_authorities: bool
) -> list[Unchecked]:
    """Return what the verification has left out. The details of ``describe_statement`` explain each."""
    has_earlier = facts.statement is not None and facts.statement.number > 1
    applies_by_subject = {
        "The issuer's identity": not (is_pinned or series.earlier),
        "Gaps and double billing between this and earlier statements": has_earlier and not series.earlier,
        "Adjustments and calls without a rate": bool(facts.not_recomputed),
        "Corrected durations": bool(facts.corrected),
        "The time stamps": facts.has_timestamps and not (facts.stamped_calls or facts.stamped_utc),
        "Time stamps, of which the file has none": has_authorities and not facts.has_timestamps,
    }
    return [Unchecked(subject) for subject, applies in applies_by_subject.items() if applies]


def _describe_times(facts: StatementFacts) -> Iterator[str]:
    if facts.stamped_utc:
        yield f"The time-stamping authority confirms that the statement existed at {facts.stamped_utc} UTC."
    elif facts.statement is not None:
        yield f"Closed at {facts.statement.closed_utc} UTC. This time is the issuer's own claim."
    elif facts.calls:
        yield f"Recorded by {facts.member_id} no later than {facts.recorded_by} UTC, which is the issuer's own claim."
    if facts.stamped_calls:
        hours = facts.stamp_delay_ms // HOUR_MS + 1
        yield f"Calls time-stamped within {hours:,} h of their start: {facts.stamped_calls:,} of {facts.calls:,}"
        yield f"Calls with the destination and product of their daily time stamp: {facts.stamped_routes:,}"
        if facts.changed_routes:
            yield f"Calls whose destination or product was changed since that time stamp: {facts.changed_routes:,}"
    elif facts.has_timestamps and not facts.stamped_utc:
        yield "The file has time stamps. To verify them, use --timestamp-ca."

"""Finds the unbilled calls that an own account has, although their trunk was another partner's at their setup.

These were recorded before the transfer was entered, and move once the trunks are applied to that account.

Source: docs/operate/trunks.md, "Transfer a trunk".
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import permutations
from typing import Final, NamedTuple

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.billing.legs.call_database import DatabaseReader
from ledgerd.billing.statements.own_account_log import OwnAccountLog
from ledgerd.billing.sums.account_calls import read_calendar
from ledgerd.carrier.reconciliation import Size
from ledgerd.carrier_service.call_flow import Missing
from ledgerd.carrier_service.service import CarrierService
from ledgerd.cdr.trunks.declarations import TrunkDeclaration, rules_of_declaration

_SHIFT_MAX_MS: Final = SHIFT_DAYS * DAY_MS
# Trunks apply to the times as they were recorded, and periods to the shifted ones.
_CALLS: Final = """SELECT start_ms // $slot_ms * $slot_ms AS slot, count(*),
        sum(ceil(coalesce(corrected_talk_ms, recorded_talk_ms) / 1000))::BIGINT
    FROM book.leg
    WHERE partner = $partner AND start_ms >= $first_ms AND start_ms < $after_ms
        AND list_contains($names, trunk) AND outcome = 'matched'
        AND coalesce(corrected_talk_ms, recorded_talk_ms) > 0
        AND start_ms - coalesce(shift_ms, 0) >= $since_ms AND start_ms - coalesce(shift_ms, 0) < $until_ms
    GROUP BY slot"""


class ForeignSpan(NamedTuple):
    """A time during which a partner's trunk belongs to another partner, or to the carrier itself."""

    partner: str
    names: list[str]
    """By which the partner's legs may name the trunk."""
    owner: str
    since_ms: int
    until_ms: int


def find_transferred(service: CarrierService) -> list[Missing]:
    """Return such calls, once for the account that has them and once for the one that lacks them. Blocks."""
    runner, missing = service.chains.get(service.carrier.own_chain.name), list[Missing]()
    if runner is None or (follower := runner.settlement.follower) is None:
        return missing
    assert isinstance(follower.settlement, OwnAccountLog)
    for span in find_foreign_spans(service.trunks.declared):
        partners = {span.partner, span.owner} - {service.carrier.name}
        # The partner may have no own account. A damaged one reports its own failure, and must not stop the others.
        with suppress(LedgerError):
            for slot_ms, size in _count_calls(follower.settlement, follower.tables, span):
                missing += [Missing("moving", name, slot_ms, slot_ms + QUARTER_HOUR_MS, size) for name in partners]
    return missing


def find_foreign_spans(declared: Mapping[str, TrunkDeclaration]) -> Iterator[ForeignSpan]:
    """Yield a span for each ordered pair of trunks that have the same conditions and different partners."""
    dated = [(name, trunk) for name, trunk in declared.items() if trunk.since or trunk.until]
    for (name, trunk), (other_name, other) in permutations(dated, 2):
        if trunk.partner != other.partner and _conditions_of(trunk) == _conditions_of(other):
            rule = rules_of_declaration(other_name, other)[0]
            names = [name, *trunk.address] if trunk.was_assigned else [name]
            yield ForeignSpan(trunk.partner, names, other.partner, rule.since_ms, rule.until_ms)


def _conditions_of(trunk: TrunkDeclaration) -> tuple[object, ...]:
    return trunk.direction, trunk.address, trunk.port, trunk.tech_prefix, trunk.fields


def _count_calls(log: OwnAccountLog, tables: DatabaseReader, span: ForeignSpan) -> list[tuple[int, Size]]:
    """Return the calls in open periods, by the start of their quarter of an hour. Raises LedgerError."""
    periods = [closing.statement.period for closing in log.journal_of(span.partner).closings]
    closed_days = {day for period in periods for day in range(period.first_day, period.last_day + 1)}
    calendar, open_ms = read_calendar(tables, span.partner), span.since_ms
    # So that an old transfer does not have all later legs read each time.
    while (day := calendar.day_of(open_ms)) in closed_days:
        open_ms = calendar.start_ms(day + 1)
    values = {
        "partner": span.partner,
        "names": span.names,
        "since_ms": span.since_ms,
        "until_ms": span.until_ms,
        "first_ms": open_ms - _SHIFT_MAX_MS,
        "after_ms": span.until_ms + _SHIFT_MAX_MS,
        "slot_ms": QUARTER_HOUR_MS,
    }
    return [
        (slot_ms, Size(calls, seconds))
        for slot_ms, calls, seconds in tables.fetch_rows(_CALLS, values)
        if calendar.day_of(slot_ms) not in closed_days
    ]

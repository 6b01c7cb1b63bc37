"""Estimates what a rate notice would have cost, by pricing a past month's calls with the old and the new rates.

Source: docs/settle/rates.md, "See what changes".
"""

from collections.abc import Sequence
from decimal import Decimal
from typing import Final, NamedTuple

import msgspec

from ledger.errors import ConfigError
from ledger.partner_references import UNKNOWN_ORIGIN
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.formats.price_lists import PriceConditions, PriceRow
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.terms.call_prices import CallPricer
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.settlement.messages.rate_notices import SentNotice, product_of, rates_at
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import Days, format_period, period_of
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Tariff

QUARTER_HOUR_MS: Final = 900_000
"""Calls are grouped by this interval if rates depend on the hour: every time zone is a multiple of it from UTC."""


class RateImpact(msgspec.Struct, frozen=True):
    """The charges for a month's answered calls according to your records, at the old and new rates."""

    month: str
    calls: int
    before: str
    after: str
    difference: str
    unpriced: int
    """Calls that would have no price at the new rates."""


class PrefixEffect(NamedTuple):
    """The traffic to a changed prefix, and by how much its charges would differ, in 10^-4 of the currency."""

    seconds: int
    units: int


NO_EFFECT: Final = PrefixEffect(0, 0)


class _CallGroup(NamedTuple):
    """Calls that have the same price."""

    prefix: str
    seconds: int
    start_ms: int
    calls: int


def estimate_impact(
    tables: DatabaseReader, terms: PartnerTerms, sent: SentNotice
) -> tuple[RateImpact, dict[str, PrefixEffect], list[str]]:
    """Return the effect of a notice on the month before it, in total and by changed prefix, and notes on its limits.

    If that month has no calls, the month of the notice is used.
    """
    tariff = Tariff(terms.partner, OUTGOING if sent.sender == terms.partner else INCOMING, product_of(sent.notice))
    conditions = terms.decks[tariff].conditions if tariff in terms.decks else None
    this_month = period_of(sent.sent_ms // DAY_MS, "month")
    for days in (period_of(this_month[0] - 1, "month"), this_month):
        groups = _read_calls(tables, tariff, days, by_time=bool(conditions), by_product=bool(terms.products))
        if groups:
            break
    old, new = (
        _price_groups(groups, rates_at(deck, sent.last_change_ms), conditions, terms.rounding)
        for deck in (sent.before, sent.applied.proposed)
    )
    changed = {change.prefix for change in sent.applied.changes}
    effects = dict[str, PrefixEffect]()
    for group, old_units, new_units in zip(groups, old, new, strict=True):
        prefix = next((each for each in _prefixes_of(group.prefix) if each in changed), None)
        if prefix is not None and old_units != new_units:
            seconds, units = effects.get(prefix, NO_EFFECT)
            gain = (new_units or 0) - (old_units or 0)
            effects[prefix] = PrefixEffect(seconds + group.calls * group.seconds, units + group.calls * gain)
    before, after = (
        format_total(sum(group.calls * (units or 0) for group, units in zip(groups, prices, strict=True)))
        for prices in (old, new)
    )
    unpriced = sum(group.calls for group, units in zip(groups, new, strict=True) if units is None)
    calls = sum(group.calls for group in groups)
    difference = str(Decimal(after) - Decimal(before))
    impact = RateImpact(format_period(days), calls, before, after, difference, unpriced)
    return impact, effects, _notes_on_limits(groups, changed, conditions)


def _notes_on_limits(groups: Sequence[_CallGroup], changed: set[str], conditions: PriceConditions | None) -> list[str]:
    stored = {group.prefix for group in groups}
    notes = []
    if any(shorter in stored for prefix in changed for shorter in _prefixes_of(prefix[:-1])):
        notes.append("the estimate excludes some new prefixes, because too few digits are stored for past calls")
    if conditions is not None and groups:
        notes.append("the estimate prices all calls as if the caller's number were unknown")
    return notes


def _prefixes_of(digits: str) -> list[str]:
    """Return all prefixes of some digits, the longest first."""
    return [digits[:length] for length in range(len(digits), 0, -1)]


def _read_calls(
    tables: DatabaseReader, tariff: Tariff, days: Days, *, by_time: bool, by_product: bool
) -> list[_CallGroup]:
    time_ms = "start_ms" if tables.is_current_format else "epoch_ms(start)"
    start = f"{time_ms} // {QUARTER_HOUR_MS} * {QUARTER_HOUR_MS}" if by_time else "CAST(0 AS BIGINT)"
    product = "coalesce(product, '')" if by_product else "''"
    rows = tables.fetch_rows(
        f"""SELECT coalesce(prefix, ''), seconds_ours, {start} AS slot_ms, count(*) FROM book.call_row
            WHERE partner = ? AND direction = ? AND {product} = ? AND {time_ms} >= ? AND {time_ms} < ?
                AND outcome <> 'duplicate' AND (seconds_ours > 0 OR price_ours > 0) GROUP BY ALL""",
        [*tariff, days[0] * DAY_MS, (days[1] + 1) * DAY_MS],
    )
    return [_CallGroup(*row) for row in rows]


def _price_groups(
    groups: Sequence[_CallGroup], deck: Sequence[PriceRow], conditions: PriceConditions | None, rounding: CallRounding
) -> list[int | None]:
    """Return the price of one call of each group; None if the deck has none."""
    pricer = CallPricer(deck, conditions, rounding)
    try:
        return [pricer.price(group.prefix, UNKNOWN_ORIGIN, group.start_ms, 1000 * group.seconds)[0] for group in groups]
    except PriceError as error:
        raise ConfigError("calls cannot be priced at these rates", actual=str(error)) from None

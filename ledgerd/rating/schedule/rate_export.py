"""Writes the rates of a tariff as the table by which the checks of files price calls."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from operator import attrgetter

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.rating.decks.price_conditions import (
    CONDITION_KINDS,
    ORIGIN,
    CallerRules,
    PriceListConditions,
    region_with_codes,
)
from ledgerd.rating.decks.rate_table import COLUMNS, RateTable, RateTerms
from ledgerd.rating.schedule.rates import Upload
from ledgerd.rating.schedule.stored_rates import StoredRates
from ledgerd.rating.schedule.tariff_rates import TariffRates


def write_rate_table(
    table: RateTable, tariffs: Mapping[str, TariffRates], span_ms: tuple[int, int], rate_by: str = ""
) -> None:
    """Write the rates for the calls that were set up in a span of time. Raises LedgerError.

    tariffs: by the text that precedes their prefixes, to tell them apart. rate_by: as in ``RateTerms``.
    """
    uploads = {lead: rates.uploads_between(span_ms[0], span_ms[1] + DAY_MS) for lead, rates in tariffs.items()}
    terms = [upload.terms for listed in uploads.values() for upload in reversed(listed)]
    if not terms:
        raise ConfigError("the account has no rate deck for your calls to this partner", hint="Add the partner's rates")
    rows = (row for lead, listed in uploads.items() if listed for row in _rows(lead, tariffs[lead], listed))
    regions = {_regions_over_time(listed) for listed in uploads.values()} - {()}
    if len(regions) > 1:
        hint = "Upload each product's full deck again, with the same effective day"
        raise ConfigError("the products' rate decks define the callers' region differently", hint=hint)
    history = next(iter(regions), ())
    common = _common_terms(terms)
    conditions = (
        common.conditions._replace(region=region_with_codes(history[-1][1]), codes=history[-1][1])
        if history
        else common.conditions
    )
    caller_rules = CallerRules(
        checks_numbers=any(isinstance(rates, StoredRates) for rates in tariffs.values()),
        earlier_regions=tuple((until_ms, codes) for (_, codes), (until_ms, _) in pairwise(history)),
    )
    table.write(replace(common, conditions=conditions, rate_by=rate_by), rows, caller_rules)


def _regions_over_time(uploads: Sequence[Upload]) -> tuple[tuple[int, tuple[str, ...]], ...]:
    """Return when each definition of the callers' region starts, with its codes. uploads: the latest first."""
    history: list[tuple[int, tuple[str, ...]]] = []
    for upload in reversed(uploads):
        conditions = upload.terms.conditions
        if not set(ORIGIN).isdisjoint(conditions.names) and (
            not history or history[-1][1] != conditions.inside_codes()
        ):
            history.append((upload.from_ms if history else 0, conditions.inside_codes()))
    return tuple(history)


def _rows(lead: str, rates: TariffRates, uploads: Sequence[Upload]) -> Iterator[Sequence[object]]:
    # The partner's file may have calls before our first one and after our last.
    numbers = {upload.number for upload in uploads}
    selected = (rate for rate in rates.scan(uploads[-1].from_ms) if rate.upload in numbers)
    columns_of = attrgetter(*COLUMNS)
    for rate in selected:
        terms = rates.uploads[rate.upload].terms
        changes = (time_ms for time_ms, _ in terms.later_roundings if rate.from_ms < time_ms < rate.until_ms)
        for from_ms, until_ms in pairwise((rate.from_ms, *changes, rate.until_ms)):
            part = replace(rate, prefix=lead + rate.prefix, from_ms=from_ms, until_ms=until_ms)
            yield *columns_of(part), *terms.rounding_at(from_ms)


def _common_terms(terms: Sequence[RateTerms]) -> RateTerms:
    conditions = [each.conditions for each in terms if each.conditions.names]
    rules = {
        (each._replace(names=(), region="", codes=()), *(each.names[0] in kind for kind in CONDITION_KINDS))
        for each in conditions
    }
    if len({each.currency for each in terms}) > 1 or len(rules) > 1:
        what = "the currency or the conditions of the rates change within these calls"
        raise ConfigError(what, Setting("period"), hint="Enter a period in which they do not change")
    names = tuple(dict.fromkeys(name for each in conditions for name in each.names))
    merged = conditions[0]._replace(names=names) if conditions else PriceListConditions((), "", "UTC", ())
    return RateTerms(terms[0].currency, terms[0].rounding, merged)

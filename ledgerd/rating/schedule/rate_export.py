"""Writes the rates of a tariff as the table by which the checks of files price calls."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.rating.decks.price_conditions import CONDITION_KINDS, PriceListConditions
from ledgerd.rating.decks.rate_table import COLUMNS, RateTable, RateTerms
from ledgerd.rating.schedule.rates import Upload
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
    table.write(replace(_common_terms(terms), rate_by=rate_by), rows)


def _rows(lead: str, rates: TariffRates, uploads: Sequence[Upload]) -> Iterator[Sequence[object]]:
    # The partner's file may have calls before our first one and after our last.
    numbers = {upload.number for upload in uploads}
    selected = (rate for rate in rates.scan(uploads[-1].from_ms) if rate.upload in numbers)
    return ((lead + prefix, *rest) for prefix, *rest in map(attrgetter(*COLUMNS), selected))


def _common_terms(terms: Sequence[RateTerms]) -> RateTerms:
    conditions = [each.conditions for each in terms if each.conditions.names]
    rules = {(each._replace(names=()), *(each.names[0] in kind for kind in CONDITION_KINDS)) for each in conditions}
    money = {(each.currency, each.rounding) for each in terms}
    if len(money) > 1 or len(rules) > 1:
        what = "the currency, the rounding or the conditions of the rates change within these calls"
        raise ConfigError(what, Setting("period"), hint="Enter a period in which they do not change")
    names = tuple(dict.fromkeys(name for each in conditions for name in each.names))
    merged = conditions[0]._replace(names=names) if conditions else PriceListConditions((), "", "UTC", ())
    return RateTerms(*money.pop(), merged)

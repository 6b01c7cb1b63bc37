"""Prices recent calls and sample calls with and without a deck, and finds the results that are implausible."""

from collections import Counter
from collections.abc import Collection, Iterator
from decimal import Decimal
from fractions import Fraction
from statistics import median_low
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.partner_references import UNKNOWN_ORIGIN
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.backoffice.partners.rate_drafts import DraftRates
from ledgerd.carrier.backoffice.partners.service.rate_review.traffic import TRAFFIC_DAYS, RecentTraffic
from ledgerd.carrier.backoffice.partners.service.rate_review.views import RatedSample, TrafficCost
from ledgerd.carrier.billing.terms.rate_views import rate_view
from ledgerd.rating.decks.price_conditions import HOURS, describe_condition
from ledgerd.rating.money import format_price, format_total
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import Pricer, charge_for
from ledgerd.rating.schedule.rates import Rate
from ledgerd.rating.schedule.stale_origins import find_origin_rate_gap, find_stale_origin_rate
from ledgerd.rating.schedule.tariff_rates import TariffRates, in_batches

IMPLAUSIBLE_FACTOR: Final = 20
"""A wrong unit makes rates 60 or 100 times higher or lower."""
BUSY_SHARE: Final = Fraction(1, 100)
BUSY_CALLS_MIN: Final = 10
"""A code is busy if it has this share of the calls, and this many of them."""
CODES_NAMED_MAX: Final = 5
SAMPLE_SECONDS: Final = (61, 10, 185, 61, 35, 600)
"""The durations of the sample calls, which show minimums and increments."""


class _Priced(NamedTuple):
    rate: Rate | None
    units: int | None
    """In 10^-4 of the currency."""


class _RatesAt:
    """The rates of some numbers at one instant, applied to calls at any time."""

    def __init__(self, rates: TariffRates, numbers: Collection[str], time_ms: int) -> None:
        timeless = dict[str, list[Rate]]()
        for batch in in_batches({number[:length] for number in numbers for length in rates.lengths}):
            for prefix, valid in rates.read(batch, time_ms, time_ms + 1).items():
                timeless[prefix] = [replace(rate, from_ms=0, until_ms=FOREVER_MS) for rate in valid]
        terms = {number: upload.terms for number, upload in rates.uploads.items()}
        self._roundings = {number: each.rounding_at(time_ms) for number, each in terms.items()}
        self._pricer = Pricer(timeless.get, rates.lengths, terms)

    def price(self, digits: str, seconds: int, start_ms: int) -> _Priced:
        try:
            rate = self._pricer.find(digits, UNKNOWN_ORIGIN, start_ms)
            units = None if rate is None else charge_for(rate, seconds * 1000, self._roundings[rate.upload])
        except PriceError as error:
            raise ConfigError("calls cannot be priced at these rates", actual=str(error)) from None
        return _Priced(rate, units)


class DeckEffects:
    """What a deck does to the charges for calls, once all its rows have taken effect. Raises LedgerError.

    Attributes:
        by_code: by how much the charges for each code's recent calls differ, in 10^-4 of the currency.
        called: the stored digits of the recent calls, with the number of calls.
    """

    def __init__(self, draft: DraftRates, traffic: RecentTraffic) -> None:
        self._draft = draft
        self._traffic = traffic
        self._time_ms = _comparison_time(draft)
        self.called = Counter(traffic.prefixes)
        numbers = {*self.called, *draft.deck.price_list.sample_prefixes}
        self._before = _RatesAt(draft.before, numbers, self._time_ms)
        self._after = _RatesAt(draft.after, numbers, self._time_ms)
        self.by_code = Counter[str]()
        self._mishaps = Counter[tuple[str, str]]()
        self.cost = self._price_traffic()

    def _price_traffic(self) -> TrafficCost:
        traffic = self._traffic
        weight = self._traffic.weight
        before_units = after_units = unpriced = too_early = 0
        for call in zip(traffic.prefixes, traffic.seconds, traffic.starts_ms, strict=True):
            old = self._before.price(*call)
            new = self._after.price(*call)
            old_units = weight * (old.units or 0)
            new_units = weight * (new.units or 0)
            before_units += old_units
            after_units += new_units
            unpriced += weight * (new.units is None)
            *_, start_ms = call
            is_first_rate = old.units is None and new.units is not None
            too_early += weight * (is_first_rate and start_ms < self._draft.upload.from_ms)
            changed_code = max((rate.prefix for rate in (old.rate, new.rate) if rate), key=len, default="")
            self.by_code[changed_code] += new_units - old_units
            if old.rate and (mishap := _describe_mishap(old.rate, new.rate)):
                self._mishaps[f"+{old.rate.prefix} {old.rate.destination}".strip(), mishap] += weight
        before = format_total(before_units)
        after = format_total(after_units)
        difference = str(Decimal(after) - Decimal(before))
        calls = weight * len(traffic.prefixes)
        return TrafficCost(
            calls=calls, before=before, after=after, difference=difference, unpriced=unpriced, too_early=too_early
        )

    def samples(self) -> list[RatedSample]:
        """Return calls that the deck prices: to the busiest of its codes, and then to others."""
        samples = dict[str, RatedSample]()
        busiest = (digits for digits, _ in self.called.most_common())
        for digits in (*busiest, *self._draft.deck.price_list.sample_prefixes):
            if len(samples) == len(SAMPLE_SECONDS):
                break
            seconds = SAMPLE_SECONDS[len(samples)]
            rate, units = self._after.price(digits, seconds, self._time_ms)
            if rate and rate.upload == self._draft.upload.number and rate.prefix not in samples:
                old_units = self._before.price(digits, seconds, self._time_ms).units
                samples[rate.prefix] = RatedSample(
                    prefix=rate.prefix,
                    destination=describe_destination(rate),
                    seconds=seconds,
                    rate=rate_view(rate),
                    row=self._draft.after.line_of(rate),
                    before=None if old_units is None else format_price(old_units),
                    after=None if units is None else format_price(units),
                )
        return list(samples.values())

    def warnings(self) -> list[str]:
        """Return the implausible results."""
        busy_calls = max(Fraction(BUSY_CALLS_MIN), BUSY_SHARE * self.cost.calls)
        of_codes = [
            f"{code}, with {format_count(calls, 'call')} in the last {TRAFFIC_DAYS} days, {mishap}"
            for (code, mishap), calls in self._mishaps.most_common(CODES_NAMED_MAX)
            if calls >= busy_calls
        ]
        draft = self._draft
        stale = find_stale_origin_rate(draft.after, draft.upload, draft.deck.file, self._time_ms)
        gap = find_origin_rate_gap(draft.before, draft.after, draft.upload, draft.deck.file)
        return [*self._level_warnings(), *of_codes, *filter(None, [stale, gap])]

    def _level_warnings(self) -> Iterator[str]:
        ratios = []
        for prefix in self._draft.deck.price_list.sample_prefixes:
            old, new = (rates.price(prefix, 60, self._time_ms).rate for rates in (self._before, self._after))
            # A new code is often a premium range that is split off from a cheap one.
            if old and new and old.prefix == new.prefix and old.rate and new.rate is not None:
                ratios.append(Fraction(new.rate, old.rate))
        if ratios and (level := _describe_ratio(median_low(ratios))):
            yield f"the deck's rates are typically {level}"
        if not self._draft.deck.price_list.sample_prefixes or self.samples():
            return
        yield "the deck's rates have expired, or other uploads override them"

    def limits(self) -> Iterator[str]:
        """Yield what makes the cost an estimate."""
        if not self._traffic.is_known:
            yield "the account is not running, so the effect on recent calls is unknown"
        if self._traffic.weight > 1:
            yield f"the cost is estimated from one call in {self._traffic.weight}"
        if self.called and not set(self._draft.upload.terms.conditions.names) <= set(HOURS):
            yield "the cost is estimated as if the callers' numbers were unknown"


def describe_destination(rate: Rate) -> str:
    """Return a rate's destination, with the calls to which it is limited."""
    return ", ".join(filter(None, (rate.destination, rate.condition and describe_condition(rate.condition))))


def _comparison_time(draft: DraftRates) -> int:
    """Return when a deck's last row takes effect, unless a later upload takes over before that."""
    upload = draft.upload
    later_starts = [other.from_ms - 1 for other in draft.before.uploads.values() if other.from_ms > upload.from_ms]
    return min([max(upload.from_ms, upload.last_change_ms), *later_starts])


def _describe_mishap(old: Rate, new: Rate | None) -> str:
    """Return what is suspicious about the change of a call's rate; empty if nothing is."""
    if old.rate is None:
        return ""
    if new is None or new.rate is None:
        return "would have no rate" if new is None else "would be blocked"
    if len(new.prefix) < len(old.prefix):
        return f"would fall back to +{new.prefix} {new.destination}".strip()
    level = old.rate and old.rate != new.rate and _describe_ratio(Fraction(new.rate, old.rate))
    return f"would cost {level}" if level else ""


def _describe_ratio(ratio: Fraction) -> str:
    if ratio >= IMPLAUSIBLE_FACTOR:
        return f"{round(ratio)} times as much as before"
    if ratio * IMPLAUSIBLE_FACTOR <= 1:
        return f"1/{round(1 / ratio)} of the previous level" if ratio else "zero"
    return ""

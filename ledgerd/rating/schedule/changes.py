"""Compares rates: which codes are new, dearer, cheaper, removed or blocked."""

from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby
from typing import Literal, NamedTuple

from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.rates import Rate
from ledgerd.rating.schedule.tariff_rates import TariffRates, in_batches

ChangeKind = Literal["new", "increase", "decrease", "removed", "blocked"]


class Change(NamedTuple):
    """A change of one code's own rate. Calls to a new or removed code may have the rate of a shorter prefix."""

    prefix: str
    condition: str
    from_ms: int
    kind: ChangeKind
    old: Rate | None
    new: Rate | None


class Charging(NamedTuple):
    """The values of a rate that determine the charge for a call."""

    rate: int
    first_rate: int
    fee: int
    least: int
    minimum_s: int
    increment_s: int
    grace_s: int
    included_s: int


def charging_of(rate: Rate | None) -> Charging | None:
    """Return how a rate charges; None if there is none, or it is blocked."""
    if rate is None or rate.rate is None:
        return None
    return Charging(
        rate=rate.rate,
        first_rate=rate.rate if rate.first_rate is None else rate.first_rate,
        fee=rate.fee,
        least=rate.least,
        minimum_s=rate.minimum_s,
        increment_s=rate.increment_s,
        grace_s=rate.grace_s,
        included_s=rate.included_s,
    )


def classify(old: Charging | None, new: Charging | None) -> Literal["new", "increase", "decrease", "removed"]:
    """Classify a change. It is a decrease only if no call can cost more, whatever its duration."""
    if old is None or new is None:
        return "removed" if new is None else "new"
    is_billed_no_longer = (
        new.minimum_s <= old.minimum_s
        and (old.minimum_s - new.minimum_s) % new.increment_s == 0
        and old.increment_s % new.increment_s == 0
    )
    keeps_free_seconds = new.grace_s >= old.grace_s and new.included_s >= old.included_s
    # With a shorter minimum, the rest of the old minimum is billed at the ordinary rate.
    rate_max = old.rate if new.minimum_s == old.minimum_s else min(old.rate, old.first_rate)
    has_no_higher_rate = new.rate <= rate_max and new.first_rate <= old.first_rate
    has_no_higher_fee = new.fee <= old.fee and new.least <= old.least
    is_never_dearer = is_billed_no_longer and keeps_free_seconds and has_no_higher_rate and has_no_higher_fee
    return "decrease" if is_never_dearer else "increase"


def compare_rates(before: TariffRates, after: TariffRates, from_ms: int) -> Iterator[Change]:
    """Yield the differences between two versions of a tariff from an instant on, by prefix. Raises StoreError."""
    for batch in in_batches(prefix for prefix, _ in groupby(merge(before.prefixes(), after.prefixes()))):
        old_rates = before.read(batch, from_ms)
        new_rates = after.read(batch, from_ms)
        for prefix in batch:
            yield from _changes_of(prefix, old_rates.get(prefix, ()), new_rates.get(prefix, ()))


def _changes_of(prefix: str, old_rates: Sequence[Rate], new_rates: Sequence[Rate]) -> Iterator[Change]:
    rates = (*old_rates, *new_rates)
    times = sorted({time_ms for rate in rates for time_ms in (rate.from_ms, rate.until_ms)} - {FOREVER_MS})
    for condition in sorted({rate.condition for rate in rates}):
        previous = None
        for time_ms in times:
            old = _rate_at(old_rates, condition, time_ms)
            new = _rate_at(new_rates, condition, time_ms)
            old_charging = charging_of(old)
            new_charging = charging_of(new)
            old_state = (old is None, old_charging)
            new_state = (new is None, new_charging)
            if old_state != new_state and (old_state, new_state) != previous:
                is_blocked = new is not None and new.rate is None
                kind: ChangeKind = "blocked" if is_blocked else classify(old_charging, new_charging)
                yield Change(prefix, condition, time_ms, kind, old=old, new=new)
            previous = old_state, new_state


def _rate_at(rates: Sequence[Rate], condition: str, time_ms: int) -> Rate | None:
    for rate in rates:
        if rate.condition == condition and rate.from_ms <= time_ms < rate.until_ms:
            return rate
    return None

"""An agreed rate deck, and the rate notices that change it.

The service merges each notice into the deck. This keeps them apart, and asks which governs a code at one instant.

Source: docs/spec/protocol.md, "Rate notices", and docs/settle/rates.md, "Rules".
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from ledgerd.carrier.audit.pricing.conditions import FALLBACKS, Conditions, lists_of_callers, met_conditions
from ledgerd.carrier.audit.pricing.rates import Rate

_Code = tuple[str, str]
"""A prefix and a condition."""


class _Layer(NamedTuple):
    """The agreed rates, or those of one notice."""

    start_ms: int
    is_complete: bool
    rates: dict[_Code, list[Rate]]


def _by_code(rows: Iterable[Sequence[Any]]) -> dict[_Code, list[Rate]]:
    rates = defaultdict[_Code, list[Rate]](list)
    for prefix, from_ms, until_ms, rate, fee, minimum_s, increment_s, name, *more in rows:
        first_rate, least, condition = more or (rate, 0, "")
        charging = rate, first_rate, fee, least, minimum_s, increment_s
        rates[prefix, condition].append(Rate(condition, from_ms, until_ms, *charging, 0, 0, name))
    return {code: sorted(own, key=lambda rate: rate.from_ms) for code, own in rates.items()}


def _in_force(layers: Sequence[_Layer], codes: Iterable[_Code], time_ms: int) -> Rate | None:
    """Return the rate of the first of some codes that has one at an instant. layers: the latest first."""
    for code in codes:
        for layer in (each for each in layers if each.start_ms <= time_ms):
            if begun := [rate for rate in layer.rates.get(code, ()) if rate.from_ms <= time_ms]:
                if begun[-1].lasts_until(time_ms):
                    return begun[-1]
                break
            if layer.is_complete and code not in layer.rates:
                break
    return None


def _codes_of(digits: str, conditions: Sequence[str]) -> Iterator[_Code]:
    """Yield the codes that may price a call, in the order in which they apply."""
    return ((digits[:length], name) for length in range(len(digits), 0, -1) for name in (*conditions, ""))


def _may_cost_more(old: Rate, new: Rate) -> bool:
    assert old.rate is not None and new.rate is not None  # noqa: PT018 - an agreed deck blocks no code
    old_first = old.first_rate or 0
    new_first = new.first_rate or 0
    shortened_s = old.minimum_s - new.minimum_s
    bills_longer = shortened_s < 0 or shortened_s % new.increment_s or old.increment_s % new.increment_s
    # The seconds by which the minimum is shortened are billed at the ordinary rate.
    has_higher_rate = new.rate > old.rate or new_first > old_first or (shortened_s > 0 and new.rate > old_first)
    return bool(bills_longer or has_higher_rate or new.fee > old.fee or new.least > old.least)


class Deck:
    """The rates of one direction and product."""

    def __init__(self, rows: Sequence[Sequence[Any]], conditions: Conditions) -> None:
        """rows: as they are in messages."""
        self._layers = [_Layer(0, is_complete=True, rates=_by_code(rows))]
        self._conditions = conditions
        self._lists = lists_of_callers([conditions])
        self._row_fields = len(rows[0])

    def find(self, digits: str, origin: int, answer_ms: int) -> Rate | None:
        """Return the rate of the longest prefix that has one for a call."""
        met = met_conditions(self._conditions, self._lists, digits, origin, answer_ms)
        return _in_force(self._layers, _codes_of(digits, met), answer_ms)

    def add_notice(self, rows: Sequence[Sequence[Any]], *, is_complete: bool, start_ms: int, earliest_ms: int) -> bool:
        """Apply a notice unless it is void; return whether it was applied. earliest_ms: its notice period ends."""
        if any(len(row) != self._row_fields for row in rows):
            return False
        notice = _Layer(start_ms, is_complete, _by_code(rows))
        pairs = (pair for rates in notice.rates.values() for pair in pairwise(rates))
        if any(rate.lasts_until(later.from_ms) for rate, later in pairs):
            return False
        if not {condition for _, condition in notice.rates} <= {"", *self._conditions.names}:
            return False
        if start_ms < earliest_ms and self._raises_a_price(notice, earliest_ms):
            return False
        self._layers.insert(0, notice)
        return True

    def _raises_a_price(self, notice: _Layer, before_ms: int) -> bool:
        """Return whether a call before some time could cost more with a notice, or would lose its rate."""
        layers = [notice, *self._layers]
        affected = layers if notice.is_complete else [notice]
        starts_ms = [layer.start_ms for layer in layers]
        for prefix in {prefix for layer in affected for prefix, _ in layer.rates}:
            for name in ("", *self._conditions.names):
                codes = list(_codes_of(prefix, [name, FALLBACKS.get(name, name)]))
                rates = [rate for layer in layers for code in codes for rate in layer.rates.get(code, ())]
                for time_ms in {*starts_ms, *(ms for rate in rates for ms in (rate.from_ms, rate.until_ms or 0))}:
                    if notice.start_ms <= time_ms < before_ms and (old := _in_force(self._layers, codes, time_ms)):
                        new = _in_force(layers, codes, time_ms)
                        if new is None or _may_cost_more(old, new):
                            return True
        return False

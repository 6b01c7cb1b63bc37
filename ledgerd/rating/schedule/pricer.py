"""Prices single calls, without I/O.

``decks.sql_rating`` does the same in SQL for whole files, and a test holds both to the same result. Its cost grows with
the deck, however few the calls are.

Source: docs/settle/rate-decks.md.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, cast

from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import CALLERS_FROM
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.money import CALL_PLACES, RATE_PLACES
from ledgerd.rating.schedule.billed_duration import billed_seconds
from ledgerd.rating.schedule.met_conditions import MetConditions, PriceError, condition_test
from ledgerd.rating.schedule.rates import Rate

_INT64_MAX: Final = 2**63 - 1
_MINUTE_S: Final = 60


def charge_for(rate: Rate, talk_ms: int, rounding: CallRounding) -> int | None:
    """Return the charge for an answered call, in 10^-4 of the currency; None if it is blocked. Raises PriceError."""
    if rate.rate is None:
        return None
    duration_s = (talk_ms + 999) // 1000
    if duration_s < rate.grace_s:
        return 0
    billed_s = billed_seconds(rate, duration_s)
    # Amounts are in units of the deck times 60 seconds, and are divided once, so that they are rounded once.
    usage = rate.rate * billed_s
    if billed_s and rate.first_rate is not None:
        usage += (rate.first_rate - rate.rate) * rate.minimum_s
    amount = max(usage + rate.fee * _MINUTE_S, rate.least * _MINUTE_S)
    divisor: int = _MINUTE_S * 10 ** (RATE_PLACES - rounding.places)
    bias = divisor - 1 if rounding.is_up else divisor // 2
    if amount + bias > _INT64_MAX:
        raise PriceError(f"the rate for prefix {rate.prefix} is too large")
    last_place: int = 10 ** (CALL_PLACES - rounding.places)
    return (amount + bias) // divisor * last_place


class Pricer:
    """Prices calls by the longest prefix that is valid when they are answered."""

    def __init__(
        self, rates_of: Callable[[str], Sequence[Rate] | None], lengths: Iterable[int], terms: Mapping[int, RateTerms]
    ) -> None:
        """rates_of: returns the rates of a prefix. lengths: of all prefixes. terms: by upload."""
        self._rates_of = rates_of
        self._lengths = sorted(lengths, reverse=True)
        self._terms = terms
        self._tests: dict[int, MetConditions] = {}

    def price(
        self, digits: str | None, origin: int, answer_ms: int | None, talk_ms: int, *, dialled: str = ""
    ) -> tuple[int | None, str | None]:
        """Return a call's price in 10^-4 of the currency, and its destination; None if there is no rate for it.

        digits: the first digits of the called number. origin: see ``caller_prefix``. dialled: as for ``find``.
        Raises PriceError.
        """
        if answer_ms is None:
            return 0, None
        rate = self.find(digits, origin, answer_ms, dialled=dialled) if digits else None
        if rate is None:
            return None, None
        return charge_for(rate, talk_ms, self._terms[rate.upload].rounding_at(answer_ms)), rate.destination

    def digits_needed(self, digits: str) -> int:
        """Return how many digits of a number decide its price: those of the longest prefix that it has."""
        return next((length for length in self._lengths if self._rates_of(digits[:length])), 0)

    def find(self, digits: str, origin: int, answer_ms: int, *, dialled: str = "") -> Rate | None:
        """Return the rate that applies to a call. Raises PriceError.

        dialled: if ``digits`` are those of an LRN, the called number, which still decides the jurisdiction.
        """
        digits = digits.lstrip("0")
        for length in self._lengths:
            if not (rates := self._rates_of(digits[:length])):
                continue
            best = None
            best_rank = _INT64_MAX
            met = cast("Sequence[str]", ())
            met_upload = -1
            for rate in rates:
                if not rate.from_ms <= answer_ms < rate.until_ms:
                    continue
                if not rate.condition:
                    best = best or rate
                    continue
                if rate.upload != met_upload:
                    met = self._test_of(rate.upload)(dialled or digits, origin, answer_ms)
                    met_upload = rate.upload
                if rate.condition in met and (rank := met.index(rate.condition)) < best_rank:
                    best = rate
                    best_rank = rank
            if best is not None:
                return best
        return None

    def _test_of(self, upload: int) -> MetConditions:
        if upload not in self._tests:
            # A prefix may have lists of callers from several decks, which must be ranked together.
            names = (name for terms in self._terms.values() for name in terms.conditions.names)
            caller_lists = [name for name in names if name.startswith(CALLERS_FROM)]
            conditions = self._terms[upload].conditions
            ranked = tuple(dict.fromkeys([*caller_lists, *conditions.names]))
            self._tests[upload] = condition_test(conditions._replace(names=ranked))
        return self._tests[upload]

"""Both rating engines against a calculation in fractions, on each side of every boundary."""

from fractions import Fraction
from itertools import product
from math import ceil, floor

import duckdb
import pytest
from msgspec.structs import replace

from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import CALLERS_FROM, PriceListConditions
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.decks.sql_charges import charge_sql
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import Pricer, charge_for
from ledgerd.rating.schedule.rates import Rate

TERMS = {
    "rate": 60_000_000,
    "first_rate": None,
    "fee": 0,
    "least": 0,
    "minimum_s": 1,
    "increment_s": 1,
    "grace_s": 0,
    "included_s": 0,
}
PLAIN = Rate(prefix="44", condition="", from_ms=10, until_ms=20, destination="UK", **TERMS)
RATES = [
    *(replace(PLAIN, rate=rate) for rate in (0, 1, 299_999, 300_000, 600_000, 1_234_567)),
    replace(PLAIN, minimum_s=30, increment_s=6, first_rate=7_000_000, fee=2_000_000),
    replace(PLAIN, grace_s=5, fee=2_000_000, least=9_000_000),
    replace(PLAIN, included_s=30, minimum_s=6, increment_s=6, fee=1),
    replace(PLAIN, included_s=1),
]
CASES = list(product(RATES, (0, 1, 2, 4, 5, 6, 30, 31, 36, 37, 3601)))
ROUNDINGS = [CallRounding(places, is_up) for places in (2, 4) for is_up in (False, True)]


def billed_seconds(rate, seconds):
    return next(billed for billed in range(rate.minimum_s, 4000, rate.increment_s) if billed >= seconds)


def expected_price(rate, seconds, rounding):
    if seconds < rate.grace_s:
        return 0
    amount = Fraction(rate.fee)
    if not rate.included_s or seconds > rate.included_s:
        further_s = billed_seconds(rate, seconds - rate.included_s) - rate.minimum_s
        amount += Fraction((rate.first_rate or rate.rate) * rate.minimum_s + rate.rate * further_s, 60)
    steps = Fraction(max(amount, rate.least), 10**8) * 10**rounding.places
    return (ceil(steps) if rounding.is_up else floor(steps + Fraction(1, 2))) * 10 ** (4 - rounding.places)


@pytest.mark.parametrize("rounding", ROUNDINGS, ids=str)
def test_python_engine_equals_the_calculation(rounding):
    for rate, seconds in CASES:
        prices = {charge_for(rate, max(1000 * seconds - less_ms, 0), rounding) for less_ms in (0, 999)}
        assert prices == {expected_price(rate, seconds, rounding)}


@pytest.mark.parametrize("rounding", ROUNDINGS, ids=str)
def test_sql_engine_equals_the_calculation(rounding):
    rows = ", ".join(str((seconds, *(getattr(rate, name) for name in TERMS))) for rate, seconds in CASES)
    calls = f"SELECT COLUMNS(*)::BIGINT FROM (VALUES {rows.replace('None', 'NULL')}) t(seconds, {', '.join(TERMS)})"
    with duckdb.connect() as db:
        results = db.execute(f"SELECT {', '.join(charge_sql(rounding))} FROM ({calls})").fetchall()
    assert results == [
        (expected_price(rate, seconds, rounding), billed_seconds(rate, seconds) if seconds >= rate.grace_s else 0)
        for rate, seconds in CASES
    ]


def test_a_charge_that_sql_cannot_compute_is_refused():
    largest = 2**63 - 1 - 300_000
    assert charge_for(replace(PLAIN, rate=largest), 1, CallRounding()) == (2**63 - 1) // 600_000
    with pytest.raises(PriceError, match="too large"):
        charge_for(replace(PLAIN, rate=largest + 1), 1, CallRounding())


def test_the_longest_prefix_and_closest_condition_at_the_time_of_answer_apply():
    lists = tuple(f"{CALLERS_FROM}{code}" for code in ("3", "33", "331"))
    rates = {
        "4": [replace(PLAIN, from_ms=0, until_ms=99, destination="Zone 4")],
        "44": [PLAIN, replace(PLAIN, from_ms=30, until_ms=40, rate=None)],
        "45": [replace(PLAIN, condition=name, destination=name) for name in (lists[1], "", lists[2], lists[0])],
    }
    pricer = Pricer(rates.get, [1, 2], {0: RateTerms("EUR", CallRounding(), PriceListConditions(lists, "", "UTC", ()))})
    assert [pricer.price("00441", 0, ms, 1000)[1] for ms in (9, 10, 19, 20)] == ["Zone 4", "UK", "UK", "Zone 4"]
    calls = ("44", 10), ("44", 30), ("44", None), ("5", 10), (None, 10)
    assert [pricer.price(digits, 0, ms, 1000)[0] for digits, ms in calls] == [100, None, 0, None, None]
    assert [pricer.price("45", origin, 10, 1000)[1] for origin in (3400, 3320, 3310, 4900)] == [*lists, ""]
    assert [pricer.digits_needed(digits) for digits in ("441", "461", "5")] == [2, 1, 0]

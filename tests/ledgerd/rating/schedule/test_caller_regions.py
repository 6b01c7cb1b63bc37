"""The callers' region belongs to each stored deck or agreement, so that no release changes the amounts of another."""

import duckdb
import pytest
from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.formats.price_lists import PriceConditions, conditions_for_terms, conditions_from_terms
from ledgerd.rating.decks.price_conditions import PriceListConditions, condition_name_sql
from ledgerd.rating.decks.rate_table import RateTable
from ledgerd.rating.decks.sql_rating import price_calls
from ledgerd.rating.schedule.met_conditions import condition_test
from ledgerd.rating.schedule.rate_export import write_rate_table
from ledgerd.rating.schedule.store import ScheduleStore
from tests.ledgerd.rating.schedule.test_schedule import DAYS, TARIFF, draft

DECK = "Prefix,Rate EEA,Rate non-EEA,Increment\n49,0.02,0.27,1/1\n"
OVERSEAS = (2622, 2626, 5905, 5945, 5966)
SIGNED_EEA = "30 31 32 33 34 351 352 353 354 356 357 358 359 36 370 371 372 385 386 39 40 420 421 423 43 45 46 47 48 49"


def price(store, origin, day):
    return store.read().rates(TARIFF).pricer(["4930"]).price("4930", origin, day * DAY_MS, 60_000)[0]


@pytest.fixture
def upgraded(tmp_path):
    """A deck as release 1.3 stored it, an amendment two days later, and a full deck after two more days."""
    store = ScheduleStore(tmp_path / "rates.sqlite")
    store.create()
    upload, file = draft(store, DECK)
    terms = replace(upload.terms, conditions=upload.terms.conditions._replace(codes=()))
    store.apply([(replace(upload, terms=terms), file)])
    store.apply([draft(store, DECK.replace("0.27", "0.30"), DAYS[2], "amend")])
    store.apply([draft(store, DECK, DAYS[4])])
    return store


def test_the_french_overseas_regions_are_in_the_eea_from_the_next_full_deck(upgraded):
    for origin in OVERSEAS:
        assert [price(upgraded, origin, DAYS[day]) for day in (1, 3, 5)] == [2700, 3000, 200]
    # New Caledonia and Saint Pierre are French, but outside the EEA.
    assert [price(upgraded, origin, DAYS[5]) for origin in (6872, 5084)] == [2700, 2700]


def test_an_invoice_check_applies_the_region_of_each_calls_deck(upgraded, tmp_path):
    table = RateTable(tmp_path / "table")
    write_rate_table(table, {"": upgraded.read().rates(TARIFF)}, (DAYS[0] * DAY_MS, DAYS[6] * DAY_MS))
    calls = [(262262161234, 1), (262262161234, 3), (262262161234, 5), (3312345, 5)]
    values = ", ".join(
        f"({row}, 4930, {DAYS[day] * DAY_MS}, 60000, {caller})" for row, (caller, day) in enumerate(calls)
    )
    with duckdb.connect() as db:
        deck = table.load(db)
        db.execute(f"CREATE TABLE ours AS FROM (VALUES {values}) calls(row, number, answer_ms, talk_ms, caller_number)")
        price_calls(db, "ours", deck, condition_name_sql(db, table.terms().conditions, rules=deck.caller_rules))
        assert db.execute("SELECT list(price ORDER BY row) FROM ours_price").fetchone() == ([2700, 3000, 200, 2700],)


def test_an_agreement_keeps_the_region_that_was_signed():
    signed = conditions_from_terms(PriceConditions(SIGNED_EEA.split(), "UTC", []), [])
    offered = conditions_for_terms(PriceListConditions(("inside", "outside"), "the EEA", "UTC", ()))
    assert (signed.region, conditions_from_terms(offered, []).region) == ("the EEA", "the EEA")
    assert condition_test(signed._replace(names=("inside", "outside")))("49", 2622, 0)[0] == "outside"
    assert offered.inside == [*SIGNED_EEA.split(), "262", "590", "594", "596"]

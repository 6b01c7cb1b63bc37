"""The audit's pricing and the service's agree on random schedules, although they share no code."""

import os
import random
import sqlite3
from contextlib import closing

import pytest

from ledgerd.carrier.audit.pricing.conditions import _states_by_area
from ledgerd.carrier.audit.pricing.rates import Schedule
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import PriceListConditions, states_by_area_code
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.schedule.deck_files import write_deck_file
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.rating.schedule.store import ScheduleStore

TARIFF = Tariff("beta", "incoming")
TIMES_MS = [1_798_000_000_000 + hours * 3_600_000 for hours in range(0, 240, 17)]
PREFIXES = ["1", "1212", "1213", "44", "447", "4477"]
CONDITIONS = [
    [],
    ["inside", "outside", "no_number"],
    ["interstate", "intrastate", "indeterminate"],
    ["day", "evening", "weekend"],
    ["from 33,49", "from 331", "from invalid"],
]
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_AUDIT_SEEDS", "1-15").partition("-")


def random_rows(dice, conditions):
    for prefix in sorted(dice.sample(PREFIXES, dice.randint(1, 5))):
        for condition in sorted(dice.sample(["", *conditions], dice.randint(1, len(conditions) + 1))):
            for from_ms in sorted(dice.sample([0, 0, *TIMES_MS], dice.randint(1, 3))):
                until_ms = dice.choice([None, None, None, 0, dice.choice(TIMES_MS)])
                rate = None if dice.random() < 0.1 else dice.randrange(10**8)
                amounts = [dice.choice([default, dice.randrange(10**7)]) for default in (None, 0, 0)]
                seconds = dice.choice([0, 30, 60]), dice.choice([1, 6, 60]), dice.choice([0, 5]), dice.choice([0, 20])
                name, is_prior = f"place {dice.randrange(99)}", dice.random() < 0.15
                yield prefix, 0, condition, from_ms, until_ms, rate, *amounts, *seconds, name, is_prior


def make_schedule(dice, folder):
    store, kinds = ScheduleStore(folder / "rates.sqlite"), dice.sample(CONDITIONS, 2)
    store.create()
    for number in range(1, 6):
        names = dice.choice(kinds)
        file = write_deck_file(folder / f"{number}.deck", random_rows(dice, names), dice.choice(TIMES_MS[:8]))
        conditions = PriceListConditions(
            tuple(names), dice.choice(["the EEA", "Europe"]), "Asia/Tokyo", ("2026-12-25",)
        )
        terms = RateTerms("EUR", CallRounding(dice.choice([2, 4]), dice.random() < 0.5), conditions)
        store.apply([(store.read().draft_upload(TARIFF, dice.choice(["amend", "replace"]), file, terms), file)])
    if dice.random() < 0.5:
        store.undo(dice.randint(1, 5), actor="", time_ms=1)
    return store


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_every_call_gets_the_price_and_destination_that_the_service_gives_it(tmp_path, seed):
    dice = random.Random(seed)
    store, numbers = (
        make_schedule(dice, tmp_path),
        ["1212555", "1213555", "1999555", "442079", "447700", "447100", "33"],
    )
    pricer = store.read().rates(TARIFF).pricer(numbers)
    with closing(sqlite3.connect(store.path)) as db:
        schedule = Schedule(db)
        tariff = schedule.tariff(len(schedule.steps), *TARIFF[1:])
        for _ in range(500):
            digits, origin = dice.choice(numbers), dice.choice([0, 1, 1212, 1718, 3319, 3360, 4420, 4930, 8610])
            answer_ms, seconds = (
                dice.choice(TIMES_MS) + dice.choice([-1, 0, 9**8]),
                dice.choice([0, 4, 20, 21, 61, 999]),
            )
            units, destination = pricer.price(digits, origin, answer_ms, 1000 * seconds)
            quote = tariff.quote(digits, dialled=digits, origin=origin, answer_ms=answer_ms, seconds=seconds)
            assert quote == (units, destination or ""), (digits, origin, answer_ms, seconds)


def test_area_codes_have_the_states_that_the_service_gives_them():
    assert _states_by_area() == states_by_area_code()

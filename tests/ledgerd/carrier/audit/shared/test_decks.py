"""The audit and the service void the same rate notices, and price calls alike after the others."""

import os
import random

import pytest
from msgspec.structs import astuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.pricing.conditions import Conditions
from ledgerd.carrier.audit.shared.decks import Deck
from ledgerd.carrier.billing.formats.price_lists import ConditionalPriceRow
from ledgerd.carrier.settlement.messages.rate_notices import RateNotice, apply_notice, rates_at

PREFIXES, NAMES = ["4", "44", "447"], ("inside", "outside", "no_number")
TRIED_BY_ORIGIN = {3312: ["inside", ""], 1212: ["outside", ""], 1: ["no_number", "outside", ""]}
NOTICE_DAYS = 2
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_AUDIT_SEEDS", "1-3").partition("-")


def random_row(dice, prefix, condition, from_day=0, until_day=None):
    rate, first_rate, fee, least = (dice.choice([1, 2, 2, 2, 2, 3]) for _ in range(4))
    times = from_day * DAY_MS, until_day and until_day * DAY_MS
    increments = dice.choice([(60, 60), (30, 6), (1, 1), (1, 1)])
    return ConditionalPriceRow(prefix, *times, rate, fee, *increments, "", first_rate, least, condition)


def random_notice(dice):
    for _ in range(dice.randint(0, 2)):
        from_day, code = dice.randint(0, 9), (dice.choice(PREFIXES), dice.choice(["", "", *NAMES, "day"]))
        yield random_row(dice, *code, from_day, dice.choice([None, None, from_day + 2]))


def expected_rate(in_force, digits, origin):
    codes = [(digits[:length], name) for length in (3, 2, 1) for name in TRIED_BY_ORIGIN[origin]]
    row = next((row for code in codes for row in in_force if (row.prefix, row.condition) == code), None)
    return row and (row.rate, row.first_rate, row.fee, row.least, row.minimum_s)


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_random_notices_have_the_same_effect_as_in_the_service(seed):
    dice, outcomes = random.Random(seed), set()
    for _ in range(30):
        rows = [random_row(dice, dice.choice(PREFIXES), name) for name in ("", *NAMES)]
        deck = Deck([astuple(row) for row in rows], Conditions(NAMES, "", "UTC", (), ("33",)))
        for sent_ms in range(DAY_MS, 7 * DAY_MS, DAY_MS):
            notice = RateNotice(1, [], dice.randint(0, 9) * DAY_MS, dice.random() < 0.2, "")
            announced = list(random_notice(dice))
            applied = apply_notice(rows, notice, announced, sent_ms=sent_ms, notice_days=NOTICE_DAYS)
            is_valid = deck.add_notice(
                [astuple(row) for row in announced],
                is_complete=notice.is_complete,
                start_ms=max(notice.effective_ms, sent_ms),
                earliest_ms=sent_ms + NOTICE_DAYS * DAY_MS,
            )
            assert is_valid == (not applied.problem), (rows, notice, announced, sent_ms)
            rows = applied.rows
            outcomes.add(applied.problem)
        for time_ms in range(0, 13 * DAY_MS, DAY_MS):
            in_force = rates_at(rows, time_ms)
            for digits, origin in ((digits, origin) for digits in ("40", "440", "4470") for origin in TRIED_BY_ORIGIN):
                rate = deck.find(digits, origin, time_ms)
                found = rate and (rate.rate, rate.first_rate, rate.fee, rate.least, rate.minimum_s)
                assert found == expected_rate(in_force, digits, origin)
    assert len(outcomes) >= 3

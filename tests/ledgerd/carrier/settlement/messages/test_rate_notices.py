"""Rate notices, checked against a model that prices single calls."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.formats.price_lists import ConditionalPriceRow, PriceRow
from ledgerd.carrier.settlement.messages.rate_notices import RateNotice, apply_notice

SENT_MS = 10 * DAY_MS
NUMBERS = ("4", "44", "447", "4479", "49", "5")
DURATIONS = (0, 1, 5, 7, 29, 31, 59, 61, 121)


def row(prefix, rate, *, day=0, until=None, fee=0, steps=(1, 1)):
    return PriceRow(prefix, day * DAY_MS, until and until * DAY_MS, rate, fee, *steps, "")


def apply(deck, rates, day, *, is_complete=False, notice_days=7):
    notice = RateNotice(1, [], day * DAY_MS, is_complete, "analyst")
    return apply_notice(deck, notice, rates, sent_ms=SENT_MS, notice_days=notice_days)


def charge(deck, number, day, seconds):
    valid = [r for r in deck if number.startswith(r.prefix) and r.from_ms <= day * DAY_MS < (r.until_ms or 1 << 62)]
    assert len({r.prefix for r in valid}) == len(valid), "two rates for one prefix at one time"
    if not valid:
        return None
    rate = max(valid, key=lambda r: len(r.prefix))
    billed = rate.minimum_s
    while billed < seconds:
        billed += rate.increment_s
    return rate.fee * 60 + rate.rate * billed


def decks(days):
    rows = st.builds(
        row,
        st.sampled_from(NUMBERS[:5]),
        st.integers(1, 3),
        day=days,
        until=st.sampled_from([None, None, None, 22]),
        fee=st.sampled_from([0, 0, 1]),
        steps=st.sampled_from([(1, 1), (1, 1), (30, 6), (60, 60), (60, 1)]),
    )
    return st.lists(rows, min_size=1, unique_by=lambda r: r.prefix)


@pytest.mark.slow
@given(
    decks(st.just(0)),
    st.lists(st.tuples(decks(st.sampled_from([0, 12, 17, 20])), st.sampled_from([3, 11, 17, 19]), st.booleans())),
)
def test_no_call_costs_more_within_the_notice_period_and_every_change_is_listed(deck, notices):
    for rates, effective, is_complete in notices[:3]:
        applied = apply(deck, rates, effective, is_complete=is_complete)
        for number in NUMBERS:
            for day in (9, 10, 11, 12, 16, 17, 19, 20, 22):
                old, new = ([charge(each, number, day, s) for s in DURATIONS] for each in (deck, applied.rows))
                if day < max(10, effective) or applied.problem:
                    assert new == old
                elif day < 17 and None not in old:
                    assert None not in new
                    assert all(after <= before for before, after in zip(old, new, strict=True))
                if new != old:
                    assert any(number.startswith(c.prefix) and c.from_ms <= day * DAY_MS for c in applied.changes)
                if is_complete and day >= 20 and not applied.problem:
                    assert new == [charge(rates, number, day, s) for s in DURATIONS]
        deck = applied.rows


@pytest.mark.parametrize(
    ("rates", "is_complete", "kind"),
    [
        ([row("44", 11)], False, "increase"),
        ([row("4479", 21)], False, "increase"),
        ([row("44", 9, steps=(60, 60))], False, "increase"),
        ([row("44", 9, fee=1)], False, "increase"),
        ([row("447", 20)], True, "removed"),
    ],
    ids=["rate", "breakout", "increment", "fee", "removal"],
)
def test_an_increase_is_void_until_the_notice_period_ends(rates, is_complete, kind):
    deck = [row("44", 10), row("447", 20)]
    early, in_time = (apply(deck, rates, day, is_complete=is_complete) for day in (16, 17))
    assert (early.rows, early.problem) == (deck, "increases and removals require 7 days' notice")
    assert (in_time.problem, [change.kind for change in in_time.changes]) == ("", [kind])


def test_one_notice_has_decreases_now_and_increases_later():
    applied = apply([row("44", 10), row("49", 10)], [row("44", 9), row("49", 12, day=17), row("5", 3)], 0)
    changes = [(change.prefix, change.kind, change.from_ms // DAY_MS) for change in applied.changes]
    assert changes == [("44", "decrease", 10), ("49", "increase", 17), ("5", "new", 10)]
    assert [charge(applied.rows, "49", day, 1) for day in (16, 17)] == [10, 12]


def test_unchanged_rates_add_no_rows():
    deck = [row("44", 10), row("49", 10)]
    assert apply(deck, deck, 12, is_complete=True) == (deck, deck, [], "")


def test_time_of_day_rate_is_compared_with_the_old_rate_for_those_hours():
    def hourly(prefix, rate, condition):
        return ConditionalPriceRow(prefix, 0, None, rate, 0, 1, 1, "", rate, 0, condition)

    deck = [hourly("44", 10, "day"), hourly("44", 4, "evening")]
    assert "notice" in apply(deck, [hourly("447", 5, "")], 11).problem
    assert apply(deck, [hourly("447", 5, "day")], 11).problem == ""
    assert "conditions" in apply(deck, [hourly("44", 1, "inside")], 20).problem


def test_notices_that_cannot_be_applied_are_void():
    deck = [row("44", 10)]
    assert "does not allow" in apply(deck, [row("44", 9)], 20, notice_days=None).problem
    assert "two rates" in apply(deck, [row("44", 9), row("44", 8, day=21)], 20).problem

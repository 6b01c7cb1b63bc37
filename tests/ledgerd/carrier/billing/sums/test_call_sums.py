"""The books are the same whichever days are closed, and a closed day's calls are not read."""

from collections import Counter
from dataclasses import replace
from unittest.mock import Mock

import pytest

from ledger.cdr import Leg
from ledgerd.carrier.billing.sums.account_calls import read_gaps
from ledgerd.carrier.billing.sums.call_sums import (
    QUIET_MS,
    Breakdown,
    close_days,
    group_days,
    make_call_groups,
    make_gaps,
    read_call_sums,
    reopen_coarse_days,
)
from ledgerd.carrier.billing.terms.partner_terms import ReportedPrice
from tests.ledgerd.carrier.billing.postings.steps import adjustments, settle
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers, at, deck
from tests.ledgerd.carrier.settlement.live_days import WAIT_MS, Carrier, follow
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, Call, make_day

TODAY = MIDNIGHT_MS // DAY_MS
DAYS = range(TODAY - 1, TODAY + 2)
PLAIN = Breakdown("bravo", 0, (), (), TODAY)


@pytest.fixture
def ours() -> Carrier:
    carrier, _ = follow(make_day(77, lambda _: 41_200, calls=300, common_ids=0.5), steps=4)
    carrier.tables.db.execute("INSERT INTO book.calendar VALUES ('bravo', 1, 0, 'Asia/Kolkata')")
    return carrier


def close_all(carrier: Carrier, breakdown: Breakdown = PLAIN) -> None:
    reopen_coarse_days(carrier.tables, breakdown)
    for days in group_days(carrier.tables, "bravo", sorted(set(DAYS) - carrier.tables.closed_days("bravo")), 200):
        close_days(carrier.tables, breakdown, days)


def groups_of(carrier: Carrier, breakdown: Breakdown = PLAIN, *, without: str = "") -> Counter:
    """Return the groups of the books. without: a table that is emptied meanwhile."""
    with carrier.tables.snapshot() as snapshot, snapshot.cursor() as cursor:
        if without:
            cursor.execute(f"DELETE FROM book.{without}")
        return Counter(make_call_groups(read_call_sums(snapshot, breakdown), breakdown))


@pytest.mark.slow
def test_cached_sums_of_closed_days_match_the_calls_for_every_breakdown(ours: Carrier) -> None:
    named = {record for (record,) in ours.tables.fetch_rows("SELECT record_theirs FROM book.settled LIMIT 2")}
    close_all(ours)
    for breakdown in (PLAIN._replace(cut_offs={2}), PLAIN._replace(cut_offs={1, 2}, named=named), PLAIN):
        expected = groups_of(ours, breakdown, without="closed_day")
        assert groups_of(ours, breakdown) == expected
        close_all(ours, breakdown)
        assert groups_of(ours, breakdown, without="settled") == expected


@pytest.mark.slow
def test_every_change_of_a_call_reopens_its_day(ours: Carrier) -> None:
    def add(number: int, *, is_ours: bool, time_ms: int) -> None:
        call = Call(MIDNIGHT_MS + number, MIDNIGHT_MS + number, MIDNIGHT_MS + 60_000, "442079400001", f"late {number}")
        ours.matching.add_records([ours.seen(number, call, is_ours=is_ours, leg=Leg.ORIGINATING)], 9, time_ms)

    later_ms = MIDNIGHT_MS + 9 * DAY_MS
    reported = replace(ours.terms, reported_prices=[ReportedPrice("theirs/1000", "outgoing", "UK", 77)])
    for change in (
        lambda: add(1_000, is_ours=False, time_ms=later_ms),
        lambda: ours.matching.add_records([], 9, later_ms + WAIT_MS),
        lambda: ours.matching.set_terms([reported]),
        lambda: add(1_000, is_ours=True, time_ms=later_ms + 2 * WAIT_MS),
    ):
        close_all(ours)
        before = groups_of(ours)
        change()
        assert before != groups_of(ours) == groups_of(ours, without="closed_day")
        days = DAYS[0], DAYS[-1]
        assert list(make_gaps(read_call_sums(ours.tables, PLAIN), days)) == read_gaps(ours.tables, "bravo", days)


@pytest.mark.slow
def test_the_service_closes_quiet_days_and_a_new_agreement_reopens_them(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.chain.now_ms = at(5)
    pair.call("one", at(2), 60)
    pair.sync()
    assert FIRST_DAY + 1 not in pair.beta.tables.closed_days("alpha")
    pair.chain.now_ms += 2 * QUIET_MS
    pair.sync()
    assert pair.beta.tables.closed_days("alpha") == set(range(FIRST_DAY + 1, FIRST_DAY + 4))
    assert settle(pair, pair.beta, "2027-01-02") == "alpha pays beta 1.00 EUR."
    pair.agree_terms(deck("3.00"), FIRST_DAY)
    assert adjustments(pair) == [("Rate changes for 2027-01-02", "beta", "2.00")]


def test_an_idle_service_does_not_touch_its_database(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.call("one", pair.chain.now_ms - 60_000, 60)
    pair.sync()
    pair.beta.tables.db = Mock(wraps=pair.beta.tables.db)
    pair.beta.service.catch_up()
    assert pair.beta.tables.db.mock_calls == []

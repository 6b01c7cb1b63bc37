"""A statement from stored days equals one that is computed from all its calls, and hashes only what has changed."""

import random
from collections import defaultdict
from collections.abc import Callable
from itertools import count

import pytest
from msgspec.structs import replace

from ledgerd.carrier.billing.corrections.corrections import RecordChange, send_corrections
from ledgerd.carrier.billing.formats import call_trees
from ledgerd.carrier.billing.formats.statement import make_statement, new_period
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.statements import day_closing
from ledgerd.carrier.billing.sums import day_trees
from ledgerd.carrier.billing.sums.account_calls import ChargedCalls
from ledgerd.carrier.billing.sums.call_sums import QUIET_MS
from ledgerd.carrier.settlement.agreements.reference_key_deletion import delete_reference_keys
from ledgerd.rating.periods import Days
from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.billing.postings.steps import settle
from tests.ledgerd.carrier.settlement.carriers_kit import CHAIN_ID, FIRST_DAY, Carriers, Cdr, at, deck

JANUARY = FIRST_DAY, FIRST_DAY + 30
DATES = range(27, 33)
"""Of January; the last is 1 February."""
SECONDS_OF_DAY = (1, 40_000, 66_599, 66_601, 86_399)
"""Around midnight in UTC and in India."""


def charged(pair: Carriers, days: Days) -> ChargedCalls:
    return ChargedCalls(pair.alpha.tables, "beta", days, 0, Basis(0))


def calls_by_day(pair: Carriers) -> dict[int, set[tuple[object, ...]]]:
    days = defaultdict(set)
    for batch in charged(pair, JANUARY).batches():
        for row in batch:
            days[FIRST_DAY + row[0] // 2].add(row)
    return dict(days)


def check_statement(pair: Carriers, days: Days = JANUARY) -> set[int]:
    """Compare Alpha's statement with one from all calls; return the days whose calls were hashed for it."""
    period = new_period(CHAIN_ID, "alpha", "beta", agreement=1, days=days, currency="EUR")
    hashed, call_leaves = set(), call_trees.call_leaves

    def note_days(keys: list[bytes], rows: list) -> list[bytes]:
        hashed.update(days[0] + row[0] // 2 for row in rows)
        return call_leaves(keys, rows)

    with pytest.MonkeyPatch.context() as patch, pair.alpha.tables.snapshot() as tables:
        patch.setattr(call_trees, "call_leaves", note_days)
        summed = day_trees.sum_calls(tables, "beta", period, pair.alpha.folder)
    calls = charged(pair, days)
    assert summed.statement == make_statement(period, calls.batches(), calls.lines(), summed.secret)
    return hashed


def close_days(pair: Carriers) -> None:
    """Let enough time pass for Alpha's service to close all days."""
    pair.chain.now_ms += 2 * QUIET_MS
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(day_closing, "STEP_CALLS", 10**9)
        patch.setattr(day_closing, "HASHED_CALLS_MIN", 0)
        pair.alpha.service.catch_up()


def read_changes(pair: Carriers) -> None:
    """Let Alpha's service read all blocks, and stop waiting for records, without closing days."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(day_closing.DayCloser, "take_step", lambda *_: None)
        pair.alpha.service.catch_up()
        pair.chain.now_ms += 60_000
        pair.alpha.service.catch_up()


def make_changes(pair: Carriers, draw: random.Random) -> list[Callable[[], object]]:
    """Record some calls, and return functions that each change them in a random way."""
    numbers, recorded, unpaired = count(), [], []

    def add_call(*, is_paired: bool = True) -> None:
        number, start_ms = next(numbers), at(draw.choice(DATES), draw.choice(SECONDS_OF_DAY))
        called = f"+{draw.choice(['44', '33', '49'])}20718{number:05}"
        ours = Cdr(f"call {number}", start_ms, draw.randrange(1, 300), draw.random() < 0.5, called)
        theirs = ours._replace(start_ms=start_ms + draw.choice([-2_400, 2_400]), is_incoming=not ours.is_incoming)
        pair.alpha.record(ours)
        recorded.append(ours)
        if is_paired:
            pair.beta.record(theirs)
        else:
            unpaired.append(theirs)

    def correct(kind: str) -> None:
        change = RecordChange(call_id=recorded.pop().call_id, seconds=draw.randrange(301, 400) * (kind == "correct"))
        days = FIRST_DAY + DATES[0] - 2, FIRST_DAY + DATES[-1]
        send_corrections(pair.alpha.client, pair.alpha.tables, "beta", days, [change], kind=kind, reason="Traces")

    def agree(rate: str) -> None:
        rows = [replace(row, destination=row.destination * (row.prefix == "44")) for row in deck(rate, "33", "44")]
        pair.agree_terms(rows, FIRST_DAY + draw.choice(DATES[1:-1]) - 1)

    for number in range(16):
        add_call(is_paired=number > 1)
    return [
        add_call,
        lambda: add_call(is_paired=False),
        lambda: pair.beta.record(unpaired.pop()),
        lambda: pair.alpha.record(draw.choice(recorded)),
        lambda: correct("correct"),
        lambda: correct("withdraw"),
        lambda: agree("1.00"),
        lambda: agree("2.00"),
        pair.alpha.restart,
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "zone"), [(1, "UTC"), (2, "Asia/Kolkata")])
def test_only_days_whose_calls_have_changed_are_hashed_again(pair: Carriers, seed: int, zone: str) -> None:
    start_with(pair, zone=zone)
    draw, rehashed = random.Random(seed), []
    changes = make_changes(pair, draw)
    draw.shuffle(changes)
    read_changes(pair)
    assert check_statement(pair) == calls_by_day(pair).keys()
    close_days(pair)
    for change in changes:
        before = calls_by_day(pair)
        change()
        read_changes(pair)
        rehashed.append(check_statement(pair))
        assert rehashed[-1] == {day for day, calls in calls_by_day(pair).items() if calls != before.get(day)}
        close_days(pair)
        assert check_statement(pair) == set()
    assert set() in rehashed
    assert sum(map(bool, rehashed)) >= 3
    assert check_statement(pair, (JANUARY[1] - 3, JANUARY[1] - 1)) == set()
    for days in ((JANUARY[1],) * 2, (JANUARY[1] - 1, JANUARY[1] + 1)):
        check_statement(pair, days)


@pytest.mark.slow
def test_stored_days_keep_neither_deleted_prefixes_nor_billed_periods(pair: Carriers) -> None:
    def stored() -> dict[int, bytes]:
        return dict(pair.alpha.tables.fetch_rows("SELECT day - ? + 1, tree FROM book.day_tree", [FIRST_DAY]))

    pair.start([replace(row, destination="") if row.prefix == "33" else row for row in deck("1.00", "33", "44")])
    pair.call("named", at(26), 60)
    pair.call("nameless", at(30), 60, called="+33142685300")
    read_changes(pair)
    close_days(pair)
    assert b"\xa233" in stored()[30]
    delete_reference_keys(pair.alpha.client.key_store, FIRST_DAY + 31)
    read_changes(pair)
    assert stored().keys() == {26}
    assert check_statement(pair) == {FIRST_DAY + 29}
    assert settle(pair, pair.alpha, "2027-01") == "alpha pays beta 2.00 EUR."
    close_days(pair)
    assert stored() == {}

"""The service pairs records as the comparison of files does, however they are divided into steps."""

import random
from unittest.mock import Mock

import duckdb
import pytest

from ledger.cdr import Leg
from ledgerd.carrier.billing.legs.bulk_insert import create_table
from ledgerd.carrier.settlement.calls.live_matching import LiveMatcher
from ledgerd.rating.call_matching import match_calls
from ledgerd.rating.clock_offset import measure_clock_offset
from tests.ledgerd.carrier.settlement.live_days import Carrier, token
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, Call, make_day

NOON_MS = MIDNIGHT_MS + DAY_MS // 2


def pair_in_sql(ours: list[Call], theirs: list[Call]) -> set[tuple[int, int]]:
    with duckdb.connect(config={"threads": 1}) as db:
        for name, calls in (("ours", ours), ("theirs", theirs)):
            rows = [
                {"row": row, "start_ms": call.setup_ms, "answer_ms": call.answer_ms, "number": int(call.called)}
                | {"talk_ms": call.end_ms - (call.answer_ms or call.end_ms), "call_key": token(call.call_id)}
                | {"rang_ms": call.answer_ms and call.answer_ms - call.setup_ms}
                for row, call in enumerate(calls)
            ]
            create_table(db, name, dict.fromkeys(rows[0], "BIGINT") | {"caller": "VARCHAR"}, rows)
        match_calls(db, "ours", "theirs", measure_clock_offset(db, "ours", "theirs"), are_phone_numbers=False)
        return set(db.execute("SELECT ours, theirs FROM pair").fetchall())


def pair_live(ours: list[Call], theirs: list[Call], steps: int, *, lag_ms: int = 0) -> set[tuple[int, int]]:
    """Return the pairs of indexes. lag_ms: how much later the partner delivers its records."""
    carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
    records = sorted(
        (call.end_ms + lag_ms * (not is_ours), carrier.seen(index, call, is_ours=is_ours, leg=Leg.ORIGINATING))
        for is_ours, calls in ((True, ours), (False, theirs))
        for index, call in enumerate(calls)
    )
    size = -(-len(records) // steps)
    for height, at in enumerate(range(0, len(records), size), 1):
        part = records[at : at + size]
        carrier.matching.add_records([record for _, record in part], height, part[-1][0])
    query = "SELECT record_ours[6:]::INT, record_theirs[8:]::INT FROM book.call WHERE outcome IN ('matched', 'differs')"
    return set(carrier.tables.fetch_rows(query))


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "ahead_ms", "common_ids"), [(1, 41_200, 0.5), (2, -88_000, 0.0)])
def test_live_pairing_agrees_with_file_pairing(seed: int, ahead_ms: int, common_ids: float) -> None:
    day = make_day(seed, lambda _: ahead_ms, calls=400, common_ids=common_ids)
    ours, theirs = (list({call.call_id: call for call in calls}.values()) for calls in (day.ours, day.theirs))
    expected = pair_in_sql(ours, theirs)
    assert len(expected) > 300
    assert pair_live(ours, theirs, 1) == expected
    assert pair_live(ours, theirs, 6) == expected
    assert pair_live(ours, theirs, 4, lag_ms=30 * DAY_MS) == expected


def make_calls(starts_ms: list[int], numbers: int, ahead_ms) -> tuple[list[Call], list[Call]]:
    """Return both carriers' records of the same calls, in the same order, with different Call-IDs."""
    draw, ours, theirs = random.Random(1), [], []
    for index, start_ms in enumerate(starts_ms):
        rang_ms, talk_ms, called = draw.randrange(20_000), 3_000 * (index + 1), f"4420{index % numbers:08}"
        for name, calls, at_ms in (("a", ours, start_ms), ("b", theirs, start_ms + ahead_ms(index))):
            calls.append(Call(at_ms, at_ms + rang_ms, at_ms + rang_ms + talk_ms, called, f"{name}{index}"))
    return ours, theirs


@pytest.mark.parametrize("calls", [8, 50, 1_500])
def test_a_burst_to_one_number_is_paired_by_length(calls: int) -> None:
    ours, theirs = make_calls([NOON_MS + index % 700 for index in range(calls)], 1, lambda _: 41_200)
    assert pair_live(ours, theirs, 1) == {(index, index) for index in range(calls)}


@pytest.mark.slow
def test_calls_after_the_partner_has_set_its_clock_are_paired() -> None:
    starts_ms = [NOON_MS + 100 * index for index in range(300)]
    ours, theirs = make_calls(starts_ms, 300, lambda index: 90_000 * (index >= 200))
    assert pair_live(ours, theirs, 25) == {(index, index) for index in range(300)}


def test_records_that_are_days_apart_are_not_one_call() -> None:
    """A partner can put any hash into its records. Queries rely on the two starts being close."""
    ours, theirs = (Call(at_ms, at_ms, at_ms + 1, "4420", "same") for at_ms in (NOON_MS, NOON_MS + 3 * DAY_MS))
    assert pair_live([ours], [theirs], 1) == set()


def test_sql_statement_count_does_not_grow_with_the_number_of_partners() -> None:
    def count_statements(partners: int) -> int:
        carrier = Carrier("alfa", "bravo", [], Leg.ORIGINATING)
        carrier.tables.db = Mock(wraps=carrier.tables.db)
        matcher = LiveMatcher(carrier.tables, carrier.ask)
        for is_ours, calls in zip((True, False), make_calls([NOON_MS] * 40, 40, lambda _: 0), strict=True):
            records = [carrier.seen(at, call, is_ours=is_ours, leg=Leg.ORIGINATING) for at, call in enumerate(calls)]
            matcher.add_records(
                [one._replace(partner=f"p{at % partners}") for at, one in enumerate(records)], 1, NOON_MS
            )
        assert carrier.tables.fetch_rows("SELECT outcome, count(*) FROM book.call GROUP BY ALL") == [("matched", 40)]
        return len(carrier.tables.db.mock_calls)

    assert count_statements(20) == count_statements(1)

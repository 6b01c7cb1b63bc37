"""The analyst's overview, computed from the settlement database."""

from pathlib import Path

import duckdb
import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.database_schema import FORMAT_VERSION
from ledgerd.carrier.billing.sums.billing_totals import balances_by_currency, read_destination_lines
from ledgerd.carrier.billing.sums.overview import (
    ORDERS,
    CallQuery,
    count_outcomes,
    find_call,
    read_differences,
    read_month_balances,
    read_partner_differences,
    read_top_differences,
)
from ledgerd.carrier.upgrades.settlement_database import convert_database
from ledgerd.rating.periods import period_of
from tests.ledgerd.carrier.settlement.live_days import WAIT_MS, Carrier, follow
from tests.ledgerd.carrier.upgrades.database_of_format_2 import SCHEMA
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day

TODAY = MIDNIGHT_MS // DAY_MS
DAYS = (TODAY - 1, TODAY + 1)


@pytest.fixture(scope="module")
def ours() -> Carrier:
    ours, _ = follow(make_day(77, lambda _: 41_200, calls=300, common_ids=0.5), steps=2)
    return ours


def test_amount_owed_matches_the_statement(ours: Carrier) -> None:
    lines = read_destination_lines(ours.tables, "bravo", *DAYS)
    (owed,) = read_month_balances(ours.tables, TODAY - 40)
    assert ([owed.ours], [owed.theirs]) == (balances_by_currency(lines, "ours"), balances_by_currency(lines, "theirs"))
    assert (owed.partner, owed.month, owed.currency) == ("bravo", "2026-12", "EUR")
    assert read_month_balances(ours.tables, TODAY + 40) == read_month_balances(ours.tables, TODAY - 40, "charlie") == []


def test_oldest_month_is_complete(ours: Carrier) -> None:
    first, last = period_of(TODAY, "month")
    (whole,) = read_month_balances(ours.tables, first)
    assert all(read_month_balances(ours.tables, day) == [whole] for day in range(first, last + 1))


def test_top_differences_are_sorted_by_amount(ours: Carrier) -> None:
    ours.tables.db.execute("UPDATE book.settled SET trunk = CASE outcome WHEN 'differs' THEN 'one' ELSE 'other' END")
    trunks, destinations = read_top_differences(ours.tables, DAYS)
    for rows in (trunks, destinations):
        amounts = [float(row.apart) for row in rows]
        assert amounts == sorted(amounts, reverse=True)
        assert all(0 < row.differing <= row.calls for row in rows)
    assert {row.name for row in trunks} == {"one", "other"}
    assert read_top_differences(ours.tables, (TODAY + 5, TODAY + 6)) == ([], [])


def test_outcome_counts_agree_with_the_listed_differences(ours: Carrier) -> None:
    outcomes, found = count_outcomes(ours.tables, DAYS), read_differences(ours.tables, DAYS).differences
    differing = sum(count for name, count in outcomes.items() if name not in {"matched", "waiting"})
    assert differing == len(found) == sum(row.calls for row in read_partner_differences(ours.tables, DAYS))
    assert [row["start"] for row in found] == sorted((row["start"] for row in found), reverse=True)
    trunks, destinations = read_top_differences(ours.tables, DAYS)
    assert [
        read_differences(ours.tables, DAYS, query=CallQuery(trunk=one.name)).differences_total for one in trunks
    ] == [one.differing for one in trunks]
    assert [
        read_differences(ours.tables, DAYS, query=CallQuery(destination=one.name)).differences_total
        for one in destinations
    ] == [one.differing for one in destinations]
    largest = read_differences(ours.tables, DAYS, query=CallQuery(order="largest")).differences
    worth = [abs(row["worth"]) for row in largest if row["worth"] is not None]
    assert worth == sorted(worth, reverse=True)
    assert len(worth) < len(largest)
    assert largest[-1]["worth"] is None


@pytest.mark.slow
@pytest.mark.parametrize("order", ["latest", "largest", "destination", "-ours", "-difference"])
def test_paging_lists_each_call_once_even_if_calls_are_settled_meanwhile(order: str) -> None:
    ours, _ = follow(make_day(77, lambda _: 41_200, calls=300, common_ids=0.5), steps=1)
    every = read_differences(ours.tables, DAYS, query=CallQuery(order=order)).differences
    found: list[dict[str, object]] = []
    after = ""
    while True:
        page = read_differences(ours.tables, DAYS, query=CallQuery(order=order, after=after, most=4))
        if not page.differences:
            break
        assert (page.differences_before, page.differences_total) == (len(found), len(every))
        found += page.differences
        after = str(found[-1]["record_ours"] or found[-1]["record_theirs"])
    assert found == every
    # The other record of the last call on the first page comes: it differs no more, and none of the others is missed.
    last = every[3]["record_ours"] or every[3]["record_theirs"]
    ours.tables.db.execute(
        "UPDATE book.settled SET outcome = 'matched' WHERE ? IN (record_ours, record_theirs)", [last]
    )
    page = read_differences(ours.tables, DAYS, query=CallQuery(order=order, after=last, most=4))
    assert page.differences == every[4:8]
    with pytest.raises(ConfigError, match="does not belong to any call with a partner"):
        read_differences(ours.tables, DAYS, query=CallQuery(after="nowhere"))


def test_differences_can_be_sorted_by_any_column_and_filtered(ours: Carrier) -> None:
    every = read_differences(ours.tables, DAYS).differences
    for order in ORDERS:
        up, down = (read_differences(ours.tables, DAYS, query=CallQuery(order=one)) for one in (order, f"-{order}"))
        assert up.differences == down.differences[::-1]
        assert len(up.differences) == len(every)
    by_seconds = read_differences(ours.tables, DAYS, query=CallQuery(order="ours")).differences
    assert [row["seconds_ours"] or 0 for row in by_seconds] == sorted(row["seconds_ours"] or 0 for row in every)
    chosen = read_differences(ours.tables, DAYS, query=CallQuery(reason="talk", direction="outgoing")).differences
    assert chosen == [row for row in every if (row["why"], row["direction"]) == ("talk", "outgoing")] != []


def test_either_record_leads_to_the_call(ours: Carrier) -> None:
    call = next(row for row in read_differences(ours.tables, DAYS).differences if row["outcome"] == "differs")
    assert find_call(ours.tables, call["record_ours"]) == find_call(ours.tables, call["record_theirs"]) == call
    assert find_call(ours.tables, "nowhere") is None


def test_database_in_the_first_format_is_upgraded_without_data_loss(tmp_path: Path) -> None:
    """They had no trunks."""
    path = tmp_path / "calls.duckdb"
    with duckdb.connect(str(path)) as old:
        old.execute(f"""{SCHEMA} INSERT INTO about VALUES (1, '{bytes(32).hex()}', 'alfa', 0, 0, 0, 0);
            ALTER TABLE record DROP COLUMN trunk; ALTER TABLE record DROP COLUMN origin;
            ALTER TABLE settled DROP COLUMN trunk; CREATE VIEW call AS SELECT * FROM settled;
            INSERT INTO settled (partner, outcome, start_ms) VALUES ('bravo', 'matched', 1)""")
    with pytest.raises(ConfigError, match="release"):
        CallDatabase(path, bytes(32), "alfa", WAIT_MS)
    for _ in range(2):
        again = CallDatabase(path, bytes(32), "alfa", WAIT_MS, convert_database)
        assert again.db.execute("SELECT partner, trunk FROM book.call").fetchall() == [("bravo", None)]
        again.close()
    with duckdb.connect(str(path), read_only=True) as file:
        assert file.execute("SELECT format FROM about").fetchall() == [(FORMAT_VERSION,)]

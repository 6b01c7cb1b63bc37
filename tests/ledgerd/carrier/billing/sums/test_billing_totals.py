"""The amounts owed for a period, computed from the settlement database."""

import json
from datetime import date
from decimal import Decimal
from pathlib import Path

import pytest
import typer

from ledger.cdr import Leg
from ledger.errors import ConfigError
from ledgerd.carrier.billing.legs.call_database import FILE_NAME
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.postings.books import Basis, Sums
from ledgerd.carrier.billing.sums.account_calls import ChargedCalls
from ledgerd.carrier.billing.sums.billing_totals import (
    Balance,
    CarrierTotals,
    DestinationLine,
    balances_by_currency,
    line_amounts,
    read_destination_lines,
)
from ledgerd.carrier.billing.sums.call_sums import Breakdown, make_call_groups, read_call_sums
from ledgerd.carrier.billing.sums.overview import count_ignored_records
from ledgerd.carrier.service.account_api.database_socket import (
    DatabaseRequest,
    answer_request,
    serve_socket,
)
from ledgerd.cli.settle.traffic import traffic
from ledgerd.rating.periods import format_period, parse_period, parse_period_days
from tests.integration.settle_pages_kit import pages_of
from tests.ledgerd.carrier.settlement.live_days import follow
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day

TODAY = MIDNIGHT_MS // DAY_MS


@pytest.mark.slow
def test_daily_totals_match_the_simulated_calls() -> None:
    day = make_day(77, lambda _: 41_200, calls=300, common_ids=0.5)
    ours, theirs = follow(day, steps=3)
    truth = day.truth()
    # The last calls of a day may end after midnight, and begin before it by one of the clocks.
    lines = read_destination_lines(ours.tables, "bravo", TODAY - 1, TODAY + 1)
    assert {line.direction for line in lines} == {"outgoing", ""}
    assert sum(line.ours.seconds for line in lines) == truth["seconds_ours"]
    assert sum(line.theirs.seconds for line in lines) == truth["seconds_theirs"]
    amount = truth["amount_ours"]
    assert balances_by_currency(lines, "ours") == [Balance("EUR", "0.00", amount, f"-{amount}")]

    lines = read_destination_lines(theirs.tables, "alfa", TODAY - 1, TODAY + 1)
    assert {line.direction for line in lines} == {"incoming", ""}
    (balance,) = balances_by_currency(lines, "ours")
    assert balance.owed_to_us == balance.we_charge == truth["amount_theirs"]


@pytest.mark.slow
def test_period_total_is_the_sum_of_its_days_and_excludes_other_days() -> None:
    ours, _ = follow(make_day(78, lambda _: 0, calls=60, common_ids=1.0), steps=1)

    def seconds(first: int, last: int) -> int:
        return sum(line.ours.seconds for line in read_destination_lines(ours.tables, "bravo", first, last))

    days = range(TODAY - 1, TODAY + 2)
    assert sum(seconds(day, day) for day in days) == seconds(days[0], days[-1]) > 0
    assert seconds(TODAY + 5, TODAY + 9) == 0
    assert read_destination_lines(ours.tables, "charlie", days[0], days[-1]) == []


def test_an_answered_call_of_no_length_costs_its_fee_in_every_sum() -> None:
    ours, _ = follow(make_day(81, lambda _: 0, calls=20, common_ids=1.0), steps=1)
    ours.tables.db.execute("""DELETE FROM book.record; DELETE FROM book.settled WHERE outcome <> 'matched';
        UPDATE book.settled SET talk_ms_ours = 0, talk_ms_theirs = 0, price_ours = 0, price_theirs = 0;
        UPDATE book.settled SET price_ours = 0.5, price_theirs = 0.5
            WHERE record_ours = (SELECT min(record_ours) FROM book.settled)""")
    (line,) = read_destination_lines(ours.tables, "bravo", TODAY - 1, TODAY + 1)
    assert (line.ours.calls, line.ours.seconds, line.ours.units) == (1, 0, 5_000)
    (calls,) = ChargedCalls(ours.tables, "bravo", (TODAY - 1, TODAY + 1), 0, Basis(0)).batches()
    assert [call[3:] for call in calls] == [(0, 5_000)]
    breakdown = Breakdown("bravo", 0, cut_offs=[], named=[], today=TODAY)
    (group,) = make_call_groups(read_call_sums(ours.tables, breakdown), breakdown)
    assert (group.charged_by, group.counted(Basis(1))) == (1, Sums(1, 0, 5_000))


def test_service_returns_the_statement_lines(tmp_path: Path) -> None:
    ours, _ = follow(make_day(79, lambda _: 0, calls=20, common_ids=1.0), steps=1)
    found = answer_request(DatabaseRequest(partner="bravo", days=(TODAY, TODAY)), tmp_path, ours.tables)
    assert found.lines == read_destination_lines(ours.tables, "bravo", TODAY, TODAY)
    ours.tables.db.execute("USE book; DROP VIEW left_out; DROP TABLE unmatched; USE memory")
    assert count_ignored_records(ours.tables, (TODAY, TODAY)) == {}


def test_periods_are_parsed_and_invalid_ones_are_refused() -> None:
    assert parse_period("2028-02") == (date(2028, 2, 1), date(2028, 2, 29))
    assert parse_period("2027-12") == (date(2027, 12, 1), date(2027, 12, 31))
    assert parse_period("9999-12") == (date(9999, 12, 1), date(9999, 12, 31))
    assert parse_period("2027-12-05") == (date(2027, 12, 5), date(2027, 12, 5))
    assert parse_period("2026-W53") == (date(2026, 12, 28), date(2027, 1, 3))
    assert parse_period("2028-02-H2") == (date(2028, 2, 16), date(2028, 2, 29))
    for name in ("2027-01", "2027-01-04", "2026-W53", "2027-02-H1", "2027-02-H2", "2027-01-05..2027-02-01"):
        assert format_period(parse_period_days(name)) == name
    too_long = ("2027-01-05..2027-01-04", "2027-01-01..2027-02-01")
    for wrong in ("2027-13", "2027", "January", "2027-02-30", "2027-W53", "2027-01-H3", "20270104", *too_long):
        with pytest.raises(ConfigError, match="invalid period"):
            parse_period(wrong)


@pytest.mark.slow
def test_a_periods_account_shows_the_balance_and_the_excluded_calls(tmp_path: Path, capsys) -> None:
    ours, _ = follow(make_day(79, lambda _: 0, calls=20, common_ids=1.0), steps=1)
    last = ours.tables.read_position()
    for height in (1, 2):
        days = [TODAY] * 701 + [TODAY - 40] * 9
        nameless = [
            RecordToMatch(
                "", 0, True, "", b"", Leg.TERMINATING, day * DAY_MS, None, 6_000, None, None, is_stream=place >= 700
            )
            for place, day in enumerate(days)
        ]
        ours.matching.add_records(nameless, last.height + height, last.time_ms + height)
    ours.tables.copy_to(tmp_path / FILE_NAME)

    def shown(as_json):
        # Without the service, the comparison is behind.
        with pytest.raises(typer.Exit) as ended:
            traffic("bravo", "2026-12", tmp_path, as_json)
        assert ended.value.exit_code == 2
        return capsys.readouterr().out

    output = shown(as_json=False)
    assert "excluded because they are streaming sessions: 2 calls, 0.2 minutes.\n" in output
    assert "excluded because they specify no partner: 1,400 calls, 140.0 minutes.\n" in output
    (balance,) = balances_by_currency(read_destination_lines(ours.tables, "bravo", TODAY - 9, TODAY + 9), "ours")
    assert f"According to our records, you owe bravo {balance.they_charge} EUR." in output
    told = json.loads(shown(as_json=True))
    assert told["left_out"] == {"streaming": 2, "no-partner": 1_400}
    # A service that runs has the tables for itself, and is asked.
    (tmp_path / FILE_NAME).unlink()
    with serve_socket(tmp_path, ours.tables, pages_of(ours, tmp_path)):
        traffic("bravo", "2026-12", tmp_path, True)
        assert json.loads(capsys.readouterr().out) == told
    assert told["balances"]["ours"][0]["owed_to_us"] == f"-{balance.they_charge}"
    assert sum(Decimal(line["ours"]["amount"]) for line in told["lines"]).quantize(Decimal("0.01")) == Decimal(
        balance.they_charge
    )


@pytest.mark.parametrize(("currency", "total"), [("EUR", "2.47"), ("JPY", "2"), ("KWD", "2.469")])
def test_totals_have_the_decimals_of_their_currency(currency, total):
    call = CarrierTotals(calls=1, seconds=60, units=12_346, unpriced=0)
    lines = [DestinationLine("incoming", name, currency, call, call) for name in ("France", "Spain")]
    assert [balance.owed_to_us for balance in balances_by_currency(lines, "ours")] == [total]
    assert sum(map(Decimal, line_amounts(lines, "ours"))) == Decimal(total)

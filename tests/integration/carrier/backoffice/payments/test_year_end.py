"""The journal and the calls that it names as missing add up to all priced calls, and balances agree on any day."""

from collections import Counter
from datetime import UTC, date, datetime
from decimal import Decimal

from tests.integration.carrier.billing.statements.test_every_amount import (
    DAYS,
    LATE,
    MONTH_END,
    ON_TIME,
    SUNDAYS,
    WEEKS,
    rows_of,
)
from tests.integration.carrier.billing.statements.test_one_figure import Bookkeeper
from tests.integration.legs.kit import DAY, amounts_of
from tests.integration.service.virtual_kit import virtual_carrier

MONTH = MONTH_END.replace(day=1), MONTH_END
NEXT_MONTH = DAYS[2], SUNDAYS[2]


def priced(calls, first, last):
    return amounts_of([call for call in calls if first <= datetime.fromtimestamp(call.setup_s, UTC).date() <= last])


def unbilled(alpha, first, last):
    answer = alpha.request("GET", f"/v1/journal/unbilled?first_day={first}&last_day={last}")
    assert answer["problems"] == []
    assert all(row["type"] == {"beta": "revenue", "gamma": "cost"}[row["partner"]] for row in answer["amounts"])
    return {row["partner"]: (Decimal(row["open_periods"]), Decimal(row["closed_periods"])) for row in answer["amounts"]}


def check_nothing_is_lost(alpha, calls):
    for first, last in (MONTH, NEXT_MONTH):
        amounts = Counter({partner: sum(parts) for partner, parts in unbilled(alpha, first, last).items()})
        for row in rows_of(alpha.request("GET", f"/v1/journal?first_day={first}&last_day={last}&balanced=true")):
            credit = Decimal(row["credit"]) - Decimal(row["debit"])
            amounts["beta"] += credit * (row["account"] == "revenues:calls")
            amounts["gamma"] -= credit * (row["account"] == "expenses:calls")
        assert amounts == priced(calls, first, last)


def test_the_journal_and_the_unbilled_calls_add_up_to_all_calls(tmp_path):
    """At each step, also in a week that spans two months, and when an accepted invoice has the late calls already."""
    with virtual_carrier(tmp_path, kind=Bookkeeper) as alpha:
        alpha.add_partners(MONTH[0], cycle="week")
        alpha.deliver(ON_TIME, "file")
        alpha.close(SUNDAYS[0])
        in_open_week = priced(ON_TIME, MONTH_END, MONTH_END)
        assert unbilled(alpha, *MONTH) == {partner: (amount, 0) for partner, amount in in_open_week.items()}
        check_nothing_is_lost(alpha, ON_TIME)
        output = alpha.command("payments", "journal", f"{MONTH_END:%Y-%m}", tmp_path / "journal.csv")
        assert ["beta", "EUR", "revenue", f"{in_open_week['beta']:.2f}"] in [
            row.split()[:4] for row in output.split("\n")
        ]

        alpha.close(SUNDAYS[1])
        assert "lacks" not in alpha.command("payments", "journal", f"{MONTH_END:%Y-%m}", tmp_path / "complete.csv")
        alpha.deliver(LATE, "file")
        assert unbilled(alpha, *MONTH) == {partner: (0, amount) for partner, amount in priced(LATE, *MONTH).items()}
        check_nothing_is_lost(alpha, ON_TIME + LATE)
        invoiced = priced(ON_TIME + LATE, date.min, SUNDAYS[0])["gamma"]
        alpha.enter("invoice", "gamma", invoiced, "INV-1", period=WEEKS[0])
        assert unbilled(alpha, *MONTH)["gamma"] == (0, priced(LATE, MONTH_END, MONTH_END)["gamma"])
        check_nothing_is_lost(alpha, ON_TIME + LATE)
        alpha.close(SUNDAYS[2])
        assert unbilled(alpha, MONTH[0], DAY) == {}
        check_nothing_is_lost(alpha, ON_TIME + LATE)

        for day in (MONTH[0], MONTH_END, DAY):
            alpha.command("books", "balances", day, "--out", file := tmp_path / f"{day}.csv")
            balances = {row["partner"]: row["balance"] for row in rows_of(file.read_text())}
            journal = rows_of(alpha.request("GET", f"/v1/journal?first_day=2000-01-01&last_day={day}&balanced=true"))
            for partner in ("beta", "gamma"):
                own = (row for row in journal if row["account"] == f"assets:partners:{partner}")
                assert sum(Decimal(row["debit"]) - Decimal(row["credit"]) for row in own) == Decimal(balances[partner])
                (account,) = alpha.request("GET", f"/v1/books/accounts/{partner}?last_day={day}")["currencies"]
                assert balances.pop(partner) == account["closing_balance"]
            assert not balances
        assert "Total" in alpha.command("books", "balances")

"""Each page and file has the model's amounts for a week that spans two months, with late calls and a backdated deck."""

import csv
import io
from collections import Counter
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from zipfile import ZipFile

import pytest

from tests.integration.carrier.billing.statements.test_one_figure import Bookkeeper
from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, Call, amounts_of, deck
from tests.integration.service.virtual_kit import virtual_carrier

pytestmark = pytest.mark.slow
MONTH_END = next(
    day for ago in range(14, 120) if ((day := DAY - timedelta(ago)) + timedelta(1)).day == 1 and day.weekday() != 6
)
SUNDAYS = [MONTH_END + timedelta(6 - MONTH_END.weekday() + 7 * week) for week in (-1, 0, 1)]
WEEKS = [f"{day:%G-W%V}" for day in SUNDAYS]
DAYS = [SUNDAYS[0], MONTH_END, MONTH_END + timedelta(1), SUNDAYS[2]]
RANGE = f"first_day={SUNDAYS[0]}&last_day={DAY}"
ACCOUNT = "/chains/beta-own/v1/settlement"
NEW_RATES = CENTS_A_MINUTE | {"beta": {"44": 7, "447": 10}}
FEE, PAID, LIMIT = 150, 100, 500


def calls_on(days, first_serial):
    starts_s = [datetime.combine(day, time(10), UTC).timestamp() for day in days]
    pairs = [(start_s, block) for start_s in starts_s for block in ("442079460", "447700900")]
    return [
        Call(serial, start_s + 97 * serial, 61 * serial, f"+{block}{serial:03}")
        for serial, (start_s, block) in enumerate(pairs, first_serial)
    ]


ON_TIME, LATE = calls_on(DAYS, 1), calls_on(DAYS[:3], 20)
CALLS = ON_TIME + LATE
TOTAL = amounts_of(CALLS, NEW_RATES)
STATED = [amounts_of(calls)["beta"] for calls in (ON_TIME[:2], ON_TIME[2:6])]
STATED.append(TOTAL["beta"] - sum(STATED))
BALANCE = {"beta": TOTAL["beta"] + FEE - PAID, "gamma": -TOTAL["gamma"]}
TO_PAY = [STATED[0], STATED[1], STATED[2] + FEE - (PAID - STATED[0] - STATED[1])]
"""The payment follows the first two closings and settles them. The third statement deducts the rest."""


def by_month(partner, calls=CALLS, rates=NEW_RATES):
    amounts = Counter()
    for call in calls:
        amounts[f"{datetime.fromtimestamp(call.setup_s, UTC):%Y-%m}"] += amounts_of([call], rates)[partner]
    return amounts


def rows_of(text):
    return list(csv.DictReader(io.StringIO((text if isinstance(text, str) else text.decode()).lstrip("\ufeff"))))


def add_up(rows, column):
    return sum(Decimal(row[column]) for row in rows)


def read_journal(alpha):
    return rows_of(alpha.request("GET", f"/v1/journal?{RANGE}&balanced=true"))


def check_months(journal, calls, rates):
    revenue, cost = Counter(), Counter()
    for row in journal:
        credit = Decimal(row["credit"]) - Decimal(row["debit"])
        revenue[row["date"][:7]] += credit * (row["account"] == "revenues:calls")
        cost[row["date"][:7]] -= credit * (row["account"] == "expenses:calls")
    assert (revenue, cost) == (by_month("beta", calls, rates), by_month("gamma", calls, rates))
    assert set(Counter(row["entry_id"] for row in journal).values()) == {2}


def check_books(alpha):
    for money in (alpha.request("GET", "/v1/money"), alpha.request("GET", "/v1/overview")["money"]):
        balances = {row["partner"]: row["balance"] for row in money["partners"]}
        assert {key: Decimal(row["receivable"]) - Decimal(row["payable"]) for key, row in balances.items()} == BALANCE
        assert [Decimal(each) for each in money["totals"][0]["balance"].values()] == [BALANCE["beta"], TOTAL["gamma"]]
    booked = rows_of(alpha.request("GET", f"/v1/journal?first_day={SUNDAYS[0]}&last_day={DAY + timedelta(9)}"))
    for partner, balance in BALANCE.items():
        exported = rows_of(alpha.request("GET", f"/v1/books/accounts/{partner}/export?{RANGE}&format=csv"))
        own = [row for row in booked if row["partner"] == partner]
        assert alpha.balance(partner) == Decimal(exported[-1]["balance"]) == balance
        assert add_up(own, "debit") - add_up(own, "credit") == balance
        assert add_up(alpha.request("GET", f"/v1/payments?partner={partner}")["periods"], "outstanding") == abs(balance)
    (credit,) = alpha.request("POST", "/v1/credit-limits/beta", {"amount": str(LIMIT)})["accounts"]
    assert Decimal(credit["available"]) == LIMIT - BALANCE["beta"]


def check_statements(alpha):
    periods = {row["period"]: row for row in alpha.request("GET", f"{ACCOUNT}/accounts")["accounts"][0]["periods"]}
    agreed = {row["period"]: row["agreed"] for row in alpha.request("GET", f"{ACCOUNT}/balances")}
    for week, amount, fee, to_pay in zip(WEEKS, STATED, (0, 0, FEE), TO_PAY, strict=True):
        path = f"statements/beta/{week}"
        review = alpha.request("GET", f"{ACCOUNT}/{path}")
        assert [add_up(each["payments"], "amount") for each in (review, periods[week], agreed[week])] == [amount] * 3
        assert add_up(rows_of(alpha.download("beta", f"{path}/calls")), "amount") == amount
        with ZipFile(io.BytesIO(alpha.download("beta", f"{path}/proof"))) as archive:
            assert add_up(rows_of(archive.read("calls.csv")), "price") == amount
        sheets = alpha.sheets("beta", week)
        (total,) = (row[7] for row in sheets["Amount to pay"] if row[3].startswith("Total"))
        assert total == sheets["Balance"][-1][3] == float(amount + fee)
        assert Decimal(review["bill"][0]["amount_to_pay"]) == to_pay
        assert sheets["Amount to pay"][-1][7] == float(to_pay)
        for each in review, periods[week]:
            assert add_up(each["total"] or each["payments"], "amount") == amount + fee
        assert Decimal(alpha.due_dates("beta")[week][0]) == amount + fee
        assert f"Total {amount + fee:.2f}" in alpha.pdf("beta", week)
    cdrs = rows_of(alpha.download("beta", f"statements/beta/{WEEKS[1]}/cdrs?direction=incoming"))
    assert add_up(cdrs, "charge") == STATED[1]


def check_traffic(alpha):
    traffic = alpha.request("GET", f"/v1/traffic?{RANGE}&by=destination")
    exported = rows_of(alpha.request("GET", f"/v1/traffic/export?{RANGE}&by=destination&format=csv"))
    for rows in ([traffic["total"]], traffic["groups"], traffic["series"], exported):
        shown = [add_up(rows, column) for column in ("revenue", "cost", "margin")]
        assert shown == [TOTAL["beta"], TOTAL["gamma"], TOTAL["beta"] - TOTAL["gamma"]]
    mobile = amounts_of([call for call in CALLS if "+447" in call.called], NEW_RATES)
    losses = alpha.request("GET", f"/v1/traffic/losses?{RANGE}")["destinations"]
    assert add_up(losses, "loss") == mobile["gamma"] - mobile["beta"]
    for month, amount in by_month("beta").items():
        page = alpha.request("GET", f"{ACCOUNT}?period={month}")
        assert {row["month"]: Decimal(row["ours"]["we_charge"]) for row in page["owed"]} == by_month("beta")
        assert add_up([line["ours"] for line in page["lines"]], "amount") == amount
    listed = alpha.request("GET", f"/v1/traffic/calls?{RANGE}")["calls"]
    prices = {row["seconds"]: [Decimal(row[side]["price"]) for side in ("customer", "supplier")] for row in listed}
    assert prices == {call.talk_s: list(amounts_of([call], NEW_RATES).values()) for call in CALLS}
    call = alpha.request("GET", f"{ACCOUNT}/calls/{listed[0]['customer']['record']}")
    assert Decimal(call["price_ours"]) == prices[call["seconds_ours"]][0]


def test_every_amount_equals_the_model(tmp_path):
    with virtual_carrier(tmp_path, kind=Bookkeeper) as alpha:
        alpha.add_partners(first_day=SUNDAYS[0] - timedelta(6), cycle="week")
        alpha.deliver(ON_TIME, "live")
        alpha.close(SUNDAYS[1])
        check_months(exported := read_journal(alpha), ON_TIME[:6], CENTS_A_MINUTE)

        invoiced = amounts_of(ON_TIME[:2] + LATE[:2])["gamma"]
        alpha.enter("invoice", "gamma", invoiced, "I-1", SUNDAYS[1], period=WEEKS[0])
        alpha.enter("fee", "beta", FEE, "Rental", SUNDAYS[2], creditor="us")
        payment = {"partner": "beta", "date": str(DAY), "reference": "Bank", "direction": "received"}
        alpha.request("POST", "/v1/payments", payment | {"amount": str(PAID)})
        alpha.deliver(LATE, "live")
        rates = {"first_day": str(SUNDAYS[0]), "prices": deck(NEW_RATES["beta"]), "mode": "replace"}
        alpha.request("POST", "/v1/partners/beta/rates", rates | {"is_confirmed": True})
        alpha.advance(90)
        alpha.wait_until_idle()
        assert alpha.listed_totals("beta") == dict(zip(WEEKS, [*STATED[:2], STATED[2] + FEE], strict=True))
        assert alpha.task_total("beta") == TO_PAY[2]
        alpha.close(SUNDAYS[2])

        check_months(journal := read_journal(alpha), CALLS, NEW_RATES)
        assert all(row in journal for row in exported)
        check_books(alpha)
        check_traffic(alpha)
        check_statements(alpha)

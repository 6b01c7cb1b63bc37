"""While several periods are open, each amount is in one column and on one draft, and each period has its task."""

import re
from datetime import timedelta
from decimal import Decimal

import msgspec
import pytest

from ledgerd.carrier.assurance.detectors.credit import sum_owed
from ledgerd.carrier.billing.books.views import Position
from tests.integration.carrier.billing.statements.test_one_figure import NEXT_DAY, Bookkeeper, owed_by
from tests.integration.legs.kit import DAY, amounts_of, deck, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

THIRD_DAY = NEXT_DAY + timedelta(1)
IN_ORDER = "?in_order=true"


class Analyst(Bookkeeper):
    def columns(self, partner):
        """Return what the partner owes in each column of the start page that is not empty."""
        (row,) = (
            each for each in self.request("GET", "/v1/overview")["money"]["partners"] if each["partner"] == partner
        )
        sides = {name: row[name] for name in ("overdue", "unpaid", "running", "balance", "unstated", "upcoming_fees")}
        owed = {name: Decimal(each["receivable"]) - Decimal(each["payable"]) for name, each in sides.items()}
        assert owed["balance"] == owed["overdue"] + owed["unpaid"]
        unstated = owed.pop("unstated")
        owed |= {"unpaid": owed["unpaid"] - unstated, "running": owed["running"] + unstated + owed.pop("upcoming_fees")}
        return {name: amount for name, amount in owed.items() if amount}

    def tasks(self, partner):
        tasks = self.request("GET", "/v1/overview")["money"]["tasks"]
        return [(each["kind"], each["period"], each["periods"]) for each in tasks if each["partner"] == partner]

    def review(self, partner, period, query=IN_ORDER):
        return self.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{period}{query}")

    def drafted(self, partner, period, query=IN_ORDER):
        """Return the amount to pay on a draft's page, which its PDF must have too."""
        review = self.review(partner, period, query)
        total = owed_by(partner, review["total"] or review["payments"])
        assert f"Total {abs(total):.2f}" in self.pdf(partner, period, query)
        assert abs(self.sheets(partner, period, query.replace("?", "&"))["Balance"][-1][3]) == float(abs(total))
        return total

    def figures(self, partner, period):
        """Return the amounts on a statement's page, in its PDF and in its workbook."""
        review, sheets = self.review(partner, period), self.sheets(partner, period, "&in_order=true")
        lines = self.pdf(partner, period, IN_ORDER)
        first = next(place for place, line in enumerate(lines) if "Balance brought forward" in line)
        last = next(place for place, line in enumerate(lines) if re.search(r"\d Balance -?\d", line))
        return {
            "lines": [(line["text"], line["amount"]) for line in review["lines"] + review["entry_lines"]],
            "page": (review["payments"], review["total"]),
            "total": [line for line in lines if line.startswith("Total ")][:1],
            "due": re.findall(r"No payment is due|[\d.]+ EUR Payment is due by [\d-]+", " ".join(lines)),
            "account": [line[11:] for line in lines[first : last + 1]],
            "workbook": ([row[7] for row in sheets["Amount to pay"]], sheets["Balance"][-1][3]),
        }

    def closing(self, day, **more):
        report = self.request("POST", "/v1/books/closing", {"last_day": str(day), "partner": "beta", **more})
        return report["periods"]


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Analyst) as carrier:
        carrier.add_partners()
        yield carrier


def test_monthly_fees_are_running_and_have_a_task_until_their_months_are_closed(alpha):
    second_end = DAY.replace(day=1) - timedelta(1)
    first_end = second_end.replace(day=1) - timedelta(1)
    first, second = f"{first_end:%Y-%m}", f"{second_end:%Y-%m}"
    terms = {"first_day": f"{first}-01", "cycle": "month"}
    alpha.request("POST", "/v1/partners", {"partner": "delta", "prices": deck({"44": 1}), "terms": terms})
    alpha.wait_until_idle()
    alpha.request("GET", "/v1/money")
    alpha.request("POST", "/v1/payment-terms/delta", {"days": 200})
    rental = {"partner": "delta", "amount": "150", "reference": "Rental", "creditor": "us", "first_month": first}
    alpha.request("POST", "/v1/books/monthly-fees", rental)
    (fee,) = alpha.request("GET", "/v1/books/accounts/delta")["monthly_fees"]
    alpha.request("POST", f"/v1/books/monthly-fees/{fee['id']}/end", {"last_month": second})
    assert alpha.columns("delta") == {"running": 300, "balance": 300}
    positions = msgspec.convert(alpha.request("GET", "/v1/money")["partners"], list[Position])
    assert sum_owed(positions)["delta", "EUR"] == 300 * 10_000, "a credit limit counts the fees twice"
    assert (alpha.tasks("delta"), alpha.task_total("delta")) == ([("prepare", first, 2)], 300)
    alpha.close(first_end)
    assert alpha.columns("delta") == {"unpaid": 150, "running": 150, "balance": 300}
    assert (alpha.tasks("delta"), alpha.task_total("delta")) == ([("prepare", second, 1)], 150)
    alpha.close(second_end)
    assert (alpha.columns("delta"), alpha.tasks("delta")) == ({"unpaid": 300, "balance": 300}, [])

    month = alpha.request("GET", "/v1/money")["today"][:7]
    alpha.request("POST", "/v1/books/monthly-fees", rental | {"amount": "42.50", "first_month": month})
    assert alpha.columns("delta") == {"unpaid": 300, "running": Decimal("42.50"), "balance": 300}
    assert alpha.listed_totals("delta") == {first: 150, second: 150, month: Decimal("42.50")}
    assert (alpha.drafted("delta", month), alpha.tasks("delta")) == (Decimal("42.50"), [])


def test_a_suppliers_fee_is_due_with_its_calls_and_a_late_fee_of_ours_has_a_task(alpha):
    alpha.deliver(calls := make_calls(6), "live")
    cost = amounts_of(calls)["gamma"] + 20
    alpha.request("POST", "/v1/payment-terms/gamma", {"days": 0})
    alpha.enter("fee", "gamma", 20, "Their rental", creditor="partner")
    assert alpha.columns("gamma") == {"running": -cost, "balance": -20}
    assert (alpha.tasks("gamma"), alpha.task_total("gamma")) == ([("prepare", str(DAY), 1)], -cost)
    alpha.close(DAY)
    assert alpha.columns("gamma") == {"overdue": -cost, "balance": -cost}

    alpha.enter("fee", "beta", 7, "Porting", creditor="us")
    ((_, day, _),) = alpha.tasks("beta")
    assert alpha.task_total("beta") == alpha.drafted("beta", day) == 7
    alpha.close(day)
    assert (alpha.tasks("beta"), "running" in alpha.columns("beta")) == ([], False)


@pytest.mark.parametrize("has_calls", [True, False], ids=["earliest with calls", "earliest with only a fee"])
def test_only_the_earliest_draft_has_the_late_calls_and_fees(alpha, has_calls):
    calls = make_calls(99)
    late, following = calls[3:6], calls[96:] if has_calls else []
    alpha.deliver(calls[:3], "live")
    alpha.close(DAY)
    alpha.deliver(late + following, "live")
    for amount, day in (100, DAY), (20, NEXT_DAY), (3, THIRD_DAY):
        alpha.enter("fee", "beta", amount, "Porting", day, creditor="us")
    carried = amounts_of(late)["beta"] + 100
    expected = {str(NEXT_DAY): amounts_of(late + following)["beta"] + 120, str(THIRD_DAY): 3}
    assert {day: alpha.drafted("beta", day) for day in expected} == expected
    assert expected.items() <= alpha.listed_totals("beta").items()
    assert alpha.task_total("beta") == sum(expected.values())

    # What was reviewed without the adjustments is never signed with them.
    review = alpha.review("beta", THIRD_DAY)
    assert [(each["code"], str(NEXT_DAY) in each["text"]) for each in review["obstacles"]] == [("order", True)]
    step = {"partner": "beta", "period": str(THIRD_DAY), "step": "send", "digest": review["digest"]}
    with pytest.raises(RefusedError, match="Review them again"):
        alpha.request("POST", "/chains/beta-own/v1/settlement/balances", step)
    assert alpha.drafted("beta", THIRD_DAY, "") == carried + 3
    assert {row["period"]: owed_by("beta", row["total"]) for row in alpha.closing(THIRD_DAY)} == expected


def test_drafts_have_the_figures_of_the_statements_that_are_closed_in_order(alpha):
    calls, days = make_calls(198), [DAY + timedelta(count) for count in range(1, 4)]
    on_time, late, second, third = calls[:3], calls[3:9], calls[96:102], calls[192:]
    alpha.deliver(on_time, "live")
    alpha.close(DAY)
    invoiced = amounts_of(calls[:6])["gamma"]
    alpha.enter("invoice", "gamma", invoiced, "I-1")
    (invoice,) = alpha.review("gamma", DAY)["invoices"]
    assert (invoice["reference"], Decimal(invoice["total"]), Decimal(invoice["accepted"])) == (
        "I-1",
        invoiced,
        invoiced,
    )
    alpha.deliver(late + second + third, "live")
    for amount, day in zip((100, 20, 3, 40), (DAY, *days), strict=True):
        alpha.enter("fee", "beta", amount, "Porting", day, creditor="us")
    alpha.enter("credit_note", "beta", 5, "Outage", NEXT_DAY, creditor="us")
    owed = amounts_of(on_time + late + second + third)
    payment = {"partner": "beta", "date": str(NEXT_DAY), "reference": "Top-up", "direction": "received"}
    alpha.request("POST", "/v1/payments", payment | {"amount": str(owed["beta"] + 100 + 20 + 3 - 5 + 15)})

    statements = [*(("beta", day) for day in days), *(("gamma", day) for day in days[:2])]
    drafts = {key: alpha.figures(*key) for key in statements}
    assert [drafts["beta", day]["account"][-1] for day in days[1:]] == ["Balance -15.00", "Balance 25.00"]
    assert drafts["beta", days[2]]["due"] == [f"25.00 EUR Payment is due by {days[2] + timedelta(30)}"]
    assert drafts["gamma", days[1]]["account"][-1] == f"Balance {-owed['gamma']:.2f}"
    alpha.close(days[-1])
    assert {key: alpha.figures(*key) for key in statements} == drafts


def test_late_calls_alone_have_a_task(alpha):
    calls = make_calls(6)
    alpha.deliver(calls[:3], "live")
    alpha.close(DAY)
    alpha.deliver(calls[3:], "live")
    ((kind, day, _),) = alpha.tasks("beta")
    late = amounts_of(calls[3:])
    assert (kind, alpha.task_total("beta"), alpha.drafted("beta", day)) == ("prepare", late["beta"], late["beta"])
    assert (alpha.task_total("gamma"), alpha.columns("gamma")["running"]) == (-late["gamma"], -late["gamma"])
    alpha.close(day)
    assert "prepare" not in [kind for partner in late for kind, _, _ in alpha.tasks(partner)]


def test_damaged_company_details_stop_a_closing_until_they_are_restored_or_entered_again(alpha):
    alpha.request("PUT", "/v1/contacts/alpha", {"postal_address": "Alpha Carrier GmbH"})
    alpha.deliver(make_calls(99)[::49], "live")
    file, backup = alpha.carrier.contacts, alpha.back_up()
    remedy = (
        "the file contacts.json is damaged. Restore it from a backup, or delete it and enter the company details again"
    )

    file.write_bytes(file.read_bytes()[:20])
    for is_preview in True, False:
        rows = alpha.closing(DAY, is_preview=is_preview)
        assert [(row["state"], row["obstacles"]) for row in rows] == [("blocked", [remedy])]
    with pytest.raises(RefusedError, match=r"contacts\.json is damaged"):
        alpha.send_statement("beta", DAY)
    assert "contacts.json is damaged" in " ".join(alpha.run("doctor").split())
    alpha.put_back(backup, "contacts.json")
    alpha.close(DAY)

    file.write_text('{"alpha": {"postal_address": 1}}')
    assert [row["obstacles"] for row in alpha.closing(NEXT_DAY)] == [[remedy]]
    file.unlink()
    alpha.request("PUT", "/v1/contacts/alpha", {"postal_address": "Alpha Carrier AG"})
    alpha.close(NEXT_DAY)
    assert "Alpha Carrier GmbH" in " ".join(alpha.pdf("beta", DAY))
    assert "Alpha Carrier AG" in " ".join(alpha.pdf("beta", NEXT_DAY))

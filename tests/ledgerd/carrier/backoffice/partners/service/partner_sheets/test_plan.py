"""From a spreadsheet of partners to their accounts and trunks."""

from datetime import UTC, datetime

import pytest
import xlsxwriter
from msgspec.structs import replace

from ledger.errors import InputError
from ledgerd.carrier.backoffice.partners.service.partner_sheets import plan as plans
from ledgerd.carrier.backoffice.partners.service.partner_sheets.plan import apply_plan, plan_sheet
from ledgerd.carrier.backoffice.partners.service.partner_sheets.sheet_file import ROWS_MAX, read_sheet
from ledgerd.carrier.mediation.trunks.trunks_file import declare_trunk, read_declared_trunks
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.cdr.trunks.trunk_lists import SeenTrunk
from tests.integration.service.whole_way_kit import make_carrier

ROWS = [
    ["Partner", "Currency", "Cycle", "Time zone", "Payment days", "Rounding", "Direction", "IP", "Tech prefix"],
    ["Bêta Télécom", "eur", "Weekly", "Europe/Vienna", "Net 14", "2-up", "Inbound", "203.0.113.7 203.0.113.8", ""],
    ["gamma", "USD", "", "", "", "", "outgoing", "198.51.100.0/28", "0901"],
    ["gamma", "", "", "", "", "", "Vendor", "198.51.100.0/28", "0902"],
    ["delta", "GBP", "", "", "", "", "", "", ""],
]
TERMS = [
    ("beta-telecom", "Bêta Télécom", "EUR", "week", "Europe/Vienna", 14, "2-up"),
    ("gamma", "", "USD", "month", "UTC", 30, "4"),
    ("delta", "", "GBP", "month", "UTC", 30, "4"),
]
GAMMA = TrunkDeclaration(partner="gamma", direction="outgoing", address=["198.51.100.0/28"], tech_prefix="0901")
TRUNKS = {
    "beta-telecom": TrunkDeclaration(
        partner="beta-telecom", direction="incoming", address=["203.0.113.7", "203.0.113.8"]
    ),
    "gamma": GAMMA,
    "gamma-2": replace(GAMMA, tech_prefix="0902"),
}


@pytest.fixture
def carrier(tmp_path):
    return make_carrier(tmp_path, "alpha")


def plan_of(carrier, text, encoding="utf-8"):
    (path := carrier.path.parent / "partners.csv").write_bytes(text.encode(encoding))
    return plan_sheet(carrier, read_sheet(path))


def csv_of(rows, delimiter=","):
    return "".join(f"{delimiter.join(row)}\r\n" for row in rows)


def terms_in(plan):
    return [
        (one.partner, one.title, one.currency, one.cycle, one.billing_timezone, one.payment_days, one.call_rounding)
        for one in plan.partners
    ]


def assert_is_example(plan):
    assert (plan.problems, terms_in(plan)) == ([], TERMS)
    assert {each.name: each.trunk for each in plan.trunks} == TRUNKS


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (csv_of(ROWS), "utf-8"),
        ("sep=;\n" + csv_of(ROWS, ";"), "utf-8-sig"),
        (csv_of([["Our partners"], [], [name.upper() for name in ROWS[0]], [""] * 9, *ROWS[1:]], "\t"), "utf-16"),
        (csv_of([row[::-1] for row in ROWS], ";"), "cp1252"),
    ],
    ids=["plain", "stated separator", "title", "reversed"],
)
def test_any_form_of_the_file_gives_the_same_partners(carrier, text, encoding):
    assert_is_example(plan_of(carrier, text, encoding))


def test_a_workbook_names_what_is_not_read(carrier, tmp_path):
    with xlsxwriter.Workbook(tmp_path / "partners.xlsx") as book:
        sheet = book.add_worksheet()
        for number, (row, note) in enumerate(zip(ROWS, ["Tech prefx", "1", "", "", ""], strict=True)):
            sheet.write_row(number, 0, [14 if cell == "14" else cell for cell in row] + [note])
        book.add_worksheet("Contacts").write_row(0, 0, ["Phone", "E-mail"])
    plan = plan_sheet(carrier, read_sheet(tmp_path / "partners.xlsx"))
    assert_is_example(plan)
    assert plan.unused == ["the column “Tech prefx”", "the sheet “Contacts”"]


def test_the_same_file_completes_an_interrupted_addition_and_then_adds_nothing(carrier, monkeypatch):
    add = plans.add_partner_without_rates

    def add_all_but_delta(carrier, partner, *terms, **more):
        if partner == "delta":
            raise OSError
        add(carrier, partner, *terms, **more)

    with monkeypatch.context() as patch:
        patch.setattr(plans, "add_partner_without_rates", add_all_but_delta)
        with pytest.raises(OSError):
            apply_plan(carrier, plan_of(carrier, csv_of(ROWS)), "test")
    rest = plan_of(carrier, csv_of(ROWS))
    assert [each.partner for each in rest.partners if each.is_new] == ["delta"]
    apply_plan(carrier, rest, "test")
    assert read_declared_trunks(carrier) == TRUNKS

    again = plan_of(carrier, csv_of(ROWS))
    assert_is_example(again)
    assert not any(each.is_new for each in [*again.partners, *again.trunks])
    (problem,) = plan_of(carrier, "Partner,Cycle\ngamma,week").problems
    assert (problem.row, problem.column) == (2, "Billing cycle")
    assert problem.text == "the partner already exists with other terms (expected month, found week)"


def test_each_problem_is_listed_with_its_row_and_column(carrier):
    declare_trunk(carrier, "stored", TrunkDeclaration(partner="other", address=["192.0.2.9"]))
    header = "Partner,Currency,Cycle,First day,Trunk,Direction,Address,Number format"
    rows = {
        "a,,,,,,,": "Currency",
        "b,Euro,,,,,,": "Currency",
        "c,EUR,quarterly,,,,,": "Billing cycle",
        "d,EUR,,01/02/2027,,,,": "First day",
        "e,EUR,,,,,192.0.2.300,": "Addresses",
        "f,EUR,,,,?,192.0.2.1,": "Direction",
        "g,EUR,,,,,192.0.2.2,0": "Number format",
        "h,EUR,,,stored,,192.0.2.3,": "Trunk",
        "i,EUR,,,,,192.0.2.9,": "",
        "j,EUR,,,,,192.0.2.4,": None,
        "k,EUR,,,,,192.0.2.4,": "",
        "J,USD,,,,,,": "Currency",
        ",,,,,,192.0.2.5,": "Partner",
        "Бета,EUR,,,,,,": "Short name",
        "Alpha,EUR,,,,,,": "Partner",
        "l m,EUR,,,,,,": None,
        "L & M,EUR,,,,,,": "Partner",
    }
    problems = plan_of(carrier, "\n".join([header, *rows])).problems
    expected = [(row, column) for row, column in enumerate(rows.values(), 2) if column is not None]
    assert [(each.row, each.column) for each in problems] == expected


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("Prefix,Rate\n44,0.01", "no header row"),
        ("Partner,Currency\n", "lists no partners"),
        ("Partner,Company,Currency\na,b,EUR", "two columns have the same meaning"),
        ("Partner,Currency\n" + "a,EUR\n" * (ROWS_MAX + 1), "too many rows"),
    ],
    ids=lambda value: value[:20],
)
def test_an_unusable_file_is_refused_with_the_cause(carrier, text, cause):
    with pytest.raises(InputError, match=cause):
        plan_of(carrier, text)


def test_a_product_that_resembles_a_more_common_or_known_one_is_a_warning(carrier):
    declare_trunk(carrier, "old", replace(GAMMA, product="silver"))
    products = ["premuim", "premium", "premium", "gold-1", "gold-2", "cli", "ncli", "silvr", ""]
    rows = ([f"p{at}", "EUR", product, f"203.0.113.{at}"] for at, product in enumerate(products))
    plan = plan_of(carrier, csv_of([["Partner", "Currency", "Product", "IP"], *rows]))
    assert [(each.row, each.text) for each in plan.warnings] == [
        (2, "the product “premuim” may be a misspelling of “premium”"),
        (9, "the product “silvr” may be a misspelling of “silver”"),
    ]


def test_decimal_zeros_and_a_row_of_totals_are_accepted(carrier):
    rows = [
        "Partner,Currency,Payment days,Rounding,IP,Port,Tech prefix",
        "Total,EUR,14.0,2.0,203.0.113.7,5060.0,9901.0",
    ]
    plan = plan_of(carrier, "\n".join([*rows, "Total: 1 partner,,14.0,,,,"]))
    assert (plan.problems, terms_in(plan)) == ([], [("total", "Total", "EUR", "month", "UTC", 14, "2")])
    assert [(each.trunk.port, each.trunk.tech_prefix) for each in plan.trunks] == [(5060, "9901")]


@pytest.mark.parametrize(("form", "day"), [("15/01/{}", "{}-02-01"), ("01/15/{}", "{}-01-02"), ("{}-01-15", "")])
def test_other_rows_show_the_order_of_day_and_month(carrier, form, day):
    year = datetime.now(UTC).year
    plan = plan_of(carrier, f"Partner,Currency,First day\nbeta,EUR,01/02/{year}\ngamma,EUR,{form.format(year)}\n")
    days = {each.partner: each.first_day for each in plan.partners}
    assert (days.get("beta", ""), len(plan.problems)) == (day.format(year), not day)


@pytest.mark.parametrize("name", ["Gamma Ltd", "Internationale Telekommunikationsgesellschaft mbH", "Гамма"])
@pytest.mark.parametrize("short_names", [("gam", ""), ("", "gam"), ("gam", "gam")])
def test_one_row_of_a_partner_gives_its_short_name(carrier, name, short_names):
    rows = [[name, short, "EUR", f"192.0.2.{number}"] for number, short in enumerate(short_names, 1)]
    plan = plan_of(carrier, csv_of([["Partner", "Short name", "Currency", "Addresses"], *rows]))
    assert plan.problems == []
    assert [(each.partner, each.title) for each in plan.partners] == [("gam", name)]
    assert [each.trunk.partner for each in plan.trunks] == ["gam", "gam"]


def test_signs_ports_and_offsets_are_read(carrier):
    plan = plan_of(carrier, "Partner,Currency,Time zone,Address\nbeta,€,GMT+4,198.51.100.21:5060 [2001:db8::1]:5060")
    assert [(each.currency, each.billing_timezone) for each in plan.partners] == [("EUR", "Etc/GMT-4")]
    assert [(each.trunk.address, each.trunk.port) for each in plan.trunks] == [(["198.51.100.21", "2001:db8::1"], 5060)]
    plan = plan_of(carrier, "Partner,Currency,Address\nbeta,$,\ngamma,EUR,192.0.2.1:5060 192.0.2.2")
    assert [problem.column for problem in plan.problems] == ["Currency", "Addresses"]


def test_calls_match_the_switchs_name_for_a_trunk(carrier):
    rows = ["beta,EUR,Beta SIP 1,customer,", "gamma,EUR,GAMMA_OUT,supplier,192.0.2.1", "oak,EUR,oak,,"]
    (path := carrier.path.parent / "partners.csv").write_text("\n".join(["Partner,Currency,Trunk,Direction,IP", *rows]))
    seen = [SeenTrunk("Egress gateway", "gamma_out", "outgoing", 1, 0, 0)]
    plan = plan_sheet(carrier, read_sheet(path), seen)
    assert [(each.name, each.trunk.fields or each.trunk.address) for each in plan.trunks] == [
        ("Beta-SIP-1", {"incoming_trunk": "Beta SIP 1"}),
        ("GAMMA_OUT", ["192.0.2.1"]),
        ("GAMMA_OUT-2", {"Egress gateway": "gamma_out"}),
        ("oak", {"incoming_trunk": "oak"}),
        ("oak-2", {"outgoing_trunk": "oak"}),
    ]
    apply_plan(carrier, plan, "test")
    again = plan_sheet(carrier, read_sheet(path), seen)
    assert (again.problems, [each.is_new for each in again.trunks]) == ([], [False] * 5)

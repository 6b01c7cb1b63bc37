"""The names, warnings and totals that the pages work out by themselves."""

import pytest

from tests.browser.kit import BROWSER, serve_modules

pytestmark = BROWSER


async def test_only_whole_short_names_are_replaced(page):
    titles = {"atlas": "Atlas Inc.", "beta": "beta telecom", "3": "Three"}
    texts = {
        "atlas has used up its credit": "Atlas Inc. has used up its credit",
        "3 calls were sent to atlas.": "3 calls were sent to Atlas Inc.",
        "beta's rates": "beta telecom's rates",
    }
    kept = ["You owe beta telecom", "atlas-2, atlas.csv, noc@atlas, “atlas” and the trunk atlas"]
    await serve_modules(page)
    script = """async ([texts, titles]) => {
        const { withDisplayNames } = await import("/lib/service_menu.js");
        return texts.map((text) => withDisplayNames(text, new Map(Object.entries(titles))));
    }"""
    assert await page.evaluate(script, [[*texts, *kept], titles]) == [*texts.values(), *kept]


async def test_a_telephone_number_is_pointed_out_while_it_is_typed(page):
    await serve_modules(page)
    await page.evaluate("""async () => {
        const { textField } = await import("/money/book_forms.js");
        document.querySelector("main").append(...textField("Reason", "reason"));
    }""")
    texts = {"Calls to +48 22 123 45 67": True, "#2027000123": False, "020 7946 0123": True, "2027-01-04 09:12": False}
    for text, is_number in texts.items():
        await page.get_by_label("Reason").fill(text)
        assert await page.get_by_text("The books would retain it").is_visible() == is_number, text


async def test_a_booked_fee_is_not_also_running(page):
    amounts = {
        "running": "125.18",
        "upcoming_fees": "25.00",
        "unpaid": "50.00",
        "unstated": "50.00",
        "balance": "50.00",
    }
    amounts |= dict.fromkeys(("overdue", "awaiting_you", "awaiting_partner", "in_doubt"), "0")
    position = {name: {"receivable": amount, "payable": "0"} for name, amount in amounts.items()}
    await serve_modules(page)
    script = """async (position) => {
        const { balanceCell, partnerCells, totalTiles, usedColumns } = await import("/money/positions.js");
        const row = [...partnerCells(usedColumns([position]), [position]).flat(), balanceCell("beta", [position])];
        const figure = (cell) => cell.querySelector("strong").textContent;
        return [row.map(figure), [...totalTiles({ totals: [position] }).children].map(figure)];
    }"""
    row, totals = await page.evaluate(script, position | {"partner": "beta", "currency": "EUR"})
    assert row == totals == ["150.18\xa0EUR", "50.00\xa0EUR"]


async def test_totals_have_a_row_for_each_currency_with_its_margin(page):
    names = (
        "running",
        "upcoming_fees",
        "unpaid",
        "unstated",
        "overdue",
        "awaiting_you",
        "awaiting_partner",
        "in_doubt",
    )
    nothing = {name: {"receivable": "0", "payable": "0"} for name in names} | {"partner": ""}
    totals = [
        nothing | {"currency": "EUR", "running": {"receivable": "30.00", "payable": "12.50"}},
        nothing | {"currency": "USD", "overdue": {"receivable": "0", "payable": "7.00"}},
    ]
    days = [
        {"currency": "EUR", "revenue": "10.00", "cost": "0.25"},
        {"currency": "EUR", "revenue": "20.00", "cost": "12.25"},
    ]
    await serve_modules(page)
    script = """async (amounts) => {
        const table = (await import("/money/positions.js")).totalsTable(amounts).querySelector("table");
        return [...table.rows].map((row) => [...row.cells].map((cell) => cell.textContent.replaceAll("\xa0", " ")));
    }"""
    assert await page.evaluate(script, {"totals": totals, "days": days}) == [
        ["Total", "Overdue", "Not yet billed", "Margin, 35 days"],
        ["Owed to you, EUR", "\u2013", "30.00", "All EUR calls: 17.50"],
        ["You owe, EUR", "\u2013", "12.50", ""],
        ["You owe, USD", "7.00", "\u2013", "\u2013"],
    ]


@pytest.mark.parametrize(
    ("total", "shown"),
    [
        ({"margin": "12.5", "calls_without_margin": 0, "lacks_exchange_rate": False}, "12.50 EUR"),
        ({"margin": "12.5", "calls_without_margin": 3, "lacks_exchange_rate": False}, "12.50 EUR excludes 3 calls"),
        ({"margin": None, "calls_without_margin": 9, "lacks_exchange_rate": True}, "Set exchange rates"),
    ],
)
async def test_calls_in_two_currencies_have_only_a_converted_margin(page, total, shown):
    await serve_modules(page)
    script = """async (total) => {
        const names = ["running", "upcoming_fees", "unpaid", "unstated", "overdue", "awaiting_you", "awaiting_partner"];
        const sides = {};
        for (const name of [...names, "in_doubt"]) sides[name] = { receivable: "0", payable: "0" };
        sides.running.payable = "1";
        const amounts = {
            totals: ["EUR", "USD"].map((currency) => ({ ...sides, partner: "", currency })),
            days: [{ currency: "EUR", revenue: "400", cost: "0" }, { currency: "USD", revenue: "0", cost: "433.24" }],
        };
        const table = (await import("/money/positions.js")).totalsTable(amounts, { total, currency: "EUR" });
        const cells = [...table.querySelectorAll("tbody td:last-child")];
        return cells.map((cell) => cell.textContent.replaceAll("\xa0", " "));
    }"""
    assert await page.evaluate(script, total) == [shown, ""]


async def test_an_invoice_can_be_accepted_only_for_closed_days(page):
    await serve_modules(page)
    script = """async () => {
        const { invoiceForm } = await import("/money/entry_forms.js");
        const half = (period, first_day, last_day) => ({ period, first_day, last_day, statement: "beta-1" });
        const periods = [
            half("2027-02-H1", "2027-02-01", "2027-02-15"),
            half("2027-01-H2", "2027-01-16", "2027-01-31"),
            half("2027-01-H1", "2027-01-01", "2027-01-15"),
        ];
        const account = { partner: "beta", currencies: ["EUR"], periods };
        const options = invoiceForm(account, null).querySelectorAll("[name=period] option");
        const open = invoiceForm(account, null, { period: "2027-02", days: "2027-02-01..2027-02-28" });
        return [[...options].map((option) => option.value), open.textContent];
    }"""
    options, refusal = await page.evaluate(script)
    assert options == ["", "2027-02-H1", "2027-01-H2", "2027-01-H1", "2027-01"]
    assert refusal.startswith("February 2027 is not closed yet.")


async def test_a_time_without_a_zone_is_in_utc(page):
    await serve_modules(page)
    script = """async () => {
        const { parseTime } = await import("/lib/dates.js");
        return [new Date(0).getTimezoneOffset(), parseTime("1970-01-01 00:00:01")];
    }"""
    assert await page.evaluate(script) == [300, 1000]


async def test_a_service_names_permissions_as_its_team_page_does(page):
    await serve_modules(page)
    script = """async () => {
        document.body.append(Object.assign(document.createElement("nav"), { className: "service" }));
        return (await import("/lib/sign_in.js")).tokenWith("settle private");
    }"""
    assert await page.evaluate(script) == "a token with the permissions “Change accounts, and see telephone numbers”"

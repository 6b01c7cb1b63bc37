"""The settlement pages with a day of generated calls, and their empty states."""

import csv
import re
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import msgspec
import pytest
from playwright.async_api import Page, Route, expect

from ledgerd.carrier.service.account_api.database_socket import serve_socket
from ledgerd.file_checks.calls.report import PAGE_ROWS, ComparisonReport
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.report import render_report_html
from tests.browser.explorer_kit import show
from tests.browser.kit import BROWSER, HIDDEN_CELLS, DevNode, running_node, serve_modules
from tests.integration.node.api.messages.kit import OPENED
from tests.integration.settle_pages_kit import pages_of
from tests.ledgerd.carrier.settlement.live_days import Carrier, follow
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day

pytestmark = BROWSER
MARKUP = "<img src=x onerror=alert(1)>"


@dataclass(frozen=True)
class Settled:
    """A node, and what ``ledger-settle run`` beside it has in its tables."""

    node: DevNode
    ours: Carrier
    folder: Path
    time_ms: int
    """A time on the day of the calls."""


@pytest.fixture(scope="module")
def settled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Settled]:
    home = tmp_path_factory.mktemp("settled")
    (home / "settle").mkdir()
    ours, _ = follow(make_day(77, lambda _: 41_200, calls=100, common_ids=0.5), steps=1)
    with running_node(home / "data", "--settle-folder", str(home / "settle")) as node:
        (tx_id,) = node.submit_records(100)
        time_ms = time.time_ns() // 1_000_000
        _move_to_day(ours, tx_id, time_ms)
        yield Settled(node, ours, home / "settle", time_ms)


def _move_to_day(ours: Carrier, tx_id: str, time_ms: int) -> None:
    """Have the calls begin on the day of ``time_ms``, and their records be some that the node has."""
    later_ms = time_ms // DAY_MS * DAY_MS - MIDNIGHT_MS
    place = f"'{tx_id}/' || (hash({{0}}) % 100)::VARCHAR"
    ours.tables.db.execute(f"""
        UPDATE book.settled SET start_ms = start_ms + {later_ms}, trunk = 'bravo-1', destination = '{MARKUP}',
            record_ours = {place.format("record_ours")}, record_theirs = {place.format("record_theirs")};
        UPDATE book.record SET start_ms = start_ms + {later_ms}, place = {place.format("place")};
        INSERT INTO book.unmatched VALUES ({(MIDNIGHT_MS + later_ms) // DAY_MS}, 'streaming', 1200, 0);
        INSERT INTO book.quality VALUES ({(MIDNIGHT_MS + later_ms) // DAY_MS}, 'bravo', 'bravo-1', 'Atlantis',
            'g107,cq,narrowband', 9, 40500, 1), ({(MIDNIGHT_MS + later_ms) // DAY_MS}, 'bravo', 'bravo-1', 'Atlantis',
            'g107,cq,narrowband;one-way audio', 1, 1000, 1)""")


async def enter(page: Page, token: str) -> None:
    """Give the view a token, as it asks for one."""
    await page.get_by_label("Token").fill(token)
    await page.keyboard.press("Enter")


async def test_an_analyst_goes_from_the_day_to_a_call_by_keyboard(
    page: Page, settled: Settled, tmp_path: Path, faults: list[str]
) -> None:
    with serve_socket(settled.folder, settled.ours.tables, pages_of(settled.ours, settled.folder)):
        await show(page, settled.node, "settlement?period=latest")
        await enter(page, "lt_wrong")
        await expect(page.get_by_role("alert")).to_contain_text("This token is not valid here")
        faults.clear()  # the browser's own words for two answers of 401
        await enter(page, settled.node.token)
        table = page.get_by_role("table", name="Calls that differ")
        await expect(table).to_contain_text(MARKUP)
        await expect(page.get_by_text("1,200 for streaming sessions, which have no partner")).to_be_visible()
        await expect(page.get_by_role("region", name="Trunks with the largest differences")).to_contain_text("bravo-1")
        await expect(page.get_by_role("region", name="Charges by month", exact=True)).to_contain_text("you pay")
        quality = page.get_by_role("table", name="Voice quality by your trunk").get_by_role("row").last
        await expect(quality).to_contain_text(re.compile(r"bravo-1.*10.*4\.15.*20\.0\D*100\.0\D*1\s*0", re.DOTALL))
        async with page.expect_download() as download:
            await page.get_by_role("button", name="CSV").press("Enter")
        path = tmp_path / "differences.csv"
        await (await download.value).save_as(path)
        with path.open(newline="") as file:
            assert {row["partner"] for row in csv.DictReader(file)} == {"bravo"}
        await (
            page.get_by_role("region", name="Trunks with the largest differences")
            .get_by_role("link")
            .first.press("Enter")
        )
        await expect(page.get_by_role("heading", name="Calls that differ: bravo-1")).to_be_visible()
        await expect(page.get_by_role("link", name="Largest")).to_have_attribute("aria-current", "true")
        await (
            table.get_by_role("row").filter(has_text="duration differs").first.get_by_role("link").first.press("Enter")
        )
        await expect(page.get_by_role("heading", level=1)).to_have_text("Call with bravo")
        await expect(page.get_by_role("region", name="Billed amounts")).to_contain_text("EUR")
        await expect(page.get_by_role("main")).to_contain_text("Calling numbererasedCalled number+33123456789")
        await expect(page.get_by_role("link", name="bravo's").last).to_have_attribute("download", "receipt-bravo.json")


async def read_cells(page: Page, region: str) -> list[list[str]]:
    """Return the cells of the table in a region."""
    found = page.get_by_role("region", name=region, exact=True).locator("tbody tr")
    await expect(found.first).to_be_visible()
    rows = await found.all()
    return [[cell.strip() for cell in await row.locator("td").all_inner_texts()] for row in rows]


def amount_of(text: str) -> Decimal:
    """Return the amount in a cell, by our records where it has both."""
    return Decimal(text.partition("/")[0].replace("\u2212", "-").replace("EUR", "").replace(",", "").strip())


async def test_totals_match_the_displayed_rows_and_the_csv_export(
    page: Page, settled: Settled, tmp_path: Path, faults: list[str]
) -> None:
    """A spreadsheet adds up the file as the page does; a name that looks like a formula stays a text."""
    settled.ours.tables.db.execute("""UPDATE book.settled SET destination = '-2+3' WHERE why = 'talk';
        UPDATE book.settled SET price_ours = price_ours * 70, price_theirs = price_theirs * 70,
            direction = CASE WHEN why = 'talk' OR hash(record_ours) % 3 = 0 THEN 'incoming' ELSE 'outgoing' END;
        UPDATE book.settled SET destination = 'place ' || hash(record_ours) % 9 WHERE outcome = 'matched'""")
    with serve_socket(settled.folder, settled.ours.tables, pages_of(settled.ours, settled.folder)):
        await show(page, settled.node, "settlement?partner=bravo")
        faults.clear()
        await enter(page, settled.node.token)
        *reasons, total = await read_cells(page, "Why the balances differ")
        assert [row[0] for row in reasons if row[-1] == "unknown"] == ["Only in the partner's records"]
        assert sum(amount_of(row[-1]) for row in reasons if row[-1] != "unknown") == amount_of(total[-1]) != 0
        headline = await page.locator(".tile", has_text="Difference in charges").locator(".sum").inner_text()
        assert amount_of(headline.replace("\xa0", "")) == abs(amount_of(total[-1]))
        *lines, we_charge, they_charge, owed = await read_cells(page, "Charges by destination")
        by_way = [sum(amount_of(row[-1]) for row in lines if row[0] == way) for way in ("incoming", "outgoing")]
        assert by_way == [amount_of(we_charge[-1]), amount_of(they_charge[-1])]
        assert by_way[0] - by_way[1] == amount_of(owed[-1])
        async with page.expect_download() as download:
            await page.get_by_role("button", name="CSV").click()
        path = tmp_path / "differences.csv"
        await (await download.value).save_as(path)
        with path.open(newline="") as file:
            every = list(csv.DictReader(file))
        rows = [row for row in every if row["why"] == "talk"]
        assert {row["destination"] for row in rows} == {"'-2+3"}
        (talk,) = (row for row in reasons if row[0] == "Duration differs")
        assert abs(sum(Decimal(row["difference"]) for row in rows) - amount_of(talk[-1])) < Decimal("0.02")
        assert any(row["difference"].startswith("-") for row in every)
        # By a click: only these calls, sorted by a column.
        await page.get_by_role("link", name="Duration differs", exact=True).click()
        await expect(page.get_by_role("heading", name="Calls that differ: duration differs")).to_be_visible()
        await page.get_by_role("columnheader", name="Yours").get_by_role("link").click()
        await expect(page.get_by_role("columnheader", name="Yours")).to_have_attribute("aria-sort", "ascending")
        cells = await read_cells(page, "Calls that differ")
        seconds = [int(row[5].replace(",", "").removesuffix("s")) for row in cells]
        assert (len(seconds), seconds) == (len(rows), sorted(seconds))


async def test_call_view_shows_a_differing_number_and_compare_finds_the_other_record(
    page: Page, settled: Settled, faults: list[str]
) -> None:
    db = settled.ours.tables.db
    (ours, theirs) = db.execute("""SELECT record_ours, record_theirs FROM book.settled
        WHERE outcome = 'matched' AND record_ours <> record_theirs LIMIT 1""").fetchall()[0]
    db.execute(
        """UPDATE book.settled SET outcome = 'differs', why = 'called number', destination = 'Atlantis'
        WHERE record_ours = ? AND record_theirs = ?""",
        [ours, theirs],
    )
    with serve_socket(settled.folder, settled.ours.tables, pages_of(settled.ours, settled.folder)):
        await show(page, settled.node, f"settlement/call/{ours}")
        await enter(page, settled.node.token)
        faults.clear()
        await expect(page.get_by_role("region", name="Recorded values")).to_contain_text("Atlantis")
        await expect(page.get_by_text(re.compile("^Differs: called number"))).to_be_visible()
        await page.goto(f"{settled.node.url}/#/compare/{ours}")
        await page.get_by_role("link", name="Side by side").first.click()
        await expect(page).to_have_url(re.compile(f"compare/{ours}/{theirs}$"))


async def test_a_printed_page_has_all_columns(page: Page, settled: Settled, faults: list[str]) -> None:
    a4_px = 794 - 2 * 45  # 210 mm without margins, at 96 dots per inch
    with serve_socket(settled.folder, settled.ours.tables, pages_of(settled.ours, settled.folder)):
        await show(page, settled.node, "settlement?partner=bravo")
        faults.clear()
        await enter(page, settled.node.token)
        await expect(page.get_by_role("region", name="Trunks with the largest differences")).to_be_visible()
        await page.set_viewport_size({"width": a4_px, "height": 1000})
        await page.emulate_media(media="print")
        edges = await page.locator("td, th").evaluate_all(
            "(all) => all.map((one) => one.getBoundingClientRect().right)"
        )
        assert 0 < max(edges) <= a4_px


async def test_new_results_appear_without_a_reload(page: Page, settled: Settled, faults: list[str]) -> None:
    # Only the current month is updated, and that of the calls may have ended since they were made.
    await page.clock.set_fixed_time(settled.time_ms / 1000)
    with serve_socket(settled.folder, settled.ours.tables, pages_of(settled.ours, settled.folder)):
        await show(page, settled.node, "settlement?period=latest")
        faults.clear()
        await enter(page, settled.node.token)
        table = page.get_by_role("table", name="Calls that differ")
        await expect(table).to_be_visible()
        settled.ours.tables.db.execute("UPDATE book.settled SET destination = 'Atlantis' WHERE outcome = 'differs'")
        await expect(table).to_contain_text("Atlantis")
    # The service is gone: what was seen stays, and the view says why it is old.
    await expect(page.get_by_text("settlement service is not responding")).to_be_visible()
    await expect(table).to_contain_text("Atlantis")
    faults.clear()


@pytest.mark.parametrize("width", [320, 640, 1011, 1071, 1151, 1261])
async def test_settlement_view_fits_narrow_viewports(
    page: Page, settled: Settled, width: int, faults: list[str]
) -> None:
    await page.set_viewport_size({"width": width, "height": 780})
    with serve_socket(settled.folder, settled.ours.tables, pages_of(settled.ours, settled.folder)):
        await show(page, settled.node, "settlement?period=latest")
        faults.clear()
        await enter(page, settled.node.token)
        await expect(page.get_by_role("region", name="Trunks with the largest differences")).to_be_visible()
        await expect(
            page.get_by_role("navigation", name="Views").get_by_role("link", name="Settlement")
        ).to_be_visible()
        assert await page.evaluate(HIDDEN_CELLS) == []
        assert await page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0


async def test_slow_signing_is_awaited(page: Page, settled: Settled, faults: list[str]) -> None:
    opened = msgspec.json.encode(OPENED).decode()
    answers = {
        "/disputes": (200, f'{{"disputes":[{opened}],"reasons":{{"duration":"calls that are longer"}}}}'),
        "/session": (200, '{"name":"analyst","roles":["settle"],"member_id":"alfa","steps":["dispute"]}'),
        "/accounts": (200, '{"accounts":[],"problems":[]}'),
        f"/disputes/{OPENED.id}/calls": (200, '{"calls":[],"total":0,"doubtful":0}'),
        "/claim?partner=bravo&period=2026-10&reason=duration": (
            200,
            '{"calls":[],"total":0,"unpriced":0,"amount":"0.00"}',
        ),
        "/disputes?wait=30": (202, '{"task_id":"ab"}'),
        "/tasks/ab?wait=30": (202, '{"task_id":"cd"}'),
        "/tasks/cd?wait=30": (200, opened),
    }

    async def answer(route: Route) -> None:
        status, body = answers[route.request.url.partition("/v1/settlement")[2]]
        await route.fulfill(status=status, body=body, content_type="application/json")

    await page.route(re.compile("/v1/settlement"), answer)
    await show(page, settled.node, "settlement/open?partner=bravo&period=2026-10")
    await page.get_by_role("button", name="Open the dispute").click()
    await expect(page.get_by_role("heading", level=1)).to_have_text("Dispute with bravo")
    assert faults == []


@pytest.mark.parametrize(
    ("start", "zone", "period", "effect"),
    [
        ("2025-10-14T10:00:00Z", "UTC", "2025-10", "also sends your statement for October 2025 to the partner"),
        ("2025-09-30T23:30:00Z", "Europe/Vienna", "2025-10", "also sends your statement for October 2025"),
        ("2025-10-01T01:00:00Z", "America/New_York", "2025-09", "only the claim is sent"),
        ("2025-11-02T10:00:00Z", "UTC", "2025-11-02", "To avoid that, choose November 2025 once it has ended"),
    ],
    ids=["ended", "later in the account's zone", "agreed", "running"],
)
async def test_a_dispute_from_a_call_uses_its_billing_period_or_warns_of_a_split(
    page: Page, settled: Settled, faults: list[str], *, start: str, zone: str, period: str, effect: str
) -> None:
    months = ("2025-11", 30, "running"), ("2025-10", 31, "due"), ("2025-09", 30, "agreed")
    periods = [
        {"period": name, "first_day": f"{name}-01", "last_day": f"{name}-{days}", "state": state, "payments": []}
        for name, days, state in months
    ]
    answers = {
        "session": {"name": "analyst", "roles": ["settle"], "member_id": "alfa", "steps": ["dispute"]},
        "accounts": {"accounts": [{"partner": "bravo", "time_zone": zone, "periods": periods}], "problems": []},
        "disputes": {"disputes": [], "reasons": {"duration": "calls that are longer"}},
        "claim": {"calls": [], "total": 0, "unpriced": 0, "amount": "0.00"},
    }

    async def answer(route: Route) -> None:
        await route.fulfill(json=answers[route.request.url.partition("?")[0].rpartition("/")[2]])

    async def move_call(route: Route) -> None:
        call = await (await route.fetch()).json()
        await route.fulfill(json=call | {"start": start, "outcome": "differs", "why": "talk"})

    (record,) = settled.ours.tables.db.execute("SELECT min(record_ours) FROM book.settled").fetchall()[0]
    form = page.get_by_role("form", name="Open a dispute")
    with serve_socket(settled.folder, settled.ours.tables, pages_of(settled.ours, settled.folder)):
        await show(page, settled.node, f"settlement/call/{record}")
        await enter(page, settled.node.token)
        await expect(page.get_by_role("heading", level=1)).to_have_text("Call with bravo")
        await page.route(re.compile(f"/v1/settlement/({'|'.join(answers)})"), answer)
        await page.route(f"**/v1/settlement/calls/{record}", move_call)
        await page.reload()
        faults.clear()
        await page.get_by_role("link", name="Open a dispute").click()
        await expect(form.get_by_label("Period")).to_have_value(period)
        await expect(form).to_contain_text(effect)
        await expect(form.locator(".banner.warn")).to_have_count(int(period == start[:10]))


async def test_a_comparison_of_two_files_prints_legibly(page: Page, tmp_path: Path) -> None:
    places = range(4_910, 4_970)
    files = [tmp_path / f"{side}, as our billing has them.csv" for side in ("ours", "theirs")]
    for file, some in zip(files, (places[:40], places[20:]), strict=True):
        rows = "".join(f"2026-12-10 10:00:{place % 60:02},{place % 97},{place}1234567\n" for place in some)
        file.write_text(f"start,duration,called\n{rows}")
    deck = tmp_path / "deck.csv"
    deck.write_text("prefix,rate,destination\n" + "".join(f"{one},0.1,Some place in {one}\n" for one in places[5:]))
    with closing(ComparisonReport(*files, deck, Choices())) as result:
        assert result.notes
        await page.set_content(render_report_html(result.to_report(PAGE_ROWS)))
    # The width of A4 between the margins.
    await page.set_viewport_size({"width": 703, "height": 1000})
    await page.emulate_media(media="print")
    assert await page.evaluate("document.documentElement.scrollWidth") <= 703
    assert await page.evaluate("parseFloat(getComputedStyle(document.querySelector('td')).fontSize)") >= 12
    printed = await page.pdf(prefer_css_page_size=True)
    assert re.findall(rb"/Count ([0-9]+)", printed) in ([b"2"], [b"3"])


async def test_a_node_without_settlement_says_so(page: Page, node: DevNode, faults: list[str]) -> None:
    await show(page, node)
    await expect(page.get_by_role("navigation", name="Views").get_by_role("link", name="Governance")).to_be_visible()
    await expect(page.get_by_role("link", name="Settlement")).to_have_count(0)
    await expect(page.locator("footer")).to_contain_text("Pairs · Blocks")
    for bookmark in ("settlement", "settlement?period=latest", "settlement/disputes"):
        await page.goto("about:blank")
        await show(page, node, bookmark)
        await expect(page.get_by_text("Settlement is not enabled on this node")).to_be_visible()
        await expect(page.get_by_role("heading", level=1)).to_have_text("Settlement")
        await expect(page.get_by_role("alert").filter(visible=True)).to_have_count(0)
    faults[:] = [fault for fault in faults if "503" not in fault]


async def test_sums_are_exact_and_only_amounts_are_numbers_in_a_file(page: Page) -> None:
    await serve_modules(page)
    script = """async (amounts) => {
        const { sumAmounts } = await import("/settlement/settlement_api.js");
        const { Amount, toCsv } = await import("/lib/components.js");
        return [amounts.map(sumAmounts), toCsv([{ amount: new Amount("-0.28"), name: "-0.28" }])];
    }"""
    # As numbers of a browser, the first two would be 2.799999999999997 and 0.30000000000000004.
    amounts = [["106.06", "-103.26"], ["0.1", "0.2"], ["-0.0005", "0.00"], ["90071992547409.93", "0.0001"], []]
    sums, text = await page.evaluate(script, amounts)
    assert sums == ["2.8000", "0.3000", "-0.0005", "90071992547409.9301", "0.0000"]
    assert text == "amount,name\r\n-0.28,'-0.28\r\n"

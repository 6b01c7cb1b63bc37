"""A new analyst corrects decks, trunks and rejected rows, and the pages say what each step does."""

import base64
from datetime import UTC, datetime

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.service.test_import import as_file, sign_in
from tests.integration.service.history_kit import day, newcomer
from tests.integration.service.whole_way_kit import RefusedError, until, until_equal

pytestmark = BROWSER
DECK = "prefix,destination,rate,increment,currency\n44,UK,0.60,1/1,EUR\n"
ROWS = [f"{day(3)} 10:0{n}:07,+3319900123{n},+44207946000{n},100,beta-{n % 2}\n" for n in range(8)]
HEADER = "Answer Time,Caller,Called,Billsec,egress_trunk\n"
RATES = "/v1/partners/beta/rates"


def upload(text, name="deck.csv"):
    return {"name": name, "data": base64.b64encode(text.encode()).decode()}


def load(alpha, rows):
    assert alpha.run_job(alpha.upload(HEADER + "".join(rows)), "import", choices={"timezone": "UTC"})["is_imported"]


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    """Beta charges 8.00 EUR for eight calls. Gamma is only a customer."""
    with newcomer(tmp_path, monkeypatch) as service:
        terms = {"first_day": str(day(10))}
        beta = {"partner": "beta", "trunks": ["outgoing:egress_trunk=beta-*"], "their_prices": upload(DECK)}
        service.request("POST", "/v1/partners", beta | {"terms": terms})
        gamma = {"partner": "gamma", "title": "Gamma Ltd", "prices": upload(DECK), "terms": terms}
        service.request("POST", "/v1/partners", gamma)
        service.request("PUT", "/v1/one-sided-calls", {"one_sided_calls": "own"})
        load(service, ROWS)
        until_equal(lambda: service.owed_to("beta"), 8)
        yield service


async def test_a_full_deck_that_is_undone_is_replaced_from_its_own_day(alpha, page, faults):
    amendment = upload(f"prefix,rate,increment,currency,effective date\n49,0.10,1/1,EUR,{day(-30)}\n")
    saved = alpha.request("POST", RATES, {"their_prices": amendment, "mode": "amend", "first_day": str(day(0))})
    assert saved["notes"][0].startswith(f"From {day(-30)}")
    await sign_in(alpha, page, faults)
    await page.goto(f"{alpha.carrier.api_url}/#/rates?partner=beta")
    await expect(page.get_by_role("row").filter(has_text="amendment")).to_contain_text(str(day(-30)))
    await page.get_by_role("button", name="Undo upload 1").click()
    await expect(page.get_by_role("dialog")).to_contain_text("may count as free")
    await page.get_by_role("dialog").get_by_role("button", name="Undo").click()
    await expect(page.get_by_label("Effective day")).to_have_value(str(day(10)))
    await page.get_by_label("Rate deck (CSV").set_input_files(as_file(DECK.replace("0.60", "0.30")))
    await page.get_by_role("button", name="Preview").click()
    await page.get_by_role("button", name="Apply the rates").click()
    until_equal(lambda: alpha.owed_to("beta"), 4)
    await page.goto("about:blank")


async def test_an_assigned_field_is_counted_once_edited_and_transferred(alpha, page, faults):
    load(alpha, ROWS)
    until(lambda: alpha.request("GET", "/v1/chains")["calls"]["repeated"] == 8)
    await sign_in(alpha, page, faults)
    await page.set_viewport_size({"width": 390, "height": 800})
    await page.goto(f"{alpha.carrier.api_url}/#/trunks")
    seen = alpha.request("GET", "/v1/trunks")["seen"]
    assert sum(trunk["calls"] for trunk in seen) == 8
    assert {datetime.fromtimestamp(trunk["last_ms"] / 1000, UTC).date() for trunk in seen} == {day(3)}
    await expect(page.get_by_role("button", name="Edit beta-*")).to_be_visible()
    heights = await page.locator(".row-actions button").evaluate_all("all => all.map(each => each.offsetHeight)")
    assert len(set(heights)) == 1

    await page.get_by_role("button", name="Transfer beta-*").click()
    await page.get_by_label("New partner").select_option("gamma")
    await page.get_by_label("From (UTC)").fill(f"{day(-1)} 00:00")
    await page.get_by_role("button", name="Transfer", exact=True).click()
    notice = page.get_by_role("status").filter(has_text="Transferred")
    await expect(notice).to_contain_text(f"to Gamma Ltd from {day(-1)} 00:00 UTC. No recorded call moves.")
    await expect(notice).to_contain_text("Gamma Ltd has no rate deck")

    alpha.request("PUT", "/v1/trunks/beta", {"trunks": [{"field": "route", "value": "b*", "direction": "outgoing"}]})
    await page.reload()
    await page.get_by_role("button", name="Edit b*").click()
    await page.get_by_label("Belongs to").select_option("gamma")
    await page.get_by_role("button", name="Preview").click()
    await page.get_by_role("button", name="Save trunk").click()
    await expect(page.get_by_role("main")).to_contain_text("Saved")
    trunks = alpha.request("GET", "/v1/trunks")
    assert not trunks["assigned"].get("beta")
    assert [each["partner"] for each in trunks["declared"].values() if "route" in each["fields"]] == ["gamma"]
    await page.goto("about:blank")


async def test_an_import_survives_a_cut_and_its_rejected_rows_are_shown(alpha, page, faults):
    await sign_in(alpha, page, faults)
    await page.get_by_role("link", name="Import", exact=True).click()
    rows = [*ROWS, f"{day(3)} 11:00:07,+33199001230,+44207946O009,100,beta-0\n"]
    await page.get_by_label("Call files", exact=True).set_input_files(as_file(HEADER + "".join(rows)))
    form = page.get_by_role("form", name="calls.csv")
    await expect(form.get_by_role("button", name="Import", exact=True)).to_be_visible()
    await page.route("**/v1/uploads/*", lambda route: route.abort(), times=2)
    await form.get_by_role("button", name="Import", exact=True).click()
    await expect(form).to_contain_text("Waiting for the connection")
    await expect(form).to_contain_text("The file has no new calls")
    faults[:] = [fault for fault in faults if "ERR_FAILED" not in fault]
    await page.goto(alpha.carrier.api_url)
    await expect(page.get_by_role("link", name="Show rows")).to_be_visible()
    await page.get_by_role("link", name="Show rows").click()
    await expect(page.get_by_role("row").last.get_by_role("cell")).to_have_text(
        ["calls.csv", "10", "A row with a letter in the called number", "Called", "+44207946O009"]
    )
    await page.goto("about:blank")


async def test_names_are_unique_and_a_sheet_counts_payment_days_as_the_form_does(alpha):
    with pytest.raises(RefusedError, match="gamma already has this name"):
        alpha.request("POST", "/v1/partners/beta/settings", {"title": "GAMMA ltd"})
    with pytest.raises(RefusedError, match="gamma already has this name"):
        alpha.request("POST", "/v1/partners", {"partner": "delta", "title": "Gamma Ltd", "prices": upload(DECK)})
    sheet = "Partner,Currency,Direction,Addresses\nbuyer,EUR,customer,192.0.2.7\nseller,EUR,supplier,192.0.2.8\n"
    alpha.request("POST", "/v1/partner-sheets", {"file": upload(sheet)})
    starts = [alpha.request("GET", f"/v1/partners/{name}/settings")["counts_from"] for name in ("buyer", "seller")]
    assert starts == ["closing", "period_end"]

"""An analyst adds partners one after another, and assigns the trunks of an export with one click."""

from datetime import timedelta

from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.service.test_import import as_file, sign_in
from tests.integration.service.whole_way_kit import until_equal
from tests.integration.service.wholesaler_kit import call_noon, running_wholesaler

pytestmark = BROWSER

DECK = "Prefix,Rate,Increment,Currency\n336,0.30,1/1,EUR\n"


def export():
    """Return 12 calls of a minute to gamma: from Alpenruf with either of two prefixes, and from Nordlys with none."""
    rows = ["Call ID,Connect Time,Calling Number,Called Number,Ingress Trunk,Egress Trunk,Duration"]
    for index, (prefix, customer) in enumerate(4 * [("101#", "ALPENRUF"), ("102#", "ALPENRUF"), ("", "NORDLYS")]):
        answered = (call_noon() + timedelta(minutes=5 * index)).isoformat()
        rows.append(f"call-{index:012},{answered},4930901820,{prefix}336123456{index:02},{customer}_IN,GAMMA_OUT,60")
    return "\n".join(rows)


async def add_partner(page, name, product):
    await page.get_by_label("Name", exact=True).fill(name)
    await page.get_by_label("Product").fill(product)
    await page.get_by_label("What you charge").set_input_files(as_file(DECK))
    button = page.get_by_role("button", name="Add partner")
    await expect(button).to_be_in_viewport()
    await button.click()
    await expect(page.get_by_role("heading", name=f"{name} was added")).to_be_in_viewport()


async def test_named_trunks_are_assigned_together_with_their_products(tmp_path, monkeypatch, page, faults):
    await page.set_viewport_size({"width": 1366, "height": 768})
    with running_wholesaler(tmp_path, monkeypatch) as alpha:
        await sign_in(alpha, page, faults)
        await page.get_by_role("link", name="Import", exact=True).click()
        await page.get_by_label("Call files", exact=True).set_input_files(as_file(export()))
        await page.get_by_role("button", name="Import", exact=True).click()
        await expect(page.get_by_role("main")).to_contain_text("The file was imported")
        await page.goto(f"{alpha.carrier.api_url}/#/add-partner")
        await add_partner(page, "Alpenruf GmbH", "Gold")
        await add_partner(page, "Nordlys A/S", "")
        until_equal(lambda: alpha.request("GET", "/v1/trunks")["held"]["unassigned"], 12)
        await page.get_by_role("main").get_by_role("link", name="Trunks").click()

        assign_all = page.get_by_role("button", name="Assign 4 chosen trunks")
        await assign_all.click()
        products = page.get_by_label("Product for Ingress Trunk=ALPENRUF_IN")
        await expect(products.first).to_be_focused()
        assert alpha.request("GET", "/v1/trunks")["declared"] == {}
        for product in await products.all():
            await product.select_option("gold")
        await expect(page.get_by_role("row", name="101#")).to_contain_text("0.3000 EUR")
        await assign_all.click()
        await expect(page.get_by_role("main")).to_contain_text("Assigned 4 trunks")
        declared = alpha.request("GET", "/v1/trunks")["declared"].values()
        assert {(each["partner"], each.get("tech_prefix"), each.get("product")) for each in declared} == {
            ("alpenruf-gmbh", "101#", "gold"),
            ("alpenruf-gmbh", "102#", "gold"),
            ("nordlys-a-s", None, None),
            ("gamma", None, None),
        }
        until_equal(alpha.amounts, [0, 1.2])

        partners = [["orange-fr", "Orange France S.A."], ["orange-es", "Orange Spain"], ["ti", "Telecom Italia"]]
        guesses = {"ORANGE_IN": "", "PJSIP/orangespain-01": "orange-es", "ACME_TELECOM": "", "TG9": ""}
        guess = """async ([name, partners]) =>
            (await import("/explorer/trunks/partner_names.js")).guessPartner([name], partners)"""
        assert {name: await page.evaluate(guess, [name, partners]) for name in guesses} == guesses
        await page.goto("about:blank")

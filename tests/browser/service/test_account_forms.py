"""An analyst undoes payments, puts a fee on an open period, and reads the bill on the statement's page."""

import asyncio
from datetime import timedelta

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.month_kit import CHAIN_MS, Analyst
from tests.browser.service.test_notices import CALLS, alpha  # noqa: F401 - a fixture
from tests.integration.legs.kit import REAL_DAY, amounts_of

pytestmark = BROWSER


async def test_undo_asks_why_and_a_fee_goes_on_the_open_statement(alpha, page, faults):  # noqa: F811
    """The page of the statement then asks for the calls and the fee, less the payment that stays."""
    analyst, url = Analyst(page), alpha.carrier.api_url
    for amount in ("5000", "70", "3"):
        payment = {"partner": "beta", "direction": "received", "date": str(REAL_DAY), "reference": f"TR-{amount}"}
        await asyncio.to_thread(alpha.request, "POST", "/v1/payments", payment | {"amount": amount})
    await page.goto(url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await expect(page.get_by_role("link", name="Partners", exact=True)).to_be_visible()
    faults[:] = [fault for fault in faults if "401" not in fault]

    await page.goto(f"{url}/#/account?partner=beta")
    dialog = page.get_by_role("dialog")
    for reference, amount, why in ("TR-5000", "5,000.00", "mistake"), ("TR-70", "70.00", "returned"):
        row = page.get_by_role("row").filter(has_text=reference)
        await row.get_by_role("button", name="Undo").click()
        await expect(dialog).to_contain_text(amount)
        await expect(dialog.get_by_label("Returned on")).to_be_hidden()
        await dialog.get_by_label("The payment was").select_option(why)
        await dialog.get_by_label("Reason").fill("Checked with the bank")
        await dialog.get_by_role("button", name="Undo").click()
        await expect(row).to_contain_text("undone")
    payments = (await asyncio.to_thread(alpha.request, "GET", "/v1/payments"))["payments"]
    kinds = {payment["reference"]: payment["reversal_kind"] for payment in payments}
    assert kinds == {"TR-5000": "mistake", "TR-70": "returned", "TR-3": ""}

    await page.get_by_label("First day").fill(str(REAL_DAY))
    await page.get_by_label("Last day").fill(str(REAL_DAY - timedelta(1)))
    await analyst.press("Show")
    await expect(page.get_by_role("alert")).to_have_text("The last day is before the first day.")

    await analyst.press("Note or fee")
    form = page.get_by_role("form", name="Note or one-off fee")
    for label, choice in ("Kind", "fee"), ("Issued by", "us"), ("Period", str(REAL_DAY)):
        await form.get_by_label(label).select_option(choice)
    await form.get_by_label("Amount").fill("150")
    await form.get_by_label("Reference").fill("Set-up")
    await analyst.press("Save the entry")
    await expect(page.get_by_role("status").filter(has_text="Recorded")).to_be_visible()

    await page.goto(f"{url}/chains/beta-own/#/settlement/statement/beta/{REAL_DAY}")
    total = amounts_of(CALLS)["beta"] + 150
    asked = page.get_by_role("region", name="Amount to pay in EUR")
    await expect(asked.locator(".value")).to_contain_text(f"{total - 3:.2f}", timeout=CHAIN_MS)
    await expect(asked).to_contain_text(f"The total is {total:.2f}")
    await expect(page.get_by_role("table", name="Account in EUR")).not_to_contain_text("TR-5000")


WAIT_FOR_A_STEP = """async () => {
    const { runForm, signingForm, submitStep } = await import("./explorer/settlement/forms.js");
    const form = document.body.appendChild(signingForm("A step", () => {}));
    runForm(form, () => submitStep("/disputes", {}, () => new Promise(() => {})));
}"""


@pytest.mark.parametrize(
    ("path", "explanation"), [("/chains/beta-own/", "the partner is offline"), ("/", "taking longer than usual")]
)
async def test_a_form_says_why_its_step_is_not_confirmed(alpha, page, faults, path, explanation):  # noqa: F811
    """With the partner offline, the chain stalls, and the form stops promising a few seconds.

    The service's own pages belong to no chain, and must not request a status.
    """
    await page.clock.install()
    await page.goto(alpha.carrier.api_url + path)
    await expect(page.get_by_label("Token")).to_be_visible()
    await page.route("**/v1/status", lambda route: route.fulfill(json={"sync": {"state": "stalled"}}))
    await page.evaluate(WAIT_FOR_A_STEP)
    form = page.get_by_role("form", name="A step")
    await expect(form).to_contain_text("a few seconds")
    await page.clock.fast_forward(15_000)
    await expect(form).to_contain_text(explanation)
    faults[:] = [fault for fault in faults if "401" not in fault]

"""An analyst closes a period whose numbers the vault has lost."""

import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from tests.browser.kit import BROWSER
from tests.browser.month_kit import Analyst
from tests.integration.legs.kit import REAL_DAY, Carrier, amounts_of, make_calls
from tests.integration.service.whole_way_kit import Service, speed_up, until

pytestmark = BROWSER
CALLS, STATEMENT = make_calls(3, REAL_DAY), f"/chains/beta-own/v1/settlement/statements/beta/{REAL_DAY}"
AMOUNT = f"{amounts_of(CALLS)['beta']:.2f}"


def is_ready(review):
    return review["payments"][0]["amount"] == AMOUNT and not review["obstacles"]


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    speed_up(monkeypatch)
    service = Service(tmp_path, "alpha")
    service.start()
    try:
        Carrier.add_partners(service, REAL_DAY - timedelta(5))
        service.send([call.cdr() for call in CALLS])
        until(lambda: service.request("GET", STATEMENT), is_ready)
        service.stop()
        with closing(sqlite3.connect(service.carrier.path / "chains/alpha-own/data/vault/vault.sqlite")) as db, db:
            db.execute("DELETE FROM piece")
        service.start()
        until(lambda: service.request("GET", STATEMENT), is_ready)
        yield service
    finally:
        service.stop()


async def test_the_refusal_offers_to_bill_the_stored_prices(alpha, page, faults):
    analyst, close = Analyst(page), page.get_by_role("button", name="Close:")
    await page.goto(f"{alpha.carrier.api_url}/chains/beta-own/#/settlement/statement/beta/{REAL_DAY}")
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await close.click()
    await analyst.sees("The period was not closed: the vault has lost the numbers of 3 calls")
    await page.get_by_label("Bill these calls at the stored price").check()
    await close.click()
    await analyst.sees("Due date and payments", "the vault has lost the numbers of 3 calls")
    review = alpha.request("GET", STATEMENT)
    assert (review["state"], review["payments"][0]["amount"]) == ("agreed", AMOUNT)
    faults[:] = [fault for fault in faults if "401" not in fault and "/balances" not in fault]

"""From a supplier's uploaded workbook to the amount in its account, against a model of the supplier's tariff."""

import base64
from datetime import datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from random import Random

import pytest

from tests.integration.service.virtual_kit import VirtualCarrier, virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError
from tests.kits.service_kit import kamailio_cdr
from tests.ledgerd.rating.decks.workbook.kit import NIGERIA, TOO_SHORT, Call, workbook
from tests.ledgerd.rating.decks.workbook.supplier import (
    CALLERS,
    NUMBERS,
    Supplier,
    four_sheets,
    surcharge_sheet,
    three_sheets,
)
from tests.virtual.dates import START

OWN, SUPPLIER = "198.51.100.1", "198.51.100.2"
DAY = START.date() - timedelta(3)
NOON_S = int(datetime.fromisoformat(f"{DAY}T12:00Z").timestamp())
RATES = "/v1/partners/beta/rates"
FIRST_DAY = str(DAY - timedelta(5))


def as_upload(sheets):
    return {"name": "deck.xlsx", "data": base64.b64encode(workbook(sheets)).decode()}


class Carrier(VirtualCarrier):
    def add_supplier(self, sheets):
        body = {"partner": "beta", "their_prices": as_upload(sheets), "terms": {"first_day": FIRST_DAY}}
        self.request("POST", "/v1/partners", body)
        for name, partner, direction, address in (
            ("in", "alpha", "incoming", OWN),
            ("out", "beta", "outgoing", SUPPLIER),
        ):
            trunk = {"partner": partner, "direction": direction, "address": [address], "number_format": "international"}
            self.request("PUT", f"/v1/declared-trunks/{name}", trunk)

    def record(self, calls):
        def cdr(serial, call):
            parties = {"from": f"sip:{call.caller}@example.net"}
            parties |= dict.fromkeys(("to", "dialled", "ruri"), f"sip:+{call.called}@example.net")
            end_ms = 1000 * (NOON_S + 420 * serial)
            return kamailio_cdr(f"call-{serial}", OWN, SUPPLIER, talk_s=call.seconds, end_ms=end_ms, **parties)

        self.post_cdrs(cdr(serial, call) for serial, call in enumerate(calls))

    def owed(self):
        self.wait_until_idle()
        (account,) = self.request("GET", "/chains/beta-own/v1/settlement/accounts")["accounts"]
        return sum(Decimal(payment["amount"]) for period in account["periods"] for payment in period["payments"])


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        yield carrier


def total(supplier, calls):
    return (Decimal(sum(map(supplier.charge, calls))) / 10_000).quantize(Decimal("0.01"), ROUND_HALF_UP)


def test_the_account_has_the_suppliers_amount_after_each_workbook(alpha):
    random = Random(76)
    calls = [Call(number, caller, seconds=random.randint(1, 400)) for number in NUMBERS for caller in CALLERS]
    supplier = Supplier.random(random)
    alpha.add_supplier(three_sheets(supplier))
    alpha.record(calls)
    assert alpha.owed() == total(supplier, calls)
    for layout in (four_sheets, surcharge_sheet):
        supplier = Supplier.random(random)
        body = {"first_day": FIRST_DAY, "their_prices": as_upload(layout(supplier)), "mode": "replace"}
        alpha.request("POST", RATES, body | {"is_confirmed": True})
        assert alpha.owed() == total(supplier, calls)


def test_an_unused_sheet_stops_the_upload_and_each_answer_is_needed_once(alpha):
    sheets = {
        "Rates": "Destination|Code|Rate (EUR)|Increment\nGermany|49|0.01|1/1",
        "Origin Rates": "Destination|Origin|Rate\nGermany|Zone 1|0.20",
        "Origins": "Origin|Code\nZone 1|234",
    }
    alpha.add_supplier(sheets)
    alpha.record([Call("493012345678", caller, seconds=300) for caller in (NIGERIA, TOO_SHORT, "0000000000", "12345")])
    assert alpha.owed() == Decimal("1.15")
    file = as_upload(sheets | {"Premium": "Destination|Code|Premium price\nGermany|49|0.03"})
    body = {"first_day": FIRST_DAY, "their_prices": file, "mode": "replace"}
    with pytest.raises(RefusedError, match="sheet Premium has codes or prices, but is not used"):
        alpha.request("POST", RATES, body)
    preview = {"file": file, "direction": "outgoing", "first_day": FIRST_DAY}
    invalid_callers, unused = alpha.request("POST", f"{RATES}/preview", preview)["questions"]
    keys = [
        *invalid_callers["answers"][1]["settings"]["confirm_note"],
        *unused["answers"][0]["settings"]["confirm_note"],
    ]
    alpha.request("POST", RATES, body | {"answers": {"confirm_note": keys}})
    assert alpha.owed() == Decimal("4.00")
    review = alpha.request("POST", f"{RATES}/preview", preview)
    assert review["questions"] == []
    assert {"Origin Rates: rates by origin", "Origins: origin groups"} <= set(review["preview"]["remarks"])
    regrouped = as_upload(sheets | {"Origins": "Origin|Code\nZone 1|234\nZone 1|81"})
    with pytest.raises(RefusedError, match="changes the origin groups for 49"):
        alpha.request("POST", RATES, {"first_day": str(DAY), "their_prices": regrouped, "mode": "amend"})

"""Partial records and the rows of a failover reach a closed statement as the calls that they describe."""

import base64
from datetime import datetime, timedelta
from decimal import Decimal

import pytest

from tests.integration.service.virtual_kit import VirtualCarrier, virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError
from tests.kits.service_kit import kamailio_cdr
from tests.virtual.dates import START

ADDRESSES = {"beta": "198.51.100.1", "gamma": "198.51.100.2", "delta": "198.51.100.3"}
DAY = START.date() - timedelta(3)
NOON = datetime.fromisoformat(f"{DAY}T12:00:07Z")
DECK = {"name": "deck.csv", "data": base64.b64encode(b"Prefix,Rate (EUR),Increment\n44,0.06,60/60\n").decode()}
HEADER = "Call ID,Setup,Billsec,CLI,CLD,Orig IP,Term IP,SIP code,Part number,Record\n"
JOIN_S = 30


def row(serial, seconds, part=1, *, has_more=False, supplier="gamma", code=200):
    cells = (
        f"call-{serial:08}@example.com,{NOON + timedelta(minutes=serial):%F %T},{seconds}",
        f"+33199001234,+44207946012{serial}",
        f"{ADDRESSES['beta']},{ADDRESSES[supplier]},{code},{part},{'partial' if has_more else 'final'}\n",
    )
    return ",".join(cells)


class Carrier(VirtualCarrier):
    def load(self, *rows, **choices):
        report = self.import_file(HEADER + "".join(rows), choices={"timezone": "UTC", **choices})
        self.advance(JOIN_S)
        self.wait_until_idle()
        return report

    def close(self, partner):
        account = f"/chains/{partner}-own/v1/settlement"
        self.request("POST", f"{account}/balances", {"partner": partner, "period": str(DAY), "step": "send"})
        (payment,) = self.request("GET", f"{account}/statements/{partner}/{DAY}")["payments"]
        return Decimal(payment["amount"])

    def answer_ratios(self, side):
        groups = self.request("GET", f"/v1/traffic?first_day={DAY}&last_day={DAY}&by={side}")["groups"]
        return {group["key"][side]: round(group["asr_percent"]) for group in groups}


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        terms = {"first_day": str(DAY - timedelta(5)), "cycle": "day"}
        for name, address in ADDRESSES.items():
            deck, direction = ("prices", "incoming") if name == "beta" else ("their_prices", "outgoing")
            carrier.request("POST", "/v1/partners", {"partner": name, deck: DECK, "terms": terms})
            trunk = {"partner": name, "direction": direction, "address": [address], "number_format": "international"}
            carrier.request("PUT", f"/v1/declared-trunks/{name}", trunk)
        yield carrier


def test_long_call_after_a_failover_is_billed_once_when_its_last_part_has_arrived(alpha):
    failed = [row(1, 0, supplier="delta", code=code) for code in (503, 500)]
    first, second, last = row(1, 1790, has_more=True), row(1, 1790, 2, has_more=True), row(1, 20, 3)
    report = alpha.load(last, *failed, first, row(2, 60, supplier="delta"))
    assert (report["parts"], report["seconds"]) == (1, 1870)
    for partner in ("beta", "gamma"):
        with pytest.raises(RefusedError, match=r"1 call .* has not arrived"):
            alpha.close(partner)

    alpha.restart(after_s=3600)
    alpha.load(second, first)
    assert alpha.answer_ratios("customer") == {"beta": 100}
    assert alpha.answer_ratios("supplier") == {"gamma": 100, "delta": 33}

    alpha.load(*failed, first, second, last)
    end_ms = 1000 * (int(NOON.timestamp()) + 60 + 3600)
    numbers = {"from": "sip:+33199001234@example.net", "to": "sip:+442079460121@example.net"}
    live = kamailio_cdr("a", ADDRESSES["beta"], ADDRESSES["gamma"], talk_s=3600, end_ms=end_ms, **numbers)
    alpha.post_cdrs([live | {"call_id": "call-00000001@example.com"}])
    alpha.wait_until_idle()
    assert alpha.answer_ratios("supplier") == {"gamma": 100, "delta": 33}
    assert [alpha.close(name) for name in ADDRESSES] == [Decimal("3.66"), Decimal("3.60"), Decimal("0.06")]


def test_unclear_durations_are_asked_about_or_rejected(alpha):
    first, last = row(1, 1800, has_more=True), row(1, 2400, 2)
    (question,) = alpha.load(first, last)["questions"]
    assert {answer["choices"]["part_durations"] for answer in question["answers"]} == {"incremental", "cumulative"}

    alpha.load(first, row(2, 60))
    alpha.load(last)
    with pytest.raises(RefusedError, match="dead letters"):
        alpha.close("gamma")
    (rejected,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    assert "incremental or cumulative" in rejected["cause"]

    alpha.load(first, part_durations="cumulative")
    alpha.load(last, part_durations="cumulative")
    discard = {"action": "discard", "cause": rejected["cause"], "last_ms": rejected["last_ms"]}
    alpha.request("POST", "/v1/rejected-calls", discard)
    assert alpha.close("gamma") == Decimal("2.46")


def test_a_call_whose_number_was_translated_is_one_call_with_a_margin(alpha):
    header = "Setup,Billsec,CLI,Dialed Number,Translated Number,Orig IP,Term IP\n"
    ends = f"{ADDRESSES['beta']},{ADDRESSES['gamma']}"
    rows = [f"{NOON:%F %T},60,+33199001234,+44800123456{n},+44207946012{n},{ends}\n" for n in range(3)]
    assert alpha.import_file(header + "".join(rows), choices={"timezone": "UTC"})["is_imported"]
    alpha.wait_until_idle()
    alpha.advance(JOIN_S)
    (group,) = alpha.request("GET", f"/v1/traffic?first_day={DAY}&last_day={DAY}&by=customer,supplier")["groups"]
    assert (group["key"], group["attempts"]) == ({"customer": "beta", "supplier": "gamma"}, 3)

"""Each side of a call to a ported number is rated by the number that its rates apply to, from CDR to statement."""

import base64
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import NamedTuple

import pytest
from typer.testing import CliRunner

from ledgerd.cli.verify import verify
from tests.integration.documented_commands import blocks_of
from tests.integration.service import billing_model
from tests.integration.service.virtual_kit import VirtualCarrier, virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, TwoServices, until_equal
from tests.kits.service_kit import kamailio_cdr
from tests.virtual.dates import START
from tests.virtual.machine import virtual_machine

CUSTOMER, SUPPLIER = "198.51.100.1", "198.51.100.2"
DAY = START.date() - timedelta(3)
NOON_S = int(datetime.fromisoformat(f"{DAY}T12:00Z").timestamp())
CENTS = {"1712255": (1, 2), "1712775": (10, 20), "17127759": (30, 40), "12125559999": (50, 60), "1212": (3, 4)}
"""By prefix, the cents for a minute between states and within one."""
DIALLED = ("7122550100", "7127750142", "2125550177")
LRNS = ("7127759999", "7127751000", "2125559999")
CALLERS = ("7122550199", "2125550142")


class Call(NamedTuple):
    serial: int
    caller: str
    dialled: str
    lrn: str
    minutes: int

    def cents(self, rate_by):
        number = "1" + (self.lrn if rate_by == "lrn" and self.lrn else self.dialled)
        prefix = max((prefix for prefix in CENTS if number.startswith(prefix)), key=len)
        return self.minutes * CENTS[prefix][self.caller[:3] == self.dialled[:3]]

    @property
    def end_s(self):
        return NOON_S + 600 * self.serial

    def cdr(self):
        """Return the CDR, with the LRN in one of the places and spellings that proxies use."""
        lrn, sent = self.lrn, f"sip:77001{self.dialled}%s@{SUPPLIER}"
        spellings = [
            {"lrn": lrn},
            {"LRN": f"+1{lrn}"},
            {"routing_number": f"{lrn[:3]}-{lrn[3:6]}-{lrn[6:]}"},
            {"ruri": sent % f";npdi;rn=+1{lrn}"},
            {"dialled": f"sip:{self.dialled};rn={lrn};npdi@example.net"},
            {"lrn": int(f"1{lrn}")},
        ]
        not_ported = [{}, {"lrn": ""}, {"lrn": "0"}, {"lrn": f"1{self.dialled}"}, {"ruri": sent % ";npdi"}, {}]
        fields = {
            "from": f"sip:+1{self.caller}@example.net",
            "to": f"sip:{self.dialled}@example.net",
            "dialled": f"sip:{self.dialled}@example.net",
            "ruri": sent % "",
        } | (spellings if lrn else not_ported)[self.serial % 6]
        name = f"call-{self.serial}"
        return kamailio_cdr(name, CUSTOMER, SUPPLIER, talk_s=60 * self.minutes, end_ms=1000 * self.end_s, **fields)


def make_calls(count=30):
    choose = Random(74).choice
    return [
        Call(serial, choose(CALLERS), choose(DIALLED), choose((*LRNS, "")), choose(range(1, 9)))
        for serial in range(count)
    ]


def amount(calls, rate_by):
    return Decimal(sum(call.cents(rate_by) for call in calls)) / 100


def as_upload(text, name):
    return {"name": name, "data": base64.b64encode(text.encode()).decode()}


def deck(prefix_column="Prefix"):
    rows = [f"{prefix},0.{between:02},0.{within:02},60/60" for prefix, (between, within) in CENTS.items()]
    return as_upload("\n".join([f"{prefix_column},Interstate (USD),Intrastate (USD),Increment", *rows]), "deck.csv")


class Carrier(VirtualCarrier):
    def add_partners(self, customer_deck, supplier_deck):
        terms = {"first_day": str(DAY - timedelta(5)), "cycle": "day"}
        self.request("POST", "/v1/partners", {"partner": "beta", "prices": customer_deck, "terms": terms})
        self.request("POST", "/v1/partners", {"partner": "gamma", "their_prices": supplier_deck, "terms": terms})
        incoming = {"partner": "beta", "direction": "incoming", "address": [CUSTOMER], "number_format": "national:US"}
        outgoing = {"partner": "gamma", "direction": "outgoing", "address": [SUPPLIER], "tech_prefix": "7700"}
        self.request("PUT", "/v1/declared-trunks/in", incoming)
        self.request("PUT", "/v1/declared-trunks/out", outgoing | {"number_format": "international"})

    def record(self, calls):
        self.post_cdrs(call.cdr() for call in calls)
        self.wait_until_idle()

    def upload_rates(self, partner, **fields):
        body = {"first_day": str(DAY - timedelta(1)), "mode": "replace", "is_confirmed": True, **fields}
        self.request("POST", f"/v1/partners/{partner}/rates", body)

    def statement(self, partner):
        return self.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{DAY}")

    def owed(self, partner):
        self.wait_until_idle()
        (account,) = self.request("GET", f"/chains/{partner}-own/v1/settlement/accounts")["accounts"]
        payments = [payment for period in account["periods"] for payment in period["payments"]]
        return sum(Decimal(each["amount"]) for each in (*payments, *account["adjustments"]))

    def close(self, partner, **accepted):
        body = {"partner": partner, "period": str(DAY), "step": "send", **accepted}
        self.request("POST", f"/chains/{partner}-own/v1/settlement/balances", body)

    def questions(self):
        return [item for item in self.request("GET", "/v1/reconciliation")["items"] if item["kind"] == "rate_by"]


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        yield carrier


def test_a_deck_that_does_not_say_is_asked_about_once(alpha):
    calls = make_calls()
    in_doubt = [call for call in calls if call.cents("lrn") != call.cents("number")]
    alpha.add_partners(deck(), deck("LRN Prefix"))
    alpha.record(calls)
    assert (alpha.owed("beta"), alpha.owed("gamma")) == (amount(calls, "number"), amount(calls, "lrn"))

    (question,) = alpha.questions()
    assert (question["partner"], question["size"]["calls"]) == ("beta", len(in_doubt))
    at_stake = sum(abs(call.cents("lrn") - call.cents("number")) for call in calls)
    assert Decimal(question["worth"]["amount"]) * 100 == at_stake
    alpha.close("gamma")
    with pytest.raises(RefusedError, match="LRN"):
        alpha.close("beta")

    for rate_by in ("lrn", "number", "lrn"):
        alpha.request("POST", "/v1/partners/beta/rate-by", {"rate_by": rate_by})
        assert (alpha.owed("beta"), alpha.questions()) == (amount(calls, rate_by), [])
    assert "to the LRN" in str(alpha.request("GET", "/v1/activity"))
    alpha.upload_rates("beta", prices=deck())
    assert (alpha.owed("beta"), alpha.questions()) == (amount(calls, "lrn"), [])
    alpha.command("rates", "rate-by", "beta", "number")
    alpha.rebuild()
    assert (alpha.owed("beta"), alpha.owed("gamma")) == (amount(calls, "number"), amount(calls, "lrn"))
    alpha.close("beta")
    with pytest.raises(RefusedError, match="already specifies"):
        alpha.request("POST", "/v1/partners/gamma/rate-by", {"rate_by": "number"})


def test_the_manuals_command_answers_for_a_supplier(alpha):
    calls = make_calls()
    alpha.add_partners(deck("LRN Prefix"), deck())
    alpha.record(calls)
    (block,) = (
        each for each in blocks_of("docs/settle/ported-numbers.md") if each.section == "Which number a deck rates"
    )
    alpha.command(*block.commands.replace("beta", "gamma").split()[1:])
    assert (alpha.owed("gamma"), alpha.questions()) == (amount(calls, "lrn"), [])


def test_a_later_deck_or_answer_adjusts_a_period_that_was_closed_anyway(alpha, tmp_path):
    calls = make_calls(12)
    alpha.add_partners(deck(), deck())
    alpha.record(calls)
    (obstacle,) = alpha.statement("beta")["obstacles"]
    alpha.close("beta", missing=int(obstacle["value"]))
    alpha.request("POST", "/v1/partners/beta/rate-by", {"rate_by": "lrn"})
    alpha.upload_rates("gamma", their_prices=deck("LRN"))
    assert (alpha.owed("beta"), alpha.owed("gamma"), alpha.questions()) == (*[amount(calls, "lrn")] * 2, [])

    alpha.close("gamma")
    alpha.command("statement", "export", "gamma", DAY, tmp_path / "gamma.zip")
    result = CliRunner().invoke(verify.app, ["statement", str(tmp_path / "gamma.zip")])
    assert result.exit_code == 0, result.output
    assert "not recomputed" not in result.output


def test_nothing_is_asked_if_both_numbers_have_the_same_price(alpha):
    alpha.add_partners(deck(), deck())
    alpha.record([Call(0, CALLERS[0], "7127750142", "7127751000", 5)])
    assert alpha.questions() == []
    alpha.close("gamma")


def test_an_account_by_lrn_is_in_doubt_until_a_call_has_one(alpha):
    alpha.add_partners(deck(), deck("LRN"))
    alpha.record([Call(0, CALLERS[0], DIALLED[0], "", 5)])
    assert [(gap["kind"], gap["calls"]) for gap in alpha.statement("gamma")["gaps"]] == [("lrn", 1)]
    assert alpha.statement("beta")["gaps"] == []
    alpha.record([Call(1, CALLERS[0], DIALLED[0], LRNS[0], 5)])
    assert alpha.statement("gamma")["gaps"] == []


def test_a_call_that_returns_to_its_partner_has_a_number_for_each_side(alpha):
    alpha.add_partners(deck(), deck())
    alpha.upload_rates("beta", their_prices=deck(), first_day=str(DAY))
    back = {"partner": "beta", "direction": "outgoing", "address": ["198.51.100.3"], "number_format": "international"}
    alpha.request("PUT", "/v1/declared-trunks/back", back)
    received, sent = Call(0, CALLERS[1], DIALLED[0], "", 5), Call(0, CALLERS[1], DIALLED[1], "", 5)
    alpha.post_cdrs([received.cdr() | {"dst_ip": "198.51.100.3", "ruri": f"sip:1{sent.dialled}@198.51.100.3"}])
    assert alpha.owed("beta") == amount([sent], "number") - amount([received], "number") > 0


def test_each_side_of_an_exported_call_has_its_own_numbers(alpha):
    choose, received = Random(1).choice, make_calls(20)
    sent = [call._replace(caller=choose(CALLERS), dialled=choose(DIALLED)) for call in received]
    header = "Call ID,Connect Time,Duration (sec),Orig IP,Term IP,Ingress ANI,Ingress DNIS,Egress ANI,Egress DNIS,LRN"
    rows = [
        f"call-{one.serial:08}@example,{datetime.fromtimestamp(one.end_s, UTC):%F %T},{60 * one.minutes},{CUSTOMER},"
        f"{SUPPLIER},{one.caller},{one.dialled},1{other.caller},77001{other.dialled},{one.lrn}"
        for one, other in zip(received, sent, strict=True)
    ]
    alpha.add_partners(deck("LRN"), deck("LRN"))
    report = alpha.import_file("\n".join([header, *rows]), choices={"timezone": "UTC", "country": "1"})
    assert report["is_imported"], report
    # The LRN was looked up for the number that was sent.
    sold = [
        one if one.dialled == other.dialled else one._replace(lrn="") for one, other in zip(received, sent, strict=True)
    ]
    assert (alpha.owed("beta"), alpha.owed("gamma")) == (amount(sold, "lrn"), amount(sent, "lrn"))


def test_an_erased_lrn_is_gone_and_its_calls_keep_their_prices(alpha):
    calls = [Call(serial, CALLERS[serial % 2], DIALLED[serial % 3], LRNS[0], 2) for serial in range(6)]
    alpha.add_partners(deck(), deck("LRN"))
    alpha.record(calls)
    for number in (CALLERS[0], DIALLED[1], LRNS[0]):
        alpha.command("erase", f"+1{number}", "--reason", "request")
    alpha.upload_rates("gamma", their_prices=deck("LRN"))
    alpha.request("POST", "/v1/partners/beta/rate-by", {"rate_by": "lrn"})
    assert (alpha.owed("beta"), alpha.owed("gamma")) == (amount(calls, "lrn"),) * 2
    alpha.stop()
    files = [file for file in alpha.carrier.path.rglob("*") if file.is_file()]
    assert [file for file in files if LRNS[0].encode() in file.read_bytes()] == []


def test_a_call_whose_lrn_is_unknown_gets_no_price_by_its_dialled_number(alpha):
    erased, kept = Call(0, CALLERS[0], DIALLED[0], LRNS[0], 2), Call(1, CALLERS[1], DIALLED[0], LRNS[0], 3)
    alpha.add_partners(deck(), deck("LRN"))
    alpha.post_cdrs([Call(2, CALLERS[1], DIALLED[0], "", 4).cdr() | {"lrn": "712775"}])
    alpha.record([erased, kept])
    alpha.command("erase", f"+1{erased.caller}", "--reason", "request")
    alpha.rebuild()
    assert alpha.owed("gamma") == amount([erased, kept], "lrn")
    for file in alpha.carrier.own_chain.settlement.rglob("erased-calls-*"):
        file.write_bytes(b"damaged")
    alpha.rebuild()
    assert alpha.owed("gamma") == amount([kept], "lrn")
    assert [(each["code"], each["value"]) for each in alpha.statement("gamma")["obstacles"]] == [("unpriced", "2")]


@pytest.mark.parametrize(("prefix_column", "rate_by"), [("LRN", "lrn"), ("Prefix", "number")])
def test_the_check_of_a_suppliers_file_agrees_with_the_account(alpha, prefix_column, rate_by):
    calls = make_calls(12)
    alpha.add_partners(deck(), deck(prefix_column))
    if rate_by == "number":
        alpha.request("POST", "/v1/partners/gamma/rate-by", {"rate_by": rate_by})
    alpha.record(calls)
    rows = [
        f"{datetime.fromtimestamp(call.end_s - 60 * call.minutes, UTC):%FT%TZ},{60 * call.minutes},"
        f"+1{call.caller},+1{call.dialled},{call.lrn}"
        for call in calls
    ]
    file = as_upload("\n".join(["Answer time,Duration (sec),Caller,Called,LRN", *rows]), "calls.csv")
    result = alpha.request("POST", "/v1/chains/gamma-own/invoice-checks", {"partner": "gamma", "file": file})
    assert result["outcome"]["findings"]["questions"] == []
    amounts = {Decimal(result["check"][name]) for name in ("amount_ours", "amount_theirs")}
    assert amounts == {alpha.owed("gamma")} == {amount(calls, rate_by)}


def test_carriers_on_a_private_chain_agree_although_only_one_has_the_lrn(tmp_path, monkeypatch):
    rates = "Prefix,Rate (EUR),Increment\n1712255,0.06,1/1\n1712775,0.60,1/1\n"
    with virtual_machine(), TwoServices(tmp_path, monkeypatch) as two:
        for one in two.both:
            one.set_trunks([{"field": "address", "value": SUPPLIER}])
        with pytest.raises(RefusedError, match="rating by LRN"):
            two.agree(f"LRN {rates}")
        two.agree(rates, first_day=str(DAY))
        call = billing_model.Call("ported", "alpha", NOON_S, 100, f"1{DIALLED[0]}")
        two.alpha.send([two.alpha.cdr(call, SUPPLIER, ruri=f"sip:+{call.called};npdi;rn=+1{LRNS[0]}@{SUPPLIER}")])
        two.beta.send([two.beta.cdr(call, SUPPLIER)])
        for one in two.both:
            until_equal(one.total, 10)
        assert two.settle(two.alpha, DAY) == 10

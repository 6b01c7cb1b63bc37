"""Each closed statement reaches its own partner once, through a real SMTP server, whatever is refused or restarted."""

import io

import pdfplumber
import pytest
from msgspec.structs import replace

from tests.integration.legs.kit import REAL_DAY, deck, make_calls, upload
from tests.integration.service.mail_kit import FINANCE, SmtpServer
from tests.integration.service.whole_way_kit import RefusedError, Service, speed_up, until, until_equal

ADDRESSES = {"one": "192.0.2.1", "two": "192.0.2.2", "three": "192.0.2.3", "four": "192.0.2.4"}
SHEET = """Partner,Currency,Billing cycle,Addresses,E-mail,Postal address
one,EUR,day,192.0.2.1,a@one.example; b@one.example,"One Ltd
1 High Street"
two,EUR,day,192.0.2.2,misspelt@two.example,
three,EUR,day,192.0.2.3,,
four,EUR,day,192.0.2.4,a@four.example,
"""
DAYS = {"first_day": str(REAL_DAY), "last_day": str(REAL_DAY)}


@pytest.fixture
def smtp(tmp_path):
    with SmtpServer(tmp_path) as server:
        yield server


@pytest.fixture
def alpha(tmp_path, monkeypatch, smtp):
    """The statements of all partners but four are closed."""
    speed_up(monkeypatch)
    service = Service(tmp_path, "alpha")
    service.carrier.settings = replace(service.carrier.settings, mail=smtp.settings)
    service.start()
    try:
        service.request("POST", "/v1/partner-sheets", {"file": upload(SHEET)})
        for cents, partner in enumerate(ADDRESSES, 1):
            rates = {"prices": deck({"44": 100 * cents}), "first_day": str(REAL_DAY)}
            service.request("POST", f"/v1/partners/{partner}/rates", rates)
        calls = zip(make_calls(len(ADDRESSES), REAL_DAY), ADDRESSES.values(), strict=True)
        service.request("PUT", "/v1/one-sided-calls", {"one_sided_calls": "own"})
        service.send([call._replace(talk_s=60).cdr() | {"src_ip": address, "dst_ip": ""} for call, address in calls])
        until_equal(service.outcomes, {"in_account": (4, 240)})
        for partner in ("one", "two", "three"):
            closing = {"partner": partner, "period": str(REAL_DAY), "step": "send"}
            until(lambda: service.request("POST", f"/chains/{partner}-own/v1/settlement/balances", closing))  # noqa: B023
        yield service
    finally:
        service.stop()


def states(alpha, *, is_preview=True):
    listed = alpha.request("POST", "/v1/statement-mails", DAYS | {"is_preview": is_preview})
    return {each["partner"]: each["state"] for each in listed["statements"]}


def statements_in(smtp):
    """Return the recipients and the PDF's text of each statement."""
    found = []
    for recipients, mail in smtp.received:
        for attachment in mail.iter_attachments():
            with pdfplumber.open(io.BytesIO(attachment.get_content())) as document:
                found.append((sorted(recipients), document.pages[0].extract_text()))
    return found


def test_each_partner_gets_its_own_statement_once(alpha, smtp):
    alpha.request("PUT", "/v1/contacts/alpha", {"postal_address": "Alpha GmbH\nIBAN AT00", "email": FINANCE})
    with pytest.raises(RefusedError, match="invalid e-mail address"):
        alpha.request("PUT", "/v1/contacts/three", {"email": "a@three.example\r\nBcc: <x@elsewhere.example>"})
    until_equal(lambda: states(alpha), {"one": "ready", "two": "ready", "three": "no_address", "four": "open"})
    assert statements_in(smtp) == []
    fee = {"kind": "fee", "partner": "four", "amount": "150", "reference": "Rental", "creditor": "us"}
    alpha.request("POST", "/v1/books/entries", fee | {"period": str(REAL_DAY), "date": str(REAL_DAY)})
    (draft,) = alpha.request("POST", "/v1/statement-mails", DAYS | {"is_preview": True, "partner": "four"})[
        "statements"
    ]
    assert [payment["amount"] for payment in draft["payments"]] == ["154.00"]

    smtp.refused.add("misspelt@two.example")
    smtp.deferred.add("b@oen.example")
    one = {"postal_address": "One Ltd\n1 High Street", "email": "a@one.example, b@oen.example"}
    alpha.request("PUT", "/v1/contacts/one", one)
    alpha.request("POST", "/v1/partners/one/settings", {"title": "One Telecom"})
    states(alpha, is_preview=False)
    only_one = DAYS | {"is_preview": True, "partner": "one"}
    until(lambda: "450" in alpha.request("POST", "/v1/statement-mails", only_one)["statements"][0]["problem"])
    assert states(alpha)["one"] == "waiting"
    alpha.request("PUT", "/v1/contacts/one", one | {"email": "a@one.example, b@one.example"})
    (row,) = alpha.request("POST", "/v1/statement-mails", only_one)["statements"]
    assert (row["state"], row["title"], row["number"]) == ("ready", "One Telecom", "one-0001")
    alpha.request("POST", "/v1/statement-mails", only_one | {"is_preview": False})
    until_equal(lambda: states(alpha), {"one": "sent", "two": "refused", "three": "no_address", "four": "open"})
    alpha.request("PUT", "/v1/contacts/two", {"email": "a@two.example"})
    alpha.request("POST", "/v1/partner-sheets", {"file": upload("Partner,E-mail\nthree,a@three.example\n")})
    states(alpha, is_preview=False)
    all_sent = dict.fromkeys(ADDRESSES, "sent") | {"four": "open"}
    until_equal(lambda: states(alpha), all_sent)
    assert [task for task in alpha.request("GET", "/v1/chains")["tasks"] if task["kind"] == "mail"] == []
    alpha.stop()
    # The outbox forgets old messages.
    alpha.carrier.outbox.unlink()
    alpha.start()
    until_equal(lambda: states(alpha, is_preview=False), all_sent)

    assert smtp.subjects("b@one.example") == [f"Statement one-0001 from Alpha GmbH, {REAL_DAY} to {REAL_DAY}"]
    sent = statements_in(smtp)
    amounts = {"a@one.example": [1], "b@one.example": [1], "a@two.example": [2], "a@three.example": [3]}
    for address, expected in (amounts | {FINANCE: [1, 2, 3]}).items():
        texts = [text for recipients, text in sent if address in recipients]
        assert sorted(euros for text in texts for euros in range(1, 5) if f"{euros}.00 EUR" in text) == expected
    assert all("IBAN AT00" in text and ("High Street" in text) == ("1.00 EUR" in text) for _, text in sent)

"""The routes for agreements and balances answer for an own account, whose journal has neither."""

import json
from contextlib import closing

import msgspec
import pytest

from ledgerd.carrier.service.account_api import page_requests as requests
from ledgerd.carrier.service.account_api.page_requests import WebPageRequest
from ledgerd.carrier.service.account_api.page_service import PageService
from tests.ledgerd.carrier.settlement.accounts_kit import InBooks
from tests.ledgerd.carrier.settlement.carriers_kit import at

CLAIM = requests.ClaimRequest("beta", "2027-01-02", "shortfall", amount="1.00")
DECK = requests.Upload("rates.csv", b"prefix,rate\n44,0.02\n")
STEPS_WITH_THE_PARTNER = [
    WebPageRequest("open", claim=CLAIM),
    WebPageRequest("claim", claim=CLAIM),
    WebPageRequest("answer", dispute_id="ab", step=requests.DisputeStepRequest("accept")),
    WebPageRequest("dispute-calls", dispute_id="ab"),
    WebPageRequest("file", dispute_id="ab", file="evidence"),
    WebPageRequest("state", balance=requests.BalanceRequest("beta", "2027-01-02", "agree")),
    WebPageRequest("note", note=requests.NoteRequest("beta", "2027-01-01", "credit", "1.00", "goodwill")),
    WebPageRequest("note-step", "beta", subject="ab", note_step=requests.NoteStepRequest("accept")),
    WebPageRequest("send-rates", rates=requests.RateNoticeRequest("beta", DECK)),
    WebPageRequest("propose", offer=requests.OfferRequest("beta", DECK)),
    WebPageRequest("offer-step", "beta", subject="ab", offer_step=requests.OfferStepRequest("end")),
    WebPageRequest("mailbox", mailbox=requests.MailboxRequest()),
]


@pytest.mark.slow
def test_terms_appear_as_an_agreement_and_a_closing_as_an_agreed_balance(tmp_path):
    with closing(InBooks(tmp_path)) as account:
        account.chain.now_ms = at(4)
        account.call("a", at(1), 100)
        account.call("b", at(2), 5)
        account.bill(1)
        alpha = account.alpha
        pages = PageService(alpha.tables, alpha.client, alpha.folder)

        def read(view, **fields):
            return json.loads(bytes(pages.answer(WebPageRequest(view, "beta", **fields)).document))

        (partner,) = read("agreements")["partners"]
        assert (partner["agreement"]["first_day"], partner["has_mailbox"]) == ("2026-12-31", False)
        offer = read("offer", subject=partner["agreement"]["id"])
        assert (offer["offer"]["state"], offer["problem"], offer["terms"]["cycle"]) == ("agreed", "", "month")
        assert [(deck["charged_by"], deck["count"]) for deck in offer["decks"]] == [("alpha", 1), ("beta", 1)]
        (balance,) = read("balances")
        assert (balance["period"], balance["is_agreed"], balance["agreed"]["amount"]) == ("2027-01-01", True, "1.00")
        assert (read("session")["steps"], read("disputes")["disputes"], read("rates")["notices"]) == ([], [], [])

        for request in STEPS_WITH_THE_PARTNER:
            assert "is billed from your own records" in pages.answer(request).fault.what, request.view
        journal = alpha.client.journal_of("beta")
        stored = [msgspec.msgpack.decode(journal.read_file(path.name)) for path in sorted(journal.path.glob("0*"))]
        assert [step.keys() & {"terms", "closing", "messages", "closed"} for step in stored] == [{"terms"}, {"closing"}]

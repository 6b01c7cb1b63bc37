"""Routes for settlement with partners."""

from typing import Any, Final, Literal

from ledgerd.base.http.routes import Content, Handler, Parameter, Route, between, file_response, text
from ledgerd.base.schemas.types import Id, JsonObject, MemberName, choices, matching
from ledgerd.carrier.billing.postings.views import CorrectionView, NoteView, ReroutingView, StatementReview
from ledgerd.carrier.billing.sums.overview import ORDERS, PAGE_CALLS
from ledgerd.carrier.service.account_api import page_requests, page_responses
from ledgerd.carrier.service.account_api.api import endpoints
from ledgerd.carrier.service.account_api.call_rates import CallRates
from ledgerd.carrier.service.account_api.page_agreements import Agreements
from ledgerd.carrier.service.account_api.stated_balances import StatedBalance
from ledgerd.carrier.settlement.agreements.rates import NoticeDetails
from ledgerd.carrier.settlement.agreements.views import OfferDetails
from ledgerd.carrier.settlement.disputes.claim_check import ClaimPreview
from ledgerd.carrier.settlement.disputes.disputes import Dispute
from ledgerd.cdr.trunks.trunk_lists import PartnerTrunks, TrunkList
from ledgerd.node.api.parameters import INDEX, TX_ID
from ledgerd.records.vault.call_destinations import CallParties

_PERIODS: Final = (
    "A month (`2027-01`), day (`2027-01-04`), ISO week (`2027-W02`), half month (`2027-01-H1`) or range of days "
    "(`2027-01-05..2027-01-31`)."
)
_PERIOD: Final = Parameter("period", str, _PERIODS, is_required=True, example="2027-01")
_PARTNER: Final = Parameter("partner", str, "The partner's member name.", is_required=True, example="beta")
_PARTNER_FILTER: Final = Parameter("partner", str, "Only results for this partner.")
_DIRECTION: Final = Parameter("direction", Literal["incoming", "outgoing"], "Only calls in this direction.")
_DESTINATION: Final = Parameter("destination", str, "Only calls to this destination.")
_DRAFT: Final = Parameter(
    "draft", bool, "Return a new draft of your statement, even if a statement already exists.", default=False
)
_IN_ORDER: Final = Parameter(
    "in_order",
    bool,
    "Leave a draft's adjustments and late fees to an earlier period that is still open. The draft then has the "
    "obstacle `order`, and cannot be signed.",
    default=False,
)
_STATEMENT: Final = (_PARTNER, _PERIOD, _DRAFT, _IN_ORDER)
_ADDRESSES: Final = (
    Parameter("ours", str, "Your name, address and bank account, one line each. Defaults to your member name."),
    Parameter("theirs", str, "The partner's name, address and bank account."),
)
_DISPUTE_ID: Final = Parameter("dispute_id", Id, "The dispute id.")
_OFFER: Final = (_PARTNER, Parameter("offer_id", Id, "The offer id."))
_WAIT_S: Final = int(page_requests.SIGNING_WAIT_S)
_WAIT: Final = Parameter(
    "wait", between(0, _WAIT_S), "Seconds to wait for the change to become final.", default=_WAIT_S
)
_PENDING: Final = Content(page_responses.Task, "The change is not final yet; poll `/v1/settlement/tasks/{task_id}`.")
_DIFFERENCES: Final = (
    _PARTNER_FILTER,
    Parameter("trunk", str, "Only calls on this trunk."),
    _DESTINATION,
    Parameter(
        "reason",
        str,
        "Only calls with this reason: the `why` field, or `outcome` if `why` is null. "
        "`tolerated` and `clock` select matched calls whose prices differ.",
    ),
    _DIRECTION,
    Parameter(
        "order",
        text(choices(*ORDERS, *(f"-{order}" for order in ORDERS))),
        "Sort order of the calls. A leading hyphen reverses it.",
        default=endpoints.LATEST,
    ),
    Parameter(
        "after",
        text(matching("^[0-9a-f]{64}/[0-9]{1,4}$")),
        "Pagination cursor: `TXID/INDEX` of either record of the last call on the previous page.",
    ),
    Parameter("limit", between(1, endpoints.DIFFERENCES_MAX), "Maximum number of calls.", default=PAGE_CALLS),
)
_EXAMPLE: Final = {"partner": "beta", "period": "2027-01"}
_EXAMPLE_DECK: Final = {"name": "rates.csv", "data": "cHJlZml4LHJhdGUKNDQsMC4wMTAwCg=="}


def _get(
    path: str, handler: Handler, operation_id: str, summary: str, response: Any, *parameters: Parameter, **options: Any
) -> Route:
    """Return a route that reads from the settlement service. response: the type of its JSON, or all its responses."""
    responses = response if isinstance(response, dict) else {200: Content(response)}
    options = {"roles": [endpoints.READING_ROLE], "errors": [404, 409, 503], "responses": responses, **options}
    return Route("GET", f"/v1/settlement{path}", handler, operation_id, summary, parameters=parameters, **options)


def _post(
    path: str, handler: Handler, operation_id: str, summary: str, response: Any, *parameters: Parameter, body: Content
) -> Route:
    """Return a route that signs a change, and responds when the change is final."""
    return Route(
        "POST",
        f"/v1/settlement{path}",
        handler,
        operation_id,
        summary,
        parameters=[*parameters, _WAIT],
        body=body,
        responses={200: Content(response), 202: _PENDING},
        roles=[endpoints.DISPUTING_ROLE],
        errors=[404, 409, 503],
    )


_TaskResult = Dispute | StatedBalance | NoticeDetails | NoteView | list[CorrectionView] | OfferDetails | Agreements

ROUTES: Final = (
    _get(
        "",
        endpoints.get_overview,
        "getSettlement",
        "Get the balances and differences for a period",
        page_responses.Overview,
        Parameter("period", str, f"{_PERIODS} `latest` is the latest month with calls. Defaults to today (UTC)."),
        Parameter("closed", bool, "Include what closed periods have billed, and their adjustments.", default=False),
        *_DIFFERENCES,
    ),
    _get(
        "/differences",
        endpoints.get_differences,
        "getSettlementDifferences",
        "List the calls that differ",
        page_responses.Differences,
        Parameter("period", str, f"{_PERIODS} Defaults to today (UTC)."),
        *_DIFFERENCES,
    ),
    _get(
        "/session",
        endpoints.get_session,
        "getSettlementSession",
        "Get the token's name and roles",
        page_responses.Session,
    ),
    _get(
        "/accounts",
        endpoints.get_accounts,
        "getAccounts",
        "Get the running account with each partner",
        page_responses.Accounts,
        _PARTNER_FILTER,
    ),
    _get(
        "/statements",
        endpoints.get_statements,
        "findStatements",
        "Find statements by digest",
        page_responses.FoundStatements,
        Parameter("digest", str, "A digest prefix of 4 to 64 hex digits.", is_required=True, example="9f86d081"),
    ),
    _get(
        "/statements/{partner}/{period}",
        endpoints.get_statement,
        "getStatement",
        "Review a statement",
        StatementReview,
        *_STATEMENT,
    ),
    _get(
        "/statements/{partner}/{period}/pdf",
        endpoints.get_statement_pdf,
        "getStatementPdf",
        "Download a statement as PDF",
        file_response(endpoints.PDF, "The statement."),
        *_STATEMENT,
        *_ADDRESSES,
    ),
    _get(
        "/statements/{partner}/{period}/calls",
        endpoints.get_statement_calls,
        "getStatementCalls",
        "Download the calls in a statement as CSV",
        file_response("text/csv", "One row per call."),
        *_STATEMENT,
        allows_head=False,
    ),
    _get(
        "/statements/{partner}/{period}/proof",
        endpoints.get_statement_proof,
        "getStatementProof",
        "Download a statement based on your records alone, with its calls and proof",
        file_response("application/zip", "See docs/settle/own-statements.md."),
        *_STATEMENT,
        *_ADDRESSES,
        allows_head=False,
    ),
    _get(
        "/statements/{partner}/{period}/cdrs",
        endpoints.get_statement_cdrs,
        "getStatementCdrs",
        "Download the calls of a statement with their telephone numbers",
        file_response("text/csv", "One row per call; by default, the incoming calls. Each download is logged."),
        *_STATEMENT,
        _DIRECTION,
        roles=[endpoints.READING_ROLE, endpoints.PRIVATE_ROLE],
        allows_head=False,
    ),
    _get(
        "/statement-verifier",
        endpoints.get_statement_verifier,
        "getStatementVerifier",
        "Download the page that verifies statements offline",
        file_response("text/html", "A self-contained page."),
    ),
    _get(
        "/unpriced",
        endpoints.get_unpriced,
        "getUnpricedCalls",
        "List unpriced calls by month and prefix",
        page_responses.UnpricedGroups,
        _PARTNER_FILTER,
    ),
    _get(
        "/transit",
        endpoints.get_transit,
        "getTransit",
        "Get the margin on transit calls",
        page_responses.Transit,
        Parameter("period", str, f"{_PERIODS} Defaults to the latest month with calls."),
    ),
    _get("/agreements", endpoints.get_agreements, "getAgreements", "List agreements and offers", Agreements),
    _post(
        "/agreements",
        endpoints.post_offer,
        "proposeAgreement",
        "Propose an agreement, or preview the offer",
        OfferDetails,
        body=Content(page_requests.OfferRequest, example={"partner": "beta", "prices": _EXAMPLE_DECK}),
    ),
    _get(
        "/agreements/{partner}/{offer_id}",
        endpoints.get_offer,
        "getOffer",
        "Get the terms and rate decks of an offer",
        OfferDetails,
        *_OFFER,
    ),
    _post(
        "/agreements/{partner}/{offer_id}",
        endpoints.post_offer_step,
        "answerOffer",
        "Accept or decline an offer, or end an agreement",
        OfferDetails,
        *_OFFER,
        body=Content(page_requests.OfferStepRequest, example={"step": "accept"}),
    ),
    _get(
        "/agreements/{partner}/{offer_id}/rates/{member_id}",
        endpoints.get_offer_deck,
        "getOfferRates",
        "Download a rate deck from an offer as CSV",
        file_response("text/csv", "The rate deck."),
        *_OFFER,
        Parameter("member_id", MemberName, "The member that charges these rates."),
        Parameter("product", str, "The product, if it is not the default one."),
    ),
    _post(
        "/mailbox",
        endpoints.post_mailbox,
        "openMailbox",
        "Enable offers from partners",
        Agreements,
        body=Content(page_requests.MailboxRequest, example={}),
    ),
    Route(
        "POST",
        "/v1/settlement/signatures",
        endpoints.post_signature,
        "exchangeSignature",
        "Sign with a client-side governance key",
        (
            "Poll this route while a request with `browser_key` is in progress. Sign each `message` with "
            "ECDSA and SHA-256 (`r || s`, low s), and send the signature with the next poll."
        ),
        body=Content(page_requests.SignatureRequest, example={"session": "9f86d081884c7d659a2feaa0c55ad015"}),
        responses={200: Content(page_responses.MessageToSign)},
        roles=[endpoints.DISPUTING_ROLE],
        errors=[409, 503],
    ),
    _get("/trunks", endpoints.get_trunks, "getTrunks", "List assigned and recently seen trunks", TrunkList),
    Route(
        "PUT",
        "/v1/settlement/trunks/{partner}",
        endpoints.put_trunks,
        "assignTrunks",
        "Replace the trunks of a partner",
        parameters=[_PARTNER],
        body=Content(PartnerTrunks, example={"trunks": [{"field": "address", "value": "203.0.113.7"}]}),
        responses={200: Content(TrunkList)},
        roles=[endpoints.DISPUTING_ROLE],
        errors=[409, 503],
    ),
    _get(
        "/rates",
        endpoints.get_rate_notices,
        "getRateNotices",
        "List rate notices, sent and received",
        page_responses.RateNotices,
    ),
    _post(
        "/rates",
        endpoints.post_rate_notice,
        "sendRateNotice",
        "Send or preview a rate notice",
        NoticeDetails,
        body=Content(page_requests.RateNoticeRequest, example={"partner": "beta", "file": _EXAMPLE_DECK}),
    ),
    _get(
        "/rates/{notice_id}",
        endpoints.get_rate_notice,
        "getRateNotice",
        "Get the changes in a rate notice",
        NoticeDetails,
        Parameter("notice_id", Id, "The rate notice id."),
    ),
    _post(
        "/corrections",
        endpoints.post_corrections,
        "sendCorrections",
        "Withdraw, correct or shift your own records",
        list[CorrectionView],
        body=Content(
            page_requests.CorrectionRequest,
            example={**_EXAMPLE, "kind": "withdraw", "reason": "Test call", "changes": [{"record": f"{'9f' * 32}/0"}]},
        ),
    ),
    _post(
        "/corrections/reroute",
        endpoints.post_rerouting,
        "rerouteCalls",
        "Apply the current trunks to earlier calls, or count them",
        ReroutingView,
        body=Content(page_requests.RerouteRequest, example={**_EXAMPLE, "reason": "Wrong trunk", "is_preview": True}),
    ),
    _get(
        "/corrections/{partner}/{correction_id}/calls",
        endpoints.get_correction_calls,
        "getCorrectedCalls",
        "List the calls in a correction",
        page_responses.CorrectedCalls,
        _PARTNER,
        Parameter("correction_id", Id, "The correction id."),
    ),
    _post(
        "/notes",
        endpoints.post_note,
        "proposeNote",
        "Propose a credit or debit note",
        NoteView,
        body=Content(
            page_requests.NoteRequest, example={**_EXAMPLE, "kind": "credit", "amount": "12.50", "words": "Outage"}
        ),
    ),
    _post(
        "/notes/{partner}/{note_id}",
        endpoints.post_note_step,
        "answerNote",
        "Accept, reject or withdraw a note",
        NoteView,
        _PARTNER,
        Parameter("note_id", Id, "The note id."),
        body=Content(page_requests.NoteStepRequest, example={"step": "accept", "amount": "12.50"}),
    ),
    _get(
        "/calls/{tx_id}/{index}",
        endpoints.get_call,
        "getSettledCall",
        "Compare the two records of a call",
        page_responses.SettledCall,
        TX_ID,
        INDEX,
    ),
    _get(
        "/calls/{tx_id}/{index}/parties",
        endpoints.get_call_parties,
        "getCallParties",
        "Get the numbers and Call-ID of a call",
        CallParties,
        TX_ID,
        INDEX,
        roles=[endpoints.READING_ROLE, endpoints.PRIVATE_ROLE],
    ),
    _get(
        "/calls/{tx_id}/{index}/rates",
        endpoints.get_call_rates,
        "getCallRates",
        "Get the rates that priced a call",
        CallRates,
        TX_ID,
        INDEX,
    ),
    _get(
        "/claim",
        endpoints.get_dispute_preview,
        "getClaim",
        "Preview the calls that a dispute would cover",
        ClaimPreview,
        _PARTNER,
        _PERIOD,
        Parameter(
            "reason", str, "One of the `reasons` in `/v1/settlement/disputes`.", is_required=True, example="duration"
        ),
        Parameter("outcome", str, "Only calls with this outcome."),
        Parameter("record", str, "List the call with this record first, as `TX_ID/INDEX`."),
        _DESTINATION,
        _DIRECTION,
    ),
    _get(
        "/disputes",
        endpoints.get_disputes,
        "getSettlementDisputes",
        "List disputes with partners",
        page_responses.Disputes,
    ),
    _post(
        "/disputes",
        endpoints.post_dispute,
        "openDispute",
        "Open a dispute",
        Dispute,
        body=Content(page_requests.ClaimRequest, example={**_EXAMPLE, "reason": "duration"}),
    ),
    _post(
        "/disputes/{dispute_id}",
        endpoints.post_dispute_step,
        "answerDispute",
        "Respond to a dispute, or withdraw it",
        Dispute,
        _DISPUTE_ID,
        body=Content(page_requests.DisputeStepRequest, example={"step": "counter", "amount": "12.50"}),
    ),
    _get(
        "/disputes/{dispute_id}/calls",
        endpoints.get_dispute_calls,
        "getDisputeCalls",
        "List the calls in a dispute",
        page_responses.DisputeCalls,
        _DISPUTE_ID,
    ),
    _get(
        "/disputes/{dispute_id}/evidence",
        endpoints.get_dispute_evidence,
        "getDisputeEvidence",
        "Download the evidence for a dispute",
        {
            200: Content(
                JsonObject, "The evidence file for the arbiter. It contains the link keys for the disputed days."
            )
        },
        _DISPUTE_ID,
        roles=[endpoints.DISPUTING_ROLE],
    ),
    _get(
        "/balances",
        endpoints.get_balances,
        "getBalances",
        "List sent and agreed statements",
        list[StatedBalance],
        _PARTNER_FILTER,
    ),
    _post(
        "/balances",
        endpoints.post_balance_step,
        "stateBalance",
        "Send a statement, or approve the partner's statement",
        StatedBalance,
        body=Content(page_requests.BalanceRequest, example={**_EXAMPLE, "step": "send"}),
    ),
    _get(
        "/balances/{partner}/{period}/pdf",
        endpoints.get_balance_pdf,
        "getBalancePage",
        "Download an agreed balance as PDF",
        file_response(endpoints.PDF, "The balance."),
        _PARTNER,
        _PERIOD,
        *_ADDRESSES,
    ),
    _get(
        "/workbook",
        endpoints.get_workbook,
        "getWorkbook",
        "Download a period's statement and differences as an Excel workbook",
        file_response(endpoints.WORKBOOK, "The workbook."),
        _PERIOD,
        _PARTNER_FILTER,
        _DRAFT,
        _IN_ORDER,
    ),
    _get(
        "/tasks/{task_id}",
        endpoints.get_task,
        "getSettlementTask",
        "Wait for a change to become final",
        {200: Content(_TaskResult, "The result of the original request."), 202: _PENDING},
        Parameter("task_id", str, "The task id from the 202 response.", example="9f86d081884c7d659a2feaa0c55ad015"),
        _WAIT,
    ),
)

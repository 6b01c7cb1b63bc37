"""The routes for who owes whom, payments and payment terms.

Source: docs/settle/books.md.
"""

from datetime import date
from typing import Annotated, Final

import msgspec
from aiohttp import web
from msgspec.structs import replace

from ledger.errors import FieldError
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.schemas.types import MemberName
from ledgerd.carrier.backoffice.payments.money import MoneyKeeper
from ledgerd.carrier.billing.books.adjustments import make_reversal
from ledgerd.carrier.billing.books.books import TERM_DAYS_MAX, CarrierBooks
from ledgerd.carrier.billing.books.payment_terms import list_due_changes, sparing_closed
from ledgerd.carrier.billing.books.payments import make_payment
from ledgerd.carrier.billing.books.positions import describe_payment, describe_periods, list_on_account, list_unstated
from ledgerd.carrier.billing.books.records import Entry, PaymentTerm, TermStart
from ledgerd.carrier.billing.books.requests import Author, PaymentRequest, ShortText
from ledgerd.carrier.billing.books.views import DueDateChange, MoneyOverview, PaymentEntry, PaymentList
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.carrier.service.own_chain import has_own_account
from ledgerd.rating.periods import EPOCH, format_period, parse_period_days

MONEY: Final = web.AppKey("money", MoneyKeeper)


class RecordedPayment(msgspec.Struct, frozen=True):
    """The result of recording a payment."""

    payment: PaymentEntry
    is_new: bool
    """False if the payment had already been recorded."""
    is_lookalike: bool = False
    """Another request has recorded the same details. If this is a second payment, repeat it with `another`."""


class ReversalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Why a payment or another entry is reversed."""

    reason: ShortText
    person: ShortText = ""
    """Who reverses it, if the token is shared."""
    returned_on: date | None = None
    """The day on which the bank returned the payment. Without it, the payment was entered by mistake."""


class TermsRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The payment terms with a partner, in both directions."""

    days: Annotated[int, msgspec.Meta(ge=0, le=TERM_DAYS_MAX)]
    """How many days after its last day, or after its closing, a period is due."""
    first_day: date | None = None
    """The terms apply to periods that end on or after this day. Closed periods keep their due dates."""
    person: ShortText = ""
    """Who sets the terms, if the token is shared."""
    counts_from: TermStart = "period_end"
    """`closing` is only for a partner without ledgerd."""
    closed_periods: list[str] = []
    """The closed or agreed periods whose due dates change too, e.g. `2027-01`."""
    due_dates: list[DueDateChange] = []
    """Only in the response: the closed periods whose due date has changed, and the unpaid ones that keep another."""


def add_money(app: web.Application) -> None:
    """Prepare an application for ``MONEY_ROUTES``."""
    app[MONEY] = keeper = MoneyKeeper(app[SERVICE])
    app.on_shutdown.append(keeper.close)


def author_of(token: str, person: str) -> Author:
    """Return who is entering something now, given the name of the token and of the person who uses it."""
    return Author(f"{person.strip()} ({token})" if person.strip() else token, now_ms())


def _known_partners(request: web.Request) -> list[str]:
    service = request.app[SERVICE]
    names = {*service.trunks.owners, *(name for chain in service.chain_facts() for name in chain.partners)}
    books = request.app[MONEY].books.read()
    names |= {period.partner for period in books.periods} | {entry.partner for entry in books.entries.values()}
    return sorted(names - {service.carrier.name})


async def get_money(request: web.Request) -> MoneyOverview:
    """Return who owes whom, and what needs action."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    return await request.app[MONEY].overview()


async def get_payments(request: web.Request) -> PaymentList:
    """Return the agreed and closed periods, and their payments."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    keeper = request.app[MONEY]
    partners = _known_partners(request)
    today = now_ms() // DAY_MS
    if partner := request.query.get("partner", ""):
        check_partner(request, partner)
    problems = await keeper.refresh()
    books = keeper.books.read()
    payments = sorted((each for each in books.entries.values() if each.kind == "payment"), key=lambda each: each.day)
    balances = keeper.balances(books, today)
    numbers = keeper.statement_numbers()
    by_period = {(each.partner, format_period(each.days)): numbers[each.digest] for each in books.periods_in_force}
    periods = describe_periods(books, (debt for debt in reversed(balances.debts) if partner in {"", debt.partner}))
    terms = {name: books.term(name, today) for name in partners if partner in {"", name}}
    return PaymentList(
        periods=[replace(each, statement=by_period.get((each.partner, each.period), "")) for each in periods],
        payments=[
            describe_payment(books, payment) for payment in reversed(payments) if partner in {"", payment.partner}
        ],
        term_days={name: term.days for name, term in terms.items()},
        term_starts={name: term.counts_from for name, term in terms.items()},
        problems=problems,
        on_account=[credit for credit in list_on_account(balances) if partner in {"", credit.partner}],
        unstated=[amount for amount in list_unstated(balances) if partner in {"", amount.partner}],
    )


def check_partner(request: web.Request, partner: str) -> None:
    """Raise NotFound unless the carrier has, or had, an account with a partner."""
    partners = _known_partners(request)
    # A partner that was just added is not on the running chain yet.
    if partner not in partners and not has_own_account(request.app[SERVICE].carrier, partner):
        raise NotFound("no such partner", where="partner", expected=" | ".join(partners), actual=partner)


async def post_payment(request: web.Request) -> RecordedPayment:
    """Record a payment."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    keeper = request.app[MONEY]
    asked = await read_json(request, PaymentRequest)
    await keeper.refresh()
    if not asked.period:
        check_partner(request, asked.partner)
    author = author_of(bearer.name, asked.person)
    currencies = keeper.currencies(asked.partner)
    open_periods = keeper.open_periods()
    with as_invalid_input():
        payment, is_new = keeper.books.enter(lambda books: make_payment(books, asked, author, currencies, open_periods))
    is_retry = asked.request_id == payment.request_id != ""
    return RecordedPayment(
        describe_payment(keeper.books.read(), payment), is_new, is_lookalike=not (is_new or is_retry)
    )


async def reverse_entry(request: web.Request, entry: Entry, asked: ReversalRequest, token: str) -> CarrierBooks:
    """Reverse an entry, and return the books."""
    author = author_of(token, asked.person)
    keeper = request.app[MONEY]
    # A closing that the books do not have yet comes before this reversal.
    await keeper.refresh()
    with as_invalid_input():
        keeper.books.append(lambda books: make_reversal(books, entry, asked.reason, author, asked.returned_on))
    return keeper.book_due_entries()


async def post_reversal(request: web.Request) -> PaymentEntry:
    """Reverse a payment."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    payment_id = request.match_info["payment_id"]
    payment = request.app[MONEY].books.read().entries.get(payment_id)
    if payment is None or payment.kind != "payment":
        raise NotFound("no such payment", where="payment_id", actual=payment_id)
    asked = await read_json(request, ReversalRequest)
    return describe_payment(await reverse_entry(request, payment, asked, bearer.name), payment)


async def post_terms(request: web.Request) -> TermsRequest:
    """Set the payment terms with a partner."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    partner = request.match_info["partner"]
    asked = await read_json(request, TermsRequest)
    check_partner(request, partner)
    if asked.counts_from == "closing" and not has_own_account(request.app[SERVICE].carrier, partner):
        raise FieldError("with a partner on a chain, payment days count from the end of a period", where="counts_from")
    first_day = ((asked.first_day or EPOCH) - EPOCH).days
    actor, time_ms = author_of(bearer.name, asked.person)
    term = PaymentTerm(
        partner=partner,
        days=asked.days,
        first_day=first_day,
        counts_from=asked.counts_from,
        actor=actor,
        time_ms=time_ms,
    )
    keeper = request.app[MONEY]
    # The books may lack the latest closing.
    await keeper.refresh()
    books = keeper.books.read()
    with as_invalid_input():
        term = sparing_closed(books, term, list(map(parse_period_days, asked.closed_periods)))
    keeper.books.append(lambda _: [term])
    debts = keeper.balances(books, time_ms // DAY_MS).debts
    unpaid = {format_period(debt.days) for debt in debts if debt.partner == partner and debt.outstanding}
    changes = list_due_changes(books, term, keeper.statement_numbers())
    return replace(asked, due_dates=[each for each in changes if each.is_changed or each.period in unpaid])


MONEY_ROUTES: Final = (
    Route("GET", "/v1/money", get_money, "getMoney", "Get who owes whom", roles=["settle-read"], errors=[503]),
    Route(
        "GET",
        "/v1/payments",
        get_payments,
        "getPayments",
        "List agreed periods with their due dates, and payments",
        parameters=[Parameter("partner", MemberName, "Defaults to all partners.")],
        roles=["settle-read"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/payments",
        post_payment,
        "postPayment",
        "Record a payment",
        body=Content(
            PaymentRequest, example={"partner": "beta", "period": "2027-01", "date": "2027-02-20", "reference": "TR-17"}
        ),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/payments/{payment_id}/reversal",
        post_reversal,
        "postPaymentReversal",
        "Reverse a payment",
        parameters=[Parameter("payment_id", str, "The payment's `id`.")],
        body=Content(ReversalRequest, example={"reason": "wrong period"}),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/payment-terms/{partner}",
        post_terms,
        "postPaymentTerms",
        "Set the payment terms with a partner",
        parameters=[Parameter("partner", MemberName, "The partner's name.")],
        body=Content(TermsRequest, example={"days": 15}),
        roles=["settle"],
        errors=[404, 503],
    ),
)

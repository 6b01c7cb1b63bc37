"""The routes for who owes whom, payments, payment terms and the journal.

Source: docs/settle/payments.md.
"""

from __future__ import annotations

import asyncio
from datetime import date
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import hdrs, web

from ledger.errors import FieldError
from ledger.texts import Setting, Text
from ledger.util.time_units import DAY_MS
from ledgerd.bookkeeping.books import TERM_DAYS_MAX, PaymentRequest, PaymentTerm, ShortText
from ledgerd.bookkeeping.journal import list_journal, render_csv, render_workbook
from ledgerd.bookkeeping.positions import describe_debt, describe_payment, list_debts
from ledgerd.bookkeeping.views import MoneyOverview, PaymentEntry, PaymentList
from ledgerd.carrier_service.json_requests import as_invalid_input, read_json
from ledgerd.carrier_service.money import MoneyKeeper
from ledgerd.carrier_service.service import SERVICE
from ledgerd.http.errors import NotFound, ServiceDown
from ledgerd.http.routes import Binary, Content, Parameter, Route
from ledgerd.rating.periods import EPOCH
from ledgerd.runtime.clock import now_ms
from ledgerd.schemas.types import MemberName

MONEY: Final = web.AppKey("money", MoneyKeeper)
_WORKBOOK: Final = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"


class RecordedPayment(msgspec.Struct, frozen=True):
    """The result of recording a payment."""

    payment: PaymentEntry
    is_new: bool
    """False if the payment had already been recorded."""


class ReversalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Why a payment is reversed."""

    reason: ShortText
    person: ShortText = ""
    """Who reverses the payment, if the token is shared."""


class TermsRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The payment terms with a partner, in both directions."""

    days: Annotated[int, msgspec.Meta(ge=0, le=TERM_DAYS_MAX)]
    """How many days after its last day a period is due."""
    first_day: date | None = None
    """The terms apply to periods that end on or after this day. Defaults to all periods."""
    person: ShortText = ""
    """Who sets the terms, if the token is shared."""


class _JournalQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    first_day: date
    last_day: date
    format: Literal["csv", "xlsx"] = "csv"
    allow_incomplete: bool = False


def add_money(app: web.Application) -> None:
    """Prepare an application for ``MONEY_ROUTES``."""
    app[MONEY] = keeper = MoneyKeeper(app[SERVICE])
    app.on_shutdown.append(keeper.close)


def _actor(token: str, person: str) -> str:
    return f"{person.strip()} ({token})" if person.strip() else token


def _known_partners(request: web.Request) -> list[str]:
    service = request.app[SERVICE]
    names = {*service.trunks.owners, *(name for chain in service.chain_facts() for name in chain.partners)}
    names |= {period.partner for period in request.app[MONEY].books.read().periods}
    return sorted(names - {service.carrier.name})


async def get_money(request: web.Request) -> MoneyOverview:
    """Return who owes whom, and what needs action."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    return await request.app[MONEY].overview()


async def get_payments(request: web.Request) -> PaymentList:
    """Return the agreed and closed periods, and their payments."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    keeper, partners, today = request.app[MONEY], _known_partners(request), now_ms() // DAY_MS
    if partner := request.query.get("partner", ""):
        _check_partner(partner, partners)
    problems, books = await keeper.refresh(), keeper.books.read()
    payments = sorted(books.payments, key=lambda payment: payment.day)
    return PaymentList(
        periods=[describe_debt(debt) for debt in reversed(list_debts(books, today)) if partner in {"", debt.partner}],
        payments=[describe_payment(payment) for payment in reversed(payments) if partner in {"", payment.partner}],
        term_days={name: books.term_days(name, today) for name in partners if partner in {"", name}},
        problems=problems,
    )


def _check_partner(partner: str, partners: list[str]) -> None:
    if partner not in partners:
        raise NotFound("no such partner", where="partner", expected=" | ".join(partners), actual=partner)


async def post_payment(request: web.Request) -> RecordedPayment:
    """Record a payment."""
    bearer, keeper = request.app[SERVICE].tokens.require(request, "settle"), request.app[MONEY]
    asked = await read_json(request, PaymentRequest)
    await keeper.refresh()
    with as_invalid_input():
        payment, is_new = keeper.books.record(asked, _actor(bearer.name, asked.person), now_ms())
    return RecordedPayment(describe_payment(payment), is_new)


async def post_reversal(request: web.Request) -> PaymentEntry:
    """Reverse a payment."""
    bearer, payment_id = request.app[SERVICE].tokens.require(request, "settle"), request.match_info["payment_id"]
    asked = await read_json(request, ReversalRequest)
    with as_invalid_input():
        payment = request.app[MONEY].books.reverse(
            payment_id, asked.reason, _actor(bearer.name, asked.person), now_ms()
        )
    if payment is None:
        raise NotFound("no such payment", where="payment_id", actual=payment_id)
    return describe_payment(payment)


async def post_terms(request: web.Request) -> TermsRequest:
    """Set the payment terms with a partner."""
    bearer, partner = request.app[SERVICE].tokens.require(request, "settle"), request.match_info["partner"]
    asked = await read_json(request, TermsRequest)
    _check_partner(partner, _known_partners(request))
    first_day, actor = ((asked.first_day or EPOCH) - EPOCH).days, _actor(bearer.name, asked.person)
    request.app[MONEY].books.set_term(PaymentTerm(partner, asked.days, first_day, actor, now_ms()))
    return asked


async def get_journal(request: web.Request) -> web.Response:
    """Return the journal of a range of days."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    try:
        query = msgspec.convert(dict(request.query), _JournalQuery, strict=False)
    except msgspec.ValidationError as error:
        raise FieldError(f"invalid request: {error}", where="query") from None
    if query.last_day < query.first_day:
        raise FieldError("the last day is before the first day", where=Setting("last_day"))
    keeper = request.app[MONEY]
    if (problems := await keeper.refresh()) and not query.allow_incomplete:
        hint = Text("Retry later, or set ", Setting("allow_incomplete"))
        raise ServiceDown(f"the journal may be incomplete: {problems[0].text}", where=problems[0].chain, hint=hint)
    rows = list_journal(keeper.books.read(), query.first_day, query.last_day)
    body = await asyncio.to_thread(render_csv if query.format == "csv" else render_workbook, rows)
    headers = {
        hdrs.CONTENT_TYPE: "text/csv; charset=utf-8" if query.format == "csv" else _WORKBOOK,
        hdrs.CONTENT_DISPOSITION: f'attachment; filename="journal-{query.first_day}-{query.last_day}.{query.format}"',
        hdrs.CACHE_CONTROL: "no-store",
    }
    return web.Response(body=body, headers=headers)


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
        errors=[503],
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
    Route(
        "GET",
        "/v1/journal",
        get_journal,
        "getJournal",
        "Download the journal for an accounting system",
        parameters=[
            Parameter("first_day", str, "The first day, in UTC.", is_required=True, example="2027-02-01"),
            Parameter("last_day", str, "The last day, included.", is_required=True, example="2027-02-28"),
            Parameter("format", Literal["csv", "xlsx"], "The file format.", default="csv"),
            Parameter("allow_incomplete", bool, "Export even if a chain cannot be read.", default=False),
        ],
        responses={200: Content(Binary, "See docs/settle/payments.md.", media_types=["text/csv", _WORKBOOK])},
        roles=["settle-read"],
        errors=[503],
    ),
)

"""The routes for the statement of account, and for entries other than payments.

Source: docs/settle/books.md.
"""

import asyncio
from datetime import date
from typing import Final, Literal

import msgspec
from aiohttp import web

from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import NotFound, ServiceDown
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.typed_numbers import mask_telephone_numbers
from ledgerd.base.schemas.types import MemberName
from ledgerd.base.tables.rendering import render_csv, render_workbook
from ledgerd.carrier.backoffice.payments.booked_checks import describe_invoice
from ledgerd.carrier.backoffice.payments.journal_routes import WORKBOOK, check_range, download
from ledgerd.carrier.backoffice.payments.money_routes import (
    MONEY,
    ReversalRequest,
    author_of,
    check_partner,
    reverse_entry,
)
from ledgerd.carrier.billing.books.account_statement import (
    INTERNAL_ROW,
    STATEMENT_COLUMNS,
    list_for_partner,
    make_statement,
    statement_rows,
)
from ledgerd.carrier.billing.books.adjustments import (
    booked_cost,
    make_adjustment,
    warn_of_duplicate,
    warn_of_number,
    warn_of_unbooked_invoice,
)
from ledgerd.carrier.billing.books.balances import compute_balances
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.invoices import accepted_invoices, warn_of_credit_notes
from ledgerd.carrier.billing.books.monthly_fees import end_fee, last_days, start_fee
from ledgerd.carrier.billing.books.movements import entry_movement, list_movements
from ledgerd.carrier.billing.books.records import Entry, MonthlyFee, masked_reference
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.billing.books.requests import EntryRequest, MonthlyFeeRequest, ShortText, choose_currency
from ledgerd.carrier.billing.books.views import HeldAmount, MonthlyFeeView, OwnFigure, StatementOfAccount
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input, read_query
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import EPOCH, Days, format_period, parse_period_days, period_of


class RecordedEntry(msgspec.Struct, frozen=True):
    """An entry that was made or reversed."""

    id: str
    partner: str
    description: str
    currency: str
    amount: str
    """How much the entry adds to what the partner owes; negative if it is in the partner's favour."""
    is_new: bool
    """False if this had already been done."""
    warning: str = ""
    """Set if another fee or note has the same amount."""
    warnings: list[str] = []
    """Set if the reference, or the reason for a reversal, appears to contain a telephone number."""


class MonthlyFees(msgspec.Struct, frozen=True):
    """All monthly fees with a partner."""

    monthly_fees: list[MonthlyFeeView]
    warnings: list[str] = []
    """Set if a new fee's reference appears to contain a telephone number."""


class FeeEndRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Ends a monthly fee."""

    last_month: str
    """The last month to charge. Any later months that were booked are reversed."""
    person: ShortText = ""
    """Who ends the fee, if the token is shared."""


class _Range(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    first_day: date = date.min
    last_day: date = date.max


class _ExportQuery(_Range, frozen=True):
    format: Literal["csv", "xlsx"] = "csv"
    internal: bool = False


class _FigureQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    period: str
    currency: str = ""


def _describe_entry(books: CarrierBooks, entry: Entry, typed: str, *, is_new: bool) -> RecordedEntry:
    """typed: the reference, or the reason of the reversal, as the request had it."""
    reversal = books.reversals.get(entry.id)
    typed = typed.strip()
    shown = mask_telephone_numbers(typed) if reversal else masked_reference(entry.kind, typed)
    return RecordedEntry(
        id=entry.id,
        partner=entry.partner,
        description=entry_movement(books, entry).text,
        currency=entry.currency,
        amount=format_money(entry.amount, entry.currency),
        is_new=is_new,
        warning=warn_of_duplicate(books, entry) if is_new else "",
        warnings=warn_of_number(typed, shown),
    )


def _list_fees(books: CarrierBooks, partner: str) -> list[MonthlyFeeView]:
    last_months = {fee_id: format_period(period_of(day, "month")) for fee_id, day in last_days(books).items()}
    return [
        MonthlyFeeView(
            id=fee.id,
            reference=fee.shown_reference,
            creditor=fee.creditor,
            amount=format_money(fee.face_amount, fee.currency),
            currency=fee.currency,
            first_month=format_period(period_of(fee.first_day, "month")),
            last_month=last_months.get(fee.id, ""),
            recorded_by=fee.actor,
        )
        for fee in books.records(MonthlyFee)
        if fee.partner == partner
    ]


def _describe_held(books: CarrierBooks, account: AccountKey, days: Days, amount: int) -> HeldAmount:
    numbers = [
        invoice.reference for invoice in accepted_invoices(books.entries_in_force, account, days) if invoice.held
    ]
    return HeldAmount(format_period(days), account.currency, format_money(amount, account.currency), numbers)


async def _read_statement(request: web.Request, query: _Range, *, is_for_partner: bool = False) -> StatementOfAccount:
    keeper = request.app[MONEY]
    partner = request.match_info["partner"]
    check_partner(request, partner)
    check_range(query.first_day, query.last_day)
    problems = await keeper.refresh()
    books = keeper.books.read()
    chains = request.app[SERVICE].chains
    unrelated = {name for name, runner in chains.items() if runner.partners and partner not in runner.partners}
    days = (query.first_day - EPOCH).days, (query.last_day - EPOCH).days
    numbers = keeper.statement_numbers()
    titles = (runner.listings[partner].title for runner in chains.values() if partner in runner.listings)
    movements = list(list_for_partner(books, partner, next(titles, ""))) if is_for_partner else list_movements(books)
    accounts = [AccountKey(partner, currency) for currency in keeper.currencies(partner)]
    return StatementOfAccount(
        partner=partner,
        currencies=[make_statement(books, movements, account, days, numbers) for account in accounts],
        held=[
            _describe_held(books, account, period, amount)
            for (account, period), amount in sorted(compute_balances(books, now_ms() // DAY_MS).held.items())
            if account.partner == partner
        ],
        monthly_fees=_list_fees(books, partner),
        problems=[problem for problem in problems if problem.chain not in unrelated],
        disputed_invoices=keeper.disputed_invoices(partner),
        open_periods=list(map(format_period, keeper.list_unclosed(partner))),
    )


async def get_statement(request: web.Request) -> StatementOfAccount:
    """Return the statement of account with a partner."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    return await _read_statement(request, read_query(request, _Range))


async def get_statement_file(request: web.Request) -> web.Response:
    """Return the statement of account as a file."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    query = read_query(request, _ExportQuery)
    statement = await _read_statement(request, query, is_for_partner=not query.internal)
    if problems := statement.problems:
        raise ServiceDown(f"the statement may be incomplete: {problems[0].text}", where=problems[0].chain)
    rows = [*([INTERNAL_ROW] if query.internal else []), *statement_rows(statement.currencies)]
    if query.format == "csv":
        body = render_csv(STATEMENT_COLUMNS, rows)
    else:
        body = await asyncio.to_thread(render_workbook, "Statement of account", STATEMENT_COLUMNS, rows)
    return download(body, f"account-{statement.partner}{'-internal' if query.internal else ''}", query.format)


async def get_own_figure(request: web.Request) -> OwnFigure:
    """Return what a supplier's invoice for a period would replace."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    keeper = request.app[MONEY]
    partner = request.match_info["partner"]
    query = read_query(request, _FigureQuery)
    check_partner(request, partner)
    await keeper.refresh()
    books = keeper.books.read()
    with as_invalid_input():
        account = AccountKey(partner, choose_currency(query.currency, keeper.currencies(partner)))
        days = parse_period_days(query.period)
        cost = booked_cost(books, account, days)
    calls, fees, total = (format_money(amount, account.currency) for amount in (cost.calls, cost.fees, sum(cost)))
    invoices = list(map(describe_invoice, accepted_invoices(books.entries_in_force, account, days)))
    return OwnFigure(account.currency, calls=calls, fees=fees, total=total, invoices=invoices)


async def post_entry(request: web.Request) -> RecordedEntry:
    """Make an entry."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    keeper = request.app[MONEY]
    asked = await read_json(request, EntryRequest)
    check_partner(request, asked.partner)
    await keeper.refresh()
    author = author_of(bearer.name, asked.person)
    currencies = keeper.currencies(asked.partner)
    open_periods = keeper.open_periods()
    with as_invalid_input():
        entry, is_new = keeper.books.enter(
            lambda books: make_adjustment(books, asked, author, currencies, open_periods)
        )
    recorded = _describe_entry(keeper.book_due_entries(), entry, asked.reference, is_new=is_new)
    warnings = warn_of_unbooked_invoice(entry, keeper.disputed_invoices(asked.partner))
    warnings += warn_of_credit_notes(keeper.books.read(), entry)
    return msgspec.structs.replace(recorded, warnings=[*recorded.warnings, *warnings])


async def post_entry_reversal(request: web.Request) -> RecordedEntry:
    """Reverse an entry of any kind."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    entry_id = request.match_info["entry_id"]
    before = request.app[MONEY].books.read()
    if (entry := before.entries.get(entry_id)) is None:
        raise NotFound("no such entry", where="entry_id", actual=entry_id)
    asked = await read_json(request, ReversalRequest)
    books = await reverse_entry(request, entry, asked, bearer.name)
    return _describe_entry(books, entry, asked.reason, is_new=entry_id not in before.reversals)


async def post_monthly_fee(request: web.Request) -> MonthlyFees:
    """Add a monthly fee."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    keeper = request.app[MONEY]
    asked = await read_json(request, MonthlyFeeRequest)
    check_partner(request, asked.partner)
    await keeper.refresh()
    author = author_of(bearer.name, asked.person)
    currencies = keeper.currencies(asked.partner)
    with as_invalid_input():
        keeper.books.append(lambda books: start_fee(books, asked, author, currencies))
    warnings = warn_of_number(asked.reference, mask_telephone_numbers(asked.reference))
    return MonthlyFees(_list_fees(keeper.book_due_entries(), asked.partner), warnings)


async def post_fee_end(request: web.Request) -> MonthlyFees:
    """End a monthly fee."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    file = request.app[MONEY].books
    asked = await read_json(request, FeeEndRequest)
    fee_id = request.match_info["fee_id"]
    fee = next((fee for fee in file.read().records(MonthlyFee) if fee.id == fee_id), None)
    if fee is None:
        raise NotFound("no such monthly fee", where="fee_id", actual=fee_id)
    with as_invalid_input():
        changed = file.append(lambda books: end_fee(books, fee, asked.last_month, author_of(bearer.name, asked.person)))
    return MonthlyFees(_list_fees(changed, fee.partner))


_STATEMENT_PARAMETERS: Final = (
    Parameter("partner", MemberName, "The partner's name."),
    Parameter("first_day", str, "Defaults to the first entry.", example="2027-01-01"),
    Parameter("last_day", str, "Included. Defaults to the last entry.", example="2027-03-31"),
)
_FEE_EXAMPLE: Final = {"partner": "beta", "amount": "25.00", "creditor": "us", "reference": "SIP trunk"}
BOOKS_ROUTES: Final = (
    Route(
        "GET",
        "/v1/books/accounts/{partner}",
        get_statement,
        "getStatementOfAccount",
        "Get the statement of account with a partner",
        parameters=_STATEMENT_PARAMETERS,
        roles=["settle-read"],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/books/accounts/{partner}/export",
        get_statement_file,
        "exportStatementOfAccount",
        "Download the statement of account with a partner",
        parameters=[
            *_STATEMENT_PARAMETERS,
            Parameter("format", Literal["csv", "xlsx"], "The file format.", default="csv"),
            Parameter("internal", bool, "Include your reasons and mistakes. Not for the partner.", default=False),
        ],
        responses={200: Content(Binary, "See docs/settle/books.md.", media_types=["text/csv", WORKBOOK])},
        roles=["settle-read"],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/books/accounts/{partner}/own-figure",
        get_own_figure,
        "getOwnFigure",
        "Get the calls and fees that a supplier's invoice would replace",
        parameters=[
            Parameter("partner", MemberName, "The partner's name."),
            Parameter("period", str, "It must consist of closed periods.", is_required=True, example="2027-01"),
            Parameter("currency", str, "Required if the account has several currencies."),
        ],
        roles=["settle-read"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/books/entries",
        post_entry,
        "postEntry",
        "Enter a note, fee, opening balance, write-off or supplier's invoice",
        body=Content(EntryRequest, example={"kind": "fee", "date": "2027-02-20", **_FEE_EXAMPLE}),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/books/entries/{entry_id}/reversal",
        post_entry_reversal,
        "postEntryReversal",
        "Reverse an entry",
        parameters=[Parameter("entry_id", str, "The entry's `id`.")],
        body=Content(ReversalRequest, example={"reason": "wrong partner"}),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/books/monthly-fees",
        post_monthly_fee,
        "postMonthlyFee",
        "Add a monthly fee",
        body=Content(MonthlyFeeRequest, example={"first_month": "2027-01", **_FEE_EXAMPLE}),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/books/monthly-fees/{fee_id}/end",
        post_fee_end,
        "postMonthlyFeeEnd",
        "End a monthly fee",
        parameters=[Parameter("fee_id", str, "The fee's `id`.")],
        body=Content(FeeEndRequest, example={"last_month": "2027-06"}),
        roles=["settle"],
        errors=[404, 503],
    ),
)

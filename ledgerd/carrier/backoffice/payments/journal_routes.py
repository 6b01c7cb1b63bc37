"""The routes that export the journal, and name its accounts.

Source: docs/settle/books.md.
"""

import asyncio
from collections.abc import Mapping
from datetime import date
from typing import Final, Literal

import msgspec
from aiohttp import hdrs, web

from ledger.errors import FieldError
from ledger.texts import Setting, Text
from ledgerd.base.http.errors import ServiceDown
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.base.schemas.types import MemberName
from ledgerd.base.tables.rendering import render_csv, render_workbook
from ledgerd.carrier.backoffice.payments.money_routes import MONEY, author_of, check_partner
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.double_entry import (
    Posting,
    account_names,
    check_account_names,
    list_postings,
    render_hledger,
)
from ledgerd.carrier.billing.books.journal import JournalRow, list_journal
from ledgerd.carrier.billing.books.records import AccountNames, AccountRole
from ledgerd.carrier.billing.books.requests import ShortText
from ledgerd.carrier.billing.books.views import UnbilledAmounts
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input, read_query
from ledgerd.rating.periods import EPOCH

WORKBOOK: Final = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"
_MEDIA_TYPES: Final = {"csv": "text/csv; charset=utf-8", "xlsx": WORKBOOK, "journal": "text/plain; charset=utf-8"}


class _Range(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    first_day: date
    last_day: date


class _JournalQuery(_Range, frozen=True):
    format: Literal["csv", "xlsx", "journal"] = "csv"
    balanced: bool = False
    allow_incomplete: bool = False


class JournalAccounts(msgspec.Struct, frozen=True):
    """The accounts of the balanced journal."""

    names: dict[AccountRole, str]


class JournalAccountsRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """New names for some accounts of the balanced journal."""

    names: dict[AccountRole, ShortText]
    """A name may contain ``{partner}`` and ``{currency}``. An empty one restores the default."""
    partner: str = ""
    """Use the names only for this partner's entries."""
    person: ShortText = ""
    """Who renames the accounts, if the token is shared."""


def check_range(first_day: date, last_day: date) -> None:
    """Raise FieldError if a range has no days."""
    if last_day < first_day:
        raise FieldError("the last day is before the first day", where=Setting("last_day"))


def download(body: bytes, name: str, suffix: str) -> web.Response:
    """Return the response with an exported file."""
    headers = {
        hdrs.CONTENT_TYPE: _MEDIA_TYPES[suffix],
        hdrs.CONTENT_DISPOSITION: f'attachment; filename="{name}.{suffix}"',
        hdrs.CACHE_CONTROL: "no-store",
    }
    return web.Response(body=body, headers=headers)


def _render(books: CarrierBooks, query: _JournalQuery, numbers: Mapping[str, str]) -> bytes:
    days = query.first_day, query.last_day
    if query.format == "journal":
        return render_hledger(list_postings(books, *days, numbers))
    columns = Posting._fields if query.balanced else JournalRow._fields
    rows = list_postings(books, *days, numbers) if query.balanced else list_journal(books, *days, numbers)
    return render_csv(columns, rows) if query.format == "csv" else render_workbook("Journal", columns, rows)


async def get_journal(request: web.Request) -> web.Response:
    """Return the journal of a range of days."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    query = read_query(request, _JournalQuery)
    keeper = request.app[MONEY]
    check_range(query.first_day, query.last_day)
    if (problems := await keeper.refresh()) and not query.allow_incomplete:
        hint = Text("Retry later, or set ", Setting("allow_incomplete"))
        raise ServiceDown(f"the journal may be incomplete: {problems[0].text}", where=problems[0].chain, hint=hint)
    body = await asyncio.to_thread(_render, keeper.books.read(), query, keeper.statement_numbers())
    return download(body, f"journal-{query.first_day}-{query.last_day}", query.format)


async def get_unbilled(request: web.Request) -> UnbilledAmounts:
    """Return the priced calls that the journal of a range of days lacks."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    query = read_query(request, _Range)
    check_range(query.first_day, query.last_day)
    return await request.app[MONEY].read_unbilled(((query.first_day - EPOCH).days, (query.last_day - EPOCH).days))


async def get_accounts(request: web.Request) -> JournalAccounts:
    """Return the accounts of the balanced journal."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    if partner := request.query.get("partner", ""):
        check_partner(request, partner)
    return JournalAccounts(account_names(request.app[MONEY].books.read(), partner))


async def post_accounts(request: web.Request) -> JournalAccounts:
    """Rename accounts of the balanced journal."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    asked = await read_json(request, JournalAccountsRequest)
    if asked.partner:
        check_partner(request, asked.partner)
    with as_invalid_input():
        check_account_names(asked.names)
    actor, time_ms = author_of(bearer.name, asked.person)
    record = AccountNames(partner=asked.partner, names=asked.names, actor=actor, time_ms=time_ms)
    books = request.app[MONEY].books.append(lambda _: [record] if asked.names else [])
    return JournalAccounts(account_names(books, asked.partner))


_RANGE: Final = (
    Parameter("first_day", str, "The first day, in UTC.", is_required=True, example="2027-02-01"),
    Parameter("last_day", str, "The last day, included.", is_required=True, example="2027-02-28"),
)
JOURNAL_ROUTES: Final = (
    Route(
        "GET",
        "/v1/journal",
        get_journal,
        "getJournal",
        "Download the journal for an accounting system",
        parameters=[
            *_RANGE,
            Parameter("format", Literal["csv", "xlsx", "journal"], "`journal` is for hledger.", default="csv"),
            Parameter("balanced", bool, "Export balanced entries, as `journal` always does.", default=False),
            Parameter("allow_incomplete", bool, "Export even if a chain cannot be read.", default=False),
        ],
        responses={200: Content(Binary, "See docs/settle/books.md.", media_types=["text/csv", WORKBOOK, "text/plain"])},
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/journal/unbilled",
        get_unbilled,
        "getUnbilledCalls",
        "Get the priced calls that the journal lacks, by partner",
        parameters=_RANGE,
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/journal/accounts",
        get_accounts,
        "getJournalAccounts",
        "Get the accounts of the balanced journal",
        parameters=[Parameter("partner", MemberName, "Include the names that apply only to this partner.")],
        roles=["settle-read"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/journal/accounts",
        post_accounts,
        "postJournalAccounts",
        "Rename accounts of the balanced journal",
        body=Content(JournalAccountsRequest, example={"names": {"revenue": "4400"}}),
        roles=["settle"],
        errors=[404, 503],
    ),
)

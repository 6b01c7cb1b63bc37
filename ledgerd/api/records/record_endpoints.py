"""Endpoints ``/v1/records`` and ``/v1/records/export``: search final records page by page, or export them as files.

Source: docs/settle/records.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from aiohttp import hdrs, web

from ledger.errors import FieldError, LedgerError
from ledgerd.api.context import CONTEXT
from ledgerd.api.records.filters import Filters, read_filters
from ledgerd.api.records.parquet_export import make_parquet_part
from ledgerd.api.records.record_table import RecordTable
from ledgerd.api.records.search_pages import ORDERS, RECORDS_DEFAULT, RECORDS_MAX, read_page
from ledgerd.api.records.table_updates import keep_table_updated
from ledgerd.http.json_responses import json_response
from ledgerd.runtime.logs import run_in_background
from ledgerd.runtime.spelling import suggest_name

HEIGHT_DIGITS_MAX: Final = 12
PARQUET: Final = "application/vnd.apache.parquet"

TABLE_LOCK: web.AppKey[asyncio.Lock] = web.AppKey("reading records", asyncio.Lock)
"""Allows only one query of the table at a time, because each takes a whole core and much memory.

Requests that wait for the lock do not occupy a thread, which others need to store records."""
TABLE: web.AppKey[RecordTable] = web.AppKey("record table", RecordTable)


def set_up(app: web.Application) -> None:
    """Add the table of records to ``app``, with the task that updates it."""
    context = app[CONTEXT]
    app[TABLE] = RecordTable(context.node.store, context.node.genesis, context.parts.records)
    app[TABLE_LOCK] = asyncio.Lock()
    app.cleanup_ctx.append(_run_table)


async def _run_table(app: web.Application) -> AsyncIterator[None]:
    task = run_in_background(keep_table_updated(app[TABLE], app[CONTEXT].node.store))
    yield
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    # A step may be under way in its thread, on a store that is about to be closed.
    await asyncio.to_thread(app[TABLE].close)


async def get_records(request: web.Request) -> web.Response:
    """Return a page of the final records that match the filters."""
    filters = filters_of(request)
    order = request.query.get("order", "newest")
    if order not in ORDERS:
        raise FieldError("not an order", where="order", expected=suggest_name(order, ORDERS), actual=order)
    limit = _parse_limit(request.query.get("limit", str(RECORDS_DEFAULT)))
    table, page = request.app[TABLE], request.query.get("page", "")
    if "page" in request.query and not page:
        raise FieldError("empty", where="page", expected="next_page of the answer before; none for the first page")
    async with request.app[TABLE_LOCK]:
        await catch_up(table)
        result = await asyncio.to_thread(read_page, table, filters, order=ORDERS[order], limit=limit, page=page)
    return json_response(
        {
            "records": result.records,
            "next_page": result.next_page or None,
            "from_height": table.unseen_height + 1,
            "to_height": result.to_height,
            "final_height": request.app[CONTEXT].node.engine.final.height,
            "unverified_height": table.unverified_height,
        }
    )


async def get_export(request: web.Request) -> web.Response:
    """Return the part of an export after height ``?after=``, as a Parquet file."""
    filters = filters_of(request)
    after = _parse_height(request, "after") or 0
    to_height = _parse_height(request, "to_height")
    table = request.app[TABLE]
    async with request.app[TABLE_LOCK]:
        if to_height is None or to_height > table.height:
            await catch_up(table)
        body = await asyncio.to_thread(make_parquet_part, table, filters, after=after, to_height=to_height)
    return web.Response(body=body, content_type=PARQUET, headers={hdrs.CACHE_CONTROL: "no-store"})


async def catch_up(table: RecordTable) -> None:
    """Add the newest blocks to the table. Errors are ignored: each response says up to which height the table goes."""
    with suppress(LedgerError):
        await asyncio.to_thread(table.catch_up)


def filters_of(request: web.Request) -> Filters:
    """Return the filters in the query of a request. Raises FieldError."""
    return read_filters(request.query, request.app[CONTEXT].node.engine.head.chain.state.members)


def _parse_height(request: web.Request, name: str) -> int | None:
    text = request.query.get(name)
    if text is not None and not (text.isascii() and text.isdigit() and len(text) <= HEIGHT_DIGITS_MAX):
        raise FieldError("not a height", where=name, expected="a number from 0", actual=text[:HEIGHT_DIGITS_MAX])
    return None if text is None else int(text)


def _parse_limit(text: str) -> int:
    number = int(text) if text.isascii() and text.isdigit() and len(text) < 9 else 0
    if not 1 <= number <= RECORDS_MAX:
        raise FieldError("not such a number", where="limit", expected=f"1 to {RECORDS_MAX}", actual=text[:RECORDS_MAX])
    return number

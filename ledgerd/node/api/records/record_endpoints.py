"""Endpoints ``/v1/records`` and ``/v1/records/export``: search final records page by page, or export them as files.

Source: docs/settle/records.md.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from aiohttp import hdrs, web

from ledger.errors import FieldError
from ledger.state.transition import block_time_ms
from ledgerd.base.http.json_responses import compressed_json_response
from ledgerd.base.runtime.clock import confirmed_ms
from ledgerd.base.runtime.logs import run_in_background
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.schemas.records import RecordPage
from ledgerd.node.api.context import CONTEXT, VIEWED_PARTNER
from ledgerd.node.api.records.filters import Filters, read_filters
from ledgerd.node.api.records.parquet_export import make_parquet_part
from ledgerd.node.api.records.query_runner import QueryRunner
from ledgerd.node.api.records.search_pages import ORDERS, RECORDS_DEFAULT, RECORDS_MAX, Page, read_page
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.node.api.records.table.updates import keep_table_updated
from ledgerd.node.api.records.table.upkeep import Retention, Upkeep

HEIGHT_DIGITS_MAX: Final = 12
PARQUET: Final = "application/vnd.apache.parquet"

TABLE: web.AppKey[RecordTable] = web.AppKey("record table", RecordTable)
QUERIES: web.AppKey[QueryRunner] = web.AppKey("record queries", QueryRunner)


def set_up(app: web.Application) -> None:
    """Add the table of records to ``app``, with the task that updates it."""
    node = app[CONTEXT].node
    parts = app[CONTEXT].parts
    app[TABLE] = RecordTable(
        node.store,
        node.genesis,
        parts.records,
        secret=parts.records_secret,
        shortens_links=parts.shortens_links,
        is_enabled=parts.has_records_table,
    )
    app[QUERIES] = QueryRunner(app[TABLE])
    app.cleanup_ctx.append(_run_table)


async def _run_table(app: web.Application) -> AsyncIterator[None]:
    table = app[TABLE]
    parts = app[CONTEXT].parts
    node = app[CONTEXT].node

    def confirmed_time_ms() -> int:
        return confirmed_ms(parts.now_ms(), block_time_ms(node.genesis, node.engine.final.slot))

    upkeep = Upkeep(
        table, Retention(parts.records_retention_ms, parts.records_archive), confirmed_time_ms, node.failed_jobs
    )
    task = run_in_background(keep_table_updated(table, upkeep)) if table.is_enabled else None
    yield
    await cancel_tasks(task)
    # A step may be under way in its thread, on a store that is about to be closed.
    await asyncio.to_thread(table.close)
    app[QUERIES].close()


async def get_records(request: web.Request) -> web.Response:
    """Return a page of the final records that match the filters."""
    filters = filters_of(request)
    order = request.query.get("order", "newest")
    if order not in ORDERS:
        raise FieldError("invalid sort order", where="order", expected=suggest_name(order, ORDERS), actual=order)
    limit = _parse_limit(request.query.get("limit", str(RECORDS_DEFAULT)))
    token = request.query.get("page", "")
    if "page" in request.query and not token:
        raise FieldError("must not be empty", where="page", hint="Omit it for the first page")

    def read(session: Session) -> tuple[int, Page]:
        page = read_page(session, filters, order=ORDERS[order], limit=limit, page=token)
        return session.snapshot.progress.from_height, page

    await request.app[QUERIES].catch_up()
    from_height, page = await request.app[QUERIES].run(read)
    document = RecordPage(
        page.records, page.next_page or None, from_height=from_height, to_height=page.to_height, **sync_heights(request)
    )
    return compressed_json_response(document)


def sync_heights(request: web.Request) -> dict[str, int]:
    """Return the fields by which a client can tell whether a result is complete and verified."""
    final_height = request.app[CONTEXT].node.engine.final.height
    return {"final_height": final_height, "unverified_height": request.app[TABLE].unverified_height}


async def get_export(request: web.Request) -> web.Response:
    """Return the part of an export after height ``?after=``, as a Parquet file."""
    filters = filters_of(request)
    after = _parse_height(request, "after") or 0
    to_height = _parse_height(request, "to_height")
    queries = request.app[QUERIES]
    if to_height is None or to_height > request.app[TABLE].progress.height:
        await queries.catch_up()
    body = await queries.run(lambda session: make_parquet_part(session, filters, after=after, to_height=to_height))
    return web.Response(body=body, content_type=PARQUET, headers={hdrs.CACHE_CONTROL: "no-store"})


def filters_of(request: web.Request) -> Filters:
    """Return the filters in the query of a request. Raises FieldError."""
    filters = read_filters(request.query, request.app[CONTEXT].node.engine.head.chain.state.members)
    return filters.in_account(partner) if (partner := request.get(VIEWED_PARTNER)) else filters


def _parse_height(request: web.Request, name: str) -> int | None:
    text = request.query.get(name)
    if text is not None and not (text.isascii() and text.isdigit() and len(text) <= HEIGHT_DIGITS_MAX):
        raise FieldError(
            "invalid height", where=name, expected="a non-negative integer", actual=text[:HEIGHT_DIGITS_MAX]
        )
    return None if text is None else int(text)


def _parse_limit(text: str) -> int:
    number = int(text) if text.isascii() and text.isdigit() and len(text) < 9 else 0
    if not 1 <= number <= RECORDS_MAX:
        raise FieldError(f"must be between 1 and {RECORDS_MAX}", where="limit", actual=text[:HEIGHT_DIGITS_MAX])
    return number

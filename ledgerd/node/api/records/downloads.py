"""Endpoints ``/v1/records/calls.csv`` and ``calls.jsonl``: download the records that match filters as one file.

The file is written and sent in parts: it may be larger than the memory, and a slow reader holds up nobody. If a part
fails, the connection is aborted, so that the browser discards the file.

Source: docs/settle/records.md, "Take records out".
"""

from typing import BinaryIO, Final

from aiohttp import hdrs, web

from ledger.errors import LedgerError
from ledgerd.base.runtime.logs import get_log
from ledgerd.node.api.chain.streamed_responses import EXPORT_TIMEOUT_S, write_with_timeout
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.records.columns import EXPORTED_COLUMNS
from ledgerd.node.api.records.filters import Filters
from ledgerd.node.api.records.parquet_export import find_part, write_part
from ledgerd.node.api.records.record_endpoints import QUERIES, TABLE, filters_of
from ledgerd.node.api.records.table.connections import Session

PART_RECORDS: Final = 50_000
"""Number of records that are filtered for each part of a file. This takes a tenth of a second, and gives some 10 MB."""
CHUNK_BYTES: Final = 256 * 1024
FORMULA_PREFIXES: Final = ("=", "+", "-", "@")
"""Characters with which a formula begins in a spreadsheet."""
TEXT_COLUMNS: Final = ("carrier", "codec", "grid_zone")
"""Columns with texts that do not come from a fixed list."""


def _escape_formula(name: str) -> str:
    """Return the SQL for a column whose texts spreadsheets must not read as formulas."""
    value = EXPORTED_COLUMNS[name]
    signs = ", ".join(f"'{sign}'" for sign in FORMULA_PREFIXES)
    return f"CASE WHEN left({value}, 1) IN ({signs}) THEN '''' || {value} ELSE {value} END"


_CSV_COLUMNS: Final = {**EXPORTED_COLUMNS, **{name: _escape_formula(name) for name in TEXT_COLUMNS}}
_FORMATS: Final = {
    "csv": (_CSV_COLUMNS, "FORMAT csv, HEADER false", "text/csv"),
    "jsonl": (EXPORTED_COLUMNS, "FORMAT json", "application/jsonl"),
}


async def get_csv(request: web.Request) -> web.StreamResponse:
    """Download records as CSV, for a spreadsheet."""
    return await _send_download(request, "csv", head=",".join(EXPORTED_COLUMNS).encode() + b"\n")


async def get_jsonl(request: web.Request) -> web.StreamResponse:
    """Download records as JSON lines."""
    return await _send_download(request, "jsonl")


async def _send_download(request: web.Request, kind: str, head: bytes = b"") -> web.StreamResponse:
    filters = filters_of(request)
    # A file cannot say that it is incomplete.
    await request.app[QUERIES].require_height(request.app[CONTEXT].node.engine.final.height)
    last = request.app[TABLE].progress.height
    response = web.StreamResponse(
        headers={
            hdrs.CONTENT_TYPE: _FORMATS[kind][2],
            hdrs.CONTENT_DISPOSITION: f'attachment; filename="calls.{kind}"',
            hdrs.CACHE_CONTROL: "no-store",
        }
    )
    # The first part is made before the response begins, so that an error still gets a response of its own.
    part, height = await _make_next_part(request, filters, kind, 0, last)
    await response.prepare(request)
    await write_with_timeout(request, response, head, EXPORT_TIMEOUT_S)
    await _send_part(request, response, part)
    while height < last:
        try:
            part, height = await _make_next_part(request, filters, kind, height, last)
        except LedgerError as error:
            # The response has begun as a file: only an aborted connection can show that it is incomplete.
            get_log("records").warning("download interrupted", error=error.sentence())
            if request.transport is not None:
                request.transport.abort()
            raise ConnectionAbortedError from None
        await _send_part(request, response, part)
    return response


async def _make_next_part(
    request: web.Request, filters: Filters, kind: str, after: int, last: int
) -> tuple[BinaryIO, int]:
    return await request.app[QUERIES].run(lambda session: make_part(session, filters, kind, after, last))


def make_part(session: Session, filters: Filters, kind: str, after: int, last: int) -> tuple[BinaryIO, int]:
    """Write the next records above height ``after``, up to height ``last``, to a temporary file.

    Returns the file, and the height up to which it has all records that match the filters.

    Raises StoreError.
    """
    columns, options, _ = _FORMATS[kind]
    height = find_part(session, after, last, PART_RECORDS).height
    return write_part(session, filters, after=after, last=height, columns=columns, options=options).open("rb"), height


async def _send_part(request: web.Request, response: web.StreamResponse, part: BinaryIO) -> None:
    with part:
        while chunk := part.read(CHUNK_BYTES):
            await write_with_timeout(request, response, chunk, EXPORT_TIMEOUT_S)

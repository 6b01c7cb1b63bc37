"""Endpoints for encrypted messages, disputes, and reports of erased private fields, as final blocks have them.

Only sender and addressee can decrypt a message.

Source: docs/develop/api.md, "Read the chain".
"""

import asyncio
from collections.abc import Callable
from typing import Final

from aiohttp import web

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_final_id, read_header
from ledger.codec import decode
from ledger.errors import EncodingError, StoreDamaged
from ledger.readable_json import to_readable
from ledger.state.agreements import LETTER_PREFIX
from ledger.state.disputes import STEP_PREFIX, StepRow
from ledger.state.erasures import ERASURE_PREFIX, ErasureRow
from ledger.state.transition import block_time_ms
from ledger.storage.store import Store
from ledgerd.base.schemas import governance as schemas
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.query_parameters import number_in

COUNT_MAX: Final = 100


type RowReader[Row: schemas.Exchange] = Callable[[str, int, bytes], Row]
"""Decodes a database row, given the id of its transaction and the height of its block."""


async def get_encrypted_messages(request: web.Request) -> schemas.LetterList:
    """Return encrypted messages from height ``?from=`` on; ``?member_id=``: only messages from or to one member."""
    height, letters, is_more = await _read_page(request, LETTER_PREFIX, _read_message_row)
    await asyncio.to_thread(_add_block_times, request.app[CONTEXT].node, letters)
    return schemas.LetterList(height, letters, is_more)


async def get_disputes(request: web.Request) -> schemas.DisputeSteps:
    """Return steps of disputes (opened, answered or withdrawn) from height ``?from=`` on.

    ``?member_id=``: only steps from or to one member.
    """
    return schemas.DisputeSteps(*await _read_page(request, STEP_PREFIX, _read_step_row))


async def _read_page[Row: schemas.Exchange](
    request: web.Request, prefix: bytes, read_row: RowReader[Row]
) -> tuple[int, list[Row], bool]:
    node = request.app[CONTEXT].node
    held = read_held_blocks(node.store)
    if held.is_backfilling:
        # Clients read these lists once, forwards, and sign statements by them. They would never see earlier entries.
        raise held.missing_block_error(held.first_height - 1)
    height = request.app[CONTEXT].node.engine.final.height
    count = min(number_in(request, "count", COUNT_MAX, least=1), COUNT_MAX)
    first = min(number_in(request, "from", 0), height + 1)
    member_id = request.query.get("member_id")
    rows, is_more = await asyncio.to_thread(
        find_rows, node.store, prefix=prefix, read_row=read_row, member_id=member_id, first=first, count=count
    )
    return height, rows, is_more


def _add_block_times(node: Backend, rows: list[schemas.Letter]) -> None:
    """Add ``time_ms`` to each row: the time of its block, None if this node lacks the block's header."""
    for row in rows:
        block_id = read_final_id(node.store, row.height)
        header = None if block_id is None else read_header(node.store, block_id)
        row.time_ms = None if header is None else block_time_ms(node.genesis, header.header.slot)


def find_rows[Row: schemas.Exchange](
    store: Store, prefix: bytes, read_row: RowReader[Row], member_id: str | None, first: int, count: int
) -> tuple[list[Row], bool]:
    """Return encrypted messages or steps of disputes from height ``first`` on, and whether more follow.

    The result has ``count`` rows, or a few more: it includes all rows of its last block, so that a client can continue
    at the next height.
    """
    rows: list[Row] = []
    at = len(prefix)
    for key, value in store.scan(prefix + first.to_bytes(8), prefix + b"\xff" * 8):
        height = int.from_bytes(key[at : at + 8])
        try:
            row = read_row(key[at + 8 :].hex(), height, value)
        except (EncodingError, ValueError) as error:
            raise StoreDamaged(f"cannot read a stored message or dispute step: {error}") from None
        if member_id not in (None, row.sender, row.addressee):
            continue
        if len(rows) >= count and rows[-1].height != height:
            return rows, True
        rows.append(row)
    return rows, False


def _read_message_row(tx_id: str, height: int, row: bytes) -> schemas.Letter:
    sender, addressee = decode(row, list[str])
    return schemas.Letter(tx_id=tx_id, height=height, sender=sender, addressee=addressee)


def _read_step_row(tx_id: str, height: int, row: bytes) -> schemas.DisputeStep:
    step = decode(row, StepRow)
    return schemas.DisputeStep(
        tx_id=tx_id,
        height=height,
        sender=step.member_id,
        addressee=step.other,
        time_ms=step.time_ms,
        step=step.step.name.lower(),
        dispute_id=step.dispute_id.hex(),
        document=(None if step.document is None else step.document.hex()),
    )


async def get_erasures(request: web.Request) -> schemas.ErasureList:
    """Return members' reports of erased private fields, the latest first; ``?before=``: only reports below a height."""
    node = request.app[CONTEXT].node
    height = request.app[CONTEXT].node.engine.final.height
    before = min(number_in(request, "before", height + 1), height + 1)
    count = min(number_in(request, "count", COUNT_MAX, least=1), COUNT_MAX)
    member_id = request.query.get("member_id")
    first = read_held_blocks(node.store).first_height
    # In a thread: many rows may have to be read to find those of one member.
    erasures, is_more = await asyncio.to_thread(find_erasures, node.store, member_id, before, count)
    return schemas.ErasureList(from_height=first, final_height=height, erasures=erasures, is_more=is_more)


def find_erasures(
    store: Store, member_id: str | None, before: int, count: int
) -> tuple[list[schemas.ErasureReport], bool]:
    """Return reports of erasures below height ``before``, the latest first, and whether there are more.

    The result has ``count`` reports, or a few more: it includes all reports of its last block, so that a client can
    continue below the height of that block.
    """
    erasures: list[schemas.ErasureReport] = []
    for key, value in store.scan(ERASURE_PREFIX, ERASURE_PREFIX + before.to_bytes(8), reverse=True):
        row = _read_erasure_row(value)
        if member_id not in (None, row.member_id):
            continue
        at = len(ERASURE_PREFIX)
        height = int.from_bytes(key[at : at + 8])
        tx_id = key[at + 8 :]
        if len(erasures) >= count and erasures[-1].height != height:
            return erasures, True
        erasures.append(schemas.ErasureReport(tx_id=tx_id.hex(), height=height, **to_readable(row)))
    return erasures, False


def _read_erasure_row(row: bytes) -> ErasureRow:
    try:
        return decode(row, ErasureRow)
    except EncodingError as error:
        raise StoreDamaged(f"cannot read a stored erasure report: {error}") from None

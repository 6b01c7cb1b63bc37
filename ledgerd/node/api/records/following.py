"""Endpoint ``GET /v1/records/follow``: the final records that count, in the chain's order, after a cursor.

The reader asks for one page after the other, and a request waits until there is something new. So the node keeps
nothing for a reader, however slow it is, and any node of the chain can answer the next request. The pages come from
the blocks, and not from the table of records, which may be turned off or behind.

Source: docs/develop/api.md, "Follow the records".
"""

import asyncio
import re
from typing import Final, NamedTuple

from aiohttp import web

from consensus.held_blocks import OTHER_NODE_HINT, read_held_blocks
from consensus.rows import read_final_id
from ledger.block import Block
from ledger.errors import FieldError, StoreDamaged
from ledger.storage.store import Store
from ledgerd.backup.restored_height import read_restored_height
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.json_responses import compressed_json_response
from ledgerd.base.schemas.records import FollowedRecord, FollowedRecords
from ledgerd.node.api.chain.waiting import wait_for_chain
from ledgerd.node.api.context import CONTEXT, VIEWED_PARTNER
from ledgerd.node.api.query_parameters import number_in
from ledgerd.node.api.records.duckdb_import import transaction_rows
from ledgerd.node.core.final_blocks import read_final_blocks
from ledgerd.records.partners.account_tags import account_tag

CHAIN_DIGITS: Final = 16
AFTER_PATTERN: Final = rf"^(now|[0-9]{{1,12}}|[0-9a-f]{{{CHAIN_DIGITS}}}-[0-9]{{1,12}}(-[0-9]{{1,7}}-[0-9]{{1,4}})?)$"
BLOCK_PATTERN: Final = rf"^([0-9a-f]{{{CHAIN_DIGITS}}})?$"
PAGE_RECORDS: Final = 2_000
"""A page ends with the transaction in which it reaches this number of records, including those that it leaves out."""
PAGE_BLOCKS: Final = 2_000
WAIT_S_MAX: Final = 30
WRITE_DELAY_S: Final = 0.01
"""The pause while a block is final, but not stored yet."""
END: Final = 1 << 32
"""Comes after every transaction of a block, and after every record of a transaction."""


class Cursor(NamedTuple):
    """A record, by its block, the position of its transaction in that block, and its index. Or the end of a block."""

    height: int
    transaction: int = END
    record: int = END

    @property
    def next_height(self) -> int:
        """The first block that may have later records."""
        return self.height + (self.transaction == END)

    def text(self, chain: str) -> str:
        """Return the cursor as readers get it. chain: the first digits of the chain's ID."""
        return "-".join(map(str, (chain, *(self[:1] if self.transaction == END else self))))


async def get_following(request: web.Request) -> web.Response:
    """Return the next page. It is empty if the next blocks have no records, or if none came within ``wait_s``."""
    node = request.app[CONTEXT].node
    chain = node.chain_id.hex()[:CHAIN_DIGITS]
    after = parse_cursor(request.query.get("after", "0"), chain, node.engine.final.height)
    first_height = after.next_height
    held = read_held_blocks(node.store)
    if first_height < held.goal_height:
        error = held.missing_block_error(first_height)
        raise NotFound(error.what, where="after", expected=f"{held.goal_height - 1} or later", hint=OTHER_NODE_HINT)
    block = request.query.get("block", "")
    if not re.fullmatch(BLOCK_PATTERN, block):
        raise FieldError("invalid block", where="block", expected="the block of a record or page", actual=block[:80])
    wait_s = number_in(request, "wait_s", 0, most=WAIT_S_MAX)
    await wait_for_chain(request, lambda: node.engine.final.height >= first_height, wait_s)

    partner = request.get(VIEWED_PARTNER)
    page = Page(chain, after, account_tag(partner).hex() if partner else "")
    final_height = node.engine.final.height
    own_block = _name_of_block(node.store, after.height) if after.height <= final_height else ""
    if block and own_block and block != own_block:
        raise _of_another_history(node.store, after)
    # A block that is final but not stored yet cannot be compared, so nothing after it is sent.
    is_unchecked = bool(block) and not own_block and after.height >= held.first_height
    if first_height <= final_height and is_unchecked:
        await asyncio.sleep(WRITE_DELAY_S)
    elif first_height <= final_height:
        await asyncio.to_thread(page.fill, node.store, first_height, min(final_height, first_height + PAGE_BLOCKS))
        if page.end == after:
            await asyncio.sleep(WRITE_DELAY_S)
    end_block = (block or own_block) if page.end == after else _name_of_block(node.store, page.end.height)
    return compressed_json_response(FollowedRecords(page.records, page.end.text(chain), final_height, end_block))


def _name_of_block(store: Store, height: int) -> str:
    """Return the first digits of a final block's ID; empty for the genesis, and if the store lacks the block."""
    return (read_final_id(store, height) or b"").hex()[:CHAIN_DIGITS] if height else ""


def _of_another_history(store: Store, after: Cursor) -> NotFound:
    shared_height = min(read_restored_height(store), after.height - 1)
    return NotFound(
        f"the chain no longer has this block at height {after.height}, as after a restore",
        where="block",
        expected=str(shared_height),
        hint=f"Discard what you have read from blocks above height {shared_height}, and resume after {shared_height}",
    )


def parse_cursor(text: str, chain: str, final_height: int) -> Cursor:
    """Return the cursor that the parameter ``after`` names. Raises FieldError, NotFound."""
    if not re.fullmatch(AFTER_PATTERN, text):
        expected = "the cursor of a record or page, the height of a block, or now"
        raise FieldError("invalid cursor", where="after", expected=expected, actual=text[:80])
    if "-" not in text:
        return Cursor(final_height if text == "now" else int(text))
    named, *numbers = text.split("-")
    if named != chain:
        raise NotFound("the cursor belongs to another chain", where="after", expected=chain, actual=named)
    cursor = Cursor(*map(int, numbers))
    # The genesis block has no records.
    return cursor if cursor.height else Cursor(0)


class Page:
    """The records after a cursor.

    Attributes:
        end: everything up to here has been read.
    """

    def __init__(self, chain: str, after: Cursor, link_prefix: str) -> None:
        """link_prefix: selects the records of one partner's account."""
        self.records: list[FollowedRecord] = []
        self.end = after
        self._chain = chain
        self._link_prefix = link_prefix
        self._read_count = 0

    def fill(self, store: Store, first_height: int, last_height: int) -> None:
        """Read until the page is full. Blocks; raises StoreError."""
        for block in read_final_blocks(store, first_height, last_height):
            if not self._add_block(store, block):
                return

    def _add_block(self, store: Store, block: Block) -> bool:
        """Return whether there is room for more."""
        height = block.sealed.header.height
        after = self.end if self.end.height == height else Cursor(height, 0, -1)
        block_name = _name_of_block(store, height)
        items = block.body[after.transaction :]
        bodies = store.bodies(item.tx_id for item in items)
        for position, (item, raw) in enumerate(zip(items, bodies, strict=True), after.transaction):
            if raw is None:
                raise StoreDamaged("the transaction is missing", where=item.tx_id.hex())
            first_index = after.record + 1 if position == after.transaction else 0
            prefix = f"{self._chain}-{height}-{position}-"
            for _, tx_id, index, counts, *fields in transaction_rows(raw, item, 0):
                if index < first_index:
                    continue
                self._read_count += 1
                record = FollowedRecord(height, tx_id, index, True, *fields)
                # See ``COLUMNS`` for the values of ``counts``.
                record.is_user_record = counts is None
                record.cursor = f"{prefix}{index}"
                record.block = block_name
                if counts is not False and (record.link or "").startswith(self._link_prefix):
                    self.records.append(record)
                self.end = Cursor(height, position, index)
            if self._read_count >= PAGE_RECORDS:
                return False
        self.end = Cursor(height)
        return True

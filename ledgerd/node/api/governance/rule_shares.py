"""Counts a rule over the node's final blocks, a part of the chain for each request.

Source: docs/audit/audit.md, "Check a commitment".
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from aiohttp import web

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_final_id, read_header
from ledger.block import Header
from ledger.errors import EncodingError, FieldError, StoreDamaged
from ledger.rules.written_rule_compiler import parse_rule
from ledger.state.transition import ChainState
from ledger.storage.store import Store
from ledgerd.audit.chain.month_blocks import MonthBounds, is_month
from ledgerd.audit.chain.raw_blocks import read_final_block_range, read_raw_block
from ledgerd.base.http.errors import Overloaded
from ledgerd.base.schemas.governance import RuleShares
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.chain.streamed_responses import EXPORT_SLOTS, EXPORTS_MAX
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.query_parameters import number_in
from ledgerd.remote.rule_translation import translate_rule
from ledgerd.remote.rule_trial import ShareCounter
from ledgerd.remote.rule_words import rule_text

RECORDS_PER_REQUEST: Final = 100_000
BLOCKS_PER_REQUEST: Final = 5_000
"""A request ends after the block that reaches either limit, so that it takes about a second."""


async def get_rule_shares(request: web.Request) -> RuleShares:
    """Count the answered calls that match `rule` in the final blocks from height `from` on.

    One response covers a limited number of blocks. `ledger-verify rule` gets the same counts without trusting the node.
    """
    try:
        text = translate_rule(request.query.get("rule", ""))
    except FieldError as error:
        raise FieldError.from_error(error, where="rule") from None
    from_height = number_in(request, "from", 0)
    month = request.query.get("month", "")
    if "month" in request.query and not is_month(month):
        raise EncodingError("invalid month", where="month", expected="YYYY-MM", actual=month)
    node = request.app[CONTEXT].node
    slots = request.app[EXPORT_SLOTS]
    if slots.locked():
        raise Overloaded("too many concurrent exports and counts", expected=f"at most {EXPORTS_MAX}")
    async with slots:
        return await asyncio.to_thread(_count, node, node.engine.final.chain, text, month, from_height)


def _count(node: Backend, final: ChainState, text: str, month: str, from_height: int) -> RuleShares:
    first_held = read_held_blocks(node.store).first_height
    # The engine's final block may not be on disk yet.
    final_height = min(final.height, read_final_block_range(node.store, node.chain_id).final_height)
    heights = range(first_held, final_height + 1)
    if month:
        bounds = MonthBounds(node.genesis, month, final.state.protocol, final.state.parameters.record_window_ms)
        heights = bounds.find_heights(partial(_read_header, node.store, first_held), final_height)
    from_height = max(from_height, heights.start)
    counter = ShareCounter(text)
    to_height = min(heights.stop - 1, from_height + BLOCKS_PER_REQUEST - 1)
    for height in range(from_height, to_height + 1):
        block = read_raw_block(node.store, height)
        if block is None:
            raise StoreDamaged("a final block is missing", where=f"height {height}")
        counter.add(block)
        if counter.records >= RECORDS_PER_REQUEST:
            to_height = height
            break
    return RuleShares(
        rule=text,
        words=rule_text(parse_rule(text)),
        from_height=from_height,
        to_height=to_height,
        final_height=final_height,
        shares=[share for share in counter.shares() if month in {"", share.month}],
        last_height=heights.stop - 1,
        lacks_earlier_blocks=heights.start == first_held > 1,
    )


def _read_header(store: Store, first_held: int, height: int) -> Header | None:
    """Return the header of a final block; None below ``first_held``. Raises StoreDamaged."""
    if height < first_held:
        return None
    block_id = read_final_id(store, height)
    sealed = None if block_id is None else read_header(store, block_id)
    if sealed is None:
        raise StoreDamaged("a final block is missing", where=f"height {height}")
    return sealed.header

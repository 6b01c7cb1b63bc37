"""Counts a rule over the node's final blocks, a part of the chain for each request.

Source: docs/audit/audit.md, "Check a commitment".
"""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import web

from consensus.held_blocks import read_held_blocks
from ledger.errors import FieldError, StoreDamaged
from ledger.rules.written_rule_compiler import parse_rule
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
    slots = request.app[EXPORT_SLOTS]
    if slots.locked():
        raise Overloaded("too many concurrent exports and counts", expected=f"at most {EXPORTS_MAX}")
    async with slots:
        return await asyncio.to_thread(_count, request.app[CONTEXT].node, text, from_height)


def _count(node: Backend, text: str, from_height: int) -> RuleShares:
    from_height = max(from_height, read_held_blocks(node.store).first_height)
    final_height = read_final_block_range(node.store, node.chain_id).final_height
    counter = ShareCounter(text)
    to_height = min(final_height, from_height + BLOCKS_PER_REQUEST - 1)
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
        shares=counter.shares(),
    )

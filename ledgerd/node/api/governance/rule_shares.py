"""Counts a rule over the node's final blocks, or lists the calls that match it, a part of the chain for each request.

Source: docs/audit/audit.md, "Check a commitment".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, TypeVar

from aiohttp import web

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_final_id, read_header
from ledger.block import Header
from ledger.errors import EncodingError, FieldError, StoreDamaged
from ledger.readable_json import to_readable
from ledger.rules.written_rule_compiler import parse_rule
from ledger.state.transition import ChainState
from ledger.storage.store import Store
from ledgerd.audit.chain.month_blocks import MonthBounds, is_month
from ledgerd.audit.chain.raw_blocks import RawBlock, read_final_block_range, read_raw_block
from ledgerd.base.http.errors import Overloaded
from ledgerd.base.schemas.governance import MatchingCall, RuleMatches, RuleShares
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
MATCHES_PER_REQUEST: Final = 100
T = TypeVar("T")


class _Question(NamedTuple):
    """A rule in the chain's grammar, and the blocks to read for it."""

    text: str
    month: str
    heights: range
    """The blocks that this request may read."""
    last_height: int
    final_height: int
    lacks_earlier_blocks: bool


async def get_rule_shares(request: web.Request) -> RuleShares:
    """Count the answered calls that match `rule` in the final blocks from height `from` on.

    One response covers a limited number of blocks. `ledger-verify rule` gets the same counts without trusting the node.
    """
    return await _answer(request, _count)


async def get_rule_matches(request: web.Request) -> RuleMatches:
    """List a member's answered calls that match `rule`, in the final blocks from height `from` on."""
    if "member" not in request.query:
        raise FieldError("a member is required", where="member")
    return await _answer(request, partial(_list_matches, request.query["member"], number_in(request, "skip", 0)))


async def _answer(request: web.Request, read: Callable[[Store, _Question], T]) -> T:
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
        final = node.engine.final.chain
        return await asyncio.to_thread(lambda: read(node.store, _find_blocks(node, final, text, month, from_height)))


def _find_blocks(node: Backend, final: ChainState, text: str, month: str, from_height: int) -> _Question:
    first_held = read_held_blocks(node.store).first_height
    # The engine's final block may not be on disk yet.
    final_height = min(final.height, read_final_block_range(node.store, node.chain_id).final_height)
    heights = range(first_held, final_height + 1)
    if month:
        bounds = MonthBounds(node.genesis, month, final.state.protocol, final.state.parameters.record_window_ms)
        heights = bounds.find_heights(partial(_read_header, node.store, first_held), final_height)
    from_height = max(from_height, heights.start)
    return _Question(
        text=text,
        month=month,
        heights=range(from_height, min(heights.stop, from_height + BLOCKS_PER_REQUEST)),
        last_height=heights.stop - 1,
        final_height=final_height,
        lacks_earlier_blocks=heights.start == first_held > 1,
    )


def _count(store: Store, question: _Question) -> RuleShares:
    counter = ShareCounter(question.text)
    to_height = question.heights.stop - 1
    for height in question.heights:
        counter.add(_read_block(store, height))
        if counter.records >= RECORDS_PER_REQUEST:
            to_height = height
            break
    return RuleShares(
        rule=question.text,
        words=rule_text(parse_rule(question.text)),
        from_height=question.heights.start,
        to_height=to_height,
        final_height=question.final_height,
        shares=[share for share in counter.shares() if question.month in {"", share.month}],
        last_height=question.last_height,
        lacks_earlier_blocks=question.lacks_earlier_blocks,
    )


def _list_matches(member_id: str, skip: int, store: Store, question: _Question) -> RuleMatches:
    """Return the next matches. skip: how many matches of the first block earlier responses have listed."""
    counter = ShareCounter(question.text)
    calls = list[MatchingCall]()
    next_from = question.heights.stop
    for height in question.heights:
        matches = list(counter.matches(_read_block(store, height), member_id, question.month))[skip:]
        listed = matches[: MATCHES_PER_REQUEST - len(calls)]
        calls += (MatchingCall(tx_id, index, to_readable(record)) for tx_id, index, record in listed)
        if len(listed) < len(matches):
            next_from = height
            skip += len(listed)
            break
        skip = 0
        if counter.records >= RECORDS_PER_REQUEST:
            next_from = height + 1
            break
    return RuleMatches(
        words=rule_text(parse_rule(question.text)),
        calls=calls,
        next_from=next_from if next_from <= question.last_height else None,
        next_skip=skip,
        lacks_earlier_blocks=question.lacks_earlier_blocks,
    )


def _read_block(store: Store, height: int) -> RawBlock:
    block = read_raw_block(store, height)
    if block is None:
        raise StoreDamaged("a final block is missing", where=f"height {height}")
    return block


def _read_header(store: Store, first_held: int, height: int) -> Header | None:
    """Return the header of a final block; None below ``first_held``. Raises StoreDamaged."""
    if height < first_held:
        return None
    block_id = read_final_id(store, height)
    sealed = None if block_id is None else read_header(store, block_id)
    if sealed is None:
        raise StoreDamaged("a final block is missing", where=f"height {height}")
    return sealed.header

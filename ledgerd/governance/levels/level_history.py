"""Finds the levels that were in force at the end of a month.

The state has only the present rules. An audit sees every decision, and a node finds the earlier ones by bisection,
because each header has the ID of the rules in force.

An ID can return, so if the decisions' numbers show that two or more were skipped, a node searches the headers between
them, once in each run.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from threading import Lock
from typing import Final, NamedTuple

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_final_id, read_header
from ledger.block import Header, SealedHeader
from ledger.codec import decode
from ledger.errors import ArchiveUnavailable, StoreDamaged
from ledger.genesis import Genesis, rule_set_id_of
from ledger.state.decision import Decision, SignedDecision
from ledger.state.transition import ChainState, block_time_ms
from ledger.state_entries import WrittenRule
from ledger.storage.store import Store
from ledger.transaction import Kind, Transaction, read_envelope
from ledgerd.audit.chain.month_blocks import month_span_ms
from ledgerd.audit.chain.raw_blocks import RawBlock, read_raw_block
from ledgerd.governance.levels.results import AdoptedLevel, MonthLevels
from ledgerd.governance.service_level import levels_in

_SEARCHING: Final = Lock()
_UNCHANGED: Final = set[tuple[int, bytes | None]]()
"""The ranges of final blocks that are known to have one rule set: the first height, and the ID of the last block."""


class Vote(NamedTuple):
    """A decision that took effect, with its block."""

    height: int
    time_ms: int
    decision: Decision


def vote_in(block: RawBlock, genesis: Genesis) -> Vote | None:
    """Return the decision that a block puts into force, if any. Raises EncodingError."""
    # A decision is the only transaction of its block.
    raw = block.transactions[0] if len(block.transactions) == 1 else None
    envelope = raw and read_envelope(raw)
    if not raw or not envelope or envelope.kind is not Kind.AMEND:
        return None
    time_ms = block_time_ms(genesis, decode(block.sealed, SealedHeader).header.slot)
    return Vote(block.height, time_ms, decode(decode(raw, Transaction).items[0], SignedDecision).decision)


def levels_at_end(votes: Sequence[Vote], month: str) -> MonthLevels:
    """Return the levels that judge a month; ``votes``: all of the chain's, in order."""
    end_ms = month_span_ms(month)[1]
    earlier = [vote for vote in reversed(votes) if vote.time_ms < end_ms and vote.decision.written is not None]
    return _with_adoptions(earlier[0].decision.written or () if earlier else (), earlier, is_complete=True)


def _with_adoptions(written: Sequence[WrittenRule], votes: Iterable[Vote], *, is_complete: bool) -> MonthLevels:
    """Return the levels among some rules.

    votes: on written rules, from the one that set these backwards. is_complete: they go back to the genesis.
    """
    adopted = {level: AdoptedLevel(level) for level in levels_in(written)}
    unbroken = set(adopted)
    vote_height = None
    for vote in votes:
        vote_height = vote_height or vote.height
        unbroken &= set(levels_in(vote.decision.written or ()))
        if not unbroken:
            break
        adopted |= {level: AdoptedLevel(level, vote.height, vote.time_ms) for level in unbroken}
    if not is_complete:
        adopted |= {level: AdoptedLevel(level) for level in unbroken}
    return MonthLevels(list(adopted.values()), vote_height)


def read_final_header(store: Store, height: int) -> Header:
    """Return the header of a final block that the store has. Raises StoreDamaged."""
    block_id = read_final_id(store, height)
    sealed = None if block_id is None else read_header(store, block_id)
    if sealed is None:
        raise StoreDamaged("a final block is missing", where=f"height {height}")
    return sealed.header


def read_final_block(store: Store, height: int) -> RawBlock:
    """Return a final block. Raises StoreDamaged or ArchiveUnavailable."""
    block = read_raw_block(store, height)
    if block is None:
        raise StoreDamaged("a final block is missing", where=f"height {height}")
    return block


class StoredVotes:
    """The decisions in a node's store, up to a final block that it has."""

    def __init__(self, store: Store, genesis: Genesis, final: ChainState) -> None:
        self._store = store
        self._genesis = genesis
        self._final = final
        self._held = read_held_blocks(store)

    def levels_at_end(self, month: str) -> MonthLevels:
        """Return the levels that judge a month. Raises ArchiveUnavailable if the node lacks the blocks to tell."""
        state = self._final.state
        first = self._held.first_height
        end_ms = month_span_ms(month)[1]
        after_end = bisect_left(range(self._final.height + 1), end_ms, lo=first, key=self._time_ms)
        # The rules have not changed since the last decision, so the search begins there and always finds the same.
        height = max(first, min(after_end, state.protocol.height + 1))
        votes = []
        is_complete = False
        with suppress(ArchiveUnavailable):
            for vote in self._votes_before(height):
                votes.append(vote)  # noqa: PERF402 - those before an unreadable block are kept
            bare_rule_sets = rule_set_id_of(self._genesis.rules), rule_set_id_of(state.rules)
            is_complete = first == 1 or self._rule_set(first) in bare_rule_sets
        if votes:
            return _with_adoptions(votes[0].decision.written or (), votes, is_complete=is_complete)
        if self._rule_set(height) == state.rule_set:
            return _with_adoptions(state.written, (), is_complete=False)
        if is_complete:
            return MonthLevels(())
        what = f"this node does not have the block with the levels of {month}"
        raise ArchiveUnavailable(what, where="month", hint="Query a node that has all blocks")

    def _votes_before(self, height: int) -> Iterator[Vote]:
        """Yield the decisions on written rules that lead to those of a block, the latest first."""
        protocol = self._final.state.protocol
        vote = self._last_change(max(self._held.first_height, protocol.height + 1), protocol.decisions + 1)
        while vote is not None:
            if vote.height < height and vote.decision.written is not None:
                yield vote
            vote = self._last_change(vote.height, vote.decision.number)

    def _last_change(self, height: int, next_number: int) -> Vote | None:
        """Return the last decision before a block that changed the rules; ``next_number``: of the decision after it.

        Bisection finds a change to the block's rules, but the members may have left these rules and returned since.
        That takes two decisions, so their numbers show whether it can have happened.
        """
        vote = None
        first = self._held.first_height
        other = first if self._rule_set(first) != self._rule_set(height) else None
        while True:
            if other is not None:
                vote = self._bisect(other, height)
            decisions_between = next_number - 1 - (vote.decision.number if vote else 0)
            other = (
                self._find_other_rules(vote.height + 1 if vote else first, height) if decisions_between > 1 else None
            )
            if other is None:
                return vote

    def _bisect(self, low: int, high: int) -> Vote:
        """Return a decision that led to the rules of the block ``high``, which differ from those of ``low``."""
        rule_set = self._rule_set(high)
        while low + 1 < high:
            middle = (low + high) // 2
            if self._rule_set(middle) == rule_set:
                high = middle
            else:
                low = middle
        # The block with a decision still follows the earlier rules.
        vote = vote_in(read_final_block(self._store, low), self._genesis)
        if vote is None:
            raise StoreDamaged("the rules change without a decision", where=f"height {low}")
        return vote

    def _find_other_rules(self, low: int, high: int) -> int | None:
        """Return a block between two with the same rules that has other rules, if there is one."""
        rule_set = self._rule_set(high)
        searched = low, read_final_id(self._store, high - 1)
        # Only a search in vain reads every header. Requests that arrive meanwhile wait for its result.
        with _SEARCHING:
            if searched in _UNCHANGED:
                return None
            # Ever finer steps find rules that lasted for long after a few reads.
            for step in (1 << bits for bits in reversed(range((high - low).bit_length()))):
                for height in range(low + step - 1, high, 2 * step):
                    if self._rule_set(height) != rule_set:
                        return height
            _UNCHANGED.add(searched)
        return None

    def _rule_set(self, height: int) -> bytes:
        if height > self._final.height:
            return self._final.state.rule_set
        return read_final_header(self._store, height).rule_set

    def _time_ms(self, height: int) -> int:
        return block_time_ms(self._genesis, read_final_header(self._store, height).slot)

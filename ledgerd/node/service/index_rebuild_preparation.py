"""Saves the rows of a damaged index that peers cannot restore, and decides when a node may stop to rebuild the index.

Also detects when the new index has caught up with the chain. No other rows need to be saved: a snapshot brings the
state, and the backfill derives everything else from the blocks.
During the rebuild, the node signs and confirms nothing, so the damaged index can be used again if the rebuild fails.

Source: docs/operate/runbook.md, "The store is damaged"; docs/adr/0028.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from pathlib import Path
from types import MappingProxyType
from typing import Final, NamedTuple

from consensus.engine import Engine
from consensus.held_blocks import read_held_blocks
from consensus.rows import (
    DROPPED,
    EVIDENCE_PREFIX,
    FINAL_POINT,
    DroppedBlocksRow,
    FinalPoint,
    SigningWaitRow,
    read_dropped_blocks,
    signing_wait_key,
    vote_guard_key,
)
from ledger.codec import decode, encode
from ledger.errors import EncodingError, InvalidTransaction, StoreDamaged, StoreFull, UnusableTransaction
from ledger.state.daily_record_digests import will_allow_snapshots
from ledger.storage.damaged_index import BodyPointer, find_pending_bodies, find_recent_bodies
from ledger.storage.data_directory import check_free_space
from ledger.storage.leveldb import RESERVE_BYTES, LevelStore
from ledger.storage.store import KeySpace, Store, StoreView, WriteBatch
from ledger.transaction import LIFETIME_MS_MAX, Transaction
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.node.core.backfill.goal import set_backfill_goal
from ledgerd.node.service.node import Node

CHECK_S: Final = 1.0
"""Interval of checks for damage."""
BATCH_BYTES: Final = 4 << 20
"""Size of the pending transactions in one write."""
PENDING_AGE_MS_MAX: Final = LIFETIME_MS_MAX + HOUR_MS
"""A transaction that was stored longer ago than this has expired. The hour allows for wrong clocks."""

Row = tuple[bytes, bytes]


def is_index_damage(error: Exception, data: Path) -> bool:
    """Return whether an error is damage of the index (LevelDB) of a node's store."""
    return isinstance(error, StoreDamaged) and error.where == str(data / "db")


# -- rows to preserve -------------------------------------------------------------------------------------------------


class PreservedRows(NamedTuple):
    """Readable rows of a damaged index that peers cannot provide.

    Attributes:
        guards: what each key of this node has signed last, so that it never signs a contradiction; keys whose rows are
            unreadable are missing.
        others: evidence of double signing, and further rows that the caller asked for.
        final_height: height of the final block; 0 if unreadable.
        goal_height: the lowest block that the node had, or was fetching; None if unreadable.
        archived_below: the blocks below this height were only in the archive; None if unreadable.
    """

    guards: Mapping[bytes, Sequence[Row]] = MappingProxyType({})
    others: Sequence[Row] = ()
    final_height: int = 0
    goal_height: int | None = None
    archived_below: int | None = None


def read_preserved_rows(rows: StoreView, key_ids: Iterable[bytes], other_row_keys: Iterable[bytes]) -> PreservedRows:
    """Read the rows to preserve from a damaged index, as far as they are readable. Raises StoreError.

    other_row_keys: keys of further rows to preserve.
    """
    guards = dict[bytes, Sequence[Row]]()
    others = list[Row]()
    height = 0
    for key_id in key_ids:
        # Each read by its key: these rows are recent, and probably in an intact file.
        with suppress(StoreDamaged):
            found = [(row_key, rows.get(row_key)) for row_key in (vote_guard_key(key_id), signing_wait_key(key_id))]
            if found[0][1] is not None:
                guards[key_id] = [(row_key, value) for row_key, value in found if value is not None]
    with suppress(StoreDamaged):
        others += rows.scan(EVIDENCE_PREFIX, EVIDENCE_PREFIX + b"\xff" * 21)
    for row_key in other_row_keys:
        with suppress(StoreDamaged):
            value = rows.get(row_key)
            others += [] if value is None else [(row_key, value)]
    with suppress(StoreDamaged):
        point = rows.get(FINAL_POINT)
        height = 0 if point is None else decode(point, FinalPoint).height
    goal_height = archived_below = None
    with suppress(StoreDamaged):
        goal_height = read_held_blocks(rows).goal_height
    with suppress(StoreDamaged):
        archived_below = read_dropped_blocks(rows).floor
    return PreservedRows(guards, others, height, goal_height, archived_below)


def find_unfinal_bodies(data: Path, rows: StoreView | None, now_ms: int) -> list[BodyPointer]:
    """Return the stored transactions that may still be pending, without reading the whole history.

    rows: the damaged index; None if it cannot be opened. Raises StoreError.
    """
    if rows is not None:
        with suppress(StoreDamaged):
            return find_pending_bodies(data, rows)
    return find_recent_bodies(data, since_ms=now_ms - PENDING_AGE_MS_MAX)


def _has_all_blocks(store: Store) -> bool:
    """Return whether a store is known to have all blocks since genesis, without its archive."""
    try:
        return read_held_blocks(store).first_height == 1 and not read_dropped_blocks(store).floor
    except StoreDamaged:
        return False


def signing_guard_rows(preserved: PreservedRows, key_ids: Iterable[bytes]) -> list[Row]:
    """Return rows for the new index that say what each key of this node has signed last.

    A key whose row was unreadable is marked as ``lost``, and waits before it signs again.
    """
    lost = encode(SigningWaitRow("lost"))
    return [row for key_id in key_ids for row in preserved.guards.get(key_id, [(signing_wait_key(key_id), lost)])]


def write_pending_transactions(
    store: Store, engine: Engine, candidates: Iterable[tuple[bytes, bytes]], now_ms: int
) -> None:
    """Queue those transactions in a new index that are in no final block, and still valid. Raises StoreError.

    candidates: the id and the bytes of each transaction that may be pending.
    """
    batch = WriteBatch()
    size = 0
    for tx_id, raw in candidates:
        with suppress(EncodingError, InvalidTransaction, UnusableTransaction):
            if engine.final_height(tx_id) is None and _is_still_valid(raw, engine, now_ms):
                batch.puts.append((KeySpace.PENDING.value + tx_id, b""))
                batch.bodies += [] if store.has_body(tx_id) else [(tx_id, raw)]
                size += len(raw)
        if size >= BATCH_BYTES:
            store.write(batch)
            batch = WriteBatch()
            size = 0
    store.write(batch)


def _is_still_valid(raw: bytes, engine: Engine, now_ms: int) -> bool:
    """Return whether a later block may contain a transaction, judging by its expiry and its records."""
    if decode(raw, Transaction).envelope.expires_ms <= now_ms:
        return False
    tx = engine.check_block_transaction(raw)
    return tx.payload is not None or any(
        group.keys - engine.index.find(group.minute, group.keys) for group in tx.minutes
    )


def write_preserved_rows(store: Store, preserved: PreservedRows, key_ids: Iterable[bytes]) -> None:
    """Write the preserved rows to a new index that has caught up with the chain. Raises StoreError.

    key_ids: this node's keys. A key whose last signatures were not preserved has to wait before it signs again.
    """
    rows = [*preserved.others, *signing_guard_rows(preserved, key_ids)]
    if preserved.archived_below:
        rows.append((DROPPED, encode(DroppedBlocksRow(preserved.archived_below, preserved.archived_below))))
    store.write(WriteBatch([*rows]))
    # If it is unknown which blocks the node had, it gets them all.
    set_backfill_goal(store, preserved.goal_height or 1)


# -- when to stop ------------------------------------------------------------------------------------------------------


class VotingSetView(NamedTuple):
    """The voting set as seen by this node.

    Attributes:
        slot: the current slot.
        final_height: height of this node's final block.
        rank: position of this node in the voting set; None if it is not in the set.
        voters: size of the voting set.
        votes: for each connected producer of the set, by its key: height of the last block that it voted for.
    """

    slot: int
    final_height: int
    rank: int | None
    voters: int
    votes: dict[bytes, int]


class NodeStopCondition:
    """Decides when a node may stop to rebuild its index, so that never too many nodes stop at the same time.

    The nodes of the voting set take turns of three heartbeats each; a heartbeat is the interval at which an idle chain
    has blocks. A node may stop only during the first heartbeat of its turn. So there is a new block before the next
    node's turn, and the next node sees that the stopped node has not voted for this block.
    """

    def __init__(self, heartbeat_slots: int, slot_ms: int = 1_000) -> None:
        self._heartbeat = heartbeat_slots
        self._slot_ms = slot_ms
        self._first_height: int | None = None

    def reason_to_wait(self, others: VotingSetView, is_quorum: Callable[[AbstractSet[bytes]], bool]) -> str:
        """Return the reason why the node must not stop now; empty if it may stop.

        is_quorum: returns whether the producers with these keys are a quorum.
        """
        if self._first_height is None:
            self._first_height = others.final_height
        if others.final_height == self._first_height:
            # Earlier votes may be of nodes that are offline now.
            return "no new block has been finalised yet"
        voting = {key_id for key_id, height in others.votes.items() if height >= others.final_height}
        if not is_quorum(voting):
            return f"the other producers cannot form a quorum (only {len(voting)} voting)"
        turn, into = divmod(others.slot, 3 * self._heartbeat)
        if others.rank is not None and (turn % others.voters != others.rank or into >= self._heartbeat):
            turns = (others.rank - turn) % others.voters or others.voters
            wait_s = (turns * 3 * self._heartbeat - into) * self._slot_ms // 1000
            return f"another node is scheduled to rebuild first; this node's turn begins in {wait_s} s"
        return ""


def current_voting_set_view(node: Node) -> VotingSetView:
    """Return the voting set and its last votes, as this node sees them now."""
    engine = node.engine
    voters = sorted({p.key_id for voting_set in engine.head.next_voting for p in voting_set.producers})
    own = node.identity.voting_keys_of_members(engine.ids_of_own_keys)
    connected = [] if node.driver.transport is None else [peer.key_id for peer in node.driver.transport.peers]
    votes = {
        key_id: node.last_vote_height(key_id) or 0 for key_id in node.identity.voting_keys_of_members(connected) - own
    }
    rank = next((rank for rank, key_id in enumerate(voters) if key_id in own), None)
    return VotingSetView(engine.slot_at(now_ms()), engine.final.height, rank, len(voters), votes)


def _space_problem(data: Path) -> str:
    """Return an error text if the disk has no space for a second index, else an empty text."""
    size = 0
    for file in (data / "db").iterdir():
        # LevelDB may delete files meanwhile.
        with suppress(FileNotFoundError):
            size += file.stat().st_size
    try:
        check_free_space(data, size + RESERVE_BYTES)
    except StoreFull as error:
        return error.sentence()
    return ""


async def watch_index_damage(
    node: Node, store: LevelStore, data: Path, index_damage: asyncio.Future[StoreDamaged]
) -> None:
    """Watch for damage of the index, and set ``index_damage`` as soon as the node may stop to rebuild the index.

    The program then stops the node. A node may stop if the other producers are a quorum without it, and if its disk has
    space for a second index. Returns at once, without watching, if peers could not restore the index.
    """
    log = get_log("store")
    condition = None
    if not will_allow_snapshots(node.genesis) and not _has_all_blocks(store):
        # Peers cannot restore its state, neither by blocks nor by a snapshot: the operator has to decide.
        return
    while True:
        await poll_until(lambda: store.damage, CHECK_S)
        # Segment files are repaired first, because the rebuild needs the transactions.
        damage = store.damage if not store.damaged_files else None
        if damage is None:
            continue
        condition = condition or NodeStopCondition(node.state.parameters.heartbeat_slots, node.state.parameters.slot_ms)
        reason = condition.reason_to_wait(current_voting_set_view(node), node.engine.is_quorum) or _space_problem(data)
        if not reason:
            index_damage.set_result(damage)
            return
        log.warning("repair waits for other nodes", reason=reason)


def is_caught_up(node: Node, final_height: int) -> bool:
    """Return whether a rebuilt index has reached ``final_height`` and the final height of a quorum of peers."""
    own_height = node.engine.final.height
    reported = {peer.key_id: peer.final_height for peer in node.peers()}
    passed = [key_id for key_id, height in reported.items() if height is not None and height <= own_height]
    own = node.identity.voting_keys_of_members([node.identity.connection_key.key_id])
    return own_height >= final_height and node.engine.is_quorum(node.identity.voting_keys_of_members(passed) | own)

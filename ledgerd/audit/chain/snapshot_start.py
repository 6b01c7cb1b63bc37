"""Starts the audit of a node that joined by a snapshot.

No node is trusted: the genesis proves the voting set that made the snapshot's block final, that block's header proves
the state and history, and the state proves the record keys. Earlier blocks are not audited.

Source: docs/audit/audit.md, "A node that joined by a snapshot".
"""

from array import array
from typing import Final

from consensus.position_from_headers import VotingSetStart, are_headers_sufficient, check_linked, derive_position
from consensus.recovery import make_final_point
from consensus.rows import BACKFILL, AuditStartRow, read_header, read_voting_set_changes
from consensus.snapshot_records import row_sort_number, verify_day
from consensus.votes import VotingSet
from ledger import merkle
from ledger.block import Height, SealedHeader, Slot, block_id_of
from ledger.errors import InvalidProof, StoreDamaged
from ledger.state.daily_record_digests import DAY_MINUTES
from ledger.state.record_index import Overlay
from ledger.state.record_pages import split_keys
from ledger.state.state import State, state_from_rows
from ledger.state.transition import ChainState, block_time_ms
from ledger.storage.store import KeySpace, Store, space_range
from ledgerd.audit.chain.auditor import ChainAuditor
from ledgerd.audit.chain.index_rows import ExpectedRowCounts
from ledgerd.audit.proofs.history_tree import HistoryTree
from ledgerd.audit.proofs.voting_sets import check_final_block, check_set_change

_NAMED: Final = "joined"


def start_after_snapshot(store: Store, base: AuditStartRow, auditor: ChainAuditor) -> ExpectedRowCounts:
    """Let an auditor begin at the snapshot's block; return how many index rows the store should have up to there.

    Raises InvalidProof or StoreDamaged.
    """
    header = base.proof.header
    changes = _voting_sets_until_snapshot(store, base, auditor.founders, auditor.chain.chain_id)
    state = state_from_rows(base.state, header.state_root)
    headers = _read_headers(store, base)
    block_id = block_id_of(header)
    history = _history_before(store, base, auditor.chain.chain_id).append(merkle.leaf_hash(block_id))
    chain = ChainState(auditor.chain.chain_id, Height(header.height), Slot(header.slot), block_id, state, history)
    auditor.continue_after(make_final_point(*derive_position(chain, headers, changes)), header, state)
    time_ms = block_time_ms(auditor.genesis, header.slot)
    spent = {tx_id: entry.until_ms for entry in state.entries_of("spent").values() for tx_id in entry.tx_ids}
    auditor.index.add_block_contents(header.height, Overlay(), spent, time_ms)
    rows = _add_records(store, state, header.height, auditor, time_ms)
    return ExpectedRowCounts(header.height, len(spent), rows, rows)


def _voting_sets_until_snapshot(
    store: Store, base: AuditStartRow, founders: VotingSet, chain_id: bytes
) -> dict[int, VotingSetStart]:
    """Return the voting sets from genesis to the one that made the snapshot's block final, by number.

    Each comes with the height at which the change to it began. If a change is pending at the snapshot's block, the next
    voting set is included.
    """
    changes = {0: VotingSetStart(0, founders)}
    current = base.proof.voting.set_id
    for set_id, proof in enumerate(read_voting_set_changes(store)[:current], 1):
        next_set = check_set_change(proof, changes[set_id - 1].voting_set, chain_id, where=f"set_change_row[{set_id}]")
        assert proof.voting.pending is not None
        changes[set_id] = VotingSetStart(proof.voting.pending.height, next_set)
    # [REJECT] The voting set changes lead to the set that made the snapshot's block final
    if current not in changes:
        raise InvalidProof(
            "voting set changes are missing", where="set_change_row", expected=current, actual=len(changes) - 1
        )
    pending = check_final_block(base.proof, changes[current].voting_set, chain_id, where=_NAMED)
    if pending is not None and base.proof.voting.pending is not None:
        changes[current + 1] = VotingSetStart(base.proof.voting.pending.height, pending)
    return changes


def _read_headers(store: Store, base: AuditStartRow) -> list[SealedHeader]:
    """Return the header of the snapshot's block, preceded by the earlier headers that checks of later blocks need."""
    headers: list[SealedHeader] = []
    while not are_headers_sufficient(headers):
        block_id = headers[0].header.parent_id if headers else block_id_of(base.proof.header)
        sealed = read_header(store, block_id)
        if sealed is None:
            raise StoreDamaged("the header is missing", where=f"block {block_id.hex()}")
        headers.insert(0, sealed)
    check_linked(headers[:-1], headers[-1])
    return headers


def _history_before(store: Store, base: AuditStartRow, chain_id: bytes) -> merkle.Frontier:
    """Return the Merkle tree over the ids of the blocks before the snapshot's block."""
    size = base.proof.header.height
    tree = HistoryTree(store, chain_id)
    subtrees = []
    begin = 0
    for bit in range(size.bit_length() - 1, -1, -1):
        if (size >> bit) & 1:
            subtrees += tree.subtree_roots(begin >> bit, 1, 1 << bit)
            begin += 1 << bit
    history = merkle.Frontier(size, tuple(subtrees))
    # [REJECT] The stored history has the root that the header states
    if history.root() != base.proof.header.history_root:
        expected = base.proof.header.history_root
        raise InvalidProof(
            "invalid snapshot: its history does not match the header", where="history_row", expected=expected
        )
    return history


def _add_records(store: Store, state: State, height: int, auditor: ChainAuditor, time_ms: int) -> int:
    """Add the records in blocks up to ``height`` to the auditor's index, so that it recognises later duplicates.

    The record keys come from the store, and must agree with the state. Returns how many rows of the store have them.
    """
    days = state.entries_of("counted")
    has_backfill = store.get(BACKFILL) is not None
    rows = 0
    positions: dict[bytes, array[int]] = {}
    for key, value in store.scan(*space_range(KeySpace.RECORD)):
        minute = int.from_bytes(key[1:5])
        row_height = int.from_bytes(key[5:])
        if row_height > height:
            continue
        name = (minute // DAY_MINUTES).to_bytes(4)
        if has_backfill and state.horizon is not None and minute // DAY_MINUTES < state.horizon.oldest_day:
            # A backfill has added them. They cannot affect any later block.
            continue
        # [REJECT] The state lists the day of these record keys
        if name not in days:
            raise InvalidProof(
                "invalid snapshot: it contains record keys for an unexpected day", where=f"record_row[minute {minute}]"
            )
        positions.setdefault(name, array("Q")).append(row_sort_number(minute, row_height))
        overlay = Overlay()
        overlay.add(minute, frozenset(split_keys(value)))
        auditor.index.add_block_contents(row_height, overlay, {}, time_ms)
        rows += 1
    for name, day in days.items():
        verify_day(store, name, positions.get(name, array("Q")), day)
    return rows

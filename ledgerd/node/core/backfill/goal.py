"""Decides whether a node that began with a snapshot fetches the earlier blocks, and records that in its store.

The lowest height that the node has, or is fetching, is also in a file of its own, which survives the loss of the index.

Source: docs/operate/history.md, "When a node backfills".
"""

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from consensus.held_blocks import read_held_blocks
from consensus.rows import (
    BACKFILL,
    BackfillRow,
    JoinedSnapshotRow,
    read_audit_start,
    read_final_id,
    read_header,
    read_joined_snapshot,
)
from ledger.codec import decode_noncanonical, encode
from ledger.errors import EncodingError, StoreError, StoreFull
from ledger.genesis import Genesis
from ledger.state.state import state_from_rows
from ledger.state.transition import block_time_ms
from ledger.storage.durable_files import disk_errors, store_file
from ledger.storage.segments import Segments
from ledger.storage.store import Store, WriteBatch
from ledger.transaction import Transaction
from ledgerd.audit.archive.archive_file import ARCHIVE_SUFFIX, Span, archive_name
from ledgerd.audit.archive.storage import ArchiveStorage

FIRST_HEIGHT_FILE: Final = "first-height"
"""The file in a node's directory with the lowest height that a repair restores. Without it, a repair restores all."""


def set_backfill_goal(store: Store, goal_height: int) -> None:
    """Have a node fetch the blocks from ``goal_height`` on, unless it began at genesis. Raises StoreError."""
    held = read_held_blocks(store)
    if read_joined_snapshot(store) is not None:
        row = BackfillRow(held.first_height, min(goal_height, held.goal_height))
        store.write(WriteBatch([(BACKFILL, encode(row))]))


def save_first_height(store: Store, data: Path) -> None:
    """Keep the lowest height that the node has or is fetching outside its index. Raises StoreError."""
    height = read_held_blocks(store).goal_height
    if height == read_first_height(data):
        return
    # After a crash or on a full disk, no file is better than one that would make a repair drop blocks.
    with disk_errors(data):
        (data / FIRST_HEIGHT_FILE).unlink(missing_ok=True)
    if height > 1:
        with suppress(StoreFull):
            store_file(data / FIRST_HEIGHT_FILE, b"%d\n" % height)


def read_first_height(data: Path) -> int:
    """Return the height that ``save_first_height`` has kept; 1 if there is no readable one."""
    with suppress(OSError, ValueError):
        return max(int((data / FIRST_HEIGHT_FILE).read_bytes()), 1)
    return 1


def had_agreement_at_join(store: Store, key_ids: Collection[bytes]) -> bool:
    """Return whether a node joined by a snapshot that has an agreement of its member. Raises StoreError.

    The terms and statements of that agreement are in earlier blocks. key_ids: the node's keys.
    """
    # After a repair, the snapshot is a later one than that of the join, and the backfill's goal is set already.
    start = read_audit_start(store) if store.get(BACKFILL) is None else None
    if start is None:
        return False
    state = state_from_rows(start.state, start.proof.header.state_root)
    members = {state.keys[key_id].member_id for key_id in key_ids if key_id in state.keys}
    return any(members.intersection(pair) for pair in state.entries_of("agreement"))


def has_dropped_history(store: Store, genesis: Genesis, data: Path, archive: ArchiveStorage | None) -> bool:
    """Return whether a repair has cut off blocks that the node had, without noting that. Raises StoreError.

    Such a repair looks like a join by a snapshot, but the node has segments or archive files from before the snapshot.
    """
    joined = read_joined_snapshot(store)
    if joined is None or store.get(BACKFILL) is not None:
        return False
    if _has_earlier_segment(store, genesis, joined, Segments(data / "segments", is_read_only=True)):
        return True
    # An archive that is unavailable now is looked at again at the next start.
    with suppress(StoreError):
        names = [] if archive is None else [name for name in archive.names() if name.endswith(ARCHIVE_SUFFIX)]
        # Names sort by their first height. The node's own files begin above the snapshot.
        return bool(names) and names[0] < archive_name(Span(b"", joined.height + 1, 0))
    return False


def _has_earlier_segment(store: Store, genesis: Genesis, joined: JoinedSnapshotRow, segments: Segments) -> bool:
    oldest = min(segments.numbers(), default=None)
    if oldest is None:
        return False
    with suppress(OSError):
        if segments.path(oldest).stat().st_mtime * 1000 < joined.at_ms:
            return True
    # A restore changes the times of files. But no node accepts a transaction that expired before its snapshot.
    snapshot = read_header(store, read_final_id(store, joined.height) or b"")
    first = segments.scan_portion(oldest, 0)[:1]
    if snapshot is None or not first:
        return False
    with suppress(EncodingError):
        envelope = decode_noncanonical(segments.read(*first[0]), Transaction).envelope
        return envelope.expires_ms <= block_time_ms(genesis, snapshot.header.slot)
    return False

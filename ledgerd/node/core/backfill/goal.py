"""Decides whether a node that began with a snapshot fetches the earlier blocks, and records that in its store.

Source: docs/operate/history.md, "When a node backfills".
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from consensus.held_blocks import read_held_blocks
from consensus.rows import BACKFILL, BackfillRow, JoinedSnapshotRow, read_final_id, read_header, read_joined_snapshot
from ledger.codec import decode_noncanonical, encode
from ledger.errors import EncodingError, StoreError
from ledger.genesis import Genesis
from ledger.state.transition import block_time_ms
from ledger.storage.segments import Segments
from ledger.storage.store import Store, WriteBatch
from ledger.transaction import Transaction
from ledgerd.audit.archive.archive_file import ARCHIVE_SUFFIX, Span, archive_name
from ledgerd.audit.archive.storage import ArchiveStorage


def set_backfill_goal(store: Store, goal_height: int) -> None:
    """Have a node fetch the blocks from ``goal_height`` on, unless it began at genesis. Raises StoreError."""
    held = read_held_blocks(store)
    if read_joined_snapshot(store) is not None:
        row = BackfillRow(held.first_height, min(goal_height, held.goal_height))
        store.write(WriteBatch([(BACKFILL, encode(row))]))


def has_dropped_history(store: Store, genesis: Genesis, data: Path, archive: ArchiveStorage | None) -> bool:
    """Return whether a repair by release 1.6 or earlier has cut off blocks that the node had. Raises StoreError.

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

"""What the backfill of a simulated node needs: the node itself, and the damaged index that a repair has replaced."""

from collections.abc import Callable, Sequence

from consensus.engine import Engine
from ledger.storage.store import Store, read_if_available
from p2p.gossip import Gossip
from p2p.sync import Sync

UNREADABLE_DIVISOR = 5
"""One in this many rows of a damaged index cannot be read."""


class SimBackfillHost:
    """Implements ``BackfillHost``. wake: makes the node write and send its output soon."""

    def __init__(self, engine: Engine, gossip: Gossip, sync: Sync, wake: Callable[[], None]) -> None:
        self._engine = engine
        self._gossip = gossip
        self._sync = sync
        self._wake = wake

    def is_behind(self) -> bool:
        """Return whether the node is fetching new blocks."""
        return self._sync.status().state == "syncing"

    def require_room(self) -> None:
        """Do nothing: a simulated disk is never full."""

    def transactions_added(self, tx_ids: Sequence[bytes]) -> None:
        """Tell the engine and the gossip that old transactions are final."""
        self._engine.note_final_before_snapshot(tx_ids)
        self._gossip.forget(tx_ids)
        self._wake()

    def blocks_added(self, first_height: int) -> None:
        """Tell the peers that the node has earlier blocks now."""
        self._sync.set_first_height(first_height)
        self._wake()

    def note_records_before_snapshot(self, height: int) -> None:
        """Pass the height of the latest block with transactions to the engine."""
        self._engine.note_records_before_snapshot(height)
        self._wake()


class SimReplacedIndex:
    """Implements ``ReplacedRows`` with a node's former store, of which some rows are unreadable."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def get(self, row_key: bytes) -> bytes | None:
        """Return the value of a row; None if it is missing or unreadable."""
        return self._store.get(row_key) if sum(row_key) % UNREADABLE_DIVISOR else None

    def body(self, tx_id: bytes) -> bytes | None:
        """Return a transaction; None if it is missing, unreadable or damaged."""
        return read_if_available(self._store.body, tx_id) if sum(tx_id) % UNREADABLE_DIVISOR else None

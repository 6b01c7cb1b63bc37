"""Messages to peers: the status of this node's chain, and which votes and headers it has seen from the peer's keys.

After a start, a node waits for these reports before it votes, so that it never contradicts an earlier signature.

Source: docs/spec/protocol.md, "Peering".
"""

from collections.abc import Callable

from consensus.engine import Engine
from consensus.restart_guard import PeerReport
from consensus.rows import read_block, read_header
from ledger.block import SealedHeader
from ledger.storage.store import Store
from ledgerd.base.runtime.clock import now_ms as wall_ms
from ledgerd.base.runtime.program_version import program_version
from p2p import limits
from p2p.messages import Seen, Status
from p2p.peer_scores import PeerId

NO_MEMBER_ID = "-"
"""Sent as member id by a node that is not admitted yet."""


class LocalChainView:
    """Tells the synchronisation with peers which blocks and transactions this node has.

    Implements ``p2p.chain_download.ChainView``.

    has_transaction: returns whether a transaction is on disk.
    """

    def __init__(
        self,
        engine: Engine,
        store: Store,
        member_id: Callable[[], str | None],
        has_transaction: Callable[[bytes], bool],
    ) -> None:
        self._engine = engine
        self._store = store
        self._member_id = member_id
        self.has_transaction = has_transaction
        self.block = lambda block_id: engine.block(block_id) or read_block(store, block_id)
        self.block_id_at = engine.block_id_at
        self.check_header = engine.check_header

    def status(self) -> Status:
        """Return this node's status message."""
        head = self._engine.head
        final = self._engine.final
        return Status(
            head_height=head.height,
            head_id=head.block_id,
            head_slot=max(head.slot, 0),
            justified_height=head.justified_height,
            final_height=final.height,
            final_id=final.block_id,
            member_id=self._member_id() or NO_MEMBER_ID,
            agent=f"ledgerd/{program_version()}",
        )

    def has_block(self, block_id: bytes) -> bool:
        """Return whether a block was accepted here, final or not."""
        return self.header(block_id) is not None or block_id == self._engine.chain_id

    def header(self, block_id: bytes) -> SealedHeader | None:
        """Return the header of an accepted block, without reading its body from disk."""
        tree = self._engine.tree
        node = tree.get(block_id) or tree.made_final.get(block_id)
        if node is None:
            return read_header(self._store, block_id)
        return node.block.sealed if node.block is not None else None


class SignatureReports:
    """Makes and processes ``Seen`` messages, which tell a peer the latest votes and block headers signed with its keys.

    After a start, a node waits for these reports before it votes, so that it never contradicts an earlier signature.
    """

    def __init__(self, engine: Engine, now_ms: Callable[[], int] = wall_ms) -> None:
        self._engine = engine
        self._now_ms = now_ms

    def make_report(self, peer_id: PeerId, skew_ms: int | None) -> Seen:
        """Return the message with the latest signatures by a peer's keys, and the skew of its clock."""
        keys = self._engine.head.chain.state.keys
        owner = keys.get(peer_id)
        ids = [key_id for key_id, key in keys.items() if owner is not None and key.member_id == owner.member_id]
        votes, headers = self._engine.signing.latest_signatures_of(ids)
        most = limits.SEEN_KEYS_MAX
        return Seen(self._engine.final.height, self._now_ms(), skew_ms, votes[:most], headers[:most])

    def receive_report(self, peer_id: PeerId, seen: Seen) -> None:
        """Record which votes and headers signed with this node's keys a peer has seen, so as not to contradict them.

        Raises InvalidVote or InvalidBlock for a signature that is not of these keys.
        """
        engine = self._engine
        report = PeerReport(seen.final_height, engine.slot_at(seen.now_ms))
        engine.signing.receive_report(peer_id, report, seen.votes, seen.headers, slot=engine.slot_at(self._now_ms()))

"""A final block is always readable, and is reported as final once that is on disk."""

from ledger.storage.store import WriteBatch
from tests.ledgerd.audit.chains import Cluster, Peer, fill, make_genesis


class Watched(Peer):
    """A producer whose final blocks are asked for while they are being written."""

    asked = 0

    def take(self) -> list:
        before, made_final = self.engine.final, self.engine.tree.root
        ready = self.engine.take_ready()
        for height in range(1, made_final.height + 1):
            block_id = self.engine.block_id_at(height)
            assert block_id is not None, f"block {height} is lost while it is written"
            assert self.engine.block(block_id) is not None
            self.asked += 1
        assert self.engine.final is before
        self.store.write(WriteBatch(puts=ready.puts))
        self.engine.written()
        assert self.engine.final is made_final
        assert not self.engine.tree.made_final
        return ready.messages


def test_blocks_finalised_in_one_batch_are_readable_before_being_written() -> None:
    cluster, newcomers = Cluster(make_genesis()), Cluster(make_genesis())
    fill(cluster)
    source, newcomer = cluster.peers[0], newcomers.peers[0].engine
    for height in range(1, source.engine.final.height + 1):
        block = source.engine.block(source.engine.block_id_at(height) or b"")
        assert block is not None
        for item in block.body:
            newcomers.submit(source.store.body(item.tx_id) or b"")
        newcomer.receive_block(block, now_ms=cluster.now_ms)
    assert newcomer.final.height == 0
    assert newcomer.tree.root.height > 5
    for height in range(1, newcomer.tree.root.height + 1):
        assert newcomer.block(newcomer.block_id_at(height) or b"") is not None


def test_a_final_block_is_not_lost_while_it_is_written() -> None:
    """A final block stays readable while it is being written. Otherwise the API would answer 404 until the sync."""
    cluster = Cluster(make_genesis())
    cluster.peers = [Watched(peer.engine, peer.store) for peer in cluster.peers]
    fill(cluster)
    for peer in cluster.peers:
        assert peer.engine.final.height >= 10
        assert peer.asked > 50
        heights = range(peer.engine.final.height + 1)
        assert [peer.engine.block_id_at(at) for at in heights] == [
            cluster.peers[0].engine.block_id_at(at) for at in heights
        ]

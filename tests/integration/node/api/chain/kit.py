"""Samples and helpers that several test files share."""

from collections.abc import Sequence

from ledger.genesis import chain_id_of
from ledger.storage.store import WriteBatch
from tests.integration.api_node import ApiNode
from tests.ledgerd.audit.chains import Cluster


class ChainNode(ApiNode):
    """A node of the chain that elects, rotates and strikes."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.genesis, self.chain_id = cluster.genesis, chain_id_of(cluster.genesis)
        self.engine, self.store = cluster.peers[0].engine, cluster.peers[0].store

    async def write_rows(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        """Write to the store of the cluster, and not to the one that ``ApiNode`` makes."""
        if self.failure is not None:
            raise self.failure
        self.store.write(WriteBatch([*rows]))

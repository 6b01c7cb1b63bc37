"""Samples and helpers that several test files share."""

from collections.abc import Iterator

from ledger.genesis import Genesis, chain_id_of
from ledger.storage.store import Store
from ledgerd.audit.chain.raw_blocks import RawBlock, RawFinality, read_final_block_range, read_finality, read_raw_block
from ledgerd.audit.chain.source import ChainSource
from tests.ledgerd.audit.chains import NEXT_KEY, NODE_KEYS
from tests.ledgerd.audit.forgery import all_variants

KEYS = {key.key_id: key for key in (*NODE_KEYS.values(), NEXT_KEY)}
VARIANTS = all_variants()
AUDITED = [name for name, variant in VARIANTS.items() if variant.field]


class StoreSource(ChainSource):
    """An open store, its derived rows included."""

    def __init__(self, store: Store, genesis: Genesis) -> None:
        self.name = "store"
        self.store = store
        self.head = read_final_block_range(store, chain_id_of(genesis))

    def genesis(self) -> bytes | None:
        return None

    def open(self, chain_id: bytes) -> None:
        pass

    def blocks(self) -> Iterator[RawBlock]:
        for height in range(1, self.head.final_height + 1):
            yield read_raw_block(self.store, height)

    def finality(self) -> RawFinality:
        return read_finality(self.store, self.head)

    def close(self) -> None:
        pass

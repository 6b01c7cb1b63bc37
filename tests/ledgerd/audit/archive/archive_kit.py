"""Archives of the audit's chain, in files of four heights, and ways to change them."""

import io
from collections.abc import Callable
from dataclasses import dataclass, replace

from ledger.genesis import Genesis, chain_id_of
from ledger.storage.store import Store
from ledgerd.audit.archive.archive_file import (
    ArchivedBlock,
    ArchiveProof,
    ArchiveReader,
    Span,
    encode_archive,
    make_archive,
    span_of_file,
)
from ledgerd.audit.proofs.final_block import ProofReader

HEIGHTS = 4


def archive_of(store: Store, genesis: Genesis, number: int, *, heights: int = HEIGHTS) -> bytes:
    """Return a file of the chain in ``store``."""
    span = span_of_file(chain_id_of(genesis), number, heights=heights)
    return b"".join(make_archive(store, ProofReader(store, genesis), span))


def opened(data: bytes) -> ArchiveReader:
    return ArchiveReader(io.BytesIO(data), name="calls.archive")


@dataclass(frozen=True)
class Pieces:
    """A file taken apart, to be put together again with something changed."""

    span: Span
    blocks: list[ArchivedBlock]
    proof: ArchiveProof

    @classmethod
    def of(cls, data: bytes) -> Pieces:
        reader = opened(data)
        return cls(reader.span, list(reader.blocks()), reader.proof())

    def with_block(self, index: int, change: Callable[[ArchivedBlock], ArchivedBlock]) -> Pieces:
        return replace(self, blocks=[*self.blocks[:index], change(self.blocks[index]), *self.blocks[index + 1 :]])

    def to_file(self) -> bytes:
        return b"".join(encode_archive(self.span, self.blocks, lambda: self.proof))

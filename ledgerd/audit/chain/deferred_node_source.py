"""A node's chain, for a reader that may not begin at the first block."""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from ledgerd.audit.chain.export import ExportReader
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.audit.chain.source import NodeSource

BEYOND_ANY_CHAIN: Final = 10**14


class DeferredNodeSource(NodeSource):
    """Requests only the genesis and the head until ``blocks`` is called.

    An open export makes the node read megabytes of its oldest blocks, possibly from its archive, until the socket's
    buffers are full.
    """

    def __init__(self, url: str) -> None:
        """Raises StoreError if the answer is not a chain."""
        self._is_reading = False
        super().__init__(url)
        self.head = replace(self.head, first_height=1)

    def blocks(self, first_height: int = 1) -> Iterator[RawBlock]:
        """Yield the node's final blocks from ``first_height`` on."""
        self._is_reading = True
        if first_height == 1:
            self._reconnect(1)
        return super().blocks(first_height)

    def _request_export(self, height: int) -> ExportReader:
        return super()._request_export(height if self._is_reading else BEYOND_ANY_CHAIN)

"""Reads the chain from a node's export, beginning at a height or a time.

Source: docs/develop/api.md, "Read the chain".
"""

from collections.abc import Iterator
from contextlib import contextmanager

from ledgerd.audit.chain.source import ExportSource, file_from_pieces
from ledgerd.remote.api_client import Client


@contextmanager
def open_export(client: Client, first_height: int, last_height: int = 0) -> Iterator[ExportSource]:
    """Yield a reader of the chain from a height up to the final block; keeps one block in memory. Raises ApiFault.

    last_height: the last block that the caller needs; 0 for all.
    """
    path = f"/v1/export?from={first_height}" + (f"&to={last_height}" if last_height else "")
    with client.stream_body(path) as pieces:
        yield ExportSource(file_from_pieces(pieces), name=client.url)


def height_since(client: Client, since_ms: int) -> int:
    """Return the height of the first final block at or after a time.

    If there is no such block, returns the height of the last final block.
    """
    low = 1
    high = max(1, client.get("/v1/head")["final"]["height"])
    while low < high:
        middle = (low + high) // 2
        if client.get(f"/v1/blocks/{middle}")["time_ms"] < since_ms:
            low = middle + 1
        else:
            high = middle
    return low

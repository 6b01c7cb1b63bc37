"""Makes vault entries as an agent does, also on releases before vault format 10."""

import os
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from ledgerd.records.vault.keyed_hashes import KeyedHashes

HAS_SEGMENTS: Final = find_spec("ledgerd.records.vault.segments") is not None
_encode: Callable[..., Any] = import_module(
    "ledgerd.records.vault.entries" if HAS_SEGMENTS else "ledgerd.records.vault.record_rows"
).encode_new_entries


def make_entries(secret: bytes, values: list[list[bytes]], setup_ms: int) -> list[Any]:
    """Return an entry with a random record key for each call, given as the values of its private fields."""
    hashes, documents = KeyedHashes(secret), [b"kamailio/" + own[-1] for own in values]
    contents = {"documents": documents} if HAS_SEGMENTS else {"contents": hashes.content_hashes(documents)}
    keys, count = [os.urandom(16) for _ in values], len(values)
    entries, _ = _encode(
        hashes, values=values, record_keys=keys, setups_ms=[setup_ms] * count, routes=[""] * count, **contents
    )
    return list(entries)

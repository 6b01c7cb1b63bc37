"""No block enters the tree without a check of its producer's signature."""

import pytest
from msgspec.structs import replace

from consensus.engine import Engine
from consensus.engine_output import MessageVerdict
from ledger.errors import InvalidBlock
from tests.consensus.bench_kit import Bench, time_of


def test_signature_is_checked_against_the_schedule_if_the_key_is_unknown(monkeypatch):
    """If only the block's own branch knows the producer's key, the signature is checked with that branch's key."""
    bench = Bench()
    bench.submit([1])
    block = bench.seal(1)
    forged = replace(block, sealed=replace(block.sealed, signature=block.sealed.signature[::-1]))
    monkeypatch.setattr(Engine, "key_entry", lambda *_: None)

    with pytest.raises(InvalidBlock, match="signature"):
        bench.observer.receive_block(forged, now_ms=time_of(1))
    assert bench.observer.receive_block(block, now_ms=time_of(1)) is MessageVerdict.ACCEPT

"""Sync abandons a download once the engine has refused one of its blocks."""

from p2p import limits
from p2p.messages import GetHeaders
from tests.p2p.test_sync import A, B, Bench, Chain, bodies_of, chain_of, headers_of


def test_download_restarts_with_another_peer_after_a_refused_block():
    """If a block is refused while its descendants are being fetched, the headers are requested from another peer."""
    blocks = chain_of(4)
    bench = Bench(Chain(), A)
    bench.hear(blocks, A)
    bench.receive(headers_of(blocks), A)
    bench.receive(bodies_of(blocks[:2]), A)
    bench.sync.peer_up(B, now_ms=0)
    bench.hear(chain_of(4, salt=1), B)
    assert len(bench.sync.take_ready().blocks) == 2

    bench.sync.block_refused(blocks[0], now_ms=0)

    assert bench.sends() == [(B, GetHeaders(1, limits.HEADERS_MAX))]

"""What earlier releases stored opens whole, and goes on with this one."""

import tarfile
from contextlib import closing
from pathlib import Path

import pytest

from ledger.genesis import VERSION_NEWEST, genesis_from_json
from ledger.state.decision import Decision
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import FORMAT_VERSION, MemoryStore, WriteBatch
from ledger.transaction import Kind
from ledgerd.audit.chain.source import DirectorySource
from ledgerd.audit.chain.verify import verify_chain
from tests.ledgerd.audit.chains import MEMBERS, Cluster, make_amendment, make_payload, make_raw

FIXTURES = Path(__file__).parents[3] / "ledger" / "fixtures"


@pytest.mark.parametrize("name", ["store-format-2", "store-format-3"])
def test_store_of_an_earlier_release_continues(tmp_path: Path, name: str) -> None:
    with tarfile.open(FIXTURES / f"{name}.tar.xz") as tar:
        tar.extractall(tmp_path, filter="data")
    data = tmp_path / "data"
    genesis = genesis_from_json((tmp_path / "genesis.json").read_bytes(), where=name)
    before = (data / "FORMAT").read_text()
    with closing(DirectorySource(data)) as source:
        assert verify_chain(source, genesis).sentence().startswith("OK: 14 blocks")
    assert (data / "FORMAT").read_text() == before, "an audit changes nothing"
    store = LevelStore(data)
    assert (data / "FORMAT").read_text() == f"ledgerd store {FORMAT_VERSION}\n"
    others = [MemoryStore() for _ in range(3)]
    for other in others:
        # The peers have what it has.
        bodies = [(row[1:], store.body(row[1:]) or b"") for row, _ in store.scan(b"\x20", b"\x21")]
        other.write(WriteBatch([*store.scan(b"\x10", b"\x20"), *store.scan(b"\x21", b"\xff")], bodies))
    cluster = Cluster(genesis, [store, *others])
    cluster.slot = 30
    cluster.submit(make_raw(genesis, range(500, 600), now_ms=cluster.now_ms))
    for _ in range(6):
        cluster.step()
    state = cluster.peers[0].engine.final.chain.state
    assert state.protocol.version == genesis.version
    assert state.entries_of("usage") == {}
    decide_on_newest_version(cluster)
    store.close()
    with closing(DirectorySource(data)) as source:
        report = verify_chain(source, genesis)
    assert report.ok
    assert report.blocks > 14


def decide_on_newest_version(cluster: Cluster) -> None:
    """Let members move their chain to the newest version of the protocol, and count in it from the block after on."""
    genesis, epoch = cluster.genesis, cluster.peers[0].engine.head.chain.state.epoch.epoch
    decision = Decision(1, VERSION_NEWEST, None, None, epoch, epoch + 9)
    amendment = make_amendment(genesis, decision, MEMBERS)
    cluster.submit(make_payload(genesis, Kind.AMEND, amendment, now_ms=cluster.now_ms, member="alfa"))
    for _ in range(4):
        cluster.step()
    raw = make_raw(genesis, range(600, 700), now_ms=cluster.now_ms)
    cluster.submit(raw)
    for _ in range(4):
        cluster.step()
    state = cluster.peers[0].engine.final.chain.state
    assert state.protocol.version == VERSION_NEWEST
    assert {name: usage.record_bytes for name, usage in state.entries_of("usage").items()} == {"alfa": len(raw)}

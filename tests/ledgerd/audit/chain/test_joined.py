"""The directory of a node that joined by a snapshot is audited from there on, and nothing in it is believed."""

import shutil
from pathlib import Path

import msgspec
import pytest

from consensus.rows import JOINED_BASE, AuditStartRow, read_final_id, read_joined_snapshot
from ledger.codec import decode, encode
from ledger.errors import ConfigError
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, WriteBatch, space_range
from ledgerd.audit.chain.report import AuditReport
from ledgerd.audit.chain.source import DirectorySource
from ledgerd.audit.chain.verify import KnownBlock, verify_chain
from tests.ledgerd.audit.chains import govern
from tests.p2p.snapshot_kit import GENESIS, Net, catch_up, governed


@pytest.fixture(scope="module")
def joined(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, int]:
    """Return the directory of a node that joined after 38 slots and went on for 22 more, and where it joined."""
    path = tmp_path_factory.mktemp("joined") / "data"
    cluster = governed(38)
    net = Net({b"alfa" * 5: cluster.peers[0].store}, store=LevelStore(path))
    net.connect()
    assert net.run()
    catch_up(cluster.add(net.store), cluster.peers[0], now_ms=cluster.now_ms)
    govern(cluster, slots=60)
    row = read_joined_snapshot(net.store)
    assert row is not None
    net.store.close()
    return path, row.height


def audit(path: Path, *known: KnownBlock) -> AuditReport:
    source = DirectorySource(path)
    try:
        return verify_chain(source, GENESIS, known=known, jobs=1)
    finally:
        source.close()


def test_joined_node_is_audited_from_its_snapshot(joined: tuple[Path, int]) -> None:
    path, height = joined
    report = audit(path)
    assert report.sentence().startswith(f"OK: audited from the snapshot at block {height}: ")
    assert report.joined_height == height
    assert report.height - height == report.blocks > 15
    assert report.final_height == report.height


def test_newly_joined_node_passes_the_audit(tmp_path: Path) -> None:
    net = Net({b"alfa" * 5: governed(23).peers[0].store}, store=LevelStore(tmp_path / "data"))
    net.connect()
    assert net.run()
    net.store.close()
    report = audit(tmp_path / "data")
    assert report.ok, report.sentence()
    assert report.final_height == report.height == report.joined_height > 20
    assert report.final is not None


def alter_record(store: LevelStore) -> None:
    key, value = next(iter(store.scan(*space_range(KeySpace.RECORD))))
    store.write(WriteBatch([(key, bytes(16) + value[16:])]))


def drop_record(store: LevelStore) -> None:
    key, _ = next(iter(store.scan(*space_range(KeySpace.RECORD))))
    store.write(WriteBatch([(key, None)]))


def alter_state(store: LevelStore) -> None:
    base = decode(store.get(JOINED_BASE) or b"", AuditStartRow)
    (key, value), *others = base.state
    changed = msgspec.structs.replace(base, state=[(key, value + b"\x00"), *others])
    store.write(WriteBatch([(JOINED_BASE, encode(changed))]))


def alter_certificate(store: LevelStore) -> None:
    base = decode(store.get(JOINED_BASE) or b"", AuditStartRow)
    certificate = base.proof.certificate
    part = certificate.parts[0]
    forged = msgspec.structs.replace(part, signatures=[bytes(63) + b"\x01", *part.signatures[1:]])
    proof = msgspec.structs.replace(
        base.proof, certificate=msgspec.structs.replace(certificate, parts=[forged, *certificate.parts[1:]])
    )
    store.write(WriteBatch([(JOINED_BASE, encode(msgspec.structs.replace(base, proof=proof)))]))


@pytest.mark.parametrize("tamper", [alter_record, drop_record, alter_state, alter_certificate])
def test_tampered_snapshot_fails_the_audit(tmp_path: Path, joined: tuple[Path, int], tamper) -> None:
    shutil.copytree(joined[0], tmp_path / "data")
    store = LevelStore(tmp_path / "data")
    tamper(store)
    store.close()
    report = audit(tmp_path / "data")
    assert not report.ok
    assert report.blocks == 0


def test_known_block_is_checked_unless_it_precedes_the_snapshot(joined: tuple[Path, int]) -> None:
    path, height = joined
    store = LevelStore(path)
    right = read_final_id(store, height)
    store.close()
    assert audit(path, KnownBlock(height, right)).ok
    assert not audit(path, KnownBlock(height, bytes(32))).ok
    assert not audit(path, KnownBlock(height, None, bytes(32))).ok
    with pytest.raises(ConfigError, match="does not have this block"):
        audit(path, KnownBlock(height - 1, bytes(32)))

"""``ledgerctl archive`` writes a running node's blocks, and ``ledger-verify`` accepts the result."""

import asyncio
import io
import shutil
from dataclasses import replace
from itertools import islice
from pathlib import Path

import msgspec
import pytest
from aiohttp.test_utils import TestClient, TestServer
from harness.synthetic_records import Traffic, generate_records
from typer.testing import CliRunner, Result

from ledger.cdr import CallRecord
from ledger.codec import decode, encode
from ledger.errors import LedgerError, StoreDamaged
from ledger.genesis import chain_id_of, genesis_to_json
from ledger.storage.store import KeySpace, space_range
from ledgerd.audit.archive.storage import open_storage
from ledgerd.audit.chain.export import ExportReader
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.core.block_archiver import BlockArchiver
from ledgerd.node.core.store_with_archive import StoreWithArchive
from tests.integration.api_node import NOW_MS, SLOT_MS, ApiNode, sign
from tests.ledgerd.audit.archive.archive_kit import Pieces
from tests.ledgerd.audit.chains import make_genesis

RECORDS = [encode(record) for record in islice(generate_records(Traffic(seed=8, start_ms=NOW_MS - 86_400_000)), 40)]
HEARTBEAT_SLOTS = 10


class Served:
    """A node whose chain fills a file, and a little more."""

    def __init__(self, node: ApiNode, url: str) -> None:
        self.node = node
        self.url = url

    async def archive(self, *arguments: object) -> Result:
        command = ["archive", *map(str, arguments), "--url", self.url]
        return await asyncio.to_thread(CliRunner().invoke, ledgerctl.app, command)


@pytest.fixture
async def served(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    node = ApiNode()
    async with TestServer(make_app(node, ApiParts(now_ms=node.clock))) as server:
        await node.submit_transactions([encode(sign(RECORDS[:20]))])
        await node.tick(3)
        yield Served(node, str(server.make_url("")).rstrip("/"))


def verified(*arguments: object) -> Result:
    return CliRunner().invoke(verify.app, ["archive", *map(str, arguments)])


async def test_archive_files_are_created_once_and_verify_on_their_own(served, tmp_path):
    done = await served.archive("calls")
    assert (done.exit_code, done.stdout) == (0, "")
    assert "each file holds 1,024 blocks" in done.stderr
    while served.node.engine.final.height < 1_030:
        # Nothing is due between two heartbeats.
        served.node.now_ms += (HEARTBEAT_SLOTS - 1) * SLOT_MS
        await served.node.tick()
        # Whoever listens to the node reads what it tells.
        await asyncio.sleep(0)
    done = await served.archive("calls")
    path = tmp_path / "calls" / "000000000001-000000001023.archive"
    assert done.exit_code == 0, done
    assert "OK: blocks 1 to 1023, 20 records (0 void), proven final at height" in done.stdout
    assert "1 new, 1 in total, up to block 1,023" in done.stderr
    assert f"chain {chain_id_of(served.node.genesis).hex()}" in done.stderr
    assert [*path.parent.iterdir()] == [path]
    before = path.stat()
    again = await served.archive("calls")
    assert (again.stdout, "0 new, 1 in total" in again.stderr, path.stat()) == ("", True, before)
    (tmp_path / "cut").mkdir()
    (tmp_path / "cut" / path.name).write_bytes(path.read_bytes()[:-9])
    cut = (await served.archive("cut")).exception
    assert isinstance(cut, StoreDamaged)
    assert ("unexpected end of archive" in cut.what, "with --check" in cut.hint) == (True, True)
    good = path.read_bytes()
    for damaged in (good[:-9], good[:300] + bytes([good[300] ^ 1]) + good[301:]):
        (tmp_path / "cut" / path.name).write_bytes(damaged)
        done = await served.archive("cut", "--check")
        assert (done.exit_code, "replaced: " in done.stderr, "1 new, 1 in total" in done.stderr) == (0, True, True)
        assert (await served.archive("cut", "--check")).stderr.startswith("archive files in cut: 0 new, 1 in total")
    _verify_alone(path, served.node, tmp_path)
    await _compare_places(served, path)


def _verify_alone(path: Path, node: ApiNode, tmp_path: Path) -> None:
    """Nothing but the file and the genesis is needed."""
    (tmp_path / "chain.json").write_bytes(genesis_to_json(node.genesis))
    found = verified(path, "--genesis", tmp_path / "chain.json", "--json", tmp_path / "report.json")
    assert (found.exit_code, found.stdout[:26]) == (0, "OK: blocks 1 to 1023, 20 r")
    assert '"records": 20' in (tmp_path / "report.json").read_text()
    (tmp_path / "other.json").write_bytes(genesis_to_json(make_genesis()))
    other = verified(path, "--genesis", tmp_path / "other.json")
    assert (other.exit_code, "the archive and the genesis file belong to different chains" in other.stdout) == (1, True)
    assert len(other.stdout.splitlines()) == 1
    # A genesis that only lies beside it says nothing about it.
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(make_genesis()))
    beside = verified(path)
    assert isinstance(beside.exception, LedgerError)
    assert "no genesis file was specified" in str(beside.exception)
    cut = tmp_path / "cut.archive"
    cut.write_bytes(path.read_bytes()[:-9])
    found = verified(cut, "--genesis", tmp_path / "chain.json")
    assert isinstance(found.exception, StoreDamaged)
    assert "unexpected end of archive" in str(found.exception)


async def _compare_places(served: Served, path: Path) -> None:
    """A store elsewhere gets the same blocks; a place of another chain is left alone."""
    import fsspec

    done = await served.archive("memory://archives/calls")
    assert done.exit_code == 0, done
    assert [name.rpartition("/")[2] for name in fsspec.filesystem("memory").ls("/archives/calls", detail=False)] == [
        path.name
    ]
    (path.parent / "trusted.json").write_bytes(genesis_to_json(served.node.genesis))
    elsewhere = f"memory://archives/calls/{path.name}"
    found = await asyncio.to_thread(verified, elsewhere, "--genesis", path.parent / "trusted.json")
    assert (found.exit_code, found.stdout[:26]) == (0, "OK: blocks 1 to 1023, 20 r")
    _make_of_another_chain(path)
    refused = await served.archive("calls")
    assert isinstance(refused.exception, LedgerError)
    assert "the archive belongs to a different chain" in str(refused.exception)


def _make_of_another_chain(path: Path) -> None:
    pieces = Pieces.of(path.read_bytes())
    path.write_bytes(replace(pieces, span=msgspec.structs.replace(pieces.span, chain_id=bytes(32))).to_file())


async def test_a_number_that_is_none_is_refused(served):
    from ledgerd.remote import ApiFault, Client

    for number, status in (("0", 404), ("x", 400), ("-1", 400)):
        with pytest.raises(ApiFault) as caught:
            await asyncio.to_thread(Client(served.url).get_bytes, f"/v1/archive/{number}")
        assert caught.value.status == status


async def test_a_dropped_record_is_answered_from_its_file(tmp_path):
    """Nobody notices, but for the moment that it takes; where the archive is away, its file is named."""
    node = ApiNode()
    await node.submit_transactions([encode(sign(RECORDS[:20]))])
    await node.tick(30)
    place, raw = open_storage(str(tmp_path / "archive")), node.store._store

    async def at_once(work):
        work()

    kept = BlockArchiver(
        raw, node.genesis, place, keep_ms=0, work=tmp_path, write=at_once, now_ms=node.clock, heights=2, pause_ratio=0
    )
    (tx_id,) = [row[1:] for row, _ in raw.scan(*space_range(KeySpace.LOCATION))]
    assert await kept.archive_next_file()
    assert not raw.has_body(tx_id)
    node.store = StoreWithArchive(raw, node.chain_id, place, heights=2)
    async with TestServer(make_app(node, ApiParts(now_ms=node.clock))) as server, TestClient(server) as client:
        record, promises = f"/v1/records/{tx_id.hex()}/3", f"/v1/promises?tx_ids={tx_id.hex()}"
        async with client.get(f"{record}/receipt") as response:
            assert verify_receipt(await response.read(), node.genesis).record == decode(RECORDS[3], CallRecord)
        for path in (record, f"/v1/transactions/{tx_id.hex()}", "/v1/blocks/1", "/v1/explore/blocks/1", promises):
            async with client.get(path) as response:
                assert response.status == 200, await response.text()
        async with client.get("/v1/export") as response:
            (found, *_) = ExportReader(io.BytesIO(await response.read()), name="x").blocks()
            assert len(found.transactions) == 1
    shutil.rmtree(tmp_path / "archive")
    node.store = StoreWithArchive(raw, node.chain_id, place, heights=2)
    async with TestServer(make_app(node, ApiParts(now_ms=node.clock))) as server, TestClient(server) as client:
        async with client.get(f"{record}/receipt") as response:
            problem = await response.json()
        assert (response.status, problem["type"]) == (503, "urn:ledgerd:problem:archived")
        assert problem["field"] == f"{tmp_path}/archive/000000000001-000000000001.archive"

"""``ledger-verify`` against a running node's export over HTTP, on a terminal, and interrupted."""

import asyncio
import os
import pty
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import chain, cycle
from pathlib import Path

import pytest
from aiohttp.test_utils import TestServer
from harness.synthetic_records import Traffic, generate_records

from consensus.rows import JOINED, JoinedSnapshotRow
from ledger.codec import encode
from ledger.errors import StoreError
from ledger.genesis import Genesis, chain_id_of, genesis_to_json
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import WriteBatch
from ledgerd.audit.chain.deferred_node_source import DeferredNodeSource
from ledgerd.audit.chain.export import export_chain
from ledgerd.audit.chain.resume import ResumeFile
from ledgerd.audit.chain.source import SLOW_BYTES, NodeSource, yield_unless_slow
from ledgerd.audit.chain.verify import verify_chain
from ledgerd.cli.verify.verify_reference import verify_chain_by_reference
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from tests.integration.api_node import NOW_MS, ApiNode, sign
from tests.ledgerd.audit.chains import rules_of
from tests.ledgerd.audit.conftest import data_dir, genesis, original
from tests.ledgerd.audit.tamper import Parts

__all__ = ["data_dir", "genesis", "original"]


class Node:
    """An HTTP server that streams an export, and may hang up on the way."""

    def __init__(self, data_dir: Path, genesis: Genesis) -> None:
        self.store = LevelStore(data_dir)
        self.genesis = genesis
        self.cut_after: list[int] = []
        self.asked: list[str] = []
        self.status = 200
        self.is_endless = False
        node = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                node.answer(self)

            def log_message(self, *_: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05})
        self._thread.start()
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def answer(self, request: BaseHTTPRequestHandler) -> None:
        self.asked.append(request.path)
        request.send_response(self.status)
        request.send_header("Transfer-Encoding", "chunked")
        request.end_headers()
        first_height = int(request.path.partition("from=")[2])
        left = self.cut_after.pop(0) if self.cut_after else None
        pieces: Iterable[bytes] = export_chain(self.store, self.genesis, first_height=first_height)
        if self.is_endless:
            begin = list(pieces)[:-1]
            pieces = chain(begin, cycle(begin[-10:]))
        for piece in pieces:
            if left is not None:
                left -= 1
                if left < 0:
                    request.close_connection = True
                    return
            with suppress(BrokenPipeError, ConnectionResetError):
                request.wfile.write(b"%x\r\n%s\r\n" % (len(piece), piece))
                continue
            request.close_connection = True
            return
        request.wfile.write(b"0\r\n\r\n")

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
        self.store.close()


@pytest.fixture
def node(data_dir: Path, genesis: Genesis) -> Iterator[Node]:
    running = Node(data_dir, genesis)
    yield running
    running.close()


def test_chain_of_a_running_node_is_verified_with_one_request(node: Node, genesis: Genesis, original: Parts) -> None:
    source = NodeSource(node.url + "/")
    report = verify_chain(source, genesis, rules=rules_of(genesis))
    source.close()
    assert (report.ok, report.height, report.head_id) == (True, 14, original.head.final_id)
    assert node.asked == ["/v1/export?from=1"]


def test_lost_connection_is_reopened(node: Node, genesis: Genesis) -> None:
    node.cut_after = [12, 9]
    source = NodeSource(node.url)
    report = verify_chain(source, genesis, rules=rules_of(genesis))
    source.close()
    assert (report.first_difference, report.height) == (None, 14)
    assert (len(node.asked), node.asked[0]) == (3, "/v1/export?from=1")
    assert node.asked[1] != node.asked[0]


def test_audit_outlasts_failed_reconnections_up_to_a_limit(
    node: Node, genesis: Genesis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgerd.audit.chain.source.RETRY_DELAY_S", 0)
    answer = node.answer
    outage = iter([False, *[True] * 8])

    def answer_unless_away(request: BaseHTTPRequestHandler) -> None:
        if next(outage, False):
            request.close_connection = True
        else:
            answer(request)

    monkeypatch.setattr(node, "answer", answer_unless_away)
    node.cut_after = [12]
    with closing(NodeSource(node.url)) as source:
        report = verify_chain(source, genesis, rules=rules_of(genesis))
    assert (report.first_difference, report.height, list(outage)) == (None, 14, [])

    monkeypatch.setattr("ledgerd.audit.chain.source.OUTAGE_S", 0)
    outage = iter([False, True])
    node.cut_after = [12]
    with closing(NodeSource(node.url)) as source, pytest.raises(StoreError, match="cannot connect"):
        verify_chain(source, genesis, rules=rules_of(genesis))


def test_permanently_lost_connection_gives_no_verdict(node: Node, genesis: Genesis) -> None:
    node.cut_after = [4] * 20
    source = NodeSource(node.url)
    with pytest.raises(StoreError):
        verify_chain(source, genesis, rules=rules_of(genesis))
    source.close()
    assert len(node.asked) == 4


@pytest.mark.timeout(60)
def test_a_node_that_sends_blocks_for_ever_is_refused(node: Node, genesis: Genesis, tmp_path: Path) -> None:
    """The second implementation began only when all blocks were on the disk."""
    node.is_endless = True
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(genesis))
    verdict, _ = verify_chain_by_reference(node.url, tmp_path / "genesis.json")
    assert (verdict.ok, verdict.sentence.startswith("NOT OK: ")) == (False, True)


def test_a_node_that_sends_too_slowly_is_refused() -> None:
    times = iter(range(0, 10_000, 10))
    slow, quick = [b"x"] * 20, [b"x" * SLOW_BYTES] * 20
    assert list(yield_unless_slow(iter(quick), "", lambda: next(times))) == quick
    with pytest.raises(StoreError, match="too slowly"):
        list(yield_unless_slow(iter(slow), "", lambda: next(times)))


def test_http_error_from_the_node_raises_store_error(node: Node) -> None:
    node.status = 503
    with pytest.raises(StoreError, match="503") as refused:
        NodeSource(node.url)
    assert refused.value.hint == ""


async def test_node_joined_from_a_snapshot_is_refused_with_a_hint() -> None:
    node = ApiNode()
    await node.submit_transactions(
        [encode(sign([encode(next(generate_records(Traffic(seed=8, start_ms=NOW_MS - 3_600_000))))]))]
    )
    await node.tick(3)
    joined = node.engine.final.height
    node.store.write(WriteBatch([(JOINED, encode(JoinedSnapshotRow(joined, 0)))]))
    async with TestServer(make_app(node, ApiParts(now_ms=node.clock))) as server:
        with pytest.raises(StoreError, match=f"joined from a snapshot at block {joined} .* all blocks") as refused:
            await asyncio.to_thread(NodeSource, str(server.make_url("")).rstrip("/"))
    assert "can also be audited in its data directory" in refused.value.hint


def test_peer_port_is_refused_as_a_chain_source(node: Node) -> None:
    """It speaks HTTP too, and has no chain to give."""
    node.status = 404
    with pytest.raises(StoreError, match="API address"):
        NodeSource(node.url)


def test_a_bar_on_a_terminal(original: Parts, genesis: Genesis, tmp_path: Path) -> None:
    """On a terminal the bar is drawn and taken away; the verdict is the last line."""
    (tmp_path / "chain.export").write_bytes(original.to_export())
    anchor = "--chain-id", chain_id_of(genesis).hex()
    leader, follower = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "ledgerd.cli.verify.verify", "chain", str(tmp_path / "chain.export"), *anchor],
        stdout=subprocess.PIPE,
        stderr=follower,
        env={**os.environ, "TERM": "xterm"},
    )
    os.close(follower)
    seen = b""
    try:
        while piece := os.read(leader, 4096):
            seen += piece
    except OSError:  # what Linux says when the last writer has gone
        pass
    out = process.communicate(timeout=30)[0]
    os.close(leader)
    assert (process.returncode, out.startswith(b"OK: 14 blocks, 110 records")) == (0, True)
    assert b"auditing" in seen


def test_reference_verifier_reads_a_node_despite_a_lost_connection(
    node: Node, genesis: Genesis, tmp_path: Path
) -> None:
    """By what the first asks of it, lost connection and all."""
    path = tmp_path / "genesis.json"
    path.write_bytes(genesis_to_json(genesis))
    node.cut_after = [20]
    verdict, _ = verify_chain_by_reference(node.url, path)
    assert (verdict.ok, verdict.height, verdict.counts.get("records")) == (True, 14, 110), verdict
    assert len(node.asked) == 2


def test_resumed_audit_requests_no_block_twice(node: Node, genesis: Genesis, tmp_path: Path) -> None:
    reports = []
    for _ in range(2):
        node.asked.clear()
        with closing(DeferredNodeSource(node.url)) as source, ResumeFile(tmp_path / "state", genesis) as resume:
            reports.append(verify_chain(source, genesis, rules=rules_of(genesis), resume=resume))
    assert (reports[0].ok, reports[0].blocks, reports[0].to_json()) == (True, 14, reports[1].to_json())
    assert min(int(path.partition("from=")[2]) for path in node.asked) == 15

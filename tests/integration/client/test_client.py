"""The client copes with kills, restarts, slow nodes, lost responses and invalid responses."""

import itertools
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
from harness.local_processes import LocalNode, stop_all
from harness.synthetic_records import Traffic, generate_records

from ledger.genesis import genesis_to_json
from ledger.readable_json import to_readable
from ledgerd import AsyncClient, Client, InvalidReceipt, NoAnswer, NodeError, NotFound, TokenRefused, WrongArgument
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import HOUR_MS, WarmNode, wall_ms
from tests.integration.relay_kit import relay_to
from tests.kits.tls_kit import Pair, write_certificate
from tests.kits.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("cluster"), pytest.mark.usefixtures("token_for_reading")]

SEEDS = itertools.count(1)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNode]:
    """A carrier's node, alone on its chain."""
    home = tmp_path_factory.mktemp("client")
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500)
    cluster = make_cluster(home / "net", ["alpha"], genesis_time_ms=wall_ms(), parameters=parameters)
    (home / "net" / "genesis.json").write_bytes(genesis_to_json(cluster.genesis))
    node = WarmNode(cluster.nodes[0])
    try:
        node.start()
        node.wait_ready()
        yield node
    finally:
        stop_all([node])


def make_records(count: int) -> list[dict[str, Any]]:
    """Return records that no other test has."""
    traffic = Traffic(seed=next(SEEDS), start_ms=wall_ms() - 3 * HOUR_MS)
    return [to_readable(record) for record in itertools.islice(generate_records(traffic), count)]


def wait_for_table(client: Client) -> None:
    """Wait until searches cover all final blocks: a node that is still reading its chain answers with fewer."""
    wait_until(
        "the table of records is complete",
        lambda: (page := client.get("/v1/records?limit=1"))["to_height"] >= page["final_height"],
    )


def count_of(client: Client) -> int:
    """Return how many records count on the chain."""
    wait_for_table(client)
    return sum(1 for _ in client.records())


def settled_count(node: LocalNode) -> int:
    """Return how many records count once those that earlier tests left with the node are final."""
    with Client(node.place.url, node.place.token) as ledger:
        ledger.wait_for_all(ledger.submit(make_records(1)))
        return count_of(ledger)


def test_submitted_records_become_final_and_have_verifiable_receipts(node: LocalNode, tmp_path: Path) -> None:
    genesis = node.place.home.parent / "genesis.json"
    with Client(node.place.url, node.place.token, genesis=genesis) as ledger:
        handed = ledger.submit(make_records(2_300))
        assert (len(handed), {one.outcome for one in handed}) == (2_300, {"stored"})
        assert set(ledger.wait_for_all(handed)) == {"final"}
        receipt = ledger.receipt(handed[7].tx_id, 7)
        assert (receipt.member_id, receipt.counts, receipt.index) == ("alpha", True, 7)
        wait_for_table(ledger)
        rows = list(ledger.records(order="oldest", limit=1_500))
        assert (len(rows), rows) == (1_500, sorted(rows, key=lambda row: row.setup_ms))
        with pytest.raises(NotFound):
            ledger.receipt("00" * 32, 0)
    other = make_cluster(tmp_path / "other", ["alpha"], genesis_time_ms=wall_ms()).genesis
    with (
        Client(node.place.url, node.place.token, genesis=genesis_to_json(other)) as ledger,
        pytest.raises(InvalidReceipt, match="chain_id"),
    ):
        ledger.receipt(handed[7].tx_id, 7)


def test_each_record_counts_once_when_the_node_is_killed_mid_batch(node: LocalNode) -> None:
    records, before, is_killed = make_records(4_000), settled_count(node), threading.Event()

    def kill_and_restart(delay_s: float) -> None:
        time.sleep(delay_s)
        node.kill()
        is_killed.set()
        time.sleep(1)
        node.start()

    def records_around_a_kill() -> Iterator[dict[str, Any]]:
        """Time the kill by the first request, so that it hits the second or third. The last must follow it."""
        started_s = time.monotonic()
        yield from records[:1_500]
        restarted = pool.submit(kill_and_restart, 0.7 * (time.monotonic() - started_s))
        yield from records[1_500:3_500]
        assert is_killed.wait(60), restarted
        yield from records[3_500:]

    with ThreadPoolExecutor(1) as pool, Client(node.place.url, node.place.token) as ledger:
        handed = ledger.submit(records_around_a_kill())
        assert [one for one in handed if not one.is_kept] == []
        assert len({(one.tx_id, one.index) for one in handed}) == len(records)
        # What was signed before the kill and not yet noted may be signed again: then it is void once, and counts once.
        assert set(ledger.wait_for_all(handed, timeout_s=60)) <= {"final", "void"}
        assert count_of(ledger) == before + len(records)


def test_events_resume_without_gaps_after_a_node_restart(node: LocalNode) -> None:
    heights: list[int] = []

    def listen() -> None:
        with Client(node.place.url, node.place.token, retry_s=1) as ledger:
            for event in ledger.events():
                if event["event"] == "final":
                    heights.append(event["height"])
                    if len(heights) >= 12:
                        return

    thread = threading.Thread(target=listen)
    thread.start()
    with Client(node.place.url, node.place.token) as ledger:
        while not heights:
            ledger.submit(make_records(1))
            time.sleep(0.2)
        node.kill()
        time.sleep(2)
        node.start()
        while thread.is_alive():
            ledger.wait_for_all(ledger.submit(make_records(1)))
    assert heights == list(range(heights[0], heights[0] + len(heights)))


def test_client_retries_lost_responses_and_overload_without_duplicates(node: LocalNode) -> None:
    records, before = make_records(3_000), settled_count(node)
    with relay_to(node.place.url, 429, "lost", "cut", 503, "slow") as relay:
        with Client(relay.url, node.place.token, timeout_s=0.8) as ledger:
            # The node itself may take longer than that on a busy machine.
            handed = ledger.submit(records[:1])
        with Client(relay.url, node.place.token) as ledger:
            handed += ledger.submit(records[1:])
            assert relay.faults == []
            assert set(ledger.wait_for_all(handed)) == {"final"}
            assert count_of(ledger) == before + len(records)
    assert len({(one.tx_id, one.index) for one in handed}) == len(records)


def test_client_fails_over_to_the_next_node(node: LocalNode) -> None:
    with (
        relay_to(node.place.url) as first,
        relay_to(node.place.url) as second,
        Client([first.url, second.url], node.place.token) as ledger,
    ):
        ledger.submit(make_records(1))
        first.shutdown()
        first.server_close()
        # The connection that is open already would still be served.
        ledger.close()
        ledger.submit(make_records(1))
        assert (first.seen, second.seen) == (1, 1)


def test_malformed_response_raises_node_error(node: LocalNode) -> None:
    for body in (b"", b"<html>", b"[]", b'{"results": [{}]}', b"\xff" * 100):
        with (
            relay_to(node.place.url, body) as relay,
            Client(relay.url, node.place.token, retry_s=0) as ledger,
            pytest.raises(NodeError, match="the response is not from a ledgerd node"),
        ):
            ledger.submit(make_records(2))


def test_common_usage_mistakes_raise_explanatory_errors(node: LocalNode) -> None:
    with Client(node.place.url) as ledger, pytest.raises(TokenRefused, match="ledgerctl token new"):
        ledger.submit(make_records(1))
    with Client(f"http://{node.place.listen}") as ledger, pytest.raises(NodeError, match="not its peer address"):
        ledger.get("/v1/head")
    with (
        Client(node.place.url.replace("http", "https"), retry_s=0) as ledger,
        pytest.raises(NoAnswer, match="does not speak TLS"),
    ):
        ledger.get("/v1/head")
    with Client(node.place.url, node.place.token) as ledger, pytest.raises(WrongArgument, match="expected carrier"):
        ledger.records(carier="alpha")  # type: ignore[call-arg]


@contextmanager
def tls_relay(node: LocalNode, pair: Pair) -> Iterator[str]:
    """Give the address of a proxy that ends TLS before a node."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(pair.certificate, pair.key)
    with relay_to(node.place.url, context=context) as relay:
        yield relay.url


async def test_clients_accept_only_valid_trusted_tls_certificates(node: LocalNode, tmp_path: Path) -> None:
    authority = write_certificate(tmp_path, "Authority", file="authority")
    good = write_certificate(tmp_path, hosts=["127.0.0.1"], signer=authority, file="good")
    over = write_certificate(tmp_path, hosts=["127.0.0.1"], signer=authority, file="over", days=(-9, -1))
    other = write_certificate(tmp_path, hosts=["ledger.example"], signer=authority, file="other")
    trusted = authority.certificate
    cases: list[tuple[Pair, Path | None, str]] = [
        (good, None, r"unable to get local issuer certificate \(found CN=.* signed by CN=Authority.*ca_file="),
        (over, trusted, "certificate has expired"),
        (other, trusted, "Use a host name that the certificate was issued for"),
    ]
    for pair, ca_file, words in cases:
        with tls_relay(node, pair) as url:
            with Client(url, retry_s=0, ca_file=ca_file) as ledger, pytest.raises(NoAnswer, match=words):
                ledger.get("/v1/head")
            async with AsyncClient(url, retry_s=0, ca_file=ca_file) as later:
                with pytest.raises(NoAnswer, match=words):
                    await later.get("/v1/head")
    with tls_relay(node, good) as url:
        with Client(url, node.place.token, ca_file=trusted) as ledger:
            assert ledger.submit(make_records(1))[0].is_kept
        async with AsyncClient(url, node.place.token, ca_file=trusted) as later:
            assert (await later.submit(make_records(1)))[0].is_kept


async def test_async_client_behaves_the_same(node: LocalNode) -> None:
    with relay_to(node.place.url, 429, "lost", "cut") as relay:
        async with AsyncClient(relay.url, node.place.token) as ledger:
            assert [one.outcome for one in await ledger.submit(make_records(2))] == ["already stored"] * 2
    genesis = node.place.home.parent / "genesis.json"
    async with AsyncClient(node.place.url, node.place.token, genesis=genesis) as ledger:
        handed = await ledger.submit(make_records(1_200))
        assert set(await ledger.wait_for_all(handed)) == {"final"}
        assert (await ledger.receipt(handed[1_100].tx_id, handed[1_100].index)).counts
        assert len([row async for row in ledger.records(limit=1_100)]) == 1_100
        async for event in ledger.events(after=0):
            assert (event["event"], event["height"]) == ("final", 1)
            break
        with pytest.raises(NotFound):
            await ledger.record("00" * 32, 0)
    async with AsyncClient("http://127.0.0.1:9", retry_s=0) as ledger:
        assert not await ledger.is_ready()
        with pytest.raises(NoAnswer, match="Connection refused"):
            await ledger.get("/v1/head")

"""CometBFT: four validators with the application in ``feeders/cometbft``, under the loads that our four nodes get."""

import asyncio
import base64
import json
import re
import statistics
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from hashlib import sha256
from itertools import chain, islice
from pathlib import Path
from typing import Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from benchmarks.comparisons.cometbft_load import Transaction, Validators, connected
from benchmarks.comparisons.peer_programs import built_feeder, running
from benchmarks.comparisons.side_by_side import AGREEMENT_ALONE, AGREEMENT_LOAD_S, Measured, rest_s
from benchmarks.node import four_nodes, single_records
from benchmarks.rigs.load import GROUP_BATCHES
from ledger.crypto import PrivateKey
from ledgerd.setup.free_ports import free_ports

VERSION: Final = "v0.38.17"
NODES: Final = four_nodes.NODES
BLOCK_BYTES: Final = 21 * 2**20
"""Its default is 4 MiB, which a second's records would fill."""
SETTINGS: Final = {
    ("", "log_level"): '"error"',
    ("rpc", "pprof_laddr"): '""',
    ("rpc", "max_request_batch_size"): str(single_records.GROUP),
    ("rpc", "max_body_bytes"): str(BLOCK_BYTES),
    ("p2p", "pex"): "false",
    ("p2p", "addr_book_strict"): "false",
    ("p2p", "allow_duplicate_ip"): "true",
    # What its manual advises for a private network, in "Running in production".
    ("p2p", "send_rate"): "512000000",
    ("p2p", "recv_rate"): "512000000",
    ("p2p", "flush_throttle_timeout"): '"10ms"',
    ("p2p", "max_packet_msg_payload_size"): "65536",
    ("mempool", "recheck"): "false",
    ("consensus", "peer_gossip_sleep_duration"): '"10ms"',
    ("mempool", "size"): "200000",
    ("mempool", "cache_size"): "400000",
    ("storage", "discard_abci_responses"): "true",
    ("tx_index", "indexer"): '"null"',
}
"""By table and key. As with our nodes, transactions are gossiped, and blocks are about a second apart."""
IDLE_SETTINGS: Final = {
    ("consensus", "create_empty_blocks"): "false",
    ("consensus", "timeout_commit"): '"0s"',
    ("consensus", "skip_timeout_commit"): "true",
    ("consensus", "peer_gossip_sleep_duration"): '"1ms"',
    ("p2p", "flush_throttle_timeout"): '"1ms"',
}
"""The changes for the lowest latency on an idle chain: a block is proposed as soon as there is a transaction."""
MEMBER_KEYS: Final = [PrivateKey.from_seed(b"member %d" % number) for number in range(NODES)]


class Loads(NamedTuple):
    """The transactions that a network gets."""

    alone: list[Transaction]
    batched: list[Transaction]
    singles: list[Transaction]


def sign_loads(batches: list[list[bytes]]) -> Loads:
    """Sign the records in advance, as for our nodes."""
    singles = _sign([record] for record in islice(chain.from_iterable(batches), single_records.RECORDS))
    return Loads(singles[:AGREEMENT_ALONE], _sign(batches), singles[AGREEMENT_ALONE:])


def _sign(batches: Iterable[list[bytes]]) -> list[Transaction]:
    transactions = []
    for number, batch in enumerate(batches):
        member, records = number % NODES, b"".join(batch)
        signature = MEMBER_KEYS[member].sign(sha256(records).digest())
        transactions.append(Transaction.encode(bytes([member]) + signature + records, len(batch)))
    return transactions


def measure(loads: Loads, width: int, *, is_verifying: bool) -> Measured:
    """Play the loads. Like our nodes, each of the two large ones has a new network."""
    program = built_feeder("cometbft")

    async def play_batched(validators: Validators) -> tuple[float, float, float]:
        forged = loads.alone[0].forged()
        if await validators.accepts(forged) == is_verifying:
            raise RuntimeError("CometBFT's application does not verify signatures as it was told")
        latency_ms = await _play_alone(loads.alone, validators)
        played = await validators.play(
            loads.batched, GROUP_BATCHES, width * four_nodes.WINDOW_RECORDS, AGREEMENT_LOAD_S
        )
        return played.records_per_s, played.cpu_us, latency_ms

    async def play_singles(validators: Validators) -> tuple[float, float]:
        played = await validators.play(
            loads.singles, single_records.GROUP, width * single_records.UNFINAL_RECORDS_MAX, single_records.LOAD_S
        )
        return played.records_per_s, played.cpu_us

    with _running_network(program, SETTINGS, is_verifying=is_verifying) as (urls, pids):
        records_per_s, cpu_us, latency_ms = asyncio.run(connected(urls, pids, play_batched))
    with _running_network(program, SETTINGS, is_verifying=is_verifying) as (urls, pids):
        single_records_per_s, single_cpu_us = asyncio.run(connected(urls, pids, play_singles))
    return Measured(
        key="cometbft_verifying" if is_verifying else "cometbft",
        system=f"CometBFT {VERSION[1:]}, {'verifying P-256' if is_verifying else 'verifying nothing'}",
        promise=f"in a block on all four; {'only its signature' if is_verifying else 'nothing'} checked",
        setting="no recheck, no index, no application state",
        records_per_s=records_per_s,
        cpu_us=cpu_us,
        single_records_per_s=single_records_per_s,
        single_cpu_us=single_cpu_us,
        latency_ms=latency_ms,
    )


def measure_idle(loads: Loads, _width: int) -> Measured:
    """Play only the lone records, with the fastest settings for them."""
    with _running_network(built_feeder("cometbft"), SETTINGS | IDLE_SETTINGS, is_verifying=True) as (urls, pids):
        latency_ms = asyncio.run(connected(urls, pids, partial(_play_alone, loads.alone)))
    return Measured(
        key="cometbft_idle",
        system=f"CometBFT {VERSION[1:]}, tuned for latency",
        promise="in a block on all four; only its signature checked",
        setting="as above, with no empty blocks, no commit timeout, and gossip pauses of 1 ms",
        latency_ms=latency_ms,
    )


async def _play_alone(transactions: Sequence[Transaction], validators: Validators) -> float:
    """Return the median milliseconds until a transaction that comes alone is in a block on all validators."""
    alone_s = []
    for number, transaction in enumerate(transactions):
        await asyncio.sleep(rest_s(number, len(transactions)))
        alone_s.append((await validators.play([transaction], 1, 1, AGREEMENT_LOAD_S)).took_s)
    return 1000 * statistics.median(alone_s)


@contextmanager
def _running_network(
    program: Path, settings: dict[tuple[str, str], str], *, is_verifying: bool
) -> Iterator[tuple[list[str], list[int]]]:
    """Run the validators; yield their URLs and process IDs."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory, ExitStack() as stack:
        testnet: list[str | Path] = [program, "testnet", "--v", str(NODES), "--o", directory]
        subprocess.run(testnet, check=True, capture_output=True, cwd=directory)
        homes = [Path(directory) / f"node{number}" for number in range(NODES)]
        urls = _configure_network(program, homes, settings)
        if is_verifying:
            for home in homes:
                (home / "config/members.json").write_text(json.dumps(list(map(_encode_public_key, MEMBER_KEYS))))
        processes = [stack.enter_context(running([program, "node", "--home", home], home / "log")) for home in homes]
        yield urls, [process.pid for process in processes]


def _encode_public_key(key: PrivateKey) -> str:
    public_key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), key.public_key)
    return base64.b64encode(public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).decode()


def _configure_network(program: Path, homes: Sequence[Path], settings: dict[tuple[str, str], str]) -> list[str]:
    """Connect every validator with every other; return the URLs of their APIs."""
    genesis = json.loads((homes[0] / "config/genesis.json").read_text())
    genesis["consensus_params"]["block"]["max_bytes"] = str(BLOCK_BYTES)
    peer_ports, api_ports = free_ports(NODES), free_ports(NODES)
    peers = {}
    for home, port in zip(homes, peer_ports, strict=True):
        shown = subprocess.run([program, "show-node-id", "--home", home], check=True, capture_output=True, text=True)
        peers[home] = f"{shown.stdout.strip()}@127.0.0.1:{port}"
    for home, peer_port, api_port in zip(homes, peer_ports, api_ports, strict=True):
        (home / "config/genesis.json").write_text(json.dumps(genesis))
        others = ",".join(peer for other, peer in peers.items() if other != home)
        addresses = {
            ("rpc", "laddr"): f'"tcp://127.0.0.1:{api_port}"',
            ("p2p", "laddr"): f'"tcp://127.0.0.1:{peer_port}"',
            ("p2p", "persistent_peers"): f'"{others}"',
        }
        _configure(home / "config/config.toml", settings | addresses)
    return [f"http://127.0.0.1:{port}" for port in api_ports]


def _configure(path: Path, values: dict[tuple[str, str], str]) -> None:
    """Set values of a TOML file by table and key. Raises RuntimeError where it has no such key."""
    table, lines, left = "", [], dict(values)
    for line in path.read_text().splitlines():
        if found := re.fullmatch(r"\[(\w+)\]", line):
            table = found[1]
        key = line.partition("=")[0].strip()
        value = left.pop((table, key), None)
        lines.append(line if value is None else f"{key} = {value}")
    if left:
        raise RuntimeError(f"CometBFT's configuration has no {left}")
    path.write_text("\n".join(lines))

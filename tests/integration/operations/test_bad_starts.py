"""A misconfigured ``ledgerd`` process exits with status 1, and states the problem and its fix."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from harness.local_processes import stop_all
from harness.warm_start import run_program

from ledger.crypto import PrivateKey
from ledger.genesis import chain_id_of
from ledger.storage.store import FORMAT_VERSION
from ledgerd.base.runtime.keyfile import write_key
from ledgerd.setup.cluster import Cluster, ClusterNode, make_cluster
from tests.integration.cluster_kit import Feeder, WarmNode, is_final, wall_ms
from tests.integration.fault_kit import small_disk
from tests.kits.waiting import wait_until

# The chain of a stopped node is made once.
pytestmark = pytest.mark.xdist_group("bad-starts")

ROOT = Path(__file__).parents[3]
MEMBERS = ("alpha", "beta")
SECONDS_MAX = 60
"""A start that fails takes about one second; a busy machine makes it more."""


@pytest.fixture(scope="module")
def network() -> Iterator[Cluster]:
    """Files of two members; nothing runs."""
    with tempfile.TemporaryDirectory() as home:
        yield make_cluster(Path(home) / "net", MEMBERS, genesis_time_ms=wall_ms())


@pytest.fixture
def place(network: Cluster) -> ClusterNode:
    """The member whose node is to be started."""
    return network.nodes[0]


Start = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def start(tmp_path: Path) -> Start:
    """Run ``ledgerd`` until it ends by itself."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("LEDGERD_")}

    def run(*arguments: str | Path, **environment: str) -> subprocess.CompletedProcess[str]:
        return run_program(
            "ledgerd.cli.ledgerd", *arguments, environment=inherited | environment, folder=tmp_path, timeout=SECONDS_MAX
        )

    return run


def assert_refused(done: subprocess.CompletedProcess[str], *parts: str | Path) -> None:
    """Assert that one sentence with ``parts`` in this order was all that was said."""
    assert (done.returncode, done.stdout) == (1, ""), done.stderr
    (line,) = done.stderr.splitlines()
    assert line.startswith("ledgerd: ")
    at = 0
    for part in map(str, parts):
        assert part in line[at:], f"{part!r} missing or out of order in: {line}"
        at = line.index(part, at) + len(part)


def alone(place: ClusterNode, home: Path) -> list[str | Path]:
    """Return options that start ``place``'s node on free ports with its data in ``home``; later ones win."""
    # The tests share the keys, but each begins as a node that has never had data.
    (place.home / "node.has-data").unlink(missing_ok=True)
    return ["--config", place.config, "--data", home / "data", "--api", "127.0.0.1:0", "--listen", "127.0.0.1:0"]


# --- Usage and options ----------------------------------------------------------------------------------------


def test_unknown_option_exits_with_status_2() -> None:
    command = [sys.executable, "-m", "ledgerd.cli.ledgerd", "--nonsense"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    assert done.returncode == 2
    assert "No such option: --nonsense" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ('chain = "x"', ("node.toml: chain: unknown option", "expected one of genesis, data")),
        ('log_lvl = "x"', ("node.toml: log_lvl: unknown option", "expected log_level")),
        ("data = 5", ("node.toml: data: must be a string", "found 5")),
        ('data = "~nobody-here/x"', ("node.toml: data: home directory not found", "found ~nobody-here/x")),
        ("data = ", ("node.toml: invalid TOML: Invalid value",)),
        ('peers = ["http://127.0.0.1:1"]', ("node.toml: peers: invalid peer address", "ws://HOST:PORT")),
        ("dev = 1.5", ("node.toml: dev: invalid boolean", "found 1.5")),
    ],
)
def test_invalid_configuration_file_is_rejected(
    start: Start, tmp_path: Path, text: str, parts: tuple[str, ...]
) -> None:
    config = tmp_path / "node.toml"
    config.write_text(text)
    assert_refused(start("--config", config), *parts)


def test_no_configuration_file(start: Start, tmp_path: Path) -> None:
    missing = tmp_path / "none.toml"
    assert_refused(start("--config", missing), missing, "cannot be read: No such file or directory")


@pytest.mark.parametrize(
    ("name", "value", "parts"),
    [
        ("LEDGERD_API", "8080", ("LEDGERD_API: invalid address", "expected HOST:PORT", "found 8080")),
        ("LEDGERD_LOG_LEVEL", "loud", ("LEDGERD_LOG_LEVEL: invalid choice", "debug | info | warning | error")),
        ("LEDGERD_DEV", "perhaps", ("LEDGERD_DEV: invalid boolean", "found perhaps")),
        ("LEDGERD_ENDPOINT", "here:1", ("LEDGERD_ENDPOINT: invalid peer address", "wss://HOST:PORT", "found here:1")),
    ],
)
def test_invalid_environment_variable_is_rejected(start: Start, name: str, value: str, parts: tuple[str, ...]) -> None:
    assert_refused(start(**{name: value}), *parts)


# --- Genesis --------------------------------------------------------------------------------------------------


def test_genesis_option_is_required(start: Start) -> None:
    assert_refused(start(), "--genesis: a genesis file is required", "Specify the chain's genesis.json, or use --dev")


def test_missing_genesis_file_is_reported(start: Start, tmp_path: Path) -> None:
    missing = tmp_path / "none.json"
    assert_refused(start("--genesis", missing), f"{missing}: cannot read the genesis file: No such file or directory")


def _as_text(change: Callable[[dict], None]) -> Callable[[dict], str]:
    def edit(document: dict) -> str:
        change(document)
        return json.dumps(document)

    return edit


@pytest.mark.parametrize(
    ("edit", "parts"),
    [
        (lambda document: "{", ("genesis.json: invalid JSON",)),
        (lambda document: "[" * 100_000, ("genesis.json: ",)),
        (
            _as_text(lambda d: d["parameters"].update(slot_ms=1.5)),
            ("genesis.json: parameters.slot_ms: wrong type", "expected an integer, found 1.5"),
        ),
        (
            _as_text(lambda d: d.update(motto="x")),
            ("genesis.json: motto: unknown field", "expected one of version, name"),
        ),
        (_as_text(lambda d: d.pop("name")), ("genesis.json: name: missing field",)),
        (
            _as_text(lambda d: d["members"][0].update(weight=101)),
            (
                "genesis.json: chain_id: the chain_id in the file does not match its contents",
                "The file has been modified",
            ),
        ),
        (_as_text(lambda d: d["members"].reverse()), ("genesis.json: members: members must be sorted and unique",)),
    ],
    ids=["no JSON", "nested", "float", "unknown field", "missing field", "edited", "disordered"],
)
def test_invalid_genesis_is_rejected_before_data_is_created(
    start: Start,
    network: Cluster,
    place: ClusterNode,
    tmp_path: Path,
    edit: Callable[[dict], str],
    parts: tuple[str, ...],
) -> None:
    genesis = tmp_path / "genesis.json"
    genesis.write_text(edit(json.loads(network.genesis_file.read_text())))
    assert_refused(start(*alone(place, tmp_path), "--genesis", genesis), *parts)
    assert not (tmp_path / "data").exists()


def test_oversized_genesis_file_is_rejected(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    assert_refused(
        start(*alone(place, tmp_path), "--genesis", "/dev/zero"),
        "/dev/zero: the genesis file is too large",
        "1048576 bytes",
    )


# --- Keys, secret, tokens -------------------------------------------------------------------------------------


def test_node_key_option_is_required(start: Start, network: Cluster, tmp_path: Path) -> None:
    done = start("--genesis", network.genesis_file)
    assert_refused(done, "--key: a node key is required", "ledgerctl keygen")


def test_missing_key_file_is_reported(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    missing = tmp_path / "none.pem"
    done = start(*alone(place, tmp_path), "--key", missing)
    assert_refused(done, f"{missing}: cannot read the private key: No such file", f"ledgerctl keygen {missing}")


def test_key_on_an_unsupported_curve_is_rejected(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    key = tmp_path / "p384.pem"
    key.write_bytes(
        ec.generate_private_key(ec.SECP384R1()).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
    )
    done = start(*alone(place, tmp_path), "--key", key)
    assert_refused(done, f"{key}: unsupported private key", "P-256", "ledgerctl keygen")


def test_development_key_is_rejected_without_dev_mode(start: Start, tmp_path: Path) -> None:
    key = ROOT / "scripts" / "devnet" / "alpha-node.pem"
    done = start("--genesis", ROOT / "genesis.json", "--key", key, "--data", tmp_path / "data")
    assert_refused(
        done, f"{key}: development keys are public and can be used only on a development chain", "ledgerctl keygen"
    )


def test_node_key_of_a_non_member_is_rejected(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    stranger = PrivateKey.generate()
    write_key(tmp_path / "stranger.pem", stranger)
    done = start(*alone(place, tmp_path), "--key", tmp_path / "stranger.pem")
    assert_refused(
        done,
        "--key: the node key does not belong to a member of this chain",
        stranger.key_id.hex(),
        "Use the member's node key",
        "A member that joined after genesis must pass --await-admission",
    )


@pytest.mark.parametrize("name", ["another member's", "without the role"])
def test_submit_key_of_another_member_or_role_is_rejected(
    start: Start, network: Cluster, place: ClusterNode, tmp_path: Path, name: str
) -> None:
    keys = {"another member's": network.nodes[1].home / "submit.pem", "without the role": place.home / "node.pem"}
    done = start(*alone(place, tmp_path), "--submit-key", keys[name])
    assert_refused(
        done,
        "--submit-key: the submit key does not belong to this node's member",
        "a key of alpha with the submit role",
        "found ",
    )


def test_invalid_or_missing_log_key_is_rejected(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    done = start(*alone(place, tmp_path), "--checkpoint-key", place.home / "node.pem")
    assert_refused(
        done, "node.pem: invalid log key", "an unencrypted Ed25519 private key in PEM format", "ledgerctl keygen --log"
    )
    done = start(*alone(place, tmp_path), "--checkpoint-key", tmp_path / "missing.pem")
    assert_refused(done, "cannot read the log key", "ledgerctl keygen --log")


def test_invalid_witness_key_is_rejected(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    done = start(*alone(place, tmp_path), "--witnesses", "witness.example+1+x")
    assert_refused(done, "--witnesses: invalid witness verifier key", "Ed25519 key of type 4")


@pytest.mark.parametrize("text", ["", "00" * 31, "zz" * 32, "\u00e9" * 32])
def test_malformed_member_secret_is_rejected(start: Start, place: ClusterNode, tmp_path: Path, text: str) -> None:
    secret = tmp_path / "secret"
    secret.write_text(text)
    done = start(*alone(place, tmp_path), "--member-secret", secret)
    assert_refused(done, f"{secret}: invalid member secret", "expected 32 bytes in hex")


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("[", ("invalid tokens file",)),
        ('{"a": 1}', ("invalid tokens file", "array")),
        ('[{"name": "a", "sha256": "00", "roles": []}]', (": a: ", "64 hex digits")),
        ('[{"name": "a", "sha256": "%s", "roles": []}]' % ("g" * 64), (": a: ", "64 hex digits")),
        ('[{"name": "a", "sha256": "%s", "roles": ["root"]}]' % ("0" * 64), (": a: ", "settle, submit", "root")),
        ("[" * 100_000, ("invalid tokens file",)),
    ],
    ids=["cut", "object", "short hash", "no hex", "role", "nested"],
)
def test_a_malformed_tokens_file(
    start: Start, place: ClusterNode, tmp_path: Path, text: str, parts: tuple[str, ...]
) -> None:
    tokens = tmp_path / "tokens.json"
    tokens.write_text(text)
    assert_refused(start(*alone(place, tmp_path), "--tokens", tokens), tokens, *parts)


# --- Network --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("option", ["--api", "--listen"])
def test_port_in_use_is_reported(start: Start, place: ClusterNode, tmp_path: Path, option: str) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        done = start(*alone(place, tmp_path), option, address)
    assert_refused(done, f"{option} {address}: the port is in use", "or choose another port")


@pytest.mark.parametrize("option", ["--api", "--listen"])
def test_non_local_listen_address_is_reported(start: Start, place: ClusterNode, tmp_path: Path, option: str) -> None:
    done = start(*alone(place, tmp_path), option, "192.0.2.1:1234", "--api-allow-plaintext")
    assert_refused(done, f"{option} 192.0.2.1:1234: cannot listen", "one of this machine's addresses")


def test_api_on_a_network_address_needs_tls(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    assert_refused(start(*alone(place, tmp_path), "--api", "192.0.2.1:1234"), "unencrypted", "api_allow_plaintext")


@pytest.mark.parametrize(
    "url", ["127.0.0.1:9090", "http://127.0.0.1:1", "ws://127.0.0.1", "ws://h:99999", "ws://h:1/x"]
)
def test_a_bad_peer_address(start: Start, place: ClusterNode, tmp_path: Path, url: str) -> None:
    done = start(*alone(place, tmp_path), "--peers", url)
    assert_refused(done, "--peers: invalid peer address", "expected ws://HOST:PORT or wss://HOST:PORT", f"found {url}")


def test_plaintext_peer_outside_loopback_is_rejected(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    done = start(*alone(place, tmp_path), "--peers", "ws://192.0.2.1:9090")
    assert_refused(done, "peers: peering without TLS is allowed only on loopback", "ws://192.0.2.1:9090", "Use wss://")


# --- The data directory ---------------------------------------------------------------------------------------


def test_a_data_directory_that_cannot_be_written(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("x")
    for data in (tmp_path / "file", tmp_path / "file" / "below", Path("/proc/ledgerd")):
        done = start(*alone(place, tmp_path), "--data", data)
        assert_refused(done, f"{data}: cannot create the directory", "Choose a directory that this user can write to")


def test_read_only_data_directory_is_reported(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    with small_disk(tmp_path / "data", mib=1, read_only=True) as data:
        done = start(*alone(place, tmp_path))
    assert_refused(done, f"{data}: the directory is not writable", "Choose a directory that this user can write to")


def test_directory_with_unrelated_files_is_rejected_and_unchanged(
    start: Start, place: ClusterNode, tmp_path: Path
) -> None:
    """An empty store begun in the wrong place would vote again with a key whose votes are remembered elsewhere."""
    data = tmp_path / "data"
    data.mkdir()
    (data / "node.pem").write_text("something of the operator's")
    done = start(*alone(place, tmp_path))
    assert_refused(done, f"--data {data}", "not a ledgerd data directory", "node.pem", "which records its votes")
    assert sorted(path.name for path in data.iterdir()) == ["node.pem"]


def test_insufficient_disk_space_is_reported(start: Start, place: ClusterNode, tmp_path: Path) -> None:
    with small_disk(tmp_path / "data", mib=1) as data:
        done = start(*alone(place, tmp_path))
    assert_refused(done, data, "not enough disk space", "bytes free", "Free some disk space")


def test_dev_mode_reports_a_data_directory_it_cannot_create(start: Start, tmp_path: Path) -> None:
    done = start("--dev", "--data", "/proc/ledgerd", "--api", "127.0.0.1:0", "--listen", "127.0.0.1:0")
    assert_refused(done, "/proc/ledgerd: cannot create the directory", "Choose a directory that this user can write to")


@pytest.fixture(scope="module")
def used() -> Iterator[Cluster]:
    """A chain of one member with some final records, whose node was stopped and started often enough to have tables."""
    with tempfile.TemporaryDirectory() as home:
        cluster = make_cluster(Path(home) / "net", ["solo"], genesis_time_ms=wall_ms())
        feeder, node = Feeder(cluster), WarmNode(cluster.nodes[0])
        try:
            for _ in range(2):
                node.start()
                node.wait_ready()
                sent = feeder.send(node)
                assert sent is not None
                wait_until("final", lambda sent=sent: is_final(node, sent))
                node.terminate()
                assert node.wait_stopped() == 0
        finally:
            stop_all([node])
        yield cluster


def copied(used: Cluster, home: Path) -> tuple[ClusterNode, Path]:
    """Return the member of ``used`` and a copy of its data directory."""
    data = home / "data"
    shutil.copytree(used.nodes[0].data, data)
    return used.nodes[0], data


def test_another_chains_directory(start: Start, used: Cluster, network: Cluster, tmp_path: Path) -> None:
    copied(used, tmp_path)
    done = start(*alone(network.nodes[0], tmp_path))
    assert_refused(
        done,
        "--data: the data directory belongs to a different chain",
        f"expected chain {chain_id_of(network.genesis).hex()}",
        f"found chain {chain_id_of(used.genesis).hex()}",
        "Use the genesis file that the directory was created with, or choose a different directory",
    )


def test_a_second_process_on_one_directory(start: Start, network: Cluster, place: ClusterNode, tmp_path: Path) -> None:
    node = WarmNode(place)
    try:
        node.start()
        node.wait_ready()
        assert node.process is not None
        done = start(*alone(place, tmp_path), "--data", place.data)
        assert_refused(
            done,
            f"{place.data}: process {node.process.pid} has this data directory open",
            "Stop that process first",
        )
        assert node.is_running
    finally:
        stop_all([node])


def test_newer_store_format_is_rejected(start: Start, used: Cluster, tmp_path: Path) -> None:
    place, data = copied(used, tmp_path)
    format_file = data / "FORMAT"
    format_file.write_text(format_file.read_text().replace(str(FORMAT_VERSION), str(FORMAT_VERSION + 1)))
    done = start(*alone(place, tmp_path))
    assert_refused(
        done,
        f"{data}: unsupported store format version",
        f"expected {FORMAT_VERSION}, found {FORMAT_VERSION + 1}",
        "Use the newer ledgerd release",
    )


def test_invalid_format_file_is_rejected(start: Start, used: Cluster, tmp_path: Path) -> None:
    place, data = copied(used, tmp_path)
    (data / "FORMAT").write_bytes(b"\xff\x00 hello")
    assert_refused(start(*alone(place, tmp_path)), data / "FORMAT", "invalid FORMAT file", "Restore the data")


FOOTER = 48
"""Bytes at the end of a LevelDB table that say where its index is."""


@pytest.mark.parametrize(
    ("damaged", "cause"),
    [(slice(None, -FOOTER, 64), "orruption"), (slice(-8, None), "orruption"), (slice(-FOOTER, -8), "")],
    ids=["rows", "magic", "index"],
)
def test_corrupt_leveldb_table_is_reported(
    start: Start, used: Cluster, tmp_path: Path, damaged: slice, cause: str
) -> None:
    """Where the index is said to lie far behind the end, the disk's own words ("Invalid argument") are the cause."""
    place, data = copied(used, tmp_path)
    tables = sorted((data / "db").glob("*.ldb"))
    assert tables
    for table in tables:
        content = bytearray(table.read_bytes())
        content[damaged] = bytes(byte ^ 0xFF for byte in content[damaged])
        table.write_bytes(content)
    done = start(*alone(place, tmp_path))
    assert_refused(
        done,
        data / "db",
        "LevelDB detected corruption",
        cause,
        "Alternatively, run ledgerctl node repair",
    )


def test_corrupt_leveldb_log_is_reported(start: Start, used: Cluster, tmp_path: Path) -> None:
    place, data = copied(used, tmp_path)
    (log,) = (data / "db").glob("*.log")
    content = bytearray(log.read_bytes())
    content[len(content) // 2] ^= 1
    log.write_bytes(content)
    assert_refused(
        start(*alone(place, tmp_path)),
        data / "db",
        "LevelDB detected corruption",
        "Restore the data directory from a backup",
    )


def test_truncated_segment_is_reported(start: Start, used: Cluster, tmp_path: Path) -> None:
    place, data = copied(used, tmp_path)
    (segment,) = (data / "segments").glob("*.seg")
    size = segment.stat().st_size
    os.truncate(segment, size - 1)
    done = start(*alone(place, tmp_path))
    assert_refused(done, segment, "a segment file is truncated", f"expected {size} bytes, found {size - 1} bytes")


def test_missing_segment_is_reported(start: Start, used: Cluster, tmp_path: Path) -> None:
    place, data = copied(used, tmp_path)
    (segment,) = (data / "segments").glob("*.seg")
    segment.unlink()
    assert_refused(
        start(*alone(place, tmp_path)), segment, "a segment file is missing", "Restore the data directory from a backup"
    )


def test_wrong_member_secret_for_the_vault_is_rejected(start: Start, used: Cluster, tmp_path: Path) -> None:
    place, data = copied(used, tmp_path)
    secret = tmp_path / "secret"
    secret.write_text("ab" * 32)
    done = start(*alone(place, tmp_path), "--member-secret", secret)
    assert_refused(done, data / "vault", "secret")


def test_undamaged_data_directory_starts_and_stops_cleanly(used: Cluster, tmp_path: Path) -> None:
    """What the damaged copies were made from starts, so the sentences above are about the damage."""
    place, _ = copied(used, tmp_path)
    command = [sys.executable, "-m", "ledgerd.cli.ledgerd", *map(str, alone(place, tmp_path)), "--log-format", "json"]
    process = subprocess.Popen(
        command, env=os.environ | {"PYTHONPATH": str(ROOT)}, stderr=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    try:
        assert process.stderr is not None
        events = (json.loads(line)["event"] for line in process.stderr)
        assert "ready" in events
        process.send_signal(signal.SIGTERM)
        _, rest = process.communicate(timeout=SECONDS_MAX)
        assert (process.returncode, "Traceback" in rest) == (0, False)
    finally:
        process.kill()
        process.wait()

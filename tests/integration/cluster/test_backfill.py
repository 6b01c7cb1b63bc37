"""Real nodes get the history of an old chain by a backfill, also together with release 1.6."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import closing

import msgspec
import pytest
from chaoslab.machines import Machine
from harness.earlier_releases import RELEASES
from harness.local_processes import stop_all
from harness.warm_start import run_program

from ledger.storage.leveldb import LevelStore
from ledger.storage.store import WriteBatch
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster.kit import damage_tables, restart
from tests.integration.cluster_kit import Feeder, get, wall_ms
from tests.integration.fault_kit import events
from tests.integration.release_kit import warm_release
from tests.ledgerd.audit.chains import Cluster as Engines
from tests.unpacking import install_release
from tests.waiting import wait_until

SLOT_MS = 500
AGE_DAYS = 10
BLOCKS_BY_DAY = {0: 1_030, 7: 1_030, 9: 40}
"""The first archive file is ten days old, and the second three."""
FILES = ["000000000001-000000001023.archive", "000000001024-000000002047.archive"]
RECORDS = 3
"""In each transaction."""


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return install_release(RELEASES["1.6.0"], tmp_path_factory.mktemp("release") / "program")


@pytest.fixture(scope="module")
def earlier(program):
    with warm_release(program) as release:
        yield release


@pytest.fixture
def chain(tmp_path):
    """Return the producer and two observers of a chain, not yet running, and the ids of its transactions."""
    cluster = make_cluster(
        tmp_path / "net",
        ["alpha", "beta", "gamma"],
        genesis_time_ms=wall_ms() - AGE_DAYS * DAY_MS,
        parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=SLOT_MS, heartbeat_slots=2),
        observers=["beta", "gamma"],
    )
    tx_ids = seal_old_blocks(cluster)
    nodes = [Machine(place) for place in cluster.nodes]
    yield cluster, nodes, tx_ids
    stop_all(nodes)


def seal_old_blocks(cluster):
    place, tx_ids = cluster.nodes[0], []
    engines = Engines(msgspec.structs.replace(cluster.genesis, members=[]), [])
    engines.genesis = cluster.genesis
    with closing(LevelStore(place.data)) as store:
        peer = engines.add(store, key=read_key(place.home / "node.pem", is_dev=False))
        for day, blocks in BLOCKS_BY_DAY.items():
            engines.slot = day * DAY_MS // SLOT_MS
            feeder = Feeder(cluster, seed=day, start_ms=engines.now_ms - DAY_MS)
            for number in range(blocks):
                if number % 100 == 0:
                    tx_id, raw = feeder.make(RECORDS, now_ms=engines.now_ms)
                    store.write(WriteBatch(bodies=[(tx_id, raw)]))
                    peer.engine.add_transaction(peer.engine.check_transaction(raw))
                    tx_ids.append(tx_id.hex())
                engines.step()
                engines.slot += 1
    return tx_ids


def start(node, release=None, **options):
    node.release = release
    lines = [line for line in node.place.config.read_text().splitlines() if line.split(" ")[0] not in options]
    node.place.config.write_text("\n".join([*(f'{name} = "{value}"' for name, value in options.items()), *lines]))
    node.start()
    node.wait_ready()


def stop(node):
    node.terminate()
    assert node.wait_stopped() == 0


def has_history(node, tx_ids):
    """Return whether every receipt is there, and a search finds every record."""
    found = get(node, "/v1/records?limit=1000") or {"records": []}
    has_records = sorted(record["tx_id"] for record in found["records"]) == sorted(tx_ids * RECORDS)
    return has_records and all(get(node, f"/v1/records/{tx_id}/0/receipt") for tx_id in tx_ids)


def archived(folder):
    return sorted(path.name for path in folder.glob("*.archive"))


def audit(command, source, cluster):
    done = run_program("ledgerd.cli.verify.verify", command, source, "--genesis", cluster.genesis_file)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "snapshot" not in done.stdout


def test_a_node_backfills_from_release_1_6_which_then_joins_from_it_and_uses_its_store(chain, program, earlier):
    cluster, (alpha, beta, gamma), tx_ids = chain
    start(alpha, earlier)
    start(beta, initial_sync="backfill")
    wait_until("the backfill is complete", lambda: events(beta, "backfill complete"))
    assert len(events(beta, "snapshot complete")) == 1
    wait_until("it has the history", lambda: has_history(beta, tx_ids))
    assert not events(alpha, "peer message rejected")
    audit("reference", beta.url, cluster)

    stop(alpha)
    start(gamma, earlier)
    wait_until("the earlier release has it too", lambda: has_history(gamma, tx_ids), seconds=120)
    stop(beta)
    audit("chain", beta.place.data, cluster)
    verify = [program / ".venv/bin/python", "-P", program / ".venv/bin/ledger-verify", "chain", beta.place.data]
    done = subprocess.run([*verify, "--genesis", cluster.genesis_file], env={}, capture_output=True, check=True)
    assert f"{len(tx_ids) * RECORDS} records".encode() in done.stdout
    start(beta, earlier, initial_sync="blocks")
    wait_until("the earlier release serves that store", lambda: has_history(beta, tx_ids))


def test_a_node_that_archives_keeps_its_history_through_repairs_by_both_releases(chain, earlier, tmp_path):
    cluster, (alpha, beta, _), tx_ids = chain
    shutil.copytree(alpha.place.data, beta.place.data)
    archive = beta.place.data / "archive"
    start(alpha)
    start(beta, earlier, retention="5d")
    wait_until("it archives", lambda: events(beta, "archived blocks deleted"))
    restart(beta)
    stop(beta)
    damage_tables(beta)
    beta.start()
    wait_until("release 1.6 repairs", lambda: events(beta, "damaged rows repaired"))
    beta.wait_ready()
    assert get(beta, f"/v1/records/{tx_ids[0]}/0/receipt") is None
    stop(beta)

    # No peer has the blocks that are missing in its archive.
    stop(alpha)
    start(beta, retention="2d")
    wait_until("the backfill waits", lambda: events(beta, "backfill waits"))
    doctor = run_program("ledgerd.cli.ledgerctl", "doctor", beta.url)
    assert "blocks 1,024 to " in " ".join(doctor.stdout.split()), doctor.stdout + doctor.stderr
    promise = get(beta, f"/v1/transactions/{tx_ids[-1]}")["promise"]
    assert (promise["state"], promise["first_height"] > 2_048) == ("unknown", True)
    assert get(beta, "/v1/letters") is None
    done = run_program("ledgerd.cli.ledgerctl", "archive", tmp_path / "copy", "--node", beta.url)
    assert (done.returncode, "skipped blocks 1 to 2,047" in done.stderr) == (0, True), done.stderr

    start(alpha)
    wait_until("it has its history again", lambda: has_history(beta, tx_ids), seconds=120)
    wait_until("the backfill is complete", lambda: events(beta, "backfill complete"))
    assert archived(archive) == FILES
    assert [match["id"] for match in get(beta, f"/v1/search?q={tx_ids[0][:16]}")["results"]] == tx_ids[:1]

    restart(beta)
    stop(beta)
    table_files = {path: path.stat().st_ino for path in (beta.place.data / "records").rglob("*.parquet")}
    damage_tables(beta)
    beta.start()
    wait_until("this release repairs", lambda: len(events(beta, "backfill complete")) == 2, seconds=120)
    wait_until("it has kept its history", lambda: has_history(beta, tx_ids))
    assert any(path.exists() and path.stat().st_ino == inode for path, inode in table_files.items())
    wait_until("the damaged index is deleted", lambda: not (beta.place.data / "db.damaged").exists())
    audit("chain", beta.url, cluster)

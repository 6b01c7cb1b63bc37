"""Real nodes get the history of an old chain by a backfill, also together with release 1.6."""

import shutil
import subprocess
from itertools import islice

import pytest
from chaoslab.machines import Machine
from harness.earlier_releases import RELEASES
from harness.local_processes import stop_all
from harness.warm_start import run_program

from ledger.util.time_units import DAY_MS
from ledgerd import Client, NotFound
from tests.integration.cluster.kit import damage_tables, restart
from tests.integration.cluster.old_chain_kit import (
    FILES,
    RECORDS,
    archived,
    audit,
    has_history,
    make_old_chain,
    start,
    stop,
)
from tests.integration.cluster_kit import get
from tests.integration.fault_kit import events, flip
from tests.integration.release_kit import warm_release
from tests.kits.unpacking import install_release
from tests.kits.waiting import wait_until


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
    cluster, tx_ids = make_old_chain(tmp_path / "net", ["alpha"], observers=["beta", "gamma"])
    nodes = [Machine(place) for place in cluster.nodes]
    yield cluster, nodes, tx_ids
    stop_all(nodes)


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
    # That release reads the store, but not the vault, which has no calls here.
    shutil.rmtree(beta.place.data / "vault")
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


def test_a_follower_is_told_of_missing_blocks_and_changes_to_a_node_that_has_them(chain):
    _, (alpha, beta, _), tx_ids = chain
    start(alpha)
    start(beta, initial_sync="snapshot")
    with Client(beta.url, beta.place.token) as client, pytest.raises(NotFound, match="joined from a snapshot"):
        next(client.follow_records())
    with Client([beta.url, alpha.url], alpha.place.token) as client:
        records = list(islice(client.follow_records(), len(tx_ids) * RECORDS))
    assert [record.tx_id for record in records[::RECORDS]] == tx_ids


def test_repair_restores_only_the_blocks_that_a_node_from_a_snapshot_had(chain):
    """Without its manifest, the index cannot tell which blocks those were."""
    _, (alpha, beta, _), _ = chain
    start(alpha)
    start(beta, initial_sync="snapshot")
    first_height = get(beta, "/v1/status")["first_height"]
    assert first_height > 2_048
    stop(beta)
    for manifest in (beta.place.data / "db").glob("MANIFEST*"):
        flip(manifest, 10)
    beta.start()
    wait_until("it repairs", lambda: events(beta, "damaged rows repaired"))
    beta.wait_ready()
    wait_until("settlement's lists are available", lambda: get(beta, "/v1/letters"))
    status = get(beta, "/v1/status")
    assert (status["first_height"], status["backfill"]) == (first_height, None)


def test_backfill_uses_a_file_in_a_new_archive_directory_without_a_restart(chain, tmp_path):
    _, (alpha, beta, _), tx_ids = chain
    start(alpha, retention="5d")
    wait_until("it archives", lambda: events(alpha, "archived blocks deleted"))
    only_copy = (alpha.place.data / "archive" / FILES[0]).rename(tmp_path / FILES[0])
    start(beta, initial_sync="backfill")
    wait_until("only that file is missing", lambda: get(beta, "/v1/status")["first_height"] == 1_024)
    wait_until("the backfill waits", lambda: events(beta, "backfill waits"))
    (beta.place.data / "archive").mkdir()
    shutil.copy(only_copy, beta.place.data / "archive")
    wait_until("it has the history", lambda: has_history(beta, tx_ids))


def test_clock_a_year_ahead_of_the_chain_drops_no_record_and_archives_no_block(chain):
    _, (alpha, beta, _), tx_ids = chain
    start(alpha)
    start(beta, retention="30d", records_retention="30d")
    wait_until("it has the history", lambda: has_history(beta, tx_ids))
    stop(beta)
    beta.set_clock(365 * DAY_MS, 1)
    start(beta)
    height = get(beta, "/v1/status")["final"]["height"]
    wait_until("its jobs have had time", lambda: get(beta, "/v1/status")["final"]["height"] > height + 3)
    assert get(beta, "/v1/status")["clock_skew_ms"] < -364 * DAY_MS
    assert (has_history(beta, tx_ids), archived(beta.place.data / "archive")) == (True, [])

"""Producers whose guards lie in the future say so, and the runbook's steps revive their chain."""

from contextlib import closing

import msgspec
import pytest
from harness.local_processes import stop_all

from consensus.rows import read_vote_guard, vote_guard_key
from ledger.codec import encode
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import WriteBatch
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster.kit import signing as signing_state
from tests.integration.cluster.test_governance import CHANGE_SECONDS, ctl, run, signing, votes
from tests.integration.cluster_kit import WarmNode, get, metric, wall_ms
from tests.kits.waiting import wait_until

PARAMETERS = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=250, epoch_slots=12, heartbeat_slots=1)
LOCKED_SLOT = 365 * DAY_MS // PARAMETERS.slot_ms

pytestmark = [pytest.mark.xdist_group("cluster"), pytest.mark.slow]


def restart(node, change):
    node.terminate()
    assert node.wait_stopped() == 0
    change(node)
    node.start()
    node.wait_ready()


def lock(node):
    """Leave the guard as release 1.7 does after a jump of a year."""
    key_id = read_key(node.place.home / "node.pem", is_dev=False).key_id
    with closing(LevelStore(node.place.data)) as store:
        guard = read_vote_guard(store).after_seal(LOCKED_SLOT - 1)
        store.write(WriteBatch([(vote_guard_key(key_id), encode(guard))]))


def replace_store(node):
    repaired = run("node", "repair", "--home", node.place.home)
    assert repaired.returncode == 0, repaired.stderr


def add_next_key(node):
    ctl("keygen", node.place.home / "next.pem")
    node.place.config.write_text(f'next_key = "{node.place.home}/next.pem"\n{node.place.config.read_text()}')


def wait_until_sealing(node):
    before = metric(node, "ledgerd_blocks_sealed_total"), metric(node, "ledgerd_final_height")
    wait_until("it seals", lambda: metric(node, "ledgerd_blocks_sealed_total") > before[0] + 2)
    wait_until("blocks become final", lambda: metric(node, "ledgerd_final_height") > before[1] + 2)


def test_halted_chain_reports_the_date_and_is_revived_one_store_at_a_time(tmp_path):
    cluster = make_cluster(tmp_path / "net", ["alpha", "beta"], genesis_time_ms=wall_ms(), parameters=PARAMETERS)
    until_ms = cluster.genesis.genesis_time_ms + 365 * DAY_MS
    nodes = alpha, beta = [WarmNode(place) for place in cluster.nodes]
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        wait_until_sealing(alpha)
        for node in nodes:
            restart(node, lock)
        wait_until("both say so", lambda: {signing_state(node)["until_ms"] for node in nodes} == {until_ms})
        assert metric(alpha, "ledgerd_sealing_locked_until_timestamp_seconds") == until_ms / 1000
        doctor = run("doctor", "--quiet", alpha.place.url)
        report = " ".join(doctor.stdout.split())
        assert doctor.returncode != 0
        assert f"cannot seal a block before {format_time(until_ms)}" in report
        assert "runbook.md, A guard lies in the future" in report

        for node in nodes:
            restart(node, replace_store)
            wait_until("it may sign", lambda node=node: signing_state(node)["state"] == "clear")
            wait_until_sealing(node)
        assert metric(alpha, "ledgerd_sealing_locked_until_timestamp_seconds") == 0

        old_key = votes(beta)["alpha"]
        home = alpha.place.home
        restart(alpha, add_next_key)
        ctl("key", "rotate", home / "node.pem", home / "next.pub", *signing(alpha))
        wait_until("the new key votes", lambda: votes(beta).get("alpha", old_key) != old_key, seconds=CHANGE_SECONDS)
        wait_until_sealing(alpha)
        (old,) = [key for key in get(beta, "/v1/keys")["keys"] if key["key_id"] == old_key]
        assert old["standing"] == "revoked"
        assert [metric(node, "ledgerd_faults_proven_total") for node in nodes] == [0, 0]
    finally:
        stop_all(nodes)

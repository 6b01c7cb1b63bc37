"""Four producers of an old chain, of which one archives, upgrade from the latest release in turn."""

import pytest
from chaoslab.judge import check_promises
from chaoslab.load import Sender
from chaoslab.machines import Machine
from harness.earlier_releases import LATEST_RELEASE, RELEASES
from harness.local_processes import stop_all

from tests.integration.cluster.kit import is_in_step
from tests.integration.cluster.old_chain_kit import FILES, archived, audit, make_old_chain, start, stop
from tests.integration.cluster_kit import MEMBERS, get, is_final
from tests.integration.fault_kit import events
from tests.integration.release_kit import warm_release
from tests.kits.unpacking import install_release
from tests.kits.waiting import wait_until


@pytest.fixture
def earlier(tmp_path):
    with warm_release(install_release(RELEASES[LATEST_RELEASE], tmp_path / "program")) as release:
        yield release


def wait_for_a_new_record(node, sender):
    count = len(sender.promised)
    wait_until("a further transaction is acknowledged", lambda: len(sender.promised) > count)
    latest = bytes.fromhex(list(sender.promised)[-1])
    wait_until("it is final", lambda: is_final(node, latest) and is_in_step(node))


@pytest.mark.timeout(600)
def test_the_upgrade_keeps_the_archive_and_loses_no_record(earlier, tmp_path):
    """Each acknowledged record is final exactly once, and each archived one keeps its receipt."""
    cluster, old_ids = make_old_chain(tmp_path / "net", MEMBERS)
    nodes = [Machine(place) for place in cluster.nodes]
    archiver = nodes[1]
    archive = archiver.place.data / "archive"
    sender = Sender(cluster, 0, nodes, seed=1, every_s=0.2)
    try:
        for node in nodes:
            start(node, earlier, **({"retention": "5d"} if node is archiver else {}))
        wait_until("the earlier release archives", lambda: events(archiver, "archived blocks deleted"))
        assert archived(archive) == FILES[:1]

        sender.start()
        try:
            for node in nodes:
                stop(node)
                start(node, None, **({"retention": "2d"} if node is archiver else {}))
                wait_for_a_new_record(node, sender)
            wait_until("this release has archived", lambda: len(events(archiver, "archived blocks deleted")) > 1)
            assert archived(archive) == FILES
            assert all(get(archiver, f"/v1/records/{tx_id}/0/receipt") for tx_id in old_ids)
            audit("chain", archiver.url, cluster)
        finally:
            sender.stop()

        new_ids = list(map(bytes.fromhex, sender.promised))
        for node in nodes:
            wait_until("all is final", lambda node=node: all(is_final(node, tx_id) for tx_id in new_ids))
            check_promises(node.url, sender.promised)
            assert not events(node, "peer message rejected")
    finally:
        statuses = stop_all(nodes)
    assert set(statuses.values()) == {0}

"""The commands with which the doctor and the manual replace a dead producer give its vote to a reserve."""

import re

import msgspec
import pytest
from harness.local_processes import stop_all

from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster.test_governance import CHANGE_SECONDS, ctl, producers, run, signing, votes
from tests.integration.cluster_kit import WarmNode, get, wall_ms
from tests.kits.waiting import wait_until

LIVING = ["alpha", "beta", "gamma", "reserve"]
PARAMETERS = msgspec.structs.replace(
    DEFAULT_PARAMETERS, slot_ms=250, epoch_slots=12, heartbeat_slots=1, producer_count=4
)

pytestmark = [pytest.mark.xdist_group("cluster"), pytest.mark.slow]


@pytest.fixture
def living(tmp_path):
    """Yield the running nodes of a chain on which delta has a seat with little weight, and has died."""
    cluster = make_cluster(tmp_path / "net", [*LIVING, "delta"], genesis_time_ms=wall_ms(), parameters=PARAMETERS)
    nodes = [WarmNode(place) for place in cluster.nodes]
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        *others, delta = nodes
        ctl("delegate", "delta=60", *signing(delta))
        ctl("delegate", "reserve=50", *signing(others[-1]))
        expected = {"alpha", "beta", "gamma", "delta"}
        wait_until("delta votes", lambda: votes(others[0]).keys() == expected, seconds=CHANGE_SECONDS)
        delta.kill()
        yield others
    finally:
        stop_all(nodes)


@pytest.mark.parametrize("remedy", ["move the weight", "remove the member"])
def test_reserve_takes_the_vote_only_after_the_advised_commands(living, remedy):
    alpha, *others = living
    epoch = producers(alpha)["epoch"]
    wait_until("four elections", lambda: producers(alpha)["epoch"] >= epoch + 4, seconds=CHANGE_SECONDS)
    assert "reserve" not in votes(alpha)
    advice = " ".join(run("doctor", "--quiet", alpha.place.url).stdout.split())
    assert "It has been silent for over an epoch" in advice

    if remedy == "move the weight":
        assert "ledgerctl delegate CANDIDATE=WEIGHT" in advice
        ctl("delegate", "alpha=80", "reserve=20", *signing(alpha))
    else:
        (command,) = re.findall(r"ledgerctl (propose remove \w+)", advice)
        ctl(*command.split(), *signing(alpha))
        (proposal,) = get(alpha, "/v1/proposals")["proposals"]
        for node in others:
            ctl("approve", proposal["proposal_id"][:6], *signing(node))
    wait_until("the reserve votes", lambda: sorted(votes(alpha)) == LIVING, seconds=CHANGE_SECONDS)

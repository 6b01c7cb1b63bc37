"""Two carriers with their own nodes offer, accept and end an agreement, and their agents get link keys."""

import json
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.cluster_agents import ClusterAgent, add_agent
from harness.local_processes import stop_all

from ledger.partner_references import read_references, secret_on_day
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.rating.periods import format_day
from ledgerd.records.vault.reference_secrets import read_reference_secrets
from ledgerd.setup.cluster import Cluster
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.cluster_kit import WarmAgent, get, post, running_cluster
from tests.kits.service_kit import kamailio_cdr
from tests.kits.waiting import wait_until

pytestmark = pytest.mark.xdist_group("carriers")


@pytest.fixture(scope="module")
def carriers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Carrier]]:
    agents: list[ClusterAgent] = []

    def prepare(cluster: Cluster) -> None:
        agents.extend(add_agent(cluster, node) for node in cluster.nodes)

    with running_cluster(tmp_path_factory.mktemp("agreements"), slot_ms=250, prepare=prepare) as (_, nodes):
        yield [Carrier(node, agent) for node, agent in zip(nodes, agents, strict=True)]


def test_agreement_is_proposed_accepted_and_ended(carriers: list[Carrier], tmp_path: Path) -> None:
    ours, theirs, third = carriers[:3]
    deck = tmp_path / "deck.csv"
    rows = "".join(f"{prefix},0.0042,Destination,30/6\n" for prefix in range(1_000, 4_000))
    deck.write_text(f"prefix,rate,destination,increment\n{rows}")

    refused = ours.agree("propose", theirs.name, "--prices", deck, "--currency", "EUR")
    assert "has no mailbox yet" in refused.stderr
    assert "Your mailbox is open" in theirs.said("mailbox")
    offered = ours.said("propose", theirs.name, "--prices", deck, "--currency", "EUR", "--from", "2026-01-01")
    command = offered.splitlines()[-1].split()
    assert command[:4] == ["ledgerctl", "agreement", "accept", ours.name]

    shown = theirs.said("show", ours.name, "--save", tmp_path / "prices")
    assert f"Offered by {ours.name} to you, terms {command[-1]}" in shown
    assert "3,000 rates" in shown
    (saved,) = (tmp_path / "prices").iterdir()
    assert "1000,Destination,0.00420000,0.00000000,30,6" in saved.read_text()

    assert "there is no such offer" in theirs.agree("accept", ours.name, "0123456789").stderr
    assert "Agreement 1 with" in theirs.said("accept", ours.name, command[-1])
    assert "Agreement 1 with" in ours.said("show", theirs.name)
    call_day = _check_links(ours, theirs)
    _check_third(third, ours, theirs, command[-1])

    _check_forgetting(ours, theirs, format_day(call_day))
    _check_warning_of_unsettled_calls(ours, third)

    assert "ended" in ours.said("end", theirs.name)
    assert "ended on" in theirs.said("show", ours.name)
    assert "there is no agreement with this member" in theirs.agree("end", ours.name).stderr
    assert "Deleted the link keys" in ours.said("forget", "--before", "2098-01-01")
    assert read_reference_secrets(ours.folder / "links", read_secret(ours.home / "secret")) == []


def _check_warning_of_unsettled_calls(ours: Carrier, third: Carrier) -> None:
    """A node warns of a CDR that bypasses the agent, unless its member has no agreement."""
    body = json.dumps([kamailio_cdr("without-agent", "192.0.2.1", "192.0.2.2")]).encode()
    for carrier, count in ((ours, 1), (third, 0)):
        assert str(post(carrier.node, "/v1/ingest/kamailio", body)).count("this call will not be settled") == count
        assert (get(carrier.node, "/v1/status") or {})["unsettled_records"] == count


def _check_forgetting(ours: Carrier, theirs: Carrier, day: str) -> None:
    """One deletes the keys of the days before the unsettled call, and the other's service does the same and says so."""
    said = ours.said("forget", "--before", day)
    assert f"{theirs.name} was asked to do the same" in said
    assert f"{theirs.name} has not confirmed the deletion" in ours.said("show", theirs.name)
    service = theirs.start("run")
    try:
        confirmed = f"{theirs.name} has deleted the link keys for days before {day}"
        wait_until("the partner's service to confirm", lambda: confirmed in ours.said("show", theirs.name))
    finally:
        service.terminate()
        service.wait(30)
    assert json.loads(theirs.said("show", ours.name, "--json"))["forgotten_links"] == {
        "asked_before": day,
        "confirmed_before": day,
    }


def _check_links(ours: Carrier, theirs: Carrier) -> int:
    """The agents of both record one call, and each carrier reads in both records that it is one. Return its day."""
    end_s = int(time.time()) - 5
    day = (end_s - 60) // 86_400
    document = {
        "call_id": "one-call@192.0.2.1",
        "from_tag": "a",
        "start_time": str(end_s - 60),
        "end_time": str(end_s),
        "sip_code": "200",
        "to": "sip:+442071838750@example.net",
        "trunk": "between-us",
    }
    agents = [own.agent_for(other) for own, other in ((ours, theirs), (theirs, ours))]
    try:
        for agent in agents:
            agent.start()
        for agent in agents:
            agent.wait_ready()
            body = json.dumps(document).encode()
            hand_to(agent, body)
        wait_until("both records to be final", lambda: len(_linked(ours)) == 2)
    finally:
        stop_all(agents)
    for own, other in ((ours, theirs), (theirs, ours)):
        secret = secret_on_day(
            read_reference_secrets(own.folder / "links", read_secret(own.home / "secret")), other.name, day
        )
        assert secret is not None
        said = {read_references(secret.key_of(day), [name], [link])[0] for name, link in _linked(own)}
        assert None not in said
        assert len(said) == 1
    return day


def hand_to(agent: WarmAgent, document: bytes) -> None:
    """Post a CDR as a proxy does."""
    headers = {"Authorization": f"Bearer {agent.place.token}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{agent.place.url}/v1/ingest/kamailio", data=document, headers=headers)
    with urllib.request.urlopen(request, timeout=30) as response:
        assert response.status == 202


def _linked(carrier: Carrier) -> list[tuple[tuple[bytes, int], bytes]]:
    """Return what final records with a link are known by, and the links."""
    found = get(carrier.node, "/v1/records?limit=10")
    assert found is not None
    named = []
    for row in found["records"]:
        one = get(carrier.node, f"/v1/records/{row['tx_id']}/{row['index']}")
        assert one is not None
        assert one["record"].get("link") == row["link"]
        named.append(((bytes.fromhex(one["record_key"]), row["setup_ms"]), bytes.fromhex(row["link"] or "")))
    return named


def _check_third(third: Carrier, ours: Carrier, theirs: Carrier, terms: str) -> None:
    """A third member sees that there is an agreement, and reads no letter; nothing of it is in the chain's bytes."""
    seen = json.loads(third.said("show", ours.name, "--json"))
    assert (seen["offers"], seen["price_lists"], seen["agreement"]) == ([], [], None)
    letters = get(third.node, f"/v1/letters?member_id={theirs.name}")
    assert letters is not None
    assert {(one["sender"], one["addressee"]) for one in letters["letters"]} == {(ours.name, theirs.name)}
    bodies = [json.dumps(get(third.node, f"/v1/transactions/{one['tx_id']}")) for one in letters["letters"]]
    assert len(bodies) >= 3
    assert not any(word in body for body in bodies for word in ("Destination", b"Destination".hex(), terms))

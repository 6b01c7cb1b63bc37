"""A chain of version 2 whose members claim, grant and take back telephone numbers, while records go on."""

from typing import Any

from ledger.number_entries import CallCapacity, InterconnectionPoint, WarningReason
from ledger.state.numbering import AnnouncingChange, Grant, InterconnectionChange, WarningChange
from ledger.transaction import Kind
from tests.ledgerd.audit.chains import Cluster, make_genesis, make_payload
from tests.ledgerd.audit.reference.worlds import calls_of
from tests.ledgerd.audit.tamper import Parts, take_apart

POINT = InterconnectionPoint("lon-1", "sips:gw1.example.net:5061;transport=tls", "GB", CallCapacity.HUNDREDS)


def make_numbered() -> Parts:
    """Return its parts."""
    genesis = make_genesis(name="numbered", epoch_slots=4, version=3)
    names = [member.member_id for member in genesis.members]
    until_ms = genesis.genesis_time_ms + 86_400_000
    deeds: dict[int, list[tuple[str, Kind, Any]]] = {
        1: [(name, Kind.GRANT, Grant(["", "44"], "alfa")) for name in names],
        2: [("alfa", Kind.GRANT, Grant(["4420", "49"], "bravo")), (names[-1], Kind.GRANT, Grant(["33"], "bravo"))],
        3: [
            ("bravo", Kind.ANNOUNCING, AnnouncingChange(["4420"], 1)),
            ("bravo", Kind.POINTS, InterconnectionChange([POINT])),
        ],
        5: [("bravo", Kind.WARNING, WarningChange("88", WarningReason.PUMPED, until_ms))],
        6: [("alfa", Kind.GRANT, Grant(["4420"], None)), ("bravo", Kind.POINTS, InterconnectionChange([]))],
    }
    cluster = Cluster(genesis)
    for slot in range(9):
        cluster.submit(calls_of(genesis, (2 * slot, 2 * slot + 1), cluster.now_ms))
        for member, kind, payload in deeds.get(slot, ()):
            cluster.submit(make_payload(genesis, kind, payload, now_ms=cluster.now_ms, member=member))
        cluster.step()
    return take_apart(cluster.peers[0].store, genesis)

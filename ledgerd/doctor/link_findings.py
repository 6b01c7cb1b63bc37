"""The findings about a node's links to its peers: bans, lost connections, full links and lost packets.

Source: docs/operate/runbook.md, "A link is full or loses packets".
"""

from collections.abc import Iterator
from typing import Final

from ledgerd.doctor.answers import NodeAnswers
from ledgerd.doctor.findings import DoctorFinding, bad, duration_text, good, warn
from p2p.tcp import BBR

LOSS_MILLI_MAX: Final = 5
"""From half a percent of lost packets on, cubic sends less than 1 Mbit/s at a round trip of 250 ms."""
_SEE_RUNBOOK: Final = "See docs/operate/runbook.md, A peer sends false or useless data"
_SEE_BANDWIDTH: Final = "See docs/operate/network.md, Bandwidth"


def findings_of_links(node: NodeAnswers) -> Iterator[DoctorFinding]:
    """Yield the findings about one node's links."""
    problems = [*_check_bans(node), *_check_reconnections(node), *_check_full_links(node), *_check_loss(node)]
    yield from problems
    round_trips_ms = [peer.link.round_trip_ms for peer in node.peers or () if peer.link is not None]
    if round_trips_ms and not problems:
        yield good("links", node.name, f"no link is full, and the longest round trip is {max(round_trips_ms):,} ms")


def check_endpoint(node: NodeAnswers, configured: str) -> Iterator[DoctorFinding]:
    """Yield a warning if the chain tells newcomers another address for a candidate than its option ``endpoint``."""
    key_ids_of_peers = {peer.key_id for peer in node.peers or ()}
    for candidate in node.candidates or ():
        # A member's candidate may be its other node.
        is_this_node = candidate.member_id == node.status.member_id and candidate.key_id not in key_ids_of_peers
        if is_this_node and configured and candidate.endpoint not in {"", configured}:
            what = f"the chain has the endpoint {candidate.endpoint} for this node, but its option is {configured}"
            todo = "Run ledgerctl candidate stand again. See docs/operate/network.md, Change a node's address"
            yield warn("peers", node.name, what, todo)


def _check_bans(node: NodeAnswers) -> Iterator[DoctorFinding]:
    # Without a quorum, a ban is why nothing becomes final.
    report = bad if node.status.sync.state == "alone" else warn
    for ban in node.status.bans:
        peer = ban.member_id or f"the key {ban.key_id}"
        what = f"{peer} is banned for another {duration_text(ban.remaining_ms)} for invalid messages: {ban.reason}"
        yield report("links", node.name, what, f"Notify {peer}. Restarting this node ends the ban. {_SEE_RUNBOOK}")
    if members := ", ".join(node.status.banned_by):
        todo = f"Ask {members} for the reason, which their doctor shows. A ban ends after ten minutes. {_SEE_RUNBOOK}"
        yield report("links", node.name, f"this node is banned by {members}", todo)


def _check_reconnections(node: NodeAnswers) -> Iterator[DoctorFinding]:
    if members := ", ".join(node.status.reconnecting_peers):
        report = bad if node.status.sync.state in {"alone", "stalled"} else warn
        todo = (
            "Unless that node keeps restarting, the path probably drops large packets. Run sysctl "
            "net.ipv4.tcp_mtu_probing=1 on both machines. See docs/operate/network.md, A path drops large packets"
        )
        yield report("links", node.name, f"this node keeps losing its connection to {members} and reconnecting", todo)


def _check_full_links(node: NodeAnswers) -> Iterator[DoctorFinding]:
    full_links = node.status.full_links
    if not full_links:
        return
    members = ", ".join(full_links)
    peers = {peer.member_id for peer in node.peers or ()}
    if node.status.sync.state == "syncing":
        what = f"this node is catching up as fast as its link to {members} allows"
        todo = "Wait. If the node does not gain on the chain, it needs more bandwidth"
    elif len(peers) > 1 and peers <= set(full_links):
        what = "this node's link is full: data is queued for, or at, all of its peers"
        todo = "Wait if the node is importing or catching up. Otherwise it needs more bandwidth"
    else:
        what = f"a link between this node and {members} is full"
        todo = f"Wait if a node is importing or catching up. Otherwise this node or {members} needs more bandwidth"
    if node.status.is_backlogged:
        what += "; large submissions are refused until earlier records are sent"
    yield warn("links", node.name, what, f"{todo}. {_SEE_BANDWIDTH}")


def _check_loss(node: NodeAnswers) -> Iterator[DoctorFinding]:
    lossy = [
        (peer.member_id, peer.link)
        for peer in node.peers or ()
        if peer.link is not None and peer.link.loss_milli >= LOSS_MILLI_MAX and peer.link.congestion_control != BBR
    ]
    if lossy:
        shares = ", ".join(f"{link.loss_milli / 10:.1f} % to {member}" for member, link in lossy)
        algorithm = lossy[0][1].congestion_control
        what = f"packets are lost ({shares}), which slows {algorithm} down, and the kernel does not allow the node BBR"
        yield warn("links", node.name, what, "Allow BBR, and restart the node. See docs/operate/network.md, Allow BBR")

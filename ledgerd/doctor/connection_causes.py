"""Names why nodes do not stay connected where they know it, in place of advice about firewalls and other members."""

from dataclasses import replace
from typing import Final

from ledgerd.doctor.answers import Answers
from ledgerd.doctor.findings import DoctorFinding, bad, warn
from ledgerd.doctor.node_findings import CONNECTION_ADVICE
from ledgerd.node.core.monitoring.node_status import KEY_REFUSED

CONSEQUENCES: Final = frozenset({"sync", "finality", "votes", "slots", "peers"})
"""The checks that fail without a connection, and then blame another node or the network."""
ASK_ABOUT_THE_KEY: Final = (
    "Ask another member to run ledgerctl key list. If you were removed, stop the node; if the key was replaced, start "
    "it with the new one. If the key is active, the peers are still catching up"
)
AFTER_REMOVAL: Final = (
    "Stop its sources, but stop the node only once ledgerctl producers no longer lists it. Keep its data as evidence. "
    "To return, create new keys and ask to be admitted"
)
STOP_THE_COPY: Final = (
    "Stop the copy now, and resend any CDRs that it received. Two nodes with one key can get you ejected"
)


def with_known_causes(findings: list[DoctorFinding], answers: Answers) -> list[DoctorFinding]:
    """Return the findings about nodes and their chain, with a cause in place of its consequences."""
    if copied := [node for node in answers.nodes if node.status.has_second_node]:
        causes = [bad("peers", node.name, "a second node uses this node's key", STOP_THE_COPY) for node in copied]
        return causes + [finding for finding in findings if finding.check not in CONSEQUENCES]
    findings = _with_removed_members(_with_refused_keys(findings, answers), answers)
    members = sorted({member for node in answers.nodes for member in node.status.copied_peers})
    causes = [
        warn("peers", member, f"a second node uses the node key of {member}", f"Ask {member} to stop the copy now")
        for member in members
    ]
    # Anyone can connect with another genesis, so that matters only to a node that lacks a peer.
    foreign = {node.name: node.status.foreign_peers for node in answers.nodes}
    findings = [_with_foreign_peers(finding, foreign.get(finding.about, ())) for finding in findings]
    if any(node.status.reconnecting_peers for node in answers.nodes):
        findings = [_with_reconnections(finding) for finding in findings]
    with_bans = {node.name for node in answers.nodes if node.status.bans or node.status.banned_by}
    return causes + [_with_ban(finding) if finding.about in with_bans else finding for finding in findings]


def _with_reconnections(finding: DoctorFinding) -> DoctorFinding:
    """Put the cause before the advice to wait or to start a producer, which does not help while connections fail."""
    if finding.check not in {"sync", "finality"} or not finding.todo:
        return finding
    return replace(finding, todo=f"First resolve the reconnections that the links check reports. Then: {finding.todo}")


def _with_ban(finding: DoctorFinding) -> DoctorFinding:
    if finding.todo not in CONNECTION_ADVICE:
        return finding
    return replace(finding, todo="Resolve the ban that the links check reports first")


def _with_refused_keys(findings: list[DoctorFinding], answers: Answers) -> list[DoctorFinding]:
    refused = [node.name for node in answers.nodes if node.status.is_key_refused]
    consequences = CONSEQUENCES | {"signing"}
    others = [finding for finding in findings if finding.about not in refused or finding.check not in consequences]
    return [bad("sync", name, KEY_REFUSED, ASK_ABOUT_THE_KEY) for name in refused] + others


def _with_removed_members(findings: list[DoctorFinding], answers: Answers) -> list[DoctorFinding]:
    """Say that a node's member was removed. A node that was cut off before that block needs another node to show it."""
    informed = [node for node in answers.nodes if node.members is not None]
    removed = {}
    for node in answers.nodes:
        member_id = node.status.member_id
        # A node that is behind may not know a new member yet.
        witnesses = (other for other in informed if other.status.head.height >= node.status.head.height)
        latest = max(witnesses, key=lambda other: other.status.head.height, default=None)
        is_on_same_chain = latest is not None and latest.status.chain_id == node.status.chain_id
        if (
            member_id
            and latest
            and is_on_same_chain
            and all(each.member_id != member_id for each in latest.members or ())
        ):
            removed[node.name] = member_id
    consequences = CONSEQUENCES | {"signing", "delivery"}
    others = [finding for finding in findings if finding.about not in removed or finding.check not in consequences]
    what = "was removed from the chain by a vote of its members, so this node can no longer record calls"
    return [
        bad("governance", name, f"{member_id} {what}", AFTER_REMOVAL) for name, member_id in removed.items()
    ] + others


def _with_foreign_peers(finding: DoctorFinding, addresses: tuple[str, ...]) -> DoctorFinding:
    if not addresses or finding.todo not in CONNECTION_ADVICE:
        return finding
    return replace(
        finding,
        what=f"{finding.what}; the genesis differs from that at {', '.join(addresses)}",
        todo="Compare the genesis files. Replace the wrong one, and give that node a new data directory",
    )

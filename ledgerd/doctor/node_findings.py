"""The findings about each node, and about nodes compared with each other.

Source: docs/operate/runbook.md, "Run the doctor".
"""

from collections.abc import Iterator
from statistics import median_low
from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.uncompiled_rules import COMPILE_ADVICE, UNCOMPILED
from ledgerd.call_verification.impairments import IMPAIRMENTS
from ledgerd.doctor.answers import Answers, NodeAnswers
from ledgerd.doctor.findings import DoctorFinding, bad, duration_text, good, warn
from ledgerd.doctor.job_findings import findings_of_jobs
from ledgerd.doctor.link_findings import findings_of_links
from ledgerd.doctor.time_left import check_disk
from ledgerd.node.core.monitoring.clock_skew import SUSPEND_SLOT_DIVISOR, WARN_SLOT_DIVISOR
from ledgerd.node.core.monitoring.node_status import CALL_LATE_MS, CALL_STUCK_MS

NEAR_BLOCKS: Final = 3
"""The final blocks of healthy nodes may differ by this many heights, because some get a block later than others."""
PUBLISHED_BLOCKS: Final = 10
"""A node that publishes final records to Kafka may be this many blocks behind the last final block."""
RECORD_BYTES: Final = 250
"""Disk space of a record, see docs/reference/configuration.md."""
RECENT_KNOWN_MS: Final = 60_000
"""The number of records in recent blocks must be measured for this long. Shorter times may show a single burst."""
SLOW_DISK_WARN_DIVISOR: Final = 10
SLOW_DISK_BAD_DIVISOR: Final = 2
"""A disk is slow if a write takes more than a tenth of a slot. A vote may wait for two writes, those of the block's
transactions and its own, so from half a slot on it misses the next block."""

SYNC_TODO: Final = {
    "syncing": (
        "Wait for the node to catch up; meanwhile it serves the blocks that it has. If it makes no progress, "
        "check its peers"
    ),
    "joining": "Ask the members to admit the node's key. See docs/start/join.md, Join a chain",
    "alone": "Check the node's peers option and the firewall, and look for 'peer connection failed' in its log",
    "stalled": "Start the producers that are not voting; no other action is needed",
}
_PEERS_TODO: Final = (
    "Check that they are up. Then check the peers option on both sides and the firewall, and look "
    "for 'peer connection failed' in the logs"
)
HEAD_AHEAD_ADVICE: Final = (
    "If the clocks are right, they were ahead earlier, and the chain resumes at the time of its latest block. "
    "Calls are kept until then. See docs/operate/runbook.md, The clock is wrong"
)
GUARD_AHEAD_ADVICE: Final = (
    "If the clock is right, it was ahead when the node sealed a block, and a restart does not help. "
    "See docs/operate/runbook.md, A guard lies in the future"
)
STORE_DAMAGED: Final = "the store is damaged: the node still serves intact data, but exits if it needs a damaged part"
CONNECTION_ADVICE: Final = frozenset({SYNC_TODO["alone"], _PEERS_TODO})
"""The advice that names the ``peers`` option, which a carrier's service replaces with a command."""
_SHORT_WAIT: Final = (
    "This takes up to an epoch, or about two minutes with at most three producers that are all reachable"
)
SIGNING_TODO: Final = {
    "asking": (
        "The node is fetching its signing history from peers. If this takes more than a few seconds, check its peers"
    ),
    "new": "On a new chain, start the other nodes; otherwise this clears by itself. Leave the node running",
    "lost": (
        "Check that the node's data option points to the right directory, then leave the node running until it "
        f"resumes signing. {_SHORT_WAIT}"
    ),
    "old": (
        "Make sure that no other node uses this key, then leave this node running until it resumes signing. "
        f"{_SHORT_WAIT}"
    ),
    "clock-off": "Fix the node's system clock (chrony, ntpd) and leave the node running",
}


def findings_of_nodes(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield the findings about every node."""
    for node in answers.nodes:
        status = node.status
        yield good("answer", node.name, f"ledgerd {status.version} on chain {status.chain_name}")
        for path, why in node.unanswered.items():
            yield warn("answer", node.name, f"{path}: {why}", "Retry, and check the node's log")
        if status.why_uncompiled:
            yield warn("versions", node.name, f"{UNCOMPILED}: {status.why_uncompiled}", COMPILE_ADVICE)
        yield from _check_proof(node, answers)
        yield _check_sync(node, answers)
        yield from _check_delivery(node)
        yield from _check_signing(node)
        yield from _check_damage(node)
        yield _check_disk(node, answers)
        yield from _check_disk_speed(node, answers)
        yield from findings_of_jobs(node.name, status.failed_jobs)
        yield from _check_scrub(node)
        yield from _check_archive(node)
        yield from _check_peers(node)
        yield from findings_of_links(node)
        yield from _check_calls(node)
        yield from _check_topic(node)
    yield from _check_mutual_peers(answers)
    yield from _check_clocks(answers)


def _check_proof(node: NodeAnswers, answers: Answers) -> Iterator[DoctorFinding]:
    proof = node.proof
    said = node.status.final.height
    if answers.chain_id and node.status.chain_id != answers.chain_id:
        yield bad(
            "chain",
            node.name,
            (f"the node is on chain {node.status.chain_id[:16]}, but the genesis file is for {answers.chain_id[:16]}"),
            "Check the node's address, or pass the genesis file of its chain with --genesis",
        )
    elif proof is not None and proof.false_answer:
        todo = "Do not trust this node. Run ledgerctl follow to see the evidence"
        yield bad("proof", node.name, f"the node's final block has an invalid proof: {proof.false_answer}", todo)
    elif proof is not None and proof.missing_answer:
        yield warn("proof", node.name, f"could not obtain a proof: {proof.missing_answer}", "Run this command again")
    elif proof is not None and said - proof.height > _height_tolerance(node, node, answers):
        todo = "Do not trust the node above that height. Run ledgerctl follow to see how much of its chain is proven"
        yield bad(
            "proof",
            node.name,
            f"the node reports block {said:,} as final, but its proof ends at block {proof.height:,}",
            todo,
        )
    elif proof is not None:
        yield good("proof", node.name, f"block {proof.height:,} is proven final from the genesis file alone")


def check_call_age(about: str, age_ms: int, goal: str) -> DoctorFinding:
    """Return the finding about the oldest acknowledged call. goal: what it is not yet, such as ``final``."""
    if not age_ms:
        return good("delivery", about, f"no acknowledged call is waiting to be {goal}")
    what = f"the oldest acknowledged call has been waiting to be {goal} for {duration_text(age_ms)}"
    if age_ms <= CALL_LATE_MS:
        return good("delivery", about, what)
    todo = "The calls are kept. Check the other findings and the log. See docs/operate/runbook.md, Calls are stuck"
    return (bad if age_ms > CALL_STUCK_MS else warn)("delivery", about, what, todo)


def _check_delivery(node: NodeAnswers) -> Iterator[DoctorFinding]:
    problem = node.status.submit_key_problem
    if problem and problem not in node.status.token_problems:
        is_in_step = node.status.sync.state == "in-step"
        todo = "Restart the node with an active submit key (see ledgerctl key list)"
        if not is_in_step:
            todo = "If the key is newer than the node's last block, this clears once the node has caught up"
        yield (bad if is_in_step else warn)("delivery", node.name, f"CDRs are refused: {problem}", todo)
    yield check_call_age(node.name, node.status.oldest_call_age_ms, "final")
    if count := node.status.unrecordable_records:
        what = f"{format_count(count, 'acknowledged call')} could no longer be recorded in the last seven days"
        todo = "Look for 'cannot be recorded' in the node's log. See docs/operate/runbook.md, Calls are stuck"
        yield warn("delivery", node.name, what, todo)


def _check_calls(node: NodeAnswers) -> Iterator[DoctorFinding]:
    for reason, (effect, todo) in IMPAIRMENTS.items():
        if reason in node.status.call_impairments:
            yield warn("calls", node.name, f"forged calls may pass; {effect}", todo)
    if count := node.status.unsettled_records:
        what = f"{format_count(count, 'call')} submitted to this node will not be settled: the records name no partner"
        todo = (
            "Set links and a [partners] table, or use ledgerd serve. Add these calls with ledgerctl correction reassign"
        )
        yield warn("calls", node.name, what, todo)
    if node.status.unread_numbers:
        what = f"{format_count(node.status.unread_numbers, 'national number')} in calls could not be parsed"
        todo = (
            "Set the node's region option to the country of its proxies, e.g. GB; otherwise other carriers "
            "cannot see the caller's number"
        )
        yield warn("calls", node.name, what, todo)


def _check_topic(node: NodeAnswers) -> Iterator[DoctorFinding]:
    handing_on = node.status.handing_on
    if handing_on is None:
        return
    behind = max(node.status.final.height - handing_on.height, 0)
    if handing_on.problem:
        what = f"final records are not being published, {format_count(behind, 'block')} behind: {handing_on.problem}"
        yield bad(
            "topic",
            node.name,
            what,
            "Nothing is lost, and the node keeps retrying. See docs/connect/kafka.md, Troubleshooting",
        )
    elif behind > PUBLISHED_BLOCKS:
        what = (
            f"final records are in the topic up to block {handing_on.height:,}, {format_count(behind, 'block')} behind"
        )
        yield warn("topic", node.name, what, "Check again in a minute: the node publishes the rest automatically")
    else:
        yield good("topic", node.name, f"final records are in the topic up to block {handing_on.height:,}")


def _check_sync(node: NodeAnswers, answers: Answers) -> DoctorFinding:
    sync = node.status.sync
    best = answers.highest_node
    if best is not None and sync.state == "in-step":
        behind = best.status.final.height - node.status.final.height
        if behind > _height_tolerance(best, node, answers) and best.status.chain_id == node.status.chain_id:
            return bad(
                "sync",
                node.name,
                (
                    "the node reports being in sync, but its final block is "
                    f"{format_count(behind, 'block')} behind {best.name}'s"
                ),
                (
                    "Check the node's peers. Run this command with --genesis to verify the other node's final "
                    "block; if it is valid, restart this node"
                ),
            )
    if sync.state == "in-step":
        return good("sync", node.name, f"in sync, final block {node.status.final.height:,}")
    what = f"{sync.state}: at block {node.status.head.height:,}"
    if sync.behind_blocks:
        what += f", {format_count(sync.behind_blocks, 'block')} behind"
    todo = SYNC_TODO.get(sync.state, "See docs/operate/runbook.md, The node lags")
    if sync.state == "joining" and node.status.member_id is not None:
        what += ", and its key is no longer valid"
        todo = (
            "Start the node with the member's current key (see ledgerctl key list). If the member was "
            "removed, stop the node"
        )
    elif sync.state in {"syncing", "stalled"} and node.status.is_disk_full:
        todo = "Free up disk space on the node"
    elif (
        sync.state in {"syncing", "stalled"}
        and abs(node.status.clock_skew_ms) > answers.slot_ms // SUSPEND_SLOT_DIVISOR
    ):
        todo = "Correct the node's clock"
    elif node.status.head_ahead_ms:
        todo = HEAD_AHEAD_ADVICE
    return (bad if sync.state in {"alone", "stalled"} else warn)("sync", node.name, what, todo)


def _height_tolerance(first: NodeAnswers, second: NodeAnswers, answers: Answers) -> int:
    """Return by how many blocks the heights of two healthy nodes may differ, given when each was asked."""
    return NEAR_BLOCKS + abs(first.asked_ms - second.asked_ms) // answers.slot_ms


def _check_signing(node: NodeAnswers) -> Iterator[DoctorFinding]:
    signing = node.status.signing
    for problem in node.status.token_problems:
        yield bad("signing", node.name, problem, "See docs/operate/runbook.md, A hardware token does not sign")
    if node.status.token_problems:
        return
    if signing.state == "clear":
        if node.status.is_producer:
            yield good("signing", node.name, "the node is voting and sealing blocks")
        return
    if not node.status.is_producer:
        return
    what = f"{signing.state}: {signing.reason}; waiting for {signing.waits_for}"
    if signing.until_ms is not None:
        what += f", {duration_text(max(0, signing.until_ms - node.status.now_ms))} at most"
    todo = SIGNING_TODO.get(signing.state, "See docs/operate/runbook.md, A node does not sign")
    if signing.state == "clock-off" and signing.until_ms is not None:
        todo = GUARD_AHEAD_ADVICE
    yield (warn if signing.state in {"asking", "new"} else bad)("signing", node.name, what, todo)


# -- disk ------------------------------------------------------------------------------------------------------------


def _check_damage(node: NodeAnswers) -> Iterator[DoctorFinding]:
    if node.status.is_store_damaged:
        todo = (
            "The node fetches damaged transactions from its peers within a minute, and rebuilds a damaged index as "
            "soon as the chain can run without this node. If the problem persists, check the node's log. "
            "If other nodes have the chain, stop this one, run ledgerctl node repair, and start it (with "
            "--await-admission if its member joined after genesis). Otherwise restore a backup. See "
            "docs/operate/runbook.md, The store is damaged"
        )
        yield bad("disk", node.name, STORE_DAMAGED, todo)


def _check_disk(node: NodeAnswers, answers: Answers) -> DoctorFinding:
    todo = "Free up disk space, or stop the node and move the data directory to a larger disk"
    disk = node.status.disk
    if node.status.is_disk_full:
        return bad("disk", node.name, "the disk is full: nothing can be stored", todo)
    if disk is None:
        return good("disk", node.name, "disk usage has not been measured")
    return check_disk(node.name, disk, todo, _estimate_growth(node, answers))


def _check_disk_speed(node: NodeAnswers, answers: Answers) -> Iterator[DoctorFinding]:
    sync_ms = node.status.disk_sync_ms
    what = f"the disk is slow: a durable write takes {duration_text(sync_ms)}"
    todo = (
        "Find what else uses the disk, or move the data to a faster one. See docs/operate/runbook.md, The disk is slow"
    )
    if sync_ms > answers.slot_ms // SLOW_DISK_BAD_DIVISOR:
        yield bad("disk", node.name, f"{what}, so the node's blocks and votes come too late", todo)
    elif sync_ms > answers.slot_ms // SLOW_DISK_WARN_DIVISOR:
        yield warn("disk", node.name, f"{what}, which delays every block, vote and CDR", todo)


def _check_scrub(node: NodeAnswers) -> Iterator[DoctorFinding]:
    scrub = node.status.scrub
    if scrub is None:
        return
    for found in scrub.found:
        todo = "Damaged data is fetched from peers. If this persists, see docs/operate/runbook.md, The store is damaged"
        yield warn("scrub", node.name, found, todo)
    if scrub.finished_ms is None:
        yield good("scrub", node.name, f"the first disk scan is in progress, {scrub.done_percent} % done")
    elif not scrub.found:
        ago = duration_text(max(0, node.status.now_ms - scrub.finished_ms))
        yield good("scrub", node.name, f"the last full disk scan finished {ago} ago, and nothing is damaged")


def _check_history(node: NodeAnswers) -> Iterator[DoctorFinding]:
    status = node.status
    backfill = status.backfill
    if backfill is None:
        if (first_height := status.first_height) > 1:
            what = f"the node joined from a snapshot at block {first_height - 1}; earlier blocks are on other nodes"
            yield good("archive", node.name, what)
        return
    heights = f"blocks {backfill.missing_from_height:,} to {backfill.missing_to_height:,}"
    if backfill.problem:
        todo = "Settlement waits for these blocks. See docs/operate/history.md, When a backfill waits"
        yield warn("backfill", node.name, f"{heights} are missing: {backfill.problem}", todo)
    else:
        yield good("backfill", node.name, f"the node is fetching {heights}, {backfill.done_percent} % done")


def _check_archive(node: NodeAnswers) -> Iterator[DoctorFinding]:
    yield from _check_history(node)
    archive = node.status.archive
    if archive is None:
        return
    if archive.problem:
        todo = "Old blocks stay on this disk until archiving works. See docs/operate/archive.md, Where files go"
        yield warn("archive", node.name, f"archiving failed: {archive.problem}", todo)
    elif node.status.backfill is not None:
        return
    elif archive.from_height <= 1:
        yield good("archive", node.name, "the node has all blocks; none is old enough to be archived")
    else:
        yield good(
            "archive",
            node.name,
            f"the node has all blocks from {archive.from_height} onwards; earlier ones are archived",
        )


def _estimate_growth(node: NodeAnswers, answers: Answers) -> tuple[int, str] | None:
    """Return how many bytes a day the records of recent blocks take, and a phrase for the report that says so."""
    recent = node.recent
    passed_ms = recent.slots * answers.slot_ms if recent is not None else 0
    if recent is None or passed_ms < RECENT_KNOWN_MS:
        return None
    growth = recent.records * RECORD_BYTES * DAY_MS // passed_ms
    return growth, f"based on the records added in the last {duration_text(passed_ms)}"


# -- peers -----------------------------------------------------------------------------------------------------------


def _check_peers(node: NodeAnswers) -> Iterator[DoctorFinding]:
    if node.peers is None or node.producers is None or node.status.sync.state == "joining":
        # Without a key that the chain knows, peers accept no connection.
        return
    names = {peer.member_id for peer in node.peers}
    voters = [voter.member_id for voter in node.producers.voting.producers]
    reached = sum(name in names or name == node.status.member_id for name in voters)
    absent = [name for name in voters if name not in names and name != node.status.member_id]
    what = f"{format_count(len(node.peers), 'peer')}, with {reached} of {format_count(len(voters), 'voter')} reachable"
    if absent:
        what += f"; not connected: {', '.join(absent)}"
    if reached < node.producers.quorum:
        yield bad("peers", node.name, f"{what}; a quorum needs {node.producers.quorum}", _PEERS_TODO)
    elif absent:
        yield warn("peers", node.name, what, _PEERS_TODO)
    else:
        yield good("peers", node.name, what)
    plain = [peer.member_id for peer in node.peers if peer.is_open_plaintext]
    if plain:
        yield warn(
            "peers",
            node.name,
            f"remote peers connected without TLS: {', '.join(plain)}",
            "Unless the connection runs through an encrypted tunnel, set tls_certificate and use wss://",
        )


def _check_mutual_peers(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield a finding for each node that lists another node as a peer, but is not on the other node's list."""
    asked = [node.status.member_id for node in answers.nodes]
    # Peers are identified by member, so members with several nodes are left out.
    nodes = {node.status.member_id: node for node in answers.nodes if asked.count(node.status.member_id) == 1}
    for name, node in nodes.items():
        for peer in node.peers or ():
            other = nodes.get(peer.member_id)
            if other is None or other is node or other.peers is None:
                continue
            if name not in {each.member_id for each in other.peers}:
                yield warn(
                    "peers",
                    node.name,
                    f"the node lists {peer.member_id} as a peer, but not the other way round",
                    (
                        "The connection may be half-open, or two processes may share a node key. Retry in a "
                        "minute, then check for a second process and check the network between them"
                    ),
                )


# -- clocks ----------------------------------------------------------------------------------------------------------


def _check_clocks(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield findings on the nodes' clocks, compared with their median and with this machine's clock."""
    if not answers.nodes:
        return
    clocks_ms = [node.clock.ahead_ms for node in answers.nodes]
    # If two clocks differ, it is unknown which one is wrong, so this machine's clock is added.
    middle_ms = median_low(clocks_ms if len(clocks_ms) % 2 else [*clocks_ms, 0])
    slot_ms = answers.slot_ms
    for node in answers.nodes:
        # A single node can only be compared with this machine, which the next finding does.
        ahead_ms = node.clock.ahead_ms - middle_ms if len(answers.nodes) > 1 else 0
        # The node also compares its clock with its peers, which may be more than the nodes here.
        ahead_ms = max(ahead_ms, -node.status.clock_skew_ms, key=abs)
        yield _check_clock(node, ahead_ms, slot_ms)
    error_ms = max(node.clock.error_ms for node in answers.nodes)
    if abs(middle_ms) - error_ms > slot_ms // WARN_SLOT_DIVISOR:
        yield warn(
            "clock",
            "this machine",
            (
                f"the clock is {duration_text(abs(middle_ms))} {'behind' if middle_ms > 0 else 'ahead of'} "
                f"the nodes' clocks (give or take {duration_text(error_ms)})"
            ),
            "Fix this machine's clock. If you queried only one node, check that node's clock too",
        )


def _check_clock(node: NodeAnswers, ahead_ms: int, slot_ms: int) -> DoctorFinding:
    off_ms = max(0, abs(ahead_ms) - node.clock.error_ms)
    which = "ahead of" if ahead_ms > 0 else "behind"
    what = f"{duration_text(abs(ahead_ms))} {which} the others, give or take {duration_text(node.clock.error_ms)}"
    todo = "Fix the node's system clock (chrony, ntpd) and leave the node running"
    if off_ms > slot_ms // SUSPEND_SLOT_DIVISOR:
        return bad(
            "clock", node.name, f"{what}: a node that is off by more than half a slot does not seal blocks", todo
        )
    if off_ms > slot_ms // WARN_SLOT_DIVISOR:
        return warn("clock", node.name, f"{what}: its blocks arrive too late for some peers", todo)
    return good("clock", node.name, what)

"""The findings about the chain as a whole.

Source: docs/operate/runbook.md, "Run the doctor".
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from consensus.engine import STALL_SLOTS
from consensus.restart_guard import EARLY_SLOTS
from consensus.votes import faults_tolerated
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.schemas.governance import (
    Producers,
    SeenVoter,
)
from ledgerd.doctor.answers import Answers, NodeAnswers, StatusAnswer
from ledgerd.doctor.findings import DoctorFinding, bad, duration_text, good, megabytes_text, warn
from ledgerd.doctor.node_findings import HEAD_AHEAD_ADVICE

IDLE_HEARTBEATS: Final = 3
"""An idle chain has one block in each heartbeat interval. Without a final block for this many, something is wrong."""
SILENT_BLOCKS: Final = 3
"""A producer's last known vote may be this many blocks old, because later blocks carry the votes for a block."""
MISSED_MIN: Final = 3
"""Fewer missed slots in an epoch are not reported, because a restart causes them."""
NO_TOLERANCE: Final = "but the chain tolerates no failures"
EXPIRES_SOON_MS: Final = DAY_MS
ALLOWANCE_WARN_PERCENT: Final = 80
ALLOWANCE_PARTS: Final = {"records": "records", "other": "encrypted messages and other data"}
CHANGE_WARN_MS: Final = 5 * 60_000
CHANGE_BAD_MS: Final = 30 * 60_000
"""A change of the voting set that is pending for longer is urgent. Normally it takes a few blocks."""


def findings_of_chain(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield the findings about the chain as a whole; none if no node has answered."""
    best = answers.highest_node
    for conflict in answers.conflicts:
        both = " and ".join(conflict.urls)
        if conflict.is_proven:
            yield bad(
                "chain",
                both,
                conflict.what,
                (
                    "The histories conflict. Run ledger-verify compare with both addresses to see where "
                    "they diverge and who signed both. Save the output, notify every member, and do not "
                    "trust either node until this is resolved"
                ),
            )
        else:
            yield warn(
                "chain",
                both,
                f"could not confirm a common history: {conflict.what}",
                (
                    "Run this command again. If the problem persists, contact both operators and run "
                    "ledger-verify compare"
                ),
            )
    if best is None:
        return
    yield from _check_identity(answers, best)
    # A node that no peer accepts has an outdated chain, and can tell nothing about the producers.
    answers = replace(answers, nodes=[node for node in answers.nodes if not node.is_outsider])
    best = answers.highest_node
    if best is None:
        return
    yield _check_finality(answers, best)
    yield from _check_votes(answers, best)
    yield from _check_halt(best)
    yield from _check_next_election(best)
    yield from _check_vote_delay(answers)
    yield from _check_slots(best)
    yield from _check_versions(answers)
    yield from _check_governance(best)
    yield from _check_allowances(best)


def _check_identity(answers: Answers, best: NodeAnswers) -> Iterator[DoctorFinding]:
    chains = {node.status.chain_id: node for node in answers.nodes}
    if len(chains) > 1:
        what = "; ".join(f"{node.name} is on {chain_id[:16]}" for chain_id, node in sorted(chains.items()))
        yield bad(
            "chain",
            "all",
            f"these nodes are on {len(chains)} different chains: {what}",
            "Check one chain's nodes at a time",
        )
    elif not answers.conflicts:
        yield good("chain", "all", f"chain {best.status.chain_name}, {best.status.chain_id[:16]}")


def _check_finality(answers: Answers, best: NodeAnswers) -> DoctorFinding:
    status = best.status
    if status.slot < 0:
        what = (
            f"the chain starts in {duration_text(-status.slot * answers.slot_ms)}, according to its "
            "genesis; there are no blocks until then"
        )
        return warn(
            "finality", "chain", what, "Wait for the chain to start. Calls that are submitted now are kept until then"
        )
    # If only some nodes see it so, their own clocks are behind.
    if all(node.status.head_ahead_ms for node in answers.nodes) and abs(status.clock_skew_ms) < answers.slot_ms:
        what = f"the latest block is dated {duration_text(status.head_ahead_ms)} in the future: finality has stalled"
        return bad("finality", "chain", what, HEAD_AHEAD_ADVICE)
    # At a node that is syncing, records may be pending that are final elsewhere.
    pools = [node.status.pool_records for node in answers.nodes if node.status.sync.state != "syncing"]
    pool = max(pools, default=0)
    what = f"block {status.final.height:,} is final, created {duration_text(status.final_age_ms)} ago; "
    what += f"{format_count(pool, 'record')} pending"
    # A node that is in step knows that its pending records have just arrived, or do not wait for votes.
    is_overdue = any(n.status.pool_records and n.status.sync.state in {"stalled", "alone"} for n in answers.nodes)
    limit_ms = (
        STALL_SLOTS if is_overdue else IDLE_HEARTBEATS * answers.heartbeat_slots + STALL_SLOTS
    ) * answers.slot_ms
    if status.final_age_ms > limit_ms and not pool and _has_just_resumed(status, answers.heartbeat_slots):
        return good("finality", "chain", f"{what}; the idle chain has resumed after a stop")
    if status.final_age_ms > limit_ms:
        full = [node.name for node in answers.nodes if node.status.is_disk_full]
        voters = best.producers.voting.producers if best.producers is not None else []
        todo = f"Free up disk space on {', '.join(full)}" if full else "Start the producers that are not voting"
        todo += ". Records are stored and queued; no other action is needed"
        if not full and voters and all(_has_live_node(answers, voter.member_id) for voter in voters):
            todo = f"All producers are up. If no other check shows a cause, wait for {duration_text(limit_ms)}"
        return bad("finality", "chain", f"{what}: finality has stalled", todo)
    return good("finality", "chain", what)


def _has_just_resumed(status: StatusAnswer, heartbeat_slots: int) -> bool:
    """Return whether new blocks follow an old final one. On an idle chain, only later heartbeats make them final."""
    is_head_recent = -EARLY_SLOTS <= status.slot - status.head.slot <= heartbeat_slots + STALL_SLOTS
    is_usual_lead = 0 < status.head.height - status.final.height <= IDLE_HEARTBEATS
    return status.sync.state == "in-step" and is_head_recent and is_usual_lead


# -- producers -------------------------------------------------------------------------------------------------------


def _check_votes(answers: Answers, best: NodeAnswers) -> Iterator[DoctorFinding]:
    producers = best.producers
    if producers is None:
        return
    if not best.status.head.height:
        yield good("votes", "chain", "there are no blocks to vote on yet")
        return
    # While nothing becomes final, producers that are up go on voting for new blocks.
    newest = max(best.status.final.height, best.status.head.height - 1)
    # Without new blocks, a producer's last vote does not show that it is still up.
    is_idle = best.status.final_age_ms > SILENT_BLOCKS * answers.slot_ms
    silent = []
    unheard = []
    for voter in producers.voting.producers:
        height = last_vote_height(answers, voter)
        if height is None and not _has_live_node(answers, voter.member_id):
            silent.append((voter.member_id, "no vote seen, and its node is unreachable"))
        elif height is None:
            unheard.append(voter.member_id)
        elif newest - height > SILENT_BLOCKS:
            silent.append((voter.member_id, f"has not voted since block {height + 1:,}"))
        elif is_idle and not _has_live_node(answers, voter.member_id):
            silent.append((voter.member_id, "its node is unreachable and cannot vote for the next block"))
    tolerated = producers.faults_tolerated
    voters = len(producers.voting.producers)
    for member_id, what in silent:
        bears = _describe_tolerance(tolerated - len(silent))
        todo = (
            "Ask the member to check that its node is up, connected and able to sign. Meanwhile, do not "
            "stop any other producer"
        )
        # Without a quorum, no change of the members can become final.
        if len(silent) <= tolerated:
            todo += _advice_to_replace(answers, best, member_id)
        level = bad if len(silent) >= max(tolerated, 1) else warn
        yield level("votes", member_id, f"{what}; {bears}", todo)
    if unheard:
        yield warn(
            "votes",
            ", ".join(unheard),
            "no vote seen since the queried nodes started",
            (
                "Retry in a minute, or query more nodes. A node that has just started may not have seen "
                "every producer's vote yet"
            ),
        )
    if not silent and not unheard:
        is_shared = voters > 1 or len(best.members or ()) > 1
        yield _check_tolerance(best.status.sole_relay, voters=voters, tolerated=tolerated, is_shared=is_shared)


def _advice_to_replace(answers: Answers, best: NodeAnswers, member_id: str) -> str:
    """Return further advice for a voter that has been silent for over an epoch, or for an unknown time; else empty."""
    assert best.producers is not None
    voter = next(voter for voter in best.producers.voting.producers if voter.member_id == member_id)
    since_slots = [node.unvoted_slots[voter.key_id] for node in answers.nodes if voter.key_id in node.unvoted_slots]
    if last_vote_height(answers, voter) is None:
        opening = "If it is silent for over an epoch, note that"
    elif since_slots and best.status.final.slot - max(since_slots) > answers.epoch_slots:
        opening = "It has been silent for over an epoch, and"
    else:
        return ""
    return (
        f". {opening} no other candidate takes its vote automatically. Either members move their weight to running "
        "candidates with ledgerctl delegate CANDIDATE=WEIGHT, until it loses its seat, or one runs "
        f"ledgerctl propose remove {member_id} and the others ledgerctl approve ID. "
        "See docs/operate/members.md, Replace a dead producer"
    )


def _check_tolerance(sole_relay: str, *, voters: int, tolerated: int, is_shared: bool) -> DoctorFinding:
    """Return what a chain can survive while all of its producers are voting."""
    # A chain with a single member is a trial or a carrier's own, and has nobody else who could stand for a seat.
    if not tolerated and is_shared:
        voting = f"all {voters} producers are voting" if voters > 1 else "the only producer is voting"
        what = f"{voting}, {NO_TOLERANCE}"
        todo = (
            "If one goes down, finality stops for everyone. Ask more members to stand for a seat; at least "
            "four producers are needed"
        )
        return warn("votes", "chain", what, todo)
    what = f"{voters} of {format_count(voters, 'producer')} voting"
    if sole_relay and tolerated:
        what += f", but the chain stops if {sole_relay} does, because only its node accepts connections"
        return warn(
            "votes", "chain", what, "Ask at least one more member to set the endpoint option, and to open that port"
        )
    return good("votes", "chain", f"{what}; the chain tolerates {format_count(tolerated, 'failure')}")


def _check_halt(best: NodeAnswers) -> Iterator[DoctorFinding]:
    """Yield a finding if the next election would choose a voting set of which too few producers are up."""
    if not best.status.election_waits_for:
        return
    when = "at the next election"
    if best.producers is not None:
        when += f", in {duration_text(max(0, best.producers.next_epoch_ms - best.status.now_ms))}"
    what = f"the chain will halt {when}: the new voting set has no quorum without "
    what += ", ".join(best.status.election_waits_for)
    todo = (
        "Start these producers, or undo the change before then. "
        "See docs/operate/runbook.md, The next election would halt the chain"
    )
    yield bad("votes", "chain", what, todo)


def _check_next_election(best: NodeAnswers) -> Iterator[DoctorFinding]:
    """Yield a finding if so few members stand for a seat that the chain will tolerate fewer failures."""
    producers = best.producers
    if producers is None or best.candidates is None:
        return
    standing = sum(each.weight > 0 and not each.is_struck for each in best.candidates)
    count = min(standing, producers.producer_count)
    tolerated = max(0, faults_tolerated(count))
    if tolerated < producers.faults_tolerated:
        bears = format_count(tolerated, "failure") if tolerated else "no failures"
        what = (
            f"{format_count(count, 'producer')} will be left after the next election, and the chain will "
            f"then tolerate {bears}"
        )
        todo = "Ask members to stand for a seat before then. See docs/operate/members.md, Stand for a seat"
        yield warn("votes", "chain", what, todo)


def _describe_tolerance(left: int) -> str:
    if left < 0:
        return "blocks cannot become final because too few producers are voting"
    return (
        f"the chain tolerates {format_count(left, 'more failure')}"
        if left
        else "the chain tolerates no further failures"
    )


def last_vote_height(answers: Answers, voter: SeenVoter) -> int | None:
    """Return the height of the highest block with a vote of this producer, None if no vote is known."""
    seen = [each for node in answers.nodes if node.producers is not None for each in node.producers.voting.producers]
    heights = [each.last_vote_height for each in seen if each.key_id == voter.key_id]
    heights += [node.recent.votes.get(voter.key_id) for node in answers.nodes if node.recent is not None]
    return max((height for height in heights if height is not None), default=None)


def _has_live_node(answers: Answers, member_id: str) -> bool:
    """Return whether a member's node answers, or is connected to one that does."""
    answering = {node.status.member_id for node in answers.nodes}
    connected = {peer.member_id for node in answers.nodes for peer in node.peers or ()}
    return member_id in answering | connected


def _check_vote_delay(answers: Answers) -> Iterator[DoctorFinding]:
    for node in answers.nodes:
        if (slow := node.status.slow_votes) is None:
            continue
        what = (
            f"votes take {slow.round_ms:,} ms, which is longer than a slot, so only one slot in "
            f"{slow.slots_per_block} has a block; the round trip to a quorum is {slow.round_trip_ms:,} ms"
        )
        if slow.cause == "network":
            todo = "The network is the cause. Find the slow links with ledgerctl show peers"
        else:
            todo = "The nodes are the cause. Check the producers' CPU load and disks"
        yield warn("slots", node.name, what, f"{todo}. See docs/operate/runbook.md, Votes are slow")


def _check_slots(best: NodeAnswers) -> Iterator[DoctorFinding]:
    # A node that is catching up counts the slots of the blocks that it lacks as missed. Slots that are left empty
    # because votes are slow count as well, and are no producer's fault.
    if best.producers is None or best.status.sync.state == "syncing" or best.status.slow_votes is not None:
        return
    missing = [s for s in best.producers.producers if s.missed >= MISSED_MIN and s.missed > s.sealed]
    for seat in missing:
        yield warn(
            "slots",
            seat.member_id,
            f"missed {seat.missed:,} of {format_count(seat.missed + seat.sealed, 'slot')} in this epoch",
            (
                "Check that the member's node is up and in sync, and that its clock is correct. A "
                "producer that misses more than half of its slots ranks last in the next election"
            ),
        )
    if not missing:
        total = sum(seat.missed for seat in best.producers.producers)
        yield good(
            "slots",
            "chain",
            (f"{format_count(total, 'slot')} missed in this epoch; no producer missed more than half of its slots"),
        )


# -- programs and governance -----------------------------------------------------------------------------------------


def _check_versions(answers: Answers) -> Iterator[DoctorFinding]:
    versions: dict[str, set[str]] = {}
    for node in answers.nodes:
        versions.setdefault(f"ledgerd/{node.status.version}", set()).add(node.status.member_id or node.url)
        for peer in node.peers or ():
            if peer.agent:
                versions.setdefault(peer.agent, set()).add(peer.member_id)
    rule_sets: dict[str, list[str]] = {}
    for node in answers.nodes:
        rule_sets.setdefault(node.status.rule_set, []).append(node.name)
    if len(rule_sets) > 1:
        what = "; ".join(f"{rules[:16]} at {', '.join(names)}" for rules, names in sorted(rule_sets.items()))
        todo = "These nodes validate records differently. Install the release that the chain's members use"
        yield bad("versions", "all", f"rules differ: {what}", todo)
    if len(versions) > 1:
        what = "; ".join(f"{version} at {', '.join(sorted(names))}" for version, names in sorted(versions.items()))
        yield warn("versions", "all", f"versions differ: {what}", "Finish the upgrade, one node at a time")
    elif len(rule_sets) == 1:
        (version,) = versions
        yield good("versions", "all", f"all nodes run {version} with the same rules")


def _check_governance(best: NodeAnswers) -> Iterator[DoctorFinding]:
    found = [*_check_proposals(best), *_check_decisions(best)]
    if best.producers is not None:
        found += _check_members(best.producers)
        found += _check_set_change(best, best.producers)
    keys = best.keys or []
    renewed = {key.member_id for key in keys if key.standing == "active" and "node" in key.roles}
    members = {member.member_id for member in best.members or ()}
    for key in keys:
        if key.standing == "retiring":
            what = f"key {key.key_id[:8]} is being retired but is still in use"
            todo = "Keep both keys on the member's node"
            if members and key.member_id not in members:
                what += ", and the member was removed"
                todo = "Leave its node running"
            elif key.member_id not in renewed:
                what += ", and the member has no other node key"
                todo = "To add one, see docs/operate/keys.md, Change a node key. Leave the node running"
            found.append(
                warn("governance", key.member_id, what, f"{todo} until ledgerctl key list shows the key as revoked")
            )
    yield from found or [good("governance", "chain", "no open proposals, ejected members or retiring keys")]


def _check_allowances(best: NodeAnswers) -> Iterator[DoctorFinding]:
    """Yield findings on members that have nearly used up their daily allowance."""
    allowances = [(m.member_id, m.allowance) for m in (best.members or ()) if m.allowance]
    found = []
    for member_id, parts in allowances:
        for part, use in parts.items():
            if use.used_bytes * 100 >= use.limit_bytes * ALLOWANCE_WARN_PERCENT:
                used = megabytes_text(use.used_bytes)
                limit = megabytes_text(use.limit_bytes)
                what = f"the member has used {used} of {limit} for {ALLOWANCE_PARTS[part]} today"
                todo = (
                    "If this is normal traffic, vote for a larger allowance. Otherwise check for a "
                    "stolen submit key. See docs/operate/runbook.md"
                )
                found.append(warn("allowance", member_id, what, todo))
    if allowances:
        yield from found or [good("allowance", "chain", "every member is well within its daily allowance")]


def _check_proposals(best: NodeAnswers) -> Iterator[DoctorFinding]:
    for each in best.proposals or ():
        left_ms = each.proposal.expires_ms - best.status.now_ms
        about = f"proposal {each.proposal_id[:8]}"
        lacks = each.weight_needed - each.weight
        what = f"proposed by {each.proposer}, needs {lacks:,} more voting weight"
        what += f", expires in {duration_text(max(0, left_ms))}"
        if left_ms < EXPIRES_SOON_MS:
            todo = "Review it with ledgerctl proposals. Approve it in time, or let it expire and propose it again"
            yield warn("governance", about, what, todo)
        else:
            yield good("governance", about, what)


def _check_decisions(best: NodeAnswers) -> Iterator[DoctorFinding]:
    """Yield findings on open decisions.

    When a decision takes effect, all nodes stop whose program does not support it.
    """
    decided = best.decisions
    for each in decided.decisions if decided is not None else ():
        assert decided is not None
        about = f"decision {each.decision_id[:8]}"
        lacks = -(-2 * decided.weight // 3) - each.weight
        if lacks > 0:
            yield good("governance", about, f"the rule change needs {lacks:,} more voting weight")
        elif each.not_able:
            names = ", ".join(each.not_able)
            todo = "Ask these members to upgrade to the latest release, or their nodes will stop when the rules change"
            yield warn("governance", about, f"the rule change is approved, but may not be supported by: {names}", todo)
        else:
            yield good("governance", about, "the rule change is approved, and all voters support it")


def _check_members(producers: Producers) -> Iterator[DoctorFinding]:
    for struck in producers.struck:
        yield warn(
            "governance",
            struck.member_id,
            "the member was ejected for proven misbehaviour and has not been readmitted",
            ("Run ledgerctl evidence to see what it signed. See docs/operate/runbook.md, A producer was ejected"),
        )


def _check_set_change(best: NodeAnswers, producers: Producers) -> Iterator[DoctorFinding]:
    if producers.pending is None or best.pending_since_ms is None:
        return
    since_ms = max(0, best.status.now_ms - best.pending_since_ms)
    what = f"a voting set change was scheduled in block {producers.pending.height:,}, {duration_text(since_ms)} ago"
    if since_ms > CHANGE_WARN_MS:
        todo = "A quorum of both the old and the new set must vote. Run ledgerctl producers to see both sets"
        yield (bad if since_ms > CHANGE_BAD_MS else warn)("governance", "chain", f"{what}, and is not final yet", todo)
    else:
        yield good("governance", "chain", what)

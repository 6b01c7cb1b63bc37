"""Examines the answers of nodes and agents, and returns findings.

Source: docs/operate/runbook.md, "Run the doctor".
"""

from collections.abc import Iterator
from typing import Final

from ledgerd.agent.sources.source_states import BEHIND_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_bytes, format_count
from ledgerd.base.runtime.spool_gap import SpoolGap
from ledgerd.cdr.platforms.questions import QUESTIONS
from ledgerd.cdr.redundant_figures import ADVICE, DISAGREE
from ledgerd.doctor.answers import AgentAnswers, Answers, HealthAnswer, SettlementAnswers
from ledgerd.doctor.chain_findings import findings_of_chain
from ledgerd.doctor.connection_causes import with_known_causes
from ledgerd.doctor.findings import DoctorFinding, Level, bad, duration_text, good, sort_findings, warn
from ledgerd.doctor.job_findings import findings_of_jobs
from ledgerd.doctor.level_findings import findings_of_levels
from ledgerd.doctor.node_findings import findings_of_nodes
from ledgerd.doctor.pair_findings import findings_of_pairs
from ledgerd.doctor.repeat_findings import findings_of_repeats
from ledgerd.doctor.time_left import (
    EXPIRY_ADVICE,
    FREE_BAD_BYTES,
    FREE_WARN_BYTES,
    check_disk,
    expiry_level,
    expiry_text,
)
from ledgerd.doctor.vote_findings import findings_of_votes
from ledgerd.node.core.monitoring.node_status import CALL_LATE_MS, CALL_STUCK_MS

UNMATCHED_RARE: Final = 100
"""One unmatched SIP message in this many is normal, for example from scanners and from calls older than the agent."""
_SIP_FINDINGS: Final = (
    (
        "unmatched",
        "SIP message",
        "matched no call",
        "Check that the servers mirror both directions and are all listed in the senders option",
    ),
    ("uncertain", "record", "marked as uncertain", "The `uncertain` field of each CDR gives the reason"),
    ("guessed_ends", "call", "with an estimated end time", "Check that BYE requests pass through a mirroring server"),
    (
        "late_byes",
        "BYE",
        "arrived after the call was recorded",
        "The recorded durations are too short; compare them with the platform's CDRs",
    ),
    (
        "twins",
        "record",
        "may duplicate another leg",
        "List every server address in the senders option, or set correlation_headers",
    ),
)


def examine(answers: Answers) -> list[DoctorFinding]:
    """Return all findings, in the order of the checks."""
    silent = [bad("answer", each.url, each.what, each.todo) for each in answers.silent]
    of_agents = [finding for agent in answers.agents for finding in findings_of_agent(agent)]
    of_settlement = [finding for each in answers.settlements for finding in _findings_of_settlement(each)]
    of_nodes = with_known_causes([*findings_of_nodes(answers), *findings_of_chain(answers)], answers)
    return sort_findings(
        [
            *silent,
            *of_nodes,
            *findings_of_votes(answers),
            *findings_of_levels(answers),
            *findings_of_pairs(answers),
            *findings_of_repeats(answers),
            *of_agents,
            *of_settlement,
        ]
    )


def _findings_of_settlement(settlement: SettlementAnswers) -> Iterator[DoctorFinding]:
    about = f"settlement {settlement.url}"
    yield good("answer", about, f"ledger-settle {settlement.version}")
    if settlement.disk is not None:
        yield check_disk(about, settlement.disk)
    yield from findings_of_jobs(about, settlement.failed_jobs)


def findings_of_agent(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield the findings about an agent."""
    health = agent.health
    about = f"agent {agent.url}"
    if not agent.is_in_node:
        yield good("answer", about, f"ledger-agent {health.version}")
    if health.status == "full":
        yield bad(
            "agent",
            about,
            "the agent is refusing CDRs because its disk is nearly full",
            "Free up disk space. The proxies keep their CDRs in the meantime",
        )
    elif health.status != "ok":
        todo = "Check the log. The agent will exit with status 1 and must be restarted; no data is lost"
        yield bad("agent", about, f"the agent reports {health.status}: one of its components has stopped", todo)
    yield from _check_sources(agent)
    if health.resend is not None:
        yield _check_gap(about, health.resend)
    yield from _check_topics(agent)
    yield from _check_ports(agent)
    yield from _check_mirrored_calls(agent)
    yield from _check_tables(agent)
    yield from _check_durations(agent)
    yield from findings_of_jobs(about, health.failed_jobs)
    yield from _check_storage_and_delivery(agent)


def _check_dead_letters(health: HealthAnswer, about: str) -> Iterator[DoctorFinding]:
    """Yield each question for which CDRs wait, and the number of the other dead letters."""
    others = health.dead_letters
    for waiting in health.open_questions:
        if (question := QUESTIONS.get(waiting.question)) is not None:
            others -= waiting.cdrs
            cdrs = format_count(waiting.cdrs, "CDR")
            what = f"{cdrs} from {waiting.platform} waiting for an answer: {question.doubt}"
            yield warn("agent", about, what, question.describe_commands(waiting.platform))
    if others > 0:
        todo = "Run ledgerctl dead list to see the reason for each"
        yield warn("agent", about, format_count(others, "dead letter"), todo)


def _check_sources(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield the state of each configured source."""
    about = f"agent {agent.url}"
    states = agent.health.watch_states
    if failing := sorted({*agent.failing_watches, *(watch.name for watch in states if watch.state == "failing")}):
        errors = [watch.error for name, watch in agent.health.watches.items() if name in failing]
        todo = (
            "; ".join(filter(None, errors))
            or "Check the agent's log for a missing directory, wrong permissions or a full disk"
        )
        yield bad("agent", about, f"cannot read from {', '.join(f'watch.{name}' for name in failing)}", todo)
    for watch in states:
        name = watch.name
        if watch.state == "behind" and watch.lag_ms >= BEHIND_MS:
            what = f"watch.{name} has been behind for {duration_text(watch.lag_ms)}: {watch.cause}"
            yield warn("agent", about, what, "If it does not catch up, check the source and the agent's load")
        elif watch.state == "behind":
            yield good("agent", about, f"watch.{name} is catching up: {watch.cause}")
        elif watch.state == "current" and not watch.warning:
            yield good("agent", about, f"watch.{name} is current")
        for gap in watch.gaps:
            todo = "Import or resend the missing CDRs; no call is counted twice. Then run ledgerctl resent"
            yield bad("agent", about, f"watch.{name} has a gap: {gap.describe()}", todo)
        if watch.warning:
            todo = "Compare the secret on these devices with the clients file. See docs/connect/radius.md"
            yield warn("agent", about, f"watch.{name}: {watch.warning}", todo)


def _check_gap(about: str, gap: SpoolGap) -> DoctorFinding:
    """Return the task to resend the CDRs that a spool has lost."""
    confirm = "No call is counted twice. Then run ledgerctl resent"
    if gap.lost_file:
        what = f"{gap.lost_file} was lost or replaced with an older copy before {format_time(gap.until_ms)}"
        todo = f"Put back the latest copy, and resend your platform's CDRs from its date until then. {confirm}"
        return bad("agent", about, what, todo)
    what = f"restored from a backup that lacks the CDRs from {format_time(gap.from_ms)} to {format_time(gap.until_ms)}"
    todo = (
        "Followed files, files in done/, databases and Kafka topics are reread automatically. Resend the CDRs that "
        f"were posted, imported, fed, deleted after reading, or sent by HEP or RADIUS in this interval. {confirm}"
    )
    return warn("agent", about, what, todo)


def _check_storage_and_delivery(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield the findings about an agent's vault, backlog, dead letters and free space."""
    health = agent.health
    about = f"agent {agent.url}"
    if agent.metrics_fault:
        what = (
            f"the agent's metrics cannot be read ({agent.metrics_fault}), so vault and file problems are not shown here"
        )
        yield warn("agent", about, what, f"Open {agent.url}/metrics, and check the agent's log")
    if agent.vault_damaged:
        todo = (
            "The agent's log has the details. Restore the vault from a backup. See "
            "docs/operate/runbook.md, The store is damaged"
        )
        yield warn("agent", about, f"the vault is damaged in {format_count(agent.vault_damaged, 'place')}", todo)
    backlog = (
        f"{format_count(health.backlog, 'document')} not final, the oldest waiting for "
        f"{duration_text(health.oldest_age_ms)}"
    )
    if health.oldest_age_ms > CALL_LATE_MS and not agent.is_in_node:
        level = bad if health.oldest_age_ms > CALL_STUCK_MS else warn
        yield level(
            "agent",
            about,
            backlog,
            "Check finality and the agent's connection to the nodes. The calls stay queued on its disk",
        )
    yield from _check_time_left(agent)
    if health.nodes_failing:
        todo = "Check the agent's log for the affected nodes and the cause. Undelivered records stay on its disk"
        yield warn("agent", about, f"delivery to {format_count(health.nodes_failing, 'node')} is failing", todo)
    yield from _check_dead_letters(health, about)
    if health.unread_numbers:
        what = f"{format_count(health.unread_numbers, 'call')} with a national number whose country is unknown"
        todo = (
            "Set the agent's region option to the country of its platforms, e.g. GB; otherwise these "
            "calls are hard to find and erase"
        )
        yield warn("agent", about, what, todo)
    room = f"{format_bytes(health.disk_free_bytes)} free"
    if health.status != "full" and not health.disks and health.disk_free_bytes < FREE_WARN_BYTES:
        level = bad if health.disk_free_bytes < FREE_BAD_BYTES else warn
        yield level("agent", about, room, "Free up disk space, or the agent will start refusing CDRs")
    if health.status == "ok" and health.oldest_age_ms <= CALL_LATE_MS:
        yield good("agent", about, f"{backlog}; {room}" if health.backlog else f"no backlog; {room}")


def _check_time_left(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield when an agent's disks are full, and when its waiting calls become too old for the chain."""
    health = agent.health
    about = f"agent {agent.url}"
    for name, disk in health.disks.items():
        yield check_disk(about if len(health.disks) == 1 else f"{about}, {name}", disk)
    if health.window_left_ms is not None:
        level = expiry_level(health.window_left_ms)
        todo = "" if level is Level.OK else f"After that, the call becomes a dead letter. See {EXPIRY_ADVICE}"
        yield DoctorFinding(
            level, "agent", about, f"the oldest waiting call {expiry_text(health.window_left_ms)}", todo
        )


def _check_ports(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield the findings about ports that receive mirrored SIP traffic or RADIUS accounting."""
    about = f"agent {agent.url}"
    for name, watch in agent.health.watches.items():
        if not watch.packets or name in agent.failing_watches:
            continue
        page = "docs/connect/hep.md" if watch.unit == "calls" else "docs/connect/radius.md"
        read, lost, refused = (watch.packets.get(outcome, 0) for outcome in ("read", "lost", "refused"))
        if lost:
            yield warn("agent", about, f"port {name}: {format_count(lost, 'packet')} lost", f"See {page}")
        if refused:
            # Anybody can send to a port.
            what = f"{format_count(refused, 'packet')} refused from unauthorised senders, which the agent's log names"
            yield good("agent", about, f"port {name}: {what}")
        if read:
            yield good("agent", about, f"port {name}: {format_count(read, 'packet')} read")
        elif refused or watch.packets.get("invalid"):
            todo = f"Check that your servers are listed as senders, and have the right secret or key. See {page}"
            yield warn("agent", about, f"port {name}: no packets accepted yet", todo)
        else:
            todo = f"Configure your servers to send to this port. See {page}"
            yield warn("agent", about, f"port {name}: no packets received yet", todo)


def _check_tables(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield the result of the last reconciliation of each database table."""
    about = f"agent {agent.url}"
    for source, watch in agent.health.watches.items():
        for name, counts in watch.tables.items():
            outcomes = ("recorded", "skipped", "refused", "waiting", "known", "removed")
            figures = ", ".join(f"{counts[outcome]:,} {outcome}" for outcome in outcomes if counts.get(outcome))
            what = f"table {name} of watch.{source}: {format_count(counts.get('rows', 0), 'row')}"
            what += f", {figures}" if figures else ""
            what += f"; {counts['late']:,} arrived late" if counts.get("late") else ""
            if counts.get("refused") and agent.health.dead_letters:
                yield warn(
                    "agent",
                    about,
                    what,
                    "Refused rows became dead letters. Run ledgerctl dead list to see the reasons",
                )
            elif counts.get("skipped") and not counts.get("recorded") and not name.endswith("missed_calls"):
                yield warn("agent", about, what, "No rows were recognised as calls. Run ledgerctl connect to see why")
            else:
                yield good("agent", about, what)


def _check_durations(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield a warning for each source in which the times and durations of most calls disagree."""
    for name, counts in agent.health.sources_in_doubt.items():
        share = f"{counts.get('disagreeing')} of the last {counts.get('calls')} answered calls"
        yield warn("agent", f"agent {agent.url}", f"source {name}: {DISAGREE} in {share}", ADVICE)


def _check_mirrored_calls(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield the findings about SIP messages that belong to no call, and about records that may be wrong."""
    for name, watch in agent.health.watches.items():
        for key, noun, problem, advice in _SIP_FINDINGS:
            if count := watch.sip.get(key, 0):
                what = f"port {name}: {format_count(count, noun)} {problem}"
                is_rare = key == "unmatched" and count * UNMATCHED_RARE <= watch.sip.get("messages", 0)
                about = f"agent {agent.url}"
                yield (
                    good("agent", about, what)
                    if is_rare
                    else warn("agent", about, what, f"{advice}. See docs/connect/hep.md")
                )


def _check_topics(agent: AgentAnswers) -> Iterator[DoctorFinding]:
    """Yield the findings about the Kafka topics that an agent reads."""
    about = f"agent {agent.url}"
    for name, watch in agent.health.watches.items():
        if watch.partitions is None or name in agent.failing_watches:
            continue
        if watch.partitions:
            waiting = f"{format_count(watch.waiting, 'message')} to be read" if watch.waiting else "up to date"
            yield good("agent", about, f"topic {name}: {format_count(watch.partitions, 'partition')}, {waiting}")
        else:
            todo = (
                "The consumer group has more agents than the topic has partitions. Add partitions, or stop this agent"
            )
            yield warn("agent", about, f"topic {name}: no partition is assigned to this agent", todo)

"""Requests the status of all nodes and agents for the doctor, at the same time and with a time limit.

Source: docs/operate/runbook.md, "Run the doctor".
"""

import itertools
import queue
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import msgspec
from prometheus_client.parser import text_string_to_metric_families

from ledger.errors import EncodingError, InvalidProof, LedgerError
from ledger.genesis import GENESIS_BYTES_MAX, Genesis, chain_id_of, genesis_from_json
from ledger.util.time_units import DAY_MS
from ledgerd.audit.light.client import HEADERS_MAX, LightClient
from ledgerd.audit.light.follow import Follower
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.disk_usage import DiskUsage
from ledgerd.base.runtime.failed_jobs import FailedJob
from ledgerd.base.schemas.governance import (
    Decisions,
    Key,
    OpenVote,
    Producers,
    RankedCandidate,
)
from ledgerd.base.schemas.levels import Breach, LevelWarning
from ledgerd.base.schemas.pairs import PairSummaryAnswer, TrunkSuggestion
from ledgerd.base.schemas.records import CountedTwice
from ledgerd.doctor.answers import (
    AgentAnswers,
    Answers,
    BlockAnswer,
    ClockOffset,
    HealthAnswer,
    HistoryConflict,
    MemberAnswer,
    NoAnswer,
    NodeAnswers,
    PeerAnswer,
    ProofResult,
    ProposalAnswer,
    RecentBlocks,
    SettlementAnswers,
    StatusAnswer,
    read_answer,
    read_json,
    summarize_headers,
)
from ledgerd.doctor.findings import duration_text
from ledgerd.governance.levels.tally import date_of
from ledgerd.remote import ApiFault, Client
from ledgerd.remote.light_source import ApiSource

ANSWER_BYTES_MAX: Final = 8 << 20
"""Maximum number of bytes that are read of an answer."""
HEALTH_BYTES_MAX: Final = 1 << 20
TOTAL_TIMEOUT_FACTOR: Final = 6
"""Time limit for all answers of an address, as a multiple of that for one answer."""
PROOF_S: Final = 60.0
"""Time limit for following a node from the genesis file on."""
PAIRS_REQUESTS_MAX: Final = 5
"""A node holds each request for two seconds while it is pairing."""
DECISIONS: Final = "/v1/decisions"
GOVERNANCE: Final = "/v1/governance"
COUNTED_TWICE: Final = "/v1/records/counted-twice"
START_HINT: Final = (
    "Check that the service is running, and that this is the api address shown in its log. If it is down "
    "or hung, restart it"
)


@dataclass(frozen=True, slots=True)
class _AddressResult:
    """The answers of the node or agent at one address, with the light client that followed the node."""

    answers: NodeAnswers | AgentAnswers | SettlementAnswers | NoAnswer
    genesis: Genesis | None = None
    follower: Follower | None = None
    agent: AgentAnswers | None = None
    """The node's own agent."""


def gather(urls: Sequence[str], *, genesis: Genesis | None, timeout_s: float) -> Answers:
    """Request the status of the node or agent at each address; return all answers.

    genesis: to verify the nodes' chains with; None: do not verify them. timeout_s: for one answer. Raises ConfigError
    for an invalid address.
    """
    clients = {url: Client(url, timeout_s=timeout_s) for url in dict.fromkeys(urls)}
    limit_s = TOTAL_TIMEOUT_FACTOR * timeout_s + (PROOF_S if genesis is not None else 0)
    looked = _run_all({url: _address_examiner(client, genesis, timeout_s) for url, client in clients.items()}, limit_s)
    found = [looked.get(url) or _AddressResult(_timeout_answer(url, limit_s)) for url in clients]
    nodes = [each.answers for each in found if isinstance(each.answers, NodeAnswers)]
    rules = genesis or next((each.genesis for each in found if each.genesis is not None), None)
    parameters = rules.parameters if rules is not None else None
    return Answers(
        nodes=nodes,
        agents=[agent for each in found for agent in (each.answers, each.agent) if isinstance(agent, AgentAnswers)],
        settlements=[each.answers for each in found if isinstance(each.answers, SettlementAnswers)],
        silent=[each.answers for each in found if isinstance(each.answers, NoAnswer)],
        conflicts=_compare_histories([each.follower for each in found if each.follower is not None]),
        slot_ms=parameters.slot_ms if parameters is not None else 1_000,
        heartbeat_slots=parameters.heartbeat_slots if parameters is not None else 60,
        epoch_slots=parameters.epoch_slots if parameters is not None else 3_600,
        chain_id=chain_id_of(genesis).hex() if genesis is not None else "",
    )


def _run_all[T](work: Mapping[str, Callable[[], T]], limit_s: float) -> dict[str, T]:
    """Call all functions at the same time; after ``limit_s`` at most, return the results that have arrived."""
    done: queue.SimpleQueue[tuple[str, T]] = queue.SimpleQueue()

    def run(name: str, one: Callable[[], T]) -> None:
        done.put((name, one()))

    for name, one in work.items():
        threading.Thread(target=run, args=(name, one), daemon=True, name=f"doctor {name}").start()
    results: dict[str, T] = {}
    deadline = time.monotonic() + limit_s
    while len(results) < len(work):
        try:
            name, result = done.get(timeout=max(0.0, deadline - time.monotonic()))
        except queue.Empty:
            break
        results[name] = result
    return results


def _timeout_answer(url: str, limit_s: float) -> NoAnswer:
    what = f"the server responds, but the checks did not finish within {duration_text(round(1000 * limit_s))}"
    return NoAnswer(url, what, "Check whether the machine or the network is overloaded, or raise --timeout")


def _address_examiner(client: Client, genesis: Genesis | None, timeout_s: float) -> Callable[[], _AddressResult]:
    def ask() -> _AddressResult:
        try:
            return _examine_address(client, genesis, timeout_s)
        except LedgerError as error:
            return _AddressResult(NoAnswer(client.url, error.sentence(), START_HINT))
        except Exception as error:  # noqa: BLE001 - one address must not keep the others from being looked at
            what = f"internal error: {type(error).__name__}: {error}"
            return _AddressResult(NoAnswer(client.url, what, "Please report this bug"))

    return ask


def _examine_address(client: Client, genesis: Genesis | None, timeout_s: float) -> _AddressResult:
    """Return the answers of the node or agent at an address, or a NoAnswer if something else or nothing answers."""
    began_ms = now_ms()
    try:
        document = _get(client, "/v1/status")
    except ApiFault as fault:
        return _AddressResult(_find_agent(client, fault))
    ended_ms = now_ms()
    try:
        status = read_answer(document, StatusAnswer)
    except EncodingError as error:
        todo = "Check that the node runs this release of ledgerd. Run ledgerctl status to see its response"
        return _AddressResult(
            NoAnswer(client.url, f"the status response does not match this release: {error.sentence()}", todo)
        )
    middle_ms = (began_ms + ended_ms) // 2
    clock = ClockOffset(status.now_ms - middle_ms, (ended_ms - began_ms + 1) // 2)
    node = _complete_node_answers(client, NodeAnswers(client.url, middle_ms, clock, status), timeout_s)
    own = _genesis_of(client)
    agent = None if status.agent is None else AgentAnswers(client.url, status.agent, is_in_node=True)
    if genesis is None or chain_id_of(genesis).hex() != status.chain_id:
        return _AddressResult(node, own, agent=agent)
    follower = Follower(LightClient(genesis), ApiSource(client.url, timeout_s=timeout_s))
    proof = _follow_with_proofs(follower)
    return _AddressResult(
        replace(node, proof=proof), own, None if proof.false_answer or proof.missing_answer else follower, agent
    )


def _get(client: Client, path: str) -> Any:
    status, body = client.get_response(path, bytes_max=ANSWER_BYTES_MAX)
    try:
        document = read_json(body)
    except ValueError:
        document = None
    if status != 200 or not isinstance(document, dict):
        raise _foreign_answer_error(status, body, document)
    return document


def _foreign_answer_error(status: int, body: bytes, document: Any) -> ApiFault:
    """Return the error for an answer that is not a node's."""
    if isinstance(document, dict) and isinstance(document.get("detail"), str):
        hint = str(document.get("hint", ""))
        # The hint is reported separately.
        what = document["detail"].removesuffix(f". {hint}")
        return ApiFault(f"the server returned {status}: {what}", status=status, hint=hint)
    if status in {401, 403}:
        what = f"the server requires authentication (HTTP {status})"
        hint = "If the node is behind a proxy, query it directly"
    elif body.lstrip()[:1] == b"<":
        what = f"received a web page (HTTP {status}), not a ledgerd response"
        hint = "Another program or a proxy is using this port"
    elif 300 <= status < 400:
        what = f"the server returned a redirect (HTTP {status})"
        hint = "Use the address that it redirects to"
    else:
        what = f"received HTTP {status} with {len(body)} bytes, not a ledgerd response"
        hint = "Use the api address shown in the node's log, not the peer address"
    return ApiFault(what, status=status, hint=hint)


def _find_agent(client: Client, fault: ApiFault) -> AgentAnswers | SettlementAnswers | NoAnswer:
    """Return the answers of the agent or settlement service at an address, or a NoAnswer if there is none.

    fault: why the address is not that of a node.
    """
    nobody = NoAnswer(client.url, fault.what, fault.hint or START_HINT)
    if not fault.status:
        return replace(nobody, todo=START_HINT)
    _, body = client.get_response("/healthz", bytes_max=HEALTH_BYTES_MAX)
    try:
        health = read_answer(read_json(body), HealthAnswer)
    except EncodingError, ValueError:
        return _find_settlement(client.url, body) or nobody
    return _add_metrics(AgentAnswers(client.url, health), client)


def _find_settlement(url: str, body: bytes) -> SettlementAnswers | None:
    """Return the answers of ``ledger-settle run``, whose port answers every path with its metrics; else None."""
    try:
        listed = [each for family in text_string_to_metric_families(body.decode()) for each in family.samples]
        samples = {each.name: each for each in listed}
        failed_jobs = tuple(
            FailedJob(each.labels["task"], each.labels["error"], int(1000 * each.value))
            for each in listed
            if each.name == "ledger_settle_job_failing_since_timestamp_seconds"
        )
        version = samples["ledger_settle_build_info"].labels["version"]
        if "ledger_settle_disk_free_bytes" not in samples:
            return SettlementAnswers(url, version, None)
        names = "free_bytes", "used_bytes", "growth_bytes", "measured_seconds"
        free, used, growth, measured_s = (int(samples[f"ledger_settle_disk_{name}"].value) for name in names)
    except ValueError, LookupError, OverflowError:
        return None
    return SettlementAnswers(url, version, DiskUsage(free, used, growth, 1000 * measured_s), failed_jobs)


def _add_metrics(agent: AgentAnswers, client: Client) -> AgentAnswers:
    """Return an agent's answers, completed with its metrics."""
    status, body = client.get_response("/metrics", bytes_max=ANSWER_BYTES_MAX)
    if status != 200:
        return replace(agent, metrics_fault=f"HTTP {status}" if status else "no response")
    try:
        families = list(text_string_to_metric_families(body.decode()))
    except ValueError:
        return replace(agent, metrics_fault="not in Prometheus format")
    samples = [sample for family in families for sample in family.samples]
    failing = [s.labels.get("watch", "?") for s in samples if s.name == "ledger_agent_watch_failing" and s.value]
    damaged = sum(int(sample.value) for sample in samples if sample.name == "ledger_agent_vault_damaged")
    return replace(agent, failing_watches=tuple(sorted(failing)), vault_damaged=damaged)


class _LevelsAnswer(msgspec.Struct):
    """The part of ``/v1/governance`` about service levels."""

    breaches: list[Breach]
    level_warnings: list[LevelWarning] = []


def _complete_node_answers(client: Client, node: NodeAnswers, timeout_s: float) -> NodeAnswers:
    """Return a node's answers, completed with further requests; ``unanswered`` names those that failed."""
    unanswered: dict[str, str] = {}

    def ask[T](path: str, kind: type[T], name: str = "") -> T | None:
        try:
            document = _get(client, path)
            return read_answer(document.get(name) if name else document, kind)
        except LedgerError as error:
            unanswered[path] = error.sentence()
            return None

    # Requested after the status, so that the votes for the block that was final then are known.
    producers = ask("/v1/producers", Producers)
    candidates = ask("/v1/candidates", list[RankedCandidate], "candidates")
    peers = ask("/v1/peers", list[PeerAnswer], "peers")
    proposals = ask("/v1/proposals", list[ProposalAnswer], "proposals")
    decisions = ask(DECISIONS, Decisions)
    keys = ask("/v1/keys", list[Key], "keys")
    members = ask("/v1/members", list[MemberAnswer], "members")
    pending = ask(f"/v1/blocks/{producers.pending.height}", BlockAnswer) if producers and producers.pending else None
    levels = ask(GOVERNANCE, _LevelsAnswer) if decisions and decisions.written else None
    recent = None
    unvoted_slots: dict[str, int] = {}
    if producers is not None:
        source = ApiSource(client.url, timeout_s=timeout_s)
        try:
            recent = _recent_blocks(source, node.status.final.height, producers)
            unvoted_slots = _unvoted_slots(source, node.status, producers)
        except LedgerError as error:
            unanswered["/v1/light/headers"] = error.sentence()
    return replace(
        _with_pairs(client, node, unanswered),
        producers=producers,
        candidates=candidates,
        peers=peers,
        proposals=proposals,
        decisions=decisions,
        votes=ask(GOVERNANCE, list[OpenVote], "votes") if proposals or (decisions and decisions.decisions) else None,
        breaches=None if levels is None else levels.breaches,
        level_warnings=None if levels is None else levels.level_warnings,
        counted_twice=_ask_for_counted_twice(client, unanswered),
        keys=keys,
        members=members,
        recent=recent,
        unvoted_slots=unvoted_slots,
        pending_since_ms=pending.time_ms if pending is not None else None,
        unanswered=unanswered,
    )


def _ask_for_counted_twice(client: Client, unanswered: dict[str, str]) -> CountedTwice | None:
    try:
        return read_answer(_get(client, COUNTED_TWICE), CountedTwice)
    except LedgerError as error:
        lacks_route = isinstance(error, ApiFault) and error.status == 404
        if not lacks_route:
            unanswered[COUNTED_TWICE] = error.sentence()
        return None


class _Trunk(msgspec.Struct):
    partner: str


class _TrunksAnswer(msgspec.Struct):
    trunks: dict[str, _Trunk]
    suggestions: list[TrunkSuggestion]


def _with_pairs(client: Client, node: NodeAnswers, unanswered: dict[str, str]) -> NodeAnswers:
    """Add the comparison of the calls since yesterday. Only a member's own standalone node answers that."""
    try:
        trunks = read_answer(_get(client, "/v1/pair-trunks"), _TrunksAnswer)
    except LedgerError:
        return node
    partners = frozenset(trunk.partner for trunk in trunks.trunks.values())
    node = replace(node, trunk_partners=partners, trunk_suggestions=trunks.suggestions)
    path = f"/v1/pairs?from={date_of(node.status.now_ms // DAY_MS - 1)}"
    try:
        for _ in range(PAIRS_REQUESTS_MAX):
            if (pairs := read_answer(_get(client, path), PairSummaryAnswer)).summary is not None:
                break
    except LedgerError as error:
        unanswered["/v1/pairs"] = error.sentence()
        return node
    return replace(node, pairs=pairs)


def _recent_blocks(source: ApiSource, final_height: int, producers: Producers) -> RecentBlocks:
    """Request the headers of the last blocks up to ``final_height``, and return a summary of them."""
    if final_height < 1:
        return RecentBlocks()
    first = max(1, final_height - HEADERS_MAX + 1)
    return summarize_headers(source.headers(first, final_height - first + 1), producers.voting)


def _unvoted_slots(source: ApiSource, status: StatusAnswer, producers: Producers) -> dict[str, int]:
    """Request the first final block after the last vote of each voter that lags, and return its slot by key id."""
    heights = {voter.key_id: voter.last_vote_height for voter in producers.voting.producers}
    return {
        key_id: sealed.header.slot
        for key_id, height in heights.items()
        if height is not None and status.first_height <= height + 1 <= status.final.height
        for sealed in source.headers(height + 1, 1)
    }


def _genesis_of(client: Client) -> Genesis | None:
    """Return the genesis that a node sends. It is not trusted, and only used for the chain's parameters."""
    try:
        return genesis_from_json(client.get_bytes("/v1/genesis", bytes_max=GENESIS_BYTES_MAX), where=client.url)
    except LedgerError:
        return None


def _follow_with_proofs(follower: Follower) -> ProofResult:
    """Follow a node as a light client, from the genesis file to its final block; return the result."""
    try:
        follower.catch_up()
    except InvalidProof as error:
        return ProofResult(follower.client.point.height, false_answer=error.sentence())
    except ApiFault as error:
        return ProofResult(follower.client.point.height, missing_answer=error.what)
    return ProofResult(follower.client.point.height)


def _compare_histories(followers: Sequence[Follower]) -> list[HistoryConflict]:
    """Check that all nodes have the same history; return the pairs for which it differs or could not be compared.

    The nodes are sorted by height, and each is compared with the next one.
    """
    ranked = sorted(followers, key=lambda each: each.client.point.height)
    found = []
    for lower, higher in itertools.pairwise(ranked):
        try:
            lower.check_history_in(higher)
        except InvalidProof as error:
            found.append(HistoryConflict((lower.source.name, higher.source.name), error.sentence()))
        except ApiFault as error:
            # A node that has signed two histories may refuse to answer.
            found.append(HistoryConflict((lower.source.name, higher.source.name), error.sentence(), is_proven=False))
    return found

"""Each doctor finding, both present and absent, from constructed responses."""

import json
import re
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import partial
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace as changed
from typer.testing import CliRunner

from ledger.block import EMPTY_TOTALS, Certificate, CertificatePart, Header, SealedHeader
from ledger.errors import EncodingError
from ledgerd.agent.sources.source_gaps import SourceGap
from ledgerd.agent.sources.source_states import SourceState
from ledgerd.base.runtime.count_format import format_bytes, format_count
from ledgerd.base.runtime.disk_usage import DiskUsage
from ledgerd.base.runtime.scrubber import ScrubStatus
from ledgerd.base.schemas.governance import (
    AllowanceUse,
    CurrentVotingSet,
    Decisions,
    Key,
    NextVotingSet,
    OpenDecision,
    Producers,
    RankedCandidate,
    Seat,
    SeenVoter,
    Struck,
)
from ledgerd.base.schemas.levels import Breach, LevelWarning
from ledgerd.cli.ctl.doctor import format_finding, summarize_findings
from ledgerd.cli.ledgerctl import app
from ledgerd.doctor.answers import (
    AgentAnswers,
    Answers,
    BanAnswer,
    BlockPoint,
    CdrSourceAnswer,
    ClockOffset,
    HealthAnswer,
    HistoryConflict,
    KafkaExportAnswer,
    MemberAnswer,
    NoAnswer,
    NodeAnswers,
    PeerAnswer,
    ProofResult,
    ProposalAnswer,
    ProposalContent,
    RecentBlocks,
    StatusAnswer,
    read_answer,
    read_json,
    summarize_headers,
)
from ledgerd.doctor.examine import examine, findings_of_agent
from ledgerd.doctor.findings import CHECKS, DoctorFinding, Level, duration_text, worst_level
from ledgerd.doctor.link_findings import check_endpoint
from ledgerd.node.core.monitoring.node_status import ArchiveStatus, BackfillStatus, SyncState
from ledgerd.node.core.monitoring.signing_monitor import SigningPermission
from ledgerd.node.core.monitoring.slow_votes import SlowVotes
from p2p.links import LinkReport
from tests.kits.manual import read_page, read_section


def answer_of(kind, **fields):
    """Return an answer of the API with these fields. The doctor must not need the others, which are None."""
    return kind(**dict.fromkeys(kind.__struct_fields__) | fields)


NAMES = ("alpha", "beta", "gamma", "delta")
HEIGHT, NOW_MS, GIB = 1_000, 1_795_250_000_000, 1 << 30
DAY = 86_400_000
CHAIN = "ab" * 32
STATUS = StatusAnswer(
    version="0.1.0",
    chain_id=CHAIN,
    chain_name="settlement",
    member_id="alpha",
    is_producer=True,
    sync=SyncState("in-step", 0, HEIGHT + 1),
    head=BlockPoint(HEIGHT + 1, "11" * 32, 5_001),
    final=BlockPoint(HEIGHT, "22" * 32, 5_000),
    final_age_ms=2_100,
    peers=3,
    pool_records=12,
    is_disk_full=False,
    clock_skew_ms=2,
    signing=SigningPermission("clear", "", "", None),
    now_ms=NOW_MS,
    rule_set="cd" * 32,
    disk=DiskUsage(50 * GIB, GIB, GIB, 4 * 3_600_000),
    oldest_call_age_ms=1_500,
)
PRODUCERS = answer_of(
    Producers,
    quorum=3,
    faults_tolerated=1,
    producers=[answer_of(Seat, member_id=name, sealed=100, missed=1) for name in NAMES],
    voting=answer_of(
        CurrentVotingSet,
        set_id=2,
        producers=[
            answer_of(SeenVoter, member_id=name, key_id=f"{i:040x}", last_vote_height=HEIGHT + 1)
            for i, name in enumerate(NAMES)
        ],
    ),
    pending=None,
    struck=[],
    producer_count=21,
)
CANDIDATES = [answer_of(RankedCandidate, member_id=name, weight=100, is_struck=False) for name in NAMES]


def node(name: str, **changes: Any) -> NodeAnswers:
    """Return the answers of a node that is well; ``status`` names fields of its status that differ."""
    status = changed(STATUS, member_id=name, **changes.pop("status", {}))
    link = LinkReport(round_trip_ms=150, congestion_control="cubic")
    peers = [PeerAnswer(other, "ledgerd/0.1.0", is_open_plaintext=False, link=link) for other in NAMES if other != name]
    answers = NodeAnswers(
        url=f"http://{name}:8080",
        asked_ms=NOW_MS,
        clock=ClockOffset(0, 5),
        status=status,
        producers=PRODUCERS,
        candidates=CANDIDATES,
        peers=peers,
        proposals=[],
        keys=[],
        recent=RecentBlocks(128, 10_000, {}),
    )
    return replace(answers, **changes)


def lossy_peers(algorithm: str, loss_milli: int) -> list[PeerAnswer]:
    link = LinkReport(round_trip_ms=150, loss_milli=loss_milli, congestion_control=algorithm)
    return [PeerAnswer(name, "ledgerd/0.1.0", is_open_plaintext=False, link=link) for name in NAMES[:3]]


def four(**of_delta: Any) -> list[NodeAnswers]:
    """Return four nodes, the last of which differs."""
    return [*map(node, NAMES[:3]), node("delta", **of_delta)]


def told(answers: Answers) -> list[DoctorFinding]:
    """Return what is said that is not well."""
    return [each for each in examine(answers) if each.level is not Level.OK]


def said(answers: Answers) -> list[tuple[Level, str, str]]:
    """Return level, check and whom it is about of what is not well."""
    return [(each.level, each.check, each.about.partition(" ")[0]) for each in told(answers)]


def producers(**changes: Any) -> Producers:
    return changed(PRODUCERS, **changes)


def votes_of(**heights: int | None) -> Producers:
    """Return the producers with other last votes."""
    voters = [changed(v, last_vote_height=heights.get(v.member_id, HEIGHT + 1)) for v in PRODUCERS.voting.producers]
    return producers(voting=answer_of(CurrentVotingSet, set_id=2, producers=voters))


def everywhere(answer: Producers) -> list[NodeAnswers]:
    return [node(name, producers=answer) for name in NAMES]


# -- all is well -----------------------------------------------------------------------------------------------------


def test_endpoint_on_the_chain_is_stale_only_if_it_is_this_nodes_and_differs_from_its_option() -> None:
    old, new = "wss://old.example:9090", "wss://new.example:9090"
    candidates = [answer_of(RankedCandidate, member_id=name, key_id=name, endpoint=old) for name in NAMES]
    alpha = node("alpha", candidates=candidates)
    (finding,) = check_endpoint(alpha, new)
    assert (finding.level, old in finding.what, new in finding.what) == (Level.WARN, True, True)
    assert list(check_endpoint(alpha, old)) == []
    second_node = replace(alpha, peers=[PeerAnswer("alpha", "", is_open_plaintext=False, key_id="alpha")])
    assert list(check_endpoint(second_node, new)) == []


def test_node_that_catches_up_over_a_full_link_blames_nobody_else() -> None:
    behind = producers(producers=[changed(seat, missed=9, sealed=0) for seat in PRODUCERS.producers])
    status = {"sync": SyncState("syncing", 23, HEIGHT + 23), "full_links": ("alpha", "gamma")}
    findings = told(Answers([node("delta", status=status, producers=behind)]))
    assert {(each.check, each.about.partition(" ")[0]) for each in findings} == {("links", "delta"), ("sync", "delta")}
    assert any("this node is catching up" in each.what for each in findings)


def test_election_that_would_halt_the_chain_is_urgent() -> None:
    soon = producers(next_epoch_ms=NOW_MS + 90_000)
    (finding,) = told(Answers([node("alpha", status={"election_waits_for": ("delta",)}, producers=soon)]))
    assert (finding.level, "in 1 min 30 s" in finding.what, finding.what.endswith("delta")) == (Level.BAD, True, True)


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        ({"sync": SyncState("alone", 0, 0), "is_key_refused": True}, "the member may have been removed"),
        ({"sync": SyncState("joining", 0, 0)}, "joining"),
    ],
)
def test_node_that_no_peer_accepts_blames_neither_producers_nor_firewall(status, cause) -> None:
    (finding,) = told(Answers([node("alpha", status=status | {"final_age_ms": DAY}, peers=[])]))
    assert (finding.check, cause in finding.what) == ("sync", True)


def test_four_healthy_nodes_produce_only_ok_findings() -> None:
    findings = examine(Answers([node(name, proof=ProofResult(HEIGHT)) for name in NAMES], chain_id=CHAIN))
    assert [each for each in findings if each.level is not Level.OK or each.todo] == []
    assert {each.check for each in findings} == set(CHECKS) - {
        "jobs",
        "levels",
        "pairs",
        "standby",
        "worker",
        "mail",
        "agent",
        "allowance",
        "archive",
        "backfill",
        "billing",
        "books",
        "certificate",
        "keys",
        "calls",
        "files",
        "routing",
        "scrub",
        "token",
        "topic",
    }
    assert [each.check for each in findings] == sorted((each.check for each in findings), key=list(CHECKS).index)


def test_which_blocks_are_archived() -> None:
    for height, words in (
        (1, "none is old enough to be archived"),
        (2_048, "from 2048 onwards; earlier ones are archived"),
    ):
        findings = examine(Answers(four(status={"archive": ArchiveStatus(height, "")})))
        assert [each.what for each in findings if each.check == "archive" and words not in each.what] == []
        assert "archive" in {each.check for each in findings}


@pytest.mark.parametrize(
    ("problem", "level", "what"),
    [
        ("", Level.OK, "the node is fetching blocks 1,024 to 3,071, 25 % done"),
        ("no peer has them", Level.WARN, "blocks 1,024 to 3,071 are missing: no peer has them"),
    ],
)
def test_a_backfill_is_reported_with_its_missing_heights(problem, level, what) -> None:
    status = {"backfill": BackfillStatus(1_024, 3_071, 3_071, 25, problem), "archive": ArchiveStatus(3_072, "")}
    findings = examine(Answers(four(status=status)))
    assert {(each.level, each.what) for each in findings if each.check in {"archive", "backfill"}} == {(level, what)}


def test_every_problem_comes_with_a_fix() -> None:
    findings = told(Answers(four(status={"is_disk_full": True}), silent=[NoAnswer("http://x", "silence", "start it")]))
    assert findings
    assert [each for each in findings if not each.todo] == []


def test_pool_of_a_syncing_node_causes_no_finality_finding() -> None:
    """On a chain at rest its pool is all there is."""
    at_rest = {"final_age_ms": 30_000, "pool_records": 0}
    nodes = [node(name, status=at_rest) for name in NAMES[:3]]
    away = node("delta", status={"sync": SyncState("syncing", 40, HEIGHT + 1), "pool_records": 9_000})
    assert said(Answers([*nodes, away])) == [(Level.WARN, "sync", "delta")]


def test_no_response_is_the_only_finding_if_no_node_responds() -> None:
    found = examine(Answers([], silent=[NoAnswer("http://x:1", "no response from the node", "start it")]))
    assert found == [DoctorFinding(Level.BAD, "answer", "http://x:1", "no response from the node", "start it")]


# -- each by itself --------------------------------------------------------------------------------------------------

OFF = SigningPermission("clock-off", "its clock is off", "its clock to be right", None)
CASES: dict[str, tuple[dict[str, Any], list[tuple[Level, str, str]]]] = {
    "syncing": ({"status": {"sync": SyncState("syncing", 7, 9)}}, [(Level.WARN, "sync", "delta")]),
    "joining": ({"status": {"sync": SyncState("joining", 0, 9)}}, [(Level.WARN, "sync", "delta")]),
    "alone": ({"status": {"sync": SyncState("alone", 0, 9)}}, [(Level.BAD, "sync", "delta")]),
    "stalled": ({"status": {"sync": SyncState("stalled", 0, 9)}}, [(Level.BAD, "sync", "delta")]),
    "behind, says in step": ({"status": {"final": BlockPoint(990, "33" * 32, 4_990)}}, [(Level.BAD, "sync", "delta")]),
    "a little behind": ({"status": {"final": BlockPoint(HEIGHT - 3, "33" * 32, 4_990)}}, []),
    "asked ten seconds before": (
        {"status": {"final": BlockPoint(HEIGHT - 12, "33" * 32, 4_988)}, "asked_ms": NOW_MS - 10_000},
        [],
    ),
    "a lie": ({"proof": ProofResult(0, false_answer="not a quorum")}, [(Level.BAD, "proof", "delta")]),
    "no proof": ({"proof": ProofResult(0, missing_answer="timed out")}, [(Level.WARN, "proof", "delta")]),
    "proves less than it says": ({"proof": ProofResult(HEIGHT - 4)}, [(Level.BAD, "proof", "delta")]),
    "proves nearly all": ({"proof": ProofResult(HEIGHT - 3)}, []),
    "asking": ({"status": {"signing": SigningPermission("asking", "just started", "peers", None)}},
               [(Level.WARN, "signing", "delta")]),
    "new": (
        {"status": {"signing": SigningPermission("new", "new", "a block", None)}},
        [(Level.WARN, "signing", "delta")],
    ),
    "lost": ({"status": {"signing": SigningPermission("lost", "no record", "slot 9", NOW_MS + 90_000)}},
             [(Level.BAD, "signing", "delta")]),
    "old": ({"status": {"signing": SigningPermission("old", "older", "slot", 0)}}, [(Level.BAD, "signing", "delta")]),
    "clock-off": ({"status": {"signing": OFF}}, [(Level.BAD, "signing", "delta")]),
    "an observer need not sign": ({"status": {"signing": OFF, "is_producer": False}}, []),
    "full": ({"status": {"is_disk_full": True}}, [(Level.BAD, "disk", "delta")]),
    "damaged": ({"status": {"is_store_damaged": True}}, [(Level.BAD, "disk", "delta")]),
    "forged calls pass": ({"status": {"call_impairments": ["overloaded"]}}, [(Level.WARN, "calls", "delta")]),
    "numbers that nobody can read": ({"status": {"unread_numbers": 7}}, [(Level.WARN, "calls", "delta")]),
    "calls without a partner": ({"status": {"unsettled_records": 2}}, [(Level.WARN, "calls", "delta")]),
    "read whole": ({"status": {"scrub": ScrubStatus(NOW_MS - 5_000, 3, [])}}, []),
    "first reading": ({"status": {"scrub": ScrubStatus(None, 3, [])}}, []),
    "found": (
        {"status": {"scrub": ScrubStatus(None, 3, ["the vault is damaged", "a file is missing"])}},
        [(Level.WARN, "scrub", "delta")] * 2,
    ),
    "archiving": ({"status": {"archive": ArchiveStatus(2_048, "")}}, []),
    "no archive": (
        {"status": {"archive": ArchiveStatus(1, "the store refuses")}},
        [(Level.WARN, "archive", "delta")],
    ),
    "days left: 2": ({"status": {"disk": DiskUsage(3 * GIB - 1, GIB, GIB, DAY)}}, [(Level.BAD, "disk", "delta")]),
    "days left: 3": ({"status": {"disk": DiskUsage(3 * GIB, GIB, GIB, DAY)}}, [(Level.WARN, "disk", "delta")]),
    "days left: 14": ({"status": {"disk": DiskUsage(14 * GIB, GIB, GIB, DAY)}}, []),
    "little room": ({"status": {"disk": DiskUsage(GIB, GIB, 0, DAY)}}, [(Level.WARN, "disk", "delta")]),
    "hardly any room": ({"status": {"disk": DiskUsage(GIB // 8, GIB, -5, DAY)}}, [(Level.BAD, "disk", "delta")]),
    "growth by records": (
        # 10,000 records in 128 s are 1.6 GiB a day.
        {"status": {"disk": DiskUsage(5 * GIB, GIB, None, 0)}}, [(Level.WARN, "disk", "delta")]),
    "too few blocks to tell": (
        {"status": {"disk": DiskUsage(5 * GIB, GIB, None, 0)}, "recent": RecentBlocks(59, 10_000, {})}, []),
    "nobody measures": ({"status": {"disk": None}}, []),
    "clock ahead by 0.3 of a slot": ({"clock": ClockOffset(300, 5)}, [(Level.WARN, "clock", "delta")]),
    "clock behind by 0.6 of a slot": ({"clock": ClockOffset(-600, 5)}, [(Level.BAD, "clock", "delta")]),
    "clock off within the way there": ({"clock": ClockOffset(300, 60)}, []),
    "its peers say that it is behind": ({"status": {"clock_skew_ms": 600}}, [(Level.BAD, "clock", "delta")]),
    "without TLS": (
        {"peers": [PeerAnswer(n, "ledgerd/0.1.0", is_open_plaintext=n == "beta") for n in NAMES[:3]]},
        [(Level.WARN, "peers", "delta")],
    ),
    "a disk that takes a tenth of a slot": ({"status": {"disk_sync_ms": 100}}, []),
    "a slow disk": ({"status": {"disk_sync_ms": 101}}, [(Level.WARN, "disk", "delta")]),
    "a disk that makes votes late": ({"status": {"disk_sync_ms": 501}}, [(Level.BAD, "disk", "delta")]),
    "has banned a peer": (
        {"status": {"bans": (BanAnswer("ab" * 20, "beta", "invalid signature", 540_000),)}},
        [(Level.WARN, "links", "delta")],
    ),
    "a token that does not sign": (
        {"status": {"token_problems": ("no token",), "submit_key_problem": "no token"}},
        [(Level.BAD, "signing", "delta")],
    ),
    "is banned": ({"status": {"banned_by": ("beta",)}}, [(Level.WARN, "links", "delta")]),
    "keeps reconnecting": ({"status": {"reconnecting_peers": ("beta",)}}, [(Level.WARN, "links", "delta")]),
    "uncompiled rules": ({"status": {"why_uncompiled": "the source has changed"}}, [(Level.WARN, "versions", "delta")]),
    "slow votes": ({"status": {"slow_votes": SlowVotes(1_600, 2, 20, "nodes")}}, [(Level.WARN, "slots", "delta")]),
    "a full link": ({"status": {"full_links": ("beta",)}}, [(Level.WARN, "links", "delta")]),
    "loss with cubic": ({"peers": lossy_peers("cubic", 20)}, [(Level.WARN, "links", "delta")]),
    "little loss with cubic": ({"peers": lossy_peers("cubic", 4)}, []),
    "loss with BBR": ({"peers": lossy_peers("bbr", 20)}, []),
    "another version": ({"status": {"version": "0.2.0"}}, [(Level.WARN, "versions", "all")]),
    "other rules": ({"status": {"rule_set": "ee" * 32}}, [(Level.BAD, "versions", "all")]),
    "another chain": ({"status": {"chain_id": "ef" * 32}}, [(Level.BAD, "chain", "all")]),
    "an unanswered question": ({"unanswered": {"/v1/keys": "HTTP 500"}}, [(Level.WARN, "answer", "delta")]),
}  # fmt: skip


@pytest.mark.parametrize("name", CASES)
def test_each_fault_of_one_node_produces_the_expected_findings(name: str) -> None:
    changes, expected = CASES[name]
    assert said(Answers(four(**changes))) == expected


def test_every_abnormal_signing_and_sync_state_has_advice() -> None:
    from ledgerd.doctor.node_findings import SIGNING_TODO, SYNC_TODO
    from ledgerd.node.core.monitoring.node_status import SYNC_STATES
    from ledgerd.node.core.monitoring.signing_monitor import STATES

    assert set(SIGNING_TODO) == set(STATES) - {"clear"}
    assert set(SYNC_TODO) == set(SYNC_STATES) - {"in-step"}


def test_node_on_a_different_chain_than_expected_is_reported() -> None:
    found = told(Answers(four(), chain_id="99" * 32))
    assert [(each.level, each.check) for each in found] == [(Level.BAD, "chain")] * 4


def test_two_histories_are_reported_first() -> None:
    found = told(
        Answers(
            four(status={"sync": SyncState("syncing", 40, HEIGHT + 1)}),
            conflicts=[HistoryConflict(("http://a", "http://b"), "two different blocks are final at the same height")],
        )
    )
    assert [(each.level, each.check) for each in found] == [(Level.BAD, "chain"), (Level.WARN, "sync")]
    assert found[0].about == "http://a and http://b"


# -- finality --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("age_ms", "records", "is_bad"),
    [
        (20_000, 5, False),
        (20_001, 5, True),
        (200_000, 0, False),
        (200_001, 0, True),
    ],
)
def test_finality_is_late_sooner_with_pending_records_than_when_idle(
    age_ms: int, records: int, *, is_bad: bool
) -> None:
    status = {"final_age_ms": age_ms, "pool_records": records}
    if records:
        status["sync"] = SyncState("stalled", 0, HEIGHT + 1)
    found = [
        finding for finding in said(Answers([node(name, status=status) for name in NAMES])) if finding[1] != "sync"
    ]
    assert found == ([(Level.BAD, "finality", "chain")] if is_bad else [])


def test_records_that_have_just_arrived_on_a_quiet_chain_are_no_finding() -> None:
    assert said(Answers([node(name, status={"final_age_ms": 30_000, "pool_records": 5}) for name in NAMES])) == []


def test_advice_after_a_full_outage_is_to_wait_if_all_producers_are_up() -> None:
    """On an idle chain, it takes two more blocks until one is final again."""
    found = told(Answers([node(name, status={"final_age_ms": 800_000, "pool_records": 0}) for name in NAMES]))
    expected = "All producers are up. If no other check shows a cause, wait for 3 min 20 s"
    assert [each.todo for each in found] == [expected]


def test_chain_that_has_not_started_gets_a_warning_with_its_start_time() -> None:
    """Everything else says that all is well; nothing would be final for days."""
    begin = BlockPoint(0, CHAIN, -1)
    status = {"head": begin, "final": begin, "final_age_ms": 0, "slot": -90_000}
    answer = votes_of(**dict.fromkeys(NAMES))
    (found,) = told(Answers([node(name, status=status, producers=answer) for name in NAMES]))
    assert (found.level, found.check) == (Level.WARN, "finality")
    assert found.what == "the chain starts in 1 d 1 h, according to its genesis; there are no blocks until then"


# -- votes -----------------------------------------------------------------------------------------------------------


def test_non_voting_member_is_named_with_the_height() -> None:
    (found,) = told(Answers(everywhere(votes_of(delta=HEIGHT - 4))))
    assert (found.level, found.check, found.about) == (Level.BAD, "votes", "delta")
    assert found.what == "has not voted since block 997; the chain tolerates no further failures"


@pytest.mark.parametrize(("age_ms", "is_silent"), [(2_100, False), (28_000, True)])
def test_on_an_idle_chain_a_producer_that_is_down_is_silent(age_ms: int, *, is_silent: bool) -> None:
    """It had voted for the last block, half a minute ago, and the doctor said that all of them vote."""
    peers = {
        name: [PeerAnswer(other, "ledgerd/0.1.0", False) for other in NAMES[:3] if other != name] for name in NAMES
    }
    nodes = [node(name, peers=peers[name], status={"final_age_ms": age_ms}) for name in NAMES[:3]]
    found = [(each.about, each.what) for each in told(Answers(nodes)) if each.check == "votes"]
    what = "its node is unreachable and cannot vote for the next block; the chain tolerates no further failures"
    assert found == ([("delta", what)] if is_silent else [])


def test_voters_are_judged_by_the_newest_block_while_finality_is_stalled() -> None:
    """Two of four were killed, and for a minute the doctor said that all of them vote."""
    stuck = {"head": BlockPoint(HEIGHT + 90, "11" * 32, 5_090), "final_age_ms": 73_000}
    votes = votes_of(alpha=HEIGHT + 90, beta=HEIGHT + 90)
    stuck["sync"] = SyncState("alone", 0, HEIGHT + 90)
    found = told(Answers([node(name, status=stuck, producers=votes) for name in NAMES[:2]]))
    found = [each for each in found if each.check != "sync"]
    assert [(each.check, each.about) for each in found] == [
        ("finality", "chain"),
        ("votes", "gamma"),
        ("votes", "delta"),
    ]
    assert found[1].what == (
        "has not voted since block 1,002; blocks cannot become final because too few producers are voting"
    )


@pytest.mark.parametrize(
    ("changes", "is_stalled"),
    [
        ({}, False),
        ({"pool_records": 1}, True),
        ({"slot": 12_500}, True),
        ({"head": BlockPoint(HEIGHT + 4, "11" * 32, 12_200)}, True),
        ({"sync": SyncState("alone", 0, HEIGHT + 1)}, True),
        ({"slot": 12_199}, False),
    ],
    ids=["resumed", "records wait", "no further block", "nothing becomes final", "no quorum", "early block"],
)
def test_an_idle_chain_that_resumes_after_a_stop_has_not_stalled(changes: dict[str, Any], is_stalled: bool) -> None:
    resumed = {"head": BlockPoint(HEIGHT + 1, "11" * 32, 12_200), "slot": 12_210, "final_age_ms": 7_210_000}
    status = resumed | {"pool_records": 0} | changes
    findings = examine(Answers([node(name, status=status) for name in NAMES]))
    assert [each.level is Level.BAD for each in findings if each.check == "finality"] == [is_stalled]


def test_chain_without_fault_tolerance_is_reported_while_healthy() -> None:
    three = producers(
        faults_tolerated=0, voting=answer_of(CurrentVotingSet, set_id=2, producers=PRODUCERS.voting.producers[:3])
    )
    (found,) = told(Answers([node(name, producers=three) for name in NAMES[:3]]))
    assert (found.level, found.what) == (Level.WARN, "all 3 producers are voting, but the chain tolerates no failures")


def test_too_few_producers_after_the_next_election_is_reported_in_advance() -> None:
    """A member revoked its only node key, and all was well until one of the other three was restarted."""
    keys = [
        answer_of(Key, key_id="ab" * 20, member_id="delta", standing="retiring", roles=["node"]),
        answer_of(Key, key_id="cd" * 20, member_id="delta", standing="active", roles=["submit"]),
    ]
    votes, key = told(Answers([node(name, candidates=CANDIDATES[:3], keys=keys) for name in NAMES]))
    assert (
        votes.what == "3 producers will be left after the next election, and the chain will then tolerate no failures"
    )
    assert (key.about, key.what.endswith("no other node key"), "both keys" in key.todo) == ("delta", True, False)


def test_removed_producer_is_asked_to_keep_running_and_not_to_add_a_key() -> None:
    keys = [answer_of(Key, key_id="ab" * 20, member_id="delta", standing="retiring", roles=["node"])]
    members = [MemberAnswer(name) for name in NAMES[:3]]
    removal, key = told(Answers([node("delta", keys=keys, members=members)]))
    assert "stop the node only once ledgerctl producers no longer lists it" in removal.todo
    assert (key.what.endswith("the member was removed"), key.todo.startswith("Leave its node running")) == (True, True)


@pytest.mark.parametrize(
    ("state", "cause", "advice"),
    [
        ("syncing", {"is_disk_full": True}, "Free up disk space on the node"),
        ("syncing", {"clock_skew_ms": 3_600_000}, "Correct the node's clock"),
        ("stalled", {"clock_skew_ms": -3_600_000}, "Correct the node's clock"),
    ],
)
def test_a_node_that_lags_for_a_known_reason_is_not_told_to_wait(
    state: str, cause: dict[str, Any], advice: str
) -> None:
    found = told(Answers(four(status={"sync": SyncState(state, 7, 9), **cause})))
    assert [each.todo for each in found if each.check == "sync"] == [advice]


def test_advice_is_about_the_cause() -> None:
    """Other members were woken for a full disk here, and a removed member was told to have its key admitted."""
    full = {"is_disk_full": True, "final_age_ms": 73_000, "sync": SyncState("stalled", 0, 9)}
    found = told(Answers(four(status=full)))
    assert [each.check for each in found][:2] == ["disk", "sync"]
    everybody = told(Answers([node(name, status=full) for name in NAMES]))
    assert [each.todo for each in [*found, *everybody] if "Start the producers" in each.todo] == []
    gone = {"sync": SyncState("joining", 0, 9)}
    removed = told(Answers(four(status=gone, peers=[])))[0]
    new = told(Answers([*map(node, NAMES[:3]), node(None, status=gone, peers=[])]))[0]  # type: ignore[arg-type]
    assert ("key is no longer valid" in removed.what, "ledgerctl key list" in removed.todo) == (True, True)
    assert new.todo == "Ask the members to admit the node's key. See docs/start/join.md, Join a chain"


def test_voter_three_blocks_behind_is_not_reported() -> None:
    assert told(Answers(everywhere(votes_of(delta=HEIGHT - 3)))) == []


def test_vote_seen_by_only_one_node_counts() -> None:
    nodes = everywhere(votes_of(delta=10))
    assert told(Answers([*nodes[:3], node("delta")])) == []


def test_vote_seen_only_in_a_certificate_counts() -> None:
    nodes = [
        replace(each, recent=RecentBlocks(128, 0, {f"{3:040x}": HEIGHT})) for each in everywhere(votes_of(delta=10))
    ]
    assert told(Answers(nodes)) == []


def test_with_seven_voters_one_silent_can_wait_and_three_stop_the_chain() -> None:
    answer = producers(faults_tolerated=2, quorum=5)
    one, three = (
        changed(answer, voting=votes_of(**dict.fromkeys(names, 5)).voting) for names in (NAMES[3:], NAMES[1:])
    )
    seven = [*CANDIDATES, *CANDIDATES[:3]]
    (found,) = [
        each for each in told(Answers([node("alpha", producers=one, candidates=seven)])) if each.check == "votes"
    ]
    assert (found.level, found.what) == (
        Level.WARN,
        "has not voted since block 6; the chain tolerates 1 more failure",
    )
    stopped = [
        each for each in told(Answers([node("alpha", producers=three, candidates=seven)])) if each.check == "votes"
    ]
    assert {(each.level, each.what) for each in stopped} == {
        (Level.BAD, "has not voted since block 6; blocks cannot become final because too few producers are voting")
    }


@pytest.mark.parametrize(
    ("silent_slots", "silent", "is_advised"), [(3_600, 1, False), (3_601, 1, True), (3_601, 2, False)]
)
def test_replacing_a_voter_is_advised_after_an_epoch_if_a_quorum_is_left(
    silent_slots: int, silent: int, *, is_advised: bool
) -> None:
    answer = votes_of(**dict.fromkeys(NAMES[-silent:], 5))
    slots = {voter.key_id: STATUS.final.slot - silent_slots for voter in answer.voting.producers[-silent:]}
    findings = told(Answers([node("alpha", producers=answer, unvoted_slots=slots)]))
    (todo,) = [each.todo for each in findings if (each.check, each.about) == ("votes", "delta")]
    assert ("ledgerctl propose remove delta" in todo) == is_advised


def test_voter_without_votes_is_bad_only_if_its_node_is_disconnected() -> None:
    assert said(Answers(everywhere(votes_of(delta=None)))) == [(Level.WARN, "votes", "delta")]
    peers = [PeerAnswer(name, "ledgerd/0.1.0", is_open_plaintext=False) for name in NAMES[1:3]]
    nodes = [node("alpha", producers=votes_of(delta=None), peers=peers)]
    assert said(Answers(nodes)) == [(Level.BAD, "votes", "delta"), (Level.WARN, "peers", "alpha")]


def test_no_voter_is_reported_before_the_first_block() -> None:
    begin = BlockPoint(0, CHAIN, -1)
    status = {"head": begin, "final": begin, "pool_records": 0}
    answer = votes_of(**dict.fromkeys(NAMES))
    assert told(Answers([node(name, status=status, producers=answer) for name in NAMES])) == []


def test_header_summary_counts_only_signers_of_the_known_voting_set() -> None:
    def sealed(height: int, slot: int, certificate: Certificate | None, records: int = 5) -> SealedHeader:
        totals = changed(EMPTY_TOTALS, records=records)
        none = bytes(32)
        header = Header(1, none, height, slot, none, bytes(20), none, 0, none, totals, none, none, none)
        return SealedHeader(header, bytes(64), certificate)

    def certified(height: int, set_id: int, signers: int) -> Certificate:
        part = CertificatePart(set_id, bytes([signers]), [bytes(64)])
        return Certificate(height - 1, bytes(32), height, bytes(32), [part])

    headers = [
        sealed(7, 70, certified(6, 1, 0b1111)),
        sealed(8, 75, certified(7, 2, 0b0111)),
        sealed(9, 90, certified(8, 2, 0b1_0000_011)),
        sealed(10, 91, None),
    ]
    recent = summarize_headers(headers, PRODUCERS.voting)
    assert recent == RecentBlocks(21, 15, {f"{0:040x}": 8, f"{1:040x}": 8, f"{2:040x}": 7})
    assert summarize_headers(headers[:1], PRODUCERS.voting) == RecentBlocks(0, 0, {})
    assert summarize_headers([], PRODUCERS.voting) == RecentBlocks()


# -- slots, peers, clocks --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("sealed", "missed", "is_said"), [(2, 3, True), (3, 3, False), (0, 2, False), (0, 3, True)])
def test_producer_that_misses_more_than_half_of_its_slots_is_named(sealed: int, missed: int, *, is_said: bool) -> None:
    seats = [*PRODUCERS.producers[:3], answer_of(Seat, member_id="delta", sealed=sealed, missed=missed)]
    expected = [(Level.WARN, "slots", "delta")] if is_said else []
    assert said(Answers(everywhere(producers(producers=seats)))) == expected


def with_peers(name: str, *others: str) -> NodeAnswers:
    peers = [PeerAnswer(other, "ledgerd/0.1.0", is_open_plaintext=False) for other in others]
    return node(name, peers=peers)


def test_too_few_peers_are_bad_and_one_that_is_not_there_is_a_warning() -> None:
    assert said(Answers([with_peers("alpha", "beta", "gamma")])) == [(Level.WARN, "peers", "alpha")]
    assert said(Answers([with_peers("alpha", "beta", "a-guest")])) == [(Level.BAD, "peers", "alpha")]
    (found,) = told(Answers([with_peers("alpha", "beta", "gamma")]))
    assert found.what == "2 peers, with 3 of 4 voters reachable; not connected: delta"


def test_one_sided_connection_is_reported() -> None:
    nodes = [node("alpha"), with_peers("beta", "gamma", "delta"), node("gamma"), node("delta")]
    found = [(each.about, each.what) for each in told(Answers(nodes)) if "but not the other way round" in each.what]
    assert found == [("alpha http://alpha:8080", "the node lists beta as a peer, but not the other way round")]


def test_one_sided_connection_is_not_reported_for_a_member_with_two_nodes() -> None:
    nodes = [node("alpha"), with_peers("beta", "gamma", "delta"), with_peers("beta", "alpha", "gamma", "delta")]
    found = [each.what for each in told(Answers(nodes)) if "but not the other way round" in each.what]
    assert found == []


def clocks(*ahead_ms: int) -> list[tuple[Level, str, str]]:
    nodes = [node(name, clock=ClockOffset(ahead, 5)) for name, ahead in zip(NAMES, ahead_ms, strict=False)]
    return said(Answers(nodes))


def test_the_clock_that_differs_from_most_is_off() -> None:
    assert clocks(0, 10, 400, -5) == [(Level.WARN, "clock", "gamma")]
    assert clocks(400, 410, 395) == [(Level.WARN, "clock", "this")]
    assert clocks(400) == [(Level.WARN, "clock", "this")]
    # Of two, this machine's decides.
    assert clocks(0, -800) == [(Level.BAD, "clock", "beta")]
    assert clocks(-800, 5) == [(Level.BAD, "clock", "alpha")]


# -- governance ------------------------------------------------------------------------------------------------------


def proposals(left_ms: int) -> list[NodeAnswers]:
    proposal = ProposalAnswer("3f21c0" + 58 * "0", "alpha", ProposalContent(NOW_MS + left_ms), 200, 267)
    return [node(name, proposals=[proposal]) for name in NAMES]


def test_expiring_proposal_is_reported_a_day_before() -> None:
    assert told(Answers(proposals(86_400_000))) == []
    (found,) = told(Answers(proposals(86_399_999)))
    assert (found.level, found.about) == (Level.WARN, "proposal 3f21c000")
    assert found.what == "proposed by alpha, needs 67 more voting weight, expires in 23 h 59 min"


@pytest.mark.parametrize(
    ("weight", "not_able", "level", "what"),
    [
        (266, ["delta"], Level.OK, "the rule change needs 1 more voting weight"),
        (267, [], Level.OK, "the rule change is approved, and all voters support it"),
        (267, ["delta"], Level.WARN, "the rule change is approved, but may not be supported by: delta"),
    ],
)
def test_node_that_would_stop_is_reported_before_the_rules_change(
    weight: int, not_able: list[str], level: Level, what: str
) -> None:
    decided = answer_of(
        Decisions,
        weight=400,
        decisions=[answer_of(OpenDecision, decision_id="5d01c2" + 58 * "0", weight=weight, not_able=not_able)],
    )
    found = [one for one in examine(Answers([node("alpha", decisions=decided)])) if one.check == "governance"]
    assert [(one.level, one.about, one.what) for one in found] == [(level, "decision 5d01c200", what)]


@pytest.mark.parametrize(("minutes", "level"), [(5, None), (6, Level.WARN), (30, Level.WARN), (31, Level.BAD)])
def test_slow_voting_set_change_is_reported_with_rising_severity(minutes: int, level: Level | None) -> None:
    since_ms = NOW_MS - minutes * 60_000
    nodes = [
        node(name, producers=producers(pending=answer_of(NextVotingSet, height=998)), pending_since_ms=since_ms)
        for name in NAMES
    ]
    assert said(Answers(nodes)) == ([] if level is None else [(level, "governance", "chain")])


def test_ejected_members_and_retiring_keys_are_named() -> None:
    keys = [
        answer_of(Key, key_id="ab" * 20, member_id="beta", standing="retiring", roles=["node"]),
        answer_of(Key, key_id="cd" * 20, member_id="beta", standing="active", roles=["node"]),
    ]
    nodes = [
        node(name, producers=producers(struck=[answer_of(Struck, member_id="gamma")]), keys=keys) for name in NAMES
    ]
    assert said(Answers(nodes)) == [(Level.WARN, "governance", "gamma"), (Level.WARN, "governance", "beta")]


@pytest.mark.parametrize(("used", "level"), [(799, Level.OK), (800, Level.WARN), (1_000, Level.WARN)])
def test_member_near_its_daily_allowance_is_named(used: int, level: Level) -> None:
    parts = {"records": AllowanceUse(used * 10_000, 10_000_000), "other": AllowanceUse(0, 500_000)}
    members = [MemberAnswer("beta", parts), MemberAnswer("gamma")]
    (found,) = [one for one in examine(Answers([node("alpha", members=members)])) if one.check == "allowance"]
    assert (found.level, found.about) == (level, "chain" if level is Level.OK else "beta")
    if level is Level.WARN:
        # As ledgerctl propose allowance 10 says it.
        assert found.what == f"the member has used {used / 100:.1f} MB of 10.0 MB for records today"


# -- agents ----------------------------------------------------------------------------------------------------------

HEALTH = HealthAnswer("ok", 0, 0, 0, 0, "0.1.0", 50 * GIB)
AGENTS: dict[str, tuple[dict[str, Any], list[Level]]] = {
    "well": ({}, []),
    "busy": ({"backlog": 70_000, "oldest_age_ms": 60_000}, []),
    "a minute old": ({"backlog": 1, "oldest_age_ms": 60_001}, [Level.WARN]),
    "five minutes old": ({"backlog": 1, "oldest_age_ms": 300_001}, [Level.BAD]),
    "dead letters": ({"dead_letters": 1}, [Level.WARN]),
    "no region": ({"unread_numbers": 3}, [Level.WARN]),
    "nodes that fail": ({"nodes_failing": 1}, [Level.WARN]),
    "full": ({"status": "full", "disk_free_bytes": 9}, [Level.BAD]),
    "failed": ({"status": "failed"}, [Level.BAD]),
    "little room": ({"disk_free_bytes": GIB}, [Level.WARN]),
    "hardly any room": ({"disk_free_bytes": GIB // 8}, [Level.BAD]),
}


@pytest.mark.parametrize("name", AGENTS)
def test_each_agent_fault_produces_the_expected_findings(name: str) -> None:
    changes, levels = AGENTS[name]
    found = told(Answers([], agents=[AgentAnswers("http://agent:8090", changed(HEALTH, **changes))]))
    assert [(each.level, each.check, each.about) for each in found] == [
        (level, "agent", "agent http://agent:8090") for level in levels
    ]


def test_a_watch_that_fails_is_named() -> None:
    (found,) = told(Answers([], agents=[AgentAnswers("http://agent:8090", HEALTH, ("cdrs", "log"))]))
    assert (found.level, found.what) == (Level.BAD, "cannot read from watch.cdrs, watch.log")


def test_each_source_has_the_level_of_its_state() -> None:
    """A source that has only just started, and strangers at a RADIUS port, are no problem."""
    state = partial(SourceState, kind="radius")
    states = [
        state(name="a", state="current"),
        state(name="b", state="behind", cause="it has 9 unread rows", lag_ms=900),
        state(name="c", state="behind", cause="it has 9 unread rows", lag_ms=120_000),
        state(name="d", state="gap", gaps=[SourceGap("2 messages expired unread")]),
        state(name="e", state="current", warning="requests were dropped"),
        state(name="f", state="failing"),
    ]
    watches = {"a": CdrSourceAnswer(0, "messages", "", packets={"read": 1, "refused": 9})}
    health = changed(HEALTH, watches=watches, watch_states=states)
    found = told(Answers([], agents=[AgentAnswers("http://agent:8090", health)]))
    levels = {each.what.partition("watch.")[2][:1]: each.level for each in found}
    assert levels == {"c": Level.WARN, "d": Level.BAD, "e": Level.WARN, "f": Level.BAD}


def test_a_gap_is_reported_with_its_time() -> None:
    state = SourceState(name="a", kind="file", state="gap", gaps=[SourceGap("a rotation is missing", 86_400_000)])
    (found,) = told(Answers([], agents=[AgentAnswers("http://agent:8090", changed(HEALTH, watch_states=[state]))]))
    assert found.what == "watch.a has a gap: a rotation is missing; noticed at 1970-01-02T00:00:00Z"


def test_port_problems_are_reported_with_the_losses() -> None:
    """Strangers are no warning, but a port that has accepted nothing is."""
    counts = {"a": {"read": 70, "lost": 1}, "b": {"read": 0, "refused": 3}, "c": {"invalid": 1}, "d": {"read": 0}}
    watches = {name: CdrSourceAnswer(2, "calls", "", packets=packets) for name, packets in counts.items()}
    found = findings_of_agent(AgentAnswers("http://agent:8090", changed(HEALTH, watches=watches)))
    assert [(each.level, each.what) for each in found if each.what.startswith("port")] == [
        (Level.WARN, "port a: 1 packet lost"),
        (Level.OK, "port a: 70 packets read"),
        (Level.OK, "port b: 3 packets refused from unauthorised senders, which the agent's log names"),
        (Level.WARN, "port b: no packets accepted yet"),
        (Level.WARN, "port c: no packets accepted yet"),
        (Level.WARN, "port d: no packets received yet"),
    ]


@pytest.mark.parametrize(("messages", "level"), [(1000, Level.OK), (100, Level.WARN)])
def test_doubts_about_mirrored_calls_are_reported(messages: int, level: Level) -> None:
    sip = {
        "messages": messages,
        "unmatched": 5,
        "late": 9,
        "uncertain": 3,
        "guessed_ends": 2,
        "late_byes": 1,
        "twins": 1,
    }
    health = changed(HEALTH, watches={"a": CdrSourceAnswer(2, "calls", "", sip=sip)})
    findings = findings_of_agent(AgentAnswers("http://agent:8090", health))
    assert [(finding.level, finding.what) for finding in findings if finding.what.startswith("port")] == [
        (level, "port a: 5 SIP messages matched no call"),
        (Level.WARN, "port a: 3 records marked as uncertain"),
        (Level.WARN, "port a: 2 calls with an estimated end time"),
        (Level.WARN, "port a: 1 BYE arrived after the call was recorded"),
        (Level.WARN, "port a: 1 record may duplicate another leg"),
    ]


def test_topic_problems_are_reported() -> None:
    watches = {
        "a": CdrSourceAnswer(12, "messages", "", 3),
        "b": CdrSourceAnswer(0, "messages", "", 0),
        "c": CdrSourceAnswer(0, "messages", "kafka://b/c: cannot connect to any broker", 0),
        "files": CdrSourceAnswer(1, "files", ""),
    }
    agent = AgentAnswers("http://agent:8090", changed(HEALTH, watches=watches), ("c",))
    found = {each.what: (each.level, each.todo) for each in findings_of_agent(agent)}
    assert found["cannot read from watch.c"] == (Level.BAD, "kafka://b/c: cannot connect to any broker")
    assert found["topic a: 3 partitions, 12 messages to be read"] == (Level.OK, "")
    assert found["topic b: no partition is assigned to this agent"][0] is Level.WARN
    assert len([what for what in found if what.startswith("topic ")]) == 2


def test_kafka_export_problem_is_reported_with_the_lag() -> None:
    for problem, level in (("", Level.OK), ("cannot connect to any broker", Level.BAD)):
        status = {"handing_on": KafkaExportAnswer("kafka://b/final", HEIGHT - 7, problem)}
        findings = [each for each in examine(Answers(four(status=status))) if each.check == "topic"]
        assert {each.level for each in findings} == {level}
        assert ("7 blocks behind: cannot connect to any broker" in findings[0].what) == bool(problem)


def test_kafka_export_that_is_far_behind_is_a_warning() -> None:
    """As after a start, before the node has heard from the brokers."""
    status = {"handing_on": KafkaExportAnswer("kafka://b/final", 0, "")}
    first, *_ = (each for each in examine(Answers(four(status=status))) if each.check == "topic")
    assert (first.level, first.what.endswith(f"up to block 0, {HEIGHT:,} blocks behind")) == (Level.WARN, True)


def test_damaged_vault_is_reported() -> None:
    (found,) = told(Answers([], agents=[AgentAnswers("http://agent:8090", HEALTH, vault_damaged=2)]))
    assert (found.level, found.what) == (Level.WARN, "the vault is damaged in 2 places")


# -- whatever nodes say ----------------------------------------------------------------------------------------------


leaves = st.none() | st.booleans() | st.integers() | st.text()


@given(st.recursive(leaves, lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner), max_leaves=8))
def test_invalid_status_counts_as_no_response(document: Any) -> None:
    with pytest.raises(EncodingError):
        read_answer(document, StatusAnswer)


def test_unknown_response_fields_are_ignored() -> None:
    document = msgspec.to_builtins(STATUS)
    assert read_answer({**document, "of_tomorrow": 1}, StatusAnswer) == STATUS


def test_huge_numbers_and_malformed_json_are_refused() -> None:
    """One node that lies so must not end the examination of all: what is computed of it would be no float."""
    for text in (b'{"disk": {"free_bytes": 1%s}}' % (b"0" * 400), b"[" * 100_000, b"{"):
        with pytest.raises(ValueError, match=r"."):
            read_json(text)
    assert read_json(b'{"a": -9223372036854775808}') == {"a": -(2**63)}


numbers = st.integers(-(2**63), 2**63 - 1)


@given(numbers, numbers, numbers, numbers, st.text(max_size=9), st.booleans())
def test_no_numbers_and_words_are_too_strange(a: int, b: int, c: int, d: int, text: str, is_producer: bool) -> None:
    """Nodes may say anything: what comes of it is findings, each one printable line or two."""
    status = changed(
        STATUS, sync=SyncState(text, a, b), final=BlockPoint(c, "", d), final_age_ms=a, pool_records=b,
        clock_skew_ms=c,
        signing=SigningPermission(text, text, text, d), now_ms=a, is_producer=is_producer, member_id=text,
        disk=DiskUsage(a, b, c, d),
    )  # fmt: skip
    seats = [answer_of(Seat, member_id=text, sealed=a, missed=b)]
    voting = answer_of(
        CurrentVotingSet, set_id=a, producers=[answer_of(SeenVoter, member_id=text, key_id=text, last_vote_height=d)]
    )
    answer = answer_of(
        Producers,
        quorum=a,
        faults_tolerated=b,
        producers=seats,
        voting=voting,
        pending=answer_of(NextVotingSet, height=c),
        struck=[answer_of(Struck, member_id=text)],
        producer_count=c,
    )
    strange = replace(
        node("alpha", producers=answer, pending_since_ms=a, recent=RecentBlocks(abs(b), c, {text: d})), status=status
    )
    for finding in examine(Answers([strange, node("beta")])):
        assert all(line.isprintable() for line in format_finding(finding).split("\n"))
        assert format_finding(finding).count("\n") == bool(finding.todo)


# -- words and the command -------------------------------------------------------------------------------------------


def test_durations_sizes_and_counts_are_formatted_with_units() -> None:
    times = (0, 9_999, 10_000, 90_000, 3_600_000, 90_061_000)
    assert [duration_text(each) for each in times] == ["0 ms", "9999 ms", "10 s", "1 min 30 s", "1 h", "1 d 1 h"]
    assert [format_bytes(each) for each in (5, 2048, 3 << 20, 5 << 29, 1 << 41)] == [
        "5 bytes",
        "2.0 KiB",
        "3.0 MiB",
        "2.5 GiB",
        "2.0 TiB",
    ]
    assert [format_count(each, "block") for each in (0, 1, 2_000)] == ["0 blocks", "1 block", "2,000 blocks"]


def test_overall_level_is_that_of_the_worst_finding() -> None:
    bad, warning, well = (DoctorFinding(level, "answer", "", "") for level in (Level.BAD, Level.WARN, Level.OK))
    assert [worst_level(each) for each in ([well, warning, bad], [warning, well], [well], [])] == [
        Level.BAD,
        Level.WARN,
        Level.OK,
        Level.OK,
    ]


Doctor = Callable[..., tuple[int, str]]


@pytest.fixture
def doctor(monkeypatch: pytest.MonkeyPatch) -> Doctor:
    """Run the command over answers that were gathered already."""

    def run(answers: Answers, *arguments: str) -> tuple[int, str]:
        monkeypatch.setattr("ledgerd.cli.ctl.doctor.gather", lambda urls, *, genesis, timeout_s: answers)
        done = CliRunner().invoke(app, ["doctor", "http://a", *arguments])
        if done.exception is not None and not isinstance(done.exception, SystemExit):
            raise done.exception
        return done.exit_code, done.stdout

    return run


def test_exit_status_reflects_the_worst_finding(doctor: Doctor) -> None:
    assert doctor(Answers(four()))[0] == 0
    assert doctor(Answers(four(status={"version": "0.2.0"})))[0] == 3
    assert doctor(Answers(four(status={"is_disk_full": True, "version": "0.2.0"})))[0] == 1


def test_quiet_output_shows_the_problem_the_fix_and_a_summary(doctor: Doctor) -> None:
    _, out = doctor(Answers(everywhere(votes_of(delta=HEIGHT - 4))), "--quiet")
    assert out.splitlines() == [
        "BAD   votes       delta: has not voted since block 997; the chain tolerates no further failures",
        (
            "      -> Ask the member to check that its node is up, connected and able to sign. Meanwhile, do not stop "
            "any other producer"
        ),
        summarize_findings(examine(Answers(everywhere(votes_of(delta=HEIGHT - 4)))), is_proven=False),
    ]
    assert out.splitlines()[-1].startswith("1 bad, 0 warnings, ")


def test_the_guide_shows_what_is_printed_and_explains_every_check() -> None:
    section = read_section("runbook", "Run the doctor")
    (finding,) = told(Answers(everywhere(votes_of(delta=HEIGHT - 4))))
    assert [line for line in format_finding(finding).splitlines() if f"    {line}\n" not in section] == []
    assert re.findall(r"^\| `(\w+)` \|", read_page("doctor"), re.MULTILINE) == list(CHECKS)


def test_json_output_contains_all_findings_and_the_overall_level(doctor: Doctor) -> None:
    answers = Answers(four(status={"version": "0.2.0"}))
    _, out = doctor(answers, "--json")
    document = json.loads(out)
    assert document["level"] == "warn"
    expected = [{**asdict(each), "level": each.level.value} for each in examine(answers)]
    assert document["findings"] == expected


def test_breach_is_one_warning_however_many_nodes_report_it() -> None:
    breach = Breach("good-calls", "2026-11", "beta", "beta is in breach of good-calls")
    (finding,) = told(Answers([node(name, breaches=[breach]) for name in NAMES]))
    assert (finding.level, finding.check, finding.what) == (Level.WARN, "levels", breach.text)


def test_doubt_about_a_level_is_one_warning_with_its_command() -> None:
    doubt = LevelWarning("good-calls", "beta", "good-calls is not established for beta", "ledgerctl level propose")
    (finding,) = told(Answers([node(name, level_warnings=[doubt]) for name in NAMES]))
    assert (finding.level, finding.what, doubt.command in finding.todo) == (Level.WARN, doubt.text, True)


@pytest.mark.parametrize("has_the_block", [True, False])
def test_removed_member_is_told_so(has_the_block: bool) -> None:
    """Its own node shows that if it got the block before its peers disconnected, and otherwise any other node does."""
    everyone = [MemberAnswer(name) for name in NAMES]
    status = {"sync": SyncState("joining", 0, 9), "submit_key_problem": "the submit key has been revoked"}
    delta = node("delta", status=status, peers=[], members=everyone[:3] if has_the_block else everyone)
    ahead = {"head": changed(STATUS.head, height=STATUS.head.height + 1)}
    others = [] if has_the_block else [node("alpha", status=ahead, members=everyone[:3])]
    (finding,) = (each for each in told(Answers([*others, delta])) if each.about == delta.name)
    assert (finding.level, finding.what.startswith("delta was removed from the chain")) == (Level.BAD, True)

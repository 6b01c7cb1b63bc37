"""How a node reports whether it may sign."""

from typing import Any

import pytest

from consensus.engine import Engine
from consensus.restart_guard import SigningStatus, SigningWait
from ledger.util.time_units import DAY_MS
from ledgerd.node.core.monitoring.signing_monitor import STATES, SigningMonitor, SigningPermission, describe_signing
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS, producer_key
from tests.ledgerd.node.core.monitoring.kit import make_engine


class Lines:
    """A log that keeps (level, event, fields)."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, str, dict[str, Any]]] = []

    def warning(self, event: str, **fields: Any) -> None:
        self.lines.append(("warning", event, fields))

    def info(self, event: str, **fields: Any) -> None:
        self.lines.append(("info", event, fields))


@pytest.mark.parametrize(
    ("wait", "waits_for"),
    [
        (
            SigningWait(SigningStatus.AWAITING_REPORTS, reports=2),
            "2 more producers to report which of this node's signatures they have seen",
        ),
        (
            SigningWait(SigningStatus.AWAITING_REPORTS, reports=1),
            "1 more producer to report which of this node's signatures they have seen",
        ),
        (SigningWait(SigningStatus.AWAITING_REPORTS, height=70), "block 70, which its peers have finalised"),
        (
            SigningWait(SigningStatus.NEW, reports=1, until_slot=90),
            "1 more producer to report which of this node's signatures they have seen",
        ),
        (
            SigningWait(SigningStatus.NEW, final_slot=81, until_slot=90),
            "a block sealed after slot 81 to be final, or slot 90",
        ),
        (SigningWait(SigningStatus.RECORD_LOST, until_slot=90), "slot 90"),
        (
            SigningWait(SigningStatus.RECORD_OUTDATED, reports=1, height=70, until_slot=90),
            (
                "1 more producer to report which of this node's signatures they have seen, "
                "and block 70, which its peers have finalised, "
                "and slot 90"
            ),
        ),
    ],
    ids=str,
)
def test_signing_status_describes_what_the_node_is_waiting_for(wait: SigningWait, waits_for: str) -> None:
    said = describe_signing(make_engine(), wait, is_clock_off=False)
    until_ms = None if wait.until_slot is None else GENESIS_MS + 90 * SLOT_MS
    assert (said.state, said.waits_for, said.until_ms) == (wait.status.value, waits_for, until_ms)
    assert said.reason != ""


def test_clock_off_is_reported_only_if_nothing_else_blocks_signing() -> None:
    engine = make_engine()
    off = describe_signing(engine, SigningWait(SigningStatus.ALLOWED), is_clock_off=True)
    assert (off.state, off.waits_for) == ("clock-off", f"its clock to be within {SLOT_MS // 4} ms of its peers'")
    assert describe_signing(engine, SigningWait(SigningStatus.RECORD_LOST), is_clock_off=True).state == "lost"
    assert describe_signing(engine, SigningWait(SigningStatus.ALLOWED), is_clock_off=False) == SigningPermission(
        "clear"
    )
    assert {"clear", "asking", "new", "lost", "old", "clock-off"} == set(STATES)


def test_suspension_is_logged_at_growing_intervals_and_its_end_once() -> None:
    engine, log = make_engine(), Lines()
    engine.signing.restart_guard.add_key(producer_key(0).key_id, SigningStatus.RECORD_LOST)
    watch = SigningMonitor(engine, list, log)
    for second in range(200):
        watch.check(now_ms=GENESIS_MS + 1_000 * second)
    assert [(level, event) for level, event, _ in log.lines] == [("warning", "signing suspended")] * 3
    assert log.lines[0][2]["state"] == "lost"
    engine.signing.restart_guard.add_key(producer_key(0).key_id, SigningStatus.ALLOWED)
    for second in range(200, 400):
        watch.check(now_ms=GENESIS_MS + 1_000 * second)
    assert [event for _, event, _ in log.lines[3:]] == ["signing allowed"]


def test_start_or_founding_causes_no_warning() -> None:
    log = Lines()
    watch = SigningMonitor(make_engine(), list, log)
    watch.check(now_ms=GENESIS_MS)
    assert [(level, event) for level, event, _ in log.lines] == [("info", "signing postponed")]


def test_a_clock_that_is_off_keeps_the_engine_from_sealing() -> None:
    engine, log, skews_ms = make_engine(), Lines(), [SLOT_MS] * 3
    engine.signing.restart_guard.add_key(producer_key(0).key_id, SigningStatus.ALLOWED)
    watch = SigningMonitor(engine, lambda: skews_ms, log)
    for second in range(12):
        watch.check(now_ms=GENESIS_MS + 1_000 * second)
    assert (engine.signing.restart_guard.is_clock_off, watch.permission(now_ms=GENESIS_MS).state) == (True, "clock-off")
    assert ("warning", "sealing suspended") in [(level, event) for level, event, _ in log.lines]
    skews_ms[:] = [0] * 3
    watch.check(now_ms=GENESIS_MS + 12_000)
    assert (engine.signing.restart_guard.is_clock_off, watch.permission(now_ms=GENESIS_MS).state) == (False, "clear")


def voting_engine(sealed_slot: int | None = None) -> Engine:
    engine = make_engine()
    engine.signing.restart_guard.add_key(producer_key(0).key_id, SigningStatus.ALLOWED)
    if sealed_slot is not None:
        engine.guard = engine.guard.after_seal(sealed_slot)
    return engine


def test_guard_in_the_future_is_reported_with_its_date() -> None:
    engine = voting_engine(sealed_slot=DAY_MS // SLOT_MS - 1)
    watch = SigningMonitor(engine, lambda: [0], Lines())
    locked = watch.permission(now_ms=GENESIS_MS)
    assert (locked.state, locked.until_ms) == ("clock-off", GENESIS_MS + DAY_MS)
    assert "before 2026-01-02T00:00:00Z" in locked.reason
    assert watch.permission(now_ms=GENESIS_MS + DAY_MS - SLOT_MS).state == "clear"

    engine.signing.restart_guard.add_key(producer_key(0).key_id, SigningStatus.AWAITING_REPORTS)
    asking = watch.permission(now_ms=GENESIS_MS)
    assert (asking.state, "before 2026-01-02T00:00:00Z" in asking.reason) == ("asking", True)


def test_clock_that_is_behind_its_peer_is_not_mistaken_for_a_guard_in_the_future() -> None:
    watch = SigningMonitor(voting_engine(sealed_slot=DAY_MS // SLOT_MS), lambda: [DAY_MS], Lines())
    behind = watch.permission(now_ms=GENESIS_MS)
    assert (behind.state, behind.until_ms) == ("clock-off", None)


@pytest.mark.parametrize(
    ("skews_ms", "head_age_ms", "state"),
    [([-DAY_MS], DAY_MS, "clock-off"), ([DAY_MS], SLOT_MS, "clear"), ([], DAY_MS, "clear")],
    ids=["ahead of its peer", "its peer is ahead", "alone"],
)
def test_of_two_clocks_only_the_one_that_cannot_seal_is_reported(
    skews_ms: list[int], head_age_ms: int, state: str
) -> None:
    watch = SigningMonitor(voting_engine(), lambda: skews_ms, Lines())
    assert watch.permission(now_ms=GENESIS_MS + head_age_ms).state == state

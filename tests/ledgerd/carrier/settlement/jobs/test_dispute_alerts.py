"""Which disputes await our response, and when alerts are sent for them."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from ledger.state_entries import DisputeStage, OverdueOutcome
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.accounts.alerts import AlertSender
from ledgerd.carrier.billing.accounts.metrics import ServiceStatus
from ledgerd.carrier.settlement.jobs.dispute_alerts import (
    FIRST_ALERT,
    LAST_DAY_ALERT,
    describe_change,
    describe_pending_answer,
    find_dispute_changes,
    pending_answers,
    send_dispute_alerts,
    unsent_reminders,
)
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from tests.ledgerd.carrier.settlement.history.dispute_samples import (
    CLAIM,
    COUNTERED,
    NOW_MS,
    OFFER,
    OPENED,
    RULES,
    STATE,
    FakeClient,
    letter,
)

DUE_MS = NOW_MS + 30 * DAY_MS
THEIRS = replace(STATE, opened_by=1, said_by=1, due_ms=DUE_MS)
"""Bravo claims something of alfa."""


def test_partners_last_step_is_pending_until_its_deadline() -> None:
    sooner = replace(THEIRS, dispute_id=b"\x0e" * 32, due_ms=DUE_MS - 1)
    ours, rejected = replace(THEIRS, said_by=0), replace(THEIRS, stage=DisputeStage.REJECTED)
    disputes = {"bravo": [THEIRS, ours, rejected, sooner]}
    assert [one.state for one in pending_answers("alfa", disputes, NOW_MS)] == [sooner, THEIRS]
    assert [one.state for one in pending_answers("alfa", disputes, DUE_MS - 1)] == [THEIRS]
    assert pending_answers("alfa", disputes, DUE_MS) == []
    assert [one.state for one in pending_answers("bravo", {"alfa": [THEIRS, ours]}, NOW_MS)] == [ours]


def test_each_step_alerts_once_and_again_on_the_last_day() -> None:
    sent: dict[str, str] = {}

    def notes_at(time_ms: int, state: Any = THEIRS) -> list[str]:
        found = unsent_reminders(pending_answers("alfa", {"bravo": [state]}, time_ms), sent, time_ms)
        sent.update({one.alert_key: note for one, note in found})
        return [note for _, note in found]

    last_day_ms = DUE_MS - DAY_MS
    moments = (NOW_MS, NOW_MS + 1, last_day_ms - 1, last_day_ms, last_day_ms + 1, DUE_MS)
    assert [notes_at(time_ms) for time_ms in moments] == [[FIRST_ALERT], [], [], [LAST_DAY_ALERT], [], []]
    # The next offer is another step; what is seen late is told of once.
    offer = replace(THEIRS, document=COUNTERED, due_ms=DUE_MS + DAY_MS)
    assert [notes_at(time_ms, offer) for time_ms in (DUE_MS, DUE_MS + 1)] == [[LAST_DAY_ALERT], []]


class Node(FakeClient):
    """A node that says what time it is, and what the disputes are."""

    @property
    def signer(self) -> Any:
        return SimpleNamespace(get=self._head)

    def _head(self, _path: str) -> Any:
        return {"final": {"time_ms": NOW_MS}}


def test_claim_alerts_once_even_across_a_restart(tmp_path: Path) -> None:
    node, progress = Node(THEIRS, {OPENED: letter(CLAIM, "bravo")}), ServiceStatus()
    node._steps[0] |= {"sender": "bravo", "addressee": "alfa"}
    with capture_logs() as logs:
        for _ in range(2):
            send_dispute_alerts(cast("SettlementClient", node), AlertSender(tmp_path, None), progress)
    assert [line["event"] for line in logs] == ["dispute waits for an answer"]
    assert (logs[0]["partner"], logs[0]["amount"], logs[0]["unanswered"]) == ("bravo", "0.0215", "accepted")
    assert logs[0]["text"].startswith(
        "bravo claims 0.0215 EUR (dispute 0d0d0d0d, duration). If you do not respond by 2"
    )
    assert (progress.disputes_waiting, progress.answer_due_s) == (1, 30 * DAY_MS / 1000)


@pytest.mark.parametrize(
    ("silence", "said"),
    [(OverdueOutcome.ACCEPTED, "the offer will be accepted."), (OverdueOutcome.DROPPED, "your claim will be dropped.")],
)
def test_offer_alert_states_the_effect_of_no_response(silence: OverdueOutcome, said: str) -> None:
    state = replace(STATE, said_by=1, document=COUNTERED, due_ms=DUE_MS, rules=replace(RULES, silence=silence))
    letters = {OPENED: letter(CLAIM), COUNTERED: letter(OFFER, "bravo")}
    case = FakeClient(state, letters, ("bravo", "counter", COUNTERED)).case()
    (one,) = pending_answers("alfa", {"bravo": [state]}, NOW_MS)
    text = describe_pending_answer("alfa", one, case, LAST_DAY_ALERT).text
    assert text.startswith("Less than one day left: bravo offers 0.01 EUR")
    assert text.endswith(said)


OURS = replace(STATE, due_ms=DUE_MS)
"""Alfa claims something of bravo."""


@pytest.mark.parametrize(
    ("state", "step", "said"),
    [
        (
            replace(OURS, stage=DisputeStage.REJECTED),
            "reject",
            "bravo rejected your claim of 0.0215 EUR (dispute 0d0d0d0d, dur",
        ),
        (replace(OURS, stage=DisputeStage.ACCEPTED, due_ms=None), "accept", "bravo accepted your claim of 0.0215 EUR"),
        (replace(OURS, due_ms=NOW_MS - 1), "", "bravo did not respond in time: your claim of 0.0215 EUR is accepted"),
        (
            replace(OURS, stage=DisputeStage.REJECTED, due_ms=NOW_MS - 1),
            "reject",
            "Neither carrier acted in time after the rejection: your claim of",
        ),
        (
            replace(OURS, stage=DisputeStage.REFERRED, due_ms=None),
            "refer",
            "The arbiter will decide on your claim of 0.0215",
        ),
        (replace(THEIRS, due_ms=NOW_MS - 1), "", "You did not respond in time: the claim of 0.0215 EUR is accepted"),
        (
            replace(THEIRS, stage=DisputeStage.WITHDRAWN, due_ms=None),
            "withdraw",
            "bravo withdrew its claim (dispute 0d0d0d0d",
        ),
    ],
)
def test_dispute_outcome_is_described(state: Any, step: str, said: str) -> None:
    opener = ("alfa", "bravo")[state.opened_by]
    node = FakeClient(state, {OPENED: letter(CLAIM, opener)}, *([("bravo", step, None)] if step else []))
    node._steps[0] |= {"sender": opener}
    (one,) = find_dispute_changes("alfa", {"bravo": [state]}, NOW_MS)
    assert describe_change("alfa", one, node.case()).text.startswith(said)


def test_own_and_old_steps_raise_no_alert() -> None:
    rejected, accepted = (
        replace(THEIRS, stage=stage, due_ms=DUE_MS) for stage in (DisputeStage.REJECTED, DisputeStage.ACCEPTED)
    )
    withdrawn = replace(OURS, stage=DisputeStage.WITHDRAWN, due_ms=None)
    assert find_dispute_changes("alfa", {"bravo": [OURS, THEIRS, rejected, accepted, withdrawn]}, NOW_MS) == []
    ended = replace(OURS, stage=DisputeStage.ACCEPTED, due_ms=None)
    assert [len(find_dispute_changes("alfa", {"bravo": [ended]}, NOW_MS + days * DAY_MS)) for days in (6, 7)] == [1, 0]


def test_rejected_claim_alerts_again_on_its_last_day(tmp_path: Path) -> None:
    node = Node(replace(OURS, stage=DisputeStage.REJECTED), {OPENED: letter(CLAIM)}, ("bravo", "reject", None))
    with capture_logs() as logs:
        for due_ms in (DUE_MS, DUE_MS, NOW_MS + DAY_MS):
            node._state = replace(node._state, due_ms=due_ms)
            send_dispute_alerts(cast("SettlementClient", node), AlertSender(tmp_path, None), ServiceStatus())
    assert [line["event"] for line in logs] == ["dispute changed"] * 2
    assert logs[1]["text"].startswith("Less than one day left: bravo rejected your claim of 0.0215 EUR")

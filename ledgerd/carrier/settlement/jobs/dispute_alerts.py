"""Sends alerts about disputes: when a partner waits for our answer, and when a dispute has changed without our doing.

An agreement may say that a claim without an answer counts as accepted. Each claim or offer therefore causes an alert,
and a second one a day before the deadline for the answer.

Source: docs/operate/settlement-service.md, "Alerts".
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

import msgspec

from ledger.state.disputes import dispute_at
from ledger.state_entries import DisputeStage, DisputeState
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.accounts.alert_texts import LAST_DAY_PREFIX, without_numbers
from ledgerd.carrier.billing.accounts.alerts import AlertSender
from ledgerd.carrier.billing.accounts.metrics import ServiceStatus
from ledgerd.carrier.billing.postings.entries import member_index
from ledgerd.carrier.settlement.disputes.disputes import outcome_if_unanswered, reason_name
from ledgerd.carrier.settlement.history.dispute_history import DisputeCase, read_disputes
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.money import format_amount

FIRST_ALERT: Final = "first"
LAST_DAY_ALERT: Final = "last"
"""Values in the alert history for an answer that is due: the first alert was sent, or the one on the last day."""
CHANGE_ALERT: Final = "told"
"""Value in the alert history for a change of a dispute: an alert was sent."""
RECENT_MS: Final = 7 * DAY_MS
"""Changes that are older than this cause no alerts."""


class PendingAnswer(NamedTuple):
    """A dispute in which a partner waits for our answer."""

    partner: str
    state: DisputeState
    due_ms: int

    @property
    def alert_key(self) -> str:
        """Return the key of this dispute in the alert history, which begins with the last day to answer."""
        return f"{_utc(self.due_ms):%Y-%m-%d} {self.state.dispute_id.hex()} {self.due_ms}"


class DisputeChange(NamedTuple):
    """A change of a dispute that the partner, the arbiter or a deadline caused.

    Attributes:
        is_ours: the change is about our claim or offer.
        stage_before_deadline: the stage before the change, if a deadline caused it.
        is_last_day: a rejected claim will be dropped within a day.
    """

    partner: str
    state: DisputeState
    is_ours: bool
    stage_before_deadline: DisputeStage | None = None
    is_last_day: bool = False

    @property
    def alert_key(self) -> str:
        """Return the key of this change in the alert history, which begins with the day of the change."""
        state = self.state
        last = " last-day" if self.is_last_day else ""
        day = f"{_utc(state.changed_ms):%Y-%m-%d}"
        return f"{day} {state.dispute_id.hex()} {state.stage.name.lower()} {state.changed_ms}{last}"


class DisputeAlert(msgspec.Struct, frozen=True):
    """The alert that a partner waits for an answer, or that a dispute has changed."""

    text: str
    member: str
    partner: str
    dispute: str
    reason: str
    amount: str | None
    """The last claim or offer, or the award; null if its message cannot be read."""
    currency: str
    until: str
    """When the time to answer ends, or a rejected claim is dropped; otherwise empty."""
    unanswered: str | msgspec.UnsetType = msgspec.UNSET
    """What happens without an answer, ``accepted`` or ``dropped``, if the partner waits for one."""
    stage: str | msgspec.UnsetType = msgspec.UNSET
    """The dispute's new stage, if it has changed."""


def pending_answers(own: str, disputes: Mapping[str, Sequence[DisputeState]], time_ms: int) -> list[PendingAnswer]:
    """Return the disputes that wait for this member's answer, the earliest deadline first.

    own: name of this member. disputes: the disputes with each partner. time_ms: time of the last block.
    """
    found = [
        PendingAnswer(partner, state, state.due_ms)
        for partner, states in disputes.items()
        for state in (dispute_at(each, time_ms) for each in states)
        if state.stage is DisputeStage.WAITING
        and state.due_ms is not None
        and state.said_by != member_index(own, partner)
    ]
    return sorted(found, key=lambda one: (one.due_ms, one.alert_key))


def unsent_reminders(
    pending: Sequence[PendingAnswer], sent: Mapping[str, str], time_ms: int
) -> list[tuple[PendingAnswer, str]]:
    """Return the pending answers for which an alert is due, each with FIRST_ALERT or LAST_DAY_ALERT.

    sent: the alert history, by ``PendingAnswer.alert_key``.
    """
    notes = [(answer, LAST_DAY_ALERT if answer.due_ms - time_ms <= DAY_MS else FIRST_ALERT) for answer in pending]
    return [(one, note) for one, note in notes if sent.get(one.alert_key) not in {note, LAST_DAY_ALERT}]


def find_dispute_changes(own: str, disputes: Mapping[str, Sequence[DisputeState]], time_ms: int) -> list[DisputeChange]:
    """Return recent changes of disputes that this member did not cause.

    The result also has our rejected claims and offers that will be dropped within a day.

    own: name of this member. disputes: the disputes with each partner. time_ms: time of the last block.
    """
    found = []
    for partner, states in disputes.items():
        index = member_index(own, partner)
        for before in states:
            state = dispute_at(before, time_ms)
            stage_before_deadline = before.stage if state.stage is not before.stage else None
            change = DisputeChange(partner, state, state.said_by == index, stage_before_deadline)
            if state.changed_ms > time_ms - RECENT_MS and _is_caused_by_others(change, index):
                found.append(change)
            if change.is_ours and state.stage is DisputeStage.REJECTED and (state.due_ms or 0) - time_ms <= DAY_MS:
                found.append(change._replace(is_last_day=True))
    return found


def _is_caused_by_others(change: DisputeChange, own: int) -> bool:
    """Return whether the partner, the arbiter or a deadline caused a change. own: index of this member in the pair."""
    match change.state.stage:
        case DisputeStage.REJECTED | DisputeStage.ACCEPTED:
            return change.is_ours or change.stage_before_deadline is not None
        case DisputeStage.WITHDRAWN:
            return change.state.opened_by != own
        case DisputeStage.DROPPED | DisputeStage.REFERRED | DisputeStage.DECIDED:
            return True
    return False


def describe_pending_answer(own: str, pending: PendingAnswer, case: DisputeCase, note: str) -> DisputeAlert:
    """Return the alert that a partner waits for an answer. note: FIRST_ALERT or LAST_DAY_ALERT."""
    state = pending.state
    until = _utc(pending.due_ms)
    amount, currency, worth = _amount_texts(case, None if case.standing is None else case.standing.amount)
    is_offer = bool(case.course) and case.course[-1].step == "counter"
    outcome = outcome_if_unanswered(state)
    what = "offer" if is_offer and outcome == "accepted" else "claim"
    whose = "your" if what == "claim" and case.opener == own else "the"
    name = state.dispute_id.hex()
    reason = reason_name(state.reason)
    text = (
        f"{LAST_DAY_PREFIX if note == LAST_DAY_ALERT else ''}{pending.partner} "
        f"{'offers' if is_offer else 'claims'} {worth} (dispute {name[:8]}, {reason}). If you do not "
        f"respond by {until:%Y-%m-%d %H:%M:%S} UTC, {whose} {what} will be {outcome}."
    )
    due = f"{until:%Y-%m-%dT%H:%M:%SZ}"
    return DisputeAlert(
        text=text,
        member=own,
        partner=pending.partner,
        dispute=name,
        reason=reason,
        amount=amount,
        currency=currency,
        until=due,
        unanswered=outcome,
    )


def describe_change(own: str, change: DisputeChange, case: DisputeCase) -> DisputeAlert:
    """Return the alert for a change of a dispute."""
    state = change.state
    units = (
        case.result if state.stage is DisputeStage.DECIDED else None if case.standing is None else case.standing.amount
    )
    amount, currency, worth = _amount_texts(case, units)
    name = state.dispute_id.hex()
    reason = reason_name(state.reason)
    comment = without_numbers(case.course[-1].words) if case.course and change.stage_before_deadline is None else ""
    kind = "claim" if change.is_ours == (case.opener == own) else "offer"
    what = f"{'your' if change.is_ours else 'the'} {kind} of {worth}"
    text = f"{_describe_stage(change, what, worth)} (dispute {name[:8]}, {reason})" + (
        f': "{comment}".' if comment else "."
    )
    ends = ""
    if state.stage is DisputeStage.REJECTED and state.due_ms:
        until = _utc(state.due_ms)
        text += f" If neither carrier acts by {until:%Y-%m-%d %H:%M:%S} UTC, the claim will be dropped."
        ends = f"{until:%Y-%m-%dT%H:%M:%SZ}"
    stage = state.stage.name.lower()
    return DisputeAlert(
        text=text,
        member=own,
        partner=change.partner,
        dispute=name,
        reason=reason,
        amount=amount,
        currency=currency,
        until=ends,
        stage=stage,
    )


def _describe_stage(change: DisputeChange, offer: str, worth: str) -> str:
    """Return a sentence about a change. offer: names the claim or offer. worth: the awarded amount."""
    partner = change.partner
    stage = change.state.stage
    if (
        stage in {DisputeStage.ACCEPTED, DisputeStage.DROPPED}
        and change.stage_before_deadline is not DisputeStage.REJECTED
    ):
        who = (
            ""
            if change.stage_before_deadline is None
            else f"{partner if change.is_ours else 'You'} did not respond in time: "
        )
        if who or stage is DisputeStage.DROPPED:
            return f"{who}{offer} is {stage.name.lower()}"
    return {
        DisputeStage.REJECTED: f"{LAST_DAY_PREFIX if change.is_last_day else ''}{partner} rejected {offer}",
        DisputeStage.ACCEPTED: f"{partner} accepted {offer}",
        DisputeStage.DROPPED: f"Neither carrier acted in time after the rejection: {offer} is dropped",
        DisputeStage.WITHDRAWN: f"{partner} withdrew its claim",
        DisputeStage.REFERRED: f"The arbiter will decide on {offer}",
        DisputeStage.DECIDED: f"The arbiter awarded {worth}",
    }[stage]


def _amount_texts(case: DisputeCase, units: int | None) -> tuple[str | None, str, str]:
    """Return an amount (None if it is unknown), its currency, and a text with both."""
    currency = "" if case.statement is None else case.statement.period.currency
    if units is None:
        return None, currency, "an unknown amount"
    return format_amount(units), currency, f"{format_amount(units)} {currency}".rstrip()


def _utc(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms // 1000, UTC)


def send_dispute_alerts(settlement: SettlementClient, alerts: AlertSender, progress: ServiceStatus) -> bool:
    """Send the alerts that are due, update the metrics, and return whether any dispute exists. Raises LedgerError."""
    own = settlement.member_id
    sent = alerts.sent
    # Deadlines follow the time of the blocks, not the clock of this machine.
    time_ms = settlement.signer.get("/v1/head")["final"]["time_ms"]
    disputes = {name: settlement.disputes_with(name) for name in sorted(settlement.partners())}
    pending = pending_answers(own, disputes, time_ms)
    progress.disputes_waiting = len(pending)
    progress.answer_due_s = (pending[0].due_ms - time_ms) / 1000 if pending else None
    for one, note in unsent_reminders(pending, sent, time_ms):
        # If the dispute has changed since it was read above, the next check finds that.
        for case in read_disputes(settlement, one.partner):
            if (case.state.dispute_id, case.state.document) == (one.state.dispute_id, one.state.document):
                alert = describe_pending_answer(own, one, case, note)
                alerts.send("dispute waits for an answer", alert, one.alert_key, note)
    for change in find_dispute_changes(own, disputes, time_ms):
        for case in read_disputes(settlement, change.partner) if change.alert_key not in sent else ():
            if (case.state.dispute_id, case.state.stage) == (change.state.dispute_id, change.state.stage):
                alerts.send("dispute changed", describe_change(own, change, case), change.alert_key, CHANGE_ALERT)
    return any(disputes.values())

"""Turns the findings of each check into alarms: one for each kind and partner, for as long as the cause lasts."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from hashlib import sha256
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.assurance.detectors.credit import CREDIT_KINDS
from ledgerd.carrier.assurance.detectors.findings import AlarmFinding
from ledgerd.carrier.assurance.detectors.fraud_signs import FRAUD_KINDS
from ledgerd.carrier.assurance.detectors.losses import BELOW_COST
from ledgerd.carrier.assurance.detectors.silence import SILENT_TRUNK
from ledgerd.carrier.assurance.detectors.spending import UNUSUAL_SPENDING

QUIET_MS: Final = {
    BELOW_COST: 3 * DAY_MS,
    UNUSUAL_SPENDING: HOUR_MS,
    SILENT_TRUNK: HOUR_MS,
    **dict.fromkeys(CREDIT_KINDS, 0),
}
QUIET_MS_DEFAULT: Final = 18 * HOUR_MS
"""How long a cause must be absent for its alarm to end. A bad route does not recover by being unused overnight."""
REPEAT_PAUSE_MS: Final = HOUR_MS
ESCALATION_FACTOR: Final = 10
KEPT_MS: Final = 35 * DAY_MS
ENDED_MAX: Final = 500

_Key = tuple[str, str, str]


class Alarm(msgspec.Struct, frozen=True, kw_only=True):
    """An incident."""

    id: str
    finding: AlarmFinding
    """The worst one since the alarm was last sent."""
    subjects: frozenset[str]
    """All destinations or trunks that were reported."""
    raised_ms: int
    seen_ms: int
    sent_ms: int
    sent_units: int
    has_ended: bool = False
    dismissed_by: str = ""
    checked_until_ms: int = 0
    """The latest instant whose calls showed the cause. It is before ``seen_ms`` if they arrived late."""

    @property
    def needs_action(self) -> bool:
        """Whether it is a task. A fraud that ended overnight still is, but a balance that was topped up is not."""
        return not self.dismissed_by and not (self.has_ended and self.finding.kind in CREDIT_KINDS)


def update_alarms(
    alarms: Sequence[Alarm], findings: Iterable[AlarmFinding], checked: Collection[str], now_ms: int
) -> list[Alarm]:
    """Return the alarms after a check, the oldest first.

    Args:
        alarms: those before it.
        findings: the largest first.
        checked: the kinds whose absence from the findings shows that their cause is gone.
        now_ms: becomes the ``sent_ms`` of the alarms that are to be sent.
    """
    groups = defaultdict[_Key, list[AlarmFinding]](list)
    for finding in findings:
        if not any(_has_reported(alarm, finding) for alarm in alarms):
            groups[_key_of(finding)].append(finding)
    updated = []
    for alarm in alarms:
        kind = alarm.finding.kind
        quiet_ms = now_ms - alarm.seen_ms
        if not alarm.has_ended and (group := groups.pop(_key_of(alarm.finding), None)):
            updated.append(_continue(alarm, group, now_ms))
        elif quiet_ms < KEPT_MS:
            is_gone = kind in checked and quiet_ms >= QUIET_MS.get(kind, QUIET_MS_DEFAULT)
            updated.append(replace(alarm, has_ended=True) if is_gone else alarm)
    updated += (_raise(group, now_ms) for group in groups.values())
    surplus = set([alarm.id for alarm in updated if alarm.has_ended][:-ENDED_MAX])
    return [alarm for alarm in updated if alarm.id not in surplus]


def _key_of(finding: AlarmFinding) -> _Key:
    return finding.kind, finding.partner, finding.incident


def _has_reported(alarm: Alarm, finding: AlarmFinding) -> bool:
    """Return whether a finding would repeat an alarm that has ended, or one that says more."""
    known = alarm.finding
    if known.partner != finding.partner or (finding.subject and finding.subject not in alarm.subjects):
        return False
    until_ms = alarm.checked_until_ms or alarm.seen_ms
    if finding.kind in FRAUD_KINDS and known.kind == UNUSUAL_SPENDING and known.signs:
        return until_ms >= finding.since_ms
    return alarm.has_ended and _key_of(known) == _key_of(finding) and 0 < finding.known_from_ms <= until_ms


def _raise(group: Sequence[AlarmFinding], now_ms: int) -> Alarm:
    return Alarm(
        id=sha256(msgspec.json.encode([_key_of(group[0]), now_ms])).hexdigest()[:16],
        finding=group[0],
        subjects=frozenset(finding.subject for finding in group if finding.subject),
        raised_ms=now_ms,
        seen_ms=now_ms,
        sent_ms=now_ms,
        sent_units=group[0].stake.units,
        checked_until_ms=max(finding.as_of_ms or now_ms for finding in group),
    )


def _continue(alarm: Alarm, group: Sequence[AlarmFinding], now_ms: int) -> Alarm:
    """Update an alarm. It is sent again if it has spread, or if spending has grown tenfold."""
    worst = group[0]
    is_spending = alarm.finding.kind == UNUSUAL_SPENDING
    unreported = [finding for finding in group if finding.subject and finding.subject not in alarm.subjects]
    # A fraud must not wait behind an earlier alarm, but a failing supplier must not send one for each destination.
    # Late calls are checked only once, so they cannot wait either.
    is_urgent = is_spending or any(finding.as_of_ms for finding in unreported)
    has_spread = unreported and (is_urgent or now_ms - alarm.sent_ms >= REPEAT_PAUSE_MS)
    has_grown = is_spending and worst.stake.units >= ESCALATION_FACTOR * alarm.sent_units
    until_ms = max(alarm.checked_until_ms, *(finding.as_of_ms or now_ms for finding in group))
    if has_spread or has_grown:
        again = replace(_raise(group, now_ms), checked_until_ms=until_ms)
        news = worst if has_grown else unreported[0]
        subjects = alarm.subjects | again.subjects
        return replace(again, id=alarm.id, raised_ms=alarm.raised_ms, finding=news, subjects=subjects)
    is_shown = worst.kind in CREDIT_KINDS or worst.stake.units > alarm.finding.stake.units
    return replace(alarm, seen_ms=now_ms, checked_until_ms=until_ms, finding=worst if is_shown else alarm.finding)

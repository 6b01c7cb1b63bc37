"""Fills the table ``change``: how corrections and time shifts have changed a record, from one step until another."""

# ruff: noqa: S608 - the SQL is made of constants

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.audit.accounts import NOW, Account
from ledgerd.carrier.audit.record_rows import INCOMING, OUTGOING
from ledgerd.carrier.audit.steps import CorrectionKind
from ledgerd.carrier.audit.workspace import Workspace

TALK_MS_MAX: Final = 7 * DAY_MS
CORRECTION_DAYS_MAX: Final = 35
_State = tuple[int | None, str | None]


class _Amendment(msgspec.Struct, gc=False):
    """A record's duration and direction after a step; None for each that is as it was recorded."""

    partner: str
    place: str
    step: int
    height: int
    first_day: int
    last_day: int
    talk_ms: int | None
    direction: str | None


class _Shift(msgspec.Struct, gc=False):
    partner: str
    step: int
    height: int
    from_ms: int
    until_ms: int
    shift_ms: int
    last_height: int
    first_ms: int
    """A record that would precede the account keeps its time."""
    only_place: str | None


_EVENTS: Final = f"""CREATE TABLE event AS
WITH covered AS (
    SELECT record.key, record.start_ms, record.height AS record_height, shift.*
        FROM record JOIN shift ON only_place IS NULL AND shift.partner = record.partner
            AND record.start_ms >= from_ms AND record.start_ms < until_ms
    UNION ALL
    SELECT record.key, record.start_ms, record.height, shift.*
        FROM record JOIN shift ON record.key = key_of(shift.partner, only_place)
        WHERE record.start_ms >= from_ms AND record.start_ms < until_ms
), unsorted AS (
    SELECT key, step, {{'ms': if(start_ms + shift_ms < first_ms, 0, shift_ms), 'height': height}} AS shifted
        FROM covered WHERE record_height <= last_height
    UNION ALL BY NAME
    SELECT key, step,
            {{'talk_ms': amendment.talk_ms, 'direction': amendment.direction, 'height': amendment.height}} AS amended
        FROM amendment JOIN record USING (key) WHERE start_ms // {DAY_MS} BETWEEN first_day AND last_day
)
FROM unsorted ORDER BY key"""
_CHANGES: Final = f"""
WITH state AS (
    SELECT key, step AS from_step, lead(step, 1, {NOW}) OVER steps AS until_step,
        last_value(shifted IGNORE NULLS) OVER steps AS shifted, last_value(amended IGNORE NULLS) OVER steps AS amended
    FROM (SELECT key, step, any_value(shifted) AS shifted, any_value(amended) AS amended
        FROM event WHERE {{part}} GROUP BY ALL)
    WINDOW steps AS (PARTITION BY key ORDER BY step)
)
SELECT key, from_step, until_step, shifted.ms AS shift_ms, shifted.height AS shift_height,
    amended.talk_ms AS talk_ms, amended.direction AS direction, amended.height AS correction_height FROM state"""


def load_changes(work: Workspace, accounts: Sequence[Account]) -> None:
    """Create the table. ``record`` must be complete."""
    work.load("amendment", _Amendment, (row for account in accounts for row in _amendments(account)))
    work.load("shift", _Shift, (row for account in accounts for row in _shifts(account)))
    work.db.execute(_EVENTS)
    # One time shift can change every call of a month.
    for part in work.parts("event"):
        work.fill("change", _CHANGES.format(part=part))
    work.db.execute("DROP TABLE event")


def amend(before: _State, kind: CorrectionKind, value: int) -> _State:
    """Return a record's duration and direction after a correction. A direction outlasts other corrections."""
    talk_ms, direction = before
    if kind is CorrectionKind.REDIRECT:
        return talk_ms, OUTGOING if value else INCOMING
    return {CorrectionKind.CORRECT: min(value, TALK_MS_MAX), CorrectionKind.WITHDRAW: 0}.get(kind), direction


def _amendments(account: Account) -> Iterator[_Amendment]:
    """Yield the state of each corrected record after each step."""
    latest = dict[str, _Amendment]()
    for number, step in account.numbered():
        changed = dict[str, _Amendment]()
        for correction in (recorded.correction for recorded in step.corrections):
            days = (correction.first_day, correction.last_day)
            kind = correction.kind
            for record in correction.records if 0 <= days[1] - days[0] < CORRECTION_DAYS_MAX else ():
                before = latest.get(record.place)
                talk_ms, direction = amend(
                    (before.talk_ms, before.direction) if before else (None, None), kind, record.value
                )
                latest[record.place] = changed[record.place] = _Amendment(
                    account.partner, record.place, number, step.height, *days, talk_ms=talk_ms, direction=direction
                )
        yield from changed.values()


def _shifts(account: Account) -> Iterator[_Shift]:
    for number, step in account.numbered():
        if (recorded := step.shift) is None:
            continue
        places: Sequence[str | None] = [None] if recorded.places is None else recorded.places
        for place in places:
            yield _Shift(
                partner=account.partner,
                step=number,
                height=step.height,
                from_ms=recorded.shift.from_ms,
                until_ms=recorded.shift.until_ms,
                shift_ms=recorded.shift.minutes * MINUTE_MS,
                last_height=recorded.last_height,
                first_ms=account.first_ms(),
                only_place=place,
            )

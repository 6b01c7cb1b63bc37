"""Reads the corrections and time shifts that two carriers have sent each other.

Source: docs/spec/protocol.md, "Accounts".
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.audit.corrections import CORRECTION_DAYS_MAX, amend
from ledgerd.carrier.audit.figures import Change, describe_correction, describe_shift
from ledgerd.carrier.audit.shared.letters import Letter, Mail
from ledgerd.carrier.audit.steps import CORRECTION_TAG, SHIFT_TAG, Correction, TimeShift
from ledgerd.carrier.audit.units import Days, format_time

_CONFIRMATION_TAG: Final = 10
CONFIRMATION_MS: Final = 7 * DAY_MS
SHIFT_SPAN_MS_MAX: Final = 33 * DAY_MS


class Amendment(msgspec.Struct, gc=False):
    """A record's present duration and direction; None for each that is as it was recorded."""

    partner: str
    place: str
    is_ours: bool
    height: int
    first_day: int
    last_day: int
    talk_ms: int | None
    direction: str | None


class Shift(msgspec.Struct, gc=False):
    """A confirmed shift of one carrier's records up to the block ``last_height``."""

    partner: str
    is_ours: bool
    tx_id: str
    from_ms: int
    until_ms: int
    shift_ms: int
    last_height: int
    confirmed_height: int


def read_corrections(mail: Mail, partner: str) -> Iterator[tuple[Letter, Correction]]:
    """Yield the valid corrections of both carriers, the earliest first."""
    for letter, part in mail.account_parts(partner, CORRECTION_TAG):
        correction = msgspec.convert(part, Correction)
        if 0 <= correction.last_day - correction.first_day < CORRECTION_DAYS_MAX:
            yield letter, correction


def read_amendments(mail: Mail, partner: str) -> Iterator[Amendment]:
    """Yield the present state of each corrected record."""
    latest = dict[tuple[str, bool], Amendment]()
    for letter, correction in read_corrections(mail, partner):
        for record in correction.records:
            before = latest.get(name := (record.place, letter.sender != partner))
            state = amend((before.talk_ms, before.direction) if before else (None, None), correction.kind, record.value)
            latest[name] = Amendment(partner, *name, letter.height, correction.first_day, correction.last_day, *state)
    return iter(latest.values())


def read_shifts(mail: Mail, partner: str) -> Iterator[Shift]:
    """Yield the shifts that their addressee has confirmed in time."""
    confirmations = list(mail.account_parts(partner, _CONFIRMATION_TAG))
    for letter, part in mail.account_parts(partner, SHIFT_TAG):
        shift = msgspec.convert(part, TimeShift)
        heights = [
            answer.height
            for answer, (_, shift_id, *_) in confirmations
            if shift_id.hex() == letter.tx_id
            and answer.sender != letter.sender
            and 0 <= answer.time_ms - letter.time_ms <= CONFIRMATION_MS
        ]
        if heights and 0 < shift.until_ms - shift.from_ms <= SHIFT_SPAN_MS_MAX:
            yield Shift(
                partner=partner,
                is_ours=letter.sender != partner,
                tx_id=letter.tx_id,
                from_ms=shift.from_ms,
                until_ms=shift.until_ms,
                shift_ms=shift.minutes * MINUTE_MS,
                last_height=letter.height,
                confirmed_height=heights[0],
            )


def list_changes(mail: Mail, partner: str, period: Days) -> Iterator[Change]:
    """Yield the corrections and shifts that affect some days, for the report."""
    for letter, part in mail.account_parts(partner, CORRECTION_TAG, SHIFT_TAG):
        change = msgspec.convert(part, Correction) if part[0] == CORRECTION_TAG else msgspec.convert(part, TimeShift)
        what = describe_shift(change, period) if isinstance(change, TimeShift) else describe_correction(change, period)
        if what:
            yield Change(format_time(letter.time_ms), f"{change.actor} at {letter.sender}", partner, what)

"""Moves records to their right times after a carrier has corrected a wrong clock or time zone.

Records are shifted before anything else is done with them, so the database has only the corrected times. Their hashes
of called number and minute remain those of the recorded time.

Source: docs/settle/balances.md, "Shift your times".
"""

from collections.abc import Sequence
from dataclasses import dataclass

from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.terms.partner_terms import AppliedShift, PartnerTerms


@dataclass(init=False)
class ShiftedTimes:
    """The shifts that apply to the records of calls with all partners."""

    _shifts: dict[str, Sequence[AppliedShift]]
    _starts: dict[str, list[tuple[int, int]]]
    """The number and start of each agreement, by partner."""

    def __init__(self, terms: Sequence[PartnerTerms] = ()) -> None:
        self._shifts = {one.partner: one.shifts for one in terms if one.shifts}
        self._starts = {
            partner: sorted((one.agreement, one.start_ms) for one in terms if one.partner == partner)
            for partner in self._shifts
        }

    def apply(self, records: Sequence[RecordToMatch]) -> Sequence[RecordToMatch]:
        """Return records with their corrected times."""
        return [self._shifted(record) for record in records] if self._shifts else records

    def _shifted(self, record: RecordToMatch) -> RecordToMatch:
        shifts = reversed(self._shifts.get(record.partner, ()))
        shift = next((each for each in shifts if _covers(each, record)), None)
        if shift is None:
            return record
        shifted_ms = record.start_ms + shift.shift_ms
        begun = [number for number, start_ms in self._starts[record.partner] if start_ms <= shifted_ms]
        # A record that would leave all agreements keeps its time, so that it does not vanish from the account.
        shift_ms, agreement = (shift.shift_ms, begun[-1]) if begun else (0, record.agreement)
        return record._replace(
            start_ms=record.start_ms + shift_ms,
            answer_ms=record.answer_ms and record.answer_ms + shift_ms,
            agreement=agreement,
            height=shift.confirmed_height,
            shift_ms=shift_ms,
        )

    def partner_times(self, record: RecordToMatch, tolerance_ms: int) -> list[int]:
        """Return the times that the partner may have recorded for one of our calls, the unshifted one first."""
        times = [
            record.start_ms - shift.shift_ms
            for shift in self._shifts.get(record.partner, ())
            if not shift.is_ours
            and shift.from_ms - tolerance_ms <= record.start_ms - shift.shift_ms < shift.until_ms + tolerance_ms
        ]
        return list(dict.fromkeys([record.start_ms, *times]))

    def affects(self, partner: str) -> bool:
        """Return whether any calls with a partner are shifted."""
        return partner in self._shifts


def _covers(shift: AppliedShift, record: RecordToMatch) -> bool:
    is_known = record.is_ours == shift.is_ours and record.height <= shift.height
    is_named = shift.places is None or record.place in shift.places
    return is_known and is_named and shift.from_ms <= record.start_ms < shift.until_ms

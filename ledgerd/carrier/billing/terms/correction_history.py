"""Reads what the corrections of an account change. Of several corrections of a record, the last applies.

Source: docs/settle/balances.md, "Correct your records".
"""

from collections.abc import Iterable, Sequence
from typing import Final, Literal, NamedTuple

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS, Correction, CorrectionKind, TimeShift
from ledgerd.carrier.billing.formats.comments import comment_text
from ledgerd.carrier.billing.postings.views import CorrectionView, ShiftView
from ledgerd.carrier.billing.terms.partner_terms import Amendment, Assignment, TermsChange
from ledgerd.rating.periods import Days, format_day, format_time_offset

TALK_MS_MAX: Final = 7 * DAY_MS
"""Longest duration to which a call can be corrected."""
CORRECTION_DAYS_MAX: Final = 35
"""The longest period, and some days for clocks and time zones."""
_KIND_NAMES: Final[dict[CorrectionKind, Literal["withdraw", "correct", "reassign", "redirect"]]] = {
    CorrectionKind.WITHDRAW: "withdraw",
    CorrectionKind.CORRECT: "correct",
    CorrectionKind.REASSIGN: "reassign",
    CorrectionKind.REDIRECT: "redirect",
}
DIRECTIONS: Final = ("incoming", "outgoing")
"""For the sender of a correction, by its value."""


class MadeCorrection(NamedTuple):
    """A correction, with who made it and when."""

    id: bytes
    member: str
    height: int
    time_ms: int
    correction: Correction

    @property
    def days(self) -> range:
        """The days in UTC that it names."""
        return range(self.correction.first_day, self.correction.last_day + 1)


class MadeShift(NamedTuple):
    """A shift of times, with who made it and when."""

    id: bytes
    member: str
    height: int
    time_ms: int
    shift: TimeShift
    state: Literal["applied", "waiting", "expired"]
    applied_height: int | None
    """The block from which it counts; None unless it applies."""
    places: Sequence[str] | None = None
    """If set, it shifts only these records."""

    @property
    def days(self) -> Days:
        """The days in UTC on which its calls were recorded to begin."""
        return self.shift.from_ms // DAY_MS, (self.shift.until_ms - 1) // DAY_MS


class CorrectionHistory:
    """The corrections of one account."""

    def __init__(
        self, own: str, partner: str, corrections: Iterable[MadeCorrection], shifts: Iterable[MadeShift]
    ) -> None:
        """Both are given with the earliest first."""
        self._own = own
        self._partner = partner
        self._shifts = list(shifts)
        # The limit keeps a partner from making us read all calls again.
        self._valid = [made for made in corrections if 0 < len(made.days) <= CORRECTION_DAYS_MAX]

    @property
    def margin_days(self) -> int:
        """By how many days a shift may have moved a call from its record."""
        return SHIFT_DAYS if any(made.state == "applied" for made in self._shifts) else 0

    def shift_since(self, recorded_ms: int, setup_ms: int) -> int | None:
        """Return the shift in ms that we would have given a call if this account had had it since ``recorded_ms``."""
        for made in reversed(self._shifts):
            is_general = made.member == self._own and made.state != "expired" and made.places is None
            if is_general and recorded_ms <= made.time_ms and made.shift.from_ms <= setup_ms < made.shift.until_ms:
                return made.shift.minutes * MINUTE_MS
        return None

    def shifted_places(self) -> set[str]:
        """Return the records that were given a shift of their own."""
        return {place for made in self._shifts for place in made.places or ()}

    def amendments(self) -> dict[tuple[bool, str], Amendment]:
        """Return the last correction of each record, by whether the record is ours, and its place."""
        amendments: dict[tuple[bool, str], Amendment] = {}
        for made in self._valid:
            kind = made.correction.kind
            for record in made.correction.records:
                name = made.member == self._own, record.record_place
                before = amendments.get(name, Amendment(range(0), 0, None))
                talk_ms = {
                    CorrectionKind.WITHDRAW: 0,
                    CorrectionKind.CORRECT: min(record.value, TALK_MS_MAX),
                    CorrectionKind.REASSIGN: None,
                    CorrectionKind.REDIRECT: before.talk_ms,
                }[kind]
                direction = DIRECTIONS[bool(record.value)] if kind is CorrectionKind.REDIRECT else before.direction
                moved_ms = {CorrectionKind.WITHDRAW: record.value, CorrectionKind.REDIRECT: before.moved_talk_ms}
                amendments[name] = Amendment(
                    made.days, made.height, talk_ms, direction, moved_talk_ms=moved_ms.get(kind, 0)
                )
        return amendments

    def corrected_durations(self) -> dict[str, int]:
        """Return by place the last duration that each of our records was given, even if it was withdrawn since."""
        return {
            record.record_place: record.value
            for made in self._valid
            if made.member == self._own and made.correction.kind is CorrectionKind.CORRECT
            for record in made.correction.records
        }

    def add_assignments(self, reassigned: dict[str, dict[int, list[Assignment]]]) -> None:
        """Add the records that were reassigned to this account, by transaction ID and index."""
        for made in self._valid:
            for record in made.correction.records if made.correction.kind is CorrectionKind.REASSIGN else ():
                assignment = made.member, self._partner, made.days, record.value
                reassigned.setdefault(record.tx_id.hex(), {}).setdefault(record.index, []).append(assignment)

    def changes(self) -> list[TermsChange]:
        """Return the days whose calls each correction and each applied shift changes."""
        changes = [self._change(made.id, (made.days[0], made.days[-1]), made.height) for made in self._valid]
        applied = ((made, made.applied_height) for made in self._shifts)
        return changes + [self._change(made.id, made.days, height) for made, height in applied if height is not None]

    def _change(self, correction_id: bytes, days: Days, height: int) -> TermsChange:
        first_day = max(days[0] - self.margin_days, 0)
        last_day = days[1] + self.margin_days
        return TermsChange(correction_id.hex(), first_day, last_day, height, is_rate=False)

    def describe(self) -> list[CorrectionView]:
        """Return the corrections and shifts as users see them, the earliest first."""
        views = [
            CorrectionView(
                id=made.id.hex(),
                partner=self._partner,
                made_by=made.member,
                kind=_KIND_NAMES[made.correction.kind],
                first_day=format_day(made.correction.first_day),
                last_day=format_day(made.correction.last_day),
                reason=comment_text(made.correction.reason),
                actor=made.correction.actor,
                height=made.height,
                records=[record.record_place for record in made.correction.records],
                time_ms=made.time_ms,
            )
            for made in self._valid
        ]
        views += (_describe_shift(self._partner, made) for made in self._shifts)
        return sorted(views, key=lambda view: view.height)


def _describe_shift(partner: str, made: MadeShift) -> CorrectionView:
    shift = made.shift
    first_day, last_day = map(format_day, made.days)
    size = format_time_offset(abs(shift.minutes) * MINUTE_MS)
    text = f"Times moved {size} {'earlier' if shift.minutes < 0 else 'later'}" if shift.minutes else "Times restored"
    return CorrectionView(
        id=made.id.hex(),
        partner=partner,
        made_by=made.member,
        kind="shift",
        first_day=first_day,
        last_day=last_day,
        reason=comment_text(shift.reason),
        actor=shift.actor,
        height=made.height,
        records=list(made.places or ()),
        time_ms=made.time_ms,
        shift=ShiftView(shift.from_ms, shift.until_ms, shift.minutes, made.state, text),
    )

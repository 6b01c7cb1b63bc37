"""The rule that decides whether two CDRs describe the same call. No I/O.

A source is one export, all files in one built-in format, or all that platforms send. It describes each call once, so
within it only a Call-ID makes two CDRs the same call. Between sources, times and numbers do too.

Source: docs/spec/matching.md, "Duplicates".
"""

from datetime import UTC, datetime
from enum import Enum, auto
from typing import Final, NamedTuple

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.carrier.mediation.routed_calls.fingerprint import PLATFORM, UNDONE, Fingerprint

START_TOLERANCE_MS: Final = 2_000
"""By how much two clocks may disagree, including the rounding to whole seconds."""
PROXY_DURATION_TOLERANCE_MS: Final = 500
EXPORT_DURATION_TOLERANCE_MS: Final = 1_000
"""An export has whole seconds, rounded either way."""
NEAR_MS: Final = 3 * MINUTE_MS
"""Longer than a call rings. One source may have only the setup time, and another only the answer time."""
ZONE_STEP_MS: Final = HOUR_MS // 2
ZONE_SHIFTS_MS: Final = tuple(steps * ZONE_STEP_MS for steps in range(-28, 29) if steps)
"""By how much an export is off if it was read in the wrong time zone."""
ZONE_MARGIN_MS: Final = 32_000
"""How far from the shifted time a call in another time zone is looked for."""
SHIFT_MS_MAX: Final = 26 * HOUR_MS
"""The difference between the first and the last time zone."""
LONG_CALL_MS: Final = NEAR_MS
"""A longer call is also compared with CDRs that have its Call-ID and begin while it lasts, such as its last part."""
INCREMENTS_MS: Final = (6_000, 30_000, MINUTE_MS)
DOUBT: Final = "possible duplicate"
"""Begins the reason why a doubtful CDR is a dead letter."""
IDENTICAL_ROWS: Final = f"{DOUBT} of an identical row in the same file"
"""The cause of the rows that are held because they repeat every cell of another, and have no Call-ID."""
DOUBT_DETAILS: Final = ". This one "
"""Begins the part of that reason which differs for each call."""


class Sameness(Enum):
    """Whether two CDRs describe the same call. The value of a doubt says what disagrees."""

    SAME = "same"
    DIFFERENT = "different"
    OTHER_CALL_ID = "another Call-ID"
    OTHER_DURATION = "another duration"
    OTHER_TIME = "another start time"
    OTHER_PARTNER = "another partner"
    OTHER_NUMBER = "another number"
    NO_LRN = "no LRN"
    OTHER_LRN = "another LRN"
    OTHER_CLOCK = "another clock or time zone"
    MISSING_NUMBER = "too few numbers to compare"
    IDENTICAL_ROW = "an identical row of the same file"

    @property
    def is_doubt(self) -> bool:
        """Whether a person has to decide."""
        return self not in {Sameness.SAME, Sameness.DIFFERENT}


class Doubt(NamedTuple):
    """A CDR that may describe a recorded call."""

    verdict: Sameness
    new: Fingerprint
    earlier: Fingerprint

    def reason(self) -> str:
        """Return why the CDR is not recorded."""
        if self.verdict is Sameness.IDENTICAL_ROW:
            return f"{IDENTICAL_ROWS}{DOUBT_DETAILS}{_describe(self.new)}."
        times = f"{DOUBT_DETAILS}{_describe(self.new)}, and the recorded call {_describe(self.earlier)}."
        return f"{DOUBT} of a call that was recorded with {self.verdict.value}{times}"


def _describe(cdr: Fingerprint) -> str:
    start = f"began {datetime.fromtimestamp(cdr.setup_ms // 1000, UTC):%F %T} UTC"
    return f"{start} and lasted {cdr.talk_ms / 1000:g} s" if cdr.is_answered else f"{start} and was not answered"


class Side(Enum):
    """How the partners of two CDRs compare, at the customer's or at the supplier's side."""

    UNKNOWN = auto()
    """Neither CDR has a partner there."""
    IN_ONE = auto()
    """Only one of them has."""
    SAME = auto()
    """The same partner, or the same trunk, which has moved to another partner meanwhile."""
    OTHER = auto()
    CHANGED = auto()
    """Another partner, but the earlier call's trunk has been edited or removed since."""


class Sides(NamedTuple):
    """How the partners of two CDRs compare."""

    customer: Side
    supplier: Side

    @property
    def disagree(self) -> bool:
        """Whether the partners differ at either side."""
        return Side.OTHER in self or Side.CHANGED in self

    @property
    def agree(self) -> bool:
        """Whether the CDRs share a partner, and differ in none."""
        return Side.SAME in self and not self.disagree


def compare(new: Fingerprint, earlier: Fingerprint, sides: Sides, *, share_call_ids: bool = False) -> Sameness:
    """Return whether two CDRs describe the same call.

    Args:
        new: with its numbers hashed for the slot of ``earlier``.
        earlier: a CDR that was passed on before.
        sides: their partners.
        share_call_ids: their sources are known to give a call the same Call-ID.
    """
    if earlier.source == UNDONE:
        return Sameness.DIFFERENT
    if new.is_identical(earlier):
        return Sameness.SAME
    if new.source == earlier.source:
        return _compare_within_source(new, earlier, sides)
    is_second_pass = sides == (Side.OTHER, Side.OTHER)
    if is_second_pass or not (sides.agree or sides.disagree) or not _have_same_result(new, earlier):
        return Sameness.DIFFERENT
    if new.call_id == earlier.call_id:
        verdict = _compare_by_call_id(new, earlier, sides)
    else:
        verdict = _compare_without_call_id(new, earlier, sides, share_call_ids=share_call_ids)
    return _compare_lrns(new, earlier) if verdict is Sameness.SAME else verdict


def is_copy(new: Fingerprint, earlier: Fingerprint) -> bool:
    """Return whether two CDRs have the same Call-ID, numbers and outcome, and nearly the same times."""
    if not new.has_outcome_of(earlier) or abs(new.setup_ms - earlier.setup_ms) > START_TOLERANCE_MS:
        return False
    if not (new.is_answered and earlier.is_answered):
        # Attempts can follow each other within milliseconds.
        return (new.talk_ms, new.identity) == (earlier.talk_ms, earlier.identity)
    return abs(new.talk_ms - earlier.talk_ms) <= PROXY_DURATION_TOLERANCE_MS


def is_other_branch(new: Fingerprint, earlier: Fingerprint, sides: Sides) -> bool:
    """Return whether a platform's CDR is a further answered dialogue of an earlier one's call, as after forking.

    The partners that both have are billed for the first only. With the same record key, the chain decides instead.
    """
    is_same_call = new.call_id == earlier.call_id and _is_from_one_platform(new, earlier, sides)
    return is_same_call and not new.has_record_key_of(earlier) and _are_answered_together(new, earlier)


def needs_generation(new: Fingerprint, earlier: Fingerprint, sides: Sides, *, is_own_account: bool) -> bool:
    """Return whether the records of two different calls with one Call-ID would be taken for duplicates."""
    if new.identity == earlier.identity and (new.has_record_key_of(earlier) or new.source != earlier.source):
        # A platform's second CDR may correct the first.
        return not _is_from_one_platform(new, earlier, sides)
    if is_own_account:
        # Legs that are rebuilt from the chain are compared by this rule, so a new leg must be too.
        return _begin_answered_together(new, earlier)
    return _are_answered_together(new, earlier) and not _is_from_one_platform(new, earlier, sides)


def distance(new: Fingerprint, earlier: Fingerprint) -> tuple[int, ...]:
    """Return a value that is lowest for the most similar of several CDRs."""
    return (
        not new.is_identical(earlier),
        new.call_id != earlier.call_id,
        new.is_attempt != earlier.is_attempt,
        new.called != earlier.called,
        abs(new.setup_ms - earlier.setup_ms) + abs(new.talk_ms - earlier.talk_ms),
    )


def _compare_lrns(new: Fingerprint, earlier: Fingerprint) -> Sameness:
    """Return a doubt if a copy shows that its recorded call may be rated by the wrong number."""
    if new.is_ported and not earlier.is_ported:
        return Sameness.NO_LRN
    return Sameness.OTHER_LRN if _differ(new.lrn, earlier.lrn) else Sameness.SAME


def _compare_within_source(new: Fingerprint, earlier: Fingerprint, sides: Sides) -> Sameness:
    if new.call_id != earlier.call_id:
        return Sameness.DIFFERENT
    # The hash of the outcome covers the numbers too, but only one byte of it is stored.
    has_other_number = new.is_answered and (_differ(new.called, earlier.called) or _differ(new.caller, earlier.caller))
    if sides.agree and is_copy(new, earlier) and not has_other_number:
        return Sameness.SAME
    if not new.is_export:
        return Sameness.OTHER_NUMBER if _may_be_translated(new, earlier, sides) else Sameness.DIFFERENT
    if not _are_answered_together(new, earlier):
        return Sameness.DIFFERENT
    if sides.agree:
        return Sameness.SAME if are_equally_long(new, earlier) else Sameness.OTHER_DURATION
    return Sameness.OTHER_PARTNER if sides.customer is Side.SAME else Sameness.DIFFERENT


def _compare_by_call_id(new: Fingerprint, earlier: Fingerprint, sides: Sides) -> Sameness:
    gap_ms = apart_ms(new, earlier)
    is_at_same_time = gap_ms <= NEAR_MS or any(abs(gap_ms - shift_ms) <= NEAR_MS for shift_ms in ZONE_SHIFTS_MS)
    if not earlier.is_answered:
        return Sameness.SAME if sides.agree and is_at_same_time else Sameness.DIFFERENT
    if _differ(new.called, earlier.called):
        # Either the number was translated, or the call was forwarded later.
        is_translated = are_simultaneous(new, earlier) or (is_at_same_time and are_equally_long(new, earlier))
        return Sameness.OTHER_NUMBER if is_translated else Sameness.DIFFERENT
    if is_at_same_time and are_equally_long(new, earlier):
        if not sides.agree:
            return Sameness.OTHER_PARTNER
        # The call is the same, but only a person can tell which source has wrong times for its other calls.
        return Sameness.SAME if gap_ms <= NEAR_MS else Sameness.OTHER_CLOCK
    return Sameness.OTHER_DURATION if sides.agree and (is_at_same_time or overlap(new, earlier)) else Sameness.DIFFERENT


def _compare_without_call_id(new: Fingerprint, earlier: Fingerprint, sides: Sides, *, share_call_ids: bool) -> Sameness:
    # A platform may write a CDR for each side, each with its own Call-ID.
    have_same_form = bool(new.call_id_form) and new.call_id_form == earlier.call_id_form
    are_ids_comparable = have_same_form and Side.IN_ONE not in sides
    are_ids_reliable = are_ids_comparable and (share_call_ids or new.layout == earlier.layout)
    compare_numbers = _compare_answered if earlier.is_answered else _compare_unanswered
    verdict = compare_numbers(new, earlier, sides)
    if not are_ids_reliable:
        return Sameness.OTHER_CALL_ID if verdict is Sameness.SAME and are_ids_comparable else verdict
    # Even so, one source may have the Call-ID of the other side for some calls.
    is_twin = verdict is Sameness.SAME and earlier.is_answered and _agree(new.caller, earlier.caller)
    return Sameness.OTHER_CALL_ID if is_twin else Sameness.DIFFERENT


def _compare_unanswered(new: Fingerprint, earlier: Fingerprint, sides: Sides) -> Sameness:
    if not (sides.agree and _agree(new.called, earlier.called)) or _differ(new.caller, earlier.caller):
        return Sameness.DIFFERENT
    # The only time of a row may be the setup in one kind of export, and the end in another.
    have_one_time = new.layout != earlier.layout and not (new.ring_s or earlier.ring_s)
    is_same = are_simultaneous(new, earlier) or (have_one_time and apart_ms(new, earlier) <= NEAR_MS)
    # After a failover, a platform has the setup of the call, and an export that of the last attempt.
    is_last_attempt = _agree(new.caller, earlier.caller) and (_is_within(new, earlier) or _is_within(earlier, new))
    return Sameness.SAME if is_same or is_last_attempt else Sameness.DIFFERENT


def _is_within(row: Fingerprint, call: Fingerprint) -> bool:
    """Return whether the only time of an unanswered row is one at which an unanswered call was still ringing."""
    is_comparable = not (row.ring_s or row.is_attempt or call.is_attempt or call.is_answered)
    return is_comparable and call.setup_ms <= row.setup_ms < call.answer_ms


def _compare_answered(new: Fingerprint, earlier: Fingerprint, sides: Sides) -> Sameness:
    has_same_called = _agree(new.called, earlier.called)
    has_same_caller = _agree(new.caller, earlier.caller)
    has_same_numbers = has_same_called and not _differ(new.caller, earlier.caller)
    has_same_start = are_simultaneous(new, earlier)
    has_same_duration = are_equally_long(new, earlier)
    if has_same_numbers and has_same_start and has_same_duration:
        return Sameness.SAME if sides.agree else Sameness.OTHER_PARTNER
    # A call that begins after another has ended is a redial, however similar they are.
    if not (sides.agree and overlap(new, earlier)):
        return Sameness.DIFFERENT
    if has_same_numbers and has_same_start:
        return Sameness.OTHER_DURATION
    if apart_ms(new, earlier) > NEAR_MS:
        return Sameness.DIFFERENT
    if new.layout == earlier.layout:
        # Such files write numbers and durations alike.
        has_other_clock = has_same_called and has_same_caller and has_same_duration
        return Sameness.OTHER_TIME if has_other_clock else Sameness.DIFFERENT
    if not has_same_numbers:
        is_translated = (has_same_called or has_same_caller) and has_same_start and has_same_duration
        return Sameness.OTHER_NUMBER if is_translated else Sameness.DIFFERENT
    may_be_rounded = has_same_caller and abs(new.talk_ms - earlier.talk_ms) <= MINUTE_MS
    return Sameness.OTHER_TIME if has_same_duration or may_be_rounded else Sameness.DIFFERENT


def _have_same_result(new: Fingerprint, earlier: Fingerprint) -> bool:
    if new.is_answered != earlier.is_answered:
        # An export may show a call of less than a second as unanswered.
        return new.source != PLATFORM and earlier.is_answered and earlier.talk_ms < EXPORT_DURATION_TOLERANCE_MS
    if new.is_attempt == earlier.is_attempt or not (new.ring_s and earlier.ring_s):
        return True
    # Not every export shows that another attempt followed.
    return abs(new.ring_s - earlier.ring_s) * 1000 <= START_TOLERANCE_MS


def _is_from_one_platform(new: Fingerprint, earlier: Fingerprint, sides: Sides) -> bool:
    """Return whether two CDRs with one Call-ID are from a source other than an export, and are no second pass."""
    return new.source == earlier.source and not new.is_export and sides.customer is not Side.OTHER


def _may_be_translated(new: Fingerprint, earlier: Fingerprint, sides: Sides) -> bool:
    """Return whether two dialogues with one Call-ID differ only in the called number, and go to one supplier."""
    is_alike = sides.agree and sides.supplier is Side.SAME and are_equally_long(new, earlier)
    is_other_dialogue = not new.has_record_key_of(earlier) and _differ(new.called, earlier.called)
    return is_alike and is_other_dialogue and _begin_answered_together(new, earlier)


def _begin_answered_together(new: Fingerprint, earlier: Fingerprint) -> bool:
    return new.is_answered and earlier.is_answered and abs(new.setup_ms - earlier.setup_ms) <= START_TOLERANCE_MS


def _are_answered_together(new: Fingerprint, earlier: Fingerprint) -> bool:
    return _begin_answered_together(new, earlier) and not _differ(new.called, earlier.called)


def overlap(new: Fingerprint, earlier: Fingerprint) -> bool:
    """Return whether two calls began together, or one began before the other ended by more than rounding explains."""
    first_end_ms = min(cdr.answer_ms + cdr.talk_ms for cdr in (new, earlier))
    last_setup_ms = max(new.setup_ms, earlier.setup_ms)
    return apart_ms(new, earlier) <= START_TOLERANCE_MS or last_setup_ms + START_TOLERANCE_MS < first_end_ms


def are_simultaneous(new: Fingerprint, earlier: Fingerprint) -> bool:
    """Return whether two calls began together, as far as their CDRs show."""
    rounding_ms = MINUTE_MS if new.has_whole_minutes or earlier.has_whole_minutes else 0
    return apart_ms(new, earlier) <= START_TOLERANCE_MS + rounding_ms


def are_equally_long(new: Fingerprint, earlier: Fingerprint) -> bool:
    """Return whether two durations differ only by their rounding."""
    return abs(new.talk_ms - earlier.talk_ms) <= EXPORT_DURATION_TOLERANCE_MS


def may_be_same_duration(new: Fingerprint, earlier: Fingerprint) -> bool:
    """Return whether two durations are equal, or the longer one is the other in billed increments or with ringing."""
    shorter, longer = sorted((new, earlier), key=lambda cdr: cdr.talk_ms)
    excess_ms = longer.talk_ms - shorter.talk_ms
    is_billed = any(longer.talk_ms % step_ms == 0 and excess_ms <= step_ms for step_ms in INCREMENTS_MS)
    has_ringing = abs(excess_ms - 1000 * shorter.ring_s) <= START_TOLERANCE_MS
    return are_equally_long(new, earlier) or is_billed or has_ringing


def apart_ms(new: Fingerprint, earlier: Fingerprint) -> int:
    """Return the time between the setups or between the answers, because an export with one time may mean either."""
    setups_ms = new.setup_ms - earlier.setup_ms
    answers_ms = setups_ms + 1000 * (new.ring_s - earlier.ring_s)
    return min(abs(setups_ms), abs(answers_ms))


def _agree(number: int, other: int) -> bool:
    return number != 0 and number == other


def _differ(number: int, other: int) -> bool:
    return bool(number and other) and number != other

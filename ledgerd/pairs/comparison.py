"""Compares two members' records of the calls in a stretch of time.

Invariants:

- Both members get the same result. Nothing here depends on which of them compares, or on its vault.
- A call is at only one member only if nothing honest explains that. Every doubt makes it "not compared", with its
  reason, because a record proves a claim and not a call.

Source: docs/operate/pairs.md, "Outcomes".
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.pairs.call_pairs import SECOND_MS, CallPair, measure_closeness, pair_calls
from ledgerd.pairs.call_records import UNDER_AGREEMENT, MarkedCall, MemberRecord, PairKeys, find_marked_calls
from ledgerd.pairs.look_alikes import LookAlikes
from ledgerd.pairs.loss_sides import LossSide, locate_loss
from ledgerd.records.vault.pair_settings import Period

MARGIN_MS: Final = 3 * MINUTE_MS
"""How far apart the setups in two records of a call may be: for rounded times, failovers and clocks."""
CLOCKS_APART_MS: Final = MINUTE_MS
"""Beyond this, the margin may miss a record."""
TALK_DIFFERENCE_MS: Final = 2_000
MOS_DIFFERENCE_MILLI: Final = 500
SCALES_DIFFERENCE_MILLI: Final = 1_000
"""Two methods or bands may rate the same call this far apart."""
WAIT_MS: Final = 5 * MINUTE_MS
"""How long after a call's end the other record is awaited at least."""
LATE_WAIT_MS: Final = HOUR_MS
"""How long after a record was signed the other is awaited, while the other member has recorded no later call."""
FEW_MATCHES_LONE_MIN: Final = 3
"""Fewer calls without a pair at each member do not show that Call-IDs change."""


class MemberCalls(NamedTuple):
    """One member's part in a comparison."""

    records: Sequence[MemberRecord]
    """All that were set up in the stretch, or within MARGIN_MS of it, in the order of the chain."""
    periods: Sequence[Period]
    """When it marked its calls with the other."""
    has_later_records: bool = False


class ComparedCall(msgspec.Struct, gc=False):
    """The outcome of one call."""

    outcome: str
    """``paired``, ``differing``, ``lone``, ``waiting`` or ``not_compared``."""
    sender: str
    """The member that passed the call to the other; empty if that is unknown."""
    record: MemberRecord
    """It gives the call its time. Of two records, that of the member whose name sorts first."""
    other: MemberRecord | None = None
    """The other member's record, or a look-alike."""
    method: str = ""
    differences: tuple[str, ...] = ()
    reason: str = ""
    """One of ``ledgerd.base.schemas.pairs.REASONS``."""
    side: LossSide | None = None
    """Set for a pair with a bad record."""

    @property
    def order(self) -> tuple[int, int, str]:
        """Sorts calls by their time, and tells any two apart."""
        return self.record.setup_ms, self.record.position, self.sender


def compare_calls(members: Mapping[str, MemberCalls], keys: PairKeys, now_ms: int) -> list[ComparedCall]:
    """Return the outcome of every call that either member has marked, in order of time. now_ms: the final block's."""
    marked = {member_id: find_marked_calls(members[member_id].records, keys) for member_id in sorted(members)}
    by_sender = defaultdict[str, list[MarkedCall]](list)
    for calls in marked.values():
        for call in calls:
            by_sender[call.sender].append(call)
    pairs = list[CallPair]()
    lone = list[MarkedCall]()
    for sender in sorted(by_sender):
        paired, left = pair_calls(by_sender[sender])
        pairs += paired
        lone += left
    compared = list(map(_compare_pair, pairs))
    if lone:
        compared += _LoneCalls(members, marked, pairs, lone, now_ms).explain()
    compared.sort(key=attrgetter("order"))
    return compared


def _compare_pair(pair: CallPair) -> ComparedCall:
    first, second, method = pair
    one = first.record
    other = second.record
    differences = []
    if one.rating and other.rating:
        tolerance_milli = MOS_DIFFERENCE_MILLI if one.rating.has_scale_of(other.rating) else SCALES_DIFFERENCE_MILLI
        differences += ["mos"] * (abs(one.rating.mos_milli - other.rating.mos_milli) > tolerance_milli)
    if bool(one.answer_ms) != bool(other.answer_ms):
        differences.append("outcome")
    elif (talk_difference_ms := abs(one.talk_ms - other.talk_ms)) > TALK_DIFFERENCE_MS:
        tolerance_ms = TALK_DIFFERENCE_MS + SECOND_MS * (one.has_whole_seconds or other.has_whole_seconds)
        is_rounded = first.half.is_rounded or second.half.is_rounded
        differences += ["talk"] * (talk_difference_ms > tolerance_ms and not is_rounded)
    sender = first.sender or second.sender or _sender_by_legs(one, other)
    side = None
    if one.is_bad or other.is_bad:
        side = locate_loss(first, second) if sender == one.member_id else locate_loss(second, first)
    outcome = "differing" if differences else "paired"
    return ComparedCall(outcome, sender, one, other, method, tuple(differences), side=side)


def _sender_by_legs(one: MemberRecord, other: MemberRecord) -> str:
    if one.is_terminating == other.is_terminating:
        return ""
    return other.member_id if one.is_terminating else one.member_id


class _Group(NamedTuple):
    """Calls that can be paired by the same means. Those from before --changes-call-ids say nothing about later ones."""

    sender: str
    has_number: bool


def _group_of(call: MarkedCall) -> _Group:
    return _Group(call.sender, call.number_key is not None)


def _groups_of(first: MarkedCall, second: MarkedCall) -> set[_Group]:
    return {_group_of(first), _group_of(second)}


class _LoneCalls:
    """Decides what each record without a pair means."""

    def __init__(
        self,
        members: Mapping[str, MemberCalls],
        marked: Mapping[str, Sequence[MarkedCall]],
        pairs: Sequence[CallPair],
        lone: Sequence[MarkedCall],
        now_ms: int,
    ) -> None:
        self._members = members
        self._marked = marked
        self._pairs = pairs
        self._lone = lone
        self._now_ms = now_ms
        first, second = sorted(members)
        self._other_of = {first: second, second: first}
        self._closeness = measure_closeness(pairs)
        self._answered_pairs = Counter(
            group for first, second, _ in pairs if first.record.answer_ms for group in _groups_of(first, second)
        )
        self._paired_call_ids = {
            (call.sender, call.call_key)
            for a, b, _ in pairs
            for call in (a, b)
            if call.call_key and call.record.answer_ms
        }
        self._last_end_ms = {
            member_id: max((record.end_ms for record in own.records), default=0) for member_id, own in members.items()
        }
        self._first_marked_end_ms = {
            member_id: min((call.record.end_ms for call in calls), default=None) for member_id, calls in marked.items()
        }
        self._first_agreed_ms = {
            member_id: min((call.record.signed_ms for call in calls if call.sender == UNDER_AGREEMENT), default=None)
            for member_id, calls in marked.items()
        }

    def explain(self) -> Iterator[ComparedCall]:
        """Yield the outcome of each record, or of two that turn out to belong together."""
        candidates = []
        for call in self._lone:
            if reason := self._plain_reason(call):
                yield ComparedCall("not_compared", call.sender, call.record, reason=reason)
            else:
                candidates.append(call)
        hopeless = self._groups_with_few_matches(candidates)
        for call in candidates:
            if _group_of(call) in hopeless:
                yield ComparedCall("not_compared", call.sender, call.record, reason="call_ids")
        yield from self._explain_by_look_alikes([call for call in candidates if _group_of(call) not in hopeless])

    def _plain_reason(self, call: MarkedCall) -> str:
        if not self._was_other_marking(call):
            return "no_trunk"
        # A failed attempt before a failover has no record at the sender, and many platforms record no refusals.
        if not call.record.answer_ms:
            return "unanswered"
        if (call.sender, call.call_key) in self._paired_call_ids:
            return "repeated"
        return "clocks" if abs(self._closeness.offset_ms) > CLOCKS_APART_MS else ""

    def _was_other_marking(self, call: MarkedCall) -> bool:
        record = call.record
        other = self._other_of[record.member_id]
        if call.sender == UNDER_AGREEMENT:
            # An agreement does not say when the other's agent got its keys and trunks.
            began_ms = self._first_agreed_ms[other]
            if began_ms is not None and began_ms <= record.signed_ms:
                return True
        for since_ms, until_ms in self._members[other].periods:
            if since_ms <= record.signed_ms < until_ms:
                # A call from before the trunk counts only if the other has loaded and marked calls of that time too.
                earliest_ms = since_ms - MINUTE_MS
                first_ms = self._first_marked_end_ms[other]
                if record.end_ms >= earliest_ms or (first_ms is not None and first_ms < earliest_ms):
                    return True
        return False

    def _groups_with_few_matches(self, candidates: Sequence[MarkedCall]) -> set[_Group]:
        """Return the groups in which both members have more calls without a pair than with one."""
        lone = Counter((_group_of(call), call.is_ours) for call in candidates)
        at_both = {group: min(lone[group, True], lone[group, False]) for group, _ in lone}
        return {
            group
            for group, count in at_both.items()
            if count > self._answered_pairs[group] and count >= FEW_MATCHES_LONE_MIN
        }

    def _explain_by_look_alikes(self, calls: Sequence[MarkedCall]) -> Iterator[ComparedCall]:
        if not calls:
            return
        paired = {call.id for first, second, _ in self._pairs for call in (first, second)}
        by_position = {call.id: call for call in calls}
        marked = {call.id for own in self._marked.values() for call in own}
        look_alikes = {
            member_id: LookAlikes(
                (
                    record
                    for record in own.records
                    if record.answer_ms
                    and (record.position in by_position or record.position not in marked)
                    and record.position not in paired
                ),
                {call.id: call for call in calls if call.record.member_id == member_id},
                self._closeness,
            )
            for member_id, own in self._members.items()
        }
        explained = set[tuple[int, str]]()
        unexplained = []
        changed = Counter[_Group]()
        for call in calls:
            if (call.id, call.sender) in explained:
                continue
            alike = look_alikes[self._other_of[call.record.member_id]].take(call)
            if alike is None:
                unexplained.append(call)
            elif (twin := by_position.get(alike.position)) is None:
                yield ComparedCall("not_compared", call.sender, call.record, alike, reason="unmarked")
            else:
                explained |= {(call.id, call.sender), (twin.id, twin.sender)}
                first, second = (call, twin) if call.is_ours else (twin, call)
                if _have_unlike_hashes(first, second):
                    yield _compare_pair(CallPair(first, second, "times"))
                else:
                    changed.update(_groups_of(call, twin))
                    yield ComparedCall("not_compared", call.sender, first.record, second.record, reason="call_ids")
        for call in unexplained:
            if (call.id, call.sender) in explained:
                continue
            # Where many Call-IDs change, a call that differs in its times has no look-alike either.
            if 4 * changed[_group_of(call)] > self._answered_pairs[_group_of(call)]:
                yield ComparedCall("not_compared", call.sender, call.record, reason="call_ids")
            else:
                yield ComparedCall("waiting" if self._is_awaited(call) else "lone", call.sender, call.record)

    def _is_awaited(self, call: MarkedCall) -> bool:
        record = call.record
        other = self._other_of[record.member_id]
        has_passed_it = self._members[other].has_later_records or self._last_end_ms[other] >= record.end_ms
        return self._now_ms < max(record.end_ms + WAIT_MS, 0 if has_passed_it else record.signed_ms + LATE_WAIT_MS)


def _have_unlike_hashes(first: MarkedCall, second: MarkedCall) -> bool:
    """Return whether two records of one call would have different hashes, because one was made under an agreement."""
    # The hashes of an agreement also depend on the day and the minute of the setup.
    is_same_minute = first.record.setup_ms // MINUTE_MS == second.record.setup_ms // MINUTE_MS
    return UNDER_AGREEMENT in {first.sender, second.sender} and (first.sender != second.sender or not is_same_minute)

"""Counts the outcomes of compared calls, and describes them, as one of the two members sees them."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from ledger.cdr import AudioBand, MosKind, QualityMethod
from ledgerd.base.schemas.pairs import (
    METHODS,
    OUTCOMES,
    REASONS,
    SIDES,
    UNKNOWN_SIDES,
    PairCounts,
    PairedCall,
    PairRecord,
)
from ledgerd.pairs.call_records import MemberRecord
from ledgerd.pairs.comparison import ComparedCall
from ledgerd.pairs.loss_sides import BETWEEN, UNKNOWN

_DIFFERENCES = {"mos": "the MOS", "outcome": "the outcome", "talk": "the talk time"}


@dataclass(slots=True)
class CallCounts:
    """The counts for a stretch of time.

    Attributes:
        calls: by outcome, and by side.
        unmarked: by the member whose trunks do not cover them.
        bad, bad_on_other_side: the pairs that are bad for a level, by the level and the member of the bad record.
        bad_unlocated: those of ``bad`` whose side is unknown.
        has_changed_call_ids: a call after the last pair by number has a Call-ID that does not match.
        has_theirs: the other member has marked a call.
        silent_since_ms: as in ``PartnerPairs``. silent_calls: our answered calls from then on.
    """

    calls: Counter[str] = field(default_factory=Counter)
    methods: Counter[str] = field(default_factory=Counter)
    reasons: Counter[str] = field(default_factory=Counter)
    unmarked: Counter[str] = field(default_factory=Counter)
    bad: Counter[tuple[str, str]] = field(default_factory=Counter)
    bad_on_other_side: Counter[tuple[str, str]] = field(default_factory=Counter)
    bad_unlocated: Counter[tuple[str, str]] = field(default_factory=Counter)
    has_changed_call_ids: bool = False
    has_theirs: bool = False
    silent_since_ms: int | None = None
    silent_calls: int = 0

    def add(self, later: CallCounts) -> None:
        """Add the counts of the following stretch."""
        self.calls += later.calls
        self.methods += later.methods
        self.reasons += later.reasons
        self.unmarked += later.unmarked
        self.bad += later.bad
        self.bad_on_other_side += later.bad_on_other_side
        self.bad_unlocated += later.bad_unlocated
        remains_changed = self.has_changed_call_ids and not later.methods["number"]
        self.has_changed_call_ids = remains_changed or later.has_changed_call_ids
        if later.has_theirs:
            self._end_silence()
        self.silent_since_ms = self.silent_since_ms or later.silent_since_ms
        self.silent_calls += later.silent_calls

    def add_call(self, call: ComparedCall, member_id: str) -> None:
        """Count a call that is later than all before it. member_id: our own."""
        self.calls[outcome_of(call, member_id)] += 1
        other = call.other
        if other is not None or call.record.member_id != member_id:
            self._end_silence()
        elif call.outcome in {"lone", "waiting"}:
            self.silent_since_ms = self.silent_since_ms or call.record.setup_ms
            self.silent_calls += 1
        if call.reason:
            self.reasons[call.reason] += 1
            self.has_changed_call_ids |= call.reason == "call_ids"
            if other is not None and call.reason == "unmarked":
                self.unmarked[other.member_id] += 1
        elif other is not None:
            self.methods[call.method] += 1
            self.has_changed_call_ids &= call.method != "number"
            if side := side_of(call, member_id):
                self.calls[side] += 1
            for record, rival in ((call.record, other), (other, call.record)):
                for level in record.bad_levels:
                    self.bad[level, record.member_id] += 1
                    if call.side is None or call.side.place == UNKNOWN:
                        self.bad_unlocated[level, record.member_id] += 1
                    elif call.side.member_id == rival.member_id:
                        self.bad_on_other_side[level, record.member_id] += 1

    def _end_silence(self) -> None:
        self.has_theirs = True
        self.silent_since_ms = None
        self.silent_calls = 0

    def to_schema(self) -> PairCounts:
        """Return the counts as the API has them."""
        counts = {name: self.calls[name] for name in (*OUTCOMES, *SIDES)}
        return PairCounts(**counts, methods=dict(self.methods), reasons=dict(self.reasons))


def sum_counts(stretches: Iterable[CallCounts]) -> CallCounts:
    """Return the total of some stretches, which are in order of time."""
    total = CallCounts()
    for counts in stretches:
        total.add(counts)
    return total


def outcome_of(call: ComparedCall, member_id: str) -> str:
    """Return one of OUTCOMES."""
    if call.outcome != "lone":
        return call.outcome
    return "only_ours" if call.record.member_id == member_id else "only_theirs"


def side_of(call: ComparedCall, member_id: str) -> str | None:
    """Return one of SIDES; None unless the call is a bad pair."""
    if call.side is None:
        return None
    if call.side.place in {BETWEEN, UNKNOWN}:
        return "between" if call.side.place == BETWEEN else "unknown_side"
    return "our_side" if call.side.member_id == member_id else "their_side"


def describe_call(call: ComparedCall, member_id: str, partner: str) -> PairedCall:
    """Return a call as the API has it."""
    records = {record.member_id: _describe_record(record) for record in (call.record, call.other) if record}
    return PairedCall(
        member_id=partner,
        outcome=outcome_of(call, member_id),
        direction={member_id: "outgoing", partner: "incoming"}.get(call.sender),
        ours=records.get(member_id),
        theirs=records.get(partner),
        method=call.method or None,
        differences=list(call.differences),
        reason=call.reason or None,
        side=side_of(call, member_id),
        outcome_text=_outcome_text(call),
        side_text=_side_text(call),
    )


def _outcome_text(call: ComparedCall) -> str:
    match call.outcome:
        case "paired":
            return f"paired {METHODS[call.method]}"
        case "differing":
            differences = " and ".join(_DIFFERENCES[name] for name in call.differences)
            return f"paired {METHODS[call.method]}; {differences} differ{'s' * (len(call.differences) == 1)}"
        case "lone":
            return f"only at {call.record.member_id}"
        case "waiting":
            return f"so far only at {call.record.member_id}; the other record may still arrive"
        case _:
            return f"not compared: {REASONS[call.reason]}"


def _side_text(call: ComparedCall) -> str:
    side = call.side
    if side is None:
        return ""
    if side.place == UNKNOWN:
        return f"unknown: {UNKNOWN_SIDES[side.reason]}"
    return "likely between the members" if side.place == BETWEEN else f"likely on {side.member_id}'s side"


def _describe_record(record: MemberRecord) -> PairRecord:
    rating = record.rating
    scale = rating and (QualityMethod(rating.method), AudioBand(rating.band), MosKind(rating.kind))
    return PairRecord(
        member_id=record.member_id,
        tx_id=record.tx_id.hex(),
        index=record.index,
        setup_ms=record.setup_ms,
        answer_ms=record.answer_ms,
        end_ms=record.end_ms,
        sip_code=record.sip_code,
        mos_milli=rating.mos_milli if rating else None,
        mos_scale=" ".join(part.name.lower() for part in scale) if scale else None,
        loss_ppm=rating.loss_ppm if rating else None,
        packets_from_caller=record.from_caller,
        packets_from_callee=record.from_callee,
    )

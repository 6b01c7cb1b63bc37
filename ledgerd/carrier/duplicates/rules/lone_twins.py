"""Finds the twins that are too few to show two servers, but that a partner's traffic does not explain. No I/O.

Source: docs/operate/duplicates.md, "Two servers".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.duplicates.rules.look_alikes import EVERYTHING, RecordedCall
from ledgerd.carrier.duplicates.rules.same_call import START_TOLERANCE_MS, are_simultaneous, overlap
from ledgerd.carrier.duplicates.rules.twin_evidence import PairCount, PairKind, surely_overlap
from ledgerd.carrier.duplicates.rules.twins import BUSY_CALLS, NUMBERS, may_be_twins
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, Fingerprint


def select_at_edges(calls: Sequence[RecordedCall]) -> list[Fingerprint]:
    """Return the CDRs that would have a twin in the slot before theirs, if it had their numbers."""
    before, after = defaultdict[tuple[int, int], list[RecordedCall]](list), list[RecordedCall]()
    for call in (call for call in calls if call.cdr.called):
        # The setups may differ by twice the tolerance if the answers agree.
        reach_ms = 2 * START_TOLERANCE_MS + call.cdr.has_whole_minutes * MINUTE_MS
        edge, offset_ms = divmod(call.cdr.setup_ms + reach_ms, 1 << NUMBER_SLOT_BITS)
        if offset_ms < reach_ms:
            before[edge, call.cdr.talk_ms // 1000].append(call)
        elif offset_ms < 2 * reach_ms:
            after.append(call)

    def has_twin(call: RecordedCall) -> bool:
        slot, seconds = call.cdr.number_slot, call.cdr.talk_ms // 1000
        return any(_are_twins(call, other) for step in (-1, 0, 1) for other in before.get((slot, seconds + step), ()))

    return [call.cdr for call in after if has_twin(call)]


def find_lone_twins(
    calls: Iterable[RecordedCall], earlier_hashes: Mapping[Fingerprint, tuple[int, int]]
) -> Iterator[tuple[RecordedCall, RecordedCall]]:
    """Yield the calls that have a twin and overlap no third call with their numbers, each before that earlier twin.

    earlier_hashes: for the result of ``select_at_edges``, those of the called number and the caller in the slot before.
    """
    aliases = {(cdr.number_slot, cdr.called, cdr.caller): hashes for cdr, hashes in earlier_hashes.items()}
    by_called = defaultdict[tuple[int, int], dict[int, list[RecordedCall]]](dict)
    for call in (call for call in calls if call.cdr.called):
        slot, called, caller = name = call.cdr.number_slot, call.cdr.called, call.cdr.caller
        if name in aliases:
            slot, (called, caller) = slot - 1, aliases[name]
        by_called[slot, called].setdefault(caller, []).append(call)
    for by_caller in by_called.values():
        if 0 in by_caller:
            # A CDR without a caller may repeat that of any.
            pairs = _lone_pairs([call for group in by_caller.values() for call in group])
            yield from (pair for pair in pairs if any(call in by_caller[0] for call in pair))
        for caller, group in by_caller.items():
            if caller and len(group) > 1:
                yield from _lone_pairs(group)


def _lone_pairs(group: Sequence[RecordedCall]) -> Iterator[tuple[RecordedCall, RecordedCall]]:
    ordered = sorted(group, key=lambda call: call.cdr.setup_ms) if len(group) < BUSY_CALLS else []
    for first, second in combinations(ordered, 2):
        if _are_twins(first, second):
            others = (call for call in group if call not in (first, second) and call.has_partner_of(first))
            if not any(overlap(call.cdr, first.cdr) for call in others):
                yield second, first


def is_explained(
    pair: tuple[RecordedCall, RecordedCall], side: int, counts: Iterable[tuple[PairKind, PairCount]]
) -> bool:
    """Return whether the partner at a side has so many calls that nearly coincide that some are twins."""
    (call, twin), own = pair, defaultdict[int, PairCount](PairCount)
    for kind, count in counts:
        if (kind.side, kind.partner, kind.is_busy) == (side, call.partners[side], False):
            own[kind.likeness].add(count)
    if not surely_overlap(call.cdr, twin.cdr):
        # Without seconds, a short call and its redial look like twins. In billed minutes, they usually do.
        return own[EVERYTHING].near_pairs > 0 or call.cdr.talk_ms % MINUTE_MS == 0
    # The first kind includes redials, and the second calls that are far apart.
    return min(own[EVERYTHING].near_pairs, own[NUMBERS].near_pairs) > max(own[EVERYTHING].twins, 1)


def _are_twins(call: RecordedCall, other: RecordedCall) -> bool:
    is_together = are_simultaneous(call.cdr, other.cdr) and overlap(call.cdr, other.cdr)
    return is_together and may_be_twins(call.cdr, other.cdr, EVERYTHING) and call.has_partner_of(other)

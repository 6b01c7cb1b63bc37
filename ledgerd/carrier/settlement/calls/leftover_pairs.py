"""Pairs the records that their hashes alone leave unpaired.

Source: docs/settle/partners.md, "Follow the calls".
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from ledgerd.carrier.settlement.calls.waiting_records import REPEAT, CallLeg, find_with_other_keys
from ledgerd.pairs.pairing import LegPair, Pairing, PartnerClock

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

Rehash = Callable[[Sequence[CallLeg], int], list[CallLeg]]
"""Returns some of our records with the hashes that the key of an agreement, given by its number, gives them."""


def pair_repeats(legs: Sequence[CallLeg]) -> list[LegPair[CallLeg]]:
    """Pair our unpaired records with those of the partner that only seemed to repeat another.

    A call that is forwarded back keeps its Call-ID. If it begins in the next minute, the partner's hash of number and
    minute does not show whether the number is another one. Our own record of it does.
    """
    repeats = defaultdict[tuple[str, int | None], list[CallLeg]](list)
    for leg in legs:
        if leg.standing == REPEAT:
            repeats[leg.partner, leg.call_key].append(leg)
    pairs = []
    for ours in (leg for leg in legs if leg.is_ours and leg.answer_ms is not None) if repeats else ():
        candidates = repeats.get((ours.partner, ours.call_key), [])
        if (theirs := next((leg for leg in candidates if leg.number_key in ours.minutes), None)) is not None:
            candidates.remove(theirs)
            pairs.append((ours, theirs))
    return pairs


def pair_across_agreements(
    db: DuckDBPyConnection, unpaired: Sequence[CallLeg], taken: set[int], rehash: Rehash, tolerance_ms: int
) -> list[LegPair[CallLeg]]:
    """Pair new records with one partner whose other record was made with the key of another agreement.

    Each carrier uses the keys that it has when its CDR arrives. taken: the ids of records that are paired.
    """
    known = taken | {leg.id for leg in unpaired}
    legs = [*unpaired, *(leg for leg in find_with_other_keys(db, unpaired, tolerance_ms) if leg.id not in known)]
    pairs = list[LegPair[CallLeg]]()
    paired = set[int]()
    for number in sorted({leg.link_number for leg in legs if leg.link_number and not leg.is_ours}):
        ours = [leg for leg in legs if leg.is_ours and leg.link_number != number and leg.id not in paired]
        if rehashed := rehash([leg for leg in ours if leg.record_key], number):
            theirs = [leg for leg in legs if not leg.is_ours and leg.link_number == number]
            pairing = Pairing(PartnerClock(), [*rehashed, *theirs], 0)
            pairing.pair_by_call()
            pairing.pair_by_number([], 0)
            pairs += pairing.pairs
            paired |= pairing.paired
    return pairs

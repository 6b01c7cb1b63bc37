"""Decides which of the CDRs that nearly match a call are doubtful.

A call accounts for one CDR of a source. If a call and its redial both resemble it, one of them is a further call.

Source: docs/operate/duplicates.md, "Possible duplicates".
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ledgerd.carrier.mediation.duplicates.doubtful_cdrs import BY_CALL_ID, Claims, Suspect
from ledgerd.carrier.mediation.duplicates.one_to_one import Distance, match_one_to_one
from ledgerd.carrier.mediation.duplicates.same_call import (
    NEAR_MS,
    START_TOLERANCE_MS,
    Sameness,
    apart_ms,
    may_be_same_duration,
)
from ledgerd.carrier.mediation.duplicates.sightings import SideName
from ledgerd.carrier.mediation.routed_calls.fingerprint import Fingerprint


class NearMiss(NamedTuple):
    """A side of an earlier call about which the rule has a doubt for a CDR."""

    position: int
    cdr: Fingerprint
    earlier: Fingerprint
    side: SideName
    verdict: Sameness
    distance: Distance

    @property
    def rank(self) -> int:
        """As in ``Suspect``. A CDR that has neither the start nor the duration of the call is probably a redial."""
        if self.cdr.call_id == self.earlier.call_id:
            return BY_CALL_ID
        gap_ms = apart_ms(self.cdr, self.earlier)
        is_explained = gap_ms <= START_TOLERANCE_MS or may_be_same_duration(self.cdr, self.earlier)
        return gap_ms if is_explained else gap_ms + NEAR_MS


def pair_near_misses(
    misses: Sequence[NearMiss], judged: Mapping[int, Suspect], matched: set[SideName], claims: Claims | None
) -> dict[int, Suspect]:
    """Return the doubtful CDRs by index.

    Args:
        misses: those of one writer.
        judged: the CDRs that repeat a call in another time zone. They keep their calls.
        matched: the sides that other CDRs of the step have matched.
        claims: None if the source may report a call more than once, so that each near miss is doubtful.
    """
    misses = [miss for miss in misses if miss.side not in matched and miss.position not in judged]
    misses.sort(key=lambda miss: miss.distance)
    suspects: dict[int, Suspect] = {}
    chosen = misses if claims is None else _one_to_one(misses, judged, claims)
    for each in chosen:
        rank = None if claims is None else each.rank
        suspect = suspects.setdefault(each.position, Suspect(each.verdict, each.earlier, [], rank))
        if each.side[0] not in dict(suspect.sides):
            suspects[each.position] = suspect._replace(sides=[*suspect.sides, each.side])
    return suspects


def _one_to_one(misses: Sequence[NearMiss], judged: Mapping[int, Suspect], claims: Claims) -> list[NearMiss]:
    # The parts of a long call all have its Call-ID.
    chosen = [each for each in misses if each.rank == BY_CALL_ID]
    served = {(each.position, each.side[0]) for each in chosen}
    taken = {each.side for each in chosen}
    # A CDR that begins with a call stays doubtful even if another resembles that call at an offset.
    at_offset = {name for suspect in judged.values() for name in suspect.sides}
    for side in (0, 1):
        free = defaultdict[int, dict[SideName, NearMiss]](dict)
        for each in misses:
            is_wanted = each.side[0] == side and (each.position, side) not in served
            is_free = each.side not in taken and (each.side not in at_offset or each.rank <= START_TOLERANCE_MS)
            if is_wanted and is_free and not claims.is_claimed(each.side, each.rank):
                free[each.position].setdefault(each.side, each)
        distances = {
            index: {name: (each.rank, *each.distance) for name, each in own.items()} for index, own in free.items()
        }
        chosen += [free[index][name] for index, name in match_one_to_one(distances).items()]
    return chosen

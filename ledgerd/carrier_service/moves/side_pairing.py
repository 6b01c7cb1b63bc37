"""Pairs calls that need a partner's record with records that were made from another source's CDRs. No I/O.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Mapping, Sequence
from typing import TypeVar

_Call = TypeVar("_Call", bound=Hashable)
_Record = TypeVar("_Record", bound=Hashable)


def pair_one_to_one(candidates: Mapping[_Call, Sequence[_Record]]) -> dict[_Call, _Record]:
    """Give as many calls as possible a record of their own. Calls and records that are listed first are preferred."""
    record_of, call_of = dict[_Call, _Record](), dict[_Record, _Call]()
    for first in candidates:
        # Search for a chain of calls, each of which can take the next one's record, that ends at a free record.
        wanted_by, queue, free = dict[_Record, _Call](), deque([first]), list[_Record]()
        while queue and not free:
            call = queue.popleft()
            new = [record for record in candidates[call] if record not in wanted_by]
            wanted_by |= dict.fromkeys(new, call)
            queue.extend(call_of[record] for record in new if record in call_of)
            free = [record for record in new if record not in call_of][:1]
        while free:
            call = wanted_by[record := free.pop()]
            free = [record_of[call]] if call in record_of else []
            record_of[call], call_of[record] = record, call
    return record_of

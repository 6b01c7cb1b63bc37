"""The obstacles for calls that may belong on a statement, but have not reached the account.

Source: docs/settle/balances.md, "What stops a signature".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from ledgerd.carrier.billing.postings.views import Obstacle
from ledgerd.carrier.installation.reconciliation import OpenItem, describe_worth

_ON_THEIR_WAY: Final = frozenset({"waiting", "unread_messages"})
_OTHERWISE: Final = {
    "misread": "with them",
    "moving": "without them",
    "misrouted": "with them as recorded",
    "uncomparable": "with them as recorded",
    "rate_by": "with the dialled numbers",
    "unshifted": "with their times",
    "undoing": "with them",
    "recorded_twice": "with them",
    "parallel_sources": "with them",
}
"""For the calls that an account may have wrongly, rather than lack: what an override does."""


def find_missing_calls(items: Sequence[OpenItem]) -> Iterator[Obstacle]:
    """Yield an obstacle for each item. Calls that are on their way must arrive; the others are accepted together."""
    missing = [item for item in items if item.size.calls > 0]
    total = sum(item.size.calls for item in missing if item.kind not in _ON_THEIR_WAY)
    for item in missing:
        worth = describe_worth(item)
        if item.percent_done is not None:
            yield Obstacle("waiting", f"the closing waits for {item.text}", item.remedy, percent_done=item.percent_done)
        elif item.kind in _ON_THEIR_WAY:
            yield Obstacle("waiting", f"{item.text}, {worth}", item.remedy)
        else:
            verb = "be wrong by" if item.kind in _OTHERWISE else "lack"
            text = f"this statement may {verb} {item.text}, {worth}"
            otherwise = _OTHERWISE.get(item.kind, "without them")
            yield Obstacle(
                code="missing",
                text=text,
                hint=f"{item.remedy}, or continue {otherwise}",
                accept="missing",
                value=str(total),
                kind=item.kind,
                command=item.command,
            )

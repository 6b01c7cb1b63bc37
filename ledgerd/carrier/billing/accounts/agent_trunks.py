"""Lists and assigns trunks at all agents of a member, for the Trunks page.

Source: docs/settle/partners.md, "Assign trunks".
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.trunk_lists import Assignment, SeenTrunk, TrunkList
from ledgerd.remote import ApiFault, Client

_PROBLEMS: Final[dict[int, tuple[str, str]]] = {
    0: ("an agent is not responding", "Retry later"),
    HTTPStatus.UNAUTHORIZED: ("an agent rejected the settlement service's token", "Ask your operator to replace it"),
    HTTPStatus.FORBIDDEN: (
        "the settlement service is not allowed to manage trunks",
        "Ask your operator to give its agent token the private and settle roles",
    ),
    HTTPStatus.NOT_FOUND: ("an agent does not support managing trunks", "Ask your operator to configure the trunks"),
}
"""The message and the hint for each status of an agent's response; 0: no response."""


def list_trunks(agents: Sequence[Client]) -> TrunkList:
    """Return the trunks of all agents. A trunk counts as assigned only if every agent that sees it agrees.

    Raises LedgerError.
    """
    return _merge(_post_to_all(agents, "/v1/trunks", b"{}"))


def _merge(lists: Sequence[TrunkList]) -> TrunkList:
    assigned: dict[str, list[Trunk]] = {}
    seen: dict[Trunk, SeenTrunk] = {}
    for own in lists:
        for partner, trunks in own.assigned.items():
            assigned[partner] = list(dict.fromkeys([*assigned.get(partner, ()), *trunks]))
        for trunk in own.seen:
            key = Trunk(trunk.field, trunk.value, trunk.direction)
            other = seen.get(key, msgspec.structs.replace(trunk, calls=0))
            partner = trunk.partner if trunk.partner == other.partner else ""
            seen[key] = msgspec.structs.replace(trunk, calls=trunk.calls + other.calls, partner=partner)
    return TrunkList(assigned, sorted(seen.values(), key=lambda trunk: -trunk.calls))


def assign_trunks(agents: Sequence[Client], assignment: Assignment) -> TrunkList:
    """Replace a partner's trunks at all agents, and return the new list. Raises LedgerError."""
    # An agent that is down would miss the change.
    list_trunks(agents)
    return _merge(_post_to_all(agents, "/v1/trunks/assign", msgspec.json.encode(assignment)))


def _post_to_all(agents: Sequence[Client], path: str, body: bytes) -> list[TrunkList]:
    if not agents:
        raise LedgerError("no agent is connected to the settlement service", hint="Ask your operator to connect one")
    try:
        return [msgspec.convert(each.post(path, body, content_type="application/json"), TrunkList) for each in agents]
    except ApiFault as error:
        if error.status not in _PROBLEMS:
            raise LedgerError.from_error(error, where="") from None
        what, hint = _PROBLEMS[error.status]
        raise LedgerError(what, hint=hint) from None

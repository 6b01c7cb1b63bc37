"""The calls that a correction withdraws from a partner, and what becomes of them.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from typing import Annotated, Final, Literal

import msgspec

RELEASED_CALLS_MAX: Final = 2_000

Fate = Literal[
    "passed_on",
    "no_partner",
    "erased",
    "sensitive",
    "too_old",
    "incomplete",
    "same_chain",
    "standalone",
    "restored",
    "unchanged",
    "untraced",
]
"""``restored`` and ``untraced`` are of calls that were withdrawn earlier."""
TO_PARTNER: Final = "to "
"""With a partner's name, counts the calls that it gets, beside the numbers by fate."""
Standing = Literal["leaves", "turns", "returns", "elsewhere"]
"""A record is being withdrawn, or is getting the other direction. Or it was withdrawn earlier, and its trunk is now
this partner's or another carrier's."""


class WithdrawnCall(msgspec.Struct, frozen=True, array_like=True):
    """One of our records, with the times that it has on the chain."""

    record_key: bytes
    setup_ms: int
    talk_ms: int
    place: str = ""
    direction: str = ""
    """Empty if the trunks do not confirm it."""
    standing: Standing = "leaves"
    new_direction: str = ""
    """Of a record that turns or returns, by the present trunks; empty if they do not confirm it."""
    block_ms: int = 0
    """When it was recorded. A later time shift of its new account applies to it too."""


class Release(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to pass calls of a partner on to the carriers that have their trunks now."""

    partner: str
    calls: Annotated[list[WithdrawnCall], msgspec.Meta(max_length=RELEASED_CALLS_MAX)]
    is_preview: bool = False
    """Only count the calls."""
    reason: str = ""
    """With ``actor``, for the corrections in other accounts."""
    actor: str = ""

"""State entries about telephone numbers: who serves them, points of interconnection, and warnings.

Source: docs/spec/protocol.md, "Numbers".
"""

from enum import IntEnum
from typing import Annotated, Final

from msgspec import Meta

from ledger.codec import MemberId, TimeMs, Wire
from ledger.genesis import Name, Zone

PREFIX_DIGITS_MAX: Final = 10
"""Most digits in the prefix of a range: nearly all whole telephone numbers are longer, and must not get on the
chain."""
NUMBER_VOTES_MAX: Final = 100
"""Most open votes of one member on who should serve which numbers."""
POINTS_MAX: Final = 16
"""Most points of interconnection of one member."""
WARNINGS_MAX: Final = 64
"""Most warnings of one member at the same time."""

Prefix = Annotated[
    str,
    Meta(
        pattern=r"^([1-9][0-9]{0,9})?\Z",
        max_length=PREFIX_DIGITS_MAX,
        description="a number prefix including the country code, at most 10 digits; empty for all numbers",
    ),
]
Flag = Annotated[int, Meta(ge=0, le=1)]


class NumberRangeEntry(Wire, frozen=True):
    """The member that serves the numbers with a prefix. Key in the state: ``["range", prefix]``.

    For each number, the entry with the longest matching prefix counts.
    """

    member_id: MemberId
    announces_all: Flag
    """1: the member tells the called carrier of every call from these numbers before the call arrives."""
    granted_by: MemberId | None
    """Null: the members granted it by a vote."""


class NumberVote(Wire, frozen=True):
    """A member's vote for which member should serve the numbers with a prefix."""

    prefix: Prefix
    member_id: MemberId | None
    """Null: no member should."""
    until_ms: TimeMs
    """Block time from which on the vote no longer counts."""


class NumberVotesEntry(Wire, frozen=True):
    """All votes of one member on who should serve which numbers. Key in the state: ``["wishes", member_id]``."""

    wishes: Annotated[list[NumberVote], Meta(min_length=1, max_length=NUMBER_VOTES_MAX)]
    """Ascending by prefix, one for each."""


class CallCapacity(IntEnum):
    """How many simultaneous calls a point of interconnection accepts."""

    TENS = 1
    HUNDREDS = 2
    THOUSANDS = 3
    TEN_THOUSANDS = 4


class InterconnectionPoint(Wire, frozen=True):
    """A point of interconnection, where a member accepts calls."""

    name: Name
    address: Annotated[
        str,
        Meta(
            pattern=r"^sips?:[A-Za-z0-9.:\[\]_-]{1,200}(;transport=(udp|tcp|tls|sctp|ws|wss))?\Z",
            max_length=220,
            description="a SIP address such as sip:gw1.example.net or sips:192.0.2.1:5061;transport=tls",
        ),
    ]
    grid_zone: Zone
    """Grid zone of its electricity supply; empty: unknown."""
    capacity: CallCapacity


Points = Annotated[list[InterconnectionPoint], Meta(max_length=POINTS_MAX)]


class InterconnectionEntry(Wire, frozen=True):
    """The points of interconnection of a member. Key in the state: ``["points", member_id]``."""

    points: Points
    """Ascending by name."""


class WarningReason(IntEnum):
    """Why a member warns of telephone numbers."""

    FORGED = 1
    """These numbers are forged: calls that show them come from elsewhere."""
    ONE_RING = 2
    """Calls from these numbers ring once, so that people call back (Wangiri)."""
    PUMPED = 3
    """Calls to these numbers are made only to earn the fee (traffic pumping)."""
    TEST_CALLS = 4
    """Somebody tests from these numbers which destinations work."""
    NUISANCE = 5
    """Many unwanted calls come from these numbers."""
    HIJACKED = 6
    """Somebody misuses the telephone system with these numbers."""


class WarnedPrefix(Wire, frozen=True):
    """A member's warning of the numbers with a prefix."""

    prefix: Prefix
    reason: WarningReason
    until_ms: TimeMs
    """Block time at which the warning ends."""


class WarningsEntry(Wire, frozen=True):
    """All warnings of one member about telephone numbers. Key in the state: ``["warning", member_id]``."""

    warnings: Annotated[list[WarnedPrefix], Meta(min_length=1, max_length=WARNINGS_MAX)]
    """Ascending by prefix, then reason; no two with the same."""

"""Looks up in the chain's state who serves a number, where that carrier takes calls, and warnings about numbers.

Source: docs/spec/protocol.md, "Numbers".
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.number_entries import (
    PREFIX_DIGITS_MAX,
    InterconnectionEntry,
    InterconnectionPoint,
    NumberRangeEntry,
    WarningReason,
    WarningsEntry,
)
from ledger.state.state import State

CACHED_MAX: Final = 4_096
"""Prefixes whose holders are cached: each call needs them several times."""
_KINDS: Final = ("range", "points", "warning")
OF_CALLEES: Final = frozenset({WarningReason.ONE_RING, WarningReason.PUMPED})
"""Reasons not to call a number."""
OF_CALLERS: Final = frozenset(WarningReason) - {WarningReason.PUMPED}
"""Reasons not to accept calls from a number."""


class HeldRange(msgspec.Struct, frozen=True, gc=False):
    """A range of phone numbers, and the member that serves it."""

    prefix: str
    member_id: str
    announces_all: bool
    """Whether the member announces all calls from these numbers in advance to the called carrier."""


class NumberWarning(NamedTuple):
    """A member's warning to others about a range of phone numbers, for example because of fraud."""

    member_id: str
    prefix: str
    reason: WarningReason
    until_ms: int


class CallWarning(NamedTuple):
    """A warning that applies to a call."""

    about: str
    """``caller`` or ``callee``."""
    warning: NumberWarning

    @property
    def reason_name(self) -> str:
        """Return the reason of the warning as written in the option ``refuse_calls``."""
        return self.warning.reason.name.lower().replace("_", "-")


class Numbering:
    """The phone numbers in one state of the chain: who serves them, where to send calls, and warnings about them.

    Numbers are digits of E.164 without the plus, empty if withheld.

    Attributes:
        ranges: by prefix.
        has_warnings: whether there are any warnings.
    """

    def __init__(self, state: State, before: Numbering | None = None) -> None:
        """before: the numbering of some minutes ago, by which a range's former carrier may still confirm calls."""
        self._entries = tuple(state.entries_of(kind) for kind in _KINDS)
        self.ranges: Mapping[str, NumberRangeEntry] = self._entries[0]
        self._points: Mapping[str, InterconnectionEntry] = self._entries[1]
        warnings: Mapping[str, WarningsEntry] = self._entries[2]
        self._ranges_before: Mapping[str, NumberRangeEntry] = before.ranges if before is not None else {}
        self._warnings: dict[str, list[NumberWarning]] = {}
        for name in sorted(warnings):
            for one in warnings[name].warnings:
                self._warnings.setdefault(one.prefix, []).append(
                    NumberWarning(name, one.prefix, one.reason, one.until_ms)
                )

        self.has_warnings = bool(self._warnings)
        self._holders: dict[str, HeldRange | None] = {}

    def has_same_entries(self, state: State) -> bool:
        """Return whether ``state`` has the same entries about phone numbers: then this object is valid for it, too."""
        return all(present is state.entries_of(kind) for present, kind in zip(self._entries, _KINDS, strict=True))

    def holder_of(self, digits: str) -> HeldRange | None:
        """Return the range that a number is in, the one with the longest prefix if there are several, or None."""
        prefix = digits[:PREFIX_DIGITS_MAX]
        known = self._holders
        if prefix in known:
            return known[prefix]
        if len(known) >= CACHED_MAX:
            known.clear()
        held = known[prefix] = _find_range(self.ranges, prefix)
        return held

    def served_recently(self, member_id: str, digits: str) -> bool:
        """Return whether a member served a number some minutes ago, so that its announcements of calls still count."""
        before = _find_range(self._ranges_before, digits)
        return before is not None and before.member_id == member_id

    def points_of(self, member_id: str) -> Sequence[InterconnectionPoint]:
        """Return a member's points of interconnection."""
        found = self._points.get(member_id)
        return found.points if found is not None else ()

    def warnings_for(self, digits: str, now_ms: int) -> list[NumberWarning]:
        """Return the warnings about a number that have not expired, those with the longest prefix first."""
        if not digits or not self._warnings:
            return []
        prefixes = (digits[:length] for length in range(min(len(digits), PREFIX_DIGITS_MAX), -1, -1))
        return [one for prefix in prefixes for one in self._warnings.get(prefix, ()) if one.until_ms > now_ms]


def warnings_of_call(numbering: Numbering, caller: str | None, callee: str | None, now_ms: int) -> list[CallWarning]:
    """Return the warnings that apply to a call."""
    sides = (("caller", caller, OF_CALLERS), ("callee", callee, OF_CALLEES))
    return [
        CallWarning(about, one)
        for about, digits, reasons in sides
        for one in numbering.warnings_for(digits or "", now_ms)
        if one.reason in reasons
    ]


def _find_range(ranges: Mapping[str, NumberRangeEntry], digits: str) -> HeldRange | None:
    if not digits or not ranges:
        return None
    prefix = digits[:PREFIX_DIGITS_MAX]
    while (found := ranges.get(prefix)) is None:
        if not prefix:
            return None
        prefix = prefix[:-1]
    return HeldRange(prefix, found.member_id, found.announces_all == 1)

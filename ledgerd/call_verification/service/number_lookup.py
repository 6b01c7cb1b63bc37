"""Finds out who serves a number now, and reads numbers as this carrier's proxies write them.

Source: docs/reference/configuration.md, "Options".
"""

from collections.abc import Callable
from typing import Final

from ledger.state.state import State
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.call_verification.announcements import RINGING_MS
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.numbers import digits_of, is_emergency, is_national, read_number_lacking_plus
from ledgerd.call_verification.prefixes import country_of

MOVED_MS: Final = RINGING_MS
"""How long the member that served a range of numbers before may still confirm calls from it."""
CODE_DIGITS_MAX: Final = 3
"""Largest number of digits of a country code."""


class NumberingCache:
    """Returns who serves which numbers now (``Numbering``), cached until the chain's entries about numbers change."""

    def __init__(self, state: Callable[[], State]) -> None:
        """state: returns the newest state of the chain."""
        self._state = state
        self._known = state()
        self._numbering = self._before = Numbering(self._known)
        self._changed_ms = -MOVED_MS

    def __call__(self) -> Numbering:
        """Return the numbering."""
        state = self._state()
        if state is not self._known:
            self._update(state)
        return self._numbering

    def _update(self, state: State) -> None:
        """Follow a new state. After a change, ``_before`` keeps the former numbering for at least ``MOVED_MS``."""
        if not self._numbering.has_same_entries(state):
            if steady_ms() - self._changed_ms >= MOVED_MS:
                # After several changes in a row, the one before the first counts.
                self._before = self._numbering
                self._changed_ms = steady_ms()
            self._numbering = Numbering(state, self._before)
        elif self._before is not self._numbering and steady_ms() - self._changed_ms >= MOVED_MS:
            # The time is up, so a range's former carrier may no longer confirm calls.
            self._numbering = self._before = Numbering(state)
        self._known = state


class NumberReader:
    """Reads phone numbers as proxies write them; national numbers are taken to be of this carrier's country.

    Attributes:
        option: the country from the node's option ``region``, such as ``GB``; empty if not set.
        unread: how many national numbers could not be read because the country is unknown.
    """

    def __init__(self, member_id: Callable[[], str | None], numbering: Callable[[], Numbering]) -> None:
        """member_id: returns this node's member."""
        self.option = ""
        self.unread = 0
        self._member_id = member_id
        self._numbering = numbering
        self._served: tuple[object, str | None, str] = (None, None, "")
        """The ranges and the member for which ``_served_region`` last computed a country, and that country."""

    @property
    def region(self) -> str:
        """Return the country of national numbers, empty if unknown."""
        return self.option or self._served_region()

    def _served_region(self) -> str:
        """Return the country in which this carrier serves numbers, empty if there are several or none."""
        ranges = self._numbering().ranges
        member_id = self._member_id()
        cached_ranges, cached_member_id, region = self._served
        if cached_ranges is not ranges or cached_member_id != member_id:
            codes = {prefix[:CODE_DIGITS_MAX] for prefix, held in ranges.items() if held.member_id == member_id}
            countries = {country_of(code) for code in codes}
            region = countries.pop() if len(countries) == 1 else ""
            self._served = ranges, member_id, region
        return region

    def digits(self, text: str) -> str | None:
        """Return the digits of a caller or callee; empty if withheld, None if ``text`` cannot be read."""
        # Most numbers need no region.
        digits = digits_of(text) if text.startswith(("+", "sip:+")) else digits_of(text, self.region)
        # Without a plus, 442071838750 may be national or international. The international reading wins only if it is in
        # a served range with a longer prefix.
        other = read_number_lacking_plus(text) if digits and "+" not in text else None
        if digits and other and self._served_prefix_length(other) > self._served_prefix_length(digits):
            return other
        if digits is None and not self.region and is_national(text):
            self.unread += 1
        return digits

    def _served_prefix_length(self, digits: str) -> int:
        """Return how many digits the prefix of a number's range has, -1 if nobody serves the number."""
        held = self._numbering().holder_of(digits)
        return len(held.prefix) if held is not None else -1

    def is_emergency(self, text: str) -> bool:
        """Return whether a callee is an emergency service."""
        return is_emergency(text, self.region)

"""Decides from the addresses and fields of past CDRs whether any call can have matched a trunk. No I/O.

What CDRs are not searched for, such as a port or a tech prefix, rules out no call.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

import glob
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD, TRUNK_CHARACTERS_MAX, TrunkRule
from ledgerd.cdr.trunks.overlaps import TrunkOutline, as_range, without_hosts
from ledgerd.cdr.trunks.trunk_fields import TRUNK_FIELD

ANY_NUMBER: Final = 2**40
"""In place of an unknown number of calls."""


class TrunkUse(NamedTuple):
    """Some calls whose CDRs had an address, or a value in a field."""

    calls: int
    last_ms: int
    """When the last of them arrived."""
    field: str = ""
    """Empty if they may have had anything."""
    value: str = ""
    """Empty if it is unknown."""
    addresses: tuple[int, int, int] | None = None
    """As in ``TrunkOutline``."""

    @classmethod
    def of(cls, field: str, value: str, calls: int, last_ms: int) -> TrunkUse:
        """Return the use of an address or a value."""
        return cls(calls, last_ms, field, value, as_range(value) if field == ADDRESS_FIELD else None)

    def without_personal_data(self) -> TrunkUse:
        """Return a use that fits at least the same trunks, but has no exact address and no value."""
        return self._replace(value="", addresses=self.addresses and without_hosts(*self.addresses))

    def fits(self, trunk: TrunkOutline, field: str) -> bool:
        """Return whether these calls may have met the condition of a trunk on a field."""
        if self.field != field:
            return not self.field
        if field == ADDRESS_FIELD:
            return self.addresses is not None and trunk.has_any_of(self.addresses)
        return not self.value or trunk.may_have(field, self.value)


def find_most_use(trunks: Sequence[TrunkOutline], uses: Sequence[TrunkUse]) -> TrunkUse | None:
    """Return the most calls that can have matched all of some trunks, and the latest time; None if there is none."""
    calls = ANY_NUMBER
    last_ms = TIME_MS_MAX
    from_ms = max(trunk.since_ms for trunk in trunks)
    fields = [set(_searched_fields(trunk)) for trunk in trunks]
    for field in set[str]().union(*fields):
        fitting = [use for use in uses if use.last_ms >= from_ms]
        for trunk in (trunk for trunk, own in zip(trunks, fields, strict=True) if field in own):
            fitting = [use for use in fitting if use.fits(trunk, field)]
        if not fitting:
            return None
        calls = min(calls, sum(use.calls for use in fitting))
        last_ms = min(last_ms, max(use.last_ms for use in fitting))
    return TrunkUse(calls, last_ms)


def is_unused(rule: TrunkRule, uses: Sequence[TrunkUse]) -> bool:
    """Return True only if a trunk requires a name that no CDR has had.

    Unlike ``find_most_use``, this is a proof. So it ignores addresses, which are not counted for sensitive calls, and
    patterns, which may match a value that was too long to be counted.
    """
    for condition in rule.fields:
        field = ".".join(condition.path)
        # A channel is counted without its serial number, so only the part before that can be looked for.
        is_channel = field.endswith("channel")
        name = condition.text.removesuffix("*") if is_channel else condition.text
        is_exact = name == glob.escape(name) and len(name) <= TRUNK_CHARACTERS_MAX
        if _is_searched(field) and is_exact and (not is_channel or name.endswith("-")):
            values = (use.value for use in uses if use.field in {"", field})
            if not any(value in {"", name} or (is_channel and value.startswith(name)) for value in values):
                return True
    return False


def _is_searched(field: str) -> bool:
    return TRUNK_FIELD.fullmatch(field.removeprefix("variables.")) is not None


def _searched_fields(trunk: TrunkOutline) -> Iterator[str]:
    """Yield those of a trunk's conditions that the router looks for in every CDR."""
    if trunk.addresses is not None:
        yield ADDRESS_FIELD
    yield from filter(_is_searched, trunk.leads)

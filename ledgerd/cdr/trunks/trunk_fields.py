"""The CDR fields that may name a trunk."""

import re
from collections import Counter
from collections.abc import Iterable
from typing import Final, Protocol

from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides, parse_cdr
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD
from ledgerd.cdr.trunks.number_formats import dial_string

NUMBER_FIELD: Final = re.compile(
    r"e\.?164|msisdn|dnis|(?<![a-z])(?:ani|cli|cld)(?![a-z])"
    r"|(?:phone|calle[dre]|calling|dial+ed)[ _-]?(?:num|party|id(?![a-z]))",
    re.IGNORECASE,
)
"""Finds the names of fields with a telephone number, such as VOS3000's ``calleetogatewaye164``."""
_FIGURE: Final = r"(?<![a-z])(?:cost|price|rate|fee|charge|amount|duration|time|billing)(?![a-z])"
TRUNK_FIELD: Final = re.compile(
    rf"(?!only_from_trunk$|.*(?:header|sip_[a-z]{{0,2}}h_|\.|{NUMBER_FIELD.pattern}|{_FIGURE}))"
    r"(?:.*(?:trunk|gateway|carrier|realm|remote.address|DeviceName).*|(?:dst)?channel)",
    re.IGNORECASE,
)
"""Matches the names of fields that may name a trunk. SIP headers are left out, because callers choose them,
and so is the mark that ledger.cfg puts on a rejected call."""
NUMBER_VALUES_MIN: Final = 5
"""A field with this many different telephone numbers has those of the calls. Fewer may be the names of SIP accounts."""
_NATIONAL_DIGITS_MIN: Final = 8
"""Shorter digits are the ID of a trunk."""
_LONG_NUMBER: Final = re.compile(r"(?<![0-9A-Fa-f])[0-9]{9,}(?![0-9A-Fa-f])")


class FieldValue(Protocol):
    """A trunk, as calls show it."""

    @property
    def field(self) -> str:
        """The name of a CDR field, or ``address``."""

    @property
    def value(self) -> str:
        """Its value."""


def without_numbers[T: FieldValue](trunks: Iterable[T], *, may_see_numbers: bool) -> list[T]:
    """Return the trunks that may be listed. The name of one may contain a number only for users who may see them."""
    listed = [trunk for trunk in trunks if not NUMBER_FIELD.search(trunk.field)]
    numbers = {(trunk.field, trunk.value) for trunk in listed if _is_number(trunk.value)}
    values = Counter(field for field, _ in numbers)

    def is_hidden(trunk: T) -> bool:
        if (trunk.field, trunk.value) in numbers:
            return not may_see_numbers or values[trunk.field] >= NUMBER_VALUES_MIN
        return not may_see_numbers and _LONG_NUMBER.search(trunk.value) is not None

    return [trunk for trunk in listed if trunk.field == ADDRESS_FIELD or not is_hidden(trunk)]


def _is_number(value: str) -> bool:
    digits = dial_string(value.replace("[*]", "*"))
    is_plain = digits.isdecimal()
    is_number = len(digits) >= _NATIONAL_DIGITS_MIN if is_plain else not any(map(str.isalpha, digits))
    return bool(digits) and is_number


def ends_of_call(call: SourceCall) -> tuple[str, ...]:
    """Return a CDR's addresses and trunk fields, which differ between two passes of one call."""
    sides = CallSides.of_call(call)
    fields = parse_cdr(call.raw)
    trunks = (f"{name}={fields[name]}" for name in sorted(fields) if TRUNK_FIELD.fullmatch(name))
    return sides.address(INCOMING), sides.address(OUTGOING), *trunks

"""Determines by the names of trunks whether a carrier's call was originating, terminating or transit.

A call that arrives over a trunk comes from another carrier, and one that leaves over a trunk goes to another carrier.
"""

import re
from collections.abc import Mapping, Sequence
from fnmatch import translate
from typing import Any, Final

from ledger.cdr import Leg
from ledger.errors import ConfigError

OPTION: Final = "trunks"
TRUNKS_MAX: Final = 1_000
"""The most patterns, because all of them are compared with each CDR."""


_LEGS: Final = {leg.name.lower(): leg for leg in Leg}


def parse_leg(text: str) -> Leg | None:
    """Return the leg that a platform's script names, such as ``terminating``; None if it names none."""
    return _LEGS.get(text)


class CarrierTrunks:
    """Determines the leg of a call from the names of its incoming and outgoing trunk.

    The trunks to other carriers are configured by name, in which ``*`` stands for any text.
    """

    def __init__(self, names: Sequence[str] = ()) -> None:
        self._pattern = re.compile("|".join(map(translate, names)), re.IGNORECASE) if names else None

    def leg(self, incoming: str, outgoing: str) -> Leg | None:
        """Return the leg of a call by its incoming and outgoing trunk; None if neither leads to another carrier."""
        if self._pattern is None:
            return None
        is_from_carrier, is_to_carrier = (bool(self._pattern.match(name)) for name in (incoming, outgoing))
        if is_from_carrier:
            return Leg.TRANSIT if is_to_carrier else Leg.TERMINATING
        return Leg.ORIGINATING if is_to_carrier else None


def parse_trunks(options: Mapping[str, Any], source: str) -> CarrierTrunks:
    """Return the trunks in an adapter's option ``trunks``. Raises ConfigError."""
    names = options.get(OPTION, [])
    is_list = isinstance(names, Sequence) and not isinstance(names, str)
    if not is_list or not all(isinstance(name, str) and name for name in names) or len(names) > TRUNKS_MAX:
        expected = f"a list of up to {TRUNKS_MAX} names, with * as a wildcard"
        raise ConfigError("invalid trunk list", where=f"sources.{source}.{OPTION}", expected=expected, actual=names)
    return CarrierTrunks(names)

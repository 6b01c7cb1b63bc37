"""Reads which switch wrote a CDR, so that those behind one proxy, topic or port can be told apart. No I/O.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from ledgerd.carrier.routed_calls.held_calls import RoutedCall

SWITCHES_MAX: Final = 64
"""A field with more values names something else."""
_FIELDS: Final = (
    "nas.?identifier", "nas.?ip(?:v6)?.?address", "switch(?:.?name|.?id)?", "system.?name", "node(?:.?name|.?id)?",
    "server.?(?:name|id)", "globalcallid_callmanagerid", "(?:origin.?)?host(?:.?name)?",
)  # fmt: skip
"""The best first."""
_FIELD: Final = re.compile('"(?:{})"(?= ?:)'.format("|".join(f"({field})" for field in _FIELDS)), re.IGNORECASE)
_VALUE: Final = r' ?: ?\[?"?(\w[\w.: -]{0,63})'
_TELEPHONE_NUMBER: Final = re.compile(r"(?:\d ?){7}")


class SwitchNames:
    """The switches that each field has named since the start."""

    def __init__(self) -> None:
        self._known = defaultdict[str, set[str]](set)

    def split(self, calls: Sequence[RoutedCall]) -> Mapping[str, Sequence[RoutedCall]]:
        """Return one sender's calls by their switch, or by an empty name. The first and the last show the field."""
        matches = _FIELD.finditer(_raw_of(calls[0]) + _raw_of(calls[-1]))
        by_name, rest = defaultdict[str, list[RoutedCall]](list), calls
        for field in dict.fromkeys(match[0] for match in sorted(matches, key=lambda match: match.lastindex or 0)):
            search, known, unnamed = re.compile(re.escape(field) + _VALUE).search, self._known[field], []
            for call in rest:
                name = value[1] if (value := search(_raw_of(call))) else ""
                if name in known or (name and len(known) < SWITCHES_MAX and not _TELEPHONE_NUMBER.search(name)):
                    known.add(name)
                    by_name[name].append(call)
                else:
                    unnamed.append(call)
            rest = unnamed
        return {**by_name, "": rest} if rest else by_name


def find_switch_name(raw: str) -> str:
    """Return the value of the first field of a CDR that names a switch; empty if it has none."""
    field = _FIELD.search(raw)
    value = field and re.compile(_VALUE).match(raw, field.end())
    return value[1] if value else ""


def _raw_of(call: RoutedCall) -> str:
    """A player's CDR may name a person's device."""
    return call.call.raw if call.call is not None and call.call.stream is None else ""

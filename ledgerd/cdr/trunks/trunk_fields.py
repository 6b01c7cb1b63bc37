"""The CDR fields that may name a trunk."""

from __future__ import annotations

import re
from typing import Final

from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides, parse_cdr

TRUNK_FIELD: Final = re.compile(
    r"(?!.*(?:header|sip_[a-z]{0,2}h_|\.))(?:.*(?:trunk|gateway|carrier|realm|remote.address|DeviceName).*|(?:dst)?channel)",
    re.IGNORECASE,
)
"""Matches the names of fields that may name a trunk. SIP headers are left out, because callers choose them."""


def ends_of_call(call: SourceCall) -> tuple[str, ...]:
    """Return a CDR's addresses and trunk fields, which differ between two passes of one call."""
    sides, fields = CallSides.of_call(call), parse_cdr(call.raw)
    trunks = (f"{name}={fields[name]}" for name in sorted(fields) if TRUNK_FIELD.fullmatch(name))
    return sides.address(INCOMING), sides.address(OUTGOING), *trunks

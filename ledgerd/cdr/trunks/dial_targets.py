"""Finds the number that Asterisk sent to a trunk. Its CDRs have that only in the arguments of ``Dial()``."""

import re
from typing import Final

from ledgerd.cdr.trunks.number_formats import dial_string

_TARGETS: Final = (
    re.compile(r"(?:PJSIP|SIP|IAX2|DAHDI)/(?P<peer>[^/]+)/(?P<number>[^/]+)", re.IGNORECASE),
    re.compile(r"(?:PJSIP|SIP)/(?P<number>[^/@]+)@(?P<peer>[^/]+)", re.IGNORECASE),
)
"""A target with neither form names an endpoint, even if it consists of digits."""


def number_sent_by_dial(arguments: str, channel: str) -> str:
    """Return the dial string that was sent on a channel; empty unless the arguments show exactly one."""
    targets = arguments.partition(",")[0].split("&")
    peer = channel.partition("/")[2].rpartition("-")[0]
    matches = (match for target in targets for form in _TARGETS if (match := form.fullmatch(target)))
    numbers = {dial_string(match["number"]) for match in matches if len(targets) == 1 or match["peer"] == peer}
    return numbers.pop() if len(numbers) == 1 else ""

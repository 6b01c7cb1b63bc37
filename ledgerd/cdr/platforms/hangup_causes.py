"""Translates between ITU-T Q.850 causes, SIP responses, and who ended a call.

Source: RFC 3398, 7.2.4.1 (ISUP cause to SIP status); where it has nothing of its own, what FreeSWITCH answers
(``hangup_cause_to_sip`` of mod_sofia.c); RFC 3326 (the Reason header).
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from ledger.cdr import ReleasedBy

_REASON: Final = re.compile(r'Q\.?850\b[^,]*?;\s*cause\s*=\s*"?([0-9]{1,3})(?![0-9])', re.ASCII | re.IGNORECASE)

_STATUS: Final = re.compile(r"(?:SIP(?:/2\.0)?[ /:]*)?([1-6][0-9]{2})(?:[ :-]+\D*)?", re.ASCII | re.IGNORECASE)

SIP_OF_Q850: Final[Mapping[int, int]] = {
        cause: response
        for response, causes in {
            403: (21, 52, 54, 55, 57, 87), 404: (1, 2, 3, 26), 408: (18,), 410: (22, 23), 480: (19, 20, 31), 483: (25,),
            484: (28,), 486: (17,), 488: (65, 70), 500: (111, 127), 501: (29, 69, 79), 502: (27,),
            503: (34, 38, 41, 42, 44, 47, 58, 88), 504: (102,),
        }.items()
        for cause in causes
    }  # fmt: skip
"""SIP response by cause; 16, normal clearing, has none, because that depends on who hung up."""

TIMER_EXPIRED: Final = 102
"""Recovery on timer expiry: the cause of an answered call whose BYE was lost."""

PARTY_CAUSES: Final = frozenset({16, 17, 19, 21, 31})
"""Causes which show that a person or device ended or refused the call. All others come from the network."""


@lru_cache(maxsize=1024)
def parse_sip_status(text: str) -> str:
    """Return the status code in ``486``, ``486 Busy Here`` or ``SIP/2.0 486``; empty if there is none."""
    found = _STATUS.fullmatch(text.strip())
    return found[1] if found else ""


def sip_of_cause(cause: int) -> int:
    """Return the SIP response for an unanswered call with this cause; 500 for unknown causes, as in RFC 3398."""
    return SIP_OF_Q850.get(cause, 500)


def parse_reason_header(reason: str) -> int:
    """Return the Q.850 cause in a Reason header (RFC 3326), 0 to 127; 0 if it has none."""
    found = _REASON.search(reason)
    cause = int(found[1]) if found else 0
    return cause if cause <= 127 else 0


def released_by_code(sip_code: int) -> ReleasedBy:
    """Return who ended a failed attempt, by its final SIP response: 487 means the caller, 486 the callee.

    607 also means the callee (RFC 8197), and 608 an intermediary that screens calls (RFC 8688).

    sip_code: 300 to 699, or 0 if the platform reports none.
    """
    if sip_code == 487:
        return ReleasedBy.CALLER
    if sip_code in {480, 486, 600, 603, 607}:
        return ReleasedBy.CALLEE
    return ReleasedBy.NETWORK if sip_code else ReleasedBy.UNKNOWN

"""Determines how a call through Asterisk ended: SIP response, Q.850 cause, and who hung up.

Asterisk itself only writes a disposition. The dialplan can add the SIP response, the cause, and the channel that hung
up; docs/connect/asterisk.md has the necessary lines.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from ledger.cdr import ReleasedBy
from ledger.errors import FieldError
from ledgerd.base.tables.cell_values import clean_cell
from ledgerd.cdr.platforms.fields import Values
from ledgerd.cdr.platforms.hangup_causes import TIMER_EXPIRED, parse_sip_status, released_by_code, sip_of_cause

SIP_AND_CAUSE: Final[Mapping[str, tuple[int, int]]] = {
    "ANSWERED": (200, 16), "NO ANSWER": (480, 19), "BUSY": (486, 17), "CONGESTION": (503, 34), "CANCEL": (487, 0),
    "FAILED": (0, 0), "UNKNOWN": (0, 0),
}  # fmt: skip
"""The SIP response and Q.850 cause of each disposition; 0 if several are possible."""

_OTHER_WORDS: Final[Mapping[str, str]] = {
    "ANSWER": "ANSWERED", "NOANSWER": "NO ANSWER", "CANCELED": "CANCEL", "CANCELLED": "CANCEL", "CHANUNAVAIL": "FAILED",
    "0": "NO ANSWER", "2": "FAILED", "4": "BUSY", "8": "ANSWERED", "16": "CONGESTION",
}  # fmt: skip
"""Other names of dispositions: those of the dialplan and of other programs, and the numbers written to a numeric
column."""

Q850_MAX: Final = 127
_CLEARED: Final = 16
"""Q.850 cause 16, normal clearing. If nobody answered the call, the caller hung up."""


_NO_CHANNEL: Final = 44
"""Q.850 cause 44, which a call has if its BYE was lost and PJSIP's ``rtp_timeout`` ended it (seen with 22.10)."""


class CallEnding(NamedTuple):
    """The SIP response, cause and releasing party of a call."""

    sip_code: int
    q850_cause: int
    released_by: ReleasedBy


def parse_disposition(values: Values) -> str:
    """Return the key of SIP_AND_CAUSE for a CDR's disposition, however that is spelled. Raises FieldError."""
    text = values.text("disposition")
    if text in SIP_AND_CAUSE:
        return text
    word = re.sub(r"[\s_-]+", " ", clean_cell(text)).upper()
    word = _OTHER_WORDS.get(word, word)
    if word not in SIP_AND_CAUSE:
        is_word = re.fullmatch(r"[A-Z][A-Z ]{0,30}", word, re.ASCII)
        what = f'unknown disposition "{text}"' if is_word else "unknown disposition"
        actual = "" if is_word else text
        raise FieldError(what, where="disposition", expected=", ".join(SIP_AND_CAUSE), actual=actual)
    return word


def find_ending(values: Values, disposition: str, *, is_answered: bool) -> CallEnding:
    """Return the SIP response and Q.850 cause of a call, 0 if unknown, and who hung up."""
    sip_code, usual_cause = SIP_AND_CAUSE[disposition]
    cause = values.optional_number("hangupcause", Q850_MAX) or 0
    if is_answered and cause == _NO_CHANNEL:
        return CallEnding(sip_code, TIMER_EXPIRED, ReleasedBy.NETWORK)
    if is_answered:
        return CallEnding(sip_code, cause or usual_cause, _released_by(values))
    responded = int(parse_sip_status(values.text("sip_status")) or 0)
    if responded >= 300:
        # Asterisk derives the cause from the response, often wrongly: 603 Decline becomes 34, no circuit.
        return CallEnding(responded, cause if sip_of_cause(cause) == responded else 0, released_by_code(responded))
    if disposition == "NO ANSWER" and cause == _CLEARED and _released_by(values) is ReleasedBy.CALLER:
        return CallEnding(SIP_AND_CAUSE["CANCEL"][0], cause, ReleasedBy.CALLER)
    released_by = ReleasedBy.UNKNOWN if disposition == "NO ANSWER" else released_by_code(sip_code)
    return CallEnding(sip_code, cause or usual_cause, released_by)


def _released_by(values: Values) -> ReleasedBy:
    """Return the party whose channel hung up first; NETWORK if the dialplan ended the call."""
    source = values.text("hangupsource")
    if not source:
        return ReleasedBy.UNKNOWN
    if source == values.text("channel"):
        return ReleasedBy.CALLER
    return ReleasedBy.CALLEE if source == values.text("dstchannel") else ReleasedBy.NETWORK

"""Finds the location routing number (LRN) of a call to a ported number in North America.

An LRN is personal data, and a route outlasts an erasure. So a route has only the position of the LRN in the call's
CDR, which is encrypted and erased with the other private fields.

Source: docs/adr/0059-a-route-points-to-the-lrn-in-the-cdr.md.
"""

import re
from typing import Final
from urllib.parse import unquote

from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.number_formats import dial_string

COUNTRY: Final = "+1"
UNREADABLE: Final = -1
"""In place of a position: the CDR has an LRN, but it is not a North American number."""
NATIONAL_DIGITS: Final = 10

_LRN: Final = re.compile(r"\+?1?([2-9][0-9]{9})")
_ENDING: Final = re.compile(r"[2-9][0-9]{9}\Z")
_PARAMETER: Final = re.compile(r";rn=([^;@>?]*)", re.IGNORECASE)
_SIGNIFICANT: Final = re.compile(r"[1-9](?:[^0-9]{0,2}[0-9]){5}")
"""Tells a number from what a platform writes if there is no LRN, such as 0 or N/A."""
_SEPARATORS: Final = rb"[^0-9]{0,2}"
_WRITTEN: Final = re.compile(_SEPARATORS.join([rb"([0-9])"] * NATIONAL_DIGITS))


def find_lrn(call: SourceCall, called: str) -> str | None:
    """Return the LRN at the side of a call that has this called number, in international form.

    Returns None if that number is not ported, and an empty string if its LRN is unreadable.
    """
    if not (call.lrn or "rn=" in call.raw or "RN=" in call.raw or "rn%3" in call.raw):
        return None
    stated, looked_up = _stated_lrn(call)
    if not _SIGNIFICANT.search(stated):
        return None
    digits = dial_string(stated)
    own = called[-NATIONAL_DIGITS:]
    lrn = _LRN.fullmatch(digits)
    # If the call was translated or forwarded, the LRN belongs to the number at one side only.
    owner = _ENDING.search(dial_string(looked_up))
    if digits[-NATIONAL_DIGITS:] == own or (owner and owner[0] not in {own, digits[-NATIONAL_DIGITS:]}):
        return None
    return COUNTRY + lrn[1] if lrn else ""


def _stated_lrn(call: SourceCall) -> tuple[str, str]:
    """Return the LRN as the CDR has it, and the number that it was looked up for if that is known."""
    sides = CallSides.of_call(call)
    # The caller chooses the To header, so it counts only if the CDR has no Request-URI.
    sent = sides.sent or call.request_uri or call.callee
    if _SIGNIFICANT.search(call.lrn):
        return call.lrn, sides.dial_target or sent
    for uri in (sent, call.callee if sides.sent else sides.received_uri):
        if parameter := _PARAMETER.search(unquote(uri)):
            return parameter[1], uri
    return "", ""


def locate_lrn(call: SourceCall, called: bytes, cdr: bytes) -> int | None:
    """Return the value of ``CallRoute.lrn_at`` for a record with these private fields."""
    if call.is_sensitive or (lrn := find_lrn(call, called.decode("utf-8", "replace"))) is None:
        return None
    if not lrn:
        return UNREADABLE
    digits = lrn.removeprefix(COUNTRY).encode()
    if (position := cdr.find(digits)) >= 0:
        return position
    written = (match for at in range(len(cdr)) if cdr[at] == digits[0] and (match := _WRITTEN.match(cdr, at)))
    return next((match.start() for match in written if b"".join(match.groups()) == digits), UNREADABLE)


def read_lrn_at(cdr: bytes, position: int) -> str:
    """Return the LRN at a position of a CDR, in international form; empty if it is unreadable or was erased."""
    written = _WRITTEN.match(cdr, position) if position != UNREADABLE else None
    return COUNTRY + b"".join(written.groups()).decode() if written else ""

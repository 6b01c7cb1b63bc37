"""Reads phone numbers and Call-IDs as proxies write them: numbers as digits of E.164, Call-IDs as hashes.

Source: docs/spec/protocol.md, "Calls".
"""

import re
from functools import lru_cache
from hashlib import sha256
from typing import Final

from ledgerd.cdr.emergency import is_emergency_call
from ledgerd.cdr.numbers import ANONYMOUS, CACHED_PARTIES, is_valid_by_chance, normalize_party
from ledgerd.cdr.trunks.number_formats import NATIONAL, VALID, dial_string, fit_of, international_number

WITHHELD: Final = ""
"""Stands for a number that the caller withholds."""
CALL_ID_HASH_BYTES: Final = 16
NO_CALL_ID: Final = bytes(CALL_ID_HASH_BYTES)
CALLEE_TAGS: Final = 1 << 16
"""Number of different tags of called numbers; some hundred thousand numbers share each tag."""

_NUMBER: Final = re.compile(r"\+([1-9][0-9]{2,14})(?:;ext=[0-9]+)?", re.ASCII)
_NATIONAL: Final = re.compile(r"(?:(?:sips?|tel):)?[0-9][0-9 ()/-]{5,}[0-9](?:[@;].*)?", re.ASCII | re.IGNORECASE)
_BARE: Final = re.compile(
    r"(^|<(?:sips?|tel):|^(?:sips?|tel):)(?=[1-9][0-9]{10,14}(?:$|[@;>]))", re.ASCII | re.IGNORECASE
)
"""Matches the beginning of a text up to a number that may lack its plus: 11 digits or more."""
_LOST_PLUS: Final = re.compile(r"(^|sips?:|tel:) +(?=[1-9])", re.ASCII | re.IGNORECASE)


def digits_of(text: str, region: str = "") -> str | None:
    """Return the digits of a caller or callee, without the plus.

    Empty if the number is withheld; None for a text that is no international number, such as an emergency number.

    text: SIP URI, tel URI, or a number as it is dialled.
    region: the country whose national numbers are read as well, such as ``GB``; empty: only international numbers.
    """
    if text[:1] == "+" and 8 <= len(text) <= 16 and text[1] != "0" and text.isascii() and text[1:].isdigit():
        # Most proxies write numbers so.
        return text[1:]
    dialled = dial_string(text.strip()) if region else ""
    national = international_number(dialled, NATIONAL + region) if dialled.isdecimal() else ""
    if national and is_valid_by_chance(dialled, national) and fit_of(national[1:]) == VALID:
        # The members' number ranges decide between this and ``read_number_lacking_plus``.
        return national[1:]
    party = normalize_party(text.strip(), region)
    if party in ("", ANONYMOUS):
        return WITHHELD
    found = _NUMBER.fullmatch(party)
    return found[1] if found else None


@lru_cache(maxsize=CACHED_PARTIES)
def read_number_lacking_plus(text: str) -> str | None:
    """Return the digits of an international number whose plus is missing, such as ``442071838750``.

    Returns None for any other text, also for a number with a plus. The digits may be a national number instead, because
    some switches leave out the 0 of an area code: the function that calls this one has to decide.
    """
    import phonenumbers as library

    written, count = _BARE.subn(r"\1+", text.strip(), count=1)
    digits = digits_of(written) if count else None
    if not digits:
        return None
    try:
        return digits if library.is_valid_number(library.parse(f"+{digits}")) else None
    except library.NumberParseException:
        return None


def is_national(text: str) -> bool:
    """Return whether this looks like a number in a national format, such as ``020 7183 8750``."""
    return _NATIONAL.fullmatch(text.strip()) is not None


def restore_plus(text: str) -> str:
    """Restore the plus of a number in a URL query, which arrives as a blank if the client did not escape it."""
    return _LOST_PLUS.sub(r"\1+", text, count=1) if " " in text else text


def is_number_withheld(privacy: str) -> bool:
    """Return whether a header ``Privacy`` asks for the caller's number to be withheld (RFC 3323 and RFC 3325)."""
    return not {"id", "user", "header"}.isdisjoint(part.strip().lower() for part in privacy.split(";"))


def is_emergency(text: str, region: str = "") -> bool:
    """Return whether a callee is an emergency service: ``urn:service:sos`` or an emergency number of ``region``."""
    return is_emergency_call(text.strip(), "", region)


def call_id_hash_of(call_id: str) -> bytes:
    """Return the first half of a Call-ID's SHA-256; zeros for an empty one."""
    text = call_id.strip()
    return sha256(text.encode("utf-8", "surrogateescape")).digest()[:CALL_ID_HASH_BYTES] if text else NO_CALL_ID


def callee_tag_of(digits: str) -> int:
    """Return a tag of a called number: the first two bytes of its SHA-256.

    Whoever knows the number recognises it by the tag, but nobody can find out the number from the tag.
    """
    return int.from_bytes(sha256(digits.encode("ascii", "replace")).digest()[:2])

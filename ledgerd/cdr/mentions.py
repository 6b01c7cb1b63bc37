"""Finds a person's telephone number or SIP address in any text, such as a raw CDR or the name of a trunk.

What is found gets erased, so a number must not match inside a timestamp or another person's number.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import html
import re
from collections.abc import Iterator
from enum import IntEnum
from typing import Final
from urllib.parse import unquote_to_bytes

from ledgerd.cdr.numbers import is_valid_by_chance, national_forms, other_reading

DIGITS_MIN: Final = 6
"""The fewest digits by which a phone number is recognized in a text. Fewer occur in times and counters by chance."""

DISTINCT_DIGITS_MIN: Final = 10
"""The fewest digits by which a number is recognized directly beside other digits."""
DIAL_PREFIX_DIGITS_MAX: Final = 4
"""The longest code that is dialled before a national number, such as 9 for an outside line."""
GROUPS_MAX: Final = 20
"""The most groups of digits in which a number is written."""

_ESCAPED: Final = re.compile(rb"\\u00([0-9a-fA-F]{2})")
_ESCAPED_SEPARATOR: Final = re.compile(rb"\\u20[0-2][0-9a-fA-F]|\\/")
_SEPARATOR: Final = rb"[ .()/_+\x80-\xff-]"
"""Bytes outside ASCII stand for typographic spaces and dashes. A web form sends a space as a plus."""
_BETWEEN_DIGITS: Final = re.compile(rb"(?<=[0-9])%b+(?=[0-9])" % _SEPARATOR)
_SEPARATORS: Final = rb"(?:%b|[\x00\\]|%%(?:25)?[289A-Fa-f][0-9A-Fa-f]|u[0-9A-Fa-f]{4})*" % _SEPARATOR
_SEPARATOR_STARTS: Final = rb"\x00\\%u" + _SEPARATOR[1:-1]
"""The bytes with which any of _SEPARATORS begins, as the inside of a character class."""
_RUN: Final = re.compile(rb"\+?[0-9]+(?:%b+[0-9]+)*" % _SEPARATOR)
_GROUP: Final = re.compile(r"\+?[0-9]+")
_DATE_OR_ADDRESS: Final = re.compile(
    r"[0-9]{4}([-/.])[0-9]{2}\1[0-9]{2}|[0-9]{2}([-/.])[0-9]{2}\2[12][0-9]{3}|[0-9]{1,3}(\.[0-9]{1,3}){3}"
)
_NUMBER: Final = re.compile(rf"\+?[0-9]{{{DIGITS_MIN},}}", re.ASCII)
_SIP: Final = re.compile(r"sip:([^@]+)@(.+)", re.ASCII | re.DOTALL)
_EXIT_CODES: Final = ("", "00", "011")
"""What may be dialled before a country code."""


class Mention(IntEnum):
    """Whether a text contains a party."""

    NO = 0
    NATIONAL = 1
    """It has the number in national form, and the platform is not known to be in the number's country."""
    YES = 2


class MentionFinder:
    """Searches texts for one caller or callee.

    Attributes:
        is_searchable: False for a short number, an extension or a name, which other texts may contain by chance.
        other_reading: what the number may have been recorded as if it was written without a prefix; may be empty.
    """

    def __init__(self, party: str, region: str = "") -> None:
        """party: as normalized by ``cdr.numbers``. region: the country of the platform, if it is known."""
        self._address: re.Pattern[bytes] | None = None
        self._digits = party.lstrip("+") if _NUMBER.fullmatch(party) else ""
        self._certain = set(national_forms(party, region))
        self._national, self._with_country = _national_forms_of(party) if self._digits else (set[str](), set[str]())
        self._bare, self.other_reading = other_reading(party, region) or ("", "")
        self._ending = min(self._national, key=len, default=self._digits)
        # Most texts fail this quick test.
        self._candidate = _compile_digits(self._ending)
        if address := _SIP.fullmatch(party):
            user, host = (re.escape(part.encode("utf-8", "surrogateescape")) for part in address.groups())
            self._address = re.compile(rb"(?<![\w.+-])%b@%b(?![\w-]|\.\w)" % (user, host), re.IGNORECASE)
            self._candidate = re.compile(host, re.IGNORECASE)
        self.is_searchable = bool(self._digits or self._address)

    def may_be_in(self, text: bytes) -> bool:
        """Return False only if neither ``find`` nor ``is_other_reading`` can find the party in any part of a text."""
        has_other_reading = bool(self.other_reading) and self.other_reading.encode() in text
        return has_other_reading or self._passes_quick_test(text)

    def _passes_quick_test(self, text: bytes) -> bool:
        # ``may_be_in`` needs patterns that ignore what surrounds a match.
        return self._candidate.search(text) is not None or _has_escaped_digits(text)

    def find(self, document: bytes) -> Mention:
        """Return whether a document contains the party."""
        if not self.is_searchable or not self._passes_quick_test(document):
            return Mention.NO
        if self._address is not None:
            return Mention.YES if self._address.search(searchable_text(document)) else Mention.NO
        runs = {run for text in (document, _unescape(document)) for run in _RUN.findall(text)}
        written = (run.decode("latin-1") for run in runs if self._candidate.search(run))
        return max((found for run in written for found in self._judge_run(run)), default=Mention.NO)

    def is_other_reading(self, recorded: bytes, document: bytes) -> bool:
        """Return whether a record's caller or callee is the party's number, read with another country.

        That reading may be another person's number, so the record's CDR must have the digits without any prefix.
        document: that CDR; empty if it was erased.
        """
        if not self.other_reading or recorded != self.other_reading.encode():
            return False
        if not document:
            return is_valid_by_chance(self._bare, self.other_reading)
        return re.search(rb"(?<![0-9+])%b(?![0-9])" % self._bare.encode(), _unescape(document)) is not None

    def _judge_run(self, run: str) -> Iterator[Mention]:
        """Judge each part of a run of digits and separators, which may also contain a counter or a date."""
        if _DATE_OR_ADDRESS.fullmatch(run):
            return
        groups = _GROUP.findall(run)
        for end in range(1, len(groups) + 1):
            starts = range(max(0, end - GROUPS_MAX), end)
            parts = {start: groups[start] + "".join(groups[start + 1 : end]).replace("+", "") for start in starts}
            parts = {start: part for start, part in parts.items() if part.endswith(self._ending)}
            if not parts or (end == len(groups) - 1 and self._continues_with(groups[end])):
                continue
            for start, part in parts.items():
                is_whole = start == end - 1 or (start, end) == (0, len(groups))
                # Without a trunk prefix or country code, the digits before it may be those of another country.
                is_distinct = len(part) >= DISTINCT_DIGITS_MIN and (start == 0 or part != self._ending)
                found = self._judge(part) if is_whole or is_distinct else Mention.NO
                if not found and part.startswith(("+", "00")) and _is_other_number(part.lstrip("+")):
                    break
                yield found

    def _continues_with(self, group: str) -> bool:
        """Return whether the number and the digits after it are a longer number, such as a direct line."""
        is_counter = len(group) >= DIGITS_MIN or group.startswith("00")
        return not is_counter and _is_other_number(self._digits + group)

    def _judge(self, number: str) -> Mention:
        """Return whether a whole run of digits, which ends like the party's number, is that number."""
        digits = number.lstrip("+")
        if digits in self._with_country or number in self._certain:
            return Mention.YES
        if number in self._national:
            return Mention.NATIONAL
        if number != digits or _is_other_number(digits):
            return Mention.NO
        if digits.endswith(self._digits):
            return Mention.YES
        for form in self._national - {self._ending}:
            if digits.endswith(form) and len(form) >= max(DISTINCT_DIGITS_MIN, len(digits) - DIAL_PREFIX_DIGITS_MAX):
                return self._judge(form)
        return Mention.NO


def searchable_text(document: bytes) -> bytes:
    """Return a document in three forms, in which to search for phone numbers and addresses.

    They are: unchanged, with escapes decoded, and also without the separators in numbers.
    """
    bare = _unescape(document)
    return b"\n".join((document, bare, _BETWEEN_DIGITS.sub(b"", bare)))


def _unescape(document: bytes) -> bytes:
    """Decode the escapes of URLs, JSON and XML. FreeSWITCH may encode a value twice."""
    bare = unquote_to_bytes(unquote_to_bytes(document.replace(b"\0", b"")))
    bare = _ESCAPED.sub(lambda found: bytes([int(found[1], 16)]), _ESCAPED_SEPARATOR.sub(b" ", bare))
    if b"&#" in bare:
        bare = html.unescape(bare.decode("utf-8", "surrogateescape")).encode("utf-8", "surrogateescape")
    return bare


def _compile_digits(digits: str) -> re.Pattern[bytes]:
    """Return a pattern for some digits with any separators between them."""
    parts = [digit.encode() for digit in digits]
    if len(parts) > 1:
        # This changes no match, but saves a third of the time: a repeated group is slow to fail.
        parts[0] += b"(?=[%b%b])" % (parts[1], _SEPARATOR_STARTS)
    return re.compile(_SEPARATORS.join(parts))


def _has_escaped_digits(document: bytes) -> bool:
    # Most texts have none of the first characters, and a single byte is found many times faster than a pattern.
    return (
        (b"\\" in document and b"\\u003" in document)
        or (b"&" in document and b"&#" in document)
        or (b"%" in document and re.search(rb"%3[0-9]", document) is not None)
    )


def _national_forms_of(party: str) -> tuple[set[str], set[str]]:
    """Return the digits of a number as it is written in its own country, and as it is written with its country code."""
    import phonenumbers as library

    try:
        number = library.parse(party)
    except library.NumberParseException:
        return set(), {party.lstrip("+")}
    significant = library.national_significant_number(number)
    national = {significant, re.sub(r"\D", "", library.format_number(number, library.PhoneNumberFormat.NATIONAL))}
    national = {form for form in national if form.endswith(significant)}
    with_country = {f"{code}{number.country_code}{form}" for code in _EXIT_CODES for form in national}
    return national if len(significant) >= DIGITS_MIN else set(), with_country


def _is_other_number(digits: str) -> bool:
    """Return whether digits that contain the party's are a valid international number as a whole."""
    import phonenumbers as library

    try:
        return library.is_valid_number(library.parse("+" + digits.removeprefix("00")))
    except library.NumberParseException:
        return False

"""Normalizes callers and callees: telephone numbers to E.164, everything else to a short SIP URI.

The vault finds and erases a party by this form, so it must not depend on the platform:
``sip:+442071838750@gw.test;user=phone``, ``tel:+44-20-7183-8750``, and ``020 7183 8750`` at a British carrier are the
same party.

    number                     +442071838750, and +442071838750;ext=12 where it has an extension
    emergency, short number    tel:999;phone-context=+44: what it reaches depends on the country
    withheld                   sip:anonymous@anonymous.invalid
    anything else with a host  sip:anna@host.test: user as it is, host in lower case, no parameters, no password
    the rest                   as it is

Text that is no valid number in any numbering plan stays unchanged. Nothing is guessed, and nothing raises an error.

Sources: RFC 3261, section 19.1 (SIP URIs); RFC 3966 (tel URIs); RFC 3323 (anonymity); ITU-T E.164; numbering plans are
those of the ``phonenumbers`` library.
"""

import re
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

from ledger.errors import ConfigError
from ledgerd.cdr.sip.messages import is_handset_address

if TYPE_CHECKING:
    from phonenumbers import PhoneNumber

ANONYMOUS: Final = "sip:anonymous@anonymous.invalid"
"""The URI of a caller who withheld the number (RFC 3323, 4.1.1.3)."""
CACHED_PARTIES: Final = 16_384
"""Number of parties whose normalized form is cached: about 5 MB. Parsing a national number takes some 50 us."""
DIGITS_MIN: Final = 7
"""Minimum length of a telephone number. Shorter ones are extensions and short numbers, which are not unique."""
PREFIX_DIGITS_MAX: Final = 8
"""Maximum length of a carrier's technical prefix."""
PREFIXED_DIGITS_MIN: Final = 10
"""Minimum length of a number after such a prefix. Shorter ones would be found in many account names by chance."""
NATIONAL_DIGITS_MAX: Final = 10
"""Longer numbers without a leading zero usually begin with a country code."""
USUAL_LENGTHS_MAX: Final = 4
"""In a numbering plan with more lengths than this, such as Germany's, nearly any number is a valid fixed line."""
TEXT_MAX: Final = 512
"""Maximum length of a number or address. Longer texts stay as they are."""

_E164: Final = re.compile(
    r"(?:(?:sips?|tel):)?(\+[1-9][0-9]{6,14})(?:@[^;?@]*)?(?:;user=phone)?", re.ASCII | re.IGNORECASE
)
"""The format that most platforms write, which needs no library."""
_USER_NUMBER: Final = re.compile(
    r"(?:sips?|tel):(\+?(?:[0-9][().-]*+){7}[0-9().-]*+)(?:[;@:]|$)", re.ASCII | re.IGNORECASE
)
"""A URI to a telephone number; extensions have fewer digits."""
_UNREAD_NUMBER: Final = re.compile(rb"(?:sip:)?(?:[0-9][ ().-]*){7,15}(?:@|$)")
_URI: Final = re.compile(r"(sips?|tel):(.*)", re.ASCII | re.IGNORECASE | re.DOTALL)
_NAME_ADDR: Final = re.compile(r'\s*(?:"(?:[^"\\]|\\.)*"|[^<"]*)\s*<([^<>]*)>.*', re.DOTALL)
_DIALLED: Final = re.compile(
    r"(\+?\(?[0-9][0-9 .()/-]*?)[ ]*(?:(?:;ext=|;?[ ]*(?:ext\.?|x|#)[ ]*)([0-9]{1,11}))?", re.ASCII | re.IGNORECASE
)
_NAME_AND_NUMBER: Final = re.compile(r"[^\d@()]*[^\s\d@()][^\d@()]*\(([^()]*)\)|([^()]*?)\s*\([^\d()]*\)")
"""A party as call lists show it: ``Anna Example (+442079460101)``, or the number first."""
_IPV4: Final = re.compile(r"[0-9]{1,3}(?:\.[0-9]{1,3}){3}", re.ASCII)
_TYPOGRAPHIC_CHARACTERS: Final = str.maketrans(
    {
        **dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2212", "-"),
        **dict.fromkeys("\u00a0\u2007\u2009\u202f", " "),
        **dict.fromkeys("\u200e\u200f\u202a\u202c\u2066\u2069\ufeff", ""),
    }
)
"""Dashes, blanks and invisible marks in numbers that were copied from a web page or a letter."""
_SPACING: Final = re.compile(r"[ .()/-]", re.ASCII)
_CONTEXT: Final = re.compile(r";phone-context=(\+[0-9.()-]+)(?:;|$)", re.ASCII | re.IGNORECASE)
_EXTENSION: Final = re.compile(r";ext=([0-9.()-]+)(?:;|$)", re.ASCII | re.IGNORECASE)
_WITHHELD: Final = frozenset({"anonymous", "restricted"})
"""User parts of URIs of callers who withheld their number, at any host."""
_WITHHELD_WORDS: Final = _WITHHELD | {
    "anonym", "anonymous caller", "blocked", "no caller id", "number withheld", "private", "private number",
    "unterdr\u00fcckt", "withheld", "withheld number",
}  # fmt: skip
"""Words in lower case that platforms show instead of a withheld number."""
_NOBODY: Final = frozenset(
    {"-", "--", "?", "n/a", "nan", "nil", "none", "null", "unavailable", "undefined", "unknown", "unbekannt"}
)
"""Words that platforms show if they know no number."""


@cache
def keep_compiled_plans() -> None:
    """Let ``phonenumbers`` keep its patterns, if its version can. A-Z traffic needs more of them than ``re`` caches."""
    from phonenumbers import re_util

    if (enable := getattr(re_util, "enable_pattern_cache", None)) is not None:
        enable()


def check_region(region: str) -> None:
    """Raise ConfigError unless ``region`` is empty or a known country code, such as ``GB``."""
    from phonenumbers import SUPPORTED_REGIONS

    if region and region not in SUPPORTED_REGIONS:
        expected = "a two-letter country code in upper case, e.g. GB"
        raise ConfigError("unknown region", where="region", expected=expected, actual=region)


def is_national_number(party: bytes) -> bool:
    """Return whether a party from ``normalize_party`` is a national number whose country was not known."""
    return party[:1] != b"+" and _UNREAD_NUMBER.match(party) is not None


def national_forms(party: str, region: str) -> list[str]:
    """Return the forms without a plus in which a platform may have written a number; none if it is no number.

    party: from ``normalize_party``. region: the country of the platforms, empty if it is not known.
    """
    import phonenumbers as library

    digits = _SPACING.sub("", party)
    if digits.isascii() and digits.isdecimal():
        return [digits] if len(digits) >= DIGITS_MIN else []
    if not (digits[:1] == "+" and digits[1:].isascii() and digits[1:].isdecimal()):
        return []
    number = _parse_with_library(digits, region)
    if not region or number is None or number.country_code != library.country_code_for_region(region):
        return [digits[1:]]
    national = library.format_number(number, library.PhoneNumberFormat.NATIONAL)
    forms = (re.sub(r"\D", "", national), library.national_significant_number(number), digits[1:])
    return list(dict.fromkeys(forms))


def find_callee(to: str, request_uri: str, region: str = "") -> str:
    """Return where a call was sent: the Request-URI if it has another telephone number than ``to``, else ``to``.

    The Request-URI is ignored if it is only the address of a telephone, such as an IMSI or an account name. It is also
    ignored if it has the number of ``to`` in national form, or after a carrier's prefix. The caller chooses ``to``, so
    a Request-URI that is a complete number counts even if one of the two ends in the other. region: the country of
    national numbers.
    """
    sent = _USER_NUMBER.match(unquote(request_uri)) if request_uri != to else None
    if sent is None:
        return to
    asked = _USER_NUMBER.match(unquote(to))
    if asked is not None and asked[1] == sent[1]:
        return to
    if is_handset_address(request_uri) and not _is_valid(sent[1], region):
        return to
    if asked is None:
        return request_uri
    sent_number = _SPACING.sub("", sent[1])
    asked_number = _SPACING.sub("", asked[1])
    if sent_number == asked_number:
        return to
    digits = sent_number.lstrip("+0")
    others = asked_number.lstrip("+0")
    if sent_number[0] == "+":
        is_prefixed = asked_number[0] == "+" and digits.endswith(others) and not _is_complete(sent_number, region)
        return to if is_prefixed else request_uri
    if not (digits.endswith(others) or others.endswith(digits)):
        return request_uri if _may_be_number(sent_number, asked_number, region) else to
    if asked_number[0] == "+" and digits == others and not re.match("0[1-9]", sent_number):
        return to
    is_same = normalize_party(sent_number, region) == normalize_party(asked_number, region)
    return to if is_same or not _is_complete(sent_number, region) else request_uri


def _may_be_number(sent: str, asked: str, region: str) -> bool:
    """Return whether digits without a plus may be a telephone number, possibly after a carrier's prefix.

    asked: the dialled number, whose country is assumed if there is no ``region``.
    """
    import phonenumbers as library

    if not region and asked[0] == "+" and (dialled := _parse_with_library(asked, "")) is not None:
        region = library.region_code_for_country_code(dialled.country_code or 0)
    if sent[0] == "0" or region not in library.SUPPORTED_REGIONS:
        return True
    prefixes = range(min(PREFIX_DIGITS_MAX, max(len(sent) - PREFIXED_DIGITS_MIN, 0)) + 1)
    return any(_is_valid(sent[length:], region) for length in prefixes)


def _is_valid(digits: str, region: str) -> bool:
    """Return whether digits are a number in use, in the national form of ``region`` or with a country code."""
    import phonenumbers as library

    readings = (_parse_with_library(text, region) for text in (digits, "+" + digits.removeprefix("00")))
    return not _IPV4.fullmatch(digits) and any(each is not None and library.is_valid_number(each) for each in readings)


def _is_complete(number: str, region: str) -> bool:
    """Return whether a number can be dialled as it stands, internationally or within ``region``."""
    import phonenumbers as library

    if number.startswith(("+", "00")):
        parsed = _parse_with_library("+" + number.lstrip("+0"), region)
        return parsed is not None and library.is_possible_number(parsed)
    readings = (_parse_with_library(text, region) for text in (number, "+" + number)) if region else ()
    return any(parsed is not None and library.is_valid_number(parsed) for parsed in readings)


def normalize_party(text: str, region: str = "") -> str:
    """Return the canonical spelling of a caller or callee.

    text: a SIP or tel URI, with or without a display name, or a number in any common format; other text is returned
    unchanged. region: the country of national numbers, ``GB``; empty: only international numbers are recognized.
    """
    found = _E164.fullmatch(text)
    return found[1] if found else _normalize_uncommon(text, region)


@lru_cache(maxsize=CACHED_PARTIES)
def _normalize_uncommon(text: str, region: str) -> str:
    """Return the result of ``normalize_party`` for any text but a plain E.164 number."""
    if len(text) > TEXT_MAX:
        return text
    named = _NAME_ADDR.fullmatch(text)
    address = (named[1] if named else text).strip()
    # The same steps as in normalize_party(), so that normalizing a result again does not change it.
    found = _E164.fullmatch(address)
    if found:
        return found[1]
    uri = _URI.fullmatch(address)
    if not uri:
        return (
            _parse_number(address, region)
            or _number_at_host(address, region)
            or _parse_name_and_number(address, region)
        )
    if uri[1].lower() == "tel":
        return _normalize_tel(address, uri[2], region)
    return _normalize_sip(uri[2], region)


def _number_at_host(text: str, region: str) -> str:
    """Return the number in a SIP address that lacks ``sip:``, ``+442071838750@gw.test``; empty for any other text."""
    party = _normalize_sip(text, region) if "@" in text else ""
    return party if party.startswith(("+", "tel:")) else ""


def _parse_name_and_number(text: str, region: str) -> str:
    """Return the number in a text such as ``Anna Example (+442079460101)``; other text is returned unchanged.

    Words for a withheld number become ANONYMOUS, and words for an unknown number become an empty text.
    """
    word = text.lower()
    if word in _WITHHELD_WORDS:
        return ANONYMOUS
    if word in _NOBODY:
        return ""
    found = _NAME_AND_NUMBER.fullmatch(text)
    return (found and _parse_number((found[1] or found[2] or "").strip(), region)) or text


def _normalize_tel(address: str, rest: str, region: str) -> str:
    """Return the party in a tel URI (RFC 3966). A local number is completed by its phone-context."""
    subscriber = rest.partition(";")[0]
    extension = _EXTENSION.search(rest)
    if extension:
        subscriber += ";ext=" + _SPACING.sub("", extension[1])
    context = _CONTEXT.search(rest)
    if subscriber.startswith("+") or not context:
        # A phone-context that is a domain means a private numbering plan.
        is_private = ";phone-context=" in rest.lower() and not subscriber.startswith("+")
        return (not is_private and _parse_number(subscriber, region)) or address
    prefix = _SPACING.sub("", context[1])
    subscriber = _SPACING.sub("", subscriber)
    return _parse_number(subscriber, _region_of_country_code(prefix)) or f"tel:{subscriber};phone-context={prefix}"


def _region_of_country_code(prefix: str) -> str:
    """Return the main country with the country code ``prefix``: ``GB`` for ``+44``; empty if the code is invalid."""
    import phonenumbers as library

    found = library.region_code_for_country_code(int(prefix[1:])) if len(prefix) <= 4 else ""
    return found if found in library.SUPPORTED_REGIONS else ""


def _normalize_sip(rest: str, region: str) -> str:
    """Return the party in a SIP URI, given without its scheme."""
    # If the user part is a telephone number, it may have parameters before the @ (RFC 3261, 19.1.6).
    user, at, host = rest.rpartition("@")
    if not at:
        return _parse_number(rest.partition(";")[0], region) or f"sip:{_normalize_host(rest)}"
    user = user.partition(":")[0]
    host = _normalize_host(host)
    name, _, parameters = user.partition(";")
    dialled = unquote(name, errors="surrogateescape")
    if dialled.lower() in _WITHHELD or host == "anonymous.invalid":
        return ANONYMOUS
    if host.endswith(".invalid") and dialled.lower() in _WITHHELD_WORDS | _NOBODY:
        return ANONYMOUS if dialled.lower() in _WITHHELD_WORDS else ""
    extension = _EXTENSION.search(";" + parameters)
    if extension:
        dialled += ";ext=" + _SPACING.sub("", extension[1])
    return _parse_number(dialled, region) or f"sip:{name}@{host}"


def _normalize_host(text: str) -> str:
    """Return host and port of a SIP address, without parameters and headers. SIP's default port is left out."""
    return re.split(r"[;?]", text, maxsplit=1)[0].strip().lower().removesuffix(":5060")


def _parse_number(text: str, region: str) -> str:
    """Return a telephone number as E.164, or as a short number of its country; empty if ``text`` is no number."""
    text = text if text.isascii() else text.translate(_TYPOGRAPHIC_CHARACTERS).strip()
    dialled = _DIALLED.fullmatch(text)
    if not dialled or _is_ipv4_address(text):
        return ""
    # +44 (0)20 7183 8750: the zero is only dialled within the country.
    written = dialled[1].replace("(0)", "", 1) if dialled[1].startswith("+") else dialled[1]
    digits = _SPACING.sub("", written)
    number = _parse_international(digits) if digits.startswith("+") else _parse_national(digits, region)
    return f"{number};ext={dialled[2]}" if number.startswith("+") and dialled[2] else number


def _is_ipv4_address(text: str) -> bool:
    """Return whether ``text`` is an IPv4 address, unlike 442.079.460.101, a number with thousands separators."""
    return _IPV4.fullmatch(text) is not None and all(part == str(min(int(part), 255)) for part in text.split("."))


def _parse_international(digits: str) -> str:
    """Return an international number if its length is valid, else an empty text."""
    return digits if 7 <= len(digits) - 1 <= 15 and digits[1] != "0" else ""


def _parse_national(digits: str, region: str) -> str:
    """Return a number dialled in ``region`` as E.164, or as a short number of that country; empty if it is invalid.

    Without a region, only international numbers that begin with 00 are valid.
    """
    import phonenumbers as library

    if not region:
        # 00 is what ITU-T E.123 recommends in front of international numbers; without it, a valid one is required.
        if digits.startswith("00"):
            return _parse_international("+" + digits[2:])
        return ""
    if _is_short_number(digits, region):
        return f"tel:{digits};phone-context=+{library.country_code_for_region(region)}"
    number = _parse_with_library(digits, region)
    if number is None:
        return ""
    is_valid = library.is_valid_number(number)
    if is_valid and not is_valid_by_chance(digits, _format_e164(number)):
        return _format_e164(number)
    international = _parse_with_library("+" + digits, region)
    if international is not None and library.is_valid_number(international):
        return _format_e164(international)
    if is_valid:
        # Its country is unknown if it also has the length of a foreign number.
        return "" if international is not None and library.is_possible_number(international) else _format_e164(number)
    # The library does not know this number range. With the national prefix, it is a telephone number nevertheless.
    metadata = library.PhoneMetadata.metadata_for_region(region)
    prefix = (metadata and metadata.national_prefix) or ""
    is_dialled = digits.startswith("00") or (prefix and digits.startswith(prefix))
    reason = library.is_possible_number_with_reason(number)
    return _format_e164(number) if is_dialled and reason == library.ValidationResult.IS_POSSIBLE else ""


def is_valid_by_chance(digits: str, number: str) -> bool:
    """Return whether long digits are a valid national number only because their country allows almost any length.

    number: the digits as a national number, in international form.
    """
    import phonenumbers as library

    if len(digits) <= NATIONAL_DIGITS_MAX or digits[0] == "0" or number[1:] == digits or not number.endswith(digits):
        return False
    code = int(number.removesuffix(digits) or 0)
    plan = library.PhoneMetadata.metadata_for_region(library.region_code_for_country_code(code))
    lengths = plan.general_desc.possible_length if plan and plan.general_desc else ()
    is_mobile = library.number_type(library.PhoneNumber(code, int(digits))) == library.PhoneNumberType.MOBILE
    return len(lengths) > USUAL_LENGTHS_MAX and not is_mobile


def other_reading(party: str, region: str) -> tuple[str, str] | None:
    """Return digits by which a platform may have written a number, and what else they may have been taken for.

    In Germany, 4532123456 is either +4532123456 or +494532123456. None if there is no such pair.
    """
    from phonenumbers import country_code_for_region

    if not region or not _E164.fullmatch(party):
        return None
    home = f"+{country_code_for_region(region)}"
    if party.startswith(home):
        return party.removeprefix(home), "+" + party.removeprefix(home)
    national = _parse_with_library(party[1:], region)
    return None if national is None else (party[1:], _format_e164(national))


def _is_short_number(digits: str, region: str) -> bool:
    import phonenumbers as library

    number = _parse_with_library(digits, region) if len(digits) <= 6 else None
    return library.is_emergency_number(digits, region) or (
        number is not None and library.is_valid_short_number_for_region(number, region)
    )


def _parse_with_library(digits: str, region: str) -> PhoneNumber | None:
    import phonenumbers as library

    keep_compiled_plans()
    try:
        return library.parse(digits, region)
    except library.NumberParseException:
        return None


def _format_e164(number: PhoneNumber) -> str:
    import phonenumbers as library

    return library.format_number(number, library.PhoneNumberFormat.E164)

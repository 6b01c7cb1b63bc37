"""Recognizes emergency calls: those to ``urn:service:sos``, and those to an emergency number of the country.

Sources: RFC 5031, section 4.2 (``urn:service:sos``); emergency numbers are those of the ``phonenumbers`` library.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Final

from ledgerd.cdr.numbers import normalize_party

_NAME: Final = r'(?:(?:\s*"(?:[^"\\]|\\.)*"\s*|[^<>":@]*)<)?\s*'
"""Matches an optional display name. Neither it nor a URI parameter can make a call an emergency call."""
_URN: Final = re.compile(_NAME + r"urn:service:sos(?![\w-])", re.ASCII | re.IGNORECASE)
"""Matches ``urn:service:sos`` and the services below it, such as ``urn:service:sos.police``."""
_SHORT_NUMBER: Final = re.compile(
    _NAME + r"(?:(?:sips?|tel):)?([0-9]{2,6})(?:[@;>].*)?", re.ASCII | re.IGNORECASE | re.DOTALL
)
DIGITS_MAX: Final = 6
_SHORT_END: Final = len("sips:") + DIGITS_MAX + 1
"""In a SIP URI with such a short number, the host begins at this position at the latest."""


@lru_cache(maxsize=8)
def emergency_numbers(region: str) -> frozenset[str]:
    """Return the emergency numbers of a country, ``GB``; none if the country is unknown."""
    import phonenumbers as library

    dialled = [f"{number:0{digits}}" for digits in (2, 3) for number in range(10**digits)]
    return frozenset(number for number in dialled if region and library.is_emergency_number(number, region))


def is_emergency_call(callee: str, request_uri: str, region: str) -> bool:
    """Return whether a call went to an emergency service, by its callee and request URI."""
    # Nearly all parties are SIP URIs with longer numbers, and comparing a few characters is faster than a search.
    if request_uri[:4] != "sip:" and _URN.match(request_uri):
        return True
    if callee[:4] != "sip:" and _URN.match(callee):
        return not _is_abroad(request_uri, region)
    if not region or (callee[:4] == "sip:" and callee.find("@", 0, _SHORT_END) < 0):
        return False
    found = _SHORT_NUMBER.fullmatch(callee)
    return found is not None and found[1] in emergency_numbers(region) and not _is_abroad(request_uri, region)


def _is_abroad(request_uri: str, region: str) -> bool:
    """Return whether a call was sent to another country. The caller chooses ``To``, and may name 112 there."""
    import phonenumbers as library

    number = normalize_party(request_uri, region)
    return bool(region) and number[:1] == "+" and not number.startswith(f"+{library.country_code_for_region(region)}")


def emergency_search_texts(region: str) -> dict[bytes, tuple[bytes, ...]]:
    """Return texts for a quick search: every CDR of an emergency call contains at least one, and few others do.

    The result has groups of such texts. The key of a group is a shorter text that all of them contain, such as the
    emergency number. In a CDR without the key, the texts themselves need not be searched for.
    """
    forms = (":%s@", '"%s"', ",%s,", "tel:%s")
    by_number = {
        number.encode(): tuple(form.replace("%s", number).encode() for form in forms)
        for number in sorted(emergency_numbers(region))
    }
    return {b"service:sos": (b"service:sos",), **by_number}


def documents_with(texts: Mapping[bytes, Sequence[bytes]], documents: Iterable[bytes]) -> list[bytes]:
    """Return the documents that contain at least one of ``texts``, given as ``emergency_search_texts`` returns them."""
    found = []
    for document in documents:
        for common, group in texts.items():
            # Most documents have none of the numbers, and need only one search for each.
            if common in document and any(text in document for text in group):
                found.append(document)
                break
    return found

"""Finds the destinations of a price list that an invoice calls by other names.

``United Kingdom - Mobile``, ``UK Mobile`` and ``Vereinigtes Königreich Mobilfunk`` are one destination. A name is a
country, found in any language, and further words. Names of different countries never match.
"""

import re
import unicodedata
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache, lru_cache
from itertools import combinations
from typing import Final, NamedTuple

from ledgerd.rating.decks.place_names import load_geodata

MOBILE: Final = "mobile"
CACHED_NAMES: Final = 65_536
COUNTRY_WORDS_MAX: Final = 8
"""Number of words in the longest name of a country."""
COMPARED_WORDS_MAX: Final = 8
"""A name with more words than this, besides the country, matches only names with the same words."""
_MOBILE_WORD: Final = re.compile(
    r"mob|mobiles?|cells?|cellular|gsm|mobil|mobilfunk|mobilnetz|movil(?:es)?|mobiel|mobilni|"
    r"mobili|movel|moveis|celular(?:es)?|cellular[ei]|mobilt?e|komorkow[ae]|portables?|wireless|handy|мобильны[еи]"
)
_IGNORED_WORD: Final = re.compile(
    r"fix(?:ed|es?|os?)?|fij[oa]s?|fiss[oi]|landlines?|proper|pstn|geographic|festnetz|national|all|others?|rest|outbound|"
    r"termination|traffic|calls?|voice|to|the|of|and|peak|off|offpeak|day|daytime|night|evening|weekends?|"
    r"programmable|trunking|minutes?|outgoing|international|vast|fast|fastnet|stacjonarn[ae]|pevn[ae]|nach|vers|a"
)
"""Words that are ignored because they do not distinguish destinations: a network that is not mobile is fixed, and lines
for certain hours are recognised by their prices.
"""
_ALIASES: Final = {
    "GB": ("uk", "gb", "gbr", "great britain", "u k", "großbritannien", "grossbritannien", "grande bretagne"),
    "US": ("us", "usa", "u s a", "u s", "united states of america", "united states usa"),
    "AE": ("uae", "u a e"),
    "KR": ("korea", "south korea", "korea south", "korea republic", "republic of korea", "korea rep"),
    "CD": ("drc", "democratic republic of congo", "congo democratic republic", "dr congo", "congo dem rep"),
    "CG": ("congo", "republic of congo"),
    "CI": ("ivory coast", "cote divoire"),
    "RU": ("russian federation",),
    "CZ": ("czechia", "czech rep"),
    "NL": ("holland",),
    "DE": ("deu",),
    "FR": ("fra",),
    "VN": ("viet nam",),
    "HK": ("hong kong", "hongkong"),
    "DO": ("dominican rep",),
    "SA": ("ksa",),
    "VG": ("virgin islands british", "virgin islands uk", "bvi"),
    "VI": ("us virgin islands", "virgin islands us", "virgin islands usa", "virgin islands american"),
    "TT": ("trinidad tobago", "trinidad"),
    "XK": ("kosovo",),
    "MO": ("macau", "macao"),
    "MM": ("burma",),
    "TL": ("east timor",),
}
_LANGUAGES: Final = re.findall(
    "[a-z]+", "ar bg ca cs da de el es et fi fr he hr hu id it ja ko lt lv nb nl no pl pt ro ru sk sl sr sv tr uk zh"
)
"""In other languages, too many names of countries are ordinary English words: ``Sip`` is Cyprus."""
_WORD: Final = re.compile(r"[^\W_]+")


class DestinationWords(NamedTuple):
    """The name of a destination, split into countries and other words."""

    countries: frozenset[str]
    """Codes as ``GB``: one country, all countries that share a telephone code, or none if the name has no country."""
    words: frozenset[str]
    """The other words; ``mobile`` replaces its translations."""

    @property
    def is_mobile(self) -> bool:
        """Return whether the destination is in mobile networks."""
        return MOBILE in self.words


@lru_cache(maxsize=CACHED_NAMES)
def parse_destination_name(text: str) -> DestinationWords:
    """Return the countries and other words in a destination's name.

    text: a name, or a country code such as ``+355`` for calls whose destination is not in the price list.
    """
    if re.fullmatch(r"\+[0-9]{0,3}", text):
        from phonenumbers import COUNTRY_CODE_TO_REGION_CODE as KNOWN

        return DestinationWords(frozenset(KNOWN.get(int(text[1:] or 0), ())), frozenset())
    words = _split_words(text)
    known = _countries_by_words()
    spans = [
        (first, last)
        for first in range(len(words))
        for last in range(first + 1, min(first + COUNTRY_WORDS_MAX, len(words)) + 1)
        if tuple(words[first:last]) in known
    ]
    country = frozenset[str]()
    if spans:
        first, last = max(spans, key=lambda span: (span[1] - span[0], -span[0]))
        country = frozenset([known[tuple(words[first:last])]])
        words = words[:first] + words[last:]
    others = (MOBILE if _MOBILE_WORD.fullmatch(word) else word for word in words if not _IGNORED_WORD.fullmatch(word))
    return DestinationWords(country, frozenset(others))


def country_codes_of(text: str) -> tuple[str, ...]:
    """Return the calling codes of the countries that a destination's name contains, such as ``44``."""
    from phonenumbers import country_code_for_region

    return tuple(str(country_code_for_region(country)) for country in parse_destination_name(text).countries)


def country_of_code(code: str) -> str:
    """Return the English name of the country with an ISO code such as ``DE``; empty if there is none."""
    names = country_names().get(code.upper(), {"en": ""})
    # A name that is the same as in another language refers to it: "*de".
    return names[names["en"][1:]] if names["en"].startswith("*") else names["en"]


def _split_words(text: str) -> list[str]:
    plain = "".join(one for one in unicodedata.normalize("NFKD", text.lower()) if not unicodedata.combining(one))
    # A name may begin with its prefix: "+44 United Kingdom".
    plain = re.sub(r"^\+?[0-9]+[ :-]+(?=[^\W0-9])|\(\+?[0-9]+\)", "", plain)
    return _WORD.findall(plain.replace("'", "").replace("\u2019", ""))


@cache
def country_names() -> dict[str, dict[str, str]]:
    """Return the names of each country by language, from the library ``phonenumbers``."""
    countries: dict[str, dict[str, str]] = load_geodata("locale").LOCALE_DATA
    return countries


@cache
def _countries_by_words() -> dict[tuple[str, ...], str]:
    """Return the code of each country by the words of its names."""
    countries = country_names()
    found: dict[tuple[str, ...], str] = {}
    for is_english in (False, True):
        for code, names in countries.items():
            for name in (
                [country_of_code(code)]
                if is_english
                else [names[language] for language in _LANGUAGES if language in names]
            ):
                if not name.startswith("*"):
                    found[tuple(_split_words(name))] = code
    found |= {tuple(name.split()): code for code, names in _ALIASES.items() for name in names}
    return {words: code for words, code in found.items() if words}


def match_destination_names(invoiced: Sequence[str], listed: Collection[str]) -> dict[str, set[str]]:
    """Return for each destination on an invoice the destinations of the price list that it includes.

    If the price list is more detailed, its ``Germany Mobile O2`` belongs to ``Germany Mobile`` on the invoice, unless
    the invoice names O2 as well. If the invoice is more detailed, its ``Germany Mobile O2`` gets ``Germany Mobile`` of
    the price list.
    """
    matches: dict[str, set[str]] = {name: set() for name in invoiced}
    lines = _index_names(matches)
    destinations = _index_names(listed)
    for (country, words), texts in destinations.items():
        for line in lines.get((country, words)) or _broader_names(country, words, lines, keeps_mobile=True):
            matches[line].update(texts)
    with_mobile = {country for country, words in destinations if MOBILE in words}
    for (country, words), texts in lines.items():
        for line in texts:
            if not matches[line]:
                matches[line].update(_broader_names(country, words, destinations, keeps_mobile=country in with_mobile))
    return matches


_Index = Mapping[tuple[str, frozenset[str]], list[str]]


def _index_names(texts: Iterable[str]) -> _Index:
    """Return names by their country, empty if they have none, and their other words."""
    index: defaultdict[tuple[str, frozenset[str]], list[str]] = defaultdict(list)
    for text in texts:
        name = parse_destination_name(text)
        for country in name.countries or [""]:
            # A name without any distinguishing word, such as "Calls", equals only itself.
            index[country, name.words if country or name.words else frozenset([text.lower()])].append(text)
    return dict(index)


def _broader_names(country: str, words: frozenset[str], index: _Index, *, keeps_mobile: bool) -> list[str]:
    """Return the most specific names of a country that have only some of ``words``.

    keeps_mobile: a name for mobile networks is never part of one for fixed networks.
    """
    if not country or len(words) > COMPARED_WORDS_MAX:
        return []
    kept = words & {MOBILE} if keeps_mobile else frozenset[str]()
    for size in reversed(range(len(words - kept))):
        parts = combinations(words - kept, size)
        if names := [name for part in parts for name in index.get((country, kept.union(part)), ())]:
            return names
    return []

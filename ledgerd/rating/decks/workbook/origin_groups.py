"""Finds the callers that an origin's name stands for. The deck's own definition takes precedence over ours."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.time_columns import format_utc
from ledgerd.rating.decks.calling_codes import calling_code_of
from ledgerd.rating.decks.destination_names import parse_destination_name
from ledgerd.rating.decks.price_conditions import find_eea_or_europe, region_codes
from ledgerd.rating.decks.workbook.code_sheets import names_by_line
from ledgerd.rating.decks.workbook.sheet_loader import SheetLoader
from ledgerd.rating.decks.workbook.sheets import Sheet, UnusableSheetError, name_key

TITLE: Final = -1
"""In place of a column: the title of a sheet that lists only one group."""
INVALID_WORDS: Final = re.compile(
    r"\b(?:invalid|anonymous|withheld|ungültig\w*)\b|^(?:unknown|missing|blank|empty)$|"
    r"\b(?:no|without|missing|unknown|empty|blank|manipulated)(?: valid| an?)* "
    r"(?:cli|ani|a ?number|number|caller|origin)"
)
_FILLER: Final = re.compile(
    r"\b(?:rates?|prices?|surcharges?|surcharged|tariffs?|per|min|minute|eur|usd|gbp|chf|from|for|calls?|callers?|"
    r"orig\w*|based|countries|country|list|codes?|dial\w*|prefix\w*|members?|states|the|cli|a number|definitions?)\b"
)
_GENERAL: Final = re.compile(r"|all|any|default|standard|base|general|n a|none|no surcharge")
_REST: Final = re.compile(r"row|ro ?w|(?:all |any )?others?|rest(?: of)?(?: world)?|world|remaining")
_OUTSIDE: Final = re.compile(r"(?:non|not|outside(?: of)?|extra) ?(.+)")
_REGION: Final = re.compile(r"(?:eu ?)?(?:eea|eer|ewr|eu)(?: eu)?|europe")
_REGION_KEYS: Final = ("eea", "eueea", "eeaeu", "eer", "ewr", "eu", "europe")
_CONJUNCTION: Final = re.compile(r"\b(?:and|or|incl\w*)\b|[/&,(+]", re.IGNORECASE)
_QUALIFIER: Final = re.compile(r"\b(?:set|plan|table|dest\w*)\b")
_CODE_LIST: Final = re.compile(r"\+?[1-9][0-9]*(?:\s*[,;/|]\s*\+?[1-9][0-9]*)*")
_SHARED_CODES: Final = frozenset({1, 7})
"""Codes whose countries can be told apart only by further digits."""


class Origin(NamedTuple):
    """The callers to whom a rate applies."""

    name: str
    codes: frozenset[str] = frozenset()
    is_rest: bool = False
    """It also has all callers who are in no other group."""
    excluded: frozenset[str] = frozenset()
    """For a name such as non-EEA, the callers who are never among that rest."""
    is_invalid: bool = False
    """It has the callers without a valid number."""
    is_assumed: bool = False
    """The deck names the region, but does not list it."""

    @property
    def is_region(self) -> bool:
        """Return whether it is named after the EEA or Europe."""
        return bool(_REGION.fullmatch(_plain(self.name)))

    @property
    def is_outside(self) -> bool:
        """Return whether it is meant for everyone else, even if the deck lists its codes."""
        plain = _plain(self.name)
        return self.is_rest or bool(_OUTSIDE.fullmatch(plain) or _REST.fullmatch(plain))


class _Member(NamedTuple):
    """A row of a sheet of groups."""

    names: Mapping[int, str]
    """By column, the key of its text."""
    origin: Origin


class Link(NamedTuple):
    """The columns by which a sheet of rates refers to a sheet of groups."""

    groups: Sheet
    pairs: Mapping[int, int]
    """For each column of the rates, the column of the groups that has the same names."""


class OriginGroups:
    """The groups that the sheets of a deck define.

    Attributes:
        used: the sheets that a rate has referred to.
    """

    def __init__(self, loader: SheetLoader, sheets: Sequence[Sheet], caller_digits: int) -> None:
        self._loader = loader
        self._sheets = sheets
        self._caller_digits = caller_digits
        self._members: dict[Sheet, list[_Member]] = {}
        self._names = {
            sheet: {TITLE: {name_key(_plain(sheet.title))} - {""}}
            | {column: set(map(name_key, sheet.values(column))) - {""} for column in _name_columns(sheet)}
            for sheet in sheets
        }
        self.used: set[Sheet] = set()

    def link(self, rates: Sheet) -> Link | None:
        """Return how a sheet of rates names the deck's groups; None if it does not."""
        best = None
        best_count = 0
        columns = dict.fromkeys([*rates.origin_columns, *rates.text_columns])
        values = {column: set(map(name_key, rates.values(column))) - {""} for column in columns if self._sheets}
        for sheet, names in self._names.items():
            pairs = {}
            count = 0
            for column, own in values.items():
                rank = {at: (len(own & theirs), _same_name(rates, column, sheet, at)) for at, theirs in names.items()}
                other = max(rank, key=rank.__getitem__)
                shared, is_same_name = rank[other]
                is_called = re.search("dest|country", rates.words[column]) or column in rates.destination_columns[:1]
                if is_called and column not in rates.origin_columns:
                    # A group may be defined for one destination, but a country in a group is a caller's.
                    is_linked = is_same_name and bool(re.search(r"\bdest", rates.words[column]))
                else:
                    is_linked = column in rates.origin_columns or 2 * shared >= len(own)
                if shared and is_linked:
                    pairs[column] = other
                    count += shared * (not _QUALIFIER.search(rates.words[column]))
            if count > best_count:
                best = Link(sheet, pairs)
                best_count = count
        return best

    def origin_of_row(self, rates: Sheet, row: Sequence[str], link: Link | None) -> Origin | None:
        """Return the callers of a row's rate; None if it is for all. Raises UnusableSheetError for an unknown name."""
        columns = label_columns(rates, link)
        labels = [row[column] for column in columns if not is_general(row[column]) or self._defines(row[column])]
        if not labels:
            return None
        name = " / ".join(dict.fromkeys(labels))
        if link is not None:
            wanted = {other: name_key(row[column]) for column, other in link.pairs.items() if row[column]}
            names_group = any(row[column] for column in columns if column in link.pairs)
            if names_group and (origin := self._collect(name, link.groups, wanted)):
                self.used.add(link.groups)
                return self._with_meaning_of_name(origin)
            if names_group and any(self._defines(label) for label in labels) and len(wanted) > 1:
                raise UnusableSheetError(f"sheet {link.groups.title} does not define the origin {name} for these calls")
        # A column of codes is more exact than the name beside it.
        for label in sorted(labels, key=lambda text: not _CODE_LIST.fullmatch(text)):
            if origin := self.find(label) or self._listed_in_cell(label):
                return origin
        raise UnusableSheetError(f"no sheet defines the origin {name}")

    def find(self, text: str) -> Origin | None:
        """Return the callers that a name or heading stands for; None if it names none."""
        plain = _plain(text)
        for key in (name_key(text), name_key(plain)):
            for sheet, names in self._names.items():
                for column in (column for column, keys in names.items() if key in keys):
                    if origin := self._collect(text, sheet, {column: key}):
                        self.used.add(sheet)
                        return self._with_meaning_of_name(origin)
        origin = self._with_meaning_of_name(Origin(text))
        return origin if origin != Origin(text) else None

    def region_codes(self) -> frozenset[str]:
        """Return the deck's own list of the EEA or Europe; empty if it has none."""
        for key in _REGION_KEYS:
            for sheet, names in self._names.items():
                for column in (column for column, keys in names.items() if key in keys):
                    if (origin := self._collect(key.upper(), sheet, {column: key})) and origin.codes:
                        self.used.add(sheet)
                        return origin.codes
        return frozenset()

    def _defines(self, text: str) -> bool:
        return any(name_key(text) in keys for names in self._names.values() for keys in names.values())

    def is_defined(self, heading: str) -> bool:
        """Return whether a heading names one of the deck's own groups."""
        return self._defines(heading) or self._defines(_plain(heading))

    def _with_meaning_of_name(self, origin: Origin) -> Origin:
        """Complete a group by the usual meaning of its name, as far as the deck does not list its callers."""
        words = split_column_name(origin.name)
        origin = origin._replace(is_invalid=origin.is_invalid or bool(INVALID_WORDS.search(words)))
        # As in "Non-EEA or invalid CLI".
        plain = _plain(_CONJUNCTION.split(origin.name)[0] if origin.is_invalid else origin.name)
        if origin.codes:
            return origin
        if (outside := _OUTSIDE.fullmatch(plain)) and (inside := self.find(outside[1])) and inside.codes:
            return origin._replace(is_rest=True, excluded=inside.codes, is_assumed=inside.is_assumed)
        if _REGION.fullmatch(plain):
            if own_codes := self.region_codes():
                return origin._replace(codes=own_codes)
            region = find_eea_or_europe(plain if plain == "europe" else "EEA")
            return origin._replace(codes=frozenset(region_codes(region)), is_assumed=True)
        return origin._replace(is_rest=origin.is_rest or bool(_REST.fullmatch(plain)))

    def _listed_in_cell(self, text: str) -> Origin | None:
        codes = re.findall("[0-9]+", text) if _CODE_LIST.fullmatch(text) else _codes_of_countries(text)
        return Origin(text, self._usable(codes, text)) if codes and all(map(calling_code_of, codes)) else None

    def _collect(self, name: str, sheet: Sheet, wanted: Mapping[int, str]) -> Origin | None:
        """Return the callers in the rows of a sheet that have certain names in certain columns."""
        if sheet not in self._members:
            self._members[sheet] = list(self._read_members(sheet))
        members = [member.origin for member in self._members[sheet] if wanted.items() <= member.names.items()]
        if not members:
            return None
        for member in members:
            if member.name and member == Origin(member.name):
                raise UnusableSheetError(f"sheet {sheet.title} has no codes for {member.name}")
        return Origin(
            name,
            self._usable({code for member in members for code in member.codes}, name),
            is_rest=any(member.is_rest for member in members),
            is_invalid=any(member.is_invalid for member in members),
        )

    def _read_members(self, sheet: Sheet) -> Iterator[_Member]:
        codes = defaultdict[int, set[str]](set)
        closed_lines = set[int]()
        rows = self._loader.read_codes(sheet, are_callers=True) if sheet.code_columns else []
        for code in rows:
            if code.action == "rate":
                codes[code.line].add(code.prefix)
            else:
                closed_lines.add(code.line)
        if len(dates := {code.from_ms for code in rows}) > 1 or closed_lines:
            day = format_utc(max(dates))[:10]
            dated = f", including those dated {day}," if max(dates) else ""
            reading = f"the changes to the origin groups on sheet {sheet.title}{dated} apply from the start of the deck"
            self._loader.ask(f"{self._loader.file}: {reading}", reading)
        columns = _name_columns(sheet)
        names = {column: names_by_line(sheet, column) for column in columns}
        for line, row in sheet.lines():
            texts = [row[column] for column in (*columns, *sheet.code_columns) if row[column]]
            if texts and line not in closed_lines:
                keys = {column: name_key(names[column][line]) for column in columns}
                origin = (
                    Origin("", frozenset(codes[line])) if line in codes else _read_words(texts, has_codes=bool(rows))
                )
                yield _Member(keys | {TITLE: name_key(_plain(sheet.title))}, origin)

    def _usable(self, codes: Collection[str], name: str) -> frozenset[str]:
        """Return the codes of a group without those that are longer than the known digits of callers."""
        usable = frozenset(code for code in codes if len(code) <= self._caller_digits)
        if lost := sorted(code for code in codes if not code.startswith(tuple(usable))):
            reading = (
                f"{self._loader.file}: an account knows only the first {self._caller_digits} digits of a caller's "
                f"number, so {len(lost):,} of the codes of {name[:40]}, such as {lost[0]}, are left out"
            )
            self._loader.ask(reading, f"caller prefixes {lost}", is_left_out=True)
        return usable

    def unpriced_codes(self, priced: Collection[Origin]) -> frozenset[str]:
        """Return the codes that the deck lists in groups without a rate, whose callers pay the general one."""
        listed = {code for sheet in self.used for member in self._members[sheet] for code in member.origin.codes}
        priced_codes = {code for origin in priced for code in origin.codes}
        return frozenset(code for code in listed - priced_codes if len(code) <= self._caller_digits)


def label_columns(rates: Sheet, link: Link | None) -> list[int]:
    """Return the columns in which a sheet of rates names the callers."""
    columns = dict.fromkeys([*(link.pairs if link else ()), *rates.origin_columns])
    labels = [column for column in columns if not _QUALIFIER.search(rates.words[column])]
    return labels or [column for column in columns if not re.search(r"\bdest", rates.words[column])]


def complement(codes: Collection[str], start: str = "") -> list[str]:
    """Return the fewest prefixes that cover all numbers that begin with none of some codes."""
    others = []
    for prefix in (f"{start}{digit}" for digit in range(0 if start else 1, 10)):
        longer = [code for code in codes if code.startswith(prefix)]
        if prefix not in longer:
            others += complement(longer, prefix) if longer else [prefix]
    return others


def _name_columns(sheet: Sheet) -> list[int]:
    """Return the columns that may name a group, which may be a number."""
    numbered = [at for at, words in enumerate(sheet.words) if re.search(r"\b(?:zone|group|set)\b", words)]
    return sorted({*sheet.text_columns, *sheet.origin_columns, *numbered}.difference(sheet.code_columns))


def _same_name(rates: Sheet, column: int, groups: Sheet, other: int) -> bool:
    return other != TITLE and name_key(rates.names[column]) == name_key(groups.names[other])


def _plain(text: str) -> str:
    """Return the words of a name or heading that identify a group: ``Rate from non-EEA`` becomes ``non eea``."""
    return " ".join(_FILLER.sub(" ", split_column_name(text)).split())


def is_general(text: str) -> bool:
    """Return whether a cell or heading, such as ``Standard rate``, is for all callers."""
    return bool(_GENERAL.fullmatch(_plain(text))) and not INVALID_WORDS.search(split_column_name(text))


def _read_words(texts: Sequence[str], *, has_codes: bool) -> Origin:
    """Return the callers that a row without codes describes. has_codes: the sheet's other rows have codes."""
    countries = [] if has_codes else next(filter(None, map(_codes_of_countries, reversed(texts))), [])
    return Origin(
        texts[-1] if len(texts) > 1 or not has_codes else "",
        frozenset(countries),
        is_rest=any(_REST.fullmatch(_plain(text)) or _OUTSIDE.fullmatch(_plain(text)) for text in texts)
        and not countries,
        is_invalid=any(INVALID_WORDS.search(split_column_name(text)) for text in texts),
    )


def _codes_of_countries(text: str) -> list[str]:
    """Return the codes for a list of countries' names; none unless each name has a country code of its own."""
    from phonenumbers import country_code_for_region, region_code_for_country_code

    codes = []
    for name in re.split(r"\s*[,;]\s*", text):
        countries, other_words = parse_destination_name(name)
        own = {country_code_for_region(country) for country in countries}
        if (
            other_words
            or len(own) != 1
            or own <= _SHARED_CODES
            or region_code_for_country_code(min(own)) not in countries
        ):
            return []
        codes.append(str(min(own)))
    return codes

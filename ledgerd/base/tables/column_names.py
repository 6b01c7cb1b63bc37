"""Compares column names, and finds the columns whose names suggest a field, such as ``called`` for the called number.

Names are compared by letters and digits only, in lower case: ``Called Number`` and ``called_number`` are equal. If
several columns fit, the name that a vocabulary lists first wins.
"""

import re
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from ledger.errors import ConfigError, InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.amounts import CURRENCY

_WITH_TAX: Final = re.compile(
    r"\b(?:in[ck]l\w*|gross|brutto|ttc|"
    r"(?<!excl )(?<!exkl )(?<!ex )(?<!without )(?<!hors )(?<!sin )(?<!ohne )(?:vat|tax|gst|mw ?st|tva|iva|btw))\b"
)
"""Finds column names of amounts that include taxes, or are taxes."""
_BRACKETS: Final = re.compile(r"[(\[].*?[)\]]")
_CAMEL: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")
_UMLAUTS: Final = str.maketrans({"ä": "ae", "ö": "oe", "ü": "ue"})
"""Replaces umlauts by two letters, as people do. Decomposing them would only remove the dots."""


@lru_cache(maxsize=4096)
def normalize_name(name: str) -> str:
    """Return a column's name without blanks and case: ``Call ID``, ``call id`` and ``CALLID`` are the same."""
    return "".join(unicodedata.normalize("NFKC", name.strip("\ufeff\u200b\"' ")).casefold().split())


@lru_cache(maxsize=4096)
def remove_name_separators(name: str) -> str:
    """Return a normalized name without underscores and hyphens: ``call_id``, ``call-id`` and ``callId`` are the same.

    Use it only for a column that is not found by its normalized name: a file may have both ``start_time`` and
    ``starttime``.
    """
    return normalize_name(name).replace("_", "").replace("-", "")


class ColumnVocabulary(NamedTuple):
    """The fields that columns of one kind of file can have, such as ``called``, and the usual column names for each."""

    what: str
    """The kind of file, for error messages: ``call records``."""
    names: Mapping[str, tuple[str, ...]]
    needed: tuple[tuple[str, ...], ...]
    """Groups of fields: a file needs at least one field of each group."""
    likely: Mapping[str, tuple[re.Pattern[str], re.Pattern[str]]]
    """For names that are not in ``names``: a pattern that they match, and one that they must not match."""
    name_columns: Callable[[Sequence[Sequence[str]]], tuple[str, ...]] | None = None
    """Returns names for the columns of a file without a header, given its first rows; none if it does not know them."""
    prefers_known_columns: bool = False
    """Of several sheets, the main one is that with the most known columns, not the longest."""
    by_content: bool = False
    """A table is opened even if its column names are unknown or missing; the latter become ``column 1`` and so on."""
    other_sheets: str = "(?!)"
    """Regular expression for the titles of sheets that are about something else, whatever their columns."""


_SEPARATORS: Final = re.compile(r"[\W_]")


def normalize_column_name(name: str) -> str:
    """Return the letters and digits of a column name: ``Called Number (B)`` becomes ``callednumberb``."""
    decomposed = unicodedata.normalize("NFKD", name.replace("ß", "ss").lower())
    return _SEPARATORS.sub("", decomposed)


@lru_cache(maxsize=4096)
def _name_variants(name: str) -> set[str]:
    """Return variants of a name, such as without brackets and currency: ``Rate (GBP)`` becomes ``rate``."""
    forms = [name, _BRACKETS.sub("", name), CURRENCY.sub("", name)]
    if len(words := re.split(r"[\W_]+", forms[1].strip())) == 2:
        # "number dialled" is the same as "dialled number".
        forms.append("".join(reversed(words)))
    spelled = (unicodedata.normalize("NFC", form.lower()).translate(_UMLAUTS) for form in forms)
    return {normalize_column_name(form) for form in (*forms, *spelled)} - {""}


def parse_column_names(text: str) -> dict[str, tuple[str, ...]]:
    """Return the column names for each field from a text like ``start: starttime begin  end: endtime``."""
    _, *parts = re.split(r"(\w+):", text)
    fields = zip(parts[::2], parts[1::2], strict=True)
    return {field: tuple(map(normalize_column_name, names.split())) for field, names in fields}


def name_patterns(likely: str, excluded: str = "$^") -> tuple[re.Pattern[str], re.Pattern[str]]:
    """Return an entry of ``ColumnVocabulary.likely``."""
    return re.compile(rf"\b(?:{likely})"), re.compile(rf"\b(?:{excluded})\b")


def split_column_name(name: str) -> str:
    """Return a column's name as separate words in lower case: ``startingDateTime`` becomes ``starting date time``."""
    return " ".join(re.findall(r"[^\W_]+", _CAMEL.sub(" ", name).lower()))


def guess_columns(names: Sequence[str], vocabulary: ColumnVocabulary) -> dict[str, list[int]]:
    """Return the possible columns for each field, such as ``called``, judged by their names; the most likely first."""
    forms = [_name_variants(name) for name in names]
    spaced = [split_column_name(name) for name in names]
    found = {}
    for fact, known in vocabulary.names.items():
        places = [place for word in known for place, form in enumerate(forms) if word in form]
        if likely := vocabulary.likely.get(fact):
            has, never = likely
            places += [place for place, name in enumerate(spaced) if has.search(name) and not never.search(name)]
        if places:
            found[fact] = sorted(dict.fromkeys(places), key=lambda place: bool(_WITH_TAX.search(spaced[place])))
    return found


def find_columns(
    names: Sequence[str],
    vocabulary: ColumnVocabulary,
    user_columns: Mapping[str, str],
    where: str,
    hint: str | Text = "",
) -> dict[str, list[int]]:
    """Return the columns for each field: the one that the user named, else all possible ones, the most likely first.

    user_columns: column names by field. hint: for the error if one of them is not in the file. Raises ConfigError for
    unknown names, and if a necessary field has no column.
    """
    found = guess_columns(names, vocabulary)
    plain = [normalize_column_name(name) for name in names]
    for fact, name in user_columns.items():
        if fact not in vocabulary.names:
            raise ConfigError("unknown field name", where=where, expected=", ".join(vocabulary.names), actual=fact)
        if normalize_column_name(name) not in plain:
            expected = ", ".join(name for name in names if name)
            raise ConfigError("unknown column", where=where, expected=expected, actual=name, hint=hint)
        found[fact] = [plain.index(normalize_column_name(name))]
    # A column that the user names means nothing else.
    named = {found[fact][0] for fact in user_columns}
    for fact in set(found) - set(user_columns):
        found[fact] = [place for place in found[fact] if place not in named]
        if not found[fact]:
            del found[fact]
    for group in vocabulary.needed:
        if not any(fact in found for fact in group):
            raise InputError(
                f"no column found for {' or '.join(group)} in {vocabulary.what}",
                where=where,
                expected=f"a column named e.g. {', '.join(vocabulary.names[group[0]][:4])}",
                actual=", ".join(name for name in names if name)[:400],
                hint=column_hint(group[0]),
            )
    return found


def column_hint(field: str) -> Text:
    """Return the hint for an error about a column that was not found."""
    return Text("Specify the column with ", Setting("columns", key=field), otherwise="Rename the column in the file")

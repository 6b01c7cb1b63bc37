"""Reads telephone numbers in SQL, however programs and spreadsheets write them and however they were dialled."""

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from ledgerd.base.tables.cell_lookup import NO_VALUE
from ledgerd.base.tables.sql import render_sql

LAST_DIGITS: Final = 10**7
"""Two numbers with the same remainder modulo this have the same last seven digits, which no format changes."""
CALLER_DIGITS: Final = 8
"""The last digits of a caller's number that are compared: equal in national and international format."""
EXTENSION_DIGITS_MAX: Final = 6
"""Numbers up to this length are extensions or service codes."""
PHONE: Final = re.compile(
    r"\s*'?(?:(?:[0-9]+[#*])?[+(]{0,2}[0-9][0-9 ()./-]{2,24}(?:@\S+)?|[0-9]{1,3}(?:,[0-9]{3}){2,5}"
    r"|[0-9]{3,}\+[0-9]{7,15}(?:@\S+)?"
    r"|[0-9][.,][0-9]{1,17}[eE]\+?[0-9]{1,2}|.*<\+?[0-9]{3,}>)\s*"
)
_PLAIN: Final = re.compile(r"\+?[0-9]*")
_URI: Final = re.compile(r"=|(?:.*<)?(?:sips?|tel):", re.IGNORECASE)
_WITH_LOOKALIKE: Final = r"[+0-9 ()./#*-]*(?:[OoIl\x{41e}\x{43e}][0-9 ()./-]*)+"
_WITH_LETTER: Final = r"[+(]*[0-9][0-9 ()./#*-]*(?:(?:[\pL?]+[0-9][0-9 ()./-]*)+\pL*|[0-9][^\PLxX])"
"""Patterns for DuckDB. Suppliers mask the last digits with x, which leaves the destination readable."""
_FORMER_MEXICAN_DIGITS: Final = 13
_ITALY: Final = "39"
"""The only large country whose numbers keep their leading zero after the country code."""


class DialPlan(NamedTuple):
    """How the numbers of a column were dialled."""

    country: str = ""
    """The calling code of numbers in national format; empty if it is unknown."""
    bare_lengths: tuple[int, ...] = ()
    """Numbers of these lengths are national even without a trunk prefix, as ten digits are in North America."""
    prefixes: tuple[str, ...] = ()
    """Tech prefixes, or the digit for an outside line, which are removed first."""
    is_literal: bool = False
    """The user says that every number begins with its country code."""
    has_plain_00: bool = False
    """00 is followed by the country code, although the country's own prefixes begin with it, as 0019 in Australia."""

    def remove_prefix(self, digits: str) -> str:
        """Return a number without its tech prefix."""
        return re.sub(self._prefix_pattern(), r"\1", digits) if self.prefixes else digits

    def read(self, digits: str) -> int:
        """Return a number with its country code; negative if it lacks that. digits: as from ``dialled_digits_sql``."""
        digits = self.remove_prefix(digits)
        for pattern, lead in _compiled_rules(self):
            if match := pattern.fullmatch(digits):
                return int(lead + match[1])
        return 0

    def sql(self, digits: str) -> str:
        """Return the SQL for ``read``. digits: the name of a column."""
        if self.prefixes:
            digits = render_sql(t"regexp_replace({digits:sql}, {self._prefix_pattern()}, '\\1')")
        rules = " ".join(
            render_sql(
                t"WHEN regexp_full_match({digits:sql}, {pattern}) "
                t"THEN try_cast({lead} || regexp_extract({digits:sql}, {f'^{pattern}$'}, 1) AS BIGINT)"
            )
            for pattern, lead in _rules(self)
        )
        # Most numbers need no rule but the first or the last, and a cast alone is several times faster.
        is_bare = "FALSE" if self.country else f"{digits} >= '1' AND strlen({digits}) > 8"
        is_plain = f"starts_with({digits}, '+') OR {is_bare}"
        return f"CASE WHEN {is_plain} THEN try_cast({digits} AS BIGINT) {rules} WHEN {digits} IS NOT NULL THEN 0 END"

    def _prefix_pattern(self) -> str:
        prefixes = "|".join(sorted(self.prefixes, key=len, reverse=True))
        return rf"^\+?(?:{prefixes})(\+?[0-9]{{{EXTENSION_DIGITS_MAX + 1},}})$"


@lru_cache(maxsize=256)
def _rules(plan: DialPlan) -> tuple[tuple[str, str], ...]:
    """Return patterns, each with what is put before its group to make the number. The first that matches applies."""
    rules = [(r"\+([0-9]+)", "")]
    if plan.has_plain_00:
        rules.append(("00((?:1[2-9]|[2-9][0-9])[0-9]+)", ""))
    national = []
    if plan.country:
        from phonenumbers import PhoneMetadata, region_code_for_country_code

        metadata = PhoneMetadata.metadata_for_region(region_code_for_country_code(int(plan.country)))
        if metadata and metadata.international_prefix not in {None, "00"}:
            rules.append((rf"(?:{metadata.international_prefix})([1-9][0-9]{{7,}})", ""))
        if metadata and (trunk := metadata.national_prefix) not in {None, "0", plan.country}:
            lengths = "|".join(f"[0-9]{{{length}}}" for length in national_lengths(plan.country))
            national.append((f"{trunk}({lengths})", plan.country))
        if plan.country != "1":
            national.append(("(0[1-9][0-9]{5,10})" if plan.country == _ITALY else "0([1-9][0-9]{5,10})", plan.country))
        first = "[2-9]" if plan.country == "1" else "[1-9]"
        national += [(f"({first}[0-9]{{{length - 1}}})", plan.country) for length in plan.bare_lengths]
    # 011 and at most eight more digits is a national number, as in Leeds or Delhi.
    abroad = [("00([1-9][0-9]+)", ""), (f"011([1-9][0-9]{{{10 if plan.country == '55' else 8},}})", "")]
    incomplete = [] if plan.is_literal else [("0([1-9][0-9]{5,})", "-"), ("([1-9][0-9]{6,7})", "-")]
    return (*rules, *abroad, *national, *incomplete, ("([0-9]+)", ""))


@lru_cache(maxsize=256)
def _compiled_rules(plan: DialPlan) -> list[tuple[re.Pattern[str], str]]:
    return [(re.compile(pattern), lead) for pattern, lead in _rules(plan)]


@lru_cache(maxsize=512)
def national_lengths(country: str) -> tuple[int, ...]:
    """Return the lengths that a country's fixed and mobile numbers have without any prefix."""
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE, PhoneMetadata

    regions = COUNTRY_CODE_TO_REGION_CODE.get(int(country), ())
    metadata = PhoneMetadata.metadata_for_region_or_calling_code(int(country), regions[0]) if regions else None
    if metadata is None:
        return ()
    usual = [kind for kind in (metadata.fixed_line, metadata.mobile) if kind and kind.national_number_pattern]
    kinds = (*usual,) or (metadata.general_desc,)
    lengths = {length for kind in kinds if kind for length in kind.possible_length}
    return tuple(sorted(length for length in lengths if length > 0))


def in_present_form(digits: str) -> str:
    """Return an international number as its country's plan has it now.

    Mexico dropped the 1 before mobile numbers in 2019, but switches still send it and decks still list 521.
    """
    return "52" + digits[3:] if len(digits) == _FORMER_MEXICAN_DIGITS and digits.startswith("521") else digits


def is_phone_number(text: str) -> bool:
    """Return whether a cell may be a telephone number."""
    return PHONE.fullmatch(text) is not None or _URI.match(text) is not None


def are_plain_numbers(sample: Sequence[str]) -> bool:
    """Return whether cells have nothing but digits and a leading plus."""
    return all(map(_PLAIN.fullmatch, sample))


def last_digits_sql(text: str, sample: Sequence[str]) -> str:
    """Return the SQL of the last CALLER_DIGITS digits of a number as text, null if there are none."""
    return f"nullif(right({text if are_plain_numbers(sample) else dialled_digits_sql(text)}, {CALLER_DIGITS}), '')"


def dialled_digits_sql(text: str) -> str:
    """Return the SQL of a number's digits and plus, without the rest of a SIP URI, separators and spreadsheets' marks.

    The result is empty for a name, and null for a missing value or a number that has lost digits.
    """
    bare = _bare_number_sql(text)
    # A tech prefix ends at # or *, or at the number's plus. One or two digits before a plus may be a country code.
    without_tech_prefix = f"regexp_replace({bare}, '^(?:[0-9]+[#*]([+0-9]{{7}})|[0-9]{{3,}}(\\+[0-9]{{7}}))', '\\1\\2')"
    return f"""CASE WHEN regexp_full_match({text}, '{_PLAIN.pattern}') THEN {text}
        WHEN regexp_full_match(trim({text}), '{NO_VALUE}', 'i') THEN NULL
        WHEN regexp_matches({text}, '^[ ="''+]*[0-9][.,][0-9]+[eE]\\+?[0-9]+[ "]*$') THEN {_expand_exponent_sql(text)}
        ELSE regexp_replace({without_tech_prefix}, '[^0-9+]', '', 'g') END"""


def _bare_number_sql(text: str) -> str:
    user = f"regexp_replace({text}, '^(?:.*?(?:sips?|tel):|.*<)([^@;>]*).*$|@.*$', '\\1', 'i')"
    return f"regexp_replace({user}, '^[ =\"'']+|[ \"'']+$|\\.0+$|\\(0\\)', '', 'g')"


def is_mistyped_sql(text: str, sample: Sequence[str]) -> str:
    """Return the SQL condition for a number with a letter among its digits, which alone are another number."""
    # A letter that most numbers have ends a tech prefix, unless it looks like a digit.
    has_lettered_prefix = 2 * sum(bool(re.match(r"\+?[0-9]+[A-F][0-9]{7}", cell)) for cell in sample) > len(sample)
    pattern = _WITH_LOOKALIKE if has_lettered_prefix else f"{_WITH_LOOKALIKE}|{_WITH_LETTER}"
    bare = _bare_number_sql(text)
    return f"""CASE WHEN regexp_full_match({text}, '{_PLAIN.pattern}') THEN FALSE
        ELSE regexp_full_match({bare}, '{pattern}') AND regexp_matches({bare}, '([0-9].*){{5}}')
            AND NOT regexp_full_match({bare}, '\\+?[0-9][.,][0-9]+[eE][0-9]+') END"""


def _expand_exponent_sql(text: str) -> str:
    """Return the SQL of all digits of a number such as 1.2125550142E+10, null if some of them were lost."""
    digits = f"regexp_replace(regexp_extract({text}, '[0-9][.,][0-9]+'), '[.,]', '')"
    exponent = f"try_cast(regexp_extract({text}, '[eE]\\+?([0-9]{{1,2}})', 1) AS INTEGER)"
    return f"CASE WHEN length({digits}) >= {exponent} - 1 THEN rpad({digits}, {exponent} + 1, '0') END"

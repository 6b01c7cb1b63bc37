"""Converts a deck's codes to international format if they begin with 011, a zero or a tech prefix.

The names of the destinations are the evidence: a code must begin with the calling code of the country in its row.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from os.path import commonprefix
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.sql import render_sql
from ledgerd.rating.decks.calling_codes import calling_code_of
from ledgerd.rating.decks.deck_choices import NONE, DeckChoices, parse_country
from ledgerd.rating.decks.deck_columns import FITTING_SHARE
from ledgerd.rating.decks.deck_questions import note_question
from ledgerd.rating.decks.destination_names import country_codes_of

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

DECK_CODES: Final = "rate deck codes"
"""The subject of the guesses."""
SAMPLE_CODES: Final = 300
TECH_DIGITS_MAX: Final = 8
PRODUCTS_MAX: Final = 8
EXIT_CODES: Final = ("011", "010")
"""International prefixes other than 00, which is removed from every code."""
_BY_NAMES: Final = "the remaining digits match the destinations' countries"


class _Code(NamedTuple):
    digits: str
    countries: tuple[str, ...]
    """The calling codes that its destination's name suggests."""


class CodeForms:
    """Corrects the codes of one file in the table ``deck_row``."""

    def __init__(self, db: DuckDBPyConnection, part: int, file: str, choices: DeckChoices) -> None:
        self._db = db
        self._part = part
        self._file = file
        self._choices = choices

    def convert(self) -> list[Guess]:
        """Convert the codes; return what was done or is in doubt. Raises InputError if the user must choose."""
        given = self._choices.deck_prefix
        if given == NONE:
            return list(self._convert_zeros())
        if given:
            return [*self._remove_given_prefix(given), *self._convert_zeros()]
        return [*self._remove_tech_prefix(), *self._convert_zeros()]

    def _sample(self, start: str = "") -> list[_Code]:
        rows = self._db.execute(
            render_sql(t"""SELECT prefix, destination FROM deck_row WHERE part = {self._part}
            AND starts_with(prefix, {start}) ORDER BY hash(prefix), line LIMIT {SAMPLE_CODES}""")
        ).fetchall()
        return [_Code(prefix, tuple(country_codes_of(name)) if name else ()) for prefix, name in rows]

    def _replace(self, start: str, replacement: str = "") -> None:
        self._db.execute(
            render_sql(t"""UPDATE deck_row SET prefix = {replacement} || prefix[{len(start) + 1}:]
            WHERE part = {self._part} AND starts_with(prefix, {start})
                AND length(prefix) + {len(replacement)} > {len(start)}""")
        )

    def _removed(self, start: str, evidence: str) -> Guess:
        self._replace(start)
        return Guess(DECK_CODES, f"the leading {start} is removed from the codes in {self._file}", evidence=evidence)

    def _remove_given_prefix(self, prefix: str) -> Iterator[Guess]:
        # The answer may have been saved for an earlier deck, whereas this one has no tech prefix.
        codes = self._sample(prefix)
        if not codes or _agreement(codes, 0) > max(_agreement(codes, len(prefix)), FITTING_SHARE):
            return
        ((others,),) = self._db.execute(
            render_sql(t"DELETE FROM deck_row WHERE part = {self._part} AND NOT starts_with(prefix, {prefix})")
        ).fetchall()
        ignored = f" (codes without it are ignored: {others:,})" if others else ""
        yield self._removed(prefix, f"it is the specified tech prefix{ignored}")

    def _remove_tech_prefix(self) -> Iterator[Guess]:
        codes = self._sample()
        if len(codes) < 2 or _agreement(codes, 0) >= FITTING_SHARE:
            return
        length = max(range(1, TECH_DIGITS_MAX + 1), key=lambda length: _agreement(codes, length))
        if _agreement(codes, length) < FITTING_SHARE:
            yield from self._doubt_common_start(codes)
            return
        rows = self._db.execute(f"""SELECT DISTINCT left(prefix, {length}) FROM deck_row
            WHERE part = {self._part} ORDER BY 1 LIMIT {PRODUCTS_MAX}""").fetchall()
        starts = [start for (start,) in rows]
        if len(starts) == 1:
            yield self._removed(starts[0], _BY_NAMES)
        elif not starts[0].startswith("0"):
            choices = Text.join(" or ", (Setting("deck_prefix", start) for start in (*starts, NONE)))
            hint = Text("Select one product with ", *choices.parts, otherwise="Keep only one product in the file")
            raise InputError("the codes have several tech prefixes", self._file, actual=", ".join(starts), hint=hint)

    def _doubt_common_start(self, codes: Sequence[_Code]) -> Iterator[Guess]:
        """Yield a question if all codes begin alike, but not with a country code."""
        start = commonprefix([code.digits[:-1] for code in codes])  # noqa: RUF071 - digits, not paths
        if start and not start.startswith("0") and not all(calling_code_of(code.digits) for code in codes):
            other = Alternative(f"{start} is a tech prefix", {"deck_prefix": start})
            reading = f"all codes in {self._file} begin with {start}, and are read as written"
            yield Guess(DECK_CODES, reading, (other,), confirm={"deck_prefix": NONE})

    def _convert_zeros(self) -> Iterator[Guess]:
        codes = self._sample("0")
        country = parse_country(self._choices.country)
        if not codes:
            return
        for exit_code in EXIT_CODES:
            if all(code.digits.startswith(exit_code) for code in codes):
                yield self._removed(exit_code, "it is an international dialling prefix")
                return
        named = Counter(country for code in codes for country in code.countries).most_common(1)
        if _agreement(codes, 1) >= FITTING_SHARE:
            yield self._removed("0", _BY_NAMES)
        elif country != NONE and (country or named):
            chosen = country or named[0][0]
            # Italian numbers keep their zero.
            self._replace("0", "390" if chosen == "39" else chosen)
            reading = f"the codes in {self._file} that begin with 0 are read as national codes of +{chosen}"
            is_named = not country and named[0][1] >= FITTING_SHARE * len(codes)
            evidence = "that country is specified" if country else "their destinations are there" if is_named else ""
            advice = None if evidence else Text("specify the country with ", Setting("country"))
            yield Guess(DECK_CODES, reading, evidence=evidence, confirm={"country": chosen}, advice=advice)
        elif country != NONE:
            reading = f"the codes in {self._file} that begin with 0, such as {codes[0].digits}, match no calls"
            advice = Text("specify their ", Setting("country"), ", or remove the 0 with ", Setting("deck_prefix", "0"))
            yield note_question(reading, "codes that begin with 0", DECK_CODES)._replace(advice=advice)


def _agreement(codes: Sequence[_Code], skipped: int) -> float:
    """Return the share of codes that have their country's code after some digits; 0 if few name a country."""
    named = [code for code in codes if code.countries]
    if len(named) <= len(codes) / 2:
        return 0.0
    return sum(code.digits[skipped:].startswith(code.countries) for code in named) / len(named)

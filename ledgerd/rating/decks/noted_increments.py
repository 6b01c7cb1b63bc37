"""Applies notes such as "Calls to Mexico and Tonga are billed 60/60" to the rows that have no increment of their own.

A name in a note stands for the destinations whose names begin with it, and the longest name wins. Because this is free
text, each such note is a question until the user confirms it.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.guesses import Guess
from ledgerd.rating.decks.deck_questions import note_key
from ledgerd.rating.decks.increments import Increment

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.stated_terms import StatedTerms

NOTED_INCREMENT: Final = "increments in a note"
DESTINATIONS_MAX: Final = 50_000
_INCREMENT: Final = re.compile(r"(?<![0-9/+.:])(1|6|12|18|30|60) ?[/+] ?(1|6|30|60)(?![0-9/+])")
_NAMES_FOLLOW: Final = re.compile(r"(?: \w+){0,2} ?(?::|for\b|to\b)")
_SEPARATOR: Final = re.compile(r"[,;:&]|\b(?:and|to|for)\b|(?=\bexcept\b)", re.IGNORECASE)
_FILLER: Final = re.compile(
    r"\b(?:all|the|calls?|destinations?|traffic|except|which|shall|will|be|is|are|bill\w*|charged|rounded|in|at|"
    r"increments?|of)\b"
)
_YEAR: Final = re.compile(r"\b20[0-9]{2}\b")


class _Mention(NamedTuple):
    """A name in a note."""

    sentence: str
    name: str
    increment: Increment | None
    """None for an exception from the note's increment."""


def apply_noted_increments(db: DuckDBPyConnection, stated: StatedTerms, part: int, file: str) -> list[Guess]:
    """Set the increments of one file's rows in the table ``deck_row``; return a question for each note that did."""
    mentions = [mention for text, _ in stated.sentences if not _YEAR.search(text) for mention in _read_mentions(text)]
    if not mentions:
        return []
    # A name that is an exception in one note may have its own increment in another.
    by_words = {_words(mention.name): mention for mention in sorted(mentions, key=lambda one: bool(one.increment))}
    rows = f"part = {part} AND NOT has_own_increment"
    query = f"SELECT DISTINCT destination FROM deck_row WHERE {rows} ORDER BY 1 LIMIT {DESTINATIONS_MAX}"
    destinations = defaultdict[tuple[str, Increment], list[str]](list)
    known_names = set[tuple[str, ...]]()
    for (destination,) in db.execute(query).fetchall():
        words = _words(destination)
        names = [words[:length] for length in range(len(words), 0, -1) if words[:length] in by_words]
        known_names.update(names)
        if names and (mention := by_words[names[0]]).increment:
            destinations[mention.sentence, mention.increment].append(destination)
    guesses = []
    for (sentence, increment), matched in destinations.items():
        update = f"UPDATE deck_row SET minimum_s = ?, increment_s = ?, has_increment = TRUE WHERE {rows}"
        db.execute(f"{update} AND destination IN (SELECT unnest(?))", [increment.minimum_s, increment.step_s, matched])
        effect = f"{increment} applies to {format_count(len(matched), 'destination')}, e.g. {matched[0]}"
        named = (mention.name for mention in mentions if (mention.sentence, mention.increment) == (sentence, increment))
        if unknown := [name for name in named if _words(name) not in known_names]:
            effect += f" (not found in the deck: {', '.join(unknown)})"
        stated.record(sentence, effect)
        stated.applied_increments.add(sentence)
        key = note_key(sentence)
        reading = f'{file}: following the note "{sentence[:80]}", {effect}'
        advice = Text(
            "correct it with ", Setting("prefix_increment"), ", and confirm with ", Setting("confirm_note", key)
        )
        guesses.append(Guess(NOTED_INCREMENT, reading, confirm={"confirm_note": (key,)}, advice=advice))
    return guesses


def _read_mentions(sentence: str) -> Iterator[_Mention]:
    parts = _INCREMENT.split(sentence)
    clauses = parts[::3]
    increments = [Increment(int(first), int(step)) for first, step in zip(parts[1::3], parts[2::3], strict=True)]
    do_names_follow = bool(increments) and not _words(clauses[0]) and _NAMES_FOLLOW.match(clauses[1])
    for index, (clause, increment) in enumerate(
        zip(clauses[1:] if do_names_follow else clauses, increments, strict=False)
    ):
        names = [name.strip() for name in _SEPARATOR.split(clause.replace("except for", "except")) if _words(name)]
        # "All calls except Mexico and Tonga are billed 1/1" gives neither of them an increment.
        if names and names[0].lower().startswith("except") and (index == 0 or do_names_follow):
            continue
        for position, name in enumerate(names):
            is_exception = position > 0 and name.lower().startswith("except")
            yield _Mention(sentence, name, None if is_exception else increment)


def _words(name: str) -> tuple[str, ...]:
    return tuple(re.findall(r"[^\W_]+", _FILLER.sub("", name.lower())))

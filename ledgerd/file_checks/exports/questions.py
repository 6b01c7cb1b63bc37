"""Finds what an export leaves open, and the choices with which later exports are read in the same way."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.call_labels import OUTBOUND
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.verdict.choices import ALLOWED_VALUES, Choices, add_options
from ledgerd.rating.decks.deck_choices import NONE
from ledgerd.tables.guesses import Guess, OptionValue

_KEPT_COLUMNS: Final = ("start", "answer", "end", "called", "caller", "call_id", "status", "direction")


def open_questions(path: Path, export: ExportFile) -> list[Guess]:
    """Return the guesses that the file does not settle, with those alternatives that give other calls."""
    questions = []
    for guess in (guess for guess in export.guesses() if not guess.evidence):
        differing = tuple(
            other
            for other in guess.alternatives
            if _fingerprint(path, add_options(export.choices, other.options)) not in {None, export.fingerprint()}
        )
        if differing or not guess.alternatives:
            questions.append(guess._replace(alternatives=differing))
    return questions


def settled_choices(path: Path, export: ExportFile) -> Choices:
    """Return the choices with all that this file shows, which a later file with few calls may not."""
    file, given = export.file, export.choices
    talk, plan = file.talk_sources[0], file.numbering.plan
    used = {field: column for field, column in file.columns.items() if field in _KEPT_COLUMNS}
    columns = {field: column.name for field, column in used.items() if not column.is_joined}
    if talk.column is not None:
        columns["talk"] = talk.column.name
    options: dict[str, OptionValue] = {
        "columns": columns,
        "dates": next(iter(file.date_orders), given.dates),
        "country": given.country or plan.country,
        "strip_prefix": () if given.strip_prefix else plan.prefixes or (NONE,),
        "direction": given.direction or OUTBOUND,
        "part_durations": export.parts.durations,
    }
    if talk.unit_option in ALLOWED_VALUES["duration_unit"] and talk.mean_ms:
        options["duration_unit"] = talk.unit_option
    settled = add_options(given, options)
    return settled if _fingerprint(path, settled) == export.fingerprint() else given


def _fingerprint(path: Path, choices: Choices) -> int | None:
    try:
        with ExportFile(path, choices) as export:
            return export.fingerprint()
    except ConfigError:
        return None

"""Finds what an export leaves open, and the choices with which later exports are read in the same way."""

from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledgerd.base.tables.code_pages import ENCODING
from ledgerd.base.tables.guesses import Alternative, Guess, OptionValue
from ledgerd.file_checks.calls.call_labels import OUTBOUND
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.prefixed_numbers import PREFIX_COLUMN
from ledgerd.file_checks.verdict.choices import ALLOWED_VALUES, Choices, add_options
from ledgerd.rating.decks.deck_choices import NONE

_KEPT_COLUMNS: Final = ("start", "answer", "end", "called", "caller", "call_id", "status", "direction")


class _Reading(NamedTuple):
    """What some choices make of a file."""

    fingerprint: int
    seconds: int


def open_questions(path: Path, export: ExportFile) -> list[Guess]:
    """Return the guesses that the file does not settle, with those alternatives that give other calls."""
    questions = []
    for guess in (guess for guess in export.guesses() if not guess.evidence):
        # Only the trunks show whether a tech prefix or a name changes a call, and they may be declared later.
        if guess.subject in {PREFIX_COLUMN, ENCODING} or not guess.alternatives:
            questions.append(guess)
            continue
        own = _Reading(export.fingerprint(), export.talk_seconds())
        readings = ((other, _read(path, add_options(export.choices, other.options))) for other in guess.alternatives)
        differing = [
            _with_effect(other, reading, own)
            for other, reading in readings
            if reading is not None and reading.fingerprint != own.fingerprint
        ]
        if differing:
            questions.append(guess._replace(alternatives=tuple(differing)))
    return questions


def _with_effect(other: Alternative, reading: _Reading, own: _Reading) -> Alternative:
    if reading.seconds == own.seconds:
        return other
    minutes, own_minutes = (f"{each.seconds / 60:,.1f}" for each in (reading, own))
    return other._replace(reading=f"{other.reading} ({minutes} minutes instead of {own_minutes})")


def settled_choices(path: Path, export: ExportFile) -> Choices:
    """Return the choices with all that this file shows, which a later file with few calls may not."""
    file = export.file
    given = export.choices
    talk = file.talk_sources[0]
    plan = file.numbering.plan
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
    if "direction" not in file.columns and not (export.is_transit or given.direction == "all"):
        # A column with one value has not been asked about.
        constants = (label for label in export.unused_labels if len(label.calls) == 1)
        options["inbound"] = tuple(f"{label.name}!={value}" for label in constants for value in label.calls)
    if file.switch is not None:
        options |= {"switch": file.switch.name, "columns": {}}
    settled = add_options(given, options)
    reading = _read(path, settled)
    return settled if reading is not None and reading.fingerprint == export.fingerprint() else given


def _read(path: Path, choices: Choices) -> _Reading | None:
    try:
        with ExportFile(path, choices) as export:
            return _Reading(export.fingerprint(), export.talk_seconds())
    except ConfigError:
        return None

"""Connects call exports that no adapter or preset knows: asks what they leave open, and keeps the answers.

Source: docs/connect/connect.md, "Call exports".
"""

import re
from collections import deque
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from ledger.errors import ConfigError
from ledger.texts import Text
from ledgerd.agent.discovery.source import CallSource
from ledgerd.agent.sources.watched_files import DONE, FAILED, REASON_SUFFIX
from ledgerd.base.tables.guesses import Guess, settings_text
from ledgerd.cdr.platforms.mapping.adapter import EXPORT, export_adapter
from ledgerd.cli.agent.call_samples import SAMPLE_DOCUMENTS_MAX, CallSample
from ledgerd.cli.agent.cdr_trial import TrialSettings, convert_documents
from ledgerd.cli.agent.config_writer import choose_table_name
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions, settled_choices
from ledgerd.file_checks.exports.worker import to_documents
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.file_checks.verdict.profiles import Profile, format_profile, read_profile


def sample_export(
    source: CallSource,
    settings: Mapping[str, Any],
    answers: dict[str, Any],
    *,
    zone: str,
    folder: Path,
    trial: TrialSettings,
) -> CallSample:
    """Return the last calls of an export, with its watch and profile. Raises ConfigError, also for an open question.

    Args:
        source: a file, or a directory of files.
        settings: the agent's present configuration.
        answers: fields of ``Choices``, which override those in an existing profile.
        zone: applies if neither states one.
        folder: that of the configuration.
        trial: how records are built.
    """
    file, place, table = _find_export(source)
    watches = settings.get("watch", {})
    name = choose_table_name(re.sub(r"[^a-z0-9]+", "-", place.stem.lower()).strip("-") or EXPORT, table, watches)
    saved = watches.get(name, {}).get("profile")
    path = Path(saved or folder.absolute() / f"{name}.profile.toml")
    choices = (read_profile(path) if saved and path.exists() else Profile()).with_options(answers)
    defaults = {"country": choices.country or settings.get("region", "")}
    with _open_in_zone(file, add_options(choices, defaults), zone) as export:
        if questions := open_questions(file, export):
            asked = Text(_ask(questions[0]), *(Text(". ", _ask(guess)) for guess in questions[1:]))
            hint = asked.with_setting_renamed("ours_columns", "columns")
            raise ConfigError("the file can be read in more than one way", where=str(file), hint=hint)
        profile = format_profile(Profile(settled_choices(file, export)))
        rows = list(deque(export.rows(name), SAMPLE_DOCUMENTS_MAX))
        notes = [export.file.reading().sentence(), *export.details.notes]
        if export.ringing or export.assumed_talk_time:
            notes.append(export.assumed_talk_time or f"any ringing is billed, because {export.ringing}")
        if prefixes := export.file.numbering.plan.prefixes:
            notes.append(f"the prefix {' or '.join(prefixes)} is removed from called numbers")
        if not export.file.is_zoned:
            notes.append(f"time zone: timestamps are read as {export.choices.timezone}. To change it, use --timezone")
        is_zone_assumed = not (export.file.is_zoned or choices.timezone)
    documents = [document._replace(line=row.number) for row, document in zip(rows, to_documents(rows), strict=True)]
    watch = {name: {"source": EXPORT, **table, "profile": str(path)}}
    connected = replace(source, watch=watch, notes=(*notes, f"later files are read with the profile {path}"))
    return CallSample(
        connected, list(convert_documents(export_adapter(), documents, trial)), (path, profile), is_zone_assumed
    )


def _find_export(source: CallSource) -> tuple[Path, Path, dict[str, str]]:
    """Return the file to learn from, the place to watch, and the options that name that place."""
    table = next(iter(source.watch.values()), {})
    if "follow" in table:
        return Path(table["follow"]), Path(table["follow"]), {"follow": table["follow"]}
    if "directory" not in table:
        raise ConfigError("an export must be a file or a directory", where="PLACE")
    directory = Path(table["directory"])
    for folder in (directory, directory / FAILED, directory / DONE):
        files = [path for path in folder.glob("[!.]*") if path.is_file() and path.suffix != REASON_SUFFIX]
        if files:
            largest = max(files, key=lambda path: path.stat().st_size)
            # A moved file may have been numbered.
            suffix = Path(largest.name if folder == directory else re.sub(r"\.[0-9]+$", "", largest.name)).suffix
            return largest, directory, {"directory": str(directory), "pattern": f"*{suffix}"}
    raise ConfigError("the directory contains no export yet", where=str(directory), hint="Add one, and retry")


def _open_in_zone(file: Path, choices: Choices, zone: str) -> ExportFile:
    """Open an export. zone: applies unless the user has chosen one, or a switch's records state theirs."""
    export = _open_export(file, add_options(choices, {"timezone": choices.timezone or zone}))
    if choices.timezone or export.file.switch is None or export.file.switch.minutes_west is None:
        return export
    export.close()
    return _open_export(file, choices)


def _open_export(file: Path, choices: Choices) -> ExportFile:
    try:
        return ExportFile(file, choices)
    except ConfigError as error:
        hint = error.hint_text.with_setting_renamed("ours_columns", "columns")
        other = "For a known platform, use --source; for other formats, see docs/connect/mapping.md"
        error.replace_hint(Text(hint, ". ", other) if str(hint) else Text(other))
        raise


def _ask(guess: Guess) -> Text:
    confirm = Text(": confirm with ", settings_text(guess.confirm)) if guess.confirm else ""
    others = (Text(f". If {other.reading}, use ", settings_text(other.options)) for other in guess.alternatives)
    return Text("By default, ", guess.statement(), confirm, *others)

"""Keeps a profile for each layout of imported files, so that a source's questions are asked only once.

Source: docs/connect/import.md, "Columns and profiles".
"""

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec
import structlog

from ledger.errors import ConfigError, LedgerError
from ledger.storage.durable_files import locked
from ledgerd.base.runtime.keyfile import make_private_directory
from ledgerd.carrier.backoffice.imports.import_messages import ImportJob, ImportReport
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.profiles import Profile, format_profile, parse_profile, read_profile
from ledgerd.records.vault.reference_secrets import replace_private_file

_PREFIX: Final = "source_"
"""No partner's name has an underscore."""
_ONLY_IF_ASKED: Final = frozenset({"where", "strip_prefix", "country", "direction"})
"""Settings that often belong to one file, and can leave out calls or change their numbers."""


def read_source_profiles(carrier: Carrier) -> dict[str, Choices]:
    """Return the saved profiles by layout. The questions of a damaged one are asked again. Blocks."""
    profiles = {}
    for path in carrier.profiles_path.glob(f"{_PREFIX}*.toml"):
        with suppress(ConfigError):
            profiles[path.stem.removeprefix(_PREFIX)] = read_profile(path).choices
    return profiles


def save_source_profile(carrier: Carrier, job: ImportJob, report: ImportReport) -> None:
    """Save how a file was imported. A failure is only logged, because the calls are stored. Blocks."""
    if not (report.is_imported and report.source.layout):
        return
    path = carrier.profiles_path / f"{_PREFIX}{report.source.layout}.toml"
    try:
        if report.source.profile:
            _write(path, parse_profile(report.source.profile.encode(), path.name).choices)
        elif answers := _as_options(job.choices, without=("where",)):
            saved = job.saved_profiles.get(report.source.layout, Choices())
            # Columns and their units only make sense together.
            is_read_differently = bool(answers.keys() & {"switch", "layout"}) and saved.switch != job.choices.switch
            _write(path, job.choices if is_read_differently else Profile(saved).with_options(answers))
    except (LedgerError, OSError) as error:
        structlog.get_logger().warning("import: cannot save the profile", error=type(error).__name__)


def _write(path: Path, choices: Choices) -> None:
    make_private_directory(path.parent)
    with locked(path.parent):
        replace_private_file(path, format_profile(Profile(choices)).encode())


def with_saved_profile(given: Choices, saved: Choices, asked: Collection[str] | None = None) -> Choices:
    """Return the saved choices, overridden by the given ones.

    asked: the settings that the open questions are about, if the profile is only to answer them.
    """
    unused = set() if asked is None else set(_ONLY_IF_ASKED.difference(asked))
    if given.switch and given.switch != saved.switch:
        unused |= {"columns", "ours_columns", "layout", "duration_unit", "post_dial_unit"}
    return Profile(Choices(**_as_options(saved, without=unused))).with_options(_as_options(given))


def _as_options(choices: Choices, without: Collection[str] = ()) -> dict[str, Any]:
    defaults = msgspec.structs.asdict(Choices())
    values = msgspec.structs.asdict(choices)
    return {name: value for name, value in values.items() if value != defaults[name] and name not in without}

"""Writes the agent's TOML file.

Source: docs/connect/connect.md.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from itertools import chain, count
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from ledger.errors import ConfigError, config_errors
from ledger.storage.durable_files import replace_file
from ledgerd.agent.discovery.source import CallSource
from ledgerd.base.runtime.toml_tables import toml_text
from ledgerd.base.runtime.toml_writer import update_toml
from ledgerd.cdr.databases.address import parse_database_address

LOCAL_NODE_URL: Final = "http://127.0.0.1:8080"
DEVELOPMENT_FOLDER: Final = Path("ledgerd-data/dev")
"""Where ``ledgerd --dev`` puts the files of its chain, in the folder where it was started."""
KEY_FILES: Final = {
    "genesis": ("genesis.json",),
    "submit_key": ("submit.pem",),
    "member_secret": ("secret",),
    "token_file": ("node-token", "token"),
    "ingest_tokens": ("ingest-tokens.json", "tokens.json"),
}
"""For each option that names a key file of the agent: the file's name in agent.md, then that of ``ledgerd --dev``
if it differs.
"""
TARGET_OPTIONS: Final = ("follow", "directory", "pattern", "database", "topic", "hep", "radius")
"""Options of a table ``[watch.NAME]`` that say which calls it reads."""


def add_source(settings: Mapping[str, Any], source: CallSource, *, since: str) -> dict[str, Any]:
    """Return an agent's settings with a source added. since: if set, earlier calls in its files are skipped."""
    merged = dict(settings)
    watch = dict(merged.get("watch", {}))
    for name, table in source.watch.items():
        chosen = choose_table_name(name, table, watch)
        first_since = watch.get(chosen, {}).get("since", since)
        has_files = "follow" in table or "directory" in table
        watch[chosen] = {**table, "since": first_since} if first_since and has_files else dict(table)
    old = merged.get("sources", {})
    sources = {**old, **{name: {**old.get(name, {}), **table} for name, table in source.sources.items()}}
    more = {"sources": sources, "watch": watch}
    return merged | {option: tables for option, tables in more.items() if tables}


def choose_table_name(name: str, table: Mapping[str, Any], watch: Mapping[str, Mapping[str, Any]]) -> str:
    """Return the NAME of the section ``[watch.NAME]`` for a source of calls.

    If there is already a section for the same calls, returns its name, otherwise an unused name.
    """

    def target(settings: Mapping[str, Any]) -> list[Any]:
        return [settings.get(option) for option in TARGET_OPTIONS]

    same = next((other for other, each in watch.items() if target(each) == target(table)), None)
    return same or next(
        free for free in chain([name], (f"{name}-{number}" for number in count(2))) if free not in watch
    )


def find_key_files(folder: Path | None, config: Path, settings: Mapping[str, Any]) -> dict[str, str]:
    """Return the options for the agent's key files, with their paths; none if not all files are found.

    If ``folder`` is given, searches only there, and raises ConfigError if a file is missing. Otherwise searches the
    folder of the configuration, then that of a development chain, and leaves out options that ``settings`` already has.
    """
    for place in [folder] if folder is not None else [config.absolute().parent, DEVELOPMENT_FOLDER]:
        found = {
            option: str((place / name).absolute())
            for option, names in KEY_FILES.items()
            for name in names[::-1]
            if (place / name).is_file()
        }
        missing = [KEY_FILES[option][0] for option in KEY_FILES if option not in found]
        if not missing:
            return {option: path for option, path in found.items() if folder is not None or option not in settings}
        if folder is not None:
            raise ConfigError("required files are missing", where=f"--keys {folder}", expected=", ".join(missing))
    return {}


def choose_password_file(source: CallSource, folder: Path) -> tuple[CallSource, Path | None]:
    """Choose a file in ``folder`` for the database password of a source, but do not write it yet.

    Returns the source, whose database address now names the file, and the file's path. If the source has no password,
    returns it unchanged, and None for the path.
    """
    if not source.password:
        return source, None
    ((name, table),) = source.watch.items()
    address = parse_database_address(table["database"], where=name)
    parts = re.sub(r"[^A-Za-z0-9.-]", "_", f"{address.host or 'localhost'}-{address.database}")
    file = folder.absolute() / f"{parts}-password"
    table = {
        **table,
        "database": f"{table['database']}{'&' if '?' in table['database'] else '?'}password_file={quote(str(file))}",
    }
    return replace(source, watch={name: table}), file


def save_profile(path: Path, text: str) -> None:
    """Write the profile of a source, which all users may read, like a new configuration. Raises ConfigError."""
    with config_errors("cannot be written", str(path)):
        replace_file(path, text.encode())
        path.chmod(0o644)


def save_config(path: Path, settings: Mapping[str, Any], password_file: Path | None, password: str) -> None:
    """Write the configuration, and the database password to its own file. Raises ConfigError.

    All users may read a new configuration file. An existing one keeps its permissions and comments.
    """
    with config_errors("cannot be written", str(path)):
        if password_file is not None:
            replace_file(password_file, password.encode())
        mode, text = (path.stat().st_mode, toml_text(path.read_bytes(), str(path))) if path.exists() else (0o644, "")
        replace_file(path, update_toml(text, settings).encode())
        path.chmod(mode & 0o777)

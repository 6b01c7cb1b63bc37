"""Finds out where an Asterisk server stores its call records, from cdr.conf and the files beside it.

Source: Asterisk's configs/samples.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote

from ledger.errors import ConfigError
from ledgerd.agent.discovery.source import CallSource, database_source, read_config

CONFIG_FILES: Final = ("cdr_custom.conf", "cdr_adaptive_odbc.conf", "cdr_mysql.conf", "cdr_pgsql.conf", "cdr.conf")
"""Configuration files that can tell where calls are stored, in the order in which they are tried.

cdr.conf is the last one, because it exists even if somebody has set up another storage.
"""
DEFAULT_LOG_FOLDER: Final = "/var/log/asterisk"
ODBC_CONFIG: Final = Path("/etc/odbc.ini")

_SECTION: Final = re.compile(r"\[([^\]]+)\]")
_COLUMN: Final = re.compile(r"(?:\$\{CSV_QUOTE\()?\$\{CDR\((\w+)(?:,\w*)?\)\}(?:\)\})?")
_UNIQUE_ID_NOTE: Final = "Set loguniqueid = yes under [csv] in cdr.conf so that each call has a unique ID"

Sections = dict[str, dict[str, str]]


def read_asterisk_config(path: Path, timezone: str) -> CallSource:
    """Return where Asterisk stores its call records. Raises ConfigError if an agent could not read them there.

    path: one of CONFIG_FILES, or the folder with them. timezone: of this machine's clock.
    """
    folder, names = (path, CONFIG_FILES) if path.is_dir() else (path.parent, (path.name,))
    general = _read_sections(folder / "cdr.conf")
    if general.get("general", {}).get("enable", "yes").lower() in {"no", "false", "0", "off"}:
        raise ConfigError(
            "CDR logging is disabled in Asterisk",
            where=str(folder / "cdr.conf"),
            hint="Set enable = yes under [general]",
        )
    for name in names:
        found = _READERS[name](folder, general, timezone) if name in _READERS else None
        if found is not None:
            return found
    hint = (
        "Add a [csv] section to cdr.conf as described in docs/connect/asterisk.md, then run: asterisk -rx 'core reload'"
    )
    raise ConfigError("Asterisk does not write CDRs anywhere the agent can read them", where=str(path), hint=hint)


def _read_sections(path: Path) -> Sections:
    """Return the settings of a configuration file by section, with lower-case names; {} if the file does not exist."""
    if not path.exists():
        return {}
    found: Sections = {}
    section: dict[str, str] = {}
    for line in _read_lines(path):
        name = _SECTION.match(line)
        if name:
            section = found.setdefault(name[1].strip(), {})
            continue
        key, mark, value = line.partition("=")
        if mark:
            section[key.strip().lower()] = value.removeprefix(">").strip()
    return found


def _read_lines(path: Path) -> Iterator[str]:
    """Yield the lines of a file and of those that it includes, without comments."""
    for line in read_config(path).splitlines():
        text = re.split(r"(?<!\\);", line, maxsplit=1)[0].strip()
        if text.startswith("#include"):
            included = path.parent / text.removeprefix("#include").strip(' "<>')
            if included != path and included.is_file():
                yield from _read_lines(included)
        elif text:
            yield text


def _log_folder(folder: Path) -> Path:
    return Path(_read_sections(folder / "asterisk.conf").get("directories", {}).get("astlogdir", DEFAULT_LOG_FOLDER))


def _csv_file_source(folder: Path, general: Sections, timezone: str) -> CallSource | None:
    """Return the file Master.csv of the module cdr_csv, None if the module is not used."""
    if "csv" not in general:
        return None
    settings = general["csv"]
    file = _log_folder(folder) / "cdr-csv" / "Master.csv"
    zone = "UTC" if settings.get("usegmtime", "no") == "yes" else timezone
    notes = () if settings.get("loguniqueid", "no") == "yes" else (_UNIQUE_ID_NOTE,)
    watch = {"asterisk": {"source": "asterisk", "follow": str(file)}}
    return CallSource(f"Asterisk writes to {file}", watch, {"asterisk": {"timezone": zone}}, notes=notes)


def _custom_file_source(folder: Path, _general: Sections, timezone: str) -> CallSource | None:
    """Return the first file of the module cdr_custom that has the start and end of each call; None if there is none."""
    for name, columns in _read_sections(folder / "cdr_custom.conf").get("mappings", {}).items():
        found = [_COLUMN.fullmatch(each) for each in re.split(r",(?=\$)", columns)]
        names = [each[1] for each in found if each]
        if len(names) == len(found) and {"start", "end"} <= set(names):
            file = _log_folder(folder) / "cdr-custom" / name
            watch = {"asterisk": {"source": "asterisk", "follow": str(file)}}
            options = {"asterisk": {"timezone": timezone, "columns": names}}
            return CallSource(f"Asterisk writes to {file}", watch, options)
    return None


def _odbc_source(folder: Path, _general: Sections, _timezone: str) -> CallSource | None:
    """Return the database to which the module cdr_adaptive_odbc writes calls, None if there is none.

    Its address is in res_odbc.conf and odbc.ini.
    """
    connections, servers = _read_sections(folder / "res_odbc.conf"), _read_sections(ODBC_CONFIG)
    for settings in _read_sections(folder / "cdr_adaptive_odbc.conf").values():
        connection = connections.get(settings.get("connection", ""), {})
        server = servers.get(connection.get("dsn", ""), {})
        if server:
            kind = "postgresql" if "postgres" in server.get("driver", "").lower() else "mysql"
            host, name = server.get("server", server.get("servername", "localhost")), server.get("database", "")
            user = connection.get("username", server.get("user", ""))
            return _make_database_source(
                kind,
                host,
                server.get("port", ""),
                name,
                settings.get("table", "cdr"),
                user,
                connection.get("password", ""),
            )
    return None


def _mysql_or_pgsql_source(file: str, kind: str, folder: Path, _general: Sections, _timezone: str) -> CallSource | None:
    """Return the database to which the module cdr_mysql or cdr_pgsql writes calls, None if there is none.

    file: the module's configuration file.
    """
    settings = _read_sections(folder / file).get("global", {})
    if "dbname" not in settings:
        return None
    host, port, name, user = (settings.get(key, "") for key in ("hostname", "port", "dbname", "user"))
    return _make_database_source(
        kind, host, port, name, settings.get("table", "cdr"), user, settings.get("password", "")
    )


def _make_database_source(
    kind: str, host: str, port: str, name: str, table: str, user: str, password: str
) -> CallSource:
    at = f"{host or 'localhost'}{':' + port if port else ''}"
    address = f"{kind}://{quote(user, safe='')}@{at}/{quote(name, safe='')}?table={quote(table, safe='')}"
    return database_source(f"Asterisk writes to table {table} in database {name}", address, password)


_READERS: Final[dict[str, Callable[[Path, Sections, str], CallSource | None]]] = {
    "cdr.conf": _csv_file_source,
    "cdr_custom.conf": _custom_file_source,
    "cdr_adaptive_odbc.conf": _odbc_source,
    "cdr_mysql.conf": partial(_mysql_or_pgsql_source, "cdr_mysql.conf", "mysql"),
    "cdr_pgsql.conf": partial(_mysql_or_pgsql_source, "cdr_pgsql.conf", "postgresql"),
}

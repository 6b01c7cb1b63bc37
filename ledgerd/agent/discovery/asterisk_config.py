"""Finds out where an Asterisk server stores its call records, from cdr.conf and the files beside it.

Source: Asterisk's configs/samples.
"""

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

_SECTION: Final = re.compile(r"\[([^\]]+)\](?:\(([^)]*)\))?")
"""Matches a section's name, and its options, which include the sections that it inherits from."""
_BLOCK_COMMENT: Final = re.compile(r"^[ \t]*;--(?!-).*?--;", re.DOTALL | re.MULTILINE)
_MODULE_RULE: Final = re.compile(r"(load|preload|require|preload-require|noload)\s*=>?\s*(\w+)", re.IGNORECASE)
_TRUE: Final = frozenset({"yes", "true", "y", "t", "1", "on"})
_INCLUDE_DEPTH_MAX: Final = 10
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
    unloaded = []
    for name in names:
        found = _READERS[name](folder, general, timezone)
        module = "cdr_csv" if name == "cdr.conf" else name.removesuffix(".conf")
        if found is not None and _is_loaded(folder, module):
            return found
        unloaded += [module] if found is not None else []
    hint = (
        f"Load {unloaded[0]}.so in modules.conf, then run: asterisk -rx 'module load {unloaded[0]}.so'"
        if unloaded
        else "Add a [csv] section to cdr.conf as described in docs/connect/asterisk.md, then run: "
        "asterisk -rx 'core reload'"
    )
    raise ConfigError("Asterisk does not write CDRs anywhere the agent can read them", where=str(path), hint=hint)


def _is_true(value: str) -> bool:
    return value.lower() in _TRUE


def _is_loaded(folder: Path, module: str) -> bool:
    """Return whether modules.conf loads a module; True if there is no such file."""
    path = folder / "modules.conf"
    if not path.exists():
        return True
    matches = (_MODULE_RULE.match(line) for line in _read_lines(path))
    rules = {match[1].lower() for match in matches if match and match[2] == module}
    is_automatic = _is_true(_read_sections(path).get("modules", {}).get("autoload", ""))
    return "noload" not in rules and (is_automatic or bool(rules))


def _read_sections(path: Path) -> Sections:
    """Return the settings of a configuration file by section, with lower-case names; {} if the file does not exist.

    Templates are included: ``[directories](!)`` in an installed asterisk.conf shows the paths that are compiled in.
    """
    if not path.exists():
        return {}
    found: Sections = {}
    section: dict[str, str] = {}
    for line in _read_lines(path):
        name = _SECTION.match(line)
        if name:
            section = found.setdefault(name[1].strip(), {})
            for parent in (name[2] or "").split(","):
                section |= found.get(parent.strip(), {})
            continue
        key, mark, value = line.partition("=")
        if mark:
            # In cdr_custom.conf, the names are those of files.
            section[key.strip() if path.name == "cdr_custom.conf" else key.strip().lower()] = value.removeprefix(
                ">"
            ).strip()
    return found


def _read_lines(path: Path, depth: int = 0) -> Iterator[str]:
    """Yield the lines of a file and of those that it includes, without comments."""
    for line in _BLOCK_COMMENT.sub("", read_config(path)).splitlines():
        text = re.split(r"(?<!\\);", line, maxsplit=1)[0].strip()
        if text.startswith(("#include", "#tryinclude")):
            pattern = path.parent / text.partition("include")[2].strip(' \t"<>')
            for included in sorted(pattern.parent.glob(pattern.name)) if pattern.name else ():
                if included != path and included.is_file() and depth < _INCLUDE_DEPTH_MAX:
                    yield from _read_lines(included, depth + 1)
        elif text:
            yield text


def _log_folder(folder: Path) -> Path:
    return Path(_read_sections(folder / "asterisk.conf").get("directories", {}).get("astlogdir", DEFAULT_LOG_FOLDER))


def _csv_file_source(folder: Path, general: Sections, timezone: str) -> CallSource | None:
    """Return the file Master.csv of the module cdr_csv, None if the module is not used."""
    # The module does not start if its section is empty.
    if not general.get("csv"):
        return None
    settings = general["csv"]
    file = _log_folder(folder) / "cdr-csv" / "Master.csv"
    zone = "UTC" if _is_true(settings.get("usegmtime", "")) else timezone
    notes = () if _is_true(settings.get("loguniqueid", "")) else (_UNIQUE_ID_NOTE,)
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
    connections = _read_sections(folder / "res_odbc.conf")
    servers = _read_sections(ODBC_CONFIG)
    for settings in _read_sections(folder / "cdr_adaptive_odbc.conf").values():
        connection = connections.get(settings.get("connection", ""), {})
        server = servers.get(connection.get("dsn", ""), {})
        if server and _is_true(connection.get("enabled", "yes")):
            kind = "postgresql" if "postgres" in server.get("driver", "").lower() else "mysql"
            host = server.get("server", server.get("servername", "localhost"))
            name = server.get("database", "")
            user = connection.get("username", server.get("user", ""))
            return _make_database_source(
                kind,
                host=host,
                port=server.get("port", ""),
                name=name,
                user=user,
                password=connection.get("password", ""),
                settings=settings,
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
        kind, host=host, port=port, name=name, user=user, password=settings.get("password", ""), settings=settings
    )


def _make_database_source(
    kind: str, *, host: str, port: str, name: str, user: str, password: str, settings: dict[str, str]
) -> CallSource:
    """Return the source for a database. settings: those of the CDR module, with the table and its time zone."""
    table = settings.get("table", "cdr")
    zone = "UTC" if _is_true(settings.get("usegmtime", "")) else settings.get("timezone") or settings.get("cdrzone")
    at = f"{host or 'localhost'}{':' + port if port else ''}"
    address = f"{kind}://{quote(user, safe='')}@{at}/{quote(name, safe='')}?table={quote(table, safe='')}"
    address += f"&timezone={quote(zone)}" if zone else ""
    return database_source(f"Asterisk writes to table {table} in database {name}", address, password)


_READERS: Final[dict[str, Callable[[Path, Sections, str], CallSource | None]]] = {
    "cdr.conf": _csv_file_source,
    "cdr_custom.conf": _custom_file_source,
    "cdr_adaptive_odbc.conf": _odbc_source,
    "cdr_mysql.conf": partial(_mysql_or_pgsql_source, "cdr_mysql.conf", "mysql"),
    "cdr_pgsql.conf": partial(_mysql_or_pgsql_source, "cdr_pgsql.conf", "postgresql"),
}

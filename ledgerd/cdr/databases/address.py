"""Parses the address of a database with calls, ``postgresql://USER@HOST/DATABASE`` or ``mysql://...``.

Source: docs/connect/databases.md, "Database URL".
"""

from dataclasses import dataclass, replace
from datetime import date
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from ledger.errors import ConfigError
from ledgerd.cdr.platforms.local_times import parse_zone

SCHEMES: Final = {
    "postgresql": "postgresql", "postgres": "postgresql", "pgsql": "postgresql", "mysql": "mysql", "mariadb": "mysql",
}  # fmt: skip
"""The database server's kind by the scheme of an address."""
FORM: Final = "postgresql://USER@HOST/DATABASE or mysql://USER@HOST/DATABASE"
OPTIONS: Final = ("table", "timezone", "begin", "password_file", "tls", "ca_file", "socket")
LOOPBACK: Final = frozenset({"", "localhost", "127.0.0.1", "::1"})


@dataclass(frozen=True, slots=True)
class DatabaseAddress:
    """Where a database is, and how to read its calls."""

    kind: str
    """``postgresql`` or ``mysql``."""
    host: str
    """The server's host name or IP address; empty: this machine."""
    port: int
    """The server's port; 0: the default of its kind."""
    user: str
    database: str
    table: str = ""
    """The table to read; empty: the first known table of calls that the database has."""
    timezone: str = ""
    """The time zone of times that do not name one."""
    begin: str = ""
    """The first day to read, ``start`` for the whole table, or ``end`` for new rows only; empty: as many days back as a
    chain accepts calls."""
    password_file: str = ""
    tls: bool = True
    """The connection is encrypted, and the server's certificate is verified."""
    ca_file: str = ""
    socket: str = ""
    """The path of MySQL's Unix socket, or the folder of PostgreSQL's."""

    @property
    def is_local(self) -> bool:
        """Return whether the connection stays on this machine."""
        return self.host in LOOPBACK or bool(self.socket)

    def __str__(self) -> str:
        port = f":{self.port}" if self.port else ""
        host = f"[{self.host}]" if ":" in self.host else self.host
        user = f"{quote(self.user, safe='')}@" if self.user else ""
        options = {name: getattr(self, name) for name in OPTIONS if name != "tls" and getattr(self, name)}
        if self.tls == self.is_local:
            options["tls"] = "on" if self.tls else "off"
        query = f"?{urlencode(options, safe='/:')}" if options else ""
        return f"{self.kind}://{user}{host}{port}/{quote(self.database, safe='')}{query}"


def is_database_address(value: object) -> bool:
    """Return whether a text looks like the address of a database."""
    scheme, colon, _ = value.strip().partition("://") if isinstance(value, str) else ("", "", "")
    return bool(colon) and scheme.lower() in SCHEMES


def parse_database_address(value: object, *, where: str) -> DatabaseAddress:
    """Return the address of a database. Raises ConfigError, which never shows a password."""
    if not is_database_address(value):
        raise ConfigError("invalid database URL", where=where, expected=FORM)
    try:
        parts = urlsplit(str(value).strip())
        host = parts.hostname or ""
        port = parts.port or 0
        options = dict(parse_qsl(parts.query, keep_blank_values=True, strict_parsing=bool(parts.query)))
    except ValueError:
        raise ConfigError("invalid database URL", where=where, expected=FORM) from None
    if parts.password is not None or "password" in options:
        expected = "password_file=FILE in the URL, or the database client's own password file"
        raise ConfigError(
            "the URL must not contain a password", where=where, expected=expected, hint="See docs/connect/databases.md"
        )
    unknown = sorted(options.keys() - set(OPTIONS))
    if unknown:
        raise ConfigError("unknown option", where=where, expected=", ".join(OPTIONS), actual=unknown[0])
    database = unquote(parts.path.removeprefix("/"))
    if not database or "/" in database:
        raise ConfigError("the URL has no database name", where=where, expected=FORM)
    _check_options(options, where)
    tls = options.pop("tls", "")
    kind = SCHEMES[parts.scheme.lower()]
    address = DatabaseAddress(kind, host, port, unquote(parts.username or ""), database)
    address = replace(address, **options)  # type: ignore[arg-type]
    return replace(address, tls=tls == "on" if tls else not address.is_local)


def _check_options(options: dict[str, str], where: str) -> None:
    """Raise ConfigError for an option of the address with an invalid value."""
    if options.get("tls", "on") not in {"on", "off"}:
        raise ConfigError("invalid value", where=f"{where}: tls", expected="on or off", actual=options["tls"])
    if options.get("timezone"):
        parse_zone(options["timezone"], f"{where}: timezone")
    for name in ("password_file", "ca_file"):
        if options.get(name) and not Path(options[name]).is_file():
            raise ConfigError("no such file", where=f"{where}: {name}", actual=options[name])
    begin = options.get("begin", "")
    if begin not in {"", "start", "end"}:
        try:
            date.fromisoformat(begin)
        except ValueError:
            expected = "start, end, or a date such as 2026-12-01"
            raise ConfigError("invalid date", where=f"{where}: begin", expected=expected, actual=begin) from None

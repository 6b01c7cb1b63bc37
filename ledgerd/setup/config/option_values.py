"""Parses the values of options from a file, a flag or an environment variable.

Source: docs/reference/configuration.md, "Options".
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import field
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import Any

import msgspec

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.cdr.numbers import check_region

_KEY_ID = re.compile(r"[0-9a-f]{40}")
_AGE = re.compile(r"([0-9]{1,6})\s*(d|h)(?:ays?|ours?)?")
Parser = Callable[..., Any]
"""Converts the value of an option from a file, flag or variable. Its argument ``where`` names the option in errors."""

_UNITS_MS = {"d": DAY_MS, "h": HOUR_MS}


def option[T](
    default: T,
    parse: Parser,
    help_text: str = "",
    *,
    default_text: str = "",
    secret: bool = False,
    reloadable: bool = False,
) -> T:
    """Return the dataclass field that defines an option of the configuration.

    Args:
        default: the value if the option is not set.
        parse: converts and checks a value.
        help_text: the help of its flag; empty for sections, which only the TOML file can have.
        default_text: text for the default in the help, if its value is not clear enough.
        secret: the option names a file or directory that other users must not be able to read.
        reloadable: a change takes effect on SIGHUP, without a restart.
    """
    metadata = {"parse": parse, "help": help_text, "default": default_text, "secret": secret, "reloadable": reloadable}
    if isinstance(default, dict):
        made: T = field(default_factory=dict, metadata=metadata)  # type: ignore[assignment]
        return made
    return field(default=default, metadata=metadata)


def parse_list(value: Any, *, where: str) -> tuple[str, ...]:
    """Return a list of words, given as a list or separated by commas. Raises ConfigError."""
    if isinstance(value, str):
        return tuple(part.strip() for part in value.split(",") if part.strip())
    if isinstance(value, list | tuple) and all(isinstance(part, str) for part in value):
        return tuple(value)
    raise ConfigError("must be a list of strings or a comma-separated string", where=where, actual=value)


def parse_bool(value: Any, *, where: str) -> bool:
    """Return a boolean, given as such or as text: true, yes, on or 1, and their opposites. Raises ConfigError."""
    if isinstance(value, bool):
        return value
    if str(value).lower() in {"1", "true", "yes", "on"}:
        return True
    if str(value).lower() in {"0", "false", "no", "off", ""}:
        return False
    raise ConfigError("invalid boolean", where=where, expected="true or false", actual=value)


def parse_choices(*choices: str) -> Callable[..., tuple[str, ...]]:
    """Return a parser for a list that may only contain ``choices``, separated by commas."""

    def parse(value: Any, *, where: str) -> tuple[str, ...]:
        words = parse_list(value, where=where)
        return tuple(dict.fromkeys(parse_choice(*choices)(word, where=where) for word in words))

    return parse


def parse_choice(*choices: str) -> Callable[..., str]:
    """Return a parser that accepts exactly one of ``choices``."""

    def parse(value: Any, *, where: str) -> str:
        if value not in choices:
            raise ConfigError("invalid choice", where=where, expected=" | ".join(choices), actual=value)
        return str(value)

    return parse


def parse_key_ids(value: Any, *, where: str) -> tuple[str, ...]:
    """Return key ids, given as a list or separated by commas. Raises ConfigError."""
    found = parse_list(value, where=where)
    for text in found:
        if not _KEY_ID.fullmatch(text):
            raise ConfigError(
                "invalid key id", where=where, expected="a key id as shown by ledgerctl key list", actual=text
            )
    return found


def parse_networks(value: Any, *, where: str) -> tuple[IPv4Network | IPv6Network, ...]:
    """Return addresses and networks, separated by commas. Raises ConfigError."""
    try:
        return tuple(ip_network(text) for text in parse_list(value, where=where))
    except ValueError:
        expected = "IP addresses or networks, e.g. 192.0.2.7 or 10.0.0.0/8"
        raise ConfigError("invalid address", where=where, expected=expected, actual=value) from None


def parse_text(value: Any, *, where: str) -> str:
    """Return the value of an option that may be any text. Raises ConfigError for a number or another type."""
    if not isinstance(value, str):
        raise ConfigError("must be a string", where=where, actual=value)
    return value


def parse_count(value: Any, *, where: str) -> int:
    """Return an integer from 0 to 999,999,999. Raises ConfigError."""
    text = str(value)
    if isinstance(value, bool) or not text.isascii() or not text.isdecimal() or len(text) > 9:
        raise ConfigError("invalid number", where=where, expected="an integer from 0 to 999999999", actual=value)
    return int(text)


def parse_country_code(value: Any, *, where: str) -> str:
    """Return the code of the country whose national phone numbers are accepted, empty for none. Raises ConfigError."""
    text = parse_text(value, where=where)
    try:
        check_region(text)
    except ConfigError as error:
        raise ConfigError.from_error(error, where=where, actual=text) from None
    return text


def parse_path(value: Any, *, where: str) -> Path:
    """Return a path, with ``~`` replaced by the home directory. Raises ConfigError."""
    if not value:
        raise ConfigError("the path must not be empty", where=where)
    try:
        return Path(value) if isinstance(value, Path) else Path(parse_text(value, where=where)).expanduser()
    except RuntimeError:
        # For example in a container whose user has no name.
        raise ConfigError("home directory not found", where=where, actual=value) from None


def parse_table(value: Any, *, where: str) -> Mapping[str, Any]:
    """Return the options of one section of the TOML file. Raises ConfigError for any other value."""
    if not isinstance(value, dict):
        raise ConfigError("must be a table", where=where, expected="a TOML [section]")
    return value


def convert_table[S: msgspec.Struct](table: Mapping[str, Any], kind: type[S], *, where: str) -> S:
    """Convert a section of the TOML file to a struct. Raises ConfigError, which names the field."""
    known = {each.name: each for each in msgspec.structs.fields(kind)}
    for name in table:
        if name not in known:
            raise ConfigError("unknown field", where=f"{where}.{name}", expected=", ".join(known))
    for name, each in known.items():
        if each.required and name not in table:
            raise ConfigError("missing field", where=f"{where}.{name}")
    try:
        return msgspec.convert(table, kind)
    except msgspec.ValidationError as error:
        problem, _, path = str(error).rpartition(" - at `$.")
        name = re.split(r"[`.\[]", path)[0]
        raise ConfigError(
            "invalid value", where=f"{where}.{name}", actual=table.get(name), hint=problem.replace(" | null", "")
        ) from None


def parse_tables(value: Any, *, where: str) -> Mapping[str, Mapping[str, Any]]:
    """Return sections with names, such as all ``[watch.NAME]``, by name. Raises ConfigError for any other value."""
    tables = parse_table(value, where=where).items()
    return {name: parse_table(table, where=f"{where}.{name}") for name, table in tables}


def parse_duration(value: Any, *, where: str) -> int:
    """Return a duration in milliseconds, given in days or hours such as ``400d`` or ``36h``. Raises ConfigError."""
    found = _AGE.fullmatch(str(value).strip().lower())
    if found is None or not int(found[1]):
        raise ConfigError("invalid duration", where=where, expected="e.g. 400d or 36h", actual=value)
    return int(found[1]) * _UNITS_MS[found[2]]

"""Reads TOML files that people write, with errors that name file and key."""

import re
import tomllib
from typing import Any, Final

from ledger.errors import ConfigError

_BYTE_ORDER_MARKS: Final = ((b"\xef\xbb\xbf", "utf-8"), (b"\xff\xfe", "utf-16-le"), (b"\xfe\xff", "utf-16-be"))
_PLACE: Final = re.compile(r"\(at line ([0-9]+), column ([0-9]+)\)")
_NOT_TOML: Final = {
    **dict.fromkeys("\u201c\u201d\u201e\u00ab\u00bb\u2018\u2019", "Retype the quotes: TOML accepts only \" and '"),
    **dict.fromkeys(
        "\u00a0\u202f\u200b\ufeff",
        "Retype the line: it contains a non-standard space character, probably copied from a web page",
    ),
}
"""Characters in text that was copied from a web page or a letter, with a hint for the user."""


def toml_text(data: bytes, where: str) -> str:
    """Return the text of a TOML file in UTF-8 or UTF-16. Raises ConfigError naming the line.

    where: the file, for messages.
    """
    mark, encoding = next((found for found in _BYTE_ORDER_MARKS if data.startswith(found[0])), (b"", "utf-8"))
    try:
        return data.removeprefix(mark).decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        hint = "Save the file as UTF-8"
        raise ConfigError("invalid UTF-8", where=f"{where}: line {line}", expected="a TOML file", hint=hint) from None


def parse_toml(text: str, where: str) -> dict[str, Any]:
    """Parse TOML, with an optional byte order mark and any line ends.

    Raises ConfigError with line and column.
    """
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"invalid TOML: {error}", where=where, hint=_hint_of(text, error)) from None
    except RecursionError:
        raise ConfigError("tables or lists are nested too deeply", where=where) from None


def _hint_of(text: str, error: tomllib.TOMLDecodeError) -> str:
    """Return a hint about a character that resembles TOML syntax at the error's position; empty if there is none."""
    place = _PLACE.search(str(error))
    line = text.split("\n")[int(place[1]) - 1] if place else ""
    return next((hint for character, hint in _NOT_TOML.items() if character in line), "")


class TomlTables:
    """Reads the values of a TOML file's tables; its errors name the file and the key."""

    def __init__(self, where: str) -> None:
        self._where = where

    def error(self, key: str, what: str, *, expected: str = "", actual: object = "") -> ConfigError:
        """Return an error that names this file and ``key``. what: the problem."""
        return ConfigError(what, where=f"{self._where}: {key}", expected=expected, actual=actual)

    def check_keys(self, table: Any, known: tuple[str, ...], key: str) -> None:
        """Raise ConfigError if a value is not a table, or has unknown keys."""
        if not isinstance(table, dict):
            raise self.error(key, "must be a table", actual=table)
        for name in table:
            if name not in known:
                raise self.error(f"{key}.{name}".lstrip("."), "unknown key", expected=", ".join(known))

    def choice(self, table: dict[str, Any], name: str, known: tuple[str, ...], default: str, key: str) -> str:
        """Return the table's value ``name``, or the default. Raises ConfigError unless it is one of ``known``."""
        value = table.get(name, default)
        if value not in known:
            raise self.error(key, "invalid choice", expected=", ".join(known), actual=value)
        return str(value)

    def flag(self, table: dict[str, Any], name: str, *, default: bool, key: str = "") -> bool:
        """Return the table's value ``name``, or the default. Raises ConfigError unless it is true or false."""
        value = table.get(name, default)
        if not isinstance(value, bool):
            raise self.error(f"{key}.{name}".lstrip("."), "invalid boolean", expected="true or false", actual=value)
        return value

    def number(self, table: dict[str, Any], name: str, default: int, least: int, most: int) -> int:
        """Return the table's integer ``name``, or the default. Raises ConfigError if it is out of bounds."""
        value = table.get(name, default)
        if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= most:
            raise self.error(name, "invalid number", expected=f"{least} to {most}", actual=value)
        return value

    def texts(self, value: Any, key: str) -> list[str]:
        """Return the elements of a list as texts. Raises ConfigError if ``value`` is no list."""
        if not isinstance(value, list):
            raise self.error(key, "must be a list", actual=value)
        return [self.text(word, key) for word in value]

    def scalar(self, table: dict[str, Any], name: str, key: str) -> str | None:
        """Return the table's value ``name`` as text, None if it is missing. Raises ConfigError for a list or table."""
        return self.text(table[name], f"{key}.{name}") if name in table else None

    def text(self, value: Any, key: str) -> str:
        """Return a text, number or boolean as the text that a CSV cell would have. Raises ConfigError."""
        if isinstance(value, bool):
            return "true" if value else "false"
        if not isinstance(value, str | int):
            raise self.error(key, "invalid value", expected="a string, an integer, true or false", actual=value)
        return str(value)

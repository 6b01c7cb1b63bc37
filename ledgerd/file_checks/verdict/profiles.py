"""Reads and writes profiles: TOML files with the choices that apply to all files of a supplier or a switch.

Source: docs/settle/invoices.md, "Supplier profiles".
"""

import tomllib
from collections.abc import Mapping
from functools import cache
from importlib.resources import files
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import msgspec
import tomlkit

from ledger.errors import ConfigError
from ledgerd.base.runtime.keyfile import read_small_file
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.base.tables.guesses import OptionValue
from ledgerd.file_checks.verdict.choices import Choices

PROFILE_BYTES_MAX: Final = 64 * 1024
NOT_SAVED: Final = ("period", "memory_mib", "replaced_invoice", "added_invoice")
"""Choices that belong to one check, not to the supplier."""
_LETTER: Final = "letter"
_DECKS: Final = "decks"
_COMMENT: Final = "# A supplier profile for ledger-settle.\n"


class Parties(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The names and addresses in a dispute letter."""

    sender: str = ""
    supplier: str = ""


class DeckQuestion(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A guess with which a deck was loaded into an account. The fields are those of ``Guess``."""

    subject: str
    reading: str
    confirm: dict[str, OptionValue] = {}
    alternatives: dict[str, dict[str, OptionValue]] = {}
    """The settings that select each other reading."""
    upload: str = ""
    """Identifies the deck among the account's uploads."""
    stops_closing: bool = False


class DeckProfile(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How to read the decks of one direction and product."""

    choices: Choices = Choices()
    questions: tuple[DeckQuestion, ...] = ()
    notice_days: int = 7
    """The notice period for increases."""


class Profile(NamedTuple):
    """The contents of a supplier profile."""

    choices: Choices = Choices()
    letter: Parties = Parties()
    decks: Mapping[str, DeckProfile] = MappingProxyType({})
    """For an account, by direction and product: ``outgoing``, ``incoming-premium``."""

    def with_options(self, options: dict[str, Any]) -> Choices:
        """Return the choices, overridden by fields of ``Choices``. Columns are overridden one by one."""
        # A column that the options name for both call files also overrides the profile's column for each of them.
        both = options.get("columns", {})
        changes = {
            name: {field: column for field, column in getattr(self.choices, name).items() if field not in both}
            for name in ("ours_columns", "theirs_columns")
        }
        for name, value in options.items():
            is_columns = isinstance(value, dict)
            changes[name] = changes.get(name, getattr(self.choices, name)) | value if is_columns else value
        return msgspec.structs.replace(self.choices, **changes)


def read_profile(path: Path) -> Profile:
    """Read a profile. Raises ConfigError."""
    return parse_profile(read_small_file(path, "profile", bytes_max=PROFILE_BYTES_MAX), str(path))


@cache
def switch_profile(name: str) -> Choices:
    """Return the included profile of one of the ``SWITCHES``."""
    return parse_profile((files(__package__) / "switches" / f"{name}.toml").read_bytes(), name).choices


def parse_profile(data: bytes, name: str) -> Profile:
    """Parse the contents of a profile. Raises ConfigError that names the file and the key."""
    try:
        # Windows editors write a byte order mark, and some write UTF-16.
        table = tomllib.loads(data.decode("utf-16" if data[:2] in {b"\xff\xfe", b"\xfe\xff"} else "utf-8-sig"))
    except (ValueError, RecursionError) as error:
        raise ConfigError("invalid supplier profile", where=name, expected="TOML in UTF-8", actual=error) from None
    letter = table.pop(_LETTER, {})
    decks = table.pop(_DECKS, {})
    known = [field for field in Choices.__struct_fields__ if field not in NOT_SAVED]
    for key in table:
        if key in NOT_SAVED:
            raise ConfigError(
                f"{key} applies to a single check and cannot be set in a profile", where=name, hint="Remove it"
            )
        if key not in known:
            raise ConfigError("unknown key", where=name, expected=suggest_name(key, known), actual=key)
    try:
        profile = Profile(
            msgspec.convert(table, Choices).checked(),
            msgspec.convert(letter, Parties),
            msgspec.convert(decks, dict[str, DeckProfile]),
        )
        for choices in (profile.choices, *(deck.choices for deck in profile.decks.values())):
            choices.checked().deck_terms()
    except msgspec.ValidationError as error:
        raise ConfigError(f"invalid value: {error}".replace("$.", ""), where=name) from None
    except ConfigError as error:
        key = error.setting.name if error.setting else error.where
        raise ConfigError.from_error(error, where=f"{name}: {key}") from None
    return profile


def format_profile(profile: Profile) -> str:
    """Return the contents of a profile's file. Choices that are left to the program are omitted."""
    defaults = msgspec.structs.asdict(Choices())
    choices = msgspec.structs.asdict(profile.choices)
    table = {name: value for name, value in choices.items() if name not in NOT_SAVED and value != defaults[name]}
    if profile.choices.layout is not None:
        table["layout"] = msgspec.json.decode(msgspec.json.encode(profile.choices.layout))
    if letter := msgspec.to_builtins(profile.letter):
        table[_LETTER] = letter
    if profile.decks:
        table[_DECKS] = msgspec.json.decode(msgspec.json.encode(dict(profile.decks)))
    return _COMMENT + tomlkit.dumps(table)

"""Describes where a platform stores its call records, as sections of the agent's configuration."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from ledger.errors import config_errors
from ledgerd.base.tables.encodings import decode_lenient

CONFIG_BYTES_MAX: Final = 4 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class ProxyFiles:
    """The files that a proxy needs in order to lose no call."""

    platform: str
    spool: Path
    dialogs: Path | None = None
    """Its SQLite database; None if it has another kind."""


@dataclass(frozen=True, slots=True)
class ScriptLine:
    """An active line of a proxy's configuration, without its comment."""

    file: Path
    number: int
    text: str

    @property
    def location(self) -> str:
        """The file's name and the line number, for messages."""
        return f"{self.file.name}:{self.number}"


@dataclass(frozen=True, slots=True)
class ScriptEdit:
    """Lines to add above a line of a proxy's configuration."""

    line: ScriptLine
    added: tuple[str, ...]
    has_settings: bool = False
    """Whether the URL and the token come first."""


@dataclass(frozen=True, slots=True)
class Posting:
    """How a Kamailio posts its CDRs."""

    source: str
    """The last part of the URL that it needs."""
    prefix: str
    """What precedes ``INGEST_URL`` and ``INGEST_TOKEN`` in the names of its definitions."""
    file: Path
    url: str = ""
    token: str = field(default="", repr=False)
    edits: tuple[ScriptEdit, ...] = ()
    """What it lacks, if it posts nothing yet."""


@dataclass(frozen=True, slots=True)
class CallSource:
    """Where a platform stores its call records, with the sections of the agent's configuration for reading them."""

    found: str
    """A description of the source, for the user."""
    watch: Mapping[str, Mapping[str, Any]]
    """The sections ``[watch.NAME]``, by NAME. They lack the option ``source`` if the platform is unknown."""
    sources: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """The sections ``[sources.NAME]``, by NAME, with settings for reading the platform's CDRs."""
    password: str = field(default="", repr=False)
    """The database's password from the platform's configuration."""
    notes: tuple[str, ...] = ()
    """Recommended changes of the platform's configuration."""
    proxy_files: ProxyFiles | None = None
    posting: Posting | None = None


def read_config(path: Path) -> str:
    """Return the text of a configuration file. Raises ConfigError."""
    with config_errors("cannot read the file", str(path)), path.open("rb") as file:
        return decode_lenient(file.read(CONFIG_BYTES_MAX))


def database_source(description: str, address: str, password: str, notes: tuple[str, ...] = ()) -> CallSource:
    """Return the CallSource for calls in a database."""
    return CallSource(description, {"calls": {"database": address}}, password=password, notes=notes)

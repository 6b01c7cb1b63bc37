"""Finds the files to audit in a carrier's directory, in a backup or in an export, and opens them without a change."""

import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final, Literal

import msgspec

from ledger.errors import ConfigError, StoreDamaged, StoreLocked
from ledger.genesis import Genesis, genesis_from_json
from ledger.storage.durable_files import is_present, is_regular_file
from ledgerd.audit.archive.storage import FolderStorage
from ledgerd.audit.chain.source import ChainSource, DirectorySource, ExportSource
from ledgerd.audit.unchecked import Unchecked
from ledgerd.backup.backup_file import BackupReader
from ledgerd.backup.files_to_copy import CLOSED_FILE
from ledgerd.backup.installation import SETTLEMENT_DATABASE
from ledgerd.backup.whole_backup import restore_whole_backup
from ledgerd.base.runtime.copies.scratch_files import scratch_directory
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.keys.passphrases import PassphraseError
from ledgerd.carrier.installation.own_chains import OWN_SUFFIX, account_folders, read_own_partner
from ledgerd.node.core.store_with_archive import StoreWithArchive
from ledgerd.setup.carrier_location import SETTINGS_FILE, STANDBY_COPY

EXPORT_FILE: Final = "audit-export.json"
EXPORT_FORMAT: Final = 1
EXPORTED_CHAIN: Final = "chain.export"
EXPORTED_MANIFESTS: Final = "manifests.sqlite"
SourceKind = Literal["directory", "backup", "export"]


class ExportInfo(msgspec.Struct, frozen=True):
    """The contents of EXPORT_FILE, which is written last.

    Attributes:
        files: the SHA-256 of each file, by path.
        last_unsealed_line: the last line of the books without a valid seal; 0 if there is none.
        exporter_problems: how many the carrier's own audit found, with the vault; None if it made none.
        exporter_not_checked: what that audit left out, such as calls that the vault lacks.
    """

    format: int
    carrier: str
    files: dict[str, str] = {}
    last_unsealed_line: int = 0
    exporter_problems: int | None = None
    exporter_not_checked: list[Unchecked] = []


@dataclass(frozen=True)
class ChainFiles:
    """The directory of one chain."""

    path: Path
    is_export: bool

    @property
    def name(self) -> str:
        """The local name of the chain."""
        return self.path.name

    @property
    def settlement(self) -> Path:
        """The directory with its accounts."""
        return self.path / "settlement"

    @property
    def database(self) -> Path:
        """The file with its priced calls."""
        return self.settlement / SETTLEMENT_DATABASE

    @property
    def vault(self) -> Path:
        """The directory with the private fields of its records."""
        return self.path / "data" / "vault"

    @property
    def has_vault(self) -> bool:
        """Whether that directory has a vault."""
        return is_present(self.vault / "vault.sqlite")

    @property
    def has_blocks(self) -> bool:
        """Whether the blocks are there. A backup may omit those that other members have."""
        return is_present(self.path / (EXPORTED_CHAIN if self.is_export else "data/db"))

    @property
    def closed_file(self) -> Path:
        """The file that exists once the chain is closed."""
        return self.path / "data" / CLOSED_FILE

    @cached_property
    def genesis(self) -> Genesis:
        """Its genesis. Raises LedgerError, OSError."""
        file = self.path / "genesis.json"
        return genesis_from_json(file.read_bytes(), where=str(file))

    @cached_property
    def secret(self) -> bytes | None:
        """The member secret; None in an export, whose files are not encrypted. Raises ConfigError."""
        if self.is_export:
            return None
        file = self.path / "secret"
        try:
            return read_secret(file)
        except PassphraseError:
            raise
        except ConfigError:
            raise ConfigError("cannot read the member secret", where=str(file)) from None

    @cached_property
    def account_folders(self) -> dict[str, Path]:
        """The directories of its own accounts, by partner."""
        return account_folders(self.settlement)

    @cached_property
    def single_partner(self) -> str:
        """The partner whose account alone is on this chain; empty for any other chain."""
        return read_own_partner(self.settlement)

    def open_blocks(self) -> ChainSource:
        """Return a reader of the blocks. Raises LedgerError."""
        if self.is_export:
            file = self.path / EXPORTED_CHAIN
            return ExportSource(file.open("rb"), name=str(file))
        try:
            return DirectorySource(
                self.path / "data",
                with_archive=lambda store, chain_id, path: StoreWithArchive(
                    store, chain_id, FolderStorage(path / "archive")
                ),
            )
        except StoreLocked:
            hint = "Stop it, or use a backup, which can be made while it runs"
            raise StoreLocked("the service is running", where=str(self.path.parents[1]), hint=hint) from None


def list_chains(root: Path, *, is_export: bool) -> list[ChainFiles]:
    """Return the chains in a carrier's directory or export, by name."""
    return [ChainFiles(path, is_export) for path in sorted(root.glob("chains/[!.]*/"))]


@dataclass(frozen=True)
class CarrierFiles:
    """A carrier's files.

    Attributes:
        root: the directory; for a backup, a temporary one.
        scratch: a temporary directory that only this user can read.
    """

    name: str
    kind: SourceKind
    root: Path
    scratch: Path

    @cached_property
    def chains(self) -> list[ChainFiles]:
        """All chains, including closed and former ones."""
        return list_chains(self.root, is_export=self.kind == "export")

    @property
    def own_chain(self) -> ChainFiles | None:
        """The carrier's chain; None before its first own account."""
        return next((chain for chain in self.chains if chain.name == self.name + OWN_SUFFIX), None)

    @property
    def manifests(self) -> Path:
        """The database that has the manifests of batches."""
        return self.root / (EXPORTED_MANIFESTS if self.kind == "export" else "agent/vault/vault.sqlite")

    def read_secret(self) -> bytes:
        """Return the carrier's secret. Raises StoreDamaged, or PassphraseError."""
        try:
            return read_secret(self.root / "secret")
        except PassphraseError:
            raise
        except ConfigError:
            raise StoreDamaged("the file is missing or damaged", where=str(self.root / "secret")) from None

    def name_of(self, path: Path | str) -> str:
        """Return a path as it is within the carrier's directory."""
        return str(path).removeprefix(f"{self.root}/")


@contextmanager
def open_source(path: Path) -> Iterator[CarrierFiles]:
    """Yield the files of a directory, snapshot, backup or export. Raises LedgerError, OSError."""
    with scratch_directory(Path(tempfile.gettempdir())) as scratch:
        path = path.absolute()
        if is_regular_file(path / EXPORT_FILE):
            yield CarrierFiles(read_export_info(path).carrier, "export", path, scratch)
        elif is_regular_file(path):
            root = _unpack_backup(path, scratch / "backup")
            yield CarrierFiles(read_carrier_name(root), "backup", root, scratch)
        else:
            root = _find_carrier(path)
            yield CarrierFiles(read_carrier_name(root), "directory", root, scratch)


def _find_carrier(directory: Path) -> Path:
    """Return the carrier's directory in a snapshot of a whole volume, else the directory itself. Raises ConfigError."""
    if is_present(directory / SETTINGS_FILE):
        return directory
    homes = sorted(file.parent for file in directory.rglob(SETTINGS_FILE) if file.parent.name != STANDBY_COPY)
    if len(homes) > 1:
        names = ", ".join(str(home.relative_to(directory)) for home in homes)
        hint = "Specify one of them"
        raise ConfigError("the directory contains several carriers", where=str(directory), actual=names, hint=hint)
    return homes[0] if homes else directory


def read_export_info(root: Path) -> ExportInfo:
    """Return what an export says about itself. Raises ConfigError, OSError."""
    file = root / EXPORT_FILE
    try:
        info = msgspec.json.decode(file.read_bytes(), type=ExportInfo)
    except ValueError as error:
        raise ConfigError("invalid export", where=str(file), actual=str(error)) from None
    if info.format != EXPORT_FORMAT:
        raise ConfigError("unsupported export format", where=str(file), expected=EXPORT_FORMAT, actual=info.format)
    return info


def read_carrier_name(root: Path) -> str:
    """Return the name of the carrier that has a directory. Raises ConfigError."""
    file = root / SETTINGS_FILE
    try:
        return str(tomllib.loads(file.read_text(encoding="utf-8-sig"))["name"])
    except FileNotFoundError, NotADirectoryError:
        raise ConfigError("expected a carrier's directory, backup or audit export", where=str(root)) from None
    except KeyError, ValueError:
        raise ConfigError("cannot read the carrier's name", where=str(file)) from None


def _unpack_backup(path: Path, directory: Path) -> Path:
    with path.open("rb") as file:
        reader = BackupReader(file, name=str(path))
        targets = [directory / str(number) for number in range(len(reader.about.roots))]
        if targets:
            restore_whole_backup(reader, targets, now_ms=reader.about.made_ms)
    if root := next((target for target in targets if is_present(target / SETTINGS_FILE)), None):
        return root
    raise ConfigError("the backup does not contain a carrier's directory", where=str(path))

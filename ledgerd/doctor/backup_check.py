"""Verifies a backup by restoring it into a temporary directory, where each store must pass its own checks.

Every file that a program needs to start must be there too, and be readable by the code that the program uses.

Source: docs/operate/backup.md, "Back up and restore".
"""

import json
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path

from ledger.errors import ConfigError, LedgerError, StoreDamaged, StoreFull
from ledger.storage.durable_files import is_directory, is_present
from ledger.storage.store import VerifiedPortion
from ledgerd.backup.backup import restore_single_backup
from ledgerd.backup.backup_file import BackupReader
from ledgerd.backup.books_gap import read_books_gap
from ledgerd.backup.files_to_copy import DAMAGED_STORE
from ledgerd.backup.installation import SETTLEMENT_DATABASE, kind_of
from ledgerd.backup.progress import ByteCounter, ShowProgress
from ledgerd.backup.whole_backup import restore_whole_backup
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.copies.scratch_files import scratch_directory
from ledgerd.base.runtime.keyfile import read_secret, read_token
from ledgerd.base.runtime.spool_files import RESTORING
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.legs.call_database import open_read_only
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.trunks.trunks_file import check_trunks_not_lost
from ledgerd.carrier.mediation.workers.enrolment import WORKERS_FILE
from ledgerd.doctor.backup_contents import (
    Checks,
    Coverage,
    check_blocks,
    checks_of_contents,
    note_earlier_blocks,
    open_for_reading,
)
from ledgerd.doctor.file_findings import examine_restored_files
from ledgerd.doctor.node_files import StandaloneFiles, check_config
from ledgerd.records.vault.key_files import check_key_file_lines
from ledgerd.records.vault.vault import Vault
from ledgerd.records.vault.vault_check import check_vault
from ledgerd.setup.carrier_location import SETTINGS_FILE, is_initialised
from ledgerd.setup.config.options import read_toml


def find_damage(backup: Path, source: Path, *, scratch: Path, coverage: Coverage, show: ShowProgress) -> list[str]:
    """Return a line for each store or file that fails, with its original path. Raises StoreFull, OSError.

    Args:
        backup: the file.
        source: the directory that was backed up, if the backup is that of a single node or agent.
        scratch: the directory in which to restore it.
        coverage: gets what the backup lacks without being damaged.
        show: is called with the progress.
    """
    with scratch_directory(scratch) as folder, backup.open("rb") as file:
        counter = ByteCounter(show, "restoring a temporary copy", backup.stat().st_size)
        reader = BackupReader(counter.watch(file), name=str(backup))
        coverage.with_chain = reader.about.with_chain
        originals = [root.path for root in reader.about.roots] or [str(source)]
        copies = [folder / f"{number}.restored" for number in range(len(originals))]
        try:
            if reader.about.roots:
                restore_whole_backup(reader, copies, now_ms=now_ms())
            else:
                restore_single_backup(reader, copies[0])
            lines = list(examine_copies(dict(zip(map(Path, originals), copies, strict=True)), coverage, show))
            if not reader.about.roots:
                _check_data_directory(copies[0], reader.about.kind, coverage)
        except StoreFull:
            raise
        except LedgerError as error:
            lines = [f"{error.where}: {error.summary()}"]

    def original_of(text: str) -> str:
        for copy, original in zip(copies, originals, strict=True):
            text = text.replace(str(copy / RESTORING), original).replace(str(copy), original)
        return text

    coverage.rename(original_of)
    return list(map(original_of, lines))


def _check_data_directory(copy: Path, kind: str, coverage: Coverage) -> None:
    """Check the backup of one node or agent, which has no configuration to say what it must contain."""
    if kind == "node":
        check_blocks(copy, coverage, is_required=False)
    has_vault = is_directory(copy / "vault")
    coverage.skip(f"The keys{' and' if has_vault else ', vault and'} configuration, which are not in {copy}")


def examine_copies(
    copies: Mapping[Path, Path], coverage: Coverage, show: ShowProgress, *, is_snapshot: bool = False
) -> Iterator[str]:
    """Yield a line for each problem. copies: the restored directories by their original paths. Raises StoreFull."""
    checks: Checks = {}
    standalone = StandaloneFiles(copies, is_snapshot, coverage)
    # The directories that must have a vault, each with its secret if that is known.
    vaults: dict[Path, Path | None] = {}
    for original, root in copies.items():
        checks |= _checks_of_stores(root, coverage, show)
        vaults |= {path.parent: None for path in root.rglob("keys-*.jsonl")}
        homes = (
            _find_homes(root) if is_snapshot or is_initialised(root) or any(root.glob("chains/*/chain.toml")) else []
        )
        standalone.search(original, homes)
        for home in homes:
            original_home = original / home.relative_to(root)
            try:
                carrier = _open_carrier(home)
            except LedgerError as error:
                yield f"{error.where}: {error.summary()}"
                continue
            show("checking books and statements", 0, 0)
            standalone.add_carrier(carrier, original_home)
            vaults |= _vaults_of(carrier)
            checks[carrier.trunks] = partial(check_trunks_not_lost, carrier, read_books_gap(original_home))
            checks |= _checks_of_settings(carrier) | checks_of_contents(carrier, original_home, coverage)
            yield from (f"{finding.about}: {finding.what}" for finding in examine_restored_files(carrier))
    checks |= standalone.checks
    for vault, secret in (vaults | standalone.vaults).items():
        checks[vault / "vault.sqlite"] = partial(_check_vault, vault / "vault.sqlite", secret, show)
    for path in dict.fromkeys(standalone.omitted):
        warning = f"{path} is not in the backup, so keep a copy of it, or add its directory with --include"
        coverage.skip(f"{path}, which is not in the backup", warning)
    for original in standalone.unconfigured_nodes():
        warning = f"no configuration in the backup names {original}, so its keys and vault may be missing"
        coverage.skip(f"The keys of {original}, which no configuration names", warning)
    for done, (path, check) in enumerate(sorted(checks.items())):
        show("checking files", done, len(checks))
        try:
            check()
        except StoreFull:
            raise
        except LedgerError as error:
            yield f"{path}: {error.summary()}"


def _find_homes(root: Path) -> list[Path]:
    """Return the carriers' directories in a copy, even one that has lost its settings."""
    homes = {file.parent for file in root.rglob(SETTINGS_FILE)}
    homes |= {file.parents[2] for file in root.rglob("chains/*/chain.toml")}
    return sorted(home for home in homes if homes.isdisjoint(home.parents))


def _open_carrier(home: Path) -> Carrier:
    if not is_initialised(home):
        raise StoreDamaged("the file is missing", where=str(home / SETTINGS_FILE))
    return Carrier.open(home)


def _checks_of_stores(root: Path, coverage: Coverage, show: ShowProgress) -> Checks:
    checks: Checks = {path: partial(_check_sqlite, path) for path in root.rglob("*.sqlite")}
    checks |= {path: partial(_check_settlement, path, show) for path in root.rglob(SETTLEMENT_DATABASE)}
    checks |= {path: partial(check_key_file_lines, path) for path in root.rglob("keys-*.jsonl")}
    # A store or spool whose FORMAT file is damaged was copied as plain files.
    checks |= {path.with_name("FORMAT"): partial(_check_spool_format, path.parent) for path in root.rglob("cursor")}
    for database in filter(Path.is_dir, root.rglob("db")):
        is_store = is_present(database / "CURRENT") or is_directory(database.parent / "segments")
        if is_store and not database.is_relative_to(database.parents[2] / DAMAGED_STORE):
            checks[database.parent] = partial(_check_store, database.parent, coverage, show)
    return checks


def _checks_of_settings(carrier: Carrier) -> Checks:
    """Return checks of the files that people have entered or handed out, and that the doctor does not read."""
    tables = [*carrier.profiles_path.glob("*.toml")]
    documents = [carrier.exchange_rates, carrier.metered_energy, carrier.path / WORKERS_FILE]
    checks: Checks = {path: partial(read_toml, path) for path in tables}
    checks |= {path: partial(_check_json, path) for path in documents if is_present(path)}
    checks |= {chain.settings_file: partial(check_config, chain.settings_file) for chain in carrier.stored_chains()}
    if is_present(carrier.platform_token):
        checks[carrier.platform_token] = partial(read_token, carrier.platform_token)
    return checks


def _check_json(path: Path) -> None:
    try:
        json.loads(path.read_bytes())
    except ValueError:
        raise StoreDamaged("invalid JSON") from None


def _vaults_of(carrier: Carrier) -> dict[Path, Path]:
    """Return the vault of each part of a carrier that has run, with its secret."""
    of_chains = {chain.data / "vault": chain.member_secret for chain in carrier.stored_chains() if chain.has_run}
    return of_chains | ({carrier.spool / "vault": carrier.secret} if carrier.has_run else {})


def _check_spool_format(spool: Path) -> None:
    if is_present(spool / "id") and kind_of(spool) != "agent":
        raise StoreDamaged("the file is missing or damaged")


def _check_sqlite(path: Path) -> None:
    try:
        with closing(sqlite3.connect(path)) as db:
            (result,) = db.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.Error as error:
        result = str(error)
    if result != "ok":
        raise StoreDamaged(f"the database is damaged: {result.splitlines()[-1]}")


def _check_vault(database: Path, secret_file: Path | None, show: ShowProgress) -> None:
    # A program would take either for a new vault, and start without the private fields.
    if not any(path.stat().st_size for path in database.parent.glob(f"{database.name}*")) or not is_present(database):
        raise StoreDamaged("the vault is missing or empty")
    _check_sqlite(database)
    if secret_file is None:
        return
    try:
        secret = read_secret(secret_file)
    except ConfigError:
        # This has a line of its own.
        return
    with closing(Vault(database.parent, secret)) as vault:
        _raise_first_damage(check_vault(vault), ByteCounter(show, "decrypting a vault"))


def _check_store(directory: Path, coverage: Coverage, show: ShowProgress) -> None:
    with closing(open_for_reading(directory)) as store:
        _raise_first_damage(store.verify_checksums(b""), ByteCounter(show, "reading a chain"))
    note_earlier_blocks(directory, coverage)


def _check_settlement(path: Path, show: ShowProgress) -> None:
    """Read every value, because DuckDB verifies the checksum of a block only when a query needs it."""
    with open_read_only(path) as tables, reading_errors():
        names = tables.db.execute("SELECT table_name FROM duckdb_tables() WHERE database_name = 'book'").fetchall()
        for done, (name,) in enumerate(names):
            show(f"reading {SETTLEMENT_DATABASE}, tables", done, len(names))
            # A count, a minimum or a maximum could be answered from statistics.
            tables.db.execute(render_sql(t"SELECT bit_xor(hash(COLUMNS(*))) FROM book.{name:name}")).fetchall()


def _raise_first_damage(portions: Iterable[VerifiedPortion], counter: ByteCounter) -> None:
    for portion in portions:
        if portion.damage is not None:
            raise portion.damage
        counter.add(portion.size)

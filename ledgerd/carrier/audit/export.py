"""Writes what an audit needs to a new directory, without any key and without the vaults, and signs it.

Only listed files and columns are copied, so that data which a later release adds does not leak into an export.
The source is audited, because a changed destination or route can be found only with the vault.

Source: docs/audit/carrier-audit.md, "Export for an auditor".
"""

# ruff: noqa: S608 - the SQL is made of constants

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

import duckdb
import msgspec

from ledger.codec import encode
from ledger.errors import ConfigError, LedgerError, StoreDamaged, StoreError
from ledger.genesis import chain_id_of
from ledger.storage.durable_files import is_present
from ledgerd.audit.chain.export import FrameType, export_block, export_finality, make_preamble
from ledgerd.audit.frames import make_frame
from ledgerd.audit.unchecked import Unchecked
from ledgerd.backup.installation import SCHEDULE_FILE
from ledgerd.base.runtime.copies.sqlite_copies import read_sqlite
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.audit import audit_files
from ledgerd.carrier.audit.books import Books
from ledgerd.carrier.audit.chains import ShowProgress
from ledgerd.carrier.audit.checkpoints import find_unsealed_lines
from ledgerd.carrier.audit.coverage import find_chains_without_vault
from ledgerd.carrier.audit.evidence import STAMPS_DIRECTORY, Evidence
from ledgerd.carrier.audit.export_signature import BOOKS_FILES, SIGNATURES_FILE, hash_files, sign_export
from ledgerd.carrier.audit.findings import Check, Findings
from ledgerd.carrier.audit.manifests import open_manifests, read_held_days
from ledgerd.carrier.audit.references import LinkDays, References
from ledgerd.carrier.audit.shared.chain_audit import FIRST_READABLE_FORMAT
from ledgerd.carrier.audit.sources import (
    EXPORT_FILE,
    EXPORT_FORMAT,
    EXPORTED_CHAIN,
    EXPORTED_MANIFESTS,
    CarrierFiles,
    ChainFiles,
    ExportInfo,
    open_source,
)
from ledgerd.carrier.audit.units import ALL_DAYS
from ledgerd.carrier.audit.workspace import MEMORY_MB, sql_text
from ledgerd.carrier.installation.own_chains import PARTNER_FILE

_ACCOUNT_FILES: Final = (
    "[0-9]" * 8,
    "statement-",
    "calls-",
    "rates-",
    "records-",
    "prices-",
    "erased-calls-",
    "moved-calls-",
)
"""The beginnings of their names."""
_COLUMNS: Final = {
    "leg": """partner, outcome, tx, index, call_key, number_key, height, start_ms, recorded_ring_ms, recorded_talk_ms,
        corrected_talk_ms, shift_ms, is_corrected, direction, product, origin, prefix, destination, price, currency,
        if(facts IS NULL, NULL, {'mos_milli': facts.mos_milli, 'energy_mj': facts.energy_mj, 'co2_ug': facts.co2_ug,
            'is_withdrawn': facts.is_withdrawn, 'is_failover': facts.is_failover}) AS facts""",
    "settled": """partner, outcome, direction, start_ms, talk_ms_ours, talk_ms_theirs, price_ours, price_theirs,
        currency, record_ours, record_theirs, is_corrected, prefix, product, shift_ms""",
    "record": """partner, is_ours, place, start_ms, talk_ms, direction, price, currency, standing, is_corrected,
        prefix, product""",
    "ported": "partner, place, dialled, lrn",
    "calendar": "partner, agreement, first_day, zone",
    "applied": "partner, key",
    "reread": "partner",
    "closed_day": "partner, day, sums",
    "dropped_day": "partner, day",
}
_CHECKS_OF_HISTORY: Final[frozenset[Check]] = frozenset({"rows", "statements", "billing", "books", "checkpoints"})
"""Their problems may be permanent, so they do not stop an export. Any other can hide a difference from the vault."""


def write_export(
    source: Path,
    target: Path,
    *,
    uses_vault: bool = True,
    jobs: int | None = 1,
    show: ShowProgress = lambda _stage, _done, _total: None,
) -> ExportInfo:
    """Export a carrier's directory or backup.

    Args:
        source: the directory or file.
        target: a new directory, which is removed if the export fails.
        uses_vault: audit the source, and refuse it unless its calls agree with the chains and vaults.
        jobs: the processes that verify a chain; None for one on each core if it is long.
        show: is called with the progress of that audit.

    Raises:
        LedgerError, OSError: nothing was exported.
    """
    if is_present(target):
        raise ConfigError("already exists", where=str(target), hint="Choose a new directory")
    with open_source(source) as files:
        if files.kind == "export" or target.resolve().is_relative_to(files.root.resolve()):
            raise ConfigError("expected a carrier's directory or backup, and a target outside it", where=str(source))
        target.mkdir(mode=0o700)
        try:
            for chain in files.chains:
                _export_chain(files, chain, target / "chains" / chain.name)
            for name in BOOKS_FILES:
                if is_present(files.root / name):
                    shutil.copyfile(files.root / name, target / name)
            with open_manifests(files) as db:
                if db is not None:
                    _copy_manifests(db, target / EXPORTED_MANIFESTS)
            problems, unchecked = _audit_source(files, jobs, show) if uses_vault else (None, [])
            info = ExportInfo(
                format=EXPORT_FORMAT,
                carrier=files.name,
                files=hash_files(target),
                last_unsealed_line=_last_unsealed_line(files),
                exporter_problems=problems,
                exporter_not_checked=unchecked,
            )
            (target / SIGNATURES_FILE).write_bytes(sign_export(files, data := msgspec.json.encode(info)))
            (target / EXPORT_FILE).write_bytes(data)
        except BaseException:
            shutil.rmtree(target, ignore_errors=True)
            raise
    return info


def _audit_source(files: CarrierFiles, jobs: int | None, show: ShowProgress) -> tuple[int, list[Unchecked]]:
    """Return the number of problems that do not stop the export, and what was not checked. Raises LedgerError."""
    report = audit_files(files, ALL_DAYS, Evidence((), ()), uses_vault=True, jobs=jobs, show=show)
    if problem := next((each for each in report.problems if each.check not in _CHECKS_OF_HISTORY), None):
        hint = (
            "Run ledger-verify carrier to list all problems. To export the files as they are, use --no-vault. "
            'For repairs, see docs/operate/settlement-service.md, "Before a statement is signed"'
        )
        raise LedgerError(f"the audit of the {files.kind} failed: {problem}", hint=hint)
    if report.undecided:
        hint = "To export the files as they are, use --no-vault"
        raise LedgerError(f"the audit of the {files.kind} has no verdict: {report.undecided[0]}", hint=hint)
    for chain in find_chains_without_vault(files, report.chains):
        hint = "Restore it from a backup. To export without comparing the calls with it, use --no-vault"
        raise LedgerError("the vault is missing", where=files.name_of(chain.vault), hint=hint)
    return sum(report.problem_counts.values()), report.not_checked


def _last_unsealed_line(files: CarrierFiles) -> int:
    try:
        books = Books(files, Findings())
    except StoreDamaged:
        return 0  # The audit reports the damage.
    return next(find_unsealed_lines(books, reversed(range(len(books.lines))), files), 0) if books.lines else 0


def _export_chain(files: CarrierFiles, chain: ChainFiles, target: Path) -> None:
    copy = ChainFiles(target, is_export=True)
    copy.settlement.mkdir(parents=True)
    shutil.copyfile(chain.path / "genesis.json", target / "genesis.json")
    if chain.has_blocks:
        _write_blocks(chain, target / EXPORTED_CHAIN)
    if is_present(chain.closed_file):
        copy.closed_file.parent.mkdir()
        copy.closed_file.touch()
    links = [LinkDays(partner, number, day) for (partner, number), day in References(chain).days.items()]
    (copy.settlement / "links").write_bytes(msgspec.json.Encoder().encode_lines(links))
    for stamp in (chain.settlement / STAMPS_DIRECTORY).glob("*.json"):
        (copy.settlement / STAMPS_DIRECTORY).mkdir(exist_ok=True)
        shutil.copyfile(stamp, copy.settlement / STAMPS_DIRECTORY / stamp.name)
    for partner, folder in chain.account_folders.items():
        account = Account(folder, chain.secret, carrier=files.name, partner=partner)
        _export_account(account, target / account.path.relative_to(chain.path))
    is_former = files.own_chain is not None and chain.single_partner in files.own_chain.account_folders
    if is_present(chain.database) and not is_former:
        _copy_database(chain.database, copy.database)


def _write_blocks(chain: ChainFiles, target: Path) -> None:
    with closing(chain.open_blocks()) as source, target.open("xb") as file:
        source.open(chain_id_of(chain.genesis))
        file.write(make_preamble() + make_frame(FrameType.GENESIS, encode(chain.genesis)))
        file.write(make_frame(FrameType.HEAD, encode(source.head)))
        for block in source.blocks():
            file.writelines(export_block(block))
        file.writelines(export_finality(source.finality()))


def _export_account(account: Account, target: Path) -> None:
    target.mkdir(parents=True)
    (target / PARTNER_FILE).write_text(f"{account.partner}\n")
    for name in (name for beginning in _ACCOUNT_FILES for name in account.names(beginning)):
        with (target / name).open("xb") as file:
            account.copy(name, file)
    if account.has(SCHEDULE_FILE):
        try:
            with (
                read_sqlite(account.path / SCHEDULE_FILE) as db,
                closing(sqlite3.connect(target / SCHEDULE_FILE)) as copy,
            ):
                db.backup(copy)
        except sqlite3.Error as error:
            raise StoreError(f"cannot copy the rates: {error}", where=str(account.path / SCHEDULE_FILE)) from None


def _copy_database(source: Path, target: Path) -> None:
    try:
        with duckdb.connect(target, config={"memory_limit": f"{MEMORY_MB}MB"}) as db:
            db.execute(f"SET enable_progress_bar = false; ATTACH {sql_text(source)} AS book (READ_ONLY)")
            query = "SELECT table_name FROM duckdb_tables() WHERE database_name = 'book'"
            ((form,),) = db.execute("SELECT min(format) FROM book.about").fetchall()
            tables = {name for (name,) in db.execute(query).fetchall()} if form >= FIRST_READABLE_FORMAT else set()
            db.execute("CREATE TABLE about AS SELECT format, chain_id, member, height FROM book.about")
            for table in sorted(_COLUMNS.keys() & tables):
                db.execute(f"CREATE TABLE {table} AS SELECT {_COLUMNS[table]} FROM book.{table}")
    except duckdb.Error as error:
        raise StoreError(f"cannot copy the database: {str(error).splitlines()[0]}", where=str(source)) from None


def _copy_manifests(db: sqlite3.Connection, target: Path) -> None:
    with closing(sqlite3.connect(target)) as copy, copy:
        copy.execute("CREATE TABLE manifest (number INTEGER PRIMARY KEY, time_ms INTEGER NOT NULL, body BLOB NOT NULL)")
        copy.executemany(
            "INSERT INTO manifest VALUES (?, ?, ?)", db.execute("SELECT number, time_ms, body FROM manifest")
        )
        copy.execute("CREATE TABLE held_day (day INTEGER PRIMARY KEY, calls INTEGER NOT NULL)")
        copy.executemany("INSERT INTO held_day VALUES (?, ?)", read_held_days(db))

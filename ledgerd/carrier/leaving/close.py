"""Closes a chain of two: stops signing for good, and writes the closing archive.

Source: docs/operate/leaving.md, "Close the chain".
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import IO, Final, NamedTuple

import msgspec

from ledger.codec import encode
from ledger.errors import ConfigError
from ledger.storage.durable_files import replace_file, store_error_of, sync_directory
from ledgerd.audit.chain.export import export_chain
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.carrier.accounts.account_money import billed_periods
from ledgerd.carrier.books.facts import FINAL_PERIODS_FILE
from ledgerd.carrier.leaving.archive_file import ArchivedStatement, Closing, write_closing_archive
from ledgerd.carrier.leaving.closed_chain import ChainFiles, ClosedChain, open_closed_chain
from ledgerd.carrier.leaving.final_account import open_adjustments, open_calls, open_final_account
from ledgerd.carrier.leaving.verification import ClosingReport, verify_closing_archive
from ledgerd.carrier.settlement.statements.shared_state import SharedAccountState
from ledgerd.node.backup.files_to_copy import CLOSED_FILE

ALL_DAYS: Final = range(1 << 32)


class ClosingResult(NamedTuple):
    """The verified contents of a new closing archive, and what the carrier needs to know to go on."""

    report: ClosingReport
    partner: str
    first_open_day: int | None
    """The first day with calls that no agreed statement has billed."""
    left_behind: list[str]


def close_chain(files: ChainFiles, path: Path) -> ClosingResult:
    """Mark a chain as closed, and write its archive to a new file. Raises LedgerError.

    The mark comes first, so that nothing is signed after what the archive has. If no archive results, a chain that was
    open before is open again.
    """
    if path.exists():
        raise ConfigError("the file already exists", where=str(path), hint="Choose another name")
    if not (files.node.data / "FORMAT").is_file():
        raise ConfigError("no node has run in this directory", where=str(files.node.data))
    mark, draft = files.node.data / CLOSED_FILE, path.with_name(f"{path.name}.part")
    was_closed = mark.exists()
    try:
        draft.unlink(missing_ok=True)
        draft.touch(mode=0o600)
        replace_file(mark, b"This chain was closed with ledgerctl close.\n")
        with open_closed_chain(files) as chain, open_final_account(chain) as account, draft.open("r+b") as file:
            _write_archive(file, chain, account)
            file.seek(0)
            report = verify_closing_archive(file, name=str(draft), trust=lambda _: chain.node.genesis)
            days = [group.day for group in account.books.groups if group.day not in account.books.closed_by]
            _keep_periods(files.settlement, account)
        draft.replace(path)
        sync_directory(path.parent)
    except OSError as error:
        raise store_error_of(error, error.filename or path) from error
    finally:
        draft.unlink(missing_ok=True)
        if not was_closed and not path.exists():
            mark.unlink(missing_ok=True)
    return ClosingResult(report, chain.partner, min(days, default=None), list(chain.left_behind))


def _keep_periods(folder: Path, account: SharedAccountState) -> None:
    """Leave the agreed periods for the carrier's books, in which they may still be unpaid."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with keep_owner(folder):
        replace_file(folder / FINAL_PERIODS_FILE, msgspec.json.encode(billed_periods(account)))


def _write_archive(file: IO[bytes], chain: ClosedChain, account: SharedAccountState) -> None:
    final, mail = chain.node.engine.final.chain, account.mail
    amounts = [*open_calls(account.books, ALL_DAYS), *open_adjustments(account.books)]
    digests = [statement.digest for statement in account.history.agreed if statement.is_readable]
    write_closing_archive(
        file,
        export=export_chain(chain.node.store, chain.node.genesis),
        statements=[ArchivedStatement(mail.statements[digest], mail.details.get(digest)) for digest in digests],
        transactions=map(encode, chain.unfinal_transactions()),
        closing=Closing(chain.submit_key.key_id, now_ms(), final.height, final.block_id, amounts),
        key=chain.submit_key,
    )
    file.flush()
    os.fsync(file.fileno())

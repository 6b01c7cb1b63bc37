"""Closes a chain: stops signing for good, and writes the closing archive.

Source: docs/operate/leaving.md, "Close the chain".
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Final, NamedTuple

import msgspec

from ledger.codec import encode
from ledger.errors import ConfigError
from ledger.storage.durable_files import is_present, is_regular_file, replace_file, store_error_of, sync_directory
from ledgerd.audit.chain.export import export_chain
from ledgerd.backup.files_to_copy import CLOSED_FILE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.carrier.billing.accounts.account_money import billed_periods
from ledgerd.carrier.billing.books.facts import FINAL_PERIODS_FILE
from ledgerd.carrier.billing.legs.call_database import ConvertDatabase
from ledgerd.carrier.settlement.statements.shared_state import SharedAccountState
from ledgerd.carrier.upkeep.leaving.archive_file import ArchivedStatement, Closing, OpenAccount, write_closing_archive
from ledgerd.carrier.upkeep.leaving.closed_chain import ChainFiles, ClosedChain, open_closed_chain
from ledgerd.carrier.upkeep.leaving.final_account import open_adjustments, open_calls, open_final_accounts
from ledgerd.carrier.upkeep.leaving.verification import ClosingReport, verify_closing_archive

ALL_DAYS: Final = range(1 << 32)


class ClosingResult(NamedTuple):
    """The verified contents of a new closing archive, and what the carrier needs to know to go on."""

    report: ClosingReport
    first_open_days: dict[str, int | None]
    """By partner, the first day with calls that no agreed statement has billed."""
    left_behind: list[str]
    for_members: Path | None
    """On a chain of more than two, a second archive without amounts."""


def close_chain(files: ChainFiles, path: Path, convert: ConvertDatabase) -> ClosingResult:
    """Mark a chain as closed, and write its archive to a new file. Raises LedgerError.

    The mark comes first, so that nothing is signed after what the archive has. If no archive results, a chain that was
    open before is open again.
    """
    if is_present(path):
        raise ConfigError("the file already exists", where=str(path), hint="Choose another name")
    if not is_regular_file(files.node.data / "FORMAT"):
        raise ConfigError("no node has run in this directory", where=str(files.node.data))
    mark = files.node.data / CLOSED_FILE
    draft = path.with_name(f"{path.name}.part")
    was_closed = is_present(mark)
    try:
        draft.unlink(missing_ok=True)
        draft.touch(mode=0o600)
        replace_file(mark, b"This chain was closed with ledgerctl close.\n")
        with (
            open_closed_chain(files) as chain,
            open_final_accounts(chain, chain.partners, convert) as accounts,
            draft.open("r+b") as file,
        ):
            _write_archive(file, chain, accounts)
            file.seek(0)
            report = verify_closing_archive(file, name=str(draft), trust=lambda _: chain.node.genesis)
            first_open_days = {account.partner: _first_open_day(account) for account in accounts}
            _keep_periods(files.settlement, accounts)
            for_members = _write_for_members(path, chain) if len(chain.partners) > 1 else None
        draft.replace(path)
        sync_directory(path.parent)
    except OSError as error:
        raise store_error_of(error, error.filename or path) from error
    finally:
        draft.unlink(missing_ok=True)
        if not was_closed and not is_present(path):
            mark.unlink(missing_ok=True)
    return ClosingResult(report, first_open_days, list(chain.left_behind), for_members)


def _first_open_day(account: SharedAccountState) -> int | None:
    return min((group.day for group in account.books.groups if group.day not in account.books.closed_by), default=None)


def _write_for_members(path: Path, chain: ClosedChain) -> Path:
    """Write the proof that this member has closed. It has no accounts, which are not for the others to see."""
    copy = path.with_name(f"{path.name}.from-{chain.settlement.member_id}")
    copy.touch(mode=0o600)
    with copy.open("wb") as file:
        _write_archive(file, chain, [])
    return copy


def _keep_periods(folder: Path, accounts: Sequence[SharedAccountState]) -> None:
    """Leave the agreed periods for the carrier's books, in which they may still be unpaid."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with keep_owner(folder):
        periods = [period for account in accounts for period in billed_periods(account)]
        replace_file(folder / FINAL_PERIODS_FILE, msgspec.json.encode(periods))


def _write_archive(file: IO[bytes], chain: ClosedChain, accounts: Sequence[SharedAccountState]) -> None:
    final = chain.node.engine.final.chain
    statements = []
    open_accounts = []
    for account in accounts:
        mail = account.mail
        digests = [statement.digest for statement in account.history.agreed if statement.is_readable]
        statements += [ArchivedStatement(mail.statements[digest], mail.details.get(digest)) for digest in digests]
        amounts = [*open_calls(account.books, ALL_DAYS), *open_adjustments(account.books)]
        open_accounts.append(OpenAccount(account.partner, amounts))
    # A chain of two has its amounts in the declaration.
    amounts = open_accounts.pop().amounts if len(chain.partners) == 1 else []
    write_closing_archive(
        file,
        export=export_chain(chain.node.store, chain.node.genesis),
        statements=statements,
        accounts=open_accounts,
        transactions=map(encode, chain.unfinal_transactions()),
        closing=Closing(chain.submit_key.key_id, now_ms(), final.height, final.block_id, amounts),
        key=chain.submit_key,
    )
    file.flush()
    os.fsync(file.fileno())

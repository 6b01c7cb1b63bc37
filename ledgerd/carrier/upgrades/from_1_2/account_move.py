"""Moves an account from a chain of its own, as release 1.2.0 had, to the carrier's chain. The functions block.

The account is copied to a hidden directory, and one rename makes the copy the account. Until then, a crash leaves the
former chain as it was. What follows the rename is repeated at each start.

Source: docs/reference/stored-data.md, "Former chains".
"""

import shutil
import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec

from ledger.codec import encode
from ledger.errors import ConfigError, LedgerError, StoreError
from ledger.storage.durable_files import is_present, is_regular_file, locked, store_error_of, sync_directory
from ledgerd.agent.call_counts import REJECTED, read_call_counts
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent, letter_id, letters_file
from ledgerd.backup.installation import SCHEDULE_FILE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import make_private_directory, read_key, read_secret
from ledgerd.carrier.billing.corrections.reassignment import read_own_records
from ledgerd.carrier.billing.journal.encrypted_files import PIECE_BYTES
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, Move, OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.moved_calls import ALL_DAYS, store_moved_calls
from ledgerd.carrier.billing.link_keys import LinkKeys
from ledgerd.carrier.billing.statements.account_log import AccountLog, open_account
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.issuer_keys import FIRST_GENESIS_FILE, endorse, read_endorsements
from ledgerd.carrier.installation.directory import Chain, ChainKeys
from ledgerd.carrier.installation.invoice_checks import StoredChecks
from ledgerd.carrier.installation.own_chains import (
    ACCOUNTS_DIRECTORY,
    JOURNAL_DIRECTORY,
    MOVED_FILE,
    PARTNER_FILE,
    account_names,
    read_own_partner,
)
from ledgerd.records.partners.call_routes import decode_slip, encode_slip
from ledgerd.records.vault.reference_secrets import replace_private_file
from ledgerd.records.vault.vault import Vault

_STAGING: Final = ".moving"


def adopt_retention(former: Vault, own: Vault, own_chain: Chain) -> None:
    """Give the carrier's vault the retention policy of its first account. Raises ConfigError if a later one differs."""
    if (policy := former.erasure.retention) == own.erasure.retention:
        return
    if account_names(own_chain.settlement):
        what = f"its retention policy differs from that of {own_chain.name}"
        raise ConfigError(what, hint="Set the same policy on both chains")
    own.erasure.set_retention(policy)


def move_account(chain: Chain, settlement: AccountLog, tables: DatabaseReader, vault: Vault) -> None:
    """Move the account of a running chain that has recorded all its calls, and receives no more. Raises LedgerError."""
    carrier = chain.carrier
    partner = read_own_partner(chain.settlement)
    own = carrier.own_chain
    staging = carrier.chains_path / _STAGING
    former = settlement.journal_of(partner)
    assert former is not None
    try:
        shutil.rmtree(staging, ignore_errors=True)
        with former.changing(), open_account(settlement, tables, partner) as account:
            if not account.is_synced:
                raise StoreError("its settlement has not read all calls yet")
            make_private_directory(staging)
            journal = OwnJournal(staging, read_secret(own.member_secret))
            journal.create(partner)
            _copy_journal(former, journal)
            _keep_identity(chain, journal)
            journal.append(JournalEntry(now_ms(), move=_store_calls(chain, settlement, account, journal, vault)))
            sync_directory(staging)
            with locked(carrier.invitations_path):
                _copy_link_keys(settlement.key_store, own, partner)
                staging.rename(own.settlement / ACCOUNTS_DIRECTORY / partner)
                sync_directory(own.settlement / ACCOUNTS_DIRECTORY)
            # Before a writer that waits for the former journal gets it.
            _mark_moved(chain)
    except OSError as error:
        raise store_error_of(error, staging) from None
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _copy_journal(former: OwnJournal, journal: OwnJournal) -> None:
    """Encrypt an account's files with the secret of the carrier's chain, and copy its rates."""
    for file in sorted(former.path.iterdir()):
        # Names with a dot are those of the rates, and of files that were never completed.
        if is_regular_file(file) and "." not in file.name and file.name != PARTNER_FILE:
            with former.open_file(file.name) as contents, journal.writing_file(file.name) as write:
                while piece := contents.read(PIECE_BYTES):
                    write(piece)
    rates = journal.path / SCHEDULE_FILE
    rates.touch(mode=0o600)
    try:
        with closing(sqlite3.connect(former.path / SCHEDULE_FILE)) as source, closing(sqlite3.connect(rates)) as target:
            source.backup(target)
    except sqlite3.Error as error:
        raise StoreError(f"cannot copy the rates: {error}", where=str(former.path / SCHEDULE_FILE)) from None


def _keep_identity(chain: Chain, journal: OwnJournal) -> None:
    """Let the keys of the carrier's chain sign for a partner that has pinned the former chain's genesis."""
    carrier = chain.carrier
    genesis = chain.read_genesis()
    former = ChainKeys.read(chain.path)
    own = ChainKeys.read(carrier.own_chain.path)
    signers = [former.submit, former.node]
    # It may be offline.
    with suppress(LedgerError):
        signers.append(read_key(carrier.govern_key, is_dev=False))
    journal.write_file(FIRST_GENESIS_FILE, encode(genesis))
    endorse(journal, genesis, carrier.name, signers, [own.submit.public_key, own.node.public_key])
    if read_endorsements(journal, genesis, carrier.name, own.submit.public_key) is None:
        hint = "Put the governance key in the carrier's directory"
        raise ConfigError("none of the keys in its genesis is on this machine", hint=hint)


def _store_calls(
    chain: Chain, settlement: AccountLog, account: AccountState, journal: OwnJournal, vault: Vault
) -> Move:
    partner = account.partner
    records = (record for record, *_ in read_own_records(settlement, ALL_DAYS, partner) if record.partner == partner)
    counts = [count for count in read_call_counts(vault, *ALL_DAYS) if count.outcome != REJECTED]
    with closing(DeadLetterQueue(chain.spool)) as letters:
        counts += letters.closed_calls()
    return Move(
        chain=chain.name,
        height=journal.next_height(account.height),
        time_ms=account.tables.read_position().time_ms,
        parts=store_moved_calls(journal, account.tables, partner, records),
        counts=list(counts),
    )


def _copy_link_keys(former: LinkKeys, own: Chain, partner: str) -> None:
    keys = LinkKeys(own.settlement, read_secret(own.member_secret))
    with keys.changing:
        others = [link for link in keys.read_reference_keys() if link.member_id != partner]
        keys.write_reference_keys([*others, *former.read_reference_keys()])


def _mark_moved(chain: Chain) -> None:
    if not is_present(marker := chain.settlement / JOURNAL_DIRECTORY / MOVED_FILE):
        replace_private_file(marker, b"")


def finish_move(chain: Chain) -> None:
    """Move the invoice checks and dead letters of a former chain that has stopped. Raises LedgerError."""
    own = chain.carrier.own_chain
    _mark_moved(chain)
    former_secret = read_secret(chain.member_secret)
    secret = read_secret(own.member_secret)
    StoredChecks(own.settlement).take_from(StoredChecks(chain.settlement), former_secret=former_secret, secret=secret)
    if is_present(letters_file(chain.spool)):
        _move_dead_letters(chain.spool, own.spool, read_own_partner(chain.settlement))


def _move_dead_letters(former_spool: Path, own_spool: Path, partner: str) -> None:
    def in_account(letter: QueueEvent) -> QueueEvent:
        if not letter.slip:
            return letter
        slip = encode_slip(msgspec.structs.replace(decode_slip(letter.slip), account=partner))
        return msgspec.structs.replace(
            letter, id=letter_id(letter.data or letter.id.encode(), slip), slip=slip.decode()
        )

    with closing(DeadLetterQueue(former_spool)) as former:
        if ids := [letter.id for letter in former]:
            with closing(DeadLetterQueue(own_spool)) as own:
                former.move_to(own, ids, now_ms(), in_account)

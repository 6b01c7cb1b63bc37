"""The accounts with partners that do not run ledgerd. Their steps are in journals, which the log of the books names.

Source: docs/settle/own-records.md.
"""

import secrets
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from pathlib import Path

from ledger.errors import LedgerError, StoreError
from ledger.partner_references import ReferenceSecret
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import Correction, TimeShift
from ledgerd.carrier.billing.journal.own_accounts import OwnAccounts
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, OwnJournal
from ledgerd.carrier.billing.journal.own_steps import ID_BYTES, RecordedCorrection, RecordedShift
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.partner_records import ChainEvent
from ledgerd.carrier.billing.postings.statement_form import OWN_FORM
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.final_records import FinalRecords
from ledgerd.carrier.billing.statements.own_state import OwnAccountState
from ledgerd.carrier.billing.statements.statement_bills import store_earlier_bills
from ledgerd.carrier.billing.statements.statement_history import ClosingHistory, StatementHistory
from ledgerd.carrier.billing.statements.unshifted_calls import may_arrive_later
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.billing.terms.correction_history import CorrectionHistory
from ledgerd.carrier.billing.terms.own_account_terms import read_own_corrections, read_own_terms
from ledgerd.governance.governance import TransactionSubmitter


class OwnAccountLog(AccountLog):
    """The own accounts in a settlement folder. The chain has only the records of their calls."""

    form = OWN_FORM
    is_private = True

    def __init__(
        self, signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
    ) -> None:
        super().__init__(signer, submit_signer, folder, member_secret)
        self.accounts = OwnAccounts(folder, member_secret, self.member_id)
        self.final_records = FinalRecords(self, self.accounts)

    def partners(self) -> set[str]:
        """Return the partners that have an account."""
        return set(self.accounts.read())

    def check_member(self, partner: str) -> None:
        """Raise ConfigError unless a partner has an account."""
        self.accounts.of(partner)

    def find_damage(self, partner: str) -> LedgerError | None:
        """Return why the journal or the rates of an account cannot be read; None if they can."""
        return self.accounts.find_damage(partner)

    def read_terms(self, links: Sequence[ReferenceSecret], events: Sequence[ChainEvent] = ()) -> AgreedTerms:  # noqa: ARG002
        """Return the terms whose link keys are in ``links``."""
        return read_own_terms(self.accounts, links)

    def refresh_terms(self, events: Sequence[ChainEvent]) -> tuple[list[ReferenceSecret], AgreedTerms]:  # noqa: ARG002
        """Complete interrupted steps; return all link keys, and their terms."""
        for partner, account in self.accounts.read().items():
            if self.find_damage(partner) is None:
                account.schedule.publish()
                account.journal.enter_in_log()
                # Until this succeeds, the bills are computed whenever they are read.
                with suppress(StoreError):
                    store_earlier_bills(account.journal)
        links = self.key_store.read_reference_keys()
        agreed = self.read_terms(links)
        # Terms that a command stored between the two reads seem to lack their keys.
        while agreed.problems and (current := self.key_store.read_reference_keys()) != links:
            links = current
            agreed = self.read_terms(current)
        return links, agreed

    def read_statements(self, partner: str, events: Sequence[ChainEvent] = ()) -> StatementHistory:  # noqa: ARG002
        """Return an account's closed periods."""
        return ClosingHistory(self.member_id, self.journal_of(partner))

    def read_corrections(self, partner: str) -> CorrectionHistory:
        """Return an account's corrections."""
        return read_own_corrections(self.accounts.of(partner))

    def add_corrections(self, partner: str, corrections: Sequence[Correction]) -> list[bytes]:
        """Add corrections to an account's journal in one step, and return their IDs."""
        if not corrections:
            return []
        journal = self.journal_of(partner)
        recorded = [RecordedCorrection(secrets.token_bytes(ID_BYTES), correction) for correction in corrections]
        with journal.changing():
            height = journal.next_height(self.read_final_height())
            journal.append(JournalEntry(now_ms(), height, corrections=recorded, actor=corrections[0].actor))
        return [each.id for each in recorded]

    def add_shift(self, partner: str, shift: TimeShift, places: list[str] | None = None) -> bytes:
        """Add a shift to an account's journal, and return its ID. places: limits it to some records."""
        journal = self.journal_of(partner)
        span_ms = (shift.from_ms, shift.until_ms)
        has_held_calls = places is None and may_arrive_later(self.read_open_items(partner, span_ms))
        with journal.changing():
            final_height = self.read_final_height()
            recorded = RecordedShift(
                secrets.token_bytes(ID_BYTES),
                shift,
                journal.account_height(final_height),
                places=places,
                has_held_calls=has_held_calls,
            )
            journal.append(JournalEntry(now_ms(), journal.next_height(final_height), shift=recorded, actor=shift.actor))
        return recorded.id

    def open_state(self, tables: DatabaseReader, partner: str, final_height: int) -> AccountState:
        """Return an account with its present steps, and the calls of a snapshot."""
        return OwnAccountState(self, self.accounts.of(partner), tables, final_height, self.final_records)

    def changing(self, partner: str) -> AbstractContextManager[None]:
        """Return the lock of an account's journal."""
        return self.journal_of(partner).changing()

    def revisions(self) -> dict[str, int]:
        """Return the number of steps of each account."""
        return self.accounts.revisions()

    def journal_of(self, partner: str) -> OwnJournal:
        """Return the journal of an account."""
        return self.accounts.of(partner).journal

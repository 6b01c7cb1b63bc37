"""The accounts with the other members of a chain, whose steps are their messages and transactions.

Source: docs/settle/partners.md.
"""

from collections.abc import Sequence
from functools import cache
from pathlib import Path

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.partner_references import ReferenceSecret
from ledger.state.agreements import pair_of
from ledgerd.carrier.billing.formats.account_parts import Correction, CorrectionKind, TimeShift
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.partner_records import ChainEvent
from ledgerd.carrier.billing.postings.books import Ruling
from ledgerd.carrier.billing.postings.statement_form import AGREED_FORM
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.statements.statement_history import StatementHistory
from ledgerd.carrier.billing.statements.unshifted_calls import refuse_held_calls
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.billing.terms.correction_history import CorrectionHistory
from ledgerd.carrier.installation.own_chains import keeps_own_accounts
from ledgerd.carrier.settlement.agreements.terms_reader import (
    accepted_offers,
    read_agreed_terms,
    update_keys_and_read_terms,
)
from ledgerd.carrier.settlement.history.dispute_history import make_rulings, read_disputes
from ledgerd.carrier.settlement.history.shared_corrections import SharedCorrections
from ledgerd.carrier.settlement.history.shared_statements import SharedStatements
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.carrier.settlement.statements.shared_state import SharedAccountState
from ledgerd.governance.governance import TransactionSubmitter


class SharedAccounts(SettlementClient, AccountLog):
    """A settlement client that also reads its accounts for billing."""

    form = AGREED_FORM

    def read_terms(self, links: Sequence[ReferenceSecret], events: Sequence[ChainEvent] = ()) -> AgreedTerms:
        """Return the terms of the agreements whose link keys are in ``links``."""
        return read_agreed_terms(self, links, events)

    def refresh_terms(self, events: Sequence[ChainEvent]) -> tuple[list[ReferenceSecret], AgreedTerms]:
        """Derive the link keys of new agreements; return all link keys, and their terms."""
        return update_keys_and_read_terms(self, events)

    def read_statements(self, partner: str, events: Sequence[ChainEvent] = ()) -> StatementHistory:
        """Return the statements of both carriers. events: for those that the chain's state no longer has."""
        periods = self.statements_with(partner)
        mail = self.correspondence(partner)

        @cache
        def read_rulings() -> list[Ruling]:
            return make_rulings(read_disputes(self, partner, mail, accepted_offers(events, partner)), mail)

        return SharedStatements(pair_of(self.member_id, partner), mail, periods, events, read_rulings)

    def read_corrections(self, partner: str) -> CorrectionHistory:
        """Return the corrections of both carriers."""
        return SharedCorrections(self.member_id, partner, self.correspondence(partner))

    def add_corrections(self, partner: str, corrections: Sequence[Correction]) -> list[bytes]:
        """Send corrections to a partner, and return their IDs once they are final."""
        return self.send_messages(partner, [MessageContents(account=_as_sent(each)) for each in corrections])

    def add_shift(self, partner: str, shift: TimeShift) -> bytes:
        """Send a shift to a partner, and return its ID once it is final. It applies when the partner confirms it.

        Raises ConfigError while calls of its span are held, because it would miss them.
        """
        if shift.minutes:
            refuse_held_calls(self.read_open_items(partner, (shift.from_ms, shift.until_ms)))
        (tx_id,) = self.send_messages(partner, [MessageContents(account=shift)])
        return tx_id

    def open_state(self, tables: DatabaseReader, partner: str, final_height: int) -> AccountState:
        """Return an account with its final messages, and the calls of a snapshot."""
        return SharedAccountState(self, tables, partner, final_height)

    def has_agreed_terms(self, partner: str) -> bool:
        """Return whether there has been an agreement with a partner."""
        return self.agreement_with(partner) is not None


Accounts = SharedAccounts | OwnAccountLog


def open_accounts(
    signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
) -> Accounts:
    """Return the accounts of any settlement folder. Raises LedgerError."""
    kind = OwnAccountLog if keeps_own_accounts(folder) else SharedAccounts
    return kind(signer, submit_signer, folder, member_secret)


def require_shared(log: AccountLog, partner: str = "") -> SharedAccounts:
    """Return the accounts for a step that needs the partner. Raises ConfigError if they are own accounts."""
    if isinstance(log, SharedAccounts):
        return log
    if partner:
        log.check_member(partner)
    raise ConfigError(
        f"this step needs a response from {partner or 'the partner'}, whose account is billed from your own records",
        hint="You can correct its calls, change its rates and terms, enter a note, or archive the partner",
    )


def _as_sent(correction: Correction) -> Correction:
    """Return a correction for a partner. The protocol requires 0 where a journal keeps a withdrawn call's duration."""
    if correction.kind is not CorrectionKind.WITHDRAW:
        return correction
    return replace(correction, records=[replace(record, value=0) for record in correction.records])

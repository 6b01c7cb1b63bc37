"""The settlement client for the partners that do not run ledgerd.

What a chain would carry between two members is kept in a journal instead, so the account is computed as any other.

Source: docs/settle/own-records.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from ledger.codec import encode
from ledger.errors import ConfigError, LedgerError, StoreError
from ledger.state.statements import StatementDigest
from ledger.state_entries import AgreementEntry, DisputeState, PeriodStatementDigests
from ledger.transaction import Kind
from ledgerd.carrier.own_chains import (
    keeps_own_accounts,
)
from ledgerd.remote.governance import TransactionSubmitter
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.messages.account_messages import Correction, SignedStep, StatementDetails
from ledgerd.settlement.messages.encrypted_messages import MessageContents
from ledgerd.settlement.messages.own_accounts import OwnAccount, OwnAccounts, message_id
from ledgerd.settlement.messages.own_journal import JournalEntry, OwnJournal
from ledgerd.settlement.messages.settlement_client import Correspondence, SettlementClient

_ONE_SIDED_MESSAGES: Final = (Correction, SignedStep, StatementDetails)
"""With statements, the messages that need no answer."""


def open_settlement(
    signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
) -> SettlementClient:
    """Return the client for a settlement folder. Raises LedgerError."""
    kind = OwnRecordsClient if keeps_own_accounts(folder) else SettlementClient
    return kind(signer, submit_signer, folder, member_secret)


class OwnRecordsClient(SettlementClient):
    """Keeps the accounts with partners that are not members of the chain."""

    is_own_records = True

    def __init__(
        self, signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
    ) -> None:
        super().__init__(signer, submit_signer, folder, member_secret)
        self.accounts = OwnAccounts(folder, member_secret, self.member_id)
        self._mail: dict[OwnAccount, tuple[int, Correspondence]] = {}
        """Each account's messages, after the number of steps that it had then."""

    def journal_of(self, partner: str) -> OwnJournal:
        """Return the journal of a partner's account. Raises ConfigError if it has none."""
        return self.accounts.of(partner).journal

    def find_damage(self, partner: str) -> LedgerError | None:
        """Return why the journal or the rates of an account cannot be read; None if they can."""
        try:
            if (account := self.accounts.find(partner)) is not None:
                account.schedule.read()
                account.schedule.count_stored()
        except StoreError as error:
            return error
        return None

    def revisions(self) -> dict[str, int]:
        """Return the number of steps in each account."""
        return self.accounts.revisions()

    def partners(self) -> set[str]:
        """Return the partners that have an account."""
        return set(self.accounts.read())

    def check_member(self, partner: str) -> None:
        """Raise ConfigError unless a partner has an account."""
        self.accounts.of(partner)

    def has_mailbox(self, member_id: str) -> bool:
        """Return False for a partner, who cannot receive offers. We need no mailbox."""
        return member_id == self.member_id

    def correspondence(self, partner: str) -> Correspondence:
        """Return the messages in a partner's journal, and its rates."""
        if (account := self.accounts.find(partner)) is None:
            return Correspondence([], {}, 0, is_own_records=True)
        revision, kept = len(account.journal.entries()), self._mail.get(account)
        if kept is None or kept[0] != revision:
            schedule = account.schedule.read()
            steps, mail = account.schedule.later_steps(schedule), self._sort_messages(partner, account.messages())
            self._mail[account] = kept = (
                revision,
                replace(mail, is_own_records=True, schedule=schedule, rate_steps=steps),
            )
        return kept[1]

    def agreement_with(self, partner: str) -> AgreementEntry | None:
        """Return the latest terms of a partner's account."""
        account = self.accounts.find(partner)
        latest_first = () if account is None else reversed(account.messages().values())
        offer = next((each.contents.offered.offer for each in latest_first if each.contents.offered), None)
        if offer is None:
            return None
        return AgreementEntry(offer.number, offer.first_day, None, offer.terms, [offer.public_key] * 2, offer.disputes)

    def update_reference_keys_with(self, partner: str) -> AgreementEntry | None:
        """Return the latest terms, whose keys were stored with them. This completes an interrupted upload."""
        if (account := self.accounts.find(partner)) is not None:
            account.schedule.publish()
        return self.agreement_with(partner)

    def statements_with(self, partner: str) -> list[PeriodStatementDigests]:
        """Return the closed periods as agreed ones, in the order in which they were closed."""
        closed = [each.closed for each in self.journal_of(partner).entries() if each.closed]
        return [PeriodStatementDigests(one.first_day, one.last_day, [one.digest] * 2, one.digest) for one in closed]

    def disputes_with(self, partner: str) -> list[DisputeState]:  # noqa: ARG002
        """Return no disputes."""
        return []

    def dispute_steps_with(self, partner: str) -> list[dict[str, Any]]:  # noqa: ARG002
        """Return no steps."""
        return []

    def send_messages(self, partner: str, contents: Sequence[MessageContents]) -> list[bytes]:
        """Add messages to a partner's journal, and return their ids. Raises ConfigError if one needs an answer."""
        journal = self.journal_of(partner)
        if not all(each.stated or isinstance(each.account, _ONE_SIDED_MESSAGES) for each in contents):
            raise _needs_response(partner)
        messages = [encode(each) for each in contents]
        with journal.changing():
            height = journal.next_height(self.signer.get("/v1/head")["final"]["height"])
            journal.append(JournalEntry(now_ms(), height, messages))
            number = len(journal.entries())
        return [message_id(number, index, each) for index, each in enumerate(messages)]

    def submit_statement(self, payload: StatementDigest) -> None:
        """Close the period of a statement that is in the journal."""
        cut_off = self.correspondence(payload.member_id).details[payload.digest].height
        self.journal_of(payload.member_id).append(JournalEntry(now_ms(), closed=payload, cut_off=cut_off))

    def _submit_transaction(
        self,
        signer: TransactionSubmitter,  # noqa: ARG002
        kind: Kind,  # noqa: ARG002
        payload: Any,
        *,
        is_awaited: bool = True,  # noqa: ARG002
    ) -> bytes:
        raise _needs_response(getattr(payload, "member_id", "the partner"))


def _needs_response(partner: str) -> ConfigError:
    return ConfigError(
        f"this step needs a response from {partner}, whose account is based on your records alone",
        hint="Correct the calls, change the rates, or enter a note on the statement of account instead",
    )

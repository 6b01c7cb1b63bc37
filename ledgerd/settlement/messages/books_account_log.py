"""The log of accounts with partners that do not run ledgerd. It is in the books, and one signature closes a period.

Source: docs/settle/own-records.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from ledger.codec import encode
from ledger.errors import ConfigError
from ledger.state.statements import StatementDigest
from ledger.state_entries import AgreementEntry, PeriodStatementDigests
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.messages.account_log import Step, step_not_allowed
from ledgerd.settlement.messages.account_messages import Correction, StatementDetails
from ledgerd.settlement.messages.correspondence import (
    Correspondence,
    MessageSorter,
)
from ledgerd.settlement.messages.encrypted_messages import MessageContents
from ledgerd.settlement.messages.own_accounts import OwnAccount, OwnAccounts, message_id
from ledgerd.settlement.messages.own_journal import JournalEntry
from ledgerd.settlement.messages.partner_messages import SignedStep

_ONE_SIDED_MESSAGES: Final = (Correction, SignedStep, StatementDetails)
"""With statements, the messages that need no answer."""


class BooksAccountLog:
    """An ``AccountLog`` in the carrier's books."""

    steps = frozenset[Step]()

    def __init__(self, accounts: OwnAccounts, member_id: str, read_final_height: Callable[[], int]) -> None:
        """read_final_height: of the carrier's chain. It orders a step among the records of calls."""
        self.accounts, self._sorter, self._read_final_height = accounts, MessageSorter(member_id), read_final_height
        self._mail: dict[OwnAccount, tuple[int, Correspondence]] = {}
        """Each account's messages, after the number of steps that it had then."""

    def partners(self) -> set[str]:
        """Return the partners that have an account."""
        return set(self.accounts.read())

    def check_member(self, partner: str) -> None:
        """Raise ConfigError unless a partner has an account."""
        self.accounts.of(partner)

    def correspondence(self, partner: str) -> Correspondence:
        """Return the messages in a partner's journal, and its rates."""
        if (account := self.accounts.find(partner)) is None:
            return Correspondence([], {}, 0)
        revision, kept = len(account.journal.entries()), self._mail.get(account)
        if kept is None or kept[0] != revision:
            schedule = account.schedule.read()
            steps, mail = account.schedule.later_steps(schedule), self._sorter.sort(partner, account.messages())
            self._mail[account] = kept = (
                revision,
                replace(mail, schedule=schedule, rate_steps=steps),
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

    def statements_with(self, partner: str) -> list[PeriodStatementDigests]:
        """Return the closed periods as agreed ones, in the order in which they were closed."""
        closed = [each.closed for each in self.accounts.of(partner).journal.entries() if each.closed]
        return [PeriodStatementDigests(one.first_day, one.last_day, [one.digest] * 2, one.digest) for one in closed]

    def refresh(self, partner: str) -> AgreementEntry | None:
        """Return the latest terms, whose keys were stored with them. This completes an interrupted step."""
        if (account := self.accounts.find(partner)) is not None:
            account.schedule.publish()
            account.journal.enter_in_log()
        return self.agreement_with(partner)

    def send_messages(self, partner: str, contents: Sequence[MessageContents]) -> list[bytes]:
        """Add messages to a partner's journal, and return their ids. Raises ConfigError if one needs an answer."""
        journal = self.accounts.of(partner).journal
        if not all(each.stated or isinstance(each.account, _ONE_SIDED_MESSAGES) for each in contents):
            raise step_not_allowed(partner)
        messages = [encode(each) for each in contents]
        with journal.changing():
            if any(each.stated for each in contents):
                if journal.listing.standing == "removed":
                    raise ConfigError("this partner has been removed", actual=partner, hint="Add it again")
                journal.check_for_closing()
            height = journal.next_height(self._read_final_height())
            journal.append(JournalEntry(now_ms(), height, messages))
            number = len(journal.entries())
        return [message_id(number, index, each) for index, each in enumerate(messages)]

    def submit_statement(self, payload: StatementDigest) -> None:
        """Close the period of a statement that is in the journal."""
        mail = self.correspondence(payload.member_id)
        cut_off = mail.details[payload.digest].height
        actor = next(
            (step.actor for _, _, step in mail.account_messages(SignedStep) if step.subject == payload.digest), ""
        )
        self.accounts.of(payload.member_id).journal.append(
            JournalEntry(now_ms(), closed=payload, cut_off=cut_off, actor=actor)
        )

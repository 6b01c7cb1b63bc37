"""Shows own accounts to the routes and commands that were released for agreements, such as ``/chains/NAME-own/...``.

Their responses have fields that an own account lacks: terms appear as our offer, and a closing as a statement that
both parties signed. Nothing is stored or billed in this form, and every step that needs a partner is refused.

Source: docs/adr/0064.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from ledger.codec import decode
from ledger.state.agreements import Offer
from ledger.state.decision import KeySignature
from ledger.state_entries import AgreementEntry, DisputeState, PeriodStatementDigests
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount
from ledgerd.carrier.billing.journal.own_journal import JournalEntry
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.installation.own_chains import keeps_own_accounts
from ledgerd.carrier.settlement.agreements.proposal import dispute_rules, make_terms
from ledgerd.carrier.settlement.messages.agreement_terms import terms_digest
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, MessageSorter, ReceivedMessage
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents, OfferWithTerms
from ledgerd.carrier.settlement.messages.partner_messages import OfferStep
from ledgerd.carrier.settlement.messages.steps import Step
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
from ledgerd.carrier.statements.own_account_log import OwnAccountLog
from ledgerd.remote.governance import TransactionSubmitter

_DEFAULTS: Final = ProposedTerms()
"""For the tolerances and the rules of disputes, which have no effect on an own account."""
_EMPTY_KEY: Final = bytes(33)
_EMPTY_CONSENT: Final = KeySignature(bytes(20), bytes(64))
"""With the key, printed by ``ledgerctl agreement show --json``."""


def open_accounts(
    signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
) -> SharedAccounts:
    """Return the accounts of any settlement folder, for commands and pages. Raises LedgerError."""
    kind = OwnAccountsView if keeps_own_accounts(folder) else SharedAccounts
    return kind(signer, submit_signer, folder, member_secret)


class OwnAccountsView(OwnAccountLog, SharedAccounts):
    """Own accounts that also answer the questions of a settlement client."""

    steps = frozenset[Step]()

    def __init__(
        self, signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
    ) -> None:
        super().__init__(signer, submit_signer, folder, member_secret)
        self._shown: dict[OwnAccount, tuple[int, Correspondence]] = {}
        """Each account's terms, after the number of steps that it had then."""

    def has_mailbox(self, member_id: str) -> bool:
        """Return False for a partner, who cannot receive offers. We need no mailbox."""
        return member_id == self.member_id

    def correspondence(self, partner: str) -> Correspondence:
        """Return an account's terms as offers, and its rates."""
        if (account := self.accounts.find(partner)) is None:
            return Correspondence([], {}, 0)
        revision, shown = len(account.journal.entries()), self._shown.get(account)
        if shown is None or shown[0] != revision:
            self._shown[account] = shown = revision, self._show(account)
        return shown[1]

    def _show(self, account: OwnAccount) -> Correspondence:
        schedule = account.schedule.read()
        messages = (
            ReceivedMessage(self.member_id, entry.height, contents, entry.time_ms)
            for entry in account.journal.entries()
            for contents in _show_terms(entry)
        )
        by_id = {number.to_bytes(4): message for number, message in enumerate(messages)}
        return replace(MessageSorter(self.member_id).sort(account.partner, by_id), schedule=schedule)

    def agreement_with(self, partner: str) -> AgreementEntry | None:
        """Return an account's latest terms as an agreement."""
        if not (offers := self.correspondence(partner).offers):
            return None
        offer = offers[-1].offered.offer
        return AgreementEntry(offer.number, offer.first_day, None, offer.terms, [_EMPTY_KEY] * 2, offer.disputes)

    def update_reference_keys_with(self, partner: str) -> AgreementEntry | None:
        """Return an account's latest terms, whose keys were stored with them."""
        return self.agreement_with(partner)

    def statements_with(self, partner: str) -> list[PeriodStatementDigests]:
        """Return an account's closed periods as agreed ones."""
        closed = self.read_statements(partner).agreed
        return [PeriodStatementDigests(*each.days, [each.digest] * 2, each.digest) for each in closed]

    def disputes_with(self, partner: str) -> list[DisputeState]:  # noqa: ARG002
        """Return no disputes."""
        return []

    def dispute_steps_with(self, partner: str) -> list[dict[str, Any]]:  # noqa: ARG002
        """Return no steps."""
        return []


def _show_terms(entry: JournalEntry) -> Iterator[MessageContents]:
    """Yield the messages that would offer the terms of a step. Releases 1.2.0 and 1.3 stored them in this form."""
    if entry.terms and entry.messages:
        yield from (decode(message, MessageContents) for message in entry.messages)
        return
    for version in entry.terms:
        terms = make_terms(_DEFAULTS, version.billing, version.terms.currencies, version.terms.rounding)
        offer = Offer(
            number=version.number,
            first_day=version.terms.first_day,
            terms=terms_digest(terms),
            public_key=_EMPTY_KEY,
            expires_ms=entry.time_ms,
            disputes=dispute_rules(_DEFAULTS),
        )
        yield MessageContents(account=version.billing)
        yield MessageContents(offered=OfferWithTerms(offer, _EMPTY_CONSENT, terms))
        yield MessageContents(account=OfferStep(offer.terms, "propose", "", entry.actor, entry.time_ms))

"""The settlement client for a partner that does not run ledgerd.

What a chain would carry between two members is kept in a journal instead, so the account is computed as any other.

Source: docs/settle/own-records.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from ledger.codec import decode, encode
from ledger.errors import ConfigError
from ledger.state.disputes import DisputeStep
from ledger.state.statements import StatementDigest
from ledger.state_entries import AgreementEntry, DisputeState, PeriodStatementDigests
from ledger.texts import Setting
from ledger.transaction import Kind
from ledgerd.carrier.own_chains import read_own_partner
from ledgerd.remote.governance import TransactionSubmitter
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.messages.account_messages import Correction, SignedStep, StatementDetails
from ledgerd.settlement.messages.encrypted_messages import MessageContents
from ledgerd.settlement.messages.own_journal import JournalEntry, OwnJournal
from ledgerd.settlement.messages.own_schedule import OwnSchedule
from ledgerd.settlement.messages.settlement_client import Correspondence, SettlementClient

_ONE_SIDED_MESSAGES: Final = (Correction, SignedStep, StatementDetails)
"""With statements, the messages that need no answer."""


def open_settlement(
    signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
) -> SettlementClient:
    """Return the client for a settlement folder. Raises LedgerError."""
    kind = OwnRecordsClient if read_own_partner(folder) else SettlementClient
    return kind(signer, submit_signer, folder, member_secret)


def _message_id(entry: int, index: int, message: bytes) -> str:
    return sha256(encode([entry, index, message])).hexdigest()


class OwnRecordsClient(SettlementClient):
    """Keeps the account with one partner that is not a member of the chain."""

    journal: OwnJournal

    def __init__(
        self, signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
    ) -> None:
        super().__init__(signer, submit_signer, folder, member_secret)
        self.partner, self.journal = read_own_partner(folder), OwnJournal(folder, member_secret)
        self._schedule = OwnSchedule(self.journal, self.member_id, self.partner)
        self._rows: tuple[int, list[dict[str, Any]]] = (0, [])
        """A number of journal entries, and their messages as a node would list them."""

    def changing(self) -> AbstractContextManager[None]:
        """Return a lock that keeps the account's terms, corrections and statements as they are."""
        return self.journal.changing()

    def check_member(self, partner: str) -> None:
        """Raise ConfigError unless this is the account's partner."""
        if partner != self.partner:
            where = Setting("partner", option="MEMBER")
            raise ConfigError("no such partner", where=where, expected=self.partner, actual=partner)

    def has_mailbox(self, member_id: str) -> bool:
        """Return False for the partner, who cannot receive offers. We need no mailbox."""
        return member_id == self.member_id

    def correspondence(self, partner: str) -> Correspondence:
        """Return the messages in the journal, and the rates."""
        schedule = self._schedule.read()
        steps = self._schedule.later_steps(schedule)
        return replace(super().correspondence(partner), is_own_records=True, schedule=schedule, rate_steps=steps)

    def agreement_with(self, partner: str) -> AgreementEntry | None:
        """Return the latest terms as a chain would have them."""
        contents = (self._decrypted[row["tx_id"]] for row in reversed(self._read_pages()))
        offer = next((each.offered.offer for each in contents if each.offered is not None), None)
        if offer is None or partner != self.partner:
            return None
        return AgreementEntry(offer.number, offer.first_day, None, offer.terms, [offer.public_key] * 2, offer.disputes)

    def update_reference_keys_with(self, partner: str) -> AgreementEntry | None:
        """Return the latest terms, whose keys were stored with them. This completes an interrupted upload."""
        self._schedule.publish()
        return self.agreement_with(partner)

    def statements_with(self, partner: str) -> list[PeriodStatementDigests]:
        """Return the closed periods as agreed ones, in the order in which they were closed."""
        closed = [each.closed for each in self.journal.entries() if each.closed and partner == self.partner]
        return [PeriodStatementDigests(one.first_day, one.last_day, [one.digest] * 2, one.digest) for one in closed]

    def disputes_with(self, partner: str) -> list[DisputeState]:  # noqa: ARG002
        """Return no disputes."""
        return []

    def send_messages(self, partner: str, contents: Sequence[MessageContents]) -> list[bytes]:
        """Add messages to the journal, and return their ids. Raises ConfigError if one needs an answer."""
        self.check_member(partner)
        if not all(each.stated or isinstance(each.account, _ONE_SIDED_MESSAGES) for each in contents):
            raise self._needs_partner()
        messages = [encode(each) for each in contents]
        with self.changing():
            height = self.journal.next_height(self.signer.get("/v1/head")["final"]["height"])
            self.journal.append(JournalEntry(now_ms(), height, messages))
            number = len(self.journal.entries())
        return [bytes.fromhex(_message_id(number, index, each)) for index, each in enumerate(messages)]

    def submit_statement(self, payload: StatementDigest) -> None:
        """Close the period of a statement that is in the journal."""
        cut_off = self.correspondence(self.partner).details[payload.digest].height
        self.journal.append(JournalEntry(now_ms(), closed=payload, cut_off=cut_off))

    def submit_dispute_step(self, payload: DisputeStep) -> bytes:  # noqa: ARG002
        """Raise ConfigError."""
        raise self._needs_partner()

    def _submit_transaction(
        self,
        signer: TransactionSubmitter,  # noqa: ARG002
        kind: Kind,  # noqa: ARG002
        payload: Any,  # noqa: ARG002
        *,
        is_awaited: bool = True,  # noqa: ARG002
    ) -> bytes:
        raise self._needs_partner()

    def _needs_partner(self) -> ConfigError:
        return ConfigError(
            f"this step needs a response from {self.partner}, whose account is based on your records alone",
            hint="Correct the calls, change the rates, or enter a note on the statement of account instead",
        )

    def _read_pages(self, path: str = "/v1/letters", name: str = "letters") -> list[dict[str, Any]]:  # noqa: ARG002
        if name != "letters":
            return []
        entries, (count, rows) = self.journal.entries(), self._rows
        for number, entry in enumerate(entries[count:], count + 1):
            sent = {"sender": self.member_id, "addressee": self.partner, "height": entry.height}
            decoded = {
                _message_id(number, index, each): decode(each, MessageContents)
                for index, each in enumerate(entry.messages)
            }
            self._decrypted.update(decoded)
            rows = [*rows, *(sent | {"tx_id": tx_id, "time_ms": entry.time_ms} for tx_id in decoded)]
        self._rows = max(count, len(entries)), rows
        return rows

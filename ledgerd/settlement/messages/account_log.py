"""The interface of the log that orders an account's steps: a chain with the partner, or the carrier's books.

Source: docs/develop/architecture.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import Protocol

from ledger.errors import ConfigError
from ledger.state.statements import StatementDigest
from ledger.state_entries import (
    AgreementEntry,
    PeriodStatementDigests,
)
from ledgerd.settlement.messages.correspondence import Correspondence
from ledgerd.settlement.messages.encrypted_messages import (
    MessageContents,
)


class Step(Enum):
    """A step that only some logs allow. Every log takes corrections and statements."""

    OFFER = auto()
    """Offer, accept or end an agreement."""
    PROPOSE = auto()
    """Send a note, a rate notice or another message that the partner acts on."""
    APPROVE = auto()
    """Agree to the other carrier's statement. Without this step, one signature closes a period."""
    DISPUTE = auto()


def step_names(steps: Iterable[Step]) -> list[str]:
    """Return steps as the API names them."""
    return sorted(step.name.lower() for step in steps)


class AccountLog(Protocol):
    """The accounts of one carrier. Any thread can use it. All methods raise LedgerError."""

    @property
    def steps(self) -> frozenset[Step]:
        """The steps that it allows."""

    def partners(self) -> set[str]:
        """Return the partners for which it has messages."""

    def check_member(self, partner: str) -> None:
        """Raise ConfigError unless it can take steps with a partner."""

    def correspondence(self, partner: str) -> Correspondence:
        """Return an account's messages."""

    def agreement_with(self, partner: str) -> AgreementEntry | None:
        """Return an account's latest terms; None if it never had any."""

    def statements_with(self, partner: str) -> list[PeriodStatementDigests]:
        """Return the periods for which a statement was signed."""

    def refresh(self, partner: str) -> AgreementEntry | None:
        """Bring an account's local files up to date with its steps, and return its latest terms."""

    def send_messages(self, partner: str, contents: Sequence[MessageContents]) -> list[bytes]:
        """Add messages in order, and return their IDs once they are durable."""

    def submit_statement(self, payload: StatementDigest) -> None:
        """Sign a statement that is among the messages."""


def step_not_allowed(partner: str) -> ConfigError:
    """Return the error for a step that an account in the books does not allow."""
    return ConfigError(
        f"this step needs a response from {partner}, whose account is based on your records alone",
        hint="Correct the calls, change the rates, or enter a note on the statement of account instead",
    )

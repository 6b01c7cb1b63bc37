"""The steps that need two carriers. An own account allows none of them."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto

from ledger.errors import ConfigError


class Step(Enum):
    """A step that needs a partner on the chain. Any account takes corrections and statements."""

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


def step_not_allowed(partner: str) -> ConfigError:
    """Return the error for a step that an account in the books does not allow."""
    return ConfigError(
        f"this step needs a response from {partner}, whose account is based on your records alone",
        hint="Correct the calls, change the rates, or enter a note on the statement of account instead",
    )

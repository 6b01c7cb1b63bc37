"""The result of submitting a record."""

from dataclasses import dataclass
from typing import Any, Final, Literal

TEMPORARY_STATUSES: Final = frozenset({408, 425, 429, 500, 502, 503, 504, 507})
"""HTTP statuses after which a request may be repeated."""


Outcome = Literal["stored", "already stored", "skipped", "refused"]
"""What a node did with a record."""
State = Literal["stored", "accepted", "included", "final", "void", "expired", "skipped", "refused", "unknown"]
"""The state of a record on its way to a final block; docs/develop/api.md, "From stored to final", explains each."""


@dataclass(frozen=True, slots=True)
class SubmitResult:
    """The result of submitting one record.

    Attributes:
        outcome: ``stored``, ``already stored``, ``refused``, or ``skipped`` for a failed attempt that needs no record.
        tx_id: The transaction ID in hex; empty if the record was rejected, or if the CDR is stored but not
            recorded on this chain yet (status 202).
        index: The record's position in the transaction.
        problem: The reason for the rejection, as an RFC 9457 problem document.
        warnings: A message for each CDR value that the node omitted from the record.
    """

    outcome: Outcome
    tx_id: str = ""
    index: int = 0
    problem: dict[str, Any] | None = None
    warnings: tuple[str, ...] = ()

    @property
    def is_kept(self) -> bool:
        """Return whether the node has accepted the record or CDR."""
        return self.outcome != "refused"

    @property
    def may_be_taken_later(self) -> bool:
        """Return whether a rejected record is valid and can be resubmitted later."""
        return self.problem is not None and self.problem.get("status") in TEMPORARY_STATUSES

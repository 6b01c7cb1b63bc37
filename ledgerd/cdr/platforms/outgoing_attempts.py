"""Failed outgoing attempts, which count against a supplier but are no further calls of the customer.

Source: docs/connect/agent.md, "Failed attempts".
"""

from typing import Final

from msgspec.structs import replace

from ledger.cdr import Leg
from ledger.errors import FieldError
from ledgerd.cdr.platforms.parsed_calls import SourceCall

ATTEMPT_FIELD: Final = "failed_attempt"
"""The CDR field that marks a failed attempt, with its position among the attempts of its call."""
ATTEMPTS_MAX: Final = 9_999
ATTEMPT_CSEQ: Final = 4 << 32
"""Added to the CSeq once for each position, which gives every attempt its own record. It exceeds a real CSeq together
with ``FAILED_CSEQ`` and ``ANSWERED_CSEQ``."""

LOST_FIELD: Final = "lost_at_restart"
"""Marks the report of an answer to an attempt that the proxy made before it restarted."""


def as_attempt(call: SourceCall, position: int | None) -> SourceCall:
    """Return an unanswered call as the attempt at ``position``, counted from 1; unchanged without a position."""
    if not position or call.answer_ms:
        return call
    return replace(to_supplier_side(call), invite_cseq=call.invite_cseq + position * ATTEMPT_CSEQ)


def to_supplier_side(call: SourceCall) -> SourceCall:
    """Return an unanswered call as an attempt with the same identity, and with the outcome of its outgoing side."""
    attempt = replace(call, is_attempt=True, source_address="", leg=Leg.ORIGINATING)
    if (side := call.outgoing) is not None:
        attempt.sip_code = side.sip_code or call.sip_code
        attempt.q850_cause = side.q850_cause or call.q850_cause
        attempt.post_dial_ms = call.post_dial_ms if side.post_dial_ms is None else side.post_dial_ms
    return attempt


def lost_call_error() -> FieldError:
    """Return the error that makes the report of a lost call a dead letter."""
    return FieldError(
        "the proxy restarted while this call was ringing, so the call was answered but has no CDR",
        where=LOST_FIELD,
        hint="To bill it, look up its duration in the supplier's records and submit a complete CDR",
    )

"""Decides which rows of a failover are failed attempts, and which is the customer's call. No I/O.

Source: docs/connect/agent.md, "Failed attempts".
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

FAILOVER_MS_MAX: Final = 1_000
"""How soon after a failure a switch tries its next supplier."""
RINGING_MS_MAX: Final = 120_000
_FINAL_CODES: Final = frozenset({486, 487, 600, 603})
"""After a busy, cancelled or declined call, a further one is the caller's own."""


class Attempt(NamedTuple):
    """A row that may be one of several for its call."""

    setup_ms: int
    end_ms: int
    is_answered: bool
    supplier: int
    """Equal for the rows that went to one supplier."""
    sip_code: int = 0
    sent_number: str = ""
    """The called number as it was sent, which tells apart two trunks of one supplier that differ by a tech prefix."""


def find_failed_attempts(rows: Sequence[Attempt], *, have_call_id: bool) -> Iterator[int]:
    """Yield the indexes of the rows after which the switch tried again.

    rows: those with one customer, caller, called number and Call-ID, if any, in the order of their file. Without a
    Call-ID, they are attempts only if they follow each other at once, and not all went to one supplier.
    """
    for call in _split_into_calls(rows, have_call_id=have_call_id):
        if have_call_id or len({rows[index].supplier for index in call}) > 1:
            outcome = max(call, key=lambda index: _outcome_rank(rows[index], index))
            yield from (index for index in call if not rows[index].is_answered and rows[index] != rows[outcome])


def _in_order(rows: Sequence[Attempt]) -> list[int]:
    return sorted(range(len(rows)), key=lambda at: (rows[at].setup_ms, _outcome_rank(rows[at], at)))


def _outcome_rank(row: Attempt, index: int) -> tuple[bool, int, int, bool, int]:
    return row.is_answered, row.end_ms, row.setup_ms, row.sip_code in _FINAL_CODES, index


def _split_into_calls(rows: Sequence[Attempt], *, have_call_id: bool) -> Iterator[list[int]]:
    call: list[int] = []
    for index in _in_order(rows):
        if call and not _is_next_attempt(rows[call[-1]], rows[index], has_call_id=have_call_id):
            yield call
            call = []
        call.append(index)
    yield call


def _is_next_attempt(before: Attempt, row: Attempt, *, has_call_id: bool) -> bool:
    if has_call_id:
        return row.setup_ms <= before.end_ms + RINGING_MS_MAX
    return _may_fail_over(before) and row.setup_ms <= before.end_ms + FAILOVER_MS_MAX


def _may_fail_over(row: Attempt) -> bool:
    return not row.is_answered and row.sip_code not in _FINAL_CODES

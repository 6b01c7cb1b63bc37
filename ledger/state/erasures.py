"""Public reports of members about private fields that they erased: how many, from which months, by which rule.

Reports never say whose fields were erased. All figures are rounded, so that small numbers identify nobody. Reports
with exact figures are refused, so that nobody publishes them by mistake.

Source: docs/spec/protocol.md, "Erasures".
"""

from typing import Annotated, Final

from msgspec import Meta

from ledger.codec import Count, MemberId, TimeMs, Wire
from ledger.errors import FieldError, UnusableTransaction
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import State
from ledger.storage.store import KeySpace
from ledger.util.time_units import DAY_MS

REQUEST: Final = "request"
"""The rule of an erasure at a person's request; other rules are retention times."""
RECORD_COUNT_MIN: Final = 100
"""Smaller numbers of records are rounded up to this."""
ERASED_MAX: Final = 100
ERASURE_PREFIX: Final = KeySpace.META.value + b"erasure/"
"""Beginning of the keys of reported erasures: height (8 bytes) and id (32 bytes) of a final transaction ->
ErasureRow."""

Rule = Annotated[
    str,
    Meta(
        pattern=r"^(request|bill|[1-9][0-9]{0,4} (day|month)s?(, bill)?)\Z",
        max_length=18,
        description='"request", "bill", or a period such as "18 months" or "400 days, bill"',
    ),
]
Month = Annotated[
    str, Meta(pattern=r"^[0-9]{4}-(0[1-9]|1[0-2])\Z", max_length=7, description="year and month, e.g. 2026-11")
]


class ErasureNote(Wire, frozen=True):
    """Reports the private fields that were erased on one day by one rule."""

    rule: Rule
    first_month: Month
    """Month of the first call; for requests, the first month of its year."""
    last_month: Month
    """Month of the last call; for requests, the last month of its year."""
    records: Count
    """Number of records that lost private fields, rounded up."""
    day_ms: TimeMs
    """Beginning of the day on which they were erased."""


class ErasureNotes(Wire, frozen=True):
    """Payload of an ``erasure`` transaction: the sender reports what it erased."""

    erased: Annotated[list[ErasureNote], Meta(min_length=1, max_length=ERASED_MAX)]


class ErasureRow(Wire, frozen=True):
    """Reported erasures, stored by each node to find them without reading the blocks."""

    member_id: MemberId
    time_ms: TimeMs
    """Time of the block."""
    erased: Annotated[list[ErasureNote], Meta(min_length=1, max_length=ERASED_MAX)]


def round_records(rule: str, records: int) -> int:
    """Return a number of records rounded up: 1234 becomes 10000 for erasures at a person's request, else 1300.

    With the exact number, whoever knows how often a person calls could recognise that person's request.
    """
    records = max(records, RECORD_COUNT_MIN)
    if rule == REQUEST:
        return int(10 ** len(str(records - 1)))
    unit = int(10 ** (len(str(records)) - 2))
    return -(-records // unit) * unit


def make_erasure_note(rule: str, months: tuple[str, str], records: int, time_ms: int) -> ErasureNote:
    """Return the public report of an erasure; ``months``: the months of the first and the last call."""
    first, last = months
    if rule == REQUEST:
        first = f"{first[:4]}-01"
        last = f"{last[:4]}-12"
    return ErasureNote(rule, first, last, round_records(rule, records), time_ms // DAY_MS * DAY_MS)


def check_erasures(payload: ErasureNotes) -> None:
    """Check that the figures in reports of erasures are rounded, and the reports sorted. Raises FieldError."""
    for index, one in enumerate(payload.erased):
        where = f"erased[{index}]"
        # [REJECT] The report's last month is not before its first
        if one.last_month < one.first_month:
            raise FieldError(
                "the last month is before the first month",
                where=f"{where}.last_month",
                expected=f">= {one.first_month}",
                actual=one.last_month,
            )
        right = make_erasure_note(one.rule, (one.first_month, one.last_month), one.records, one.day_ms)
        # [REJECT] The report's months, count and day are rounded as its rule requires
        for name in ErasureNote.__struct_fields__:
            if getattr(one, name) != getattr(right, name):
                raise FieldError(
                    "the value must be rounded so that it cannot identify a person",
                    where=f"{where}.{name}",
                    expected=getattr(right, name),
                    actual=getattr(one, name),
                )


def apply_erasures(state: State, payload: ErasureNotes, context: TransactionContext) -> State:
    """Return the state unchanged, because erasures do not affect it.

    Raises UnusableTransaction for an erasure that is dated later than the block.
    """
    time_ms = context.time_ms
    for index, one in enumerate(payload.erased):
        # [IGNORE] The erasure is not dated later than the block
        if one.day_ms > time_ms:
            raise UnusableTransaction(
                "the erasure date is in the future",
                where=f"erased[{index}].day_ms",
                expected=f"<= {time_ms}",
                actual=one.day_ms,
            )
    return state

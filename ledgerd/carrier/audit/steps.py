"""The steps of an own account, as far as they decide amounts. Unknown fields are ignored.

Source: docs/spec/protocol.md, "Accounts".
"""

from collections import Counter
from enum import IntEnum, IntFlag
from typing import Any, Final, NamedTuple

import msgspec

from ledgerd.carrier.audit.units import USUAL_PLACES, Days, iso_places, round_amount

CORRECTION_TAG: Final = 3
SHIFT_TAG: Final = 9
STATEMENT_DIGEST_TAG: Final = b"ledgerd/settlement/statement/1\0"
_ISO_DETAILS_TAG: Final = 12


class Array(msgspec.Struct, array_like=True, frozen=True):
    """An array whose further elements are ignored."""


class Terms(msgspec.Struct, frozen=True):
    """How an account is billed from a day on."""

    first_day: int
    zone: str
    currencies: tuple[str, str]
    """In which each party charges, in the order of their names."""


class TermsVersion(msgspec.Struct, frozen=True):
    """Numbered terms. The last version that has begun applies."""

    id: bytes
    number: int
    terms: Terms


class CorrectionKind(IntEnum):
    """What a correction does."""

    WITHDRAW = 1
    CORRECT = 2
    REASSIGN = 3
    REDIRECT = 4


class CorrectedRecord(NamedTuple):
    """A record in a correction, with its new duration or direction."""

    tx_id: bytes
    position: int
    value: int

    @property
    def place(self) -> str:
        """The record's ``TXID/INDEX``."""
        return f"{self.tx_id.hex()}/{self.position}"


class Correction(Array, frozen=True):
    """A change of some records that began on some days in UTC."""

    tag: int
    kind: CorrectionKind
    first_day: int
    last_day: int
    records: list[CorrectedRecord]
    reason: str
    actor: str


class RecordedCorrection(msgspec.Struct, frozen=True):
    """A correction with its ID."""

    id: bytes
    correction: Correction


class TimeShift(Array, frozen=True):
    """A change of the times of the records that began in a span of time."""

    tag: int
    from_ms: int
    until_ms: int
    minutes: int
    reason: str
    actor: str


class RecordedShift(msgspec.Struct, frozen=True):
    """A shift of the records up to a block, or of only some of them."""

    id: bytes
    shift: TimeShift
    last_height: int
    places: list[str] | None = None


class Cause(IntFlag):
    """Why a line is on a statement; only the causes that the audit distinguishes."""

    CALLS = 1
    RATE = 8
    RECOUNT = 16


class Line(Array, frozen=True):
    """A line of a statement."""

    first_day: int
    last_day: int
    causes: int
    reference: bytes | None
    charged_by: int
    """0 or 1, in the order of the parties' names."""
    currency: str
    calls: int
    seconds: int
    amount: int
    unpriced: int
    """How many of its calls have no price."""

    @property
    def days(self) -> Days:
        """The period whose calls it bills."""
        return self.first_day, self.last_day


class Details(Array, frozen=True):
    """The lines of a statement."""

    tag: int
    height: int
    """The last block whose records it covers."""
    time_ms: int
    zone: str
    currencies: list[str]
    lines: list[Line]


class _Period(Array, frozen=True):
    chain_id: bytes
    members: tuple[str, str]
    agreement: int
    made_by: int
    first_day: int
    last_day: int


class _Total(Array, frozen=True):
    digest: bytes
    calls: int
    seconds: int
    amount: int


class _Charge(Array, frozen=True):
    total: _Total


class Statement(Array, frozen=True):
    """The period of a statement, and what each party charges for its calls."""

    version: int
    salt: bytes
    period: _Period
    charges: tuple[_Charge, _Charge]


class BillRow(msgspec.Struct, frozen=True):
    """A change of the balance on a bill."""

    key: str
    """The ID of its entry, if it has one."""
    amount: int
    creditor: str | None = None
    """Set for a fee or note."""


class Bill(msgspec.Struct, frozen=True, kw_only=True):
    """What a closing asks for in one currency."""

    currency: str
    brought_forward: int
    rows: list[BillRow]
    total: int
    amount_to_pay: int
    earlier_unpaid: int
    on_account: int
    balance: int
    awaiting_ids: frozenset[str] = frozenset()
    """The fees and notes that it leaves for later statements."""


class Closing(msgspec.Struct, frozen=True):
    """The statement that closed a period."""

    digest: bytes
    statement: Statement
    details: Details
    actor: str = ""
    overrides: list[str] = []
    books_position: int | None = None
    """How many records the books had."""
    fees_and_notes: list[Any] = []
    """The entries in its total, as the books have them."""
    bills: list[Bill] | None = None
    """None if the closing stored none."""

    @property
    def days(self) -> Days:
        """Its period."""
        return self.statement.period.first_day, self.statement.period.last_day

    def charges(self) -> dict[str, tuple[int, int]]:
        """Return by currency the rounded amount that each party charges, in the order of their names."""
        sums = Counter[tuple[str, int]]()
        for line in self.details.lines:
            sums[line.currency, line.charged_by] += line.amount
        places = {name: iso_places(name) if self.details.tag == _ISO_DETAILS_TAG else USUAL_PLACES for name, _ in sums}
        return {
            name: (round_amount(sums[name, 0], digits), round_amount(sums[name, 1], digits))
            for name, digits in places.items()
        }


class Move(msgspec.Struct, frozen=True):
    """The account came from a chain of its own."""

    chain: str
    height: int
    """What it adds to the heights of the carrier's chain."""
    parts: list[Days]


class Handover(msgspec.Struct, frozen=True):
    """The account continues on a chain with the partner."""


class Step(msgspec.Struct, frozen=True):
    """One file of an account's journal."""

    time_ms: int
    height: int = 0
    terms: list[TermsVersion] = []
    corrections: list[RecordedCorrection] = []
    shift: RecordedShift | None = None
    closing: Closing | None = None
    earlier_bills: dict[str, list[Bill]] = {}
    """By digest, those of closings that were stored without them."""
    rate_steps: int = 0
    """If not 0, how many steps of the rate schedule count from now on."""
    has_empty_schedule: bool = False
    rates_sha256: str = ""
    digests: dict[str, str] | None = None
    """The hashes of the uploads and files that no earlier step has named."""
    move: Move | None = None
    handover: Handover | None = None
    actor: str = ""
    previous: str = ""
    messages: list[bytes] = []
    """With ``closed``, what a step in the form of messages has instead of terms, corrections and closings."""
    closed: tuple[str, int, int, bytes] | None = None

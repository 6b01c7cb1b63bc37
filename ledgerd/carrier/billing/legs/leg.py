"""A leg: one side of a call in an own account, with its record and price. It has no whole telephone number.

Source: docs/adr/0061.
"""

from collections.abc import Sequence
from typing import ClassVar

import msgspec

from ledgerd.carrier.billing.legs.leg_facts import LegFacts


class PortedNumber(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The first digits of the two numbers of a call to a ported number."""

    dialled: str
    lrn: str
    """Empty if it is unreadable or was erased."""


class Leg(msgspec.Struct, gc=False, kw_only=True, omit_defaults=True):
    """One side of a call. Its times are those on the chain plus ``shift_ms``, whatever its corrected duration."""

    partner: str
    agreement: int
    place: str
    """Of its record: ``TX_ID/INDEX``."""
    height: int = 0
    """Orders it among the statements: the block that has its record, or the step that last changed it."""
    call_id: int | None = None
    """Equal in all legs of a call, on whichever chains they are."""
    start_ms: int
    answer_ms: int | None = None
    talk_ms: int = 0
    corrected_talk_ms: int | None = None
    """The duration that a correction has given it; 0 if it is withdrawn."""
    shift_ms: int | None = None
    is_corrected: bool = False
    call_key: int | None = None
    """A keyed hash of the Call-ID."""
    number_key: int | None = None
    """A keyed hash of the called number and the minute."""
    minutes: Sequence[int] = ()
    """The same hash for each minute in which a duplicate may begin."""
    transit_key: int | None = None
    direction: str
    trunk: str | None = None
    product: str | None = None
    origin: int
    """The first digits of the caller's number, on which the rate may depend."""
    prefix: str | None = None
    """The first digits of the rated number: of its last four, only those that the rate needs."""
    destination: str | None = None
    units: int | None = None
    """The price in 10^-4 of the currency; None if it has no rate."""
    currency: str | None = None
    ported: PortedNumber | None = None
    units_in_doubt: int | None = None
    """By how much the prices of a ported call's two numbers differ, unless it is known which one counts."""
    quality_scale: str = ""
    """The scale of its MOS, with any audio fault."""
    facts: LegFacts

    is_ours: ClassVar[bool] = True

    @property
    def billed_talk_ms(self) -> int:
        """The duration that is billed."""
        return self.talk_ms if self.corrected_talk_ms is None else self.corrected_talk_ms

    @property
    def billed_seconds(self) -> int:
        """That duration, rounded up."""
        return -(-self.billed_talk_ms // 1000)

    @property
    def billed_answer_ms(self) -> int | None:
        """When the call counts as answered; None if it counts as unanswered."""
        if self.corrected_talk_ms is None:
            return self.answer_ms
        return (self.answer_ms or self.start_ms) if self.corrected_talk_ms else None

    @property
    def rated_ms(self) -> int:
        """The time whose rates apply."""
        return self.billed_answer_ms or self.start_ms

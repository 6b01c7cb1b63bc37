"""The service's proposals and previews of trunks.

Source: docs/operate/trunks.md, "Start from your traffic".
"""

from typing import Literal

import msgspec

from ledgerd.cdr.trunks.declarations import TrunkDeclaration

OneSidedPolicy = Literal["ask", "own"]
"""Whether a call whose CDR shows only a partner's side needs a decision, or is one of the carrier's own subscribers."""


class PricedNumber(msgspec.Struct, frozen=True, kw_only=True):
    """One reading of a called number, and what its call costs under it."""

    number: str
    """Without the ``private`` role, the last four digits of all numbers are masked."""
    number_format: str
    """Empty unless the number is in doubt."""
    destination: str
    amount: str | None
    """Null if there is no rate."""
    currency: str


class SampleCall(msgspec.Struct, frozen=True, kw_only=True):
    """One side of a recent call: as dialled, as understood and as priced."""

    direction: str
    seconds: int
    dialled: str
    is_in_doubt: bool
    readings: list[PricedNumber]


class TrunkPreview(msgspec.Struct, frozen=True, kw_only=True):
    """What a trunk would do with a sample of the held and recent calls."""

    examined: int
    matched: int
    in_doubt: int
    """How many of the matched calls have a number in doubt."""
    taken_from: list[str]
    """The trunks that carry some of these calls now."""
    ties_with: list[str]
    """The trunks that match some of them equally well. Those calls would be held."""
    calls: list[SampleCall]


class ProposedTrunk(msgspec.Struct, frozen=True, kw_only=True):
    """A trunk that held calls suggest. Its partner is empty."""

    trunk: TrunkDeclaration
    calls: int
    """In the sample."""
    example: str


class FormatQuestion(msgspec.Struct, frozen=True, kw_only=True):
    """A trunk whose numbers are in doubt. To answer, store ``trunk`` under ``name`` with a number format."""

    name: str
    trunk: TrunkDeclaration
    example: SampleCall


class OneSidedCalls(msgspec.Struct, frozen=True, kw_only=True):
    """Calls with a partner whose CDRs name no trunk at the other side."""

    partner: str
    """Several, joined by "or", if it is unknown whose single legs lack their other side."""
    direction: str
    """Of the partner's side."""
    calls: int
    """Of held calls, only those in the sample."""


class TrunkProposals(msgspec.Struct, frozen=True, kw_only=True):
    """What a sample of the held calls needs."""

    proposals: list[ProposedTrunk]
    questions: list[FormatQuestion]
    ties: list[list[str]]
    """The names of trunks that match some calls equally well."""
    one_sided: list[OneSidedCalls] = []

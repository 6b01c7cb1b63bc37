"""What the preview of an import says about a file's source: its columns, its profile, and its own charges."""

from typing import Literal, NamedTuple

import msgspec

from ledgerd.carrier.mediation.routed_calls.quotes import QuotedCall
from ledgerd.carrier.mediation.sources.waiting_charges import WaitingCharge

SavedProfileUse = Literal["answers", "use", "replace"]


class FileSource(msgspec.Struct, kw_only=True):
    """How a file was read."""

    layout: str = ""
    """Equal for the files of one source: they have the same columns."""
    switch: str = ""
    """The switch whose profile was used."""
    is_known: bool = False
    """A profile is saved for this layout."""
    notes: list[str] = []
    """What was decided without a question."""
    is_talk_time_assumed: bool = False
    """Nothing shows whether the durations include ringing."""
    samples: dict[str, list[str]] = {}
    """Some values of each column."""
    profile: str = ""
    """A profile for watched directories and the file checks, in TOML. Empty if `saved_profile` is `answers`."""


class ComparedDay(msgspec.Struct, frozen=True, kw_only=True):
    """The switch's figures and ours for the same calls. A figure that the file lacks is null."""

    day: str
    """In UTC; empty for the total."""
    calls: int
    differing: int
    """The calls whose charge or billed duration differs by more than rounding."""
    switch_amount: str | None
    amount: str | None
    switch_seconds: int | None
    seconds: int | None
    """Billed by the increments of our rates."""


class ComparedAccount(msgspec.Struct, frozen=True, kw_only=True):
    """The calls with one partner in one direction and currency."""

    partner: str
    direction: str
    currency: str
    columns: list[str]
    """Those with the switch's figures."""
    differs: bool
    """The figures of a day differ by more than 0.5 %, and by more than rounding explains."""
    total: ComparedDay
    days: list[ComparedDay]


class ChargeComparison(msgspec.Struct, frozen=True, kw_only=True):
    """The charges and billed durations in a file, beside those by our rates."""

    accounts: list[ComparedAccount]
    unpriced: int
    """The answered calls that could not be compared, for lack of a trunk or a rate."""
    step: int
    """Of a large file, only one call in this many is compared."""


class UnpricedCharge(NamedTuple):
    """What a row states for a side that may have no trunk or rate yet."""

    call_id: str
    charge: WaitingCharge


class StatedCharge(NamedTuple):
    """One side of a call, with what its row states."""

    call: QuotedCall
    amount: str
    """A decimal number, with the places that the switch wrote; empty if there is none."""
    billed_s: int | None
    columns: tuple[str, ...]
    waiting: UnpricedCharge | None = None
    """What is kept of it if it has no rate yet."""


class StatedCharges(msgspec.Struct, frozen=True, tag=True):
    """The reader's message with the calls to compare."""

    charges: list[StatedCharge]
    unrouted: int
    step: int
    waiting: list[UnpricedCharge] = []
    """For the sides that have no partner yet."""

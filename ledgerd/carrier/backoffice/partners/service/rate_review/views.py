"""The preview of a rate deck, as the API returns it and the command prints it."""

from msgspec import Struct

from ledgerd.carrier.billing.terms.rate_views import RateView
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.schedule.changes import ChangeKind
from ledgerd.rating.schedule.rates import Mode


class DeckPart(Struct, frozen=True):
    """A column's name or a note, and how it was understood."""

    text: str
    meaning: str
    """Empty if it has no effect."""


class DeckAnswer(Struct, frozen=True):
    """An answer to a question, and the settings to add for it."""

    label: str
    settings: DeckChoices


class OpenDeckQuestion(Struct, frozen=True):
    """Something that a deck leaves open."""

    text: str
    answers: list[DeckAnswer]


class RatedSample(Struct, frozen=True):
    """What a call would cost. A charge is null if there is no rate."""

    prefix: str
    destination: str
    seconds: int
    rate: RateView
    row: int | None
    before: str | None
    after: str | None


class CodeChange(Struct, frozen=True):
    """A change of one code's rate."""

    prefix: str
    destination: str
    kind: ChangeKind
    start: str
    """In the account's time zone."""
    old: RateView | None
    new: RateView | None
    is_short_notice: bool
    effect: str
    """On the recent calls to this code."""


class CodeChanges(Struct, frozen=True):
    """The changes that a deck makes."""

    counts: dict[str, int]
    """By kind."""
    short_notice: int
    """The number of increases that take effect before the notice period has passed."""
    notice_days: int
    notice_start: str
    listed: list[CodeChange]
    """Of each kind, those with the largest effect."""
    postponed_from: str = ""
    """The earliest date that the file gives for a change, if that is before the deck's start."""


class TrafficCost(Struct, frozen=True):
    """The charges for the last 30 days' calls without the deck, and with all its changes in effect."""

    calls: int
    before: str
    after: str
    difference: str
    unpriced: int
    """Calls that would have no rate."""
    too_early: int = 0
    """Calls that have no rate, and would only get one if the deck started earlier."""


class DeckPreview(Struct, frozen=True):
    """How a deck was read, and what it would change."""

    file: str
    mode: Mode
    start: str
    currency: str
    columns: list[DeckPart]
    notes: list[DeckPart]
    remarks: list[str]
    samples: list[RatedSample]
    changes: CodeChanges
    cost: TrafficCost
    warnings: list[str]
    """Implausible results, which have to be confirmed, and unused columns of dates or codes, which need not be."""
    first_rate: str = ""
    """Only for the first deck of a direction and product: when its earliest rate applies. Earlier calls have none."""


class DeckReview(Struct, frozen=True):
    """The preview of a deck, and what has to be answered before it is stored."""

    settings: DeckChoices
    """With which it was read."""
    questions: list[OpenDeckQuestion]
    mode_question: str
    """If you have to choose between amending and replacing, the reason."""
    preview: DeckPreview | None
    """Null if the deck cannot be read with these settings."""

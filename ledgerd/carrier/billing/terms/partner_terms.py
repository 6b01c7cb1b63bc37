"""What the service needs to know about an agreement, in order to match and price its calls."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from ledgerd.carrier.billing.formats.account_parts import BillingTerms
from ledgerd.carrier.billing.formats.price_lists import PREFIX_DIGITS_MAX, PriceConditions, PriceRow
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.periods import Calendar
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Tariff
from ledgerd.rating.schedule.store import Schedule

AREA_DIGITS: Final = 4
"""Number of digits of country and area code in North America, which show the state."""
Assignment = tuple[str, str, range, int]
"""Of a correction that reassigns a record: its sender, the partner, the days that it names, and the hash of the called
number or 0."""
Reassigned = Mapping[str, Mapping[int, Sequence[Assignment]]]
"""The records that were reassigned, by transaction id and index."""


def start_of_agreement(first_day: int, billing: BillingTerms | None) -> int:
    """Return the time at which an agreement begins."""
    return Calendar(((first_day, "UTC" if billing is None else billing.start_zone),)).start_ms(first_day)


class TermsChange(NamedTuple):
    """An agreement, rate notice or correction. The calls of its days are read again when it first appears."""

    key: str
    first_day: int
    """With ``last_day``, the days in UTC that it affects."""
    last_day: int | None
    height: int
    """The block with which it took effect."""
    is_rate: bool
    is_in_block: bool = True
    """False if ``height`` only orders it among the statements, so that this block need not be read again."""
    is_deck: bool = False
    """Whether it is a step in the rate schedule of an own account, which changes nothing but prices."""


class Amendment(NamedTuple):
    """The last correction of a record."""

    days: range
    """The days that the correction names. It does not apply to a record of another day."""
    height: int
    talk_ms: int | None
    """0: the call counts as unanswered. None: as recorded."""
    direction: str = ""
    """For the carrier that made the record; empty: as it was routed."""
    moved_talk_ms: int = 0
    """If the call was withdrawn because its trunk moved, the duration to restore when the trunk moves back."""


class AppliedShift(NamedTuple):
    """A confirmed correction of the times of one carrier's records."""

    is_ours: bool
    from_ms: int
    """With ``until_ms``, which is excluded, the recorded times that it corrects."""
    until_ms: int
    shift_ms: int
    height: int
    """The last block whose records it corrects."""
    confirmed_height: int
    """The block from which it counts."""
    places: frozenset[str] | None = None
    """If set, it corrects only these records."""


class ReportedPrice(NamedTuple):
    """The destination and price that a partner reported for one of its own records; not a price from its price list."""

    place: str
    direction: str
    """Whether the call was incoming or outgoing for us."""
    destination: str
    units: int
    """The price in 10^-4 of the currency."""


class AgreedDeck(NamedTuple):
    """A rate deck of an agreement, with its notices applied."""

    rows: Sequence[PriceRow]
    conditions: PriceConditions | None


@dataclass(frozen=True, slots=True)
class PartnerTerms:
    """The terms of an agreement with a partner, and the prices that the partner reported."""

    partner: str
    agreement: int
    currency: str = ""
    talk_tolerance_ms: int = 2_000
    clock_tolerance_ms: int = 300_000
    ours: Sequence[PriceRow] = ()
    """Our prices for the partner's calls."""
    theirs: Sequence[PriceRow] = ()
    """The partner's prices for our calls."""
    reported_prices: Sequence[ReportedPrice] = ()
    conditions_ours: PriceConditions | None = None
    """Conditions of the prices in ``ours``; None if they have no conditions."""
    conditions_theirs: PriceConditions | None = None
    first_day: int = 0
    billing: BillingTerms | None = None
    """None if the agreement states none: ``currency`` then applies to both directions."""
    rounding: CallRounding = field(default_factory=CallRounding)
    their_currency: str = ""
    """The currency in which the partner charges, if it is not ``currency``."""
    changes: Sequence[TermsChange] = ()
    amendments: Mapping[tuple[bool, str], Amendment] = field(default_factory=dict)
    """The corrections by both carriers, by whether the record is ours, and its place."""
    least_digits: int = 0
    shifts: Sequence[AppliedShift] = field(default=(), compare=False)
    """Of both carriers, the earliest first."""
    products: Mapping[Tariff, AgreedDeck] = field(default_factory=dict)
    """The decks of other products than the default one."""
    schedule: Schedule | None = None
    """For an account that is based on our records alone, its rates. It then has no decks."""

    @property
    def decks(self) -> dict[Tariff, AgreedDeck]:
        """Return the decks of all products and both directions."""
        default = {
            Tariff(self.partner, INCOMING): AgreedDeck(self.ours, self.conditions_ours),
            Tariff(self.partner, OUTGOING): AgreedDeck(self.theirs, self.conditions_theirs),
        }
        return {tariff: deck for tariff, deck in {**default, **self.products}.items() if deck.rows}

    def with_decks(self, decks: Mapping[Tariff, AgreedDeck]) -> PartnerTerms:
        """Return these terms with other decks."""
        ours, theirs = (decks.get(Tariff(self.partner, way), AgreedDeck((), None)) for way in (INCOMING, OUTGOING))
        return replace(
            self,
            ours=ours.rows,
            theirs=theirs.rows,
            conditions_ours=ours.conditions,
            conditions_theirs=theirs.conditions,
            products={tariff: deck for tariff, deck in decks.items() if tariff.product},
        )

    def currency_of(self, direction: str | None) -> str:
        """Return the currency of the calls in one direction."""
        return self.currency if direction == INCOMING else self.their_currency or self.currency

    @property
    def start_ms(self) -> int:
        """Return when the agreement begins."""
        return start_of_agreement(self.first_day, self.billing)

    @property
    def digits(self) -> int:
        """Return how many digits of a called number are needed to price a call."""
        if self.schedule is not None:
            lengths = {length for upload in self.schedule.uploads for length in upload.lengths}
            has_conditions = any(upload.terms.conditions.names for upload in self.schedule.uploads)
        else:
            lengths = {len(row.prefix) for deck in self.decks.values() for row in deck.rows}
            has_conditions = any(deck.conditions is not None for deck in self.decks.values())
        longest = max(lengths, default=PREFIX_DIGITS_MAX)
        return max(longest, self.least_digits, AREA_DIGITS if has_conditions else 0)

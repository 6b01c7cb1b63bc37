"""Reads the terms and rates that two carriers have agreed on a chain.

Source: docs/spec/protocol.md, "Letters".
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final, NamedTuple

from ledger.codec import encode
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import midnight_ms
from ledgerd.carrier.audit.pricing.conditions import Conditions
from ledgerd.carrier.audit.pricing.rates import Rounding
from ledgerd.carrier.audit.shared.decks import Deck
from ledgerd.carrier.audit.shared.letters import AcceptedOffer, Letter, Mail
from ledgerd.carrier.audit.units import date_of

_BILLING_TAG = 2
_PRODUCTS_TAG = 11
_RATE_PART_TAG: Final = 1
_PRODUCTS_SALT_BYTES: Final = 27
_Tariff = tuple[int, str]
"""The party that charges, in the order of the names, and the product."""


def _digest(tag: str, value: object) -> bytes:
    return sha256(f"ledgerd/settlement/{tag}\0".encode() + encode(value)).digest()


class AgreedTerms(NamedTuple):
    """One agreement."""

    height: int
    first_day: int
    start_ms: int
    zone: str
    """Of its billing days."""
    tolerance_ms: int
    rounding: Rounding
    currencies: list[str]
    decks: dict[_Tariff, Deck]
    notices: list[Letter]
    """The valid rate notices, which the decks have."""


def read_agreements(mail: Mail, own: str, partner: str) -> list[AgreedTerms]:
    """Return the agreements with a partner, the latest first; none unless all can be read."""
    with suppress(LookupError, StopIteration, ValueError, TypeError):
        return [_read_agreement(mail, own, partner, accepted) for accepted in reversed(mail.accepted[partner])]
    return []


def _read_agreement(mail: Mail, own: str, partner: str, accepted: AcceptedOffer) -> AgreedTerms:
    letters = mail.letters[partner]
    offer = accepted.offer
    offered = (letter.contents.offered[2] for letter in letters if letter.contents.offered)
    version, salt, currency, default_pins, tolerance_ms, _, places, *_ = next(
        terms for terms in offered if _digest("terms/1", terms) == offer.terms
    )
    zone = "UTC"
    currencies = [currency, currency]
    rounding = "half-up"
    notice_days = None
    pins: dict[_Tariff, Any] = {(side, ""): pin for side, pin in enumerate(default_pins) if pin}
    if version > 1:
        sent = (part for _, part in mail.account_parts(partner, _BILLING_TAG))
        billing = next(part for part in sent if _digest("billing/1", part) == salt)
        _, salt, _, zone, currencies, rounding, _, _, notice_days, *_ = billing
    if version > 2:
        sent = (part for _, part in mail.account_parts(partner, _PRODUCTS_TAG))
        products = next(part for part in sent if _digest("products/1", part).endswith(salt[-_PRODUCTS_SALT_BYTES:]))
        pins |= {(side, product): pin for product, side, pin in products[2]}
    decks = {tariff: _read_deck(letters, pin[0]) for tariff, pin in pins.items()}
    parties = sorted((own, partner))
    named = {(parties[side], product): deck for (side, product), deck in decks.items()}
    return AgreedTerms(
        height=accepted.height,
        first_day=offer.first_day,
        start_ms=midnight_ms(offer.first_day, zone if salt.startswith(b"local") else "UTC"),
        zone=zone,
        tolerance_ms=tolerance_ms,
        rounding=Rounding(places, is_up=rounding == "up"),
        currencies=currencies,
        decks=decks,
        notices=[] if notice_days is None else list(_apply_notices(letters, named, offer.number, notice_days)),
    )


def _read_deck(letters: Sequence[Letter], digest: bytes) -> Deck:
    """Raises LookupError if its messages are incomplete."""
    messages = (letter.contents.prices or letter.contents.conditional for letter in letters)
    parts = {part[1]: part for part in messages if part and part[0] == digest}
    rows = [row for first in sorted(parts) for row in parts[first][-1]]
    *_, meaning, _ = parts[0]
    has_conditions = isinstance(meaning, list)
    if digest != (_digest("deck/2", [meaning, rows]) if has_conditions else _digest("deck/1", rows)):
        raise LookupError(digest)
    names = tuple(dict.fromkeys(row[-1] for row in rows if has_conditions and row[-1]))
    codes, zone, holidays = meaning if has_conditions else ([], "UTC", [])
    return Deck(rows, Conditions(names, "", zone, tuple(str(date_of(day)) for day in holidays), tuple(codes)))


def _apply_notices(
    letters: Sequence[Letter], decks: Mapping[tuple[str, str], Deck], number: int, notice_days: int
) -> Iterator[Letter]:
    """Apply the notices of one agreement, and yield the valid ones. decks: by who charges, and by product."""
    about_rates = [(letter, letter.contents.rates) for letter in letters if letter.contents.rates]
    parts = {
        (letter.sender, letter.tx_id): (letter.height, [*part[1], *part[2]])
        for letter, part in about_rates
        if part[0] == _RATE_PART_TAG
    }
    for letter, notice in (pair for pair in about_rates if pair[1][0] != _RATE_PART_TAG):
        _, agreement, part_ids, effective_ms, is_complete, _, *product = notice
        deck = decks.get((letter.sender, "".join(product)))
        named = [parts.get((letter.sender, tx_id.hex())) for tx_id in dict.fromkeys(part_ids)]
        in_time = [part[1] for part in named if part is not None and part[0] <= letter.height]
        if agreement != number or deck is None or len(in_time) < len(named):
            continue
        if deck.add_notice(
            [row for rows in in_time for row in rows],
            is_complete=is_complete,
            start_ms=max(effective_ms, letter.time_ms),
            earliest_ms=letter.time_ms + notice_days * DAY_MS,
        ):
            yield letter

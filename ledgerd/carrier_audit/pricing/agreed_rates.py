"""Prices calls by the rate decks that two carriers have agreed on a chain.

Source: docs/spec/protocol.md, "Letters".
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final, NamedTuple

from ledger.codec import encode
from ledger.state.agreements import Offer
from ledgerd.carrier_audit.accounts import midnight_ms
from ledgerd.carrier_audit.conditions import Conditions, lists_of_callers, met_conditions
from ledgerd.carrier_audit.letters import Mail
from ledgerd.carrier_audit.pricing.rates import Rate, Rounding
from ledgerd.carrier_audit.units import date_of

_BILLING_TAG, _PRODUCTS_TAG = 2, 11
_NOTICE_TAGS: Final = (2, 3)
_PRODUCTS_SALT_BYTES: Final = 27
_Tariff = tuple[int, str]
"""The party that charges, in the order of the names, and the product."""


def _digest(tag: str, value: object) -> bytes:
    return sha256(f"ledgerd/settlement/{tag}\0".encode() + encode(value)).digest()


class Deck:
    """The rates of one direction and product."""

    def __init__(self, mail: Mail, partner: str, digest: bytes) -> None:
        """Raises LookupError if its messages are incomplete."""
        messages = (letter.contents.prices or letter.contents.conditional for letter in mail.letters[partner])
        parts = {part[1]: part for part in messages if part and part[0] == digest}
        rows, (*_, meaning, _) = [row for first in sorted(parts) for row in parts[first][-1]], parts[0]
        has_conditions = isinstance(meaning, list)
        if digest != (_digest("deck/2", [meaning, rows]) if has_conditions else _digest("deck/1", rows)):
            raise LookupError(digest)
        self._rates = defaultdict[str, list[Rate]](list)
        for prefix, from_ms, until_ms, rate, fee, minimum_s, increment_s, name, *more in rows:
            first_rate, least, condition = more or (None, 0, "")
            charging = rate, first_rate, fee, least, minimum_s, increment_s
            self._rates[prefix].append(Rate(condition, from_ms, until_ms, *charging, 0, 0, name))
        names = tuple(dict.fromkeys(row[-1] for row in rows if has_conditions and row[-1]))
        codes, zone, holidays = meaning if has_conditions else ([], "UTC", [])
        self._conditions = Conditions(names, "", zone, tuple(str(date_of(day)) for day in holidays), tuple(codes))
        self._lists = lists_of_callers([self._conditions])

    def find(self, digits: str, origin: int, answer_ms: int) -> Rate | None:
        """Return the rate of the longest prefix that has one for a call."""
        met = [*met_conditions(self._conditions, self._lists, digits, origin, answer_ms), ""]
        for length in range(len(digits), 0, -1):
            rates = (rate for rate in self._rates.get(digits[:length], ()) if rate.condition in met)
            if valid := [rate for rate in rates if rate.from_ms <= answer_ms and rate.lasts_until(answer_ms)]:
                return min(valid, key=lambda rate: met.index(rate.condition))
        return None


class AgreedTerms(NamedTuple):
    """One agreement."""

    start_ms: int
    rounding: Rounding
    currencies: list[str]
    decks: dict[_Tariff, Deck]
    noticed_ms: dict[_Tariff, int]
    """When the first rate notice was sent. The audit does not apply notices."""


def read_agreements(mail: Mail, own: str, partner: str) -> list[AgreedTerms]:
    """Return the agreements with a partner, the latest first; none unless all can be read."""
    with suppress(LookupError, StopIteration, ValueError, TypeError):
        return [_read_agreement(mail, own, partner, offer) for offer in reversed(mail.accepted[partner])]
    return []


def _read_agreement(mail: Mail, own: str, partner: str, offer: Offer) -> AgreedTerms:
    offered = (letter.contents.offered[2] for letter in mail.letters[partner] if letter.contents.offered)
    version, salt, currency, decks, _, _, places, *_ = next(
        terms for terms in offered if _digest("terms/1", terms) == offer.terms
    )
    zone, currencies, rounding = "UTC", [currency, currency], "half-up"
    pins: dict[_Tariff, Any] = {(side, ""): pin for side, pin in enumerate(decks) if pin}
    if version > 1:
        sent = (part for _, part in mail.account_parts(partner, _BILLING_TAG))
        _, salt, _, zone, currencies, rounding, *_ = next(part for part in sent if _digest("billing/1", part) == salt)
        zone = zone if salt.startswith(b"local") else "UTC"
    if version > 2:
        sent = (part for _, part in mail.account_parts(partner, _PRODUCTS_TAG))
        products = next(part for part in sent if _digest("products/1", part).endswith(salt[-_PRODUCTS_SALT_BYTES:]))
        pins |= {(side, product): pin for product, side, pin in products[2]}
    noticed_ms, parties = dict[_Tariff, int](), sorted((own, partner))
    for letter in mail.letters[partner]:
        if (notice := letter.contents.rates) and notice[0] in _NOTICE_TAGS and notice[1] == offer.number:
            product = notice[-1] if notice[0] == _NOTICE_TAGS[1] else ""
            noticed_ms.setdefault((parties.index(letter.sender), product), max(letter.time_ms, notice[3]))
    return AgreedTerms(
        start_ms=midnight_ms(offer.first_day, zone),
        rounding=Rounding(places, is_up=rounding == "up"),
        currencies=currencies,
        decks={tariff: Deck(mail, partner, pin[0]) for tariff, pin in pins.items()},
        noticed_ms=noticed_ms,
    )

"""Reads the steps that the journal of an own account has in the form of messages.

They are the messages that two carriers would have exchanged: terms as an offer without key and signature, and a
closing as a statement followed by its digest. The log of the books has the hashes of these files, so they are converted
whenever they are read, and never rewritten. Terms and corrections keep their IDs.

Source: docs/adr/0064.
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec
from msgspec import Raw, msgpack

from ledger.codec import encode
from ledgerd.carrier.billing.formats.account_parts import (
    BillingTerms,
    Correction,
    IsoStatementDetails,
    StatementDetails,
)
from ledgerd.carrier.billing.formats.price_lists import ConditionalPriceRow, PriceConditions, PriceListDigest, PriceRow
from ledgerd.carrier.billing.formats.statement import StatementWithSecret, statement_digest
from ledgerd.carrier.billing.journal.own_steps import Closing, OwnTerms, RecordedCorrection, TermsVersion
from ledgerd.rating.decks.increments import CallRounding

_NULL: Final = Raw(b"\xc0")


class _Array(msgspec.Struct, array_like=True, frozen=True):
    """An array whose further elements are ignored."""


class _Offer(_Array, frozen=True):
    number: int
    first_day: int
    terms_digest: bytes


class _OfferedTerms(_Array, frozen=True):
    version: int
    salt: bytes
    currency: str
    decks: list[PriceListDigest | None]
    talk_tolerance_ms: int
    clock_tolerance_ms: int
    call_places: int


class _Offered(_Array, frozen=True):
    offer: _Offer
    consent: Raw
    terms: _OfferedTerms


class _SignedStep(_Array, frozen=True, tag=6):
    statement_digest: bytes
    step: str
    actor: str
    time_ms: int
    overrides: list[str]


class _OfferStep(_Array, frozen=True, tag=7):
    terms_digest: bytes
    step: str
    words: str
    actor: str
    time_ms: int


class _DeckPart(_Array, frozen=True):
    digest: bytes
    first: int
    rows: list[PriceRow]


class _ConditionalDeckPart(_Array, frozen=True):
    digest: bytes
    first: int
    conditions: PriceConditions
    rows: list[ConditionalPriceRow]


class _Message(_Array, frozen=True):
    """Exactly one field is not null. The parts of a deck are large, and are decoded only when they are needed."""

    offered: _Offered | None
    prices: Raw
    stated: StatementWithSecret | None
    calls: None
    claim: None
    said: None
    award: None
    forgotten: None
    conditional: Raw
    account: BillingTerms | Correction | StatementDetails | IsoStatementDetails | _SignedStep | _OfferStep | None


_decode: Final = msgpack.Decoder(_Message).decode


class EarlierTerms(NamedTuple):
    """Terms that were stored as an offer."""

    version: TermsVersion
    decks: list[PriceListDigest | None]
    """In an account without a schedule, the deck by which each party charges, in the order of their names."""
    actor: str
    time_ms: int


def without_decks(messages: Sequence[bytes]) -> list[bytes]:
    """Return the messages of a step that are not part of a rate deck."""
    decoded = zip(messages, map(_decode, messages), strict=True)
    return [encoded for encoded, message in decoded if message.prices == message.conditional == _NULL]


def read_terms(messages: Sequence[bytes]) -> Iterator[EarlierTerms]:
    """Yield the terms in the messages of a step. Each offer is between its billing terms and its proposal."""
    decoded = list(map(_decode, messages))
    for position, message in enumerate(decoded):
        if message.offered is None:
            continue
        offer = message.offered.offer
        offered = message.offered.terms
        billing = decoded[position - 1].account
        proposal = decoded[position + 1].account
        assert isinstance(billing, BillingTerms)
        assert isinstance(proposal, _OfferStep)
        terms = OwnTerms(
            first_day=offer.first_day,
            cycle=billing.cycle,
            zone=billing.zone,
            currencies=billing.currencies,
            rounding=CallRounding(offered.call_places, is_up=billing.rounding == "up"),
        )
        version = TermsVersion(offer.terms_digest, offer.number, terms)
        yield EarlierTerms(version, offered.decks, proposal.actor, proposal.time_ms)


def read_corrections(step_number: int, messages: Sequence[bytes]) -> list[RecordedCorrection]:
    """Return the corrections in the messages of a step."""
    return [
        RecordedCorrection(sha256(encode([step_number, index, message])).digest(), correction)
        for index, message in enumerate(messages)
        if isinstance(correction := _decode(message).account, Correction)
    ]


def read_actor(messages: Sequence[bytes]) -> str:
    """Return who took a step; empty if its messages do not say."""
    parts = (_decode(message).account for message in messages)
    return next((part.actor for part in parts if isinstance(part, Correction | _OfferStep | _SignedStep)), "")


def has_statement(messages: Sequence[bytes]) -> bool:
    """Return whether a step has a statement. Only a later step can have closed its period."""
    return any(_decode(message).stated for message in messages)


def find_closing(digest: bytes, steps: Iterable[tuple[int, Sequence[bytes]]]) -> tuple[int, Closing] | None:
    """Return the height and the contents of the step with a statement; None if there is none.

    steps: the height and the messages of each step. A statement is between its details and its signature.
    """
    for height, messages in steps:
        decoded = list(map(_decode, messages))
        for position, message in enumerate(decoded):
            if message.stated is None or statement_digest(message.stated.statement) != digest:
                continue
            details = decoded[position - 1].account
            signed = decoded[position + 1].account
            assert isinstance(details, StatementDetails)
            assert isinstance(signed, _SignedStep)
            return height, Closing(
                digest=digest,
                statement=message.stated.statement,
                secret=message.stated.secret,
                details=details,
                actor=signed.actor,
                time_ms=signed.time_ms,
                overrides=signed.overrides,
            )
    return None


def read_deck(messages: Sequence[bytes], digest: bytes) -> tuple[list[PriceRow], PriceConditions | None]:
    """Return the rows and conditions of a deck that a step contains."""
    parts = dict[int, _DeckPart | _ConditionalDeckPart]()
    for message in map(_decode, messages):
        part = msgpack.decode(message.prices, type=_DeckPart | None) or msgpack.decode(
            message.conditional, type=_ConditionalDeckPart | None
        )
        if part is not None and part.digest == digest:
            parts[part.first] = part
    rows: list[PriceRow] = [row for each in parts.values() for row in each.rows]
    first_part = parts[0]
    return rows, first_part.conditions if isinstance(first_part, _ConditionalDeckPart) else None

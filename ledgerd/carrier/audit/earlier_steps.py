"""Reads the steps that are stored as the messages that two carriers would exchange.

Source: docs/spec/protocol.md, "Letters".
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ledger.codec import encode
from ledgerd.carrier.audit.steps import (
    CORRECTION_TAG,
    STATEMENT_DIGEST_TAG,
    Array,
    Closing,
    Correction,
    Details,
    RecordedCorrection,
    Statement,
    Step,
    Terms,
    TermsVersion,
)

_NULL: Final = msgspec.Raw(b"\xc0")


class _Offer(Array, frozen=True):
    number: int
    first_day: int
    terms_digest: bytes


class _Offered(Array, frozen=True):
    offer: _Offer


class _BillingTerms(Array, frozen=True):
    tag: int
    salt: bytes
    cycle: str
    zone: str
    currencies: tuple[str, str]


class _SignedStep(Array, frozen=True):
    tag: int
    subject: bytes
    step: str
    actor: str
    time_ms: int
    overrides: list[str]


class _Message(Array, frozen=True):
    offered: _Offered | None
    prices: msgspec.Raw
    stated: tuple[msgspec.Raw, bytes] | None
    calls: None
    claim: None
    said: None
    award: None
    forgotten: None
    conditional: msgspec.Raw
    account: list[Any] | None


def convert_steps(steps: Sequence[Step]) -> list[Step]:
    """Return steps with the fields that they have now. Raises ValueError, LookupError.

    One step has the statement, and a later one closes its period. It is given to the first.
    """
    closed = {step.closed[3] for step in steps if step.closed}
    converted = [_convert(number, step, closed) if step.messages else step for number, step in enumerate(steps, 1)]
    if closed:
        raise ValueError("a step closes a period whose statement is missing")
    return converted


def _convert(number: int, step: Step, closed: set[bytes]) -> Step:
    decoded = ((data, msgspec.msgpack.decode(data, type=_Message)) for data in step.messages)
    messages = [(data, message) for data, message in decoded if message.prices == message.conditional == _NULL]
    parts = [message.account for _, message in messages]
    terms = []
    corrections = []
    closing = None
    for index, (data, message) in enumerate(messages):
        if message.offered is not None:
            offer = message.offered.offer
            billing = msgspec.convert(parts[index - 1], _BillingTerms)
            version = Terms(offer.first_day, billing.zone, billing.currencies)
            terms.append(TermsVersion(offer.terms_digest, offer.number, version))
        elif message.account and message.account[0] == CORRECTION_TAG:
            correction_id = sha256(encode([number, index, data])).digest()
            corrections.append(RecordedCorrection(correction_id, msgspec.convert(message.account, Correction)))
        elif message.stated and (digest := sha256(STATEMENT_DIGEST_TAG + bytes(message.stated[0])).digest()) in closed:
            closed.remove(digest)
            statement = msgspec.msgpack.decode(message.stated[0], type=Statement)
            details = msgspec.convert(parts[index - 1], Details)
            signed = msgspec.convert(parts[index + 1], _SignedStep)
            closing = Closing(digest, statement, details, signed.actor, signed.overrides)
    return replace(step, terms=terms, corrections=corrections, closing=closing)

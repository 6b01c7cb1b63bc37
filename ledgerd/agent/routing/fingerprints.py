"""Reduces a CDR to its times and a few bytes of keyed hashes, which are too short to identify a number. No I/O.

Source: docs/operate/service.md, "Repeated CDRs".
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

import msgspec

from ledger.batch_crypto import hmac_each
from ledgerd.agent.routing.trunks import Trunk
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.number_formats import dial_string

SETUP_TOLERANCE_MS: Final = 2_000
DURATION_TOLERANCE_MS: Final = 500
"""By how much two proxies may disagree about a call."""
UNANSWERED: Final = -1
IDENTITY_BITS: Final = 16
"""Enough among the CDRs with one Call-ID. The higher bits of that column have the parties of an answered call."""

_SLOT_BITS: Final = 16
_HASH_BITS: Final = 31
TRUNKS_MASK: Final = (1 << 23) - 1
IDENTITY_MASK: Final = (1 << IDENTITY_BITS) - 1


class Fingerprint(msgspec.Struct, frozen=True, gc=False):
    """What is remembered of a CDR."""

    key: int
    """The setup time in slots of about a minute, followed by a hash of the Call-ID."""
    offset_ms: int
    """The setup time within its slot."""
    talk_ms: int
    """UNANSWERED if the call was not answered."""
    identity: int
    """A hash of what decides the record key."""
    outcome: int
    """A 16-bit hash of the numbers and the final response."""
    content: int
    """A hash of the CDR."""
    trunks: int
    """A hash of its addresses and trunk fields."""

    @property
    def setup_ms(self) -> int:
        """The setup time."""
        return (self.key >> _HASH_BITS << _SLOT_BITS) + self.offset_ms

    def keys_of_copies(self) -> tuple[int, ...]:
        """Return the keys that a copy of the call may have."""
        if self.offset_ms < SETUP_TOLERANCE_MS:
            return self.key, self.key - (1 << _HASH_BITS)
        if self.offset_ms >= (1 << _SLOT_BITS) - SETUP_TOLERANCE_MS:
            return self.key, self.key + (1 << _HASH_BITS)
        return (self.key,)

    def resembles(self, other: Fingerprint) -> bool:
        """Return whether two CDRs with one Call-ID have the same numbers and outcome, and nearly the same times."""
        if self.outcome != other.outcome or abs(self.setup_ms - other.setup_ms) > SETUP_TOLERANCE_MS:
            return False
        if UNANSWERED in (self.talk_ms, other.talk_ms):
            # Attempts can follow each other within milliseconds.
            return (self.talk_ms, self.identity) == (other.talk_ms, other.identity)
        return abs(self.talk_ms - other.talk_ms) <= DURATION_TOLERANCE_MS


def make_fingerprints(key: bytes, calls: Sequence[SourceCall], trunks: Sequence[Sequence[Trunk]]) -> list[Fingerprint]:
    """Return the fingerprint of each call, given the result of ``trunks_of_call`` for each."""
    call_ids = _hashes(key, [call.call_id for call in calls], "I")
    identities = _hashes(key, [f"{call.call_id} {call.from_tag} {call.invite_cseq} {call.leg}" for call in calls], "i")
    outcomes = _hashes(key, [_outcome_of(call) for call in calls], "h")
    contents = _hashes(key, [call.raw.replace(" ", "") for call in calls], "i")
    ends = _hashes(
        key,
        [call.call_id.join(["", *[trunk.value for trunk in own]]) for call, own in zip(calls, trunks, strict=True)],
        "i",
    )
    return [
        Fingerprint(
            key=(call.setup_ms >> _SLOT_BITS << _HASH_BITS) + (call_id >> 1),
            offset_ms=call.setup_ms % (1 << _SLOT_BITS),
            talk_ms=max(call.end_ms - call.answer_ms, 0) if call.answer_ms else UNANSWERED,
            identity=identity & IDENTITY_MASK,
            outcome=outcome,
            content=content,
            trunks=end & TRUNKS_MASK,
        )
        for call, call_id, identity, outcome, content, end in zip(
            calls, call_ids, identities, outcomes, contents, ends, strict=True
        )
    ]


def _hashes(key: bytes, texts: list[str], integer_format: str) -> tuple[int, ...]:
    encoded = [text.encode("utf-8", "surrogatepass") for text in texts]
    hashes = hmac_each(key, b"", encoded, struct.calcsize(f"<{integer_format}"))
    return struct.unpack(f"<{len(texts)}{integer_format}", b"".join(hashes))


def first_key_at(time_ms: int) -> int:
    """Return the lowest key of the slot that contains a time."""
    return time_ms >> _SLOT_BITS << _HASH_BITS


def _outcome_of(call: SourceCall) -> str:
    if not call.answer_ms:
        return f"{call.call_id} {call.sip_code}"
    # Without a called number, nothing shows that another dialogue is the same call.
    callee = dial_string(call.callee) or call.callee or f"{call.from_tag} {call.invite_cseq}"
    return f"{call.call_id} {call.sip_code} {dial_string(call.caller)} {callee} {dial_string(call.request_uri)}"

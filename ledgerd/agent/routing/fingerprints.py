"""Computes the fingerprints of CDRs. No I/O.

Fingerprints are stored for 400 days, so what goes into a hash must not change.

Source: docs/operate/duplicates.md.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple
from zlib import crc32

from ledger.batch_crypto import hmac_each
from ledger.util.time_units import MINUTE_MS
from ledgerd.agent.routing.trunks import Trunk
from ledgerd.cdr.identity.export_ids import export_number, without_export_id
from ledgerd.cdr.identity.fingerprint import (
    KEY_SLOT_BITS,
    NUMBER_SLOT_BITS,
    PLATFORM,
    PLATFORM_TAGS,
    PRESETS,
    UNANSWERED,
    UNNAMED_EXPORT,
    CallIdForm,
    Fingerprint,
    first_key_at,
)
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.platforms.mapping.export_rows import EXPORT_PLATFORM
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.ported_numbers import find_lrn
from ledgerd.cdr.trunks.number_formats import dial_string

IDENTITY_BITS: Final = 16
"""Enough among the CDRs with one Call-ID."""
TRUNKS_BITS: Final = 15
"""Compared only among the CDRs with one Call-ID, and only after a trunk has changed."""
CALLED_BITS: Final = 24
CALLER_BITS: Final = 14
RING_BITS: Final = 8
_UUID_CHARACTERS: Final = 36


class FingerprintKeys(NamedTuple):
    """The keys of a carrier's fingerprints."""

    cdrs: bytes
    numbers: bytes


class Numbers(NamedTuple):
    """The hashes of a call's numbers, as in ``Fingerprint``."""

    called: int
    caller: int


def make_fingerprints(
    keys: FingerprintKeys, calls: Sequence[SourceCall], trunks: Sequence[Sequence[Trunk]]
) -> list[Fingerprint]:
    """Return the fingerprint of each call, given the result of ``trunks_of_call`` for each."""
    key = keys.cdrs
    call_ids = _hashes(key, [call.call_id for call in calls], "I")
    identities = _hashes(key, [f"{call.call_id} {call.from_tag} {call.invite_cseq} {call.leg}" for call in calls], "i")
    outcomes = _hashes(key, [_outcome_of(call) for call in calls], "h")
    contents = _hashes(key, [without_export_id(call.raw).replace(" ", "") for call in calls], "i")
    ends = _hashes(
        key,
        [call.call_id.join(["", *[trunk.value for trunk in own]]) for call, own in zip(calls, trunks, strict=True)],
        "i",
    )
    numbers = hash_numbers(keys, [(call, call.setup_ms >> NUMBER_SLOT_BITS) for call in calls])
    return [
        Fingerprint(
            key=first_key_at(call.setup_ms) + (call_id >> 1),
            offset_ms=call.setup_ms % (1 << KEY_SLOT_BITS),
            talk_ms=max(call.end_ms - call.answer_ms, 0) if call.answer_ms else UNANSWERED,
            identity=identity % (1 << IDENTITY_BITS),
            outcome=outcome,
            content=content,
            trunks=end % (1 << TRUNKS_BITS),
            called=called,
            caller=caller,
            ring_s=min(max((call.answer_ms or call.end_ms) - call.setup_ms + 500, 0) // 1000, (1 << RING_BITS) - 1),
            source=_source_of(call) if "@" in call.platform else PLATFORM,
            call_id_form=_form_of(call.call_id),
            is_attempt=call.is_attempt,
            has_whole_minutes=call.time_step_ms >= MINUTE_MS,
            is_ported=bool(call.answer_ms and find_lrn(call, dial_string(call.callee))),
            platform=_tag_of(call.platform),
        )
        for call, call_id, identity, outcome, content, end, (called, caller) in zip(
            calls, call_ids, identities, outcomes, contents, ends, numbers, strict=True
        )
    ]


def hash_numbers(keys: FingerprintKeys, calls: Sequence[tuple[SourceCall, int]]) -> list[Numbers]:
    """Return the hashes that the numbers of each call have in a slot of time."""
    digits = [
        (slot, _last_digits(call.callee) or _last_digits(call.request_uri), _last_digits(call.caller))
        for call, slot in calls
    ]
    hashes = _hashes(keys.numbers, [f"{slot} {number}" for slot, *numbers in digits for number in numbers], "I")
    return [
        Numbers(called_hash % (1 << CALLED_BITS) or 1, (caller_hash % (1 << CALLER_BITS) or 1) if caller else 0)
        if called
        else Numbers(0, 0)
        for (_, called, caller), called_hash, caller_hash in zip(digits, hashes[::2], hashes[1::2], strict=True)
    ]


def hash_called_number(keys: FingerprintKeys, call: SourceCall, slots: Sequence[int]) -> list[int]:
    """Return the hash that a call's called number has in each of many slots; none if it has no such number."""
    digits = _last_digits(call.callee) or _last_digits(call.request_uri)
    hashes = _hashes(keys.numbers, [f"{slot} {digits}" for slot in slots], "I") if digits else ()
    return [value % (1 << CALLED_BITS) or 1 for value in hashes]


def _hashes(key: bytes, texts: list[str], integer_format: str) -> tuple[int, ...]:
    encoded = [text.encode("utf-8", "surrogatepass") for text in texts]
    hashes = hmac_each(key, b"", encoded, struct.calcsize(f"<{integer_format}"))
    return struct.unpack(f"<{len(texts)}{integer_format}", b"".join(hashes))


def _outcome_of(call: SourceCall) -> str:
    if not call.answer_ms:
        return f"{call.call_id} {call.sip_code}"
    # Without a called number, nothing shows that another dialogue is the same call.
    callee = dial_string(call.callee) or call.callee or f"{call.from_tag} {call.invite_cseq}"
    return f"{call.call_id} {call.sip_code} {dial_string(call.caller)} {callee} {dial_string(call.request_uri)}"


def _last_digits(party: str) -> str:
    """Return the digits of a number that no prefix or format changes; empty if it is too short."""
    digits = dial_string(party)
    return digits[-DIGITS_MIN:] if len(digits) >= DIGITS_MIN else ""


def _source_of(call: SourceCall) -> int:
    """Return the source of a row that a preset has read, whose platform is ``PRESET@TIMEZONE``."""
    if call.platform == EXPORT_PLATFORM:
        return export_number(call.raw) or UNNAMED_EXPORT
    return PRESETS[crc32(call.platform.partition("@")[0].encode()) % len(PRESETS)]


@lru_cache(maxsize=256)
def _tag_of(platform: str) -> int:
    return 0 if "@" in platform else PLATFORM_TAGS[crc32(platform.encode()) % len(PLATFORM_TAGS)]


def _form_of(call_id: str) -> CallIdForm:
    if "@" in call_id:
        return CallIdForm.WITH_HOST
    if call_id.startswith("row-"):
        return CallIdForm.ABSENT
    return CallIdForm.UUID if len(call_id) == _UUID_CHARACTERS and call_id.count("-") == 4 else CallIdForm.OTHER

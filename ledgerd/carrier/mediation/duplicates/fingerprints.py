"""Computes the fingerprints of CDRs. No I/O.

Fingerprints are stored for 400 days, so what goes into a hash must not change.

Source: docs/operate/duplicates.md.
"""

import struct
from collections.abc import Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Final, NamedTuple
from zlib import crc32

from ledger.batch_crypto import hmac_each
from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.mediation.routed_calls.fingerprint import (
    BYTE_VALUES,
    KEY_SLOT_BITS,
    NUMBER_SLOT_BITS,
    PLATFORM,
    PLATFORM_TAGS,
    PRESETS,
    UNANSWERED,
    UNKNOWN_SOURCE,
    UNNAMED_EXPORT,
    CallIdForm,
    Fingerprint,
    first_key_at,
)
from ledgerd.cdr.channels.kept_names import without_kept_channels
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.platforms.mapping.export_rows import EXPORT_PLATFORM
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.ported_numbers import find_lrn
from ledgerd.cdr.rows.export_ids import export_number, without_export_id
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.number_formats import dial_string

IDENTITY_BITS: Final = 16
"""Among the CDRs with one Call-ID. A collision would bill an answered call twice, so it has three further bytes."""
TRUNKS_BITS: Final = 15
"""Compared only among the CDRs with one Call-ID, and only after a trunk has changed."""
CALLED_BITS: Final = 24
CALLER_BITS: Final = 14
RING_BITS: Final = 8
LAST_IDENTITY_BITS: Final = 16
LRN_BITS: Final = 16
_UUID_CHARACTERS: Final = 36
_KEY_SLOT_MS: Final = 1 << KEY_SLOT_BITS
_IDENTITIES: Final = 1 << IDENTITY_BITS
_LAST_IDENTITY_SHIFT: Final = IDENTITY_BITS + 8
_LAST_IDENTITIES: Final = 1 << LAST_IDENTITY_BITS
_TRUNKS: Final = 1 << TRUNKS_BITS
_CALLED_NUMBERS: Final = 1 << CALLED_BITS
_CALLERS: Final = 1 << CALLER_BITS
_RING_S_MAX: Final = (1 << RING_BITS) - 1
_WITH_HOST: Final = CallIdForm.WITH_HOST
_value_of: Final = attrgetter("value")


class FingerprintKeys(NamedTuple):
    """The keys of a carrier's fingerprints."""

    cdrs: bytes
    numbers: bytes


Digits = tuple[str, str]
"""The last digits of a called number and a caller, which no prefix or format changes; empty if there are too few."""
Numbers = tuple[int, int]
"""Their hashes, as in ``Fingerprint``."""


def make_fingerprints(
    keys: FingerprintKeys, calls: Sequence[SourceCall], trunks: Sequence[Sequence[Trunk]]
) -> list[Fingerprint]:
    """Return the fingerprint of each call, given the result of ``trunks_of_call`` for each."""
    key = keys.cdrs
    dialled = [(dial_string(call.caller), dial_string(call.callee), dial_string(call.request_uri)) for call in calls]
    call_ids = _hashes(key, [call.call_id for call in calls], "I")
    identities = _hashes(key, [f"{call.call_id} {call.from_tag} {call.invite_cseq} {call.leg}" for call in calls], "q")
    outcomes = _hashes(key, list(map(_outcome_of, calls, dialled, strict=True)), "h")
    contents = _hashes(
        key, [without_kept_channels(without_export_id(call.raw)).replace(" ", "") for call in calls], "i"
    )
    ends = _hashes(
        key, [call.call_id.join(["", *map(_value_of, own)]) for call, own in zip(calls, trunks, strict=True)], "i"
    )
    numbers = hash_numbers(
        keys, [(_digits_in(*own), call.setup_ms >> NUMBER_SLOT_BITS) for call, own in zip(calls, dialled, strict=True)]
    )
    lrns = [
        find_lrn(call, callee) if call.answer_ms else None for call, (_, callee, _) in zip(calls, dialled, strict=True)
    ]
    return [
        Fingerprint(
            key=first_key_at(call.setup_ms) + (call_id >> 1),
            offset_ms=call.setup_ms % _KEY_SLOT_MS,
            talk_ms=max(call.end_ms - call.answer_ms, 0) if call.answer_ms else UNANSWERED,
            identity=identity % _IDENTITIES,
            outcome=outcome,
            content=content,
            trunks=end % _TRUNKS,
            called=called,
            caller=caller,
            ring_s=min(max((call.answer_ms or call.end_ms) - call.setup_ms + 500, 0) // 1000, _RING_S_MAX),
            source=_source_of(call) if "@" in call.platform else PLATFORM,
            call_id_form=_WITH_HOST if "@" in call.call_id else _form_of(call.call_id),
            is_attempt=call.is_attempt,
            has_whole_minutes=call.time_step_ms >= MINUTE_MS,
            is_ported=bool(lrn),
            platform=_tag_of(call.platform),
            more_identity=((identity >> IDENTITY_BITS) % BYTE_VALUES or 1) if call.answer_ms else 0,
            last_identity=((identity >> _LAST_IDENTITY_SHIFT) % _LAST_IDENTITIES or 1) if call.answer_ms else 0,
            lrn=_hash_lrn(keys, lrn, call.setup_ms >> NUMBER_SLOT_BITS) if lrn else 0,
        )
        for call, lrn, call_id, identity, outcome, content, end, (called, caller) in zip(
            calls, lrns, call_ids, identities, outcomes, contents, ends, numbers, strict=True
        )
    ]


def hash_call_ids(keys: FingerprintKeys, call_ids: list[str]) -> list[int]:
    """Return ``Fingerprint.call_id`` for each Call-ID."""
    return [value >> 1 for value in _hashes(keys.cdrs, call_ids, "I")]


def digits_of(call: SourceCall) -> Digits:
    """Return what is hashed of a call's numbers."""
    return _digits_in(dial_string(call.caller), dial_string(call.callee), dial_string(call.request_uri))


def hash_numbers(keys: FingerprintKeys, places: Sequence[tuple[Digits, int]]) -> list[Numbers]:
    """Return the hashes that the numbers of each call have in a slot of time."""
    hashes = _hashes(keys.numbers, [f"{slot} {number}" for digits, slot in places for number in digits], "I")
    return [
        (called_hash % _CALLED_NUMBERS or 1, (caller_hash % _CALLERS or 1) if caller else 0) if called else (0, 0)
        for ((called, caller), _), called_hash, caller_hash in zip(places, hashes[::2], hashes[1::2], strict=True)
    ]


def hash_lrn_of(keys: FingerprintKeys, call: SourceCall, slot: int) -> int:
    """Return the hash that a call's LRN has in a slot of time; 0 if it has none."""
    lrn = find_lrn(call, dial_string(call.callee))
    return _hash_lrn(keys, lrn, slot) if lrn else 0


def writers_named(name: str) -> tuple[int, int]:
    """Return the ``Fingerprint.writer`` of a platform with a name, and that of a preset."""
    return UNKNOWN_SOURCE - _tag_of(name), _preset_of(name)


def _hash_lrn(keys: FingerprintKeys, lrn: str, slot: int) -> int:
    (value,) = _hashes(keys.numbers, [f"{slot} {lrn}"], "I")
    return value % (1 << LRN_BITS) or 1


def _hashes(key: bytes, texts: list[str], integer_format: str) -> tuple[int, ...]:
    encoded = [text.encode("utf-8", "surrogatepass") for text in texts]
    hashes = hmac_each(key, b"", encoded, struct.calcsize(f"<{integer_format}"))
    return struct.unpack(f"<{len(texts)}{integer_format}", b"".join(hashes))


def _outcome_of(call: SourceCall, dialled: tuple[str, str, str]) -> str:
    if not call.answer_ms:
        return f"{call.call_id} {call.sip_code}"
    caller, callee, request_uri = dialled
    # Without a called number, nothing shows that another dialogue is the same call.
    callee = callee or call.callee or f"{call.from_tag} {call.invite_cseq}"
    return f"{call.call_id} {call.sip_code} {caller} {callee} {request_uri}"


def _digits_in(caller: str, callee: str, request_uri: str) -> Digits:
    called = callee if len(callee) >= DIGITS_MIN else request_uri
    return (
        called[-DIGITS_MIN:] if len(called) >= DIGITS_MIN else "",
        caller[-DIGITS_MIN:] if len(caller) >= DIGITS_MIN else "",
    )


def _source_of(call: SourceCall) -> int:
    """Return the source of a row that a preset has read, whose platform is ``PRESET@TIMEZONE``."""
    if call.platform == EXPORT_PLATFORM:
        return export_number(call.raw) or UNNAMED_EXPORT
    return _preset_of(call.platform.partition("@")[0])


def _preset_of(name: str) -> int:
    return PRESETS[crc32(name.encode()) % len(PRESETS)]


@lru_cache(maxsize=256)
def _tag_of(platform: str) -> int:
    return 0 if "@" in platform else PLATFORM_TAGS[crc32(platform.encode()) % len(PLATFORM_TAGS)]


def _form_of(call_id: str) -> CallIdForm:
    """Return the form of a Call-ID without a host."""
    if call_id.startswith("row-"):
        return CallIdForm.ABSENT
    return CallIdForm.UUID if len(call_id) == _UUID_CHARACTERS and call_id.count("-") == 4 else CallIdForm.OTHER

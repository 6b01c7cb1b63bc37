"""A CDR that the router has seen, with what became of its sides, and the row in which it is stored.

Source: docs/operate/duplicates.md.
"""

import sqlite3
import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ledgerd.carrier.mediation.duplicates.fingerprints import (
    CALLER_BITS,
    IDENTITY_BITS,
    LAST_IDENTITY_BITS,
    RING_BITS,
    TRUNKS_BITS,
)
from ledgerd.carrier.mediation.routed_calls.fingerprint import (
    BYTE_VALUES,
    KEY_SLOT_BITS,
    PLATFORM,
    UNKNOWN_SOURCE,
    UNNAMED_EXPORT,
    CallIdForm,
    Fingerprint,
)
from ledgerd.carrier.mediation.routed_calls.table import Delivery
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING

# From the lowest bit, the column ``identity`` has that hash, a flag for an export, and these three.
RING_SHIFT: Final = IDENTITY_BITS + 1
CALLER_SHIFT: Final = RING_SHIFT + RING_BITS
CALLED_SHIFT: Final = CALLER_SHIFT + CALLER_BITS
# Above the offset, the column ``offset_ms`` has the form of the Call-ID in two bits, and these flags.
_FORMS: Final = tuple(CallIdForm)
_ATTEMPT_FLAG: Final = 4
_MINUTES_FLAG: Final = 8
_PORTED_FLAG: Final = 16
_KNOWN_SOURCE_FLAG: Final = 32
"""Without it, only the row of an answered call shows its kind of source."""
_PLATFORM_SHIFT: Final = 6
"""Above the flags is the number of the platform in this vault. That of the first one needs no further byte."""
PLATFORM_NUMBER_SHIFT: Final = KEY_SLOT_BITS + _PLATFORM_SHIFT
_SPLIT_OUTCOME_FLAG: Final = 1 << IDENTITY_BITS
"""With _KNOWN_SOURCE_FLAG, replaces the flag for an export: the upper byte of ``outcome`` is ``more_identity``."""
_LRN_SHIFT: Final = TRUNKS_BITS + LAST_IDENTITY_BITS
"""From the lowest bit, the column ``trunks`` has that hash, ``last_identity``, and with _PORTED_FLAG ``lrn``."""
SOURCE_BYTES: Final = 6
"""The column ``origin`` has the source, and then the originals. It is null for a platform's CDR that is no copy."""
_ORIGINAL: Final = struct.Struct("<?qi")
"""Whether the side is the customer's, and the name of the CDR that it was first delivered from."""

Columns = tuple[int, int, int, int, int, int, int, bytes | None]
CdrName = tuple[int, int]
"""The columns ``key`` and ``content`` of a CDR's rows."""
SideName = tuple[int, CdrName]
"""0 for the customer's side of a call or 1 for the supplier's, and the CDR from which it was first delivered."""


class End(NamedTuple):
    """The side at which a partner had a call."""

    direction: str
    trunk: int
    """A short hash of the conditions of its trunk, which stay the same if it moves to another partner."""


class Passage(NamedTuple):
    """A delivery, with the end of each of its routes, unless it was stored bare."""

    delivery: Delivery
    ends: tuple[End, ...] = ()


class Sighting(msgspec.Struct, eq=False, gc=False):
    """A CDR that was delivered, or recognised as the copy of another."""

    cdr: Fingerprint
    passages: list[Passage] = []
    originals: dict[str, CdrName] = {}
    """By direction, the earlier CDR that has each side which this one repeats."""
    name: CdrName = (0, 0)
    """Set from ``cdr``."""

    def __post_init__(self) -> None:
        self.name = name_of(self.cdr)


def name_of(cdr: Fingerprint) -> CdrName:
    """Return what identifies a CDR. A row that is in two files has two names."""
    return cdr.key, cdr.content ^ _file_hash(cdr.source) if cdr.source else cdr.content


def _file_hash(source: int) -> int:
    return source & 0x7FFF_FFFF if source > UNNAMED_EXPORT else 0


def pack_source(source: int) -> bytes:
    """Return the beginning of the column ``origin``."""
    return source.to_bytes(SOURCE_BYTES, signed=True)


def read_platforms(db: sqlite3.Connection) -> list[int]:
    """Return the tags of the platforms by their numbers, which begin with 1."""
    return [0, *(tag for (tag,) in db.execute("SELECT tag FROM platform ORDER BY number"))]


def pack_sighting(sighting: Sighting, platforms: Sequence[int], *, has_long_identity: bool) -> Columns:
    """Return the columns of ``delivered_call`` that do not describe a delivery.

    platforms: the tags by number. has_long_identity: spend two bytes on ``Fingerprint.last_identity``.
    """
    cdr = sighting.cdr
    origin = None
    identity = (cdr.called << CALLED_SHIFT) | (cdr.caller << CALLER_SHIFT) | (cdr.ring_s << RING_SHIFT) | cdr.identity
    flags = _KNOWN_SOURCE_FLAG | cdr.call_id_form | cdr.is_attempt * _ATTEMPT_FLAG
    flags |= cdr.has_whole_minutes * _MINUTES_FLAG | cdr.is_ported * _PORTED_FLAG
    flags |= platforms.index(cdr.platform) << _PLATFORM_SHIFT
    if cdr.source != PLATFORM or sighting.originals:
        originals = [_ORIGINAL.pack(direction == INCOMING, *name) for direction, name in sighting.originals.items()]
        origin = b"".join([pack_source(cdr.source), *originals])
    offset = (flags << KEY_SLOT_BITS) | cdr.offset_ms
    outcome = cdr.outcome
    if cdr.more_identity:
        identity |= _SPLIT_OUTCOME_FLAG
        outcome = (cdr.more_identity - BYTE_VALUES // 2) * BYTE_VALUES + outcome % BYTE_VALUES
    trunks = (cdr.last_identity << TRUNKS_BITS) | cdr.trunks if has_long_identity else cdr.trunks
    trunks |= cdr.lrn << _LRN_SHIFT
    return cdr.key, offset, cdr.talk_ms, identity, outcome, sighting.name[1], trunks, origin


def unpack_sighting(columns: Columns, platforms: Sequence[int]) -> Sighting:
    """Reverse ``pack_sighting``. A row without _KNOWN_SOURCE_FLAG has numbers only if it was answered."""
    key, offset, talk_ms, identity, outcome, content, trunks, origin = columns
    flags, offset_ms = divmod(offset, 1 << KEY_SLOT_BITS)
    parties = identity if identity >> CALLED_SHIFT > 0 else 0
    if origin or flags & _KNOWN_SOURCE_FLAG:
        source = int.from_bytes(origin[:SOURCE_BYTES], signed=True) if origin else PLATFORM
    else:
        is_export = (parties >> IDENTITY_BITS) & 1
        source = UNKNOWN_SOURCE if not parties else UNNAMED_EXPORT if is_export else PLATFORM
    is_outcome_split = flags & _KNOWN_SOURCE_FLAG and identity & _SPLIT_OUTCOME_FLAG
    cdr = Fingerprint(
        key=key,
        offset_ms=offset_ms,
        talk_ms=talk_ms,
        identity=identity % (1 << IDENTITY_BITS),
        outcome=outcome,
        content=content ^ _file_hash(source),
        trunks=trunks % (1 << TRUNKS_BITS),
        called=parties >> CALLED_SHIFT,
        caller=(parties >> CALLER_SHIFT) % (1 << CALLER_BITS),
        ring_s=(parties >> RING_SHIFT) % (1 << RING_BITS),
        source=source,
        call_id_form=_FORMS[flags % len(_FORMS)],
        is_attempt=bool(flags & _ATTEMPT_FLAG),
        has_whole_minutes=bool(flags & _MINUTES_FLAG),
        is_ported=bool(flags & _PORTED_FLAG),
        platform=platforms[flags >> _PLATFORM_SHIFT],
        more_identity=outcome // BYTE_VALUES + BYTE_VALUES // 2 if is_outcome_split else 0,
        last_identity=(trunks >> TRUNKS_BITS) % (1 << LAST_IDENTITY_BITS) if is_outcome_split else 0,
        lrn=trunks >> _LRN_SHIFT if flags & _PORTED_FLAG else 0,
    )
    sides = _ORIGINAL.iter_unpack(origin[SOURCE_BYTES:]) if origin else ()
    originals = {INCOMING if is_incoming else OUTGOING: (key, content) for is_incoming, key, content in sides}
    return Sighting(cdr, originals=originals)


@lru_cache(maxsize=4_096)
def encode_passage(passage: Passage) -> str:
    """Return a passage as it is stored: without the names of its trunks, which may name a person."""
    routes = tuple(replace(route, trunk="") for route in passage.delivery.routes)
    delivery = passage.delivery._replace(routes=routes, unreferenced=())
    return msgspec.json.encode(Passage(delivery, passage.ends)).decode()


@lru_cache(maxsize=4_096)
def decode_passage(text: str) -> Passage:
    """Reverse ``encode_passage``, or read a bare delivery."""
    if text.startswith("[["):
        return msgspec.json.decode(text, type=Passage)
    return Passage(msgspec.json.decode(text, type=Delivery))

"""A CDR that the router has seen, with what became of its sides, and the row in which it is stored. No I/O.

Source: docs/operate/duplicates.md.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ledgerd.agent.routing.fingerprints import CALLER_BITS, IDENTITY_BITS, RING_BITS, TRUNKS_BITS
from ledgerd.agent.routing.table import Delivery
from ledgerd.cdr.identity.fingerprint import PLATFORM, UNKNOWN_SOURCE, UNNAMED_EXPORT, CallIdForm, Fingerprint
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING

# From the lowest bit, the column ``identity`` has that hash, whether the CDR is an export's, and these three.
_RING_SHIFT: Final = IDENTITY_BITS + 1
CALLER_SHIFT: Final = _RING_SHIFT + RING_BITS
CALLED_SHIFT: Final = CALLER_SHIFT + CALLER_BITS
# The column ``origin`` has the form of the Call-ID in two bits, three flags, and the source.
_FORMS: Final = tuple(CallIdForm)
_ATTEMPT_FLAG: Final = 4
_MINUTES_FLAG: Final = 8
_PORTED_FLAG: Final = 16
SOURCE_SHIFT: Final = 5
_ORIGINAL: Final = struct.Struct("<?qi")
"""Whether the side is the customer's, and the name of the CDR that it was first delivered from."""

CdrName = tuple[int, int]
"""The columns ``key`` and ``content`` of a CDR's rows."""


class End(NamedTuple):
    """The side at which a partner had a call."""

    direction: str
    trunk: int
    """A short hash of the conditions of its trunk, which stay the same if it moves to another partner."""


class Passage(NamedTuple):
    """A delivery, with the end of each of its routes. Release 1.3 stored none."""

    delivery: Delivery
    ends: tuple[End, ...] = ()


@dataclass(slots=True, eq=False)
class Sighting:
    """A CDR that was delivered, or recognised as the copy of another."""

    cdr: Fingerprint
    passages: list[Passage] = field(default_factory=list)
    originals: dict[str, CdrName] = field(default_factory=dict)
    """By direction, the earlier CDR that has each side which this one repeats."""
    name: CdrName = field(init=False)

    def __post_init__(self) -> None:
        self.name = name_of(self.cdr)


def name_of(cdr: Fingerprint) -> CdrName:
    """Return what identifies a CDR. A row that is in two files has two names."""
    return cdr.key, cdr.content ^ _file_hash(cdr.source)


def _file_hash(source: int) -> int:
    return source & 0x7FFF_FFFF if source > UNNAMED_EXPORT else 0


def pack_fingerprint(cdr: Fingerprint) -> tuple[int, ...]:
    """Return the columns of ``delivered_call`` that ``unpack_fingerprint`` takes."""
    is_export = cdr.source != PLATFORM
    parties = cdr.called << CALLED_SHIFT | cdr.caller << CALLER_SHIFT | cdr.ring_s << _RING_SHIFT
    identity = parties | is_export << IDENTITY_BITS | cdr.identity
    flags = cdr.call_id_form | cdr.is_attempt * _ATTEMPT_FLAG | cdr.has_whole_minutes * _MINUTES_FLAG
    flags |= cdr.is_ported * _PORTED_FLAG
    content, origin = cdr.content ^ _file_hash(cdr.source), cdr.source << SOURCE_SHIFT | flags
    return cdr.key, cdr.offset_ms, cdr.talk_ms, identity, cdr.outcome, content, cdr.trunks, origin


def unpack_fingerprint(columns: list[int]) -> Fingerprint:
    """Return the fingerprint in a row. A row of release 1.3 has no origin, and no numbers unless it was answered."""
    key, offset_ms, talk_ms, identity, outcome, content, trunks, origin = columns
    parties, source = identity if identity >> CALLED_SHIFT > 0 else 0, origin >> SOURCE_SHIFT
    if not origin:
        is_export = parties >> IDENTITY_BITS & 1
        source = UNKNOWN_SOURCE if not parties else UNNAMED_EXPORT if is_export else PLATFORM
    return Fingerprint(
        key=key,
        offset_ms=offset_ms,
        talk_ms=talk_ms,
        identity=identity % (1 << IDENTITY_BITS),
        outcome=outcome,
        content=content ^ _file_hash(source),
        trunks=trunks % (1 << TRUNKS_BITS),
        called=parties >> CALLED_SHIFT,
        caller=(parties >> CALLER_SHIFT) % (1 << CALLER_BITS),
        ring_s=(parties >> _RING_SHIFT) % (1 << RING_BITS),
        source=source,
        call_id_form=_FORMS[origin % len(_FORMS)],
        is_attempt=bool(origin & _ATTEMPT_FLAG),
        has_whole_minutes=bool(origin & _MINUTES_FLAG),
        is_ported=bool(origin & _PORTED_FLAG),
    )


def pack_originals(originals: dict[str, CdrName]) -> bytes:
    """Return ``Sighting.originals`` as it is stored."""
    return b"".join(_ORIGINAL.pack(direction == INCOMING, *name) for direction, name in originals.items())


def unpack_originals(data: bytes) -> dict[str, CdrName]:
    """Reverse ``pack_originals``."""
    sides = _ORIGINAL.iter_unpack(data)
    return {INCOMING if is_incoming else OUTGOING: (key, content) for is_incoming, key, content in sides}


@lru_cache(maxsize=4_096)
def encode_passage(passage: Passage) -> str:
    """Return a passage as it is stored: without the names of its trunks, which may name a person."""
    routes = tuple(replace(route, trunk="") for route in passage.delivery.routes)
    delivery = passage.delivery._replace(routes=routes, unreferenced=())
    return msgspec.json.encode(Passage(delivery, passage.ends)).decode()


@lru_cache(maxsize=4_096)
def decode_passage(text: str) -> Passage:
    """Reverse ``encode_passage``, or read the bare delivery that release 1.3 stored."""
    if text.startswith("[["):
        return msgspec.json.decode(text, type=Passage)
    return Passage(msgspec.json.decode(text, type=Delivery))

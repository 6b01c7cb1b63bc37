"""Pair links: 40 bytes in a record by which the members at both ends of a call, and nobody else, recognise it.

Unlike the links of ``partner_references``, they need no agreement. Each member derives a *pair key* from its secret and
publishes the public half, so any two members have a secret in common. A link has one half for the member that the call
came from, and one for the member that it went to. Without that secret, a half looks random.

These secrets never change, and cannot be deleted. So a half says nothing about a number, unless its writer opts in.

Source: docs/spec/protocol.md, "Pair links".
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final, NamedTuple

import msgspec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ledger.codec import encode
from ledger.crypto import PrivateKey, hmac_function, hmac_sha256
from ledger.partner_references import CALL_BYTES, LINK_BYTES, SECRET_BYTES, TAG_BYTES
from ledger.util.time_units import HOUR_MS

HALF_BYTES: Final = LINK_BYTES // 2
INCOMING_HALF: Final = 0
OUTGOING_HALF: Final = HALF_BYTES
"""Where each half begins in a link."""
NUMBER_DIGITS: Final = 6
"""The last digits of a number are the same in every format, and with any tech prefix."""
NUMBER_PERIOD_MS: Final = HOUR_MS

_CONTENTS: Final = Struct(">QHBB")
_NO_DELAY: Final = 0xFFFF
_HAS_HOLD: Final = 1
_IS_ROUNDED: Final = 2
_HAS_NUMBER: Final = 4


class LinkHalf(msgspec.Struct, frozen=True, gc=False):
    """What a record tells the member at one end of its call."""

    call_key: int
    """A hash of the Call-ID."""
    post_dial_ms: int | None
    has_hold: bool
    """The call had a hold, a re-INVITE or a fork, so its packet counters do not show where packets were lost."""
    is_rounded: bool
    """The record's times are exact only to a minute."""
    number_key: int | None
    """One byte of a hash of the called number."""


class DirectionKeys(NamedTuple):
    """The keys for the calls between two members, as one of them sees them."""

    incoming: bytes
    outgoing: bytes


def pair_key_of(member_secret: bytes, chain_id: bytes) -> PrivateKey:
    """Return a member's pair key on a chain."""
    return PrivateKey.from_seed(_derive(member_secret, chain_id, b"key"))


def filler_key_of(member_secret: bytes, chain_id: bytes) -> bytes:
    """Return the key for halves that are meant for nobody."""
    return _derive(member_secret, chain_id, b"filler")


def direction_keys(key: PrivateKey, public_key: bytes, chain_id: bytes, members: tuple[str, str]) -> DirectionKeys:
    """Return the keys for calls with another member. members: the owner of ``key``, and that of ``public_key``."""
    shared = key.exchange(public_key)
    own, other = members
    return DirectionKeys(
        incoming=_derive(shared, chain_id, encode([other, own])),
        outgoing=_derive(shared, chain_id, encode([own, other])),
    )


def _derive(secret: bytes, chain_id: bytes, purpose: bytes) -> bytes:
    return HKDF(algorithm=SHA256(), length=SECRET_BYTES, salt=chain_id, info=b"ledgerd/pair/1/" + purpose).derive(
        secret
    )


def record_name(record_key: bytes, setup_ms: int) -> bytes:
    """Return what makes the link of one record differ from all others."""
    return record_key + setup_ms.to_bytes(8)


def hash_call_id(key: bytes, call_id: str) -> int:
    """Return ``LinkHalf.call_key``."""
    return int.from_bytes(hmac_sha256(key, b"call" + call_id.encode("utf-8", "surrogatepass"))[:CALL_BYTES])


def hash_number(key: bytes, digits: str, time_ms: int) -> int:
    """Return ``LinkHalf.number_key``. time_ms: the call's answer, or else its end, which both members see at once."""
    hour = time_ms // NUMBER_PERIOD_MS
    return hmac_sha256(key, b"number" + hour.to_bytes(4) + digits[-NUMBER_DIGITS:].encode())[0]


def make_half(key: bytes, name: bytes, half: LinkHalf) -> bytes:
    """Return half a link. name: the result of ``record_name``."""
    flags = _HAS_HOLD * half.has_hold | _IS_ROUNDED * half.is_rounded | _HAS_NUMBER * (half.number_key is not None)
    delay_ms = _NO_DELAY if half.post_dial_ms is None else min(max(half.post_dial_ms, 0), _NO_DELAY)
    contents = _CONTENTS.pack(half.call_key, delay_ms, flags, half.number_key or 0)
    mask = hmac_sha256(key, b"half" + name)[:HALF_BYTES]
    return (int.from_bytes(mask) ^ int.from_bytes(contents)).to_bytes(HALF_BYTES)


def make_filler(filler_key: bytes, name: bytes, start: int) -> bytes:
    """Return a half that nobody can read.

    It is not drawn at random: if two nodes recorded the same call, only the halves in use would then be equal.
    """
    return hmac_sha256(filler_key, bytes([start]) + name)[:HALF_BYTES]


def read_halves(key: bytes, names: Sequence[bytes], links: Sequence[bytes], start: int) -> list[tuple[int, LinkHalf]]:
    """Return the index and the contents of each link whose half at ``start`` was made with ``key``."""
    masks = list(map(hmac_function(key, b"half"), names))
    matching = (
        index
        for index, (mask, link) in enumerate(zip(masks, links, strict=True))
        if link.startswith(mask[:TAG_BYTES], start)
    )
    halves = []
    for index in matching:
        # The two tags cancel out, which leaves the contents.
        contents = int.from_bytes(masks[index][:HALF_BYTES]) ^ int.from_bytes(links[index][start : start + HALF_BYTES])
        call_key, delay_ms, flags, number_key = _CONTENTS.unpack(contents.to_bytes(_CONTENTS.size))
        half = LinkHalf(
            call_key,
            None if delay_ms == _NO_DELAY else delay_ms,
            flags & _HAS_HOLD != 0,
            flags & _IS_ROUNDED != 0,
            number_key if flags & _HAS_NUMBER else None,
        )
        halves.append((index, half))
    return halves

"""The notices with which a member publishes its pair key, and tells each partner since when it marks their calls.

Without those times, a partner that has no trunk could not be told from one that leaves calls out. Every node forwards a
notice, so each has the same number of slots, which only the partner can read and which otherwise look random.

Source: docs/spec/protocol.md, "Pair links".
"""

import secrets
from collections.abc import Sequence
from contextlib import suppress
from itertools import batched
from typing import Annotated, Final, Literal, NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.batch_crypto import NONCE_BYTES
from ledger.codec import Bytes33
from ledger.crypto import check_public_key, hmac_sha256
from ledger.errors import LedgerError
from ledgerd.records.vault.pair_settings import Period

SLOTS: Final = 12
PERIODS: Final = 3
"""A slot has the latest periods. A partner remembers earlier ones."""
_TIME_BYTES: Final = 6
_CONTENT_BYTES: Final = PERIODS * 2 * _TIME_BYTES
_SLOT_BYTES: Final = NONCE_BYTES + _CONTENT_BYTES + 16
_KIND: Final = "pair/1"


class PairNotice(msgspec.Struct, array_like=True, frozen=True):
    """The contents of a notice."""

    kind: Literal["pair/1"]
    public_key: Bytes33
    slots: Annotated[list[bytes], msgspec.Meta(max_length=SLOTS)]


class Slot(NamedTuple):
    """What one partner is told."""

    key: bytes
    """That of the calls from the publishing member to the partner."""
    periods: Sequence[Period]


def make_notices(public_key: bytes, slots: Sequence[Slot]) -> list[bytes]:
    """Return a member's notices. Without slots, that is one with only the key."""
    notices = []
    for own in batched(slots, SLOTS, strict=False):
        sealed = list(map(_seal, own))
        sealed += [secrets.token_bytes(_SLOT_BYTES) for _ in range(SLOTS - len(own))]
        # In any other order, a partner would learn from its place how many others there are.
        notices.append(PairNotice(_KIND, public_key, sorted(sealed)))
    return [msgspec.msgpack.encode(notice) for notice in notices or [PairNotice(_KIND, public_key, [])]]


def read_notice(raw: bytes) -> PairNotice | None:
    """Return the contents of a notice; None if it is of another kind, or invalid."""
    try:
        notice = msgspec.msgpack.decode(raw, type=PairNotice)
        check_public_key(notice.public_key)
    except msgspec.DecodeError, UnicodeDecodeError, LedgerError:
        return None
    return notice


def read_periods(notice: PairNotice, key: bytes) -> list[Period]:
    """Return the periods in the slot that was made with a key; none if there is no such slot."""
    cipher = _cipher_of(key)
    for slot in notice.slots:
        with suppress(InvalidTag):
            if len(slot) == _SLOT_BYTES:
                content = cipher.decrypt(slot[:NONCE_BYTES], slot[NONCE_BYTES:], None)
                times = [int.from_bytes(time) for time in batched(content, _TIME_BYTES, strict=True)]
                return [Period(*period) for period in batched(times, 2, strict=True) if period[0]]
    return []


def _seal(slot: Slot) -> bytes:
    times = [time_ms for period in slot.periods[-PERIODS:] for time_ms in period]
    content = b"".join(time_ms.to_bytes(_TIME_BYTES) for time_ms in times).ljust(_CONTENT_BYTES, b"\0")
    nonce = secrets.token_bytes(NONCE_BYTES)
    return nonce + _cipher_of(slot.key).encrypt(nonce, content, None)


def _cipher_of(key: bytes) -> AESGCM:
    return AESGCM(hmac_sha256(key, b"notice"))

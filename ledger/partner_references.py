"""Partner references: 40 bytes in a record by which one other carrier, and nobody else, recognises the call.

Two carriers share a secret, from which a key for each day is derived. Without the key, a reference looks random: two
references to the same number or call have nothing in common. With the key of a day, the partner finds the records of
that day and reads their references. Keys of earlier days cannot be derived from later ones.

Source: docs/spec/protocol.md, "Links".
"""

from collections.abc import Iterable, Mapping, Sequence
from struct import Struct
from typing import Final, NamedTuple

import msgspec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ledger.batch_crypto import hmac_each
from ledger.codec import encode
from ledger.crypto import hmac_sha256
from ledger.util.time_units import DAY_MS, MINUTE_MS

TAG_BYTES: Final = 8
CALL_BYTES: Final = 8
NUMBER_BYTES: Final = 16
TOKENS_BYTES: Final = 2 * CALL_BYTES + NUMBER_BYTES
NUMBER_DIGITS: Final = (5, 15)
"""How many digits a valid caller's number has, with its country code."""
LINK_BYTES: Final = TAG_BYTES + TOKENS_BYTES
SECRET_BYTES: Final = 32
SHORT_NUMBER_BYTES: Final = 10
"""Length of the called number's hash in a reference that also has the caller's origin; otherwise it is longer."""
ORIGIN_SINCE: Final = 3
"""The first version of the protocol whose references have the caller's origin."""
UNKNOWN_ORIGIN: Final = 0
NO_CALLER_NUMBER: Final = 1
"""The call came without a valid caller's number."""
NO_CALL: Final = bytes(CALL_BYTES)
NO_NUMBER: Final = bytes(NUMBER_BYTES)
"""Zeros, which stand for a missing hash of the called number; ``NO_CALL`` does so for the other hashes."""

_TOKEN_FIELDS: Final = Struct(">QQQxxHI")
_TAG = b"tag"
_PAD = b"pad"
_CALL = b"call"
_ANNOUNCED = b"announced"
_NUMBER = b"number"


class ReferencedCall(NamedTuple):
    """The facts about a call that both carriers know, and from which both compute the same partner reference."""

    setup_ms: int
    call_id: str
    """Call-ID of the leg between the two carriers; empty where unknown."""
    called: str
    """The called number as handed over, ``+442071838750``; empty where unknown."""
    announcement: str = ""
    """The id by which the caller's carrier announced the call, 32 hex digits; empty without an announcement."""
    origin: int = UNKNOWN_ORIGIN
    """Where the caller is from: the result of ``caller_prefix``."""


class ReferenceTokens(NamedTuple):
    """The decrypted contents of a partner reference: hashes by which two carriers recognise the same call."""

    call: bytes
    """Hash of the Call-ID, which a network element between the two may have changed."""
    announced: bytes
    """Hash of the announcement's id, which one of the two may not have received."""
    number: bytes
    """Hash of the called number and the minute of setup; if ``origin`` is known, zeros follow the first 10 bytes."""
    origin: int = UNKNOWN_ORIGIN
    """Where the caller is from by this carrier's record, see ``caller_prefix``. Prices may depend on it."""

    def is_same_call(self, other: ReferenceTokens) -> bool:
        """Return whether two references are about the same call: at least one of the three hashes is equal in both.

        Missing hashes, which are zeros, do not count.
        """
        pairs = (
            (self.call, other.call),
            (self.announced, other.announced),
            (self.number[:SHORT_NUMBER_BYTES], other.number[:SHORT_NUMBER_BYTES]),
        )
        return any(mine == theirs and any(mine) for mine, theirs in pairs)


def caller_prefix(number: str) -> int:
    """Return the first four digits of a caller's number, on which prices may depend: 4420 for ``+442071838750``.

    UNKNOWN_ORIGIN for a number without its country code, NO_CALLER_NUMBER for text that is no valid number.
    """
    digits = number.removeprefix("+")
    if not (digits.isascii() and digits.isdecimal() and NUMBER_DIGITS[0] <= len(digits) <= NUMBER_DIGITS[1]):
        return NO_CALLER_NUMBER
    # No country code begins with 0. Read as a number, the digits 0442 would be the origin 442.
    if number.startswith("+0"):
        return NO_CALLER_NUMBER
    return int(digits[:4]) if number.startswith("+") else UNKNOWN_ORIGIN


def first_secret(shared: bytes, chain_id: bytes, pair: tuple[str, str], number: int) -> bytes:
    """Return the secret that two members share for partner references on the first day of their agreement.

    shared: the secret that both derive from their keys in the agreement (ECDH). pair: the two members, the lower name
    first. number: the number of the agreement, counted from 1 for these two.
    """
    info = b"ledgerd/link/1/" + encode([*pair, number])
    return HKDF(algorithm=SHA256(), length=SECRET_BYTES, salt=chain_id, info=info).derive(shared)


def later_secret(secret: bytes, days: int) -> bytes:
    """Return the secret that is valid ``days`` days after ``secret``; no earlier secret can be derived from it."""
    for _ in range(days):
        secret = hmac_sha256(secret, b"next")
    return secret


def day_key(secret: bytes) -> bytes:
    """Return the key for the references of one day, derived from the secret of that day."""
    return hmac_sha256(secret, b"day")


class ReferenceSecret(msgspec.Struct, frozen=True):
    """The secret that two carriers share for partner references, from one agreement."""

    member_id: str
    """The other carrier."""
    number: int
    """Number of the agreement, counted from 1 for the two carriers."""
    day: int
    """The first day for which the secret is valid, since 1970."""
    last_day: int | None
    """Null: valid until another agreement begins."""
    secret: bytes

    def key_of(self, day: int) -> bytes:
        """Return the key for the partner references of ``day``, from the day before the attribute ``day`` on.

        East of UTC, the first day of an agreement begins on that day.
        """
        if day == self.day - 1:
            return hmac_sha256(self.secret, b"eve")
        return day_key(later_secret(self.secret, day - self.day))


def move_secrets_forward(secrets: Iterable[ReferenceSecret], day: int) -> list[ReferenceSecret]:
    """Return the secrets without what is needed only for days before ``day``.

    Nobody can read references of those days with them. Secrets that ended before ``day`` are left out.
    """
    kept = []
    for secret in secrets:
        if secret.last_day is not None and secret.last_day < day:
            continue
        first = max(secret.day, day)
        kept.append(msgspec.structs.replace(secret, day=first, secret=later_secret(secret.secret, first - secret.day)))
    return kept


def secret_on_day(secrets: Sequence[ReferenceSecret], member_id: str, day: int) -> ReferenceSecret | None:
    """Return the secret of the latest agreement with a carrier, if it is in force on ``day``; else None."""
    begun = [secret for secret in secrets if secret.member_id == member_id and secret.day <= day]
    latest = max(begun, key=lambda secret: secret.number, default=None)
    return None if latest is None or (latest.last_day is not None and latest.last_day < day) else latest


def secret_for_references(secrets: Sequence[ReferenceSecret], member_id: str, day: int) -> ReferenceSecret | None:
    """Return the secret with which the references of ``day`` are made: that in force, else that of the next day."""
    return secret_on_day(secrets, member_id, day) or secret_on_day(secrets, member_id, day + 1)


AgreementStarts = Mapping[tuple[str, int], int]
"""When agreements begin, by partner and number. Any other begins with its first day in UTC."""


def secret_at(
    secrets: Sequence[ReferenceSecret], starts: AgreementStarts, member_id: str, time_ms: int
) -> ReferenceSecret | None:
    """Return the secret of the agreement with a carrier that covers a call set up at ``time_ms``; None if none does."""
    begun = [
        secret
        for secret in secrets
        if secret.member_id == member_id and starts.get((member_id, secret.number), secret.day * DAY_MS) <= time_ms
    ]
    latest = max(begun, key=lambda secret: secret.number, default=None)
    return None if latest is None or (latest.last_day is not None and latest.last_day < time_ms // DAY_MS) else latest


def compute_reference_tokens(key: bytes, calls: Sequence[ReferencedCall]) -> list[ReferenceTokens]:
    """Compute the contents of the partner references to calls of one day, before they are encrypted.

    key: the result of ``day_key`` for this day.
    """
    ids = hmac_each(key, _CALL, [call.call_id.encode("utf-8", "surrogatepass") for call in calls], CALL_BYTES)
    announced = dict.fromkeys((call.announcement for call in calls), NO_CALL)
    if named := [one for one in announced if one]:
        announced |= zip(named, hmac_each(key, _ANNOUNCED, [one.encode() for one in named], CALL_BYTES), strict=True)
    called = [(call.setup_ms // MINUTE_MS).to_bytes(4) + call.called.encode("utf-8", "surrogatepass") for call in calls]
    numbers = hmac_each(key, _NUMBER, called, NUMBER_BYTES)
    return [
        ReferenceTokens(
            own if call.call_id else NO_CALL,
            announced[call.announcement],
            _shorten(number if call.called else NO_NUMBER, call.origin),
            call.origin,
        )
        for call, own, number in zip(calls, ids, numbers, strict=True)
    ]


def hash_called_numbers(key: bytes, numbers: Sequence[bytes], minutes: Sequence[int], size: int) -> list[bytes]:
    """Return for each called number the first ``size`` bytes of ``ReferenceTokens.number`` in each minute, joined."""
    starts = [minute.to_bytes(4) for minute in minutes]
    hashes = b"".join(hmac_each(key, _NUMBER, [start + number for number in numbers for start in starts], size))
    step = size * len(starts)
    return [hashes[at : at + step] for at in range(0, len(hashes), step)]


def _shorten(number: bytes, origin: int) -> bytes:
    return number[:SHORT_NUMBER_BYTES].ljust(NUMBER_BYTES, b"\0") if origin else number


def make_references(key: bytes, records: Sequence[tuple[bytes, int]], tokens: Sequence[ReferenceTokens]) -> list[bytes]:
    """Return the partner references to calls: their tokens, encrypted so that only the partner can read them.

    key: the result of ``day_key`` for the day of the calls. records: record key and setup time of each call.
    """
    names = [record_key + setup_ms.to_bytes(8) for record_key, setup_ms in records]
    pads = b"".join(hmac_each(key, _PAD, names, TOKENS_BYTES))
    clear = b"".join(map(_pack_tokens, tokens))
    encrypted = (int.from_bytes(pads) ^ int.from_bytes(clear)).to_bytes(len(pads))
    starts = range(0, len(clear), TOKENS_BYTES)
    return [tag + encrypted[at : at + TOKENS_BYTES] for tag, at in zip(reference_tags(key, names), starts, strict=True)]


def _pack_tokens(tokens: ReferenceTokens) -> bytes:
    """Return the tokens as 32 bytes. A known origin (2 bytes) and 4 zero bytes replace the end of the number's hash."""
    call, announced, number, origin = tokens
    if origin:
        number = number[:SHORT_NUMBER_BYTES] + origin.to_bytes(2) + bytes(4)
    return call + announced + number


def _unpack_tokens(clear: bytes) -> ReferenceTokens:
    """Return the tokens that ``_pack_tokens`` wrote.

    If the last 4 bytes are zero, the 2 bytes before them are the origin. A hash that happens to end in 4 zero bytes is
    misread, but that is only one in 2^32.
    """
    call = clear[:CALL_BYTES]
    announced = clear[CALL_BYTES : 2 * CALL_BYTES]
    number = clear[2 * CALL_BYTES :]
    origin = UNKNOWN_ORIGIN if any(number[-4:]) else int.from_bytes(number[SHORT_NUMBER_BYTES:-4])
    return ReferenceTokens(call, announced, _shorten(number, origin), origin)


def read_references(
    key: bytes, records: Sequence[tuple[bytes, int]], references: Sequence[bytes]
) -> list[ReferenceTokens | None]:
    """Decrypt the partner references in records; return None for each that is meant for another carrier.

    key: the result of ``day_key`` for the day of the calls. records: record key and setup time of each call.
    """
    found: list[ReferenceTokens | None] = []
    for (tag, pad), reference in zip(_tags_and_pads(key, records), references, strict=True):
        clear = _xor(pad, reference[TAG_BYTES:]) if reference[:TAG_BYTES] == tag else None
        found.append(None if clear is None else _unpack_tokens(clear))
    return found


def reference_tags(key: bytes, names: list[bytes]) -> list[bytes]:
    """Return the tags with which the references of some records begin if they are made with ``key``.

    names: of each record, its key and its setup time in 8 bytes.
    """
    return hmac_each(key, _TAG, names, TAG_BYTES)


def decrypt_references(key: bytes, names: list[bytes], references: list[bytes]) -> list[tuple[int, int, int, int]]:
    """Return the contents of references that have the right tag, several times faster than ``read_references``.

    Each result has the fields of ``ReferenceTokens``, with the first 8 bytes of each hash as an integer.
    """
    pads = b"".join(hmac_each(key, _PAD, names, TOKENS_BYTES))
    encrypted = b"".join([reference[TAG_BYTES:] for reference in references])
    clear = (int.from_bytes(pads) ^ int.from_bytes(encrypted)).to_bytes(len(pads))
    return [
        (call, announced, number, UNKNOWN_ORIGIN if end else origin)
        for call, announced, number, origin, end in _TOKEN_FIELDS.iter_unpack(clear)
    ]


def _tags_and_pads(key: bytes, records: Sequence[tuple[bytes, int]]) -> list[tuple[bytes, bytes]]:
    """Return, for each record, the tag by which the partner finds its reference, and the pad that encrypts it.

    Both are different for every record, so that references have nothing in common.
    """
    names = [record_key + setup_ms.to_bytes(8) for record_key, setup_ms in records]
    tags = reference_tags(key, names)
    pads = hmac_each(key, _PAD, names, TOKENS_BYTES)
    return list(zip(tags, pads, strict=True))


def _xor(pad: bytes, data: bytes) -> bytes:
    return (int.from_bytes(pad) ^ int.from_bytes(data)).to_bytes(TOKENS_BYTES)

"""Transactions: each has an envelope, a signature, and items, which are call records or one payload of another kind.

All kinds have the same form, so that one proof format serves all: items are byte strings, the envelope has their Merkle
root, and the id does not depend on the signature.

Source: docs/spec/protocol.md, "Transaction".
"""

from enum import IntEnum
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from ledger import merkle
from ledger.block import TxId
from ledger.codec import Bytes20, Bytes32, Bytes64, MemberId, TimeMs, Wire
from ledger.crypto import PrivateKey, hash_of
from ledger.util.time_units import DAY_MS

ITEMS_MAX = 1_000
"""Most items in one transaction: to verify a signature takes as long as the other checks of about a hundred records."""
TRANSACTION_BYTES_MAX = 512 * 1024
LIFETIME_MS_MAX = DAY_MS
"""Longest time until a transaction expires: nodes remember ids until then."""


class Kind(IntEnum):
    """The kind of a transaction, which determines the type of its items."""

    RECORDS = 1
    KEY = 2
    CANDIDATE = 3
    DELEGATE = 4
    PROPOSE = 5
    APPROVE = 6
    EVIDENCE = 7
    AMEND = 8
    ERASURE = 9
    AGREEMENT = 10
    LETTER = 11
    MAILBOX = 12
    STATEMENT = 13
    DISPUTE = 14
    GRANT = 15
    ANNOUNCING = 16
    POINTS = 17
    WARNING = 18
    ANCHOR = 19


class Envelope(Wire, frozen=True):
    """The signed part of a transaction: sender, times, and the Merkle root of the items."""

    version: Literal[1]
    chain_id: Bytes32
    kind: Kind
    member_id: MemberId
    key_id: Bytes20
    created_ms: TimeMs
    expires_ms: TimeMs
    item_count: Annotated[int, Meta(ge=1, le=ITEMS_MAX)]
    items_root: Bytes32
    """RFC 6962 root over the items."""


Item = Annotated[bytes, Meta(min_length=1, max_length=TRANSACTION_BYTES_MAX)]


class Transaction(Wire, frozen=True):
    """An envelope with its signature and items."""

    envelope: Envelope
    signature: Bytes64
    items: Annotated[list[Item], Meta(min_length=1, max_length=ITEMS_MAX)]


_OPENING: Final = msgspec.msgpack.Decoder(tuple[Envelope, msgspec.Raw, msgspec.Raw])


def read_envelope(raw: bytes) -> Envelope | None:
    """Return the envelope of an encoded transaction, None if it has none.

    Nothing is checked, and no item is decoded, which makes it about 100 times faster than ``decode``.
    """
    try:
        return _OPENING.decode(raw)[0]
    except msgspec.MsgspecError, RecursionError, UnicodeDecodeError:
        return None


def tx_id_of(envelope: Envelope) -> TxId:
    """Return the transaction's id, ``H("tx", envelope)``, which is also what the submitter signs."""
    return TxId(hash_of("tx", envelope))


def make_transaction(
    items: list[bytes],
    *,
    key: PrivateKey,
    member_id: str,
    chain_id: bytes,
    created_ms: int,
    expires_ms: int,
    kind: Kind = Kind.RECORDS,
) -> Transaction:
    """Return a signed transaction of encoded items."""
    envelope = Envelope(
        version=1,
        chain_id=chain_id,
        kind=kind,
        member_id=member_id,
        key_id=key.key_id,
        created_ms=created_ms,
        expires_ms=expires_ms,
        item_count=len(items),
        items_root=merkle.root_of(items),
    )
    return Transaction(envelope, key.sign(tx_id_of(envelope)), items)

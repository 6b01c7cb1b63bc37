"""Blocks: each has a header, a body that names transactions, and maybe a certificate for an earlier block.

Source: docs/spec/protocol.md, "Block".
"""

from collections.abc import Collection, Sequence
from hashlib import sha256
from typing import Annotated, NewType

from msgspec import Meta

from ledger import merkle
from ledger.codec import U16, U32, ZERO32, Bytes20, Bytes32, Bytes64, Count, Version, Wire, encode
from ledger.crypto import hash_of

Slot = NewType("Slot", int)
"""The number of a slot, counted from genesis; each lasts ``slot_ms``."""
Height = NewType("Height", int)
"""The number of a block, counted from genesis, which has height 0."""
BlockId = NewType("BlockId", bytes)
TxId = NewType("TxId", bytes)
KeyId = NewType("KeyId", bytes)

BLOCK_TRANSACTIONS_MAX = 65_535
VOTING_SET_MAX = 21
MOS_TOTALS_MAX = 45
"""Most entries in ``Totals.mos``: nine methods, each with five kinds of MOS."""

VoidBitmap = Annotated[bytes, Meta(max_length=125)]
"""Marks the duplicates among the records of a transaction: one bit for each record, the first in the lowest bit of the
first byte; empty if there are none."""


class MosTotal(Wire, frozen=True):
    """Number, sum and minimum of the MOS values in a block, for one method and one kind of MOS."""

    method: U16
    """ledger.cdr.QualityMethod."""
    kind: U16
    """ledger.cdr.MosKind."""
    count: Count
    sum_milli: Count
    minimum_milli: Count


class Totals(Wire, frozen=True):
    """Totals over the records of a block. Duplicates count only in ``void``, not in any other total."""

    records: Count
    void: Count
    talk_ms: Count
    octets: Count
    """Bytes of RTP payload, both directions together."""
    device_mj: Count
    network_mj: Count
    server_mj: Count
    """Server energy with PUE: round(server_mj * pue_milli / 1000) of each record."""
    co2_ug: Count
    mos: Annotated[list[MosTotal], Meta(max_length=MOS_TOTALS_MAX)]
    """Ascending by (method, kind), one each."""


EMPTY_TOTALS = Totals(records=0, void=0, talk_ms=0, octets=0, device_mj=0, network_mj=0, server_mj=0, co2_ug=0, mos=[])


class Header(Wire, frozen=True):
    """The header of a block, which its producer signs."""

    version: Version
    """Version of the protocol after this block."""
    chain_id: Bytes32
    height: Count
    slot: Count
    parent_id: Bytes32
    producer_key_id: Bytes20
    rule_set: Bytes32
    """Id of the rule set that was in force."""
    tx_count: U32
    tx_root: Bytes32
    """Merkle root over the encoded body items."""
    totals: Totals
    state_root: Bytes32
    """Root of the state tree after this block."""
    history_root: Bytes32
    """Merkle root over the ids of all earlier blocks, genesis first."""
    qc_hash: Bytes32
    """SHA-256 of the encoded certificate that the block carries; 32 zero bytes if it carries none."""


class BodyItem(Wire, frozen=True):
    """One transaction of a block, with the bitmap of its duplicate records."""

    tx_id: Bytes32
    void_bitmap: VoidBitmap


BodyItems = Annotated[list[BodyItem], Meta(max_length=BLOCK_TRANSACTIONS_MAX)]


class CertificatePart(Wire, frozen=True):
    """The votes of one voting set in a certificate: which producers voted, and their signatures."""

    set_id: Count
    signers: Annotated[bytes, Meta(min_length=1, max_length=3)]
    """One bit for each producer of the voting set, 1 if it voted; the first producer has the lowest bit of the first
    byte."""
    signatures: Annotated[list[Bytes64], Meta(min_length=1, max_length=VOTING_SET_MAX)]
    """One for each producer that voted, in the order of ``signers``."""


class Certificate(Wire, frozen=True):
    """Proves that a quorum voted for a block, the target (``t_height``, ``t_id``).

    The votes also name a source (``s_height``, ``s_id``): the highest earlier block for which the target's chain has a
    certificate, or genesis.
    """

    s_height: Count
    s_id: Bytes32
    t_height: Count
    t_id: Bytes32
    parts: Annotated[list[CertificatePart], Meta(min_length=1, max_length=2)]


class Vote(Wire, frozen=True):
    """One producer's vote for a block, the target (``t_height``, ``t_id``).

    It also names a source (``s_height``, ``s_id``): the highest earlier block for which the target's chain has a
    certificate, or genesis. The producer signs ``vote_digest``.
    """

    s_height: Count
    s_id: Bytes32
    t_height: Count
    t_id: Bytes32
    key_id: Bytes20
    signature: Bytes64


class SealedHeader(Wire, frozen=True):
    """A header, its producer's signature over the block id, and the certificate that the block carries."""

    header: Header
    signature: Bytes64
    certificate: Certificate | None


class Block(Wire, frozen=True):
    """A block as it is sent and stored: it has the ids of its transactions, but not the transactions themselves."""

    sealed: SealedHeader
    body: BodyItems


def block_id_of(header: Header) -> BlockId:
    """Return the id of a block: the tagged hash of its header."""
    return BlockId(hash_of("header", header))


def genesis_block_id(chain_id: bytes) -> BlockId:
    """Return the block id of height 0, which is the chain id because genesis has no header."""
    return BlockId(chain_id)


def vote_digest(chain_id: bytes, s_height: int, s_id: bytes, t_height: int, t_id: bytes) -> bytes:
    """Return the hash that a producer signs to vote for the block ``t_id`` at ``t_height``.

    s_height, s_id: the source of the vote, see ``Vote``.
    """
    return hash_of("vote", (chain_id, s_height, s_id, t_height, t_id))


def certificate_hash(certificate: Certificate | None) -> bytes:
    """Return the SHA-256 of a certificate, as in the header field ``qc_hash``; 32 zero bytes for None."""
    return ZERO32 if certificate is None else sha256(encode(certificate)).digest()


def body_root(body: list[BodyItem]) -> bytes:
    """Return the header's ``tx_root``: the RFC 6962 root over the encoded items of a body."""
    return merkle.root_of([encode(item) for item in body])


def is_void(bitmap: bytes, index: int) -> bool:
    """Return whether a transaction's bitmap marks the record at ``index`` as a duplicate.

    A bitmap may be shorter than the list of records: records beyond its end are no duplicates.
    """
    return index >> 3 < len(bitmap) and bool((bitmap[index >> 3] >> (index & 7)) & 1)


def void_bitmap(indexes: Collection[int], count: int) -> bytes:
    """Return the bitmap that marks the duplicates among ``count`` records; empty if there are no duplicates."""
    if not indexes:
        return b""
    bits = bytearray((count + 7) // 8)
    for index in indexes:
        bits[index >> 3] |= 1 << (index & 7)
    return bytes(bits)


def bitmap_indexes(bitmap: bytes) -> list[int]:
    """Return the positions of the set bits of a bitmap, ascending."""
    return [8 * i + b for i, byte in enumerate(bitmap) for b in range(8) if (byte >> b) & 1]


def add_totals(a: Totals, b: Totals) -> Totals:
    """Return the sum of two totals."""
    return sum_totals([a, b])


def sum_totals(totals: Sequence[Totals]) -> Totals:
    """Return the sum of many totals; MOS of different methods or kinds stay separate."""
    records = void = talk = octets = device = network = server = co2 = 0
    mos: dict[tuple[int, int], list[int]] = {}
    # A single pass is faster: the totals of thousands of short transactions are no longer in the CPU cache.
    for t in totals:
        records += t.records
        void += t.void
        talk += t.talk_ms
        octets += t.octets
        device += t.device_mj
        network += t.network_mj
        server += t.server_mj
        co2 += t.co2_ug
        for m in t.mos:
            found = mos.get((m.method, m.kind))
            if found is None:
                mos[m.method, m.kind] = [m.count, m.sum_milli, m.minimum_milli]
            else:
                found[0] += m.count
                found[1] += m.sum_milli
                found[2] = min(found[2], m.minimum_milli)
    rated = [MosTotal(method, kind, *mos[method, kind]) for method, kind in sorted(mos)]
    return Totals(
        records=records,
        void=void,
        talk_ms=talk,
        octets=octets,
        device_mj=device,
        network_mj=network,
        server_mj=server,
        co2_ug=co2,
        mos=rated,
    )

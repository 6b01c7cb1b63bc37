"""Reads a snapshot from a store, section by section, to send it to another node.

The receiver can verify all of it against one final header, see ``consensus.snapshot``.

Source: docs/spec/protocol.md, "Snapshots".
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from consensus.rows import (
    BEGINNING_PREFIX,
    FINAL_CERTIFICATE,
    FINAL_POINT,
    HISTORY_LEAVES,
    ROOTS_PREFIX,
    SET_CHANGE_PREFIX,
    FinalPoint,
    history_root_key,
)
from consensus.voting_set_proof import VotingProof, prove_voting_sets
from ledger import merkle
from ledger.block import BodyItem, Certificate, Header, SealedHeader, genesis_block_id
from ledger.codec import decode
from ledger.errors import EncodingError, StoreDamaged
from ledger.state.state import State, state_from_rows
from ledger.storage.store import KeySpace, StoreView, height_key, space_range

COMPUTED_MAX: Final = 64
"""Maximum number of the latest Merkle roots, each over 1,024 block ids, that are computed because the store lacks them.

Each takes 3 ms.
"""
ROW_BYTES: Final = 8
"""Most bytes that a row takes in a message in addition to its key and value."""


class Section(IntEnum):
    """A section of a snapshot: rows of one kind."""

    SET_CHANGES = 1
    """Number of a voting set (8 bytes) -> the proof that it follows the one before."""
    HEADERS = 2
    """Height (8 bytes) -> the header of the final block there."""
    STATE = 3
    """Encoded key of an entry -> its value."""
    HISTORY = 4
    """Number of a group of 1,024 consecutive blocks (8 bytes) -> the Merkle root over their ids."""
    BLOCKS = 5
    """Height (8 bytes) -> id of the final block there."""
    RECORDS = 6
    """Setup minute (4 bytes), height (8 bytes) -> the record keys that the block counted in that minute."""
    BEGINNING = 7
    """Level (8 bytes) -> the hash at that level of the Merkle path from genesis to the first root in HISTORY."""


class Part(NamedTuple):
    """Some rows of a section, in order of keys.

    Attributes:
        left: how many bytes of the last row's value did not fit.
        is_last: whether these are the last rows of the section.
    """

    rows: list[tuple[bytes, bytes]]
    left: int
    is_last: bool


class FinalBlock(NamedTuple):
    """The final block of a store at one moment.

    Attributes:
        proof: proves that the block is final, and whose votes certify its children.
        state: the state after it.
    """

    proof: VotingProof
    sealed: SealedHeader
    body: list[BodyItem]
    state: State


def read_final_block(view: StoreView) -> FinalBlock | None:
    """Return the final block of a store; None if that is genesis. Raises StoreDamaged."""
    row = view.get(FINAL_POINT)
    certificate = view.get(FINAL_CERTIFICATE)
    if row is None or certificate is None:
        return None
    try:
        point = decode(row, FinalPoint)
        sealed = decode(view.get(KeySpace.HEADER.value + point.block_id) or b"", SealedHeader)
        body = decode(view.get(KeySpace.BODY_LIST.value + point.block_id) or b"", list[BodyItem])
        state = state_from_rows(view.scan(*space_range(KeySpace.STATE)), sealed.header.state_root)
        proof = prove_voting_sets(sealed.header, state, decode(certificate, Certificate))
    except EncodingError as error:
        raise StoreDamaged(f"the stored data is damaged: {error}", where="final block") from None
    return FinalBlock(proof, sealed, body, state)


def why_no_snapshot(state: State) -> str:
    """Return why no snapshot of a chain with ``state`` can be made yet; an empty text if one can be made."""
    horizon = state.horizon
    if horizon is None:
        return "snapshots require protocol version 2, and the chain is at version 1"
    if horizon.complete_day > horizon.oldest_day:
        days = horizon.complete_day - horizon.oldest_day
        return f"the chain upgraded to protocol version 2 too recently: snapshots will be available in {days} days"
    return ""


def has_block_id_roots(view: StoreView, height: int) -> bool:
    """Return whether the store has the Merkle roots over the block ids below ``height``, one for each 1,024 blocks.

    The latest ``COMPUTED_MAX`` roots may be missing, because they can be computed quickly.
    """
    kept = height // HISTORY_LEAVES - COMPUTED_MAX
    return kept <= 0 or view.get(history_root_key(kept - 1)) is not None


def read_part(view: StoreView, final: Header, section: Section, start: bytes, offset: int, bytes_max: int) -> Part:
    """Return the next rows of a section, from the key ``start`` on: at least one, and about ``bytes_max`` bytes.

    final: header of the final block. offset: how many bytes of the first row's value to leave out. Raises
    StoreDamaged.
    """
    rows: list[tuple[bytes, bytes]] = []
    for key, value in _rows(view, final, section, start):
        rest = value[offset:] if offset and key == start else value
        if rows and len(rest) > bytes_max:
            return Part(rows, 0, is_last=False)
        rows.append((key, rest[:bytes_max]))
        if len(rest) > bytes_max:
            # The keys of a large block may take more than a frame holds.
            return Part(rows, len(rest) - bytes_max, is_last=False)
        bytes_max -= len(key) + len(rest) + ROW_BYTES
    return Part(rows, 0, is_last=True)


def _rows(view: StoreView, final: Header, section: Section, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Return the rows of a section from ``start`` on."""
    height = height_key(final.height)
    match section:
        case Section.SET_CHANGES:
            return _scan(view, SET_CHANGE_PREFIX, start, SET_CHANGE_PREFIX + b"\xff" * 9)
        case Section.HEADERS:
            return _headers(view, _scan(view, KeySpace.HEIGHT.value, start, height))
        case Section.STATE:
            return _scan(view, KeySpace.STATE.value, start, space_range(KeySpace.STATE)[1])
        case Section.HISTORY:
            return _block_id_roots(view, final, int.from_bytes(start[:8]))
        case Section.BLOCKS:
            return _scan(view, KeySpace.HEIGHT.value, start, height)
        case Section.BEGINNING:
            return _genesis_merkle_path(view, final)
        case Section.RECORDS:
            return _scan(view, KeySpace.RECORD.value, start, space_range(KeySpace.RECORD)[1])


def _scan(view: StoreView, prefix: bytes, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
    for key, value in view.scan(prefix + start, stop):
        yield key[len(prefix) :], value


def _headers(view: StoreView, ids: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    for key, block_id in ids:
        sealed = view.get(KeySpace.HEADER.value + block_id)
        # A node that joined by a snapshot itself has the ids of some blocks without their headers.
        if sealed is not None:
            yield key, sealed


def _block_id_roots(view: StoreView, final: Header, number: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the Merkle root over each 1,024 block ids, from group ``number`` on; computes those not stored yet."""
    end = final.height // HISTORY_LEAVES
    for key, root in _scan(view, ROOTS_PREFIX, number.to_bytes(8), history_root_key(end)):
        if key != number.to_bytes(8):
            break
        yield key, root
        number += 1
    for index in range(number, end):
        yield index.to_bytes(8), merkle.root(_leaves(view, final, index))


def _leaves(view: StoreView, final: Header, index: int) -> list[bytes]:
    """Return the hashed ids of the 1,024 blocks in group ``index``, of which ``_block_id_roots`` yields the root."""
    first = index * HISTORY_LEAVES
    ids = [block_id for _, block_id in view.scan(height_key(max(first, 1)), height_key(first + HISTORY_LEAVES))]
    return [merkle.leaf_hash(block_id) for block_id in (ids if index else [genesis_block_id(final.chain_id), *ids])]


def _genesis_merkle_path(view: StoreView, final: Header) -> Iterator[tuple[bytes, bytes]]:
    """Yield the Merkle path from genesis to the first root of ``_block_id_roots``; nothing if there is no root yet."""
    if final.height < HISTORY_LEAVES:
        return
    kept = [*_scan(view, BEGINNING_PREFIX, b"", BEGINNING_PREFIX + b"\xff" * 9)]
    if kept:
        yield from kept
        return
    leaves = _leaves(view, final, 0)
    for level in range(HISTORY_LEAVES.bit_length() - 1):
        yield level.to_bytes(8), merkle.root(leaves[1 << level : 2 << level])

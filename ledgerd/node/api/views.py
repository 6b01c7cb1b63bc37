"""Converts blocks, transactions and statuses to the JSON of the API."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any

import msgspec
from msgspec.structs import asdict

from consensus.held_blocks import OTHER_NODE_HINT, read_held_blocks
from consensus.rows import read_block, read_dropped_blocks
from consensus.tree import BlockNode
from ledger.block import Block, bitmap_indexes, block_id_of, is_void
from ledger.cdr import read_records
from ledger.codec import decode
from ledger.errors import EncodingError, StoreDamaged
from ledger.readable_json import to_readable
from ledger.state.protocol_versions import payload_type
from ledger.state.transition import block_time_ms
from ledger.state_entries import KeyStatus
from ledger.storage.store import Store
from ledger.transaction import Kind, Transaction
from ledgerd.base.http.errors import NotFound
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.schemas import chain as schemas
from ledgerd.node.api.backend import Backend
from ledgerd.node.core.monitoring.node_status import KEY_REFUSED, NodeStatus


def to_json_value(value: Any) -> Any:
    """Convert dataclasses, bytes, enumerations and protocol values to JSON-compatible values."""
    if is_dataclass(value) and not isinstance(value, type):
        return {field.name: to_json_value(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, Enum):
        return value.name.lower() if isinstance(value, int) else to_json_value(value.value)
    if isinstance(value, dict):
        return {str(name): to_json_value(item) for name, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [to_json_value(item) for item in value]
    if isinstance(value, bytes | msgspec.Struct):
        return to_readable(value)
    return value


def block_position_view(node: Backend, point: BlockNode) -> schemas.Point:
    """Return height, slot, time and id of a block."""
    return schemas.Point(
        height=point.height,
        slot=point.slot,
        time_ms=block_time_ms(node.genesis, max(point.slot, 0)),
        block_id=point.block_id.hex(),
    )


def head_time_ms(node: Backend) -> int:
    """Return the time of the newest block, which is the beginning of its slot.

    Before the first block, this is the time of slot 0.
    """
    return block_time_ms(node.genesis, max(node.engine.head.slot, 0))


def health_of(status: NodeStatus) -> tuple[str, str]:
    """Return ``ok`` and an empty text, or the name of the node's problem and a sentence about it."""
    if status.is_store_damaged:
        return "damaged", "stored data is corrupt; see the node's log for the affected file"
    if status.is_disk_full:
        return "disk-full", "the disk is full; nothing can be stored"
    sync = status.sync
    reasons = {
        "in-step": "",
        "syncing": f"{sync.behind_blocks} blocks behind (at height {status.head.height} of {sync.target_height})",
        "joining": "the node's key does not belong to a member yet; it is waiting to be admitted"
        if status.member_id is None
        else "the node's key is no longer valid; run ledgerctl key list to see the member's keys",
        "alone": KEY_REFUSED if status.is_key_refused else "too few producers are connected to finalise blocks",
        "stalled": f"records are pending, but no block has been finalised for {status.final_age_ms} ms",
    }
    if status.head_ahead_ms:
        dated = format_time(status.now_ms + status.head_ahead_ms)
        reasons["stalled"] = (
            f"the latest block is dated {dated}, which is in the future; no block can follow until then"
        )
    reason = reasons.get(sync.state, f"the node is {sync.state}")
    return sync.state if reason else "ok", reason


def is_signer_revoked(node: Backend, tx_id: bytes) -> bool:
    """Return whether a stored transaction is signed with a key whose revocation is final."""
    pending = node.engine.pool.get(tx_id)
    if pending is not None:
        return is_revoked_for_good(node, pending.envelope.key_id)
    raw = node.store.body(tx_id)
    return raw is not None and is_revoked_for_good(node, decode(raw, Transaction).envelope.key_id)


def is_revoked_for_good(node: Backend, key_id: bytes) -> bool:
    """Return whether no later block can contain a transaction of this key."""
    entry = node.engine.final.chain.state.keys.get(key_id)
    return entry is not None and entry.standing is not KeyStatus.ACTIVE


def head_view(node: Backend) -> schemas.Head:
    """Return height, time and id of the newest block and of the last final block."""
    engine = node.engine
    return schemas.Head(
        chain_id=node.chain_id.hex(),
        head=block_position_view(node, engine.head),
        final=block_position_view(node, engine.final),
    )


def block_of(node: Backend, block_id: bytes) -> Block | None:
    """Return a block by its id, None if it is unknown. Raises ArchiveUnavailable if it is only in the archive."""
    return node.engine.block(block_id) or read_block(node.store, block_id)


def find_block(node: Backend, name: str) -> Block:
    """Return a block by its id, or by its height on the best chain. Raises NotFound."""
    engine = node.engine
    if name.isascii() and name.isdigit() and len(name) < 20:
        height = int(name)
        if height == 0:
            hint = "Height 0 is the genesis, which has no header; see /v1/genesis"
            raise NotFound("block not found", where="height", actual=0, hint=hint)
        block_id = engine.block_id_at(height)
        held = read_held_blocks(node.store)
        # The node has the snapshot's own block, though not its transactions.
        if height < held.first_height and (block_id is None or block_of(node, block_id) is None):
            raise held.missing_block_error(height)
        if block_id is None:
            raise NotFound(
                "there is no block at this height yet",
                where="height",
                expected=f"1 to {engine.head.height}",
                actual=name,
            )
    else:
        block_id = parse_hex(name, 32, "block")
    block = block_of(node, block_id)
    if block is None:
        raise NotFound("block not found on this node", where="block_id", actual=block_id, hint=missing_data_hint(node))
    return block


def missing_data_hint(node: Backend) -> str:
    """Return a hint for error messages about missing data: that this node lacks old blocks, and whom to ask instead.

    The hint is empty if this node has all blocks.
    """
    held = read_held_blocks(node.store)
    if held.is_backfilling:
        return (
            f"This node has the blocks from {held.first_height} onwards, and is fetching earlier ones. "
            "Retry later, or query a node that has all blocks"
        )
    if held.first_height == 1:
        return ""
    return f"This node joined from a snapshot, and has the blocks from {held.first_height} onwards. {OTHER_NODE_HINT}"


def block_view(node: Backend, block: Block) -> schemas.Block:
    """Return the JSON of a block, and whether it is final and on the best chain."""
    header = block.sealed.header
    block_id = block_id_of(header)
    is_on_chain = node.engine.block_id_at(header.height) == block_id
    return schemas.Block(
        block_id=block_id.hex(),
        time_ms=block_time_ms(node.genesis, header.slot),
        is_on_best_chain=is_on_chain,
        is_final=is_on_chain and header.height <= node.engine.final.height,
        header=to_readable(header),
        signature=block.sealed.signature.hex(),
        certificate=to_readable(block.sealed.certificate),
        transactions=[
            schemas.BlockItem(tx_id=item.tx_id.hex(), void=bitmap_indexes(item.void_bitmap)) for item in block.body
        ],
    )


def find_transaction(node: Backend, tx_id: bytes) -> tuple[bytes, Transaction]:
    """Return a transaction, encoded and decoded. Raises NotFound, or StoreDamaged for invalid bytes."""
    return _decode_found(node, tx_id, node.store.body(tx_id))


def find_transactions(node: Backend, tx_ids: Sequence[bytes]) -> Iterator[Transaction]:
    """Yield transactions, reading small ones together. Raises as ``find_transaction`` does."""
    for tx_id, raw in zip(tx_ids, node.store.bodies(tx_ids), strict=True):
        yield _decode_found(node, tx_id, raw)[1]


def _decode_found(node: Backend, tx_id: bytes, raw: bytes | None) -> tuple[bytes, Transaction]:
    if raw is None:
        raise NotFound("transaction not found on this node", where="tx_id", actual=tx_id, hint=missing_data_hint(node))
    try:
        return raw, decode(raw, Transaction)
    except EncodingError as error:
        raise StoreDamaged(str(error), where=f"transaction {tx_id.hex()}") from None


def transaction_status_view(node: Backend, tx_id: bytes, index: int | None = None) -> schemas.Promise:
    """Return the status of a transaction, or of one of its records.

    A record's status is ``void`` if it is a duplicate.
    """
    promise = node.transaction_status(tx_id)
    first_height = read_held_blocks(node.store).first_height
    if promise is None:
        return schemas.Promise(state="unknown", height=None, block_id=None, first_height=first_height)
    block_id = node.engine.block_id_at(promise.height) if promise.height is not None else None
    state = promise.state
    if index is not None and is_void(_void_bitmap(node, tx_id, block_id), index):
        state = "void"
    return schemas.Promise(
        state=state, height=promise.height, block_id=block_id.hex() if block_id else None, first_height=first_height
    )


def archived_block_ids(node: Backend, tx_ids: Iterable[bytes]) -> set[bytes]:
    """Return the ids of the blocks that contain these transactions and are only in the archive."""
    floor = read_dropped_blocks(node.store).floor
    if not floor:
        return set()
    promises = (node.transaction_status(tx_id) for tx_id in tx_ids)
    heights = {promise.height for promise in promises if promise and promise.height and promise.height < floor}
    return {block_id for height in heights if (block_id := node.engine.block_id_at(height)) is not None}


def read_void_bitmaps(store: Store, block_ids: Iterable[bytes]) -> dict[bytes, dict[bytes, bytes]]:
    """Return which records in some blocks are duplicates. Raises ArchiveUnavailable if a block is only in the archive.

    The result has a bitmap of each transaction's records, by block id and then transaction id.
    """
    return {block_id: _void_bitmaps(read_block(store, block_id)) for block_id in block_ids}


def _void_bitmaps(block: Block | None) -> dict[bytes, bytes]:
    return {item.tx_id: item.void_bitmap for item in (block.body if block else ())}


def transaction_statuses_view(
    node: Backend, tx_ids: Sequence[bytes], now_ms: int, bitmaps: dict[bytes, dict[bytes, bytes]]
) -> schemas.Promises:
    """Return the status of several transactions, in order, with the newest block and the last final block.

    bitmaps: which records in archived blocks are duplicates, from ``read_void_bitmaps``.
    """
    promises = []
    for tx_id in tx_ids:
        promise = node.transaction_status(tx_id)
        height = promise.height if promise else None
        block_id = node.engine.block_id_at(height) if height is not None else None
        void: list[int] = []
        if block_id is not None:
            if block_id not in bitmaps:
                # Transactions of one submitter are often in one block.
                bitmaps[block_id] = _void_bitmaps(block_of(node, block_id))
            void = bitmap_indexes(bitmaps[block_id].get(tx_id, b""))
        state = promise.state if promise else "unknown"
        promises.append(schemas.TransactionState(tx_id=tx_id.hex(), state=state, height=height, void=void))
    first_height = read_held_blocks(node.store).first_height
    return schemas.Promises(**asdict(head_view(node)), now_ms=now_ms, promises=promises, first_height=first_height)


def _void_bitmap(node: Backend, tx_id: bytes, block_id: bytes | None) -> bytes:
    """Return a bitmap that shows which records of a transaction are duplicates; empty if it is in no block."""
    return _void_bitmaps(block_of(node, block_id)).get(tx_id, b"") if block_id is not None else b""


def transaction_view(node: Backend, tx_id: bytes, transaction: Transaction) -> schemas.Transaction:
    """Return the JSON of a transaction, with its records and which are duplicates, or with its governance payload."""
    promise = transaction_status_view(node, tx_id)
    block_id = bytes.fromhex(promise.block_id) if promise.block_id else None
    view = schemas.Transaction(
        tx_id=tx_id.hex(),
        promise=promise,
        void=bitmap_indexes(_void_bitmap(node, tx_id, block_id)),
        envelope=to_readable(transaction.envelope),
        signature=transaction.signature.hex(),
        records=[],
        payload=None,
    )
    kind = transaction.envelope.kind
    if kind is Kind.RECORDS:
        view.records = [to_readable(record) for record in read_records(transaction.items)]
    else:
        view.payload = to_readable(decode(transaction.items[0], payload_type(kind)))
    return view


def encoded_record(transaction: Transaction, index: int) -> bytes:
    """Return an encoded record of a transaction. Raises NotFound if it has none with this index."""
    count = len(transaction.items)
    if transaction.envelope.kind is not Kind.RECORDS:
        kind = transaction.envelope.kind.name.lower()
        raise NotFound("this transaction contains no records", where="tx_id", expected="a record batch", actual=kind)
    if index >= count:
        raise NotFound("no such record in the transaction", where="index", expected=f"0 to {count - 1}", actual=index)
    return transaction.items[index]


def parse_hex(text: str, length: int, where: str) -> bytes:
    """Parse lower-case hex in a URL. Raises NotFound unless it has ``length`` bytes."""
    try:
        data = bytes.fromhex(text)
    except ValueError:
        data = b""
    if len(data) != length or data.hex() != text:
        raise NotFound("invalid path parameter", where=where, expected=f"{length} bytes in lower-case hex", actual=text)
    return data

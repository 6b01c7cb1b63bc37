"""Blocks, transactions, records, proofs and the health of a node."""

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from consensus.voting_set_proof import VotingProof
from ledger import block, transaction
from ledger.cdr import CallRecord
from ledger.rules.record_flags import FLAGS
from ledgerd.base.schemas.submissions import PrivateField
from ledgerd.base.schemas.types import (
    Count,
    Id,
    JsonObject,
    MemberName,
    Readable,
    ShortId,
    Signature,
    TimeMs,
    choices,
)

State = Annotated[str, choices("stored", "accepted", "included", "final", "void", "expired", "unknown")]
ReadableRecord = Annotated[JsonObject, Readable(CallRecord)]
ReadableProof = Annotated[JsonObject, Readable(VotingProof)]


class Point(Struct):
    """The position of a block in the chain."""

    height: Count
    slot: int
    """The slot number; -1 for the genesis."""
    time_ms: TimeMs
    block_id: Id


class Head(Struct):
    """The tip of the best chain and the latest final block."""

    chain_id: Id
    head: Point
    final: Point


class BlockHeading(Struct):
    """A block without its transactions."""

    block_id: Id
    time_ms: TimeMs
    is_on_best_chain: bool
    is_final: bool
    header: Annotated[JsonObject, Readable(block.Header)]
    signature: Signature
    certificate: Annotated[JsonObject, Readable(block.Certificate)] | None


class BlockItem(Struct):
    """A transaction in a block."""

    tx_id: Id
    void: list[Count]
    """Indexes of the transaction's duplicate records, which are not counted."""


class Block(BlockHeading):
    """A block and its position in the chain."""

    transactions: list[BlockItem]


class Promise(Struct):
    """The state of a transaction or record, and the block that contains it."""

    state: State
    height: int | None
    block_id: Id | None
    first_height: Count = 1
    """The node has the final blocks from this height on. An `unknown` transaction may be in an earlier one."""


class TransactionState(Struct):
    """The state of a transaction."""

    tx_id: Id
    state: State
    height: int | None
    void: list[Count]
    """Indexes of the transaction's duplicate records, which are not counted."""


class Conflicts(Struct):
    """The duplicates in a transaction that contradict the records that count."""

    indexes: list[Count]
    """Indexes of the duplicates that have other times or another SIP response code."""


class Promises(Head):
    """The states of several transactions, in the order requested."""

    now_ms: TimeMs
    """The node's current time."""
    promises: list[TransactionState]
    first_height: Count = 1
    """The node has the final blocks from this height on. An `unknown` transaction may be in an earlier one."""


class Transaction(Struct):
    """A transaction with its records or, for other transaction kinds, its payload."""

    tx_id: Id
    promise: Promise
    void: list[Count]
    """Indexes of the transaction's duplicate records, which are not counted."""
    envelope: Annotated[JsonObject, Readable(transaction.Envelope)]
    signature: Signature
    records: list[ReadableRecord]
    payload: JsonObject | None
    """The format depends on the transaction kind; see docs/spec/protocol.md. Null for record transactions."""


class Flag(Struct):
    """A value in a record that is valid but suspicious; see docs/spec/rules.md."""

    name: Annotated[str, choices(*FLAGS)]
    field: str
    """Path of the field to check first."""
    value: int | str
    """The value in the record."""
    bound: int | str
    """The expected value or limit."""
    message: str
    """A human-readable explanation."""


class ShreddedField(Struct):
    """A private field that has been erased."""

    shredded_ms: TimeMs | None
    """When the field was erased. Null if unknown, or if a party to the call requested the erasure."""
    reason: str
    """The reason given by the operator."""
    leaf: Id | None
    """The field's Merkle leaf hash, which is needed to prove the other fields. Null if all fields were erased."""


class PrivateShown(Struct):
    """The private fields of a record that are still in the vault."""

    caller: PrivateField | ShreddedField
    callee: PrivateField | ShreddedField
    call_id: PrivateField | ShreddedField
    from_tag: PrivateField | ShreddedField
    to_tag: PrivateField | ShreddedField
    addresses: PrivateField | ShreddedField
    raw: PrivateField | ShreddedField


class Record(Struct):
    """A record with its state and its flags."""

    tx_id: Id
    index: Count
    member_id: MemberName
    record_key: ShortId
    promise: Promise
    record: ReadableRecord
    flags: list[Flag]
    """Computed on each request and not stored on the chain. Empty if nothing is suspicious."""
    written_flags: list[str]
    """Names of the member-defined rules and service levels that flag the record."""
    private: PrivateShown | UnsetType | None = UNSET
    """Requires the `private` role on a node of the record's carrier. Null if the fields are not in the vault."""
    replaced_by: str | UnsetType = UNSET
    """The record's new URL, if its transaction expired and this node has signed it again."""
    refusal: str | UnsetType = UNSET
    """Why this node could not sign the record again. The record is kept, but will not reach the chain."""


class Health(Struct):
    """Whether the node is synchronised and able to store records."""

    status: Annotated[str, choices("ok", "syncing", "joining", "alone", "stalled", "disk-full", "damaged")]
    head_height: Count
    final_height: Count
    reason: str | UnsetType = UNSET
    """Why the node is unhealthy."""


class Probe(Struct):
    """The answer to a liveness or readiness probe."""

    status: Annotated[str, choices("ok", "unavailable")]
    reason: str | UnsetType = UNSET
    """Why CDRs cannot be stored."""


class FinalProof(Struct):
    """The proof of the latest final block."""

    final: ReadableProof | None
    """Null until the first block is final."""


class SetChanges(Struct):
    """One proof for each change of the voting set, in order."""

    set_changes: list[ReadableProof]


class Headers(Struct):
    """Consecutive headers of the best chain, in ascending order."""

    headers: list[Annotated[JsonObject, Readable(block.SealedHeader)]]


class MerklePath(Struct):
    """An RFC 6962 inclusion or consistency proof."""

    path: list[Id]
    """The proof's hashes, ordered from leaf to root."""


class Cosigned(Struct):
    """The latest cosigned checkpoint."""

    height: Count
    cosignatures: Count
    """Number of witnesses that have cosigned the checkpoint."""

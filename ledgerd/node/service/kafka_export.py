"""Publishes final records to a Kafka topic, each with its receipt, in the order of the chain.

The position is stored after the brokers have confirmed all records up to it: after a crash some records are published
again, but none is lost.

Source: docs/connect/kafka.md, "Final records".
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from consensus.held_blocks import read_held_blocks
from ledger.block import Block
from ledger.cdr import read_record, record_key_of
from ledger.codec import encode
from ledger.commitment import check_field
from ledger.errors import ConfigError, FieldError, InvalidProof, LedgerError
from ledger.genesis import Genesis
from ledger.storage.store import KeySpace, Store
from ledger.transaction import Transaction
from ledgerd.audit.proofs.final_block import FinalBlock, ProofReader
from ledgerd.audit.receipts.block_receipts import make_receipt_template, transactions_of
from ledgerd.audit.receipts.revealed_fields import RevealedField, parse_private_fields, revealed_to_json
from ledgerd.base.kafka.topic_address import TopicAddress, parse_topic_address
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.process_channel import ChildProcess
from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.node.core.final_blocks import read_final_blocks
from ledgerd.node.core.monitoring.node_status import KafkaExportStatus
from ledgerd.node.service.kafka_export_worker import BatchResult, ExportBatch, ExportTarget, ProvenTransaction
from ledgerd.node.service.node import Node
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.config.options import NodeConfig

ROW: Final = KeySpace.META.value + b"handed-on"
BATCH_RECORDS: Final = 5_000
"""A batch ends with the block in which it reaches this number of records."""
BATCH_BLOCKS: Final = 500
"""Maximum number of blocks in a batch."""
SAVE_BLOCKS: Final = 1_000
"""The position is saved after this many blocks, even if none of them has records to publish."""
CHECK_S: Final = 0.5
RETRY_S: Final = 5.0


class ExportPosition(msgspec.Struct, frozen=True):
    """The saved position of an export: topic and height."""

    topic: str
    """The address of the topic. If the configuration names another topic, this position is ignored."""
    height: int
    """Height of the last block that was published completely."""


PrivateFields = Callable[[Transaction], dict[int, bytes]]
"""Returns private fields for the receipts of a transaction, by index of the record."""


class PublishingProcess(ChildProcess):
    """The process of ``ledgerd.node.service.kafka_export_worker``, which publishes batches of records."""

    def __init__(self, address: TopicAddress, kafka_config: Path | None) -> None:
        """Start the process. Raises OSError."""
        super().__init__("ledgerd.node.service.kafka_export_worker")
        self.send(msgspec.msgpack.encode(ExportTarget(address.brokers, address.topic, str(kafka_config or ""))))

    def publish(self, batch: ExportBatch) -> BatchResult:
        """Publish a batch and return the result. Raises OSError or EOFError if the process has ended."""
        self.send(msgspec.msgpack.encode(batch))
        return msgspec.msgpack.decode(self.receive(), type=BatchResult)


class _NextBatch(NamedTuple):
    """The records to publish next, and the last block that was searched for them."""

    batch: ExportBatch
    height: int
    """Height of the last block that was searched."""


class KafkaExport:
    """Publishes the final records in a node's store to a Kafka topic."""

    def __init__(
        self,
        store: Store,
        genesis: Genesis,
        address: TopicAddress,
        *,
        member_id: Callable[[], str | None] | None,
        final_height: Callable[[], int],
        write_row: Callable[[bytes], Awaitable[None]],
        start: Callable[[], PublishingProcess],
        begins_at_end: bool = False,
        shown: PrivateFields | None = None,
    ) -> None:
        """write_row: writes the export's position to the store. start: starts the process that publishes.

        member_id: returns the member whose records are published, or None while the node does not know its member yet.
        If ``member_id`` itself is None, the records of all members are published.
        final_height: returns the height of the final block.
        begins_at_end: at the first start, skip blocks that are final already.
        shown: returns private fields to publish with the records.
        """
        self._store = store
        self._genesis = genesis
        self._address = address
        self._member_id = member_id
        self._final_height = final_height
        self._write_row = write_row
        self._start = start
        self._begins_at_end = begins_at_end
        self._shown = shown
        self._reader = ProofReader(store, genesis)
        self._worker: PublishingProcess | None = None
        self._height = self._saved_height = -1
        self._records = 0
        self._problem = ""
        self._log = get_log("handing on")

    def status(self) -> KafkaExportStatus:
        """Return how far the export is, and the reason if it fails at present."""
        return KafkaExportStatus(str(self._address), max(self._height, 0), self._records, self._problem)

    async def run(self) -> None:
        """Publish records until cancelled."""
        try:
            while True:
                pause_s = CHECK_S
                try:
                    if await self.publish_next_blocks():
                        pause_s = 0.0
                    self._set_problem("")
                except (LedgerError, OSError, EOFError) as error:
                    self._end_worker()
                    what = "the export process exited and is being restarted"
                    self._set_problem(error.sentence() if isinstance(error, LedgerError) else what)
                    pause_s = RETRY_S
                await asyncio.sleep(pause_s)
        finally:
            self._end_worker()

    async def publish_next_blocks(self) -> bool:
        """Publish the records of the next final blocks; return whether there were any blocks. Raises LedgerError."""
        if self._height < 0:
            self._height = await self._load_position()
        member_id = self._member_id() if self._member_id is not None else None
        if self._final_height() <= self._height or (self._member_id is not None and member_id is None):
            return False
        gathered = await run_in_thread(lambda: self._read_next_batch(member_id))
        if gathered is None:
            return False
        if gathered.batch.transactions:
            worker = self._worker = self._worker or self._start()
            answer = await run_in_thread(lambda: worker.publish(gathered.batch))
            if answer.fault:
                raise ExportFailed(answer.fault)
            self._records += answer.records
        self._height = gathered.height
        if gathered.batch.transactions or self._height - self._saved_height >= SAVE_BLOCKS:
            # After a crash before this, they are published again.
            await self._save_position(self._height)
        return True

    async def _save_position(self, height: int) -> None:
        await self._write_row(msgspec.json.encode(ExportPosition(str(self._address), height)))
        self._saved_height = height

    async def _load_position(self) -> int:
        begin = await run_in_thread(self._last_height_to_skip)
        # Saved at once: otherwise a restart would begin at another block.
        await self._save_position(begin)
        return begin

    def _last_height_to_skip(self) -> int:
        """Return the height after which to publish: the saved position, or for a new topic the configured beginning."""
        row = self._store.get(ROW)
        position = None if row is None else msgspec.json.decode(row, type=ExportPosition)
        if position is not None and self._address.is_same_topic(parse_topic_address(position.topic, where="handed-on")):
            return position.height
        begin = self._final_height() if self._begins_at_end else read_held_blocks(self._store).goal_height - 1
        self._log.info("kafka export started", topic=str(self._address), after_block=begin)
        return begin

    def _read_next_batch(self, member_id: str | None) -> _NextBatch | None:
        """Return the next final records with proofs; None if there are no new final blocks. Raises StoreError.

        member_id: only records of this member; None: of all members.
        """
        view = self._reader.final_block()
        if view is None or view.header.height <= self._height:
            return None
        batch = ExportBatch([])
        records = 0
        height = self._height
        # If a block is missing, the export waits, and shows that as its problem.
        for block in read_final_blocks(self._store, height + 1, min(view.header.height, height + BATCH_BLOCKS)):
            height += 1
            records += self._add_block(batch, view, block, member_id)
            if records >= BATCH_RECORDS:
                break
        return _NextBatch(batch, height)

    def _add_block(self, batch: ExportBatch, view: FinalBlock, block: Block, member_id: str | None) -> int:
        records = 0
        for position, transaction in transactions_of(self._store, block, member_id):
            common = make_receipt_template(self._reader, view, self._genesis, block, position, transaction)
            proven = ProvenTransaction(encode(transaction), common.receipt, common.void_bitmap)
            if self._shown is not None:
                proven.shown = self._shown(transaction)
            batch.transactions.append(proven)
            records += len(transaction.items)
        return records

    def _set_problem(self, problem: str) -> None:
        if problem and problem != self._problem:
            self._log.error("kafka export: publishing failed", why=problem)
        elif self._problem and not problem:
            self._log.info("kafka export: publishing resumed")
        self._problem = problem

    def _end_worker(self) -> None:
        worker = self._worker
        self._worker = None
        if worker is not None:
            worker.close()


def private_fields_reader(vault: Vault, names: Sequence[str]) -> PrivateFields:
    """Return a function that reads the private fields ``names`` of a transaction's records from the vault."""

    def show(transaction: Transaction) -> dict[int, bytes]:
        shown = {}
        for index, item in enumerate(transaction.items):
            record = read_record(item)
            view = vault.private_view(record_key_of(transaction.envelope.member_id, record))
            if view is None:
                continue
            fields = []
            # Erased fields are missing, and of duplicate records the vault has only one.
            with contextlib.suppress(FieldError, InvalidProof):
                for name in names:
                    if name in view.fields:
                        one = RevealedField(*view.prove(name))
                        check_field(one.field, list(one.path), record.party_commitment)
                        fields.append(revealed_to_json(one))
            if fields:
                shown[index] = msgspec.json.encode(fields)
        return shown

    return show


def make_kafka_export(config: NodeConfig, node: Node, vault: Vault | None) -> KafkaExport | None:
    """Return the configured export, None if there is none. Raises ConfigError for private fields without a vault."""
    address = config.publish_to
    shown = None
    if address is None:
        return None
    if config.publish_fields:
        if vault is None:
            hint = (
                "A node stores private fields only for calls submitted directly to it; a standalone agent "
                "stores them in its own vault"
            )
            raise ConfigError("this node has no private fields", where="--publish-fields", hint=hint)
        try:
            shown = private_fields_reader(vault, parse_private_fields(config.publish_fields))
        except FieldError as error:
            raise ConfigError.from_error(error, where="--publish-fields", actual=config.publish_fields) from None
    found = KafkaExport(
        node.store,
        node.genesis,
        address,
        member_id=None if config.publish_records == "all" else lambda: node.member_id,
        final_height=lambda: node.engine.final.height,
        write_row=lambda row: node.write_rows([(ROW, row)]),
        start=lambda: PublishingProcess(address, config.kafka_config),
        begins_at_end=config.publish_begin == "end",
        shown=shown,
    )
    node.kafka_export = found.status
    return found


class ExportFailed(LedgerError):
    """The Kafka brokers refuse records."""

    code = "not-handed-on"

"""Follows the records that a node has acknowledged until they are final, and signs them again if they expire.

A transaction also counts as expired once the revocation of its key is final.

Source: docs/develop/api.md, "Expired records".
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from ledger.cdr import CallRecord, read_record, read_records
from ledger.codec import decode
from ledger.errors import ConfigError, InvalidTransaction, LedgerError
from ledger.genesis import Role
from ledger.state.daily_record_digests import earliest_setup_minute
from ledger.state.transition import block_time_ms
from ledger.state.validation import record_keys
from ledger.transaction import Transaction
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.intake.cdr.record_checks import check_valid
from ledgerd.intake.vault import packed_transactions as stored
from ledgerd.intake.vault.packed_transactions import ExpiredRecord, PackedTransaction
from ledgerd.intake.vault.vault import Vault
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.record_intake import RecordIntake, VaultWriter
from ledgerd.node.api.views import is_revoked_for_good, is_signer_revoked

if TYPE_CHECKING:
    from ledgerd.intake.agent.delivery.outbox import SignedTransaction

POLL_S: Final = 2.0
STEP_TRANSACTIONS: Final = 2_000
"""The most transactions whose status is looked up in one step, which takes some milliseconds of the event loop."""
REPORTED_MS: Final = 7 * DAY_MS
"""How long the status counts a record that can no longer be recorded. The record itself is kept."""


class RecordFollower:
    """Works through ``RecordIntake.unfinal``, and keeps the node's figures about it up to date."""

    def __init__(self, node: Backend, intake: RecordIntake, writer: VaultWriter, now_ms: Callable[[], int]) -> None:
        self._node = node
        self._intake = intake
        self._unfinal = intake.unfinal
        self._writer = writer
        self._now_ms = now_ms
        self._is_loaded = False
        self._count_due_ms = 0
        self._log = get_log("api")

    async def run(self) -> None:
        """Take steps until cancelled."""
        while True:
            with self._node.failed_jobs.attempt(
                "following acknowledged records", LedgerError, self._log.error, "delivery failed, records kept"
            ):
                await self.step()
            await poll_until(lambda: self._unfinal or self._count_due_ms <= self._now_ms(), POLL_S)

    async def step(self) -> None:
        """Forget final transactions, and bring those that the node has dropped on their way. Raises LedgerError."""
        if not self._is_loaded:
            for packed in await self._writer.run(stored.list_packed):
                # The clock may have been set back since.
                self._unfinal[packed.tx_id] = packed._replace(taken_ms=min(packed.taken_ms, self._now_ms()))
            self._is_loaded = True
        finished, dropped = self._sort_next()
        counters = self._node.counters
        counters.oldest_unfinal_ms = min((packed.taken_ms for packed in self._unfinal.values()), default=None)
        if finished:
            await self._writer.run(partial(stored.delete_packed, tx_ids=finished))
        for packed in dropped:
            try:
                await self._deliver(packed)
            except LedgerError as error:
                # This must not hold up the others.
                self._log.error("delivery failed, records kept", error=error.sentence())
        if self._count_due_ms <= self._now_ms():
            count = partial(stored.count_refused, since_ms=self._now_ms() - REPORTED_MS)
            counters.unrecordable_records = await self._writer.run(count)
            self._count_due_ms = self._now_ms() + HOUR_MS

    def _sort_next(self) -> tuple[list[bytes], list[PackedTransaction]]:
        """Return which of the next transactions are finished, and which need help. The others go to the back."""
        finished = []
        dropped = []
        can_sign = self._can_sign()
        for tx_id in list(islice(self._unfinal, STEP_TRANSACTIONS)):
            packed = self._unfinal.pop(tx_id)
            status = self._node.transaction_status(tx_id)
            if status is not None and status.state in {"final", "void"}:
                finished.append(tx_id)
                continue
            self._unfinal[tx_id] = packed
            is_lost = status is None or (status.state == "expired" and self._has_expired(packed))
            is_waiting = status is not None and status.state != "included"
            if is_lost or (is_waiting and can_sign and is_signer_revoked(self._node, tx_id)):
                dropped.append(packed)
        return finished, dropped

    def _can_sign(self) -> bool:
        """Return whether the node's own submit key is active. It may be the revoked one, or not be known yet."""
        key = self._node.submit_key
        state = self._node.engine.head.chain.state
        return key is not None and state.key_with_role(key.key_id, Role.SUBMIT) is not None

    def _has_expired(self, packed: PackedTransaction) -> bool:
        """Return whether no block can contain it. The node's clock cannot tell: others may have sealed it in time."""
        engine = self._node.engine
        is_past = block_time_ms(self._node.genesis, engine.final.slot) >= packed.expires_ms
        return is_past and engine.final_height(packed.tx_id) is None

    async def _deliver(self, packed: PackedTransaction) -> None:
        raw = await self._writer.run(partial(stored.read_packed, tx_id=packed.tx_id))
        if raw is None:
            del self._unfinal[packed.tx_id]
            return
        transaction = decode(raw, Transaction)
        if is_revoked_for_good(self._node, transaction.envelope.key_id):
            # Blocks may have arrived while the vault was read.
            if not self._can_sign() or self._node.engine.final_height(packed.tx_id) is not None:
                return
        elif not self._has_expired(packed):
            # The store has lost it or never had it, or new rules refuse one of its records.
            (result,) = await self._node.submit_transactions([raw])
            if result.error is None:
                return
            if not isinstance(result.error, InvalidTransaction):
                raise result.error
        keys = record_keys(transaction.envelope.member_id, read_records(transaction.items))
        async with self._intake.claiming(keys):
            await self._replace(packed, dict(zip(keys, transaction.items, strict=True)))

    async def _replace(self, packed: PackedTransaction, items: dict[bytes, bytes]) -> None:
        """Sign the records that the chain still accepts. items: all of the transaction's, by their keys."""
        rows = await self._writer.find(list(items))
        # A sender may have submitted a record again.
        positions = {key: (row.tx_id, row.index) for key, row in rows.items() if row.tx_id not in {None, packed.tx_id}}
        refusals = {key: self._refusal_of(read_record(item)) for key, item in items.items() if key not in positions}
        signed = self._sign({key: items[key] for key, refusal in refusals.items() if not refusal})
        for new in signed:
            positions.update({key: (new.tx_id, index) for index, key in enumerate(new.keys)})
        records = []
        for index, (key, item) in enumerate(items.items()):
            record = ExpiredRecord(packed.tx_id, index, item, self._now_ms(), refusal=refusals.get(key, ""))
            new_tx_id, new_index = positions.get(key, (None, 0))
            records.append(record._replace(new_tx_id=new_tx_id, new_index=new_index))
        replacements = [(PackedTransaction(new.tx_id, packed.taken_ms, new.expires_ms), new.raw) for new in signed]

        def commit(vault: Vault) -> None:
            # Only positions change, so erased fields stay erased. After a crash, a later step submits these.
            with vault.transaction(record_keys_by_transaction=[(new.tx_id, new.keys) for new in signed]) as db:
                stored.mark_expired(db, packed.tx_id, records)
                stored.add_packed(db, replacements)

        await self._writer.run(commit)
        del self._unfinal[packed.tx_id]
        self._unfinal.update({new.tx_id: new for new, _ in replacements})
        self._report(packed, records)
        if signed:
            await self._node.submit_transactions([new.raw for new in signed])

    def _refusal_of(self, record: CallRecord) -> str:
        """Return why the chain no longer accepts a record; empty if it does."""
        state = self._node.engine.head.chain.state
        # By the chain's time, so that a wrong clock on this node gives up no record.
        time_ms = max(block_time_ms(self._node.genesis, self._node.engine.final.slot), record.end_ms)
        horizon_ms = earliest_setup_minute(state) * MINUTE_MS
        try:
            check_valid(
                record, rules=self._node.rules, parameters=state.parameters, now_ms=time_ms, horizon_ms=horizon_ms
            )
        except LedgerError as error:
            return error.sentence()
        return ""

    def _sign(self, items: dict[bytes, bytes]) -> list[SignedTransaction]:
        # Imported late: most nodes never need the agent's modules.
        from ledgerd.intake.agent.delivery.outbox import SignableRecord, Signer

        node = self._node
        if node.submit_key is None or node.member_id is None:
            raise ConfigError("a submit key is required to sign expired records again", where="--submit-key")
        parameters = node.engine.head.chain.state.parameters
        signer = Signer(node.submit_key, member_id=node.member_id, chain_id=node.chain_id, parameters=parameters)
        records = [SignableRecord(item, key, kind=0, taken_ms=0) for key, item in items.items()]
        # A clock that is far behind would sign what has already expired.
        time_ms = max(self._now_ms(), block_time_ms(node.genesis, node.engine.final.slot))
        return signer.pack(records, now_ms=time_ms)

    def _report(self, packed: PackedTransaction, records: list[ExpiredRecord]) -> None:
        refused = [record for record in records if record.refusal]
        if len(refused) < len(records):
            self._log.info(
                "expired records signed again", tx_id=packed.tx_id.hex(), records=len(records) - len(refused)
            )
        for record in refused:
            url = f"/v1/records/{record.tx_id.hex()}/{record.tx_index}"
            self._log.error("acknowledged record cannot be recorded", url=url, error=record.refusal)
            self._count_due_ms = 0

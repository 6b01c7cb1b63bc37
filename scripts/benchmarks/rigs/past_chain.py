"""Seals a valid chain of several producers in past slots, much faster than real time."""

import random
from collections import deque
from collections.abc import Sequence
from itertools import cycle, islice
from pathlib import Path
from typing import Final

from harness.synthetic_records import Traffic, generate_records
from msgspec.structs import replace

from consensus.engine import Engine
from ledger.block import Block, Vote
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.genesis import chain_id_of
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction, KeyOf, check_transaction
from ledger.storage.store import Store, WriteBatch
from ledger.transaction import make_transaction
from ledger.util.time_units import HOUR_MS
from ledgerd.setup.cluster import Cluster

SAMPLE_RECORDS: Final = 4_000
"""Records are drawn from this many, each time as another call."""
FINALITY_SLOTS: Final = 2
"""The slots after a block until it is final."""


class PastChain:
    """The producers of a network, which hear each other at once and do not verify each other's signatures.

    Attributes:
        records: the number submitted so far.
    """

    def __init__(self, cluster: Cluster, stores: Sequence[Store]) -> None:
        """stores: one for each producer; these are the first nodes of ``cluster``."""
        self.records = 0
        self._genesis = cluster.genesis
        self._chain_id = chain_id_of(cluster.genesis)
        self._places = cluster.nodes[: len(stores)]
        self._submit_keys = [_read_key(place.home / "submit.pem") for place in self._places]
        self._rules = RuleSetCache()
        self._stores = stores
        self._bodies: list[tuple[bytes, bytes]] = []
        self._engines = [
            Engine(
                cluster.genesis,
                store,
                key=_read_key(place.home / "node.pem"),
                check=self._check,
                supported_rules=self._rules,
                is_valid=_accept,
            )
            for place, store in zip(self._places, stores, strict=True)
        ]
        traffic = Traffic(seed=1, start_ms=cluster.genesis.genesis_time_ms)
        self._samples = cycle(islice(generate_records(traffic), SAMPLE_RECORDS))
        self._random = random.Random(1)  # noqa: S311 - sample data

    @property
    def final_height(self) -> int:
        """The height of the last final block."""
        return self._engines[0].final.height

    def submit(self, producer: int, count: int, slot: int) -> None:
        """Submit a transaction with ``count`` calls that ended just before a slot."""
        time_ms = self._time_ms(slot)
        transaction = make_transaction(
            [self._make_record(time_ms - 500) for _ in range(count)],
            key=self._submit_keys[producer],
            member_id=self._places[producer].member_id,
            chain_id=self._chain_id,
            created_ms=time_ms - 200,
            expires_ms=time_ms + HOUR_MS,
        )
        raw = encode(transaction)
        checked = self._engines[0].check_transaction(raw)
        self._bodies.append((checked.tx_id, raw))
        for engine in self._engines:
            engine.add_transaction(checked)
        self.records += count

    def pass_slot(self, slot: int) -> None:
        """Let the slot's producer seal a block, and the others vote for it."""
        time_ms = self._time_ms(slot)
        rows: list[list[tuple[bytes, bytes | None]]] = [[] for _ in self._engines]
        messages: deque[tuple[int, Block | Vote]] = deque()

        def collect(index: int) -> None:
            ready = self._engines[index].take_ready()
            rows[index] += ready.puts
            messages.extend((index, message) for message in ready.messages)

        for index, engine in enumerate(self._engines):
            engine.handle_timer(now_ms=time_ms)
            collect(index)
        while messages:
            sender, message = messages.popleft()
            for index, engine in enumerate(self._engines):
                if index == sender:
                    continue
                if isinstance(message, Block):
                    engine.receive_block(message, now_ms=time_ms)
                else:
                    engine.receive_vote(message, now_ms=time_ms)
                collect(index)
        for engine, store, puts in zip(self._engines, self._stores, rows, strict=True):
            store.write(WriteBatch(puts, self._bodies))
            engine.written()
        self._bodies = []

    def finalise(self, slot: int) -> None:
        """Pass the slots after ``slot`` that make its block final. Raises RuntimeError if a record is left out."""
        for later in range(FINALITY_SLOTS):
            self.pass_slot(slot + 1 + later)
        if pending := self._engines[0].pool.records:
            raise RuntimeError(f"{pending:,} records are not final after slot {slot:,}")

    def _time_ms(self, slot: int) -> int:
        return self._genesis.genesis_time_ms + slot * self._genesis.parameters.slot_ms

    def _make_record(self, end_ms: int) -> bytes:
        sample = next(self._samples)
        shift_ms = end_ms - sample.end_ms
        record = replace(
            sample,
            party_commitment=self._random.randbytes(32),
            call_commitment=self._random.randbytes(16),
            setup_ms=sample.setup_ms + shift_ms,
            answer_ms=sample.answer_ms and sample.answer_ms + shift_ms,
            end_ms=end_ms,
        )
        return encode(record)

    def _check(self, raw: bytes, key_of: KeyOf, state: State | None) -> CheckedTransaction:
        rules = self._rules.common_checks if state is None else self._rules.rules_of(state)
        return check_transaction(raw, chain_id=self._chain_id, key_of=key_of, rules=rules, is_valid=_accept)


def _accept(_public_key: bytes, _digest: bytes, _signature: bytes) -> bool:
    return True


def _read_key(path: Path) -> PrivateKey:
    return PrivateKey.from_pem(path.read_bytes(), where=path.name)

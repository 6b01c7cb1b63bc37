"""A billion calls a day: one node after an hour of such traffic, and an audit of its chain.

The hour is sealed by the node's engine on a simulated clock, so it takes only as long as its processing. A node then
starts from that store and takes the next minutes. It has no peers, no API and no table of records.
"""

import asyncio
import gc
import random
import resource
import struct
import tempfile
import time
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.report import Figure
from benchmarks.rigs.processes import pin_to_one_core
from benchmarks.rigs.traffic import prepare_records, read_batches
from benchmarks.scale import scaled, sized
from consensus.engine import Engine
from consensus.pending_transactions import PENDING
from ledger.cdr import read_records
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.genesis import VERSION_NEWEST, Candidate, Delegation, Genesis, GenesisMember, MemberKey, Role
from ledger.rules.ruleset import default_rule_set_pin
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction, KeyOf, check_transaction
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import WriteBatch
from ledger.transaction import make_transaction
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.audit.chain.source import DirectorySource
from ledgerd.audit.chain.verify import verify_chain
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.service.node import Node
from ledgerd.setup.founding import DEFAULT_PARAMETERS

MEMBERS: Final = 21
RECORDS_PER_MEMBER_S: Final = scaled(550, 5)
"""47.5 million a day for each member, a billion together."""
SECONDS: Final = sized(3_600, 12)
MEASURED_SECONDS: Final = sized(300, 6)
"""Traffic that the node takes afterwards."""
UNFINAL_RECORDS_MAX: Final = 100_000
SAMPLE_RECORDS: Final = scaled(50_000, 1_000)
FINISH_S: Final = 120
LATE_SHARE: Final = 0.01
LATE_MS_MAX: Final = 34 * DAY_MS
DUPLICATE_SHARE: Final = 0.001
LATE_FILE_RECORDS: Final = 1_000
BYTES_MAX: Final = 120 + 16
"""The bound for a quiet chain, plus the record's key in the pages of its busy minute."""
_TIME: Final = struct.Struct(">BQ")
"""A time in an encoded record, behind MessagePack's marker."""


class Calls:
    """Makes encoded records quickly, by giving the calls of a sample other identities and times."""

    def __init__(self) -> None:
        self._random = random.Random(1)  # noqa: S311 - the same traffic each time
        self._earlier: list[deque[bytes]] = [deque(maxlen=600) for _ in range(MEMBERS)]
        self._sample = []
        for batch in read_batches(prepare_records(SAMPLE_RECORDS), SAMPLE_RECORDS):
            for item, call in zip(batch, read_records(batch), strict=True):
                head, _, rest = item.partition(call.call_commitment)
                tail = rest[len(encode([call.setup_ms, call.answer_ms, call.end_ms])) - 1 :]
                talk_ms = call.end_ms - call.answer_ms if call.answer_ms else None
                self._sample.append((head, call.end_ms - call.setup_ms, talk_ms, tail))

    def make(self, end_ms: int) -> bytes:
        """Return a call that ended at ``end_ms``."""
        head, length_ms, talk_ms, tail = self._sample[int(self._random.random() * len(self._sample))]
        answer = b"\x00" if talk_ms is None else _TIME.pack(0xCF, end_ms - talk_ms)
        setup, end = _TIME.pack(0xCF, end_ms - length_ms), _TIME.pack(0xCF, end_ms)
        return b"".join((head, self._random.randbytes(16), setup, answer, end, tail))

    def of_second(self, member: int, until_ms: int) -> list[bytes]:
        """Return the records that a member delivers in the second before ``until_ms``."""
        draw, earlier = self._random.random, self._earlier[member]
        records = []
        for _ in range(RECORDS_PER_MEMBER_S):
            kind = draw()
            if kind < DUPLICATE_SHARE and earlier:
                records.append(earlier[int(draw() * len(earlier))])
            else:
                records.append(self.make(until_ms - int(draw() * (LATE_MS_MAX if kind > 1 - LATE_SHARE else 1_000))))
        earlier.append(records[-1])
        return records


class Chain:
    """A chain of MEMBERS members, of which the first seals every block."""

    def __init__(self, directory: Path) -> None:
        self._keys = [PrivateKey.from_seed(b"dense %d" % number) for number in range(MEMBERS)]
        node_key = self.node_key = PrivateKey.from_seed(b"dense node")
        members = [
            GenesisMember(f"m{number:02}", 1, [MemberKey(key.public_key, Role.SUBMIT | Role.GOVERN)], None)
            for number, key in enumerate(self._keys)
        ]
        keys = [MemberKey(node_key.public_key, Role.NODE), *members[0].keys]
        members[0] = GenesisMember("m00", 1, keys, Candidate(node_key.key_id, "", ""))
        rules = default_rule_set_pin(DEFAULT_PARAMETERS.carbon_basis, VERSION_NEWEST)
        start_ms, delegations = now_ms() - (SECONDS + MEASURED_SECONDS + 60) * 1_000, [Delegation("m00", "m00", 1)]
        self.genesis = Genesis(VERSION_NEWEST, "dense", start_ms, DEFAULT_PARAMETERS, members, delegations, rules)
        self.store = LevelStore(directory)
        self._rules = RuleSetCache()
        self.engine = Engine(self.genesis, self.store, key=node_key, check=self._check, supported_rules=self._rules)
        self.time_ms = start_ms
        self._chain_id = self.engine.chain_id

    def _check(self, raw: bytes, key_of: KeyOf, state: State | None) -> CheckedTransaction:
        rules = self._rules.common_checks if state is None else self._rules.rules_of(state)
        return check_transaction(raw, chain_id=self.engine.chain_id, key_of=key_of, rules=rules)

    def sign(self, records_by_member: Sequence[list[bytes]], created_ms: int) -> list[bytes]:
        """Return a transaction of each member."""
        sign = partial(
            make_transaction, chain_id=self._chain_id, created_ms=created_ms, expires_ms=created_ms + HOUR_MS
        )
        return [
            encode(sign(records, key=self._keys[number], member_id=f"m{number:02}"))
            for number, records in enumerate(records_by_member)
        ]

    def pass_slot(self, records_by_member: Sequence[list[bytes]] = ()) -> None:
        """Store a transaction of each member, and seal the next block."""
        raws = self.sign(records_by_member, self.time_ms)
        txs = [self.engine.check_transaction(raw) for raw in raws]
        bodies = [(tx.tx_id, raw) for tx, raw in zip(txs, raws, strict=True)]
        self.store.write(WriteBatch([(PENDING + tx.tx_id, b"") for tx in txs], bodies))
        for tx in txs:
            self.engine.add_transaction(tx)
        self.time_ms += self.genesis.parameters.slot_ms
        self.engine.handle_timer(now_ms=self.time_ms)
        self.store.write(WriteBatch(self.engine.take_ready().puts))
        self.engine.written()

    def finish(self) -> None:
        """Pass slots until everything is final. Raises RuntimeError if something is not."""
        for _ in range(4):
            self.pass_slot()
        if self.engine.pool.records:
            raise RuntimeError(f"{self.engine.pool.records:,} records are not final")


def run() -> list[Figure]:
    """Seal the hour, measure a node that goes on from there, and audit the chain."""
    calls = Calls()
    pin_to_one_core()
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        data = Path(directory) / "data"
        chain = Chain(data)
        with closing(chain.store):
            for _ in range(SECONDS):
                chain.pass_slot([calls.of_second(member, chain.time_ms) for member in range(MEMBERS)])
            chain.finish()
        del chain.engine
        gc.collect()
        with closing(LevelStore(data)) as store, asyncio.Runner() as runner:
            figures = runner.run(_measure_node(Node(chain.genesis, store, key=chain.node_key), chain, calls))
        began_s = time.process_time()
        with closing(DirectorySource(data)) as source:
            report = verify_chain(source, chain.genesis, jobs=1)
        if not report.ok:
            raise RuntimeError(f"the audit failed: {report.first_difference}")
        per_s = report.records / (time.process_time() - began_s)
        disk_bytes = sum(path.stat().st_blocks * 512 for path in data.rglob("*")) // report.records
    note = f"{report.records:,} records and {report.void:,} duplicates"
    return [
        *figures,
        Figure("dense_bytes_per_record", "a record of dense traffic on disk", disk_bytes, "B", BYTES_MAX, at_most=True),
        Figure("dense_audit_records_per_s", "audit of dense traffic", per_s, "/s", 200_000, note=note),
    ]


async def _measure_node(node: Node, chain: Chain, calls: Calls) -> list[Figure]:
    node.start()
    try:
        submitted, making_s, began_s = 0, 0.0, time.process_time()
        for _ in range(MEASURED_SECONDS):
            making_s -= time.thread_time()
            chain.time_ms += 1_000
            raws = chain.sign([calls.of_second(member, chain.time_ms) for member in range(MEMBERS)], now_ms())
            making_s += time.thread_time()
            await _submit(node, raws)
            submitted += MEMBERS * RECORDS_PER_MEMBER_S
            await _until_final(node, submitted - UNFINAL_RECORDS_MAX)
        await _until_final(node, submitted)
        per_s = submitted / (time.process_time() - began_s - making_s)
        step_ms = SECONDS * 1_000 // LATE_FILE_RECORDS
        raws = chain.sign([[calls.make(chain.time_ms - n * step_ms) for n in range(LATE_FILE_RECORDS)]], now_ms())
        began_s = time.thread_time()
        await _submit(node, raws)
        await _until_final(node, submitted + LATE_FILE_RECORDS)
        late_ms = 1_000 * (time.thread_time() - began_s)
    finally:
        await node.stop()
    peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    return [
        Figure("dense_records_per_s", "one node after an hour of dense traffic", per_s, "/s", target=50_000),
        Figure("dense_rss_mb", "its peak memory", peak_mb, "MB", target=600, at_most=True),
        Figure("late_file_ms", "1,000 records spread over that hour", late_ms, "ms", 500, at_most=True),
    ]


async def _submit(node: Node, raws: list[bytes]) -> None:
    for answer in await node.submit_transactions(raws):
        if answer.error is not None:
            raise answer.error


async def _until_final(node: Node, records: int) -> None:
    counters = node.driver.counters
    async with asyncio.timeout(FINISH_S):
        while counters.records_final + counters.records_void < records:  # noqa: ASYNC110 - a counter
            await asyncio.sleep(0.02)

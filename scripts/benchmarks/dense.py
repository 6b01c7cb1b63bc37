"""A billion calls a day: the engine and store of one node, and an audit of its chain, at the density of real traffic.

The clock is simulated, so an hour of traffic takes as long as its processing. There are no peers and no API.
"""

from __future__ import annotations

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

from benchmarks.processes import pin_to_one_core
from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.traffic import DAY_MS
from consensus.engine import Engine
from consensus.pending_transactions import PENDING
from ledger.cdr import CallRecord, Leg, ReleasedBy, Service
from ledger.codec import ZERO32, encode
from ledger.crypto import PrivateKey
from ledger.genesis import VERSION_NEWEST, Candidate, Delegation, Genesis, GenesisMember, MemberKey, Role
from ledger.rules.ruleset import default_rule_set_pin
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction, KeyOf, check_transaction
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import WriteBatch
from ledger.transaction import make_transaction
from ledgerd.audit.chain.source import DirectorySource
from ledgerd.audit.chain.verify import verify_chain
from ledgerd.runtime.clock import now_ms
from ledgerd.setup.founding import DEFAULT_PARAMETERS

MEMBERS: Final = 21
RECORDS_PER_MEMBER_S: Final = scaled(550, 5)
"""47.5 million a day for each member, a billion together."""
SECONDS: Final = scaled(3_600, 12)
MEASURED_SECONDS: Final = scaled(300, 6)
"""The last part of the traffic, whose CPU time counts."""
ANSWERED_SHARE: Final = 0.6
TALK_MEAN_MS: Final = 180_000
LATE_SHARE: Final = 0.01
LATE_MS_MAX: Final = 34 * DAY_MS
DUPLICATE_SHARE: Final = 0.001
LATE_FILE_RECORDS: Final = 1_000
_TIMES: Final = struct.Struct(">BQBQBQ")
"""Setup, answer and end in an encoded record, each behind MessagePack's marker."""


class Calls:
    """Makes encoded records quickly, by putting other identities and times into a template."""

    def __init__(self, at_ms: int) -> None:
        self._random = random.Random(1)  # noqa: S311 - the same traffic each time
        self._earlier: list[deque[bytes]] = [deque(maxlen=600) for _ in range(MEMBERS)]
        identity = b"\x55" * 16
        record = CallRecord(
            *(1, Service.VOICE, Leg.ORIGINATING, ZERO32, identity, at_ms, at_ms, at_ms),
            *(200, 16, ReleasedBy.CALLER, 0, 0, 0, 0, 0, None, None, None),
        )
        self._head, _, rest = encode(record).partition(identity)
        self._tail = rest[_TIMES.size :]

    def make(self, end_ms: int) -> bytes:
        """Return a call that ended at ``end_ms``; one that stands for an unanswered call has no talk time."""
        draw = self._random
        answer_ms = end_ms - int(draw.expovariate(1 / TALK_MEAN_MS)) * (draw.random() < ANSWERED_SHARE)
        times = _TIMES.pack(0xCF, answer_ms - int(draw.random() * 20_000), 0xCF, answer_ms, 0xCF, end_ms)
        return b"".join((self._head, draw.randbytes(16), times, self._tail))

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
    """A chain of MEMBERS members, of which the first seals every block.

    Attributes:
        cpu_s: CPU time for checking, sealing and storing; not for making and signing records.
    """

    def __init__(self, directory: Path) -> None:
        self._keys = [PrivateKey.from_seed(b"dense %d" % number) for number in range(MEMBERS)]
        node_key = PrivateKey.from_seed(b"dense node")
        members = [
            GenesisMember(f"m{number:02}", 1, [MemberKey(key.public_key, Role.SUBMIT | Role.GOVERN)], None)
            for number, key in enumerate(self._keys)
        ]
        keys = [MemberKey(node_key.public_key, Role.NODE), *members[0].keys]
        members[0] = GenesisMember("m00", 1, keys, Candidate(node_key.key_id, "", ""))
        rules = default_rule_set_pin(DEFAULT_PARAMETERS.carbon_basis, VERSION_NEWEST)
        start_ms, delegations = now_ms() - (SECONDS + 60) * 1_000, [Delegation("m00", "m00", 1)]
        self.genesis = Genesis(VERSION_NEWEST, "dense", start_ms, DEFAULT_PARAMETERS, members, delegations, rules)
        self.store = LevelStore(directory)
        self._rules = RuleSetCache()
        self.engine = Engine(self.genesis, self.store, key=node_key, check=self._check, supported_rules=self._rules)
        self.time_ms = start_ms
        self.cpu_s = 0.0

    def _check(self, raw: bytes, key_of: KeyOf, state: State | None) -> CheckedTransaction:
        rules = self._rules.common_checks if state is None else self._rules.rules_of(state)
        return check_transaction(raw, chain_id=self.engine.chain_id, key_of=key_of, rules=rules)

    def pass_slot(self, records_by_member: Sequence[list[bytes]] = ()) -> None:
        """Store a transaction of each member, and seal the next block."""
        sign = partial(
            make_transaction, chain_id=self.engine.chain_id, created_ms=self.time_ms, expires_ms=self.time_ms + 600_000
        )
        raws = [
            encode(sign(records, key=self._keys[number], member_id=f"m{number:02}"))
            for number, records in enumerate(records_by_member)
        ]
        began_s = time.process_time()
        txs = [self.engine.check_transaction(raw) for raw in raws]
        bodies = [(tx.tx_id, raw) for tx, raw in zip(txs, raws, strict=True)]
        self.store.write(WriteBatch([(PENDING + tx.tx_id, b"") for tx in txs], bodies))
        for tx in txs:
            self.engine.add_transaction(tx)
        self.time_ms += self.genesis.parameters.slot_ms
        self.engine.handle_timer(now_ms=self.time_ms)
        self.store.write(WriteBatch(self.engine.take_ready().puts))
        self.engine.written()
        self.cpu_s += time.process_time() - began_s

    def finish(self) -> None:
        """Pass slots until everything is final. Raises RuntimeError if something is not."""
        for _ in range(4):
            self.pass_slot()
        if self.engine.pool.records:
            raise RuntimeError(f"{self.engine.pool.records:,} records are not final")


def run() -> list[Figure]:
    """Seal the traffic, then a file of late records, and audit the chain."""
    pin_to_one_core()
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        chain = Chain(Path(directory))
        with closing(chain.store):
            figures = _measure_node(chain)
        genesis = chain.genesis
        del chain
        began_s = time.process_time()
        with closing(DirectorySource(Path(directory))) as source:
            report = verify_chain(source, genesis, jobs=1)
        if not report.ok:
            raise RuntimeError(f"the audit failed: {report.first_difference}")
        per_s = report.records / (time.process_time() - began_s)
    note = f"{report.records:,} records and {report.void:,} duplicates"
    return [*figures, Figure("dense_audit_records_per_s", "audit of dense traffic", per_s, "/s", 200_000, note=note)]


def _measure_node(chain: Chain) -> list[Figure]:
    calls = Calls(chain.time_ms)
    for second in range(SECONDS):
        if second == SECONDS - MEASURED_SECONDS:
            chain.cpu_s = 0.0
        chain.pass_slot([calls.of_second(member, chain.time_ms) for member in range(MEMBERS)])
    per_s = MEASURED_SECONDS * MEMBERS * RECORDS_PER_MEMBER_S / chain.cpu_s
    chain.finish()
    chain.cpu_s, step_ms = 0.0, SECONDS * 1_000 // LATE_FILE_RECORDS
    chain.pass_slot([[calls.make(chain.time_ms - number * step_ms) for number in range(LATE_FILE_RECORDS)]])
    chain.finish()
    peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    return [
        Figure("dense_records_per_s", "one engine after an hour of dense traffic", per_s, "/s", target=50_000),
        Figure("dense_rss_mb", "its peak memory", peak_mb, "MB", target=600, at_most=True),
        Figure("late_file_ms", "1,000 records spread over that hour", chain.cpu_s * 1e3, "ms", 500, at_most=True),
    ]

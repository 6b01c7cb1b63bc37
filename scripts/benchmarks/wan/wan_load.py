"""The load of the ``wan`` benchmarks: each member submits records to its own node, and notes when they are final."""

import itertools
import statistics
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from http import HTTPStatus
from itertools import batched
from typing import Final

from benchmarks.report import Figure
from benchmarks.rigs.traffic import CHUNK_RECORDS, LIFETIME_MS, prepare_records, read_batches
from benchmarks.scale import scaled
from benchmarks.wan.wan_chain import WanChain
from ledger.codec import encode
from ledger.genesis import chain_id_of
from ledger.transaction import make_transaction, tx_id_of
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.remote import ApiFault

SETTLE_S: Final = scaled(60.0, 30.0)
"""How long to wait for finality after a load has ended."""
ACKNOWLEDGE_S: Final = 180.0
RETRY_DELAY_S: Final = 0.5
BACK_PRESSURE: Final = frozenset({HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE})
STATES_PER_REQUEST: Final = 64


@dataclass(frozen=True, slots=True)
class Finality:
    """The seconds that transactions took to become final. Those that are still pending count with their wait so far."""

    waits_s: list[float]
    pending: int

    @property
    def median_s(self) -> float:
        return statistics.median(self.waits_s)

    @property
    def longest_s(self) -> float:
        return max(self.waits_s)

    def figure(self, key: str, label: str, value_s: float, target_s: float | None = None) -> Figure:
        """Return one of these times as a figure, with the others in its note."""
        note = f"median {self.median_s:.1f} s, longest {self.longest_s:.1f} s of {len(self.waits_s):,} transactions"
        if self.pending:
            note = f"a lower bound: {self.pending:,} never became final; {note}"
        return Figure(key, label, value_s, "s", target=target_s, at_most=True, note=note)


@cache
def sample_records(count: int) -> list[bytes]:
    """Return encoded records. Each member may submit all of them once, because a record's key includes its member."""
    return [record for batch in read_batches(prepare_records(count), count) for record in batch]


class Member:
    """A member that submits to its own node. Use it from one thread at a time.

    Attributes:
        record_bytes: the size of the records that it has signed.
    """

    def __init__(self, chain: WanChain, index: int, *, records_max: int = CHUNK_RECORDS) -> None:
        self.node = chain.nodes[index]
        self.record_bytes = 0
        self._client = self.node.new_client(ACKNOWLEDGE_S)
        self._chain_id = chain_id_of(chain.cluster.genesis)
        self._key = read_key(self.node.place.home / "submit.pem", is_dev=False)
        self._records = iter(sample_records(records_max))
        self._submitted_s: dict[str, float] = {}
        self._heights: dict[str, int] = {}
        self._final_events: list[tuple[int, float]] = []
        threading.Thread(target=self._follow_finality, daemon=True).start()

    def submit(self, records: int, *, per_transaction: int, due_s: float | None = None) -> None:
        """Submit records at once, and retry those that meet back-pressure. due_s: when their wait began."""
        remaining = dict(self._sign(per_transaction) for _ in range(records // per_transaction))
        began_s = time.monotonic()
        self._submitted_s |= dict.fromkeys(remaining, began_s if due_s is None else due_s)
        while remaining := self._post(remaining):
            if time.monotonic() - began_s > ACKNOWLEDGE_S:
                raise RuntimeError(f"{self.node.name} did not accept {len(remaining):,} transactions in time")
            time.sleep(RETRY_DELAY_S)

    def submit_steadily(self, records_per_s: int, interval_s: float, first_s: float, stop: threading.Event) -> None:
        """Submit a transaction in each interval. Time that is lost to back-pressure counts as waiting."""
        records = round(records_per_s * interval_s)
        for due_s in itertools.count(first_s, interval_s):
            if stop.wait(max(0.0, due_s - time.monotonic())):
                return
            self.submit(records, per_transaction=records, due_s=due_s)

    def count_pending(self) -> int:
        """Return how many of the submitted transactions are not final on the member's node."""
        pending = [tx_id for tx_id in self._submitted_s if tx_id not in self._heights]
        for batch in batched(pending, STATES_PER_REQUEST, strict=False):
            tx_ids = ",".join(batch)
            for promise in self._client.get(f"/v1/promises?tx_ids={tx_ids}")["promises"]:
                if promise["state"] == "final":
                    self._heights[promise["tx_id"]] = promise["height"]
        return len(self._submitted_s) - len(self._heights)

    def waits_s(self) -> Iterator[float]:
        """Yield the time to finality of each transaction, as of the latest ``count_pending``."""
        now_s = time.monotonic()
        for tx_id, submitted_s in self._submitted_s.items():
            height = self._heights.get(tx_id)
            final_s = (at_s for final, at_s in self._final_events if height is not None and final >= height)
            yield next(final_s, now_s) - submitted_s

    def _sign(self, count: int) -> tuple[str, bytes]:
        records = list(itertools.islice(self._records, count))
        if len(records) < count:
            raise RuntimeError(f"{self.node.name} has submitted all of its sample records")
        self.record_bytes += sum(map(len, records))
        created_ms = now_ms()
        transaction = make_transaction(
            records,
            key=self._key,
            member_id=self.node.name,
            chain_id=self._chain_id,
            created_ms=created_ms,
            expires_ms=created_ms + LIFETIME_MS,
        )
        return tx_id_of(transaction.envelope).hex(), encode(transaction)

    def _post(self, transactions: dict[str, bytes]) -> dict[str, bytes]:
        """Return the transactions that have to be submitted again. Raises ApiFault, RuntimeError."""
        try:
            results = self._client.submit_transactions(list(transactions.values()))
        except ApiFault as fault:
            if fault.status in BACK_PRESSURE:
                return transactions
            raise
        refused = {}
        for (tx_id, raw), result in zip(transactions.items(), results, strict=True):
            if problem := result.get("problem"):
                if problem.get("status") not in BACK_PRESSURE:
                    raise RuntimeError(f"{self.node.name} rejected a transaction: {problem}")
                refused[tx_id] = raw
        return refused

    def _follow_finality(self) -> None:
        client = self.node.new_client(ACKNOWLEDGE_S)
        while self.node.is_running:
            with suppress(ApiFault):
                for event in client.events():
                    if event.get("event") == "final":
                        self._final_events.append((event["height"], time.monotonic()))
            time.sleep(RETRY_DELAY_S)


def members_of(chain: WanChain, indexes: Iterable[int]) -> list[Member]:
    return [Member(chain, index) for index in indexes]


@contextmanager
def steady_load(members: Sequence[Member], records_per_s: int, interval_s: float = 0.2) -> Iterator[None]:
    """Have each member submit at this rate while the context lasts, evenly staggered."""
    stop = threading.Event()
    began_s = time.monotonic()
    with ThreadPoolExecutor(len(members)) as pool:
        loads = []
        try:
            for rank, member in enumerate(members):
                first_s = began_s + interval_s * rank / len(members)
                loads.append(pool.submit(member.submit_steadily, records_per_s, interval_s, first_s, stop))
            yield
        finally:
            stop.set()
    for load in loads:
        load.result()


def settle(members: Sequence[Member]) -> Finality:
    """Wait up to SETTLE_S for the members' transactions to become final, and return how long each took."""
    deadline_s = time.monotonic() + SETTLE_S
    while (pending := sum(member.count_pending() for member in members)) and time.monotonic() < deadline_s:
        time.sleep(1)
    return Finality([wait_s for member in members for wait_s in member.waits_s()], pending)


def fill(member: Member, records: int, *, per_transaction: int) -> None:
    """Put records on the chain. Raises RuntimeError."""
    member.submit(records, per_transaction=per_transaction)
    if pending := settle([member]).pending:
        raise RuntimeError(f"{pending:,} transactions did not become final")

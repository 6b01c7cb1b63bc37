"""Members that hand in records all the time, and remember what they were promised."""

import itertools
import threading
import time
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Final

from harness.local_processes import LocalNode
from harness.synthetic_records import Traffic, generate_records

from ledger.cdr import record_key_of
from ledger.codec import encode
from ledger.genesis import chain_id_of
from ledger.transaction import make_transaction, tx_id_of
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.remote import ApiFault
from ledgerd.setup.cluster import Cluster

RECORDS: Final = 5
LIFETIME_MS: Final = 6 * HOUR_MS
ANSWER_S: Final = 5.0
AGAIN_S: Final = 0.1


class Sender:
    """One member's records: each goes to node after node until one says that it is on its disk.

    Attributes:
        promised: the transactions that a node has on its disk, by its word, in order; the keys of their records.
        asked_again: how often another node had to be asked.
        refusals: how often it was refused for its own sake, by reason. A node whose clock is wrong may do so.
    """

    def __init__(self, cluster: Cluster, member: int, machines: Sequence[LocalNode], seed: int, every_s: float) -> None:
        place = cluster.nodes[member]
        self.promised: dict[str, list[bytes]] = {}
        self.asked_again = 0
        self.refusals: Counter[str] = Counter()
        self._member_id = place.member_id
        self._chain_id = chain_id_of(cluster.genesis)
        self._key = read_key(place.home / "submit.pem", is_dev=False)
        self._clients = [machine.new_client(ANSWER_S) for machine in machines]
        self._turn = member
        self._every_s = every_s
        self._chance = Random(seed)  # noqa: S311 - moments, no secret
        self._records = generate_records(Traffic(seed, time.time_ns() // 1_000_000 - 3 * HOUR_MS))
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"sender {member}", daemon=True)

    def start(self) -> None:
        """Begin."""
        self._thread.start()

    def stop(self) -> None:
        """End, once what is under way was answered."""
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._over.wait(self._chance.expovariate(1 / self._every_s)):
            records = list(itertools.islice(self._records, RECORDS))
            now_ms = time.time_ns() // 1_000_000
            transaction = make_transaction(
                [encode(record) for record in records],
                key=self._key,
                member_id=self._member_id,
                chain_id=self._chain_id,
                created_ms=now_ms,
                expires_ms=now_ms + LIFETIME_MS,
            )
            if self._hand_in(encode(transaction)):
                tx_id = tx_id_of(transaction.envelope).hex()
                self.promised[tx_id] = [record_key_of(self._member_id, record) for record in records]

    def _hand_in(self, raw: bytes) -> bool:
        while not self._over.is_set():
            try:
                self._clients[self._turn % len(self._clients)].submit_transaction(raw)
            except ApiFault as fault:
                if 400 <= fault.status < 500 and fault.status not in {408, 425, 429}:
                    self.refusals[fault.what] += 1
                self.asked_again += 1
                self._turn += 1
                time.sleep(AGAIN_S)
            else:
                return True
        return False

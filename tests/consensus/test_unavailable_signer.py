"""An unavailable signer misses slots and votes, and is never asked twice for the same signature."""

import random
from collections import Counter

import pytest

from consensus import engine, sealing
from ledger.errors import SignerUnavailable
from ledgerd.node.simulator.sim_chain import producer_key
from tests.consensus.bench_kit import Bench, time_of


@pytest.mark.parametrize(("producers", "seed"), [(1, 1), (2, 2), (4, 3)])
def test_missed_signatures_are_not_repeated_and_the_chain_recovers(monkeypatch, producers, seed):
    bench = Bench(producers)
    own_id = producer_key(0).key_id
    chance = random.Random(seed)
    failure_rate = 0.5
    slots = Counter()
    digests = Counter()
    missed = []
    key_class = type(producer_key(0))
    sign = key_class.sign

    def sign_or_fail(key, digest):
        if key.key_id == own_id:
            digests[digest] += 1
            if chance.random() < failure_rate:
                missed.append(digest)
                raise SignerUnavailable("the token was not found")
        return sign(key, digest)

    def count_seal(parent, slot, *arguments):
        slots[slot] += 1
        return sealing.seal_block(parent, slot, *arguments)

    monkeypatch.setattr(engine, "seal_block", count_seal)
    tx_ids = []
    for slot in range(1, 41):
        failure_rate = 0.5 if slot <= 24 else 0
        if slot <= 24:
            tx_ids.append(bench.submit([slot], now_ms=time_of(slot)))
        with monkeypatch.context() as patch:
            patch.setattr(key_class, "sign", sign_or_fail)
            bench.run_slot(slot)
            # The timer runs again in the same slot when a transaction arrives.
            bench.run_slot(slot)
    assert len(missed) > 5
    assert set(slots.values()) == set(digests.values()) == {1}
    assert None not in map(bench.observer.final_height, tx_ids)

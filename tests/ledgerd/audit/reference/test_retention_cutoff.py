"""The state's digests of counted records and transactions match every node's index and both verifiers."""

from random import Random

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ledger.codec import encode
from ledger.genesis import Genesis, chain_id_of
from ledger.state.decision import Decision
from ledger.state.governance_payloads import DelegationPart, Delegations
from ledger.state.state import State
from ledger.storage.store import KeySpace, Store, space_range
from ledger.transaction import Kind, make_transaction
from ledger.util.time_units import DAY_MS
from tests.ledger.ledger_samples import days_of_index
from tests.ledgerd.audit.chains import (
    BOOK,
    MEMBERS,
    SUBMIT_KEYS,
    Cluster,
    make_amendment,
    make_genesis,
    make_payload,
    make_record,
)
from tests.ledgerd.audit.reference.agreement import audited, referred, signatures_remembered
from tests.ledgerd.audit.tamper import take_apart

GENESIS = make_genesis(name="counted", version=2)
WINDOW_MS = GENESIS.parameters.record_window_ms


def long_calls(genesis: Genesis, random: Random, now_ms: int) -> bytes:
    """Return a transaction of calls that ended at any time that is taken, and lasted for up to 31 days."""
    records = []
    for _ in range(random.randrange(1, 6)):
        call, end_ms = random.randrange(12), now_ms - random.choice([0, 0, random.randrange(WINDOW_MS)])
        lasted_ms = random.choice([90_000, DAY_MS, 31 * DAY_MS])
        record = make_record(call, end_ms=end_ms)
        records.append(
            msgspec.structs.replace(record, setup_ms=end_ms - lasted_ms, quality=None, levels=None, energy=None)
        )
    return encode(
        make_transaction(
            [encode(record) for record in records],
            key=SUBMIT_KEYS["alfa"],
            member_id="alfa",
            chain_id=chain_id_of(genesis),
            created_ms=now_ms,
            expires_ms=now_ms + random.choice([3_000, DAY_MS]),
        )
    )


def index_rows(store: Store, state: State) -> list[tuple[int, int, bytes]]:
    """Return the rows of a node's record index up to the horizon: minute, height and keys."""
    assert state.horizon is not None
    first = KeySpace.RECORD.value + (state.horizon.oldest_day * 1_440).to_bytes(4)
    rows = store.scan(first, space_range(KeySpace.RECORD)[1])
    return [(int.from_bytes(key[1:5]), int.from_bytes(key[5:]), keys) for key, keys in rows]


def live(cluster: Cluster, random: Random, slots: int) -> None:
    """Let calls of all lengths be recorded, members delegate, and days or weeks pass."""
    genesis = cluster.genesis
    for _ in range(slots):
        cluster.submit(long_calls(genesis, random, cluster.now_ms))
        if random.random() < 0.3:
            parts = Delegations([DelegationPart(random.choice(MEMBERS), random.randrange(1, 90))])
            cluster.submit(make_payload(genesis, Kind.DELEGATE, parts, now_ms=cluster.now_ms, member="delta"))
        cluster.step()
        cluster.slot += random.choice([0, 0, 0, 86_400, 40 * 86_400])


def check_both(cluster: Cluster) -> None:
    """Let both verifiers read the chain of the first node."""
    parts = take_apart(cluster.peers[0].store, cluster.genesis)
    data = parts.to_export()
    assert referred(data, cluster.genesis) == audited(data, cluster.genesis, BOOK)
    assert referred(data, cluster.genesis)[0] == ("ok", len(parts.blocks), "")


@pytest.mark.slow
@settings(max_examples=4, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.randoms(use_true_random=False))
def test_the_state_stands_for_the_index_of_every_node(random: Random) -> None:
    cluster = Cluster(GENESIS)
    with signatures_remembered():
        live(cluster, random, random.randrange(6, 20))
        for _ in range(3):
            cluster.step()
        for peer in cluster.peers:
            state = peer.engine.final.chain.state
            assert days_of_index(index_rows(peer.store, state)) == state.entries_of("counted")
        check_both(cluster)


@settings(max_examples=2, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.randoms(use_true_random=False))
def test_of_a_chain_that_was_switched_once_older_days_are_gone(random: Random) -> None:
    genesis = make_genesis(name="switched")
    cluster, is_complete = Cluster(genesis), []
    decision = make_amendment(genesis, Decision(1, 2, None, None, 0, 10**9), MEMBERS)
    with signatures_remembered():
        live(cluster, random, 5)
        cluster.submit(make_payload(genesis, Kind.AMEND, decision, now_ms=cluster.now_ms, member="alfa"))
        for days in (0, 0, 0, 20, 20, 20, 20, 0, 0):
            cluster.slot += days * 86_400
            cluster.submit(long_calls(genesis, random, cluster.now_ms))
            cluster.step()
            store, state = cluster.peers[0].store, cluster.peers[0].engine.final.chain.state
            if state.horizon is not None:
                is_complete.append(state.horizon.oldest_day >= state.horizon.complete_day)
                assert not is_complete[-1] or days_of_index(index_rows(store, state)) == state.entries_of("counted")
        assert (is_complete[0], is_complete[-1]) == (False, True)
        check_both(cluster)

"""Signed decisions are stored, counted by current weight, and submitted by one node when due."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from consensus.engine import Engine
from ledger.block import Block
from ledger.codec import decode
from ledger.crypto import PrivateKey
from ledger.errors import BadSignature, FieldError, StoreFull, UnusableTransaction
from ledger.state.decision import Decision, KeySignature, SignedDecision, decision_id_of, withdrawal_digest
from ledger.storage.store import MemoryStore, WriteBatch
from ledger.transaction import Kind, Transaction
from ledgerd.node.core.decisions import MEMBER_DECISIONS_MAX, DecisionStore, due_enactments
from ledgerd.node.simulator.rule_change import SimProgram
from ledgerd.node.simulator.sim_chain import SimChain, govern_key, is_stand_in_signature, producer_key
from p2p.limits import DECISIONS_MAX
from p2p.messages import DecisionConsents
from tests.consensus.bench_kit import time_of

WORLD = SimChain(4)
FIRST = Decision(1, 2, None, None, 1, 3)
FIRST_ID = decision_id_of(WORLD.chain_id, FIRST)


def signed(key: PrivateKey, digest: bytes) -> KeySignature:
    return KeySignature(key.key_id, key.sign(digest))


def wanted(decision: Decision, *members: int, withdrawn: tuple[int, ...] = (), is_able: int = 1) -> DecisionConsents:
    decision_id = decision_id_of(WORLD.chain_id, decision)
    consents = [signed(govern_key(member), decision_id) for member in members]
    withdrawals = [signed(govern_key(member), withdrawal_digest(decision_id)) for member in withdrawn]
    return DecisionConsents(decision, consents, withdrawals, is_able)


class Place:
    """A node's engine, store and book."""

    def __init__(self, newest: int = 2) -> None:
        self.store = MemoryStore()
        self.engine = Engine(
            WORLD.genesis,
            self.store,
            key=producer_key(0),
            check=WORLD.check_with_state,
            supported_rules=SimProgram(newest),
            is_valid=is_stand_in_signature,
        )
        self.book = DecisionStore(self.engine, self.store)

    def write(self) -> None:
        self.store.write(WriteBatch(self.book.take_rows()))

    def due(self, slot: int) -> bytes | None:
        return next(iter(due_enactments(self.engine, self.book, [producer_key(0)], now_ms=time_of(slot))), None)


def test_consents_accumulate_and_survive_a_restart() -> None:
    place = Place()
    assert place.book.add([wanted(FIRST, 0)])
    assert place.book.add([wanted(FIRST, 1, 2)])
    assert not place.book.add([wanted(FIRST, 0, 2)])
    known = place.book.known[FIRST_ID]
    assert known.consenting_members(place.book.state) == {"carrier-00", "carrier-01", "carrier-02"}
    place.write()
    again = DecisionStore(place.engine, place.store)
    assert again.as_messages() == place.book.as_messages()
    assert again.take_rows() == []


def test_withdrawn_decision_no_longer_counts() -> None:
    place = Place()
    place.book.add([wanted(FIRST, 0, 1)])
    assert place.book.add([wanted(FIRST, withdrawn=(1,))])
    assert place.book.known[FIRST_ID].consenting_members(place.book.state) == {"carrier-00"}
    assert not place.book.add([wanted(FIRST, 1)])
    forged = DecisionConsents(FIRST, [], [signed(govern_key(0), FIRST_ID)], 0)
    with pytest.raises(BadSignature):
        place.book.add([forged])


def test_withdrawal_by_a_key_from_an_abandoned_branch_does_not_count() -> None:
    place = Place()
    place.book.add([wanted(FIRST, 0, 1)])
    place.book.add([wanted(FIRST, withdrawn=(1,))])
    known, state = place.book.known[FIRST_ID], place.book.state
    assert known.count_withdrawals(state, "carrier-01") == 1
    other = state.changed({("key", govern_key(1).key_id): None})
    assert known.count_withdrawals(other, "carrier-01") == 0


def test_unknown_signers_are_ignored_and_invalid_consents_are_refused() -> None:
    place = Place()
    stranger = PrivateKey.from_seed(b"a stranger")
    assert not place.book.add([DecisionConsents(FIRST, [signed(stranger, FIRST_ID)], [], 1)])
    assert place.book.known == {}
    with pytest.raises(BadSignature):
        place.book.add([DecisionConsents(FIRST, [signed(govern_key(0), bytes(32))], [], 1)])
    with pytest.raises(FieldError):
        place.book.add([wanted(replace(FIRST, last_epoch=0), 0)])


@pytest.mark.parametrize("decision", [replace(FIRST, number=2), replace(FIRST, version=2, number=7)])
def test_decision_that_cannot_be_next_is_not_kept(decision: Decision) -> None:
    place = Place()
    assert not place.book.add([wanted(decision, 0, 1, 2)])
    assert (place.book.known, place.book.take_rows()) == ({}, [])


def test_one_member_cannot_crowd_out_the_decisions_of_others() -> None:
    place = Place()
    flood = [wanted(replace(FIRST, last_epoch=100 + n), 3) for n in range(20)]
    place.book.add(flood)
    assert len(place.book.known) == MEMBER_DECISIONS_MAX
    place.book.add([wanted(FIRST, 0)])
    assert FIRST_ID in place.book.known
    place.book.add([wanted(replace(FIRST, last_epoch=50 + n), *range(n % 4)) for n in range(40)])
    assert len(place.book.known) <= DECISIONS_MAX


def test_decision_is_submitted_when_ready() -> None:
    place = Place()
    peers = [producer_key(number).key_id for number in (1, 2)]
    turns = range(10, 25)
    for peer in peers[:1]:
        place.book.add_from_peer(peer, [wanted(FIRST, 0, 1, 2)])
    assert {place.due(slot) for slot in turns} == {None}  # too few could follow
    place.book.add_from_peer(peers[1], [wanted(FIRST)])
    assert {place.due(slot) for slot in range(10)} == {None}  # its epoch has not begun
    turn, raw = next((slot, raw) for slot in turns if (raw := place.due(slot)) is not None)
    transaction = decode(raw, Transaction)
    assert transaction.envelope.kind is Kind.AMEND
    amendment = decode(transaction.items[0], SignedDecision)
    assert (amendment.decision, len(amendment.consents)) == (FIRST, 3)
    place.store.write(WriteBatch(bodies=[(WORLD.check(raw).tx_id, raw)]))
    place.engine.add_transaction(place.engine.check_transaction(raw))
    assert {place.due(slot) for slot in turns} == {None}  # it waits for its block
    blocks = []
    for slot in range(turn, turn + 4):
        place.engine.handle_timer(now_ms=time_of(slot))
        blocks += [message for message in place.engine.take_ready().messages if isinstance(message, Block)]
    assert blocks[0].sealed.header.version == 2
    assert place.engine.head.chain.state.protocol.decisions == 1
    assert {place.due(slot) for slot in range(turn, turn + 20)} == {None}
    assert (place.book.open_decisions(), place.book.as_messages()) == ([], [])


def test_node_reports_that_it_does_not_support_a_decision() -> None:
    place = Place(newest=1)
    place.book.add([wanted(FIRST, 0, 1, 2)])
    assert [one.is_able for one in place.book.as_messages()] == [0]
    newer = Place()
    newer.book.add([wanted(FIRST, 0, 1, 2)])
    assert [one.is_able for one in newer.book.as_messages()] == [1]


async def keep(place: Place, *some: DecisionConsents) -> bool:
    async def write(rows: list[tuple[bytes, bytes]]) -> None:
        place.store.write(WriteBatch([*rows]))

    return await place.book.add_and_write(some, write)


@pytest.mark.parametrize(
    ("decision", "told"),
    [
        (replace(FIRST, number=2), "wrong decision number"),
        (replace(FIRST, first_epoch=0, last_epoch=0), "the decision has expired"),
    ],
)
async def test_submitting_an_ineffective_decision_is_refused(decision: Decision, told: str) -> None:
    """Peers may have heard of it later, or earlier: between them it is passed over."""
    place = Place()
    epoch = replace(place.book.state.epoch, epoch=1)
    place.book._engine = SimpleNamespace(  # type: ignore[assignment]
        chain_id=WORLD.chain_id,
        head=SimpleNamespace(chain=SimpleNamespace(state=place.book.state.changed({("epoch",): epoch}))),
    )
    with pytest.raises(UnusableTransaction, match=told) as caught:
        await keep(place, wanted(decision, 0))
    assert "ropose" in caught.value.hint
    assert not place.book.add([wanted(decision, 0)])


async def test_a_consent_to_the_decision_of_another_chain_is_refused() -> None:
    consent = signed(govern_key(0), decision_id_of(bytes(32), FIRST))
    with pytest.raises(BadSignature, match="invalid signature") as caught:
        await keep(Place(), DecisionConsents(FIRST, [consent], [], 0))
    assert "a different decision or chain" in caught.value.hint


async def test_excess_decision_is_refused_and_evicts_no_other() -> None:
    place = Place()
    some = [replace(FIRST, last_epoch=5 + number) for number in range(MEMBER_DECISIONS_MAX + 4)]
    for decision in some[:MEMBER_DECISIONS_MAX]:
        assert await keep(place, wanted(decision, 0))
    before = place.book.as_messages()
    for decision in some[MEMBER_DECISIONS_MAX:]:
        with pytest.raises(UnusableTransaction, match="too many open decisions"):
            await keep(place, wanted(decision, 0))
    assert place.book.as_messages() == before
    assert await keep(place, wanted(some[-1], 1))


@pytest.mark.parametrize("restarts", [False, True])
async def test_withdrawn_decisions_make_room_for_new_ones_and_the_latest_stay_withdrawn(restarts) -> None:
    place = Place()
    assert await keep(place, wanted(FIRST, 1))
    some = [replace(FIRST, last_epoch=5 + number) for number in range(3 * DECISIONS_MAX)]
    for count, decision in enumerate(some, 1):
        assert await keep(place, wanted(decision, 0))
        assert await keep(place, wanted(decision, withdrawn=(0,)))
        if restarts:
            place.book = DecisionStore(place.engine, place.store)
        latest = some[:count][::-1][: DECISIONS_MAX - 1]
        assert [one.decision for one in place.book.as_messages()] == [FIRST, *latest]
        # A peer that was offline still has the consents.
        assert not place.book.add([wanted(each, 0) for each in latest])
    for decision in some:
        place.book.add([wanted(decision, 0)])
        assert [one.decision for one in place.book.as_messages() if one.consents] == [FIRST]
        # The peer learns of the withdrawal.
        assert decision in [one.decision for one in place.book.as_messages()]


async def test_decision_refused_on_a_full_disk_can_be_submitted_again() -> None:
    place = Place()
    place.book.add([wanted(FIRST, 0)])
    place.write()

    async def refuse(_rows: object) -> None:
        raise StoreFull("the disk is full")

    async def write(rows: list[tuple[bytes, bytes]]) -> None:
        place.store.write(WriteBatch([*rows]))

    for _ in range(2):
        with pytest.raises(StoreFull):
            await place.book.add_and_write([wanted(FIRST, 1)], refuse)
    assert place.book.known[FIRST_ID].consenting_members(place.book.state) == {"carrier-00"}
    told = [await place.book.add_and_write([wanted(FIRST, 1)], write) for _ in range(2)]
    assert told == [True, False]
    assert DecisionStore(place.engine, place.store).as_messages() == place.book.as_messages()

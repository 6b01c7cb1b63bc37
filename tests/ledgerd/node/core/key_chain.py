"""A chain whose members change their keys."""

from itertools import count

from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.genesis import MemberKey, Role
from ledger.state.governance_payloads import Approval, DelegationPart, Delegations, KeyChange, KeyChanges, KeyOperation
from ledger.state_entries import Proposal, ProposalAction
from ledger.transaction import Kind, make_transaction
from ledgerd.node.simulator.sim_chain import govern_key, make_record, member_name, producer_key, submit_key
from tests.consensus.bench_kit import Bench, time_of

MEMBERS, SEATS = 7, 4


class Chain:
    """A chain that grows by hand, with records of some members in each slot."""

    def __init__(self) -> None:
        self.bench = Bench(MEMBERS, seats=SEATS)
        self.slots = count()
        self.calls = count(1)
        self.feeders: dict[int, PrivateKey] = {0: submit_key(0)}
        """Members that hand in records, with the key they sign with."""

    @property
    def slot(self) -> int:
        """Return the slot of the head."""
        return max(self.bench.observer.head.slot, 0)

    def run(self, slots: int) -> None:
        """Let slots pass."""
        for slot in (next(self.slots) for _ in range(slots)):
            for member, key in self.feeders.items():
                self.feed(member, key, slot)
            self.bench.run_slot(slot)

    def feed(self, member: int, key: PrivateKey, slot: int) -> None:
        """Hand in a record of a member."""
        now_ms = time_of(slot)
        transaction = make_transaction(
            [encode(make_record(next(self.calls), now_ms))],
            key=key,
            member_id=member_name(member),
            chain_id=self.bench.chain_id,
            created_ms=now_ms,
            expires_ms=now_ms + 3_600_000,
        )
        self.bench.hand_in(encode(transaction))

    def admit(self, number: int) -> None:
        """Admit a member, by everybody's approval; from then on it hands in records."""
        keys = [
            MemberKey(producer_key(number).public_key, Role.NODE),
            MemberKey(submit_key(number).public_key, Role.SUBMIT),
            MemberKey(govern_key(number).public_key, Role.GOVERN),
        ]
        proposal = Proposal(ProposalAction.ADMIT, member_name(number), 1, keys, 0, time_of(self.slot + 5_000))
        proposal_id = self.bench.govern(0, Kind.PROPOSE, proposal, slot=self.slot)
        self.run(1)
        for other in range(1, MEMBERS):
            self.bench.govern(other, Kind.APPROVE, Approval(proposal_id), slot=self.slot)
        self.run(1)
        self.feeders[number] = submit_key(number)

    def elect(self, number: int, *, by: int) -> None:
        """Give a member another one's weight."""
        parts = Delegations([DelegationPart(member_name(number), 100)])
        self.bench.govern(by, Kind.DELEGATE, parts, slot=self.slot)

    def rotate_submit_key(self, member: int, seed: bytes) -> None:
        """Let a member sign its records with another key."""
        new = PrivateKey.from_seed(seed)
        change = KeyChange(KeyOperation.ROTATE, new.public_key, 0, self.feeders[member].key_id)
        self.bench.govern(member, Kind.KEY, KeyChanges([change]), slot=self.slot)
        self.run(1)
        self.feeders[member] = new

    def rotate_node_key(self, member: int, new: int) -> None:
        """Give a producer another key, which its node has at hand."""
        bench = self.bench
        bench.next_keys[member] = producer_key(new)
        bench.engines[member] = bench.make(member)
        change = KeyChange(KeyOperation.ROTATE, producer_key(new).public_key, 0, producer_key(member).key_id)
        bench.govern(member, Kind.KEY, KeyChanges([change]), slot=self.slot)

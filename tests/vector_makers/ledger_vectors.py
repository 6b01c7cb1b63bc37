"""The makers of the vectors of encodings, hashes and ids; ``make-vectors`` runs them."""

from hashlib import sha256
from typing import Any

import msgspec

from consensus.election import founding_state
from consensus.epochs import (
    ChainPosition,
    NextEpoch,
    compute_schedule,
    genesis_position,
    producer_at,
    schedule_of,
    state_before_block,
    voting_sets,
)
from consensus.votes import Checkpoint, Link, VotePool, digest_of, link_of, quorum_of
from ledger.block import (
    Block,
    Certificate,
    SealedHeader,
    Vote,
    block_id_of,
    certificate_hash,
)
from ledger.codec import encode
from ledger.crypto import ORDER, TAGS, PrivateKey, key_id_of, tagged_hash
from ledger.genesis import (
    Candidate,
    Delegation,
    Genesis,
    GenesisMember,
    MemberKey,
    Parameters,
    Role,
    chain_id_of,
    genesis_to_json,
    rule_set_id_of,
)
from ledger.readable_json import to_readable
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.state.record_index import Overlay, RecordIndex, RecordsOnBranch
from ledger.state.state import state_changes, state_path
from ledger.state.transition import BodyBuilder, ChainState, apply_block, block_time_ms, make_header
from ledger.state.validation import CheckedTransaction, check_transaction
from ledger.state_entries import KeyEntry, MemberEntry
from ledger.storage.store import MemoryStore
from ledger.transaction import make_transaction, tx_id_of
from tests.vector_makers.record_vectors import GENESIS_MS, typical_record

MEMBERS = ("alba", "bora", "cima", "dora")
NODE_KEYS = {name: PrivateKey.from_seed(f"node {name}".encode()) for name in MEMBERS}
SUBMIT_KEY = PrivateKey.from_seed(b"submit alba")


def secret_of(seed: bytes) -> str:
    """Return the private scalar that ``PrivateKey.from_seed`` derives, as 32 bytes in hex."""
    number = int.from_bytes(sha256(seed).digest(), "big") % (ORDER - 1) + 1
    return number.to_bytes(32, "big").hex()


def make_crypto() -> dict[str, Any]:
    seeds = [b"submit alba", *(f"node {name}".encode() for name in MEMBERS)]
    keys = [PrivateKey.from_seed(seed) for seed in seeds]
    digest = tagged_hash("tx", b"\x01")
    good = keys[0].sign(digest)
    r, s = good[:32], int.from_bytes(good[32:], "big")
    zero, order = bytes(32), ORDER.to_bytes(32, "big")
    refused = {
        "high s": r + (ORDER - s).to_bytes(32, "big"),
        "r is zero": zero + good[32:],
        "s is zero": r + zero,
        "r is the order": order + good[32:],
        "s is the order": r + order,
        "one bit of r": bytes([good[0] ^ 1]) + good[1:],
        "63 bytes": good[:-1],
        "65 bytes": good + b"\x00",
    }
    return {
        "about": "Tagged hashes of `data`; keys (`private`: the scalar) with their ids; signatures with nonces of "
        "RFC 6979 and low s over a 32-byte digest; signatures of keys[0] over the same digest that are refused.",
        "tagged_hashes": [
            {"tag": tag, "data": data.hex(), "hash": tagged_hash(tag, data).hex()}
            for tag in TAGS
            for data in (b"", b"\x93\x01\xc4\x01\x02\xa1x")
        ],
        "keys": [
            {"private": secret_of(seed), "public_key": key.public_key.hex(), "key_id": key_id_of(key.public_key).hex()}
            for seed, key in zip(seeds, keys, strict=True)
        ],
        "digest": digest.hex(),
        "signatures": [key.sign(digest).hex() for key in keys],
        "refused": [{"why": why, "signature": signature.hex()} for why, signature in refused.items()],
    }


def sample_genesis() -> Genesis:
    parameters = Parameters(1_000, 100, 4, 8, 30, 35 * 86_400_000, 100_000, 64 * 1024 * 1024, 1_000, "lifecycle")
    members = []
    for number, (name, key) in enumerate(NODE_KEYS.items()):
        keys = [MemberKey(key.public_key, Role.NODE | Role.GOVERN)]
        if name == "alba":
            keys.append(MemberKey(SUBMIT_KEY.public_key, Role.SUBMIT))
        members.append(
            GenesisMember(name, 100 + number, keys, Candidate(key.key_id, f"wss://{name}.example:9090", "DE"))
        )
    delegations = [Delegation("alba", "bora", 40), Delegation("alba", "dora", 60), Delegation("cima", "cima", 102)]
    return Genesis(1, "vectors", GENESIS_MS, parameters, members, delegations, default_rule_set_pin("lifecycle"))


def make_genesis() -> dict[str, Any]:
    genesis = sample_genesis()
    state = founding_state(genesis)
    entries: list[tuple[tuple[str | bytes, ...], Any]] = [
        (("parameters",), genesis.parameters),
        (("rules",), genesis.rules),
    ]
    for member in genesis.members:
        entries.append((("member", member.member_id), MemberEntry(member.weight)))
        entries.append((("candidate", member.member_id), member.candidate))
        entries += [
            (("key", key_id_of(k.public_key)), KeyEntry(member.member_id, k.public_key, k.roles, 1))
            for k in member.keys
        ]
    entries += [(("delegation", d.member_id, d.candidate_id), d.weight) for d in genesis.delegations]
    entries += [(("epoch",), state.epoch), (("turns",), state.turns), (("voting",), state.voting)]
    return {
        "about": "A genesis as genesis.json has it and as it is hashed; the state it makes: each entry's key (an array "
        "of strings and byte strings), its path in the state tree and its value; who is elected, by rank.",
        "json": genesis_to_json(genesis).decode(),
        "encoded": encode(genesis).hex(),
        "chain_id": chain_id_of(genesis).hex(),
        "rule_set_encoded": encode(genesis.rules).hex(),
        "rule_set": rule_set_id_of(genesis.rules).hex(),
        "state": [
            {"key": encode(key).hex(), "path": state_path(*key).hex(), "value": encode(value).hex()}
            for key, value in entries
        ],
        "state_root": state.tree.root.hex(),
        "elected": [producer.member_id for producer in state.epoch.seats],
    }


def make_schedule() -> dict[str, Any]:
    producers = tuple(founding_state(sample_genesis()).epoch.seats)
    cases = [(0, bytes(32)), (1, bytes(32)), (7, b"\xff" * 32), (10**9, sha256(b"seed").digest())]
    names = [p.member_id for p in producers]
    return {
        "about": "The order of the producers (given by rank) in an epoch, shuffled with a seed; slot "
        "epoch * epoch_slots + i is that of order[i mod n]. `quorums` by number of producers.",
        "producers": names,
        "cases": [
            {
                "epoch": epoch,
                "seed": seed.hex(),
                "order": [p.member_id for p in compute_schedule(producers, epoch, 100, seed).order],
            }
            for epoch, seed in cases
        ],
        "quorums": [{"producers": n, "quorum": quorum_of(n)} for n in range(1, 22)],
    }


def sample_transactions(chain_id: bytes) -> list[tuple[str, Any]]:
    """Return transactions by name: the second repeats a record of the first, in itself and across a minute's edge."""
    edge = GENESIS_MS + 60_000
    first = [typical_record(n) for n in (1, 2, 3)]
    near = typical_record(4, setup_ms=edge - 1, answer_ms=0, end_ms=edge + 5_000, quality=None, energy=None)
    again = msgspec.structs.replace(near, setup_ms=edge + 4_999)
    far = msgspec.structs.replace(near, setup_ms=edge + 5_000, end_ms=edge + 6_000)
    second = [typical_record(2, sip_code=486), typical_record(5), typical_record(5), near, again, far]
    made = []
    for name, records in (("three records", first), ("voids", second)):
        made.append(
            (
                name,
                make_transaction(
                    [encode(record) for record in records],
                    key=SUBMIT_KEY,
                    member_id="alba",
                    chain_id=chain_id,
                    created_ms=GENESIS_MS + 120_000,
                    expires_ms=GENESIS_MS + 120_000 + 3_600_000,
                ),
            )
        )
    return made


def make_transactions() -> dict[str, Any]:
    chain_id = chain_id_of(sample_genesis())
    return {
        "about": "Transactions of the chain in genesis.json, signed by alba's submit key (keys[0] of crypto.json).",
        "transactions": [
            {
                "name": name,
                "envelope": to_readable(tx.envelope),
                "envelope_encoded": encode(tx.envelope).hex(),
                "tx_id": tx_id_of(tx.envelope).hex(),
                "signature": tx.signature.hex(),
                "items": [item.hex() for item in tx.items],
                "encoded": encode(tx).hex(),
            }
            for name, tx in sample_transactions(chain_id)
        ],
    }


class _Chain:
    """A short chain, sealed and applied as nodes do."""

    def __init__(self) -> None:
        self.genesis = sample_genesis()
        self.position = genesis_position(self.genesis)
        self.schedule = schedule_of(self.chain.state)
        self.overlays: list[Overlay] = []
        self.records: dict[bytes, list[bytes]] = {}
        self.checked: list[CheckedTransaction] = []
        rules = RuleSet(self.genesis.rules, carbon_basis="lifecycle")
        for _, tx in sample_transactions(self.chain.chain_id):
            checked = check_transaction(
                encode(tx), chain_id=self.chain.chain_id, key_of=self.chain.state.keys.get, rules=rules
            )
            self.checked.append(checked)
            self.records[checked.tx_id] = tx.items

    @property
    def chain(self) -> ChainState:
        """Return the chain so far."""
        return self.position.chain

    def seal(self, slot: int, transactions: list[CheckedTransaction], certificate: Certificate | None) -> Block:
        """Return the next block, sealed by the slot's producer, having applied it."""
        election = None
        if slot // self.schedule.epoch_slots != self.schedule.epoch:
            following = NextEpoch(self.position, self.schedule)
            self.schedule, election = following.schedule(slot // self.schedule.epoch_slots), following.election
        producer = NODE_KEYS[producer_at(self.schedule, slot).member_id]
        finality = self.position.finality
        if certificate is not None:
            finality = finality.with_certificate_on(link_of(certificate))
        begin = state_before_block(self.position, self.schedule, election, slot, finality.final)
        index = RecordIndex(MemoryStore())
        time_ms = block_time_ms(self.genesis, slot)
        seen = RecordsOnBranch(index, self.overlays)
        builder = BodyBuilder(begin, self.chain.height + 1, time_ms, seen, self.records.__getitem__)
        for tx in transactions:
            builder.add(tx)
        header = make_header(self.chain, slot, producer.key_id, builder, certificate)
        block = Block(SealedHeader(header, producer.sign(block_id_of(header)), certificate), builder.body)
        fresh = RecordsOnBranch(index, self.overlays)
        chain = apply_block(self.chain, begin, block, transactions, time_ms, fresh, self.records.__getitem__)
        self.position = ChainPosition(chain, finality, chain.height)
        self.overlays.append(fresh.overlay)
        return block


def make_blocks() -> dict[str, Any]:
    made = _Chain()
    states = [made.chain.state]
    chain_id = made.chain.chain_id
    source = Checkpoint(0, chain_id)
    first = made.seal(120, [made.checked[0]], None)
    states.append(made.chain.state)
    target = Checkpoint(1, made.chain.block_id)
    link = Link(source, target)
    pool = VotePool(chain_id)
    votes = []
    for name in MEMBERS[:3]:
        key = NODE_KEYS[name]
        vote = Vote(*source, *target, key.key_id, key.sign(digest_of(chain_id, link)))
        pool.add(vote, key.public_key)
        votes.append(vote)
    certificate = pool.certificate(link, voting_sets(made.chain.state))
    assert certificate is not None
    second = made.seal(121, [made.checked[1]], certificate)
    states.append(made.chain.state)
    return {
        "about": "Two blocks on the genesis in genesis.json, of the transactions in transactions.json; the second has "
        "void records and carries the certificate of a quorum on the first. `state_changes`: the entries of the state "
        "that each block changes, null where one goes: the first begins epoch 1.",
        "blocks": [
            {
                "header": to_readable(block.sealed.header),
                "header_encoded": encode(block.sealed.header).hex(),
                "block_id": block_id_of(block.sealed.header).hex(),
                "signature": block.sealed.signature.hex(),
                "body": to_readable(block.body),
                "body_items": [encode(item).hex() for item in block.body],
                "qc_hash": certificate_hash(block.sealed.certificate).hex(),
                "encoded": encode(block).hex(),
                "state_changes": [
                    {"key": encode(key).hex(), "value": None if value is None else encode(value).hex()}
                    for key, value in sorted(state_changes(before, after).items(), key=lambda change: encode(change[0]))
                ],
            }
            for block, before, after in zip((first, second), states, states[1:], strict=False)
        ],
        "vote_digest": digest_of(chain_id, link).hex(),
        "votes": [{"readable": to_readable(vote), "encoded": encode(vote).hex()} for vote in votes],
        "certificate": to_readable(certificate),
        "certificate_encoded": encode(certificate).hex(),
    }


MAKERS = {
    "crypto.json": make_crypto,
    "genesis.json": make_genesis,
    "schedule.json": make_schedule,
    "transactions.json": make_transactions,
    "blocks.json": make_blocks,
}

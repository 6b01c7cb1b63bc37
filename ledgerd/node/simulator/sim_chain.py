"""Keys, genesis, rules and transactions of a simulated chain.

To be fast, producers sign with a hash instead of a real signature, and each transaction is checked once for all nodes.
"""

from collections.abc import Sequence
from functools import cache, lru_cache
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from consensus.election import founding_state
from ledger.cdr import CallRecord, Leg, ReleasedBy, Service
from ledger.codec import ZERO32, Wire, encode
from ledger.crypto import PrivateKey, is_valid_signature
from ledger.genesis import (
    PRODUCERS_MAX,
    VERSION_NEWEST,
    Candidate,
    Delegation,
    Genesis,
    GenesisMember,
    MemberKey,
    Parameters,
    Role,
    RuleSetPin,
    TablePin,
    chain_id_of,
    rule_set_id_of,
)
from ledger.rules.base import Violation
from ledger.state.state import State
from ledger.state.transition import block_time_ms
from ledger.state.validation import CheckedTransaction, KeyOf, check_transaction
from ledger.transaction import Kind, make_transaction
from ledger.util.time_units import DAY_MS, HOUR_MS

GENESIS_MS = 1_767_225_600_000
"""2026-01-01T00:00:00Z, start of slot 0 of every simulated chain."""
SLOT_MS = 1_000
LIFETIME_MS = HOUR_MS
MAX_UNFINAL = 12
HEARTBEAT_SLOTS = 30
EPOCH_SLOTS = 10
MEMBER_WEIGHT = 100
NEXT_KEY = 64
"""Difference between the number of a node and the number of its next key."""

HEAVY_RECORDS_BYTES = 3_000_000
HEAVY_PAYLOAD_BYTES = 400_000
"""The sizes with which transactions count on a chain with heavy transactions. The smallest daily allowance has room for
three with records, and for two others."""

STRICT_RULES: Final = RuleSetPin([], [TablePin("codecs-wanted", bytes(32))])
STRICT_RULES_ID: Final = rule_set_id_of(STRICT_RULES)


class SimRules:
    """The rules for records of a simulated chain: none, or the strict rules, which require a codec in each record."""

    def __init__(self, rule_set_id: bytes, version: int) -> None:
        self.rule_set_id = rule_set_id
        self.version = version

    def check_record(self, record: CallRecord) -> Violation | None:
        """Return a violation if a required codec is missing, else None."""
        if self.rule_set_id != STRICT_RULES_ID or record.codec:
            return None
        return Violation("codecs/named", "codec", 0, "a codec", "the codec is missing")

    def are_all_valid(self, records: Sequence[CallRecord]) -> bool:
        """Return whether no record violates the rules."""
        return self.rule_set_id != STRICT_RULES_ID or all(record.codec for record in records)


NO_RULES: Final = SimRules(b"", VERSION_NEWEST)
"""Rules that accept all records."""


class StandInKey(PrivateKey):
    """A key that makes a fast hash instead of a signature, which only simulated nodes accept."""

    def sign(self, digest: bytes) -> bytes:
        """Return a signature that ``is_stand_in_signature`` accepts."""
        return _make_stand_in_signature(self.public_key, digest)


def _make_stand_in_signature(public_key: bytes, digest: bytes) -> bytes:
    half = sha256(public_key + digest).digest()
    return half + half


def is_stand_in_signature(public_key: bytes, digest: bytes, signature: bytes) -> bool:
    """Return whether a ``StandInKey`` made ``signature``."""
    return signature == _make_stand_in_signature(public_key, digest)


def is_valid_or_stand_in_signature(public_key: bytes, digest: bytes, signature: bytes) -> bool:
    """Return whether a signature is valid: made by a ``StandInKey``, or a real one."""
    return is_stand_in_signature(public_key, digest, signature) or _is_real_signature(public_key, digest, signature)


_is_real_signature = lru_cache(maxsize=10_000)(is_valid_signature)
"""Verifies a real signature. Results are cached, because all nodes check the same signatures."""


def _stand_in_key(seed: bytes) -> StandInKey:
    key = PrivateKey.from_seed(seed)
    return StandInKey(key._key)  # noqa: SLF001 - the same key with another way to sign


@cache
def producer_key(number: int) -> StandInKey:
    """Return the node key of producer ``number``."""
    return _stand_in_key(b"node %d" % number)


def rotated_producer_key(number: int) -> StandInKey:
    """Return the node key to which producer ``number`` changes when it rotates its key."""
    return producer_key(number + NEXT_KEY)


def real_key(key: StandInKey) -> PrivateKey:
    """Return a key with the same secret that makes real signatures instead of fast hashes."""
    return PrivateKey(key._key)  # noqa: SLF001


@cache
def _node_numbers() -> dict[bytes, int]:
    return {key(n).key_id: n for n in range(PRODUCERS_MAX) for key in (producer_key, rotated_producer_key)}


def number_of_key(key_id: bytes) -> int:
    """Return the number of the node that has this key, now or after rotating its key; -1 for an unknown key."""
    return _node_numbers().get(key_id, -1)


@cache
def submit_key(number: int, *, stand_in: bool = False) -> PrivateKey:
    """Return the submit key of member ``number``."""
    seed = b"submit %d" % number
    return _stand_in_key(seed) if stand_in else PrivateKey.from_seed(seed)


def member_name(number: int) -> str:
    """Return the id of member ``number``."""
    return f"carrier-{number:02d}"


def number_of_member(name: str) -> int:
    """Return the number of a member by its id."""
    return int(name.rsplit("-", 1)[1])


@cache
def govern_key(number: int, *, stand_in: bool = False) -> PrivateKey:
    """Return the govern key of member ``number``."""
    seed = b"govern %d" % number
    return _stand_in_key(seed) if stand_in else PrivateKey.from_seed(seed)


@cache
def make_genesis(
    members: int, seats: int | None = None, epoch_slots: int = EPOCH_SLOTS, version: int = 1, is_heavy: bool = False
) -> Genesis:
    """Return a genesis in which all members are equal candidates; the first ``seats`` (or all) are elected."""
    names = [member_name(n) for n in range(members)]
    founders = [
        GenesisMember(
            names[n],
            MEMBER_WEIGHT,
            [
                MemberKey(producer_key(n).public_key, Role.NODE),
                MemberKey(submit_key(n).public_key, Role.SUBMIT),
                MemberKey(govern_key(n).public_key, Role.GOVERN),
            ],
            Candidate(producer_key(n).key_id, "", ""),
        )
        for n in range(members)
    ]
    parameters = Parameters(
        slot_ms=SLOT_MS,
        epoch_slots=epoch_slots,
        producer_count=seats or members,
        max_unfinal=MAX_UNFINAL,
        heartbeat_slots=HEARTBEAT_SLOTS,
        record_window_ms=DAY_MS,
        block_records_max=1_000,
        block_bytes_max=4 * HEAVY_RECORDS_BYTES if is_heavy else 1_000_000,
        member_share_milli=1_000,
        carbon_basis="lifecycle",
    )
    delegations = [Delegation(name, name, MEMBER_WEIGHT) for name in names]
    return Genesis(
        version=version,
        name="simulated",
        genesis_time_ms=GENESIS_MS,
        parameters=parameters,
        members=founders,
        delegations=delegations,
        rules=RuleSetPin([], []),
    )


@cache
def _founding_state(members: int, seats: int | None, epoch_slots: int, version: int, is_heavy: bool) -> State:
    return founding_state(make_genesis(members, seats, epoch_slots, version, is_heavy))


class SimChain:
    """Makes and checks the transactions of one simulated chain.

    stand_ins: whether transactions have hashes instead of signatures.
    is_heavy: whether transactions count as far larger than they are, so that a few use up a daily allowance.

    Attributes:
        founding: the chain's state before the first block.
        by_id, raws: valid transactions by id, decoded and encoded.
        good: all valid transactions, encoded.
    """

    def __init__(
        self,
        members: int,
        seats: int | None = None,
        *,
        epoch_slots: int = EPOCH_SLOTS,
        stand_ins: bool = False,
        version: int = 1,
        is_heavy: bool = False,
    ) -> None:
        self._is_heavy = is_heavy
        self._stand_ins = stand_ins
        self.genesis = make_genesis(members, seats, epoch_slots, version, is_heavy)
        self.chain_id = chain_id_of(self.genesis)
        self.founding = _founding_state(members, seats, epoch_slots, version, is_heavy)
        self._checked: dict[tuple[bytes, bytes, int], CheckedTransaction] = {}
        self.by_id: dict[bytes, CheckedTransaction] = {}
        self.raws: dict[bytes, bytes] = {}
        self.good: set[bytes] = set()

    def check(self, raw: bytes, key_of: KeyOf | None = None, under: State | None = None) -> CheckedTransaction:
        """Check an encoded transaction. Results are cached.

        key_of: returns a key by its id; by default, the keys of the genesis. under: the state whose rules apply; by
        default, the one before the first block.
        """
        state = self.founding if under is None else under
        return self._check(raw, key_of, SimRules(state.rule_set, state.protocol.version))

    def check_with_state(self, raw: bytes, key_of: KeyOf, under: State | None) -> CheckedTransaction:
        """Check an encoded transaction by the rules of a state, or without rules if it is None. Engines call this."""
        return self._check(raw, key_of, NO_RULES) if under is None else self.check(raw, key_of, under)

    def _check(self, raw: bytes, key_of: KeyOf | None, rules: SimRules) -> CheckedTransaction:
        checked = self._checked.get((raw, rules.rule_set_id, rules.version))
        if checked is None:
            checked = check_transaction(
                raw,
                chain_id=self.chain_id,
                key_of=key_of or self.founding.keys.get,
                rules=rules,
                is_valid=is_valid_or_stand_in_signature,
            )
            if self._is_heavy:
                checked = replace(checked, size=HEAVY_RECORDS_BYTES if checked.payload is None else HEAVY_PAYLOAD_BYTES)
            self._checked[raw, rules.rule_set_id, rules.version] = checked
            self.by_id[checked.tx_id] = checked
            self.raws[checked.tx_id] = raw
            self.good.add(raw)
        return checked

    def slot_start_ms(self, slot: int) -> int:
        """Return when ``slot`` begins."""
        return block_time_ms(self.genesis, slot)

    def make_transaction(self, member: int, calls: list[int], *, now_ms: int, lifetime_ms: int = LIFETIME_MS) -> bytes:
        """Return a signed transaction with a record of each of the simulated ``calls``, which are identified by number.

        A call that was recorded before makes a duplicate record.
        """
        return self.pack(member, [encode(make_record(call, now_ms)) for call in calls], now_ms, lifetime_ms)

    def pack(self, member: int, records: list[bytes], now_ms: int, lifetime_ms: int = LIFETIME_MS) -> bytes:
        """Return a signed, encoded transaction with these encoded records."""
        transaction = make_transaction(
            records,
            key=submit_key(member, stand_in=self._stand_ins),
            member_id=member_name(member),
            chain_id=self.chain_id,
            created_ms=now_ms,
            expires_ms=now_ms + lifetime_ms,
        )
        return encode(transaction)

    def make_governance_transaction(
        self, member: int, kind: Kind, payload: Wire, *, now_ms: int, key: PrivateKey | None = None
    ) -> bytes:
        """Return a signed governance transaction. key: signs it; by default the member's govern key."""
        if isinstance(key, StandInKey) and not self._stand_ins:
            key = real_key(key)
        transaction = make_transaction(
            [encode(payload)],
            key=key or govern_key(member, stand_in=self._stand_ins),
            member_id=member_name(member),
            chain_id=self.chain_id,
            created_ms=now_ms,
            expires_ms=now_ms + LIFETIME_MS,
            kind=kind,
        )
        return encode(transaction)


def make_record(call: int, now_ms: int) -> CallRecord:
    """Return the record of the simulated call with the number ``call``, which ended at ``now_ms``."""
    setup_ms = GENESIS_MS - 60_000 + call * 7
    return CallRecord(
        version=1,
        service=Service.VOICE,
        leg=Leg.ORIGINATING,
        party_commitment=ZERO32,
        call_commitment=sha256(b"call %d" % call).digest()[:16],
        setup_ms=setup_ms,
        answer_ms=setup_ms + 10,
        end_ms=max(now_ms, setup_ms + 20),
        sip_code=200,
        q850_cause=16,
        released_by=ReleasedBy.CALLER,
        codec=0,
        packets_sent=call % 1000,
        packets_received=call % 1000,
        octets_sent=160 * (call % 1000),
        octets_received=160 * (call % 1000),
        quality=None,
        levels=None,
        energy=None,
    )

"""Collects members' consents to rule changes, and submits a change once enough members agree.

Every node stores the consents that it receives, and forwards them. Once a change is due, the producers take turns to
submit it, see ``ledgerd.node.core.governance_turns``.

Source: docs/spec/consensus.md, "Changing the rules".
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from consensus.engine import Engine
from ledger.codec import decode, encode
from ledger.crypto import PrivateKey, is_valid_signature
from ledger.errors import BadSignature, LedgerError, StoreError, UnusableTransaction
from ledger.genesis import Role
from ledger.state.decision import (
    Decision,
    KeySignature,
    SignedDecision,
    check_applicable,
    check_decision,
    decision_id_of,
    has_two_thirds,
    withdrawal_digest,
)
from ledger.state.state import State
from ledger.storage.store import KeySpace, Store
from ledger.texts import Command, Text
from ledger.transaction import Kind
from ledgerd.node.core.governance_turns import find_signer, is_turn_to_submit
from p2p.limits import DECISIONS_MAX
from p2p.messages import DecisionConsents
from p2p.peer_scores import PeerId

DECISIONS_ROW: Final = KeySpace.META.value + b"decisions"
DISPLACED_ROW: Final = KeySpace.META.value + b"displaced-decisions"
MEMBER_DISPLACED_MAX: Final = 256
"""How many of a member's withdrawn decisions are remembered besides those in a message, so that none fills the disk."""
MEMBER_WITHDRAWALS_MAX: Final = 4
"""Maximum number of withdrawals by one member for a decision, each with another key: all signatures are verified."""
MEMBER_DECISIONS_MAX: Final = 2
"""Open decisions that one member may support, so that it cannot displace those of others."""


@dataclass(slots=True)
class OpenDecision:
    """A decision that is not in force yet, with members' signed consents, and withdrawals of consent.

    consents, withdrawals: the signatures, by the id of the key that made them.
    """

    decision: Decision
    consents: dict[bytes, bytes] = field(default_factory=dict)
    withdrawals: dict[bytes, bytes] = field(default_factory=dict)

    def consenting_members(self, state: State) -> set[str]:
        """Return the members that have consented to the decision with a key that is still active."""
        keys = (state.key_with_role(key_id, Role.GOVERN) for key_id in self.consents)
        return {key.member_id for key in keys if key is not None}

    def count_withdrawals(self, state: State, member_id: str) -> int:
        """Return the number of withdrawals of a member."""
        # A key may be missing after a reorganisation.
        keys = (state.keys.get(key_id) for key_id in self.withdrawals)
        return sum(key is not None and key.member_id == member_id for key in keys)

    def enacting_payload(self, state: State) -> SignedDecision:
        """Return the content of the transaction that puts the decision into force.

        It contains the consents that were signed with keys that are still active.
        """
        good = {key_id: one for key_id, one in self.consents.items() if state.key_with_role(key_id, Role.GOVERN)}
        return SignedDecision(self.decision, _signatures(good))


class DecisionStore:
    """Stores the changes of the rules that members have proposed, with the signatures of the members that agree."""

    def __init__(self, engine: Engine, store: Store) -> None:
        self.known: dict[bytes, OpenDecision] = {}
        self._engine = engine
        self._store = store
        self._adding = asyncio.Lock()
        self._rows: list[tuple[bytes, bytes | None]] = []
        self._load()

    def _load(self) -> None:
        """Load the decisions from disk."""
        self.known = {}
        self._displaced: dict[bytes, OpenDecision] = {}
        """Open decisions with withdrawals, for which a message has no room; the latest last."""
        with suppress(LedgerError):
            for one in decode(self._store.get(DISPLACED_ROW) or encode([]), list[DecisionConsents]):
                withdrawals = {signed.key_id: signed.signature for signed in one.withdrawals}
                decision_id = decision_id_of(self._engine.chain_id, one.decision)
                self._displaced[decision_id] = OpenDecision(one.decision, withdrawals=withdrawals)
        data = self._store.get(DECISIONS_ROW)
        with suppress(LedgerError):
            # Lost decisions are received again from peers.
            self.add(decode(data, list[DecisionConsents]) if data else [])
        self._rows.clear()

    @property
    def state(self) -> State:
        """Return the state after the latest block."""
        return self._engine.head.chain.state

    def open_decisions(self) -> list[OpenDecision]:
        """Return the proposed changes of the rules that can still take effect."""
        self._remove_closed()
        return list(self.known.values())

    def as_messages(self) -> list[DecisionConsents]:
        """Return the open decisions with their consents and withdrawals, in the form in which peers get them."""
        return [
            DecisionConsents(
                known.decision,
                _signatures(known.consents),
                _signatures(known.withdrawals),
                int(self._engine.rule_changes.supports(known.decision)),
            )
            for known in self.open_decisions()
        ]

    def add_from_peer(self, peer_id: PeerId, decisions: Sequence[DecisionConsents]) -> bool:
        """Add a peer's decisions, and record which ones the peer's program supports. Raises LedgerError if invalid."""
        chain_id = self._engine.chain_id
        self._engine.set_supported_decisions(
            peer_id, [decision_id_of(chain_id, one.decision) for one in decisions if one.is_able]
        )
        return self.add(decisions)

    def add(self, decisions: Iterable[DecisionConsents]) -> bool:
        """Add open decisions and consents; return whether any was new.

        Raises EncodingError or BadSignature for invalid ones.
        """
        before = {decision_id: self._count_signatures(known) for decision_id, known in self.known.items()}
        displaced_before = {decision_id: len(each.withdrawals) for decision_id, each in self._displaced.items()}
        for one in decisions:
            # [REJECT] The parts of a decision fit together
            check_decision(one.decision)
            self._add_decision(one)
        self._remove_closed()
        after = {decision_id: self._count_signatures(known) for decision_id, known in self.known.items()}
        displaced_after = {decision_id: len(each.withdrawals) for decision_id, each in self._displaced.items()}
        if after != before or displaced_after != displaced_before:
            self._rows = [(DECISIONS_ROW, encode(self.as_messages()))]
            if displaced_before or displaced_after:
                displaced = self._displaced.values()
                stored = [DecisionConsents(each.decision, [], _signatures(each.withdrawals), 0) for each in displaced]
                self._rows.append((DISPLACED_ROW, encode(stored)))
        return any(size != before.get(decision_id) for decision_id, size in after.items())

    async def add_and_write(
        self, decisions: Iterable[DecisionConsents], write: Callable[[list[tuple[bytes, bytes]]], Awaitable[None]]
    ) -> bool:
        """Add decisions and consents, and write them to disk; return whether any was new.

        Raises the errors of ``add``. Raises UnusableTransaction if a decision cannot take effect any more or there are
        too many decisions, and StoreError if writing fails; in both cases, nothing was added.
        """
        decisions = list(decisions)
        # A second submission of the same decision waits until the first one is on disk.
        async with self._adding:
            for one in decisions:
                check_decision(one.decision)
                self._check_open(one.decision)
            self._remove_closed()
            # Only a decision that nobody approves any more may make room.
            before = {decision_id for decision_id, known in self.known.items() if known.consenting_members(self.state)}
            is_new = self.add(decisions)
            try:
                self._check_all_added(before, decisions)
                if is_new:
                    await write([(key, value or b"") for key, value in self.take_rows()])
            except StoreError, UnusableTransaction:
                self._load()
                raise
        return is_new

    def _check_open(self, decision: Decision) -> None:
        """Raise UnusableTransaction for a decision that cannot take effect any more."""
        check_applicable(self.state, decision)
        epoch = self.state.epoch.epoch
        if decision.last_epoch < epoch:
            raise UnusableTransaction(
                "the decision has expired",
                where="decision.last_epoch",
                expected=f">= {epoch}",
                actual=decision.last_epoch,
                hint=Text("Propose it again for a future epoch", Text(": ", Command("ledgerctl upgrade propose"))),
            )

    def _check_all_added(self, before: set[bytes], decisions: Sequence[DecisionConsents]) -> None:
        """Raise UnusableTransaction if an earlier or a new decision was dropped, because there are too many."""
        added = {decision_id_of(self._engine.chain_id, one.decision) for one in decisions if one.consents}
        if any(decision_id not in self.known for decision_id in before | added):
            raise UnusableTransaction(
                "too many open decisions",
                where="decisions",
                expected=f"at most {MEMBER_DECISIONS_MAX} approved by the same members, and {DECISIONS_MAX} in total",
                hint=Text(
                    "Withdraw your approval of another decision first",
                    Text(": ", Command("ledgerctl upgrade withdraw")),
                ),
            )

    def take_rows(self) -> list[tuple[bytes, bytes | None]]:
        """Return the database rows that changed since the last call, so that the caller writes them."""
        rows = self._rows
        self._rows = []
        return rows

    @staticmethod
    def _count_signatures(decision: OpenDecision) -> tuple[int, int]:
        return len(decision.consents), len(decision.withdrawals)

    def _add_decision(self, received: DecisionConsents) -> None:
        decision_id = decision_id_of(self._engine.chain_id, received.decision)
        known = self.known.get(decision_id) or self._displaced.get(decision_id) or OpenDecision(received.decision)
        for withdrawal in received.withdrawals:
            member_id = self._member_of_new_signature(withdrawal, known.withdrawals)
            if member_id is None or known.count_withdrawals(self.state, member_id) >= MEMBER_WITHDRAWALS_MAX:
                continue
            self._check_signature(withdrawal, withdrawal_digest(decision_id))
            known.withdrawals[withdrawal.key_id] = withdrawal.signature
            known.consents.pop(withdrawal.key_id, None)
        for consent in received.consents:
            member_id = self._member_of_new_signature(consent, known.consents | known.withdrawals)
            # One consent per member is enough.
            if member_id is None or member_id in known.consenting_members(self.state):
                continue
            self._check_signature(consent, decision_id)
            known.consents[consent.key_id] = consent.signature
        was_displaced = self._displaced.pop(decision_id, None) is not None
        if was_displaced and any(consent.key_id in known.withdrawals for consent in received.consents):
            # The sender has missed the withdrawal, which therefore gets a place in the next message.
            self.known = {decision_id: known} | self.known
        elif known.consents or known.withdrawals:
            self.known[decision_id] = known

    def _member_of_new_signature(self, signed: KeySignature, stored: dict[bytes, bytes]) -> str | None:
        """Return the member of a signature's key; None if the key cannot govern, or its signature is stored already."""
        key = self.state.key_with_role(signed.key_id, Role.GOVERN)
        return None if key is None or signed.key_id in stored else key.member_id

    def _check_signature(self, signed: KeySignature, digest: bytes) -> None:
        # [REJECT] The consent's signature is valid
        if not is_valid_signature(self.state.keys[signed.key_id].public_key, digest, signed.signature):
            hint = Text(
                "The signature is for a different decision or chain",
                Text(". Sign the decision shown by ", Command("ledgerctl upgrade status")),
            )
            raise BadSignature("invalid signature", where="decisions", actual=signed.key_id, hint=hint)

    def _remove_closed(self) -> None:
        """Remove decisions that can no longer take effect and, if there are too many, those with the least support."""
        state = self.state
        kept: dict[bytes, OpenDecision] = {}
        wanted_by: dict[str, int] = {}
        for decision_id, known in sorted(self.known.items(), key=lambda item: self._rank(*item)):
            members = known.consenting_members(state)
            # Withdrawn decisions stay: otherwise peers that were offline would bring the old consents back.
            is_flood = bool(members) and all(wanted_by.get(name, 0) >= MEMBER_DECISIONS_MAX for name in members)
            if len(kept) >= DECISIONS_MAX or is_flood or not self._is_open(known.decision):
                continue
            kept[decision_id] = known
            for name in members:
                wanted_by[name] = wanted_by.get(name, 0) + 1
        for decision_id, known in self.known.items():
            if decision_id not in kept and known.withdrawals:
                self._displaced[decision_id] = OpenDecision(known.decision, withdrawals=known.withdrawals)
        self.known = kept
        self._forget_displaced()

    def _forget_displaced(self) -> None:
        """Forget the withdrawals of decisions that have lapsed, and a member's oldest ones beyond its limit."""
        keys = self.state.keys
        counts = Counter[str]()
        for decision_id, displaced in reversed(list(self._displaced.items())):
            members = {keys[key_id].member_id for key_id in displaced.withdrawals if key_id in keys}
            counts.update(members)
            if all(counts[name] > MEMBER_DISPLACED_MAX for name in members) or not self._is_open(displaced.decision):
                del self._displaced[decision_id]

    def _rank(self, decision_id: bytes, decision: OpenDecision) -> tuple[bool, int, bytes]:
        """Return a sort key that puts the decisions with the most support first."""
        names = decision.consenting_members(self.state)
        weight = sum(self.state.members[name].weight for name in names if name in self.state.members)
        # Withdrawn decisions tie, so the stable sort keeps the latest first: peers may not know of its withdrawal yet.
        return not names, -weight, decision_id if names else b""

    def _is_open(self, decision: Decision) -> bool:
        try:
            self._check_open(decision)
        except UnusableTransaction:
            return False
        return True


def _signatures(by_key_id: dict[bytes, bytes]) -> list[KeySignature]:
    return [KeySignature(key_id, signature) for key_id, signature in sorted(by_key_id.items())]


def due_enactments(engine: Engine, decisions: DecisionStore, keys: Sequence[PrivateKey], *, now_ms: int) -> list[bytes]:
    """Return the encoded transaction that puts a decision into force, as a list of one.

    The list is empty if no decision is due, or if it is another node's turn to submit it.

    keys: node keys of this node's member; the first active one signs.
    """
    state = engine.head.chain.state
    signer = find_signer(state, keys)
    if signer is None or not is_turn_to_submit(state, signer.member_id, "", engine.slot_at(now_ms)):
        return []
    epoch = engine.slot_at(now_ms) // state.parameters.epoch_slots
    for known in decisions.open_decisions():
        decision = known.decision
        is_time = decision.first_epoch <= epoch <= decision.last_epoch
        if (
            not is_time
            or decision in engine.pool.decisions
            or not has_two_thirds(state, known.consenting_members(state))
        ):
            continue
        if engine.rule_changes.may_put_into_force(decision):
            return [signer.sign(engine, Kind.AMEND, known.enacting_payload(state), now_ms=now_ms)]
    return []

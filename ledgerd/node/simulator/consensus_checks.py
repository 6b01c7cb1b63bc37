"""Checks the voting sets, certificates and changes of the rules in every final block.

The checks share no code with the engine: they use only headers, signatures and entries of the state.
"""

from collections import Counter
from typing import Any

from consensus.tree import BlockNode
from consensus.votes import faults_tolerated, quorum_of
from ledger.block import Block, Certificate, bitmap_indexes, vote_digest
from ledger.crypto import hash_of, is_valid_signature
from ledger.genesis import Role
from ledger.state.state import State
from ledger.state_entries import Producer, VotingEntry
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.sim_chain import STRICT_RULES_ID, is_valid_or_stand_in_signature, member_name, number_of_key


class Violation(AssertionError):
    """Raised if a node or the chain violates an invariant, such as that final blocks never change."""


class VotingChecker:
    """Checks the voting sets and certificates (votes of a quorum) of all final blocks.

    seen: counts the situations that occur, for ``ledgerd.node.simulator.coverage``.
    """

    def __init__(self, chain_id: bytes, founding: State, liars: list[int], seen: Counter[str]) -> None:
        self.seen = seen
        self._chain_id = chain_id
        self._liars = {member_name(number) for number in liars}
        self._voting = {0: founding.voting}
        self._ids = {0: chain_id}
        self._justified = {0}
        self._final = 0
        self._epoch = founding.epoch
        self._check_fault_tolerance(founding.voting.producers)

    def on_final(self, height: int, block_id: bytes, block: Block, state: State) -> None:
        """Check the next final block. state: the state after this block. Raises Violation."""
        self._ids[height] = block_id
        certificate = block.sealed.certificate
        if certificate is not None:
            self._check_certificate(height, certificate)
        self._check_voting_set_change(height, self._voting[height - 1], state.voting)
        self._voting[height] = state.voting
        self._check_ejections(height, state)

    def _check_certificate(self, height: int, certificate: Certificate) -> None:
        """Check that a quorum of every required voting set has signed a certificate. Raises Violation."""
        target = certificate.t_height
        source = certificate.s_height
        if self._ids.get(target) != certificate.t_id or self._ids.get(source) != certificate.s_id:
            raise Violation(f"height {height} carries a certificate for blocks of a different chain")
        voting = self._voting[target - 1]
        sets = [voting.producers] + ([voting.pending.producers] if voting.pending else [])
        if len(certificate.parts) != len(sets):
            raise Violation(f"height {height} carries a certificate of {len(certificate.parts)} sets, not {len(sets)}")
        digest = vote_digest(self._chain_id, source, certificate.s_id, target, certificate.t_id)
        for part, producers in zip(certificate.parts, sets, strict=True):
            signers = [producers[index].public_key for index in bitmap_indexes(part.signers)]
            good = sum(
                map(is_valid_or_stand_in_signature, signers, [digest] * len(signers), part.signatures, strict=False)
            )
            if good < quorum_of(len(producers)):
                raise Violation(f"height {height} carries a certificate with {good} signatures of {len(producers)}")
        self.seen["certificate of two sets" if len(sets) > 1 else "certificate of one set"] += 1
        if source not in self._justified:
            raise Violation(f"height {height} carries a certificate whose source {source} is not justified")
        self._justified.add(target)
        if target == source + 1:
            self._final = max(self._final, source)

    def _check_voting_set_change(self, height: int, before: VotingEntry, after: VotingEntry) -> None:
        """Check that a new voting set takes over only after the block that announced it is final. Raises Violation.

        before, after: the voting set in the state before and after the block at ``height``.
        """
        pending = before.pending
        is_completed = after.set_id != before.set_id
        if is_completed:
            if pending is None or after.set_id != before.set_id + 1 or after.producers != pending.producers:
                raise Violation(f"height {height} has a voting set that was not scheduled")
            if self._final < pending.height:
                raise Violation(f"height {height} completes a change that is not final yet: {pending.height}")
            self.seen["set change completed"] += 1
        elif after.producers != before.producers:
            raise Violation(f"height {height} changes the voters of set {after.set_id}")
        if after.pending == pending:
            return
        if pending is not None and not is_completed:
            raise Violation(f"height {height} replaces a pending voting set change")
        if after.pending is not None:
            if after.pending.height != height or is_completed:
                raise Violation(f"height {height} schedules a voting set change at the wrong height")
            self._check_fault_tolerance(after.pending.producers)
            self._count_change(after.producers, after.pending.producers)

    def _check_fault_tolerance(self, producers: list[Producer]) -> None:
        """Check that no member has two seats in a voting set, and that consensus tolerates its dishonest members."""
        names = {producer.member_id for producer in producers}
        if len(names) != len(producers) or not producers:
            raise Violation("a voting set is empty, or gives one member two seats")
        if len(names & self._liars) > faults_tolerated(len(names)):
            raise Violation(
                f"the plan exceeds the fault tolerance: {len(names & self._liars)} dishonest producers in a "
                f"set of {len(names)}"
            )

    def _check_ejections(self, height: int, state: State) -> None:
        """Check that no honest member is ejected, and count elections."""
        honest = state.struck.keys() - self._liars
        if honest:
            raise Violation(f"height {height} ejects {min(honest)}, which is honest")
        if state.epoch.epoch == self._epoch.epoch:
            return
        self.seen["election"] += 1
        if {p.member_id for p in state.epoch.seats} != {p.member_id for p in self._epoch.seats}:
            self.seen["election with other winners"] += 1
        self._epoch = state.epoch

    def _count_change(self, old: list[Producer], new: list[Producer]) -> None:
        self.seen["set change scheduled"] += 1
        before = {p.member_id: p.key_id for p in old}
        after = {p.member_id: p.key_id for p in new}
        if len(after) > len(before):
            self.seen["voting set grows"] += 1
        elif len(after) < len(before):
            self.seen["voting set shrinks"] += 1
        if any(before.get(name, key) != key for name, key in after.items()):
            self.seen["key rotated in the voting set"] += 1
        if self._liars & (before.keys() - after.keys()):
            self.seen["liar leaves the voting set"] += 1
        if self._liars & (after.keys() - before.keys()):
            self.seen["liar joins the voting set"] += 1


class RuleChangeChecker:
    """Checks that the rules of the chain change only by a valid decision of its members."""

    def __init__(self, chain_id: bytes, founding: State) -> None:
        self._chain_id = chain_id
        self._state = founding

    def on_final(self, block: Block, state: State, payloads: list[Any], codecs: set[int]) -> None:
        """Check the next final block. Raises Violation.

        state: the state after this block. payloads: the payloads of its governance transactions. codecs: all codecs in
        its records.
        """
        before = self._state
        self._state = state
        height = block.sealed.header.height
        if before.rule_set == STRICT_RULES_ID and 0 in codecs:
            raise Violation(f"height {height} contains a record that violates the rules")
        if state.protocol == before.protocol:
            if state.rules != before.rules or block.sealed.header.version != before.protocol.version:
                raise Violation(f"height {height} changes the rules without a decision")
            return
        if len(payloads) != 1 or len(block.body) != 1:
            raise Violation(f"height {height} contains other transactions alongside a decision")
        self._check_decision(height, before, state, payloads[0])

    def _check_decision(self, height: int, before: State, after: State, amendment: Any) -> None:
        decision = amendment.decision
        digest = hash_of("decision", (self._chain_id, decision))
        weight = 0
        for name in {key.member_id for key in before.keys.values()} & before.members.keys():
            govern = {i: k for i, k in before.keys.items() if k.member_id == name and k.roles & Role.GOVERN}
            given = [c for c in amendment.consents if c.key_id in govern]
            if any(is_valid_signature(govern[c.key_id].public_key, digest, c.signature) for c in given):
                weight += before.members[name].weight
        if 3 * weight < 2 * sum(member.weight for member in before.members.values()):
            raise Violation(f"height {height} applies a decision without enough approvals")
        if not decision.first_epoch <= after.epoch.epoch <= decision.last_epoch:
            raise Violation(f"height {height} applies a decision outside its valid epochs")
        if (after.protocol.version, after.protocol.decisions) != (decision.version, before.protocol.decisions + 1):
            raise Violation(f"height {height} has a different version from the one decided")
        if after.rules != (decision.rules or before.rules) or decision.parameters not in {None, after.parameters}:
            raise Violation(f"height {height} has different rules from those decided")


def check_quorum_supports(node: SimNode, parent: BlockNode, version: int) -> None:
    """Check that a node seals a block by new rules only if the node and a quorum of producers support them.

    parent: the block before. version: the protocol version of the new rules. Raises Violation.
    """
    if node.program.newest < version:
        raise Violation(f"n{node.number} switches to rules that it does not support")
    able = {peer.number for peer in (node, *node.peers) if peer.program.newest >= version}
    for voting_set in parent.next_voting:
        count = sum(number_of_key(producer.key_id) in able for producer in voting_set.producers)
        if count < quorum_of(len(voting_set.producers)):
            raise Violation(f"n{node.number} switches to rules that only {count} voters support")

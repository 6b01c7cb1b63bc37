"""Handles decisions that change a chain's rules: which nodes support them, and when this node has to stop.

A decision takes effect in a block of its own. Any producer may seal that block once the decision's time has come, if
the programs of the producer and of a quorum support the new rules. Nodes report which decisions they support. A false
report endangers nothing, because every block needs the votes of a quorum.

Source: docs/spec/consensus.md, "Changing the rules".
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from consensus.known_chain import KnownChain
from consensus.pending_transactions import PendingTransactions
from consensus.tree import BlockNode, BlockTree
from consensus.votes import Link, SignatureCheck, VotePool, VotingSet, check_certificate, link_of
from ledger.block import Certificate, SealedHeader, block_id_of
from ledger.errors import InvalidVote, ProgramTooOld
from ledger.state.decision import Decision, SignedDecision, apply_decision, decision_id_of
from ledger.state.state import State
from ledger.util.caches import drop_oldest

UNSUPPORTED_MAX = 1_024
"""Most unsupported blocks to remember: the certificate that decides about one is in one of the next few blocks."""


class _UnsupportedBlock(NamedTuple):
    """A block after which this program does not know the rules, so that it can build no block on it.

    voting: the sets that must sign it; next_voting: those that must sign a child of it.
    """

    height: int
    voting: tuple[VotingSet, ...]
    next_voting: tuple[VotingSet, ...]
    error: ProgramTooOld


class UnsupportedBlocks:
    """Valid blocks after which rules are in force that this program does not support.

    As long as no quorum has voted for such a block, the chain may still continue without it, by the old rules. Once a
    quorum has voted for the block, or for a block on top of it, the new rules apply, and this program has to stop.
    """

    def __init__(self, chain_id: bytes, votes: VotePool, is_valid: SignatureCheck) -> None:
        self._chain_id = chain_id
        self._votes = votes
        self._is_valid = is_valid
        self._blocks: OrderedDict[bytes, _UnsupportedBlock] = OrderedDict()

    def __contains__(self, block_id: bytes) -> bool:
        return block_id in self._blocks

    def add(self, node: BlockNode, error: ProgramTooOld) -> None:
        """Remember a valid block after which unsupported rules are in force; ``error`` names them.

        Raises ``error`` if a quorum has voted for the block already.
        """
        self._keep(node.block_id, _UnsupportedBlock(node.height, node.voting, node.next_voting, error))
        self.check_votes(node.link)

    def add_header(self, sealed: SealedHeader) -> None:
        """Remember a child of an unsupported block by its header.

        Its contents cannot be checked, because their rules are unknown here. Raises ProgramTooOld if its certificate
        proves that a quorum has voted for an unsupported block.
        """
        parent = self._blocks[sealed.header.parent_id]
        header = sealed.header
        voting = parent.next_voting
        self._keep(block_id_of(header), _UnsupportedBlock(header.height, voting, voting, parent.error))
        if sealed.certificate is not None:
            self.check_certificate(sealed.certificate)

    def check_votes(self, link: Link) -> None:
        """Raise ProgramTooOld if the target of ``link`` is an unsupported block for which a quorum has voted."""
        block = self._blocks.get(link.target.block_id)
        if block is not None and self._votes.certificate(link, block.voting) is not None:
            raise block.error

    def check_certificate(self, certificate: Certificate) -> None:
        """Raise ProgramTooOld if ``certificate`` proves that a quorum has voted for an unsupported block."""
        block = self._blocks.get(certificate.t_id)
        if block is None or link_of(certificate).target.height != block.height:
            return
        # A change of the voting set may have begun since: the sets known here must have signed all the same.
        known = replace(certificate, parts=certificate.parts[: len(block.voting)])
        try:
            check_certificate(known, block.voting, self._chain_id, self._votes.signature, self._is_valid)
        except InvalidVote:
            return
        raise block.error

    def prune(self, final_height: int) -> None:
        """Forget blocks at or below the final one: the chain continued on another branch."""
        self._blocks = OrderedDict((key, block) for key, block in self._blocks.items() if block.height > final_height)

    def _keep(self, block_id: bytes, block: _UnsupportedBlock) -> None:
        self._blocks[block_id] = block
        drop_oldest(self._blocks, UNSUPPORTED_MAX)


class SupportedRules(Protocol):
    """The rules that this program supports. Both methods raise ProgramTooOld for unsupported rules."""

    def check_version(self, version: int, height: int) -> None:
        """Raise ProgramTooOld for an unsupported protocol version, which the chain reached at or below ``height``."""

    def rules_of(self, state: State) -> object:
        """Return the rules for the next block; ``state``: the state after the block below it."""


class AllRulesSupported:
    """Stands for a program that supports all rules: it never raises ProgramTooOld."""

    def check_version(self, version: int, height: int) -> None:
        """Do nothing, because every version is supported."""

    def rules_of(self, state: State) -> object:
        """Return only the id of the rule set in ``state``, not its rules."""
        return state.rule_set


class RuleChangeSupport:
    """Tracks which nodes' programs can apply a decision, and whether this program can build on a block.

    No producer applies a change of the rules before a quorum can.

    Attributes:
        unsupported: blocks after which only a newer program knows the rules.
    """

    def __init__(
        self,
        chain: KnownChain,
        supported_rules: SupportedRules,
        pending: PendingTransactions,
        votes: VotePool,
        is_valid: SignatureCheck,
    ) -> None:
        self.unsupported = UnsupportedBlocks(chain.chain_id, votes, is_valid)
        self._chain = chain
        self._supported_rules = supported_rules
        self._pending = pending
        self._votes = votes
        self._reported: dict[bytes, frozenset[bytes]] = {}
        """The ids of the decisions that other nodes support, by node key."""
        self._decisions: dict[bytes, Decision] = {}
        """Decisions by the id of the block in the tree in which each takes effect."""

    # -- support -----------------------------------------------------------------------------------------------------

    def check_support(self, decision: Decision) -> None:
        """Raise ProgramTooOld if this program does not support a decision."""
        head = self._chain.head
        self._supported_rules.check_version(decision.version, head.height + 1)
        self._supported_rules.rules_of(apply_decision(head.chain.state, decision, head.height + 1))

    def supports(self, decision: Decision) -> bool:
        """Tell whether this program supports a decision."""
        try:
            self.check_support(decision)
        except ProgramTooOld:
            return False
        return True

    def set_supported(self, key_id: bytes, decision_ids: Iterable[bytes]) -> None:
        """Record the decisions that the node with this key supports, instead of those recorded before."""
        self._reported[key_id] = frozenset(decision_ids)
        if not self._reported[key_id]:
            del self._reported[key_id]

    def supporters(self, decision: Decision) -> set[bytes]:
        """Return the keys of the nodes that support a decision, including this one."""
        decision_id = decision_id_of(self._chain.chain_id, decision)
        keys = {key_id for key_id, supported in self._reported.items() if decision_id in supported}
        return keys | set(self._chain.ids_of_own_keys) if self.supports(decision) else keys

    def has_quorum_for(self, decision: Decision, followers: Iterable[bytes] = ()) -> bool:
        """Return whether a quorum of every set that must sign the next block supports a decision.

        followers: keys that have shown their support without a report.
        """
        keys = self.supporters(decision).union(followers)
        return self._chain.is_quorum(keys | self._chain.head.voting_keys_of_owners(keys))

    def may_put_into_force(self, decision: Decision) -> bool:
        """Return whether this node may seal the block in which a decision takes effect.

        It may if this program and those of a quorum support the decision.
        """
        return self.supports(decision) and self.has_quorum_for(decision)

    # -- blocks ------------------------------------------------------------------------------------------------------

    def can_build_on(self, node: BlockNode) -> bool:
        """Return whether this program can build on a valid block; remember the block if it cannot.

        Raises ProgramTooOld if it cannot, and a quorum has voted for the block already.
        """
        assert node.parent is not None
        state = node.chain.state
        if state.protocol == node.parent.chain.state.protocol:
            return True
        try:
            self._supported_rules.rules_of(state)
        except ProgramTooOld as error:
            self.unsupported.add(node, error)
            return False
        return True

    def remember_rule_change(self, node: BlockNode) -> None:
        """Remember the change of the rules that takes effect in a new block of the tree, if there is one."""
        assert node.parent is not None
        assert node.block is not None
        before = node.parent.chain.state
        if node.chain.state.protocol != before.protocol:
            payload = self._pending.transaction(node.block.body[0].tx_id, before).payload
            assert isinstance(payload, SignedDecision)
            self._decisions[node.block_id] = payload.decision

    def remove_final(self, tree: BlockTree) -> None:
        """Forget blocks that are final or abandoned."""
        self.unsupported.prune(tree.root.height)
        above = tree.nodes.keys() - {tree.root.block_id}
        self._decisions = {block_id: it for block_id, it in self._decisions.items() if block_id in above}

    def last_blocks_supported_by_quorum(self, tips: list[BlockNode]) -> list[BlockNode]:
        """Return the block up to which to follow each branch.

        That is the branch's latest block or, if it has a rule change that no quorum supports, the block before the
        change. So no producer can split the network by applying a change too early. Once a quorum has voted for the
        block with the change, or for a later one, the change counts as supported.

        tips: the latest block of each branch.
        """
        return [self._last_block_supported_by_quorum(tip) for tip in tips] if self._decisions else tips

    def _last_block_supported_by_quorum(self, tip: BlockNode) -> BlockNode:
        best = tip
        # A node whose head has the change no longer reports it, and may never have: reports are sent with a delay.
        followers: set[bytes] = set()
        for here in tip.branch():
            followers |= self._votes.voters(here.link)
            if here.block is not None:
                followers.add(here.block.sealed.header.producer_key_id)
            decision = self._decisions.get(here.block_id)
            if decision is None or here.parent is None or tip.justified_height >= here.height:
                continue
            if not self.has_quorum_for(decision, followers):
                best = here.parent
        return best

"""A dishonest producer that attacks consensus.

It runs the real engine to follow the chain, but sends forbidden messages: two blocks in one slot to different peers,
votes for every branch, votes that build on an older certified block than its earlier votes, late blocks, and
certificates without valid votes of a quorum.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from consensus.engine import Engine
from consensus.votes import Link, VotingSet, digest_of, link_of
from ledger.block import (
    Block,
    Certificate,
    SealedHeader,
    Vote,
    block_id_of,
    certificate_hash,
)
from ledger.state.record_index import RecordsOnBranch
from ledger.state.transition import BodyBuilder, make_header
from ledgerd.node.simulator.governance import GovernancePayloadMaker
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.plan import Attack

WITHHELD_MS_MAX = 6_000
VOTE_INTERVAL_MS = 100
"""Shortest time between forbidden votes. Otherwise two dishonest nodes would answer each other endlessly."""


class ByzantineNode(SimNode):
    """A dishonest producer."""

    is_honest = False
    lies: frozenset[Attack] = frozenset(Attack)
    """The attacks that this node uses."""
    governance = GovernancePayloadMaker()
    """Records what this node signs, so that other members find evidence of double signing in it."""
    _voted_at = -1

    def start(self) -> None:
        """Start the node. With the attack EARLY_CHANGE, it changes the rules before a quorum supports the new ones."""
        super().start()
        if self.engine is not None and Attack.EARLY_CHANGE in self.lies:
            for name in ("has_quorum_for", "may_put_into_force"):
                vars(self.engine.rule_changes)[name] = lambda *_: True

    def announce(self, message: Block | Vote) -> None:
        """Send a vote or block that this node has made. Some blocks are used for one of the attacks in ``lies``."""
        self.governance.record(self.number, message)
        if isinstance(message, Vote):
            super().announce(message)
            return
        self._observer.on_sent(self, message)
        act = self._choose([Attack.WITHHELD_BLOCK, Attack.TWO_BLOCKS, Attack.BOGUS_CERTIFICATE, None, None])
        if act not in self.lies:
            self.broadcast(message)
        elif act is Attack.WITHHELD_BLOCK:
            self._send_late(message)
        elif act is Attack.TWO_BLOCKS:
            self._send_two_blocks(message)
        else:
            self._send_forged_certificate(message)

    def flush(self, engine: Engine) -> None:
        """Sometimes send forbidden votes, then write and send like an honest node."""
        if self._voted_at != self._clock.now_ms // VOTE_INTERVAL_MS and self._random() < 0.25:
            self._voted_at = self._clock.now_ms // VOTE_INTERVAL_MS
            root = engine.tree.root
            for node in engine.tree.tips():
                if node is root:
                    continue
                if Attack.EVERY_BRANCH in self.lies:
                    self._send_forbidden_vote(engine, node.link, node.voting)
                if Attack.STALE_SOURCE in self.lies and self._random() < 0.25:
                    self._send_forbidden_vote(engine, Link(root.checkpoint, node.checkpoint), node.voting)
        super().flush(engine)

    def _send_forbidden_vote(self, engine: Engine, link: Link, voting: Sequence[VotingSet]) -> None:
        """Sign a vote that may contradict an earlier one of this node, and send it to some peers."""
        if link.source.height >= link.target.height:
            return
        for key in (self.key, self.next_key):
            if key is None or key.key_id not in {p.key_id for voting_set in voting for p in voting_set.producers}:
                continue
            vote = Vote(*link.source, *link.target, key.key_id, key.sign(digest_of(engine.chain_id, link)))
            self.governance.record(self.number, vote)
            for peer in self.peers:
                if self._random() < 0.5:
                    self.send(peer, vote)

    def _send_late(self, block: Block) -> None:
        """Send a block late, and only to one peer."""
        self._clock.call_later(int(self._random() * WITHHELD_MS_MAX), self.send, self._choose(self.peers), block)

    def _send_two_blocks(self, block: Block) -> None:
        """Seal a second block in the same slot, and send one of the two to each peer."""
        other = self._make_variant(block, block.sealed.certificate)
        self.governance.record(self.number, other)
        for peer in self.peers:
            self.send(peer, self._choose([block, other]))

    def _send_forged_certificate(self, block: Block) -> None:
        """Send a block with a forged certificate."""
        old = block.sealed.certificate
        if old is None:
            self.broadcast(block)
            return
        if len(old.parts) > 1 and self._random() < 0.5:
            # Signed by only one of the two required voting sets.
            parts = [self._choose(old.parts)]
        else:
            parts = [replace(part, signatures=[bytes(64) for _ in part.signatures]) for part in old.parts]
        bogus = Certificate(old.s_height, old.s_id, old.t_height, old.t_id, parts)
        self.broadcast(self._make_variant(block, bogus))

    def _make_variant(self, block: Block, certificate: Certificate | None) -> Block:
        """Return another signed block with the slot and parent of ``block``, but with ``certificate`` in it.

        Returns ``block`` itself if its parent is unknown.
        """
        assert self.engine is not None
        header = block.sealed.header
        parent = self.engine.tree.get(header.parent_id)
        if parent is None:
            return block
        time_ms = self.sim_chain.slot_start_ms(header.slot)
        seen = RecordsOnBranch(self.engine.index, self.engine.tree.overlays(parent))
        finality = parent.finality.with_certificate_on(link_of(certificate)) if certificate else parent.finality
        begin = parent.state_before_child(header.slot, finality)
        builder = BodyBuilder(begin, parent.height + 1, time_ms, seen, self.engine.pending.read_items)
        for item in block.body[:-1]:
            builder.add(self.engine.pending.transaction(item.tx_id, parent.chain.state))
        key = self.key if self.next_key is None or header.producer_key_id == self.key.key_id else self.next_key
        other = make_header(parent.chain, header.slot, key.key_id, builder, certificate)
        assert certificate_hash(certificate) == other.qc_hash
        signature = key.sign(block_id_of(other))
        return Block(SealedHeader(other, signature, certificate), builder.body)

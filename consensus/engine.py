"""The consensus of one node: processes blocks and votes of others, and makes its own.

A state machine without I/O and without a clock. Time is an argument, and ``take_ready`` returns first what has to be
written, then what has to be sent. The same class runs in a node and in the simulator.

Source: docs/spec/consensus.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from consensus.block_checks import BlockValidator, check_sealed_header
from consensus.engine_output import BlockFinal, EngineOutput, HeadChanged, MessageVerdict, StepOutput
from consensus.epochs import producer_at
from consensus.evidence import DoubleSigningEvidence
from consensus.known_chain import CheckUnder, KnownChain
from consensus.pending_transactions import PendingTransactions
from consensus.recovery import make_final_point
from consensus.rows import (
    BEST_CERTIFICATE,
    FINAL_CERTIFICATE,
    FINAL_POINT,
    abandoned_block_rows,
    final_block_rows,
    read_best_certificate,
    read_block,
    read_unfinal_ids,
    read_vote_guard,
    unfinal_block_rows,
    vote_guard_key,
    voting_set_change_rows,
)
from consensus.rule_changes import AllRulesSupported, RuleChangeSupport, SupportedRules
from consensus.sealing import certificate_to_carry, finality_with, is_empty_block_due, needs_votes, seal_block
from consensus.signing_permissions import LATE_HEARTBEATS, SigningPermissions
from consensus.transaction_pool import TransactionPool
from consensus.tree import BlockNode, Orphans, choose_head
from consensus.votes import TARGET_AHEAD_MAX, SignatureCheck, VoteGuard, VotePool, digest_of, link_of, makes_final
from ledger.block import Block, Certificate, SealedHeader, Vote, block_id_of
from ledger.codec import encode
from ledger.crypto import PrivateKey, is_valid_signature
from ledger.errors import InvalidBlock, InvalidVote, SignerUnavailable, UnknownParent
from ledger.genesis import Genesis
from ledger.state.record_index import Overlay, RecordsOnBranch
from ledger.state.state import EMPTY_STATE, changed_entry_rows, state_changes
from ledger.state.transition import BodyBuilder, block_time_ms
from ledger.state.validation import CheckedTransaction
from ledger.storage.store import Store

AHEAD_SLOTS_MAX = 1
"""Blocks are accepted up to this many slots before their slot by this node's clock: clocks are never exactly equal."""
BLOCKS_PER_SLOT_MAX = 2
"""Most blocks of one producer to keep for one slot: only one is allowed, and a second one proves the fault."""
CONNECTED_SLOTS = 4
"""A producer counts as connected for this many slots after its last message or block."""
LATEST_SEAL = 2, 3
"""Latest time in a slot to seal a block, as a fraction of the slot: two thirds.

The rest of the slot is for sending the block to the next producer, which takes at most a quarter of a slot; see
docs/spec/consensus.md, "Slot length and distance".
"""
STALL_SLOTS = 20
"""The chain is stalled if nothing has become final for this many slots, although a transaction could have."""
RESEND_SLOTS = 2
"""This node sends a vote again if its block is not final after this many slots: the vote may have been lost."""


class Engine(KnownChain):
    """Follows the chain for one node, makes its blocks and votes, and decides which blocks are final.

    Attributes:
        pending: transactions that are not final yet.
        votes: verified votes for blocks above the final one.
        best_certificate: the certificate for the highest block, even if no block contains the certificate yet.
        signing: decides whether this node's keys may sign. After a start, this depends on reports from peers.
        faults: evidence against producers.
        rule_changes: which nodes support the decisions that members made on the rules.
        discarded: the invalid blocks that were found in the store at the start: height, id and reason.
    """

    def __init__(
        self,
        genesis: Genesis,
        store: Store,
        *,
        key: PrivateKey | None,
        next_key: PrivateKey | None = None,
        check: CheckUnder,
        supported_rules: SupportedRules | None = None,
        is_valid: SignatureCheck = is_valid_signature,
        is_cautious: bool = False,
    ) -> None:
        """Load the chain, the pending transactions and the limits for this node's signatures from ``store``.

        key: signs this node's blocks and votes; None for a node that only follows the chain.
        next_key: the key that replaces ``key`` during a rotation; until that is complete, either may have to sign.
        check: checks a transaction without its block.
        supported_rules: the rules that this program supports. Raises ProgramTooOld if those of the final block are not
            among them.
        is_cautious: after a start, sign nothing until peers have reported which signatures of this node they have seen.
        """
        supported_rules = AllRulesSupported() if supported_rules is None else supported_rules
        keys = {k.key_id: k for k in (key, next_key) if k is not None}
        super().__init__(genesis, store, keys, check, supported_rules.check_version)
        supported_rules.rules_of(self.head.chain.state)
        self._is_valid = is_valid
        self._output = EngineOutput()
        self._orphans = Orphans()
        self._heard: dict[bytes, int] = {}
        """When something last came from each node key."""
        self._own_votes: list[Vote] = []
        self._sent_slot = self._timer_slot = self._now_slot = -1
        self._is_slot_unused = False
        """Whether this node may still seal a block in the current slot: at its start there was nothing to seal."""
        self._is_block_due = False
        """Whether a transaction has come that may be sealed in the current slot."""
        self._taken_final = self.tree.root
        self._has_left_branch = False
        self.pending = PendingTransactions(store, self.index, self, self._output)
        self.votes = VotePool(self.chain_id, is_valid)
        self.rule_changes = RuleChangeSupport(self, supported_rules, self.pending, self.votes, is_valid)
        self.best_certificate = read_best_certificate(store)
        if keys:
            self.guard = read_vote_guard(store)
        self.signing = SigningPermissions(
            self, store, keys, self._set_guard, self._output.put, is_valid, is_cautious=is_cautious
        )
        self.faults = DoubleSigningEvidence(
            store, self._output, self.head.chain, key_of=self.key_entry, is_valid=is_valid
        )
        self._validator = BlockValidator(genesis, self.tree, self.index, self.pending, self.votes, is_valid)
        self.discarded: list[tuple[int, bytes, InvalidBlock]] = []
        self._restore_unfinal()

    @property
    def pool(self) -> TransactionPool:
        """Return the pending transactions."""
        return self.pending.pool

    def has_transaction(self, tx_id: bytes) -> bool:
        """Return whether a transaction is on disk, or will be after the next write."""
        return tx_id in self.pending

    def has_active_quorum(self, now_ms: int) -> bool:
        """Return whether a quorum of producers is connected (see CONNECTED_SLOTS). This node counts as well."""
        since = now_ms - CONNECTED_SLOTS * self.genesis.parameters.slot_ms
        heard = self._keys.keys() | {key_id for key_id, at_ms in self._heard.items() if at_ms >= since}
        return self.is_quorum(heard | self.head.voting_keys_of_owners(heard))

    def is_stalled(self, now_ms: int) -> bool:
        """Return whether the chain is stalled, see STALL_SLOTS."""
        limit_ms = now_ms - STALL_SLOTS * self.genesis.parameters.slot_ms
        if block_time_ms(self.genesis, max(self.final.slot, 0)) >= limit_ms:
            return False
        since_ms = self.pending.waiting_since_ms
        return since_ms is not None and since_ms < limit_ms

    # -- input -------------------------------------------------------------------------------------------------------

    def note_message_from(self, key_id: bytes, *, now_ms: int) -> None:
        """Record that a verified message came from the node with this key."""
        self._heard[key_id] = now_ms

    def set_supported_decisions(self, key_id: bytes, decision_ids: Iterable[bytes]) -> None:
        """Record which decisions (changes of the rules) a node supports; ``key_id``: id of its node key."""
        self.rule_changes.set_supported(key_id, decision_ids)
        self._update_head()

    def add_transaction(self, tx: CheckedTransaction) -> None:
        """Add a transaction that is valid and on disk."""
        self.pending.add(tx)
        self.note_sealable_transactions()

    def note_sealable_transactions(self) -> None:
        """Note that more transactions may be ready for a block, so that an unused slot of this node is still used."""
        self._is_block_due = self._is_slot_unused

    def receive_block(self, block: Block, *, now_ms: int) -> MessageVerdict:
        """Validate a block whose transactions are all on disk, and follow it if it is on the best branch.

        Raises InvalidBlock, and UnknownParent if an ancestor is missing: the block is kept until the ancestor arrives.
        """
        header = block.sealed.header
        block_id = block_id_of(header)
        # [IGNORE] It is new and above the final block
        if block_id in self.tree.nodes or block_id in self.rule_changes.unsupported:
            return MessageVerdict.IGNORE
        if header.height <= self.tree.root.height:
            self.faults.check_late_header(block.sealed)
            return MessageVerdict.IGNORE
        # [REJECT] Its producer, if known here by now, sealed it for this chain
        self._now_slot = self.slot_at(now_ms)
        is_signed = self.check_header(block.sealed)
        # [IGNORE] Its slot has begun, give or take
        if header.slot > self._now_slot + AHEAD_SLOTS_MAX:
            return MessageVerdict.IGNORE
        # [IGNORE] At most two by one producer in one slot, unless others built on it
        same_slot = [n.block.sealed.header for n in self.tree.nodes.values() if n.slot == header.slot and n.block]
        rivals = [other for other in same_slot if other.producer_key_id == header.producer_key_id]
        if len(rivals) >= BLOCKS_PER_SLOT_MAX and not self._orphans.is_awaited(block_id):
            return MessageVerdict.IGNORE
        # [IGNORE] This program supports the rules that it follows
        if header.parent_id in self.rule_changes.unsupported:
            if is_signed:
                self.rule_changes.unsupported.add_header(block.sealed)
            return MessageVerdict.IGNORE
        if header.parent_id not in self.tree.nodes:
            if is_signed:
                self._orphans.add(block)
            raise UnknownParent("unknown parent block", where="parent_id", actual=header.parent_id)
        node = self._validator.validate(block, is_signed=is_signed)
        if not self.rule_changes.can_build_on(node):
            return MessageVerdict.IGNORE
        self._insert(node)
        if header.slot >= self._now_slot - CONNECTED_SLOTS:
            self.note_message_from(header.producer_key_id, now_ms=now_ms)
        self._insert_orphans(block_id)
        self._update_head()
        self.signing.update_waits(self.slot_at(now_ms))
        return MessageVerdict.ACCEPT

    def receive_vote(self, vote: Vote, *, now_ms: int) -> MessageVerdict:
        """Verify and count a vote.

        Raises InvalidVote if the signature is wrong, or if the target block is not above the source block.
        """
        link = link_of(vote)
        target = self.tree.get(link.target.block_id)
        # [IGNORE] The voter is in a voting set, and the target is above the final block and near enough
        public_key = self._voter_key(vote.key_id, target)
        is_near = self.tree.root.height < link.target.height <= self.tree.root.height + TARGET_AHEAD_MAX
        # [IGNORE] The voter does not flood everybody with votes on blocks or sources that nobody knows
        is_flood = (target is None or target.link != link) and self.votes.is_full_for(vote.key_id)
        if public_key is None or not is_near or is_flood:
            self.faults.check_late_vote(vote)
            return MessageVerdict.IGNORE
        # [REJECT] The target is above the source
        if link.source.height >= link.target.height:
            raise InvalidVote(
                "the vote's target block must be higher than its source block", where="t_height", actual=vote.t_height
            )
        if not self.votes.add(vote, public_key):
            return MessageVerdict.IGNORE
        self.signing.add_vote(link, vote.key_id, vote.signature)
        self.note_message_from(vote.key_id, now_ms=now_ms)
        self.faults.add_vote(vote, public_key)
        self.rule_changes.unsupported.check_votes(link)
        if target is not None and target.link == link:
            self._certify_from_votes(target)
            self._update_head()
        return MessageVerdict.ACCEPT

    def handle_timer(self, *, now_ms: int) -> None:
        """Seal a block if the current slot belongs to this node; send its votes for unfinal blocks again."""
        slot = self._now_slot = self.slot_at(now_ms)
        is_new_slot = slot != self._timer_slot
        is_late = not is_new_slot and self._is_too_late_to_seal(now_ms)
        self.signing.update_waits(slot)
        # If the clock was set back, these two go back as well. V3 still prevents a second block in one slot.
        self._timer_slot = slot
        self._sent_slot = min(self._sent_slot, slot)
        is_in_step = slot <= self.head.slot + LATE_HEARTBEATS * self.head.chain.state.parameters.heartbeat_slots
        if is_in_step:
            # Otherwise this clock may be ahead, or blocks may be missing that contain an expired transaction.
            self.pending.drop_expired(now_ms, lambda tx_id: self.unfinal_height(tx_id) is not None)
        votes = [vote for vote in self._own_votes if vote.t_height > self.tree.root.height]
        if votes and slot >= self._sent_slot + RESEND_SLOTS:
            for vote in votes:
                self._output.send(vote)
            self._sent_slot = slot
        key = None if is_late else self._sealing_key(slot)
        self._is_slot_unused = key is not None and not self._seal(key, slot, now_ms)
        self._is_block_due = False
        if is_new_slot:
            self._review_pending(now_ms, is_in_step=is_in_step)

    def _review_pending(self, now_ms: int, *, is_in_step: bool) -> None:
        """Review overdue transactions. is_in_step: False if later blocks, possibly with other rules, may be missing."""
        protocol = self.tree.root.chain.state.protocol
        are_rules_final = is_in_step and all(tip.chain.state.protocol == protocol for tip in self.tree.tips())
        unfinal = RecordsOnBranch(self.index, self.tree.overlays(self.head)).unfinal_transactions()
        self.pending.review(self.head.chain.state, unfinal, now_ms=now_ms, are_rules_final=are_rules_final)

    def next_timer_ms(self) -> int:
        """Return when to call ``handle_timer`` next: at the start of the next slot, or now if a block is due."""
        return block_time_ms(self.genesis, self._timer_slot if self._is_block_due else self._timer_slot + 1)

    def idle_until_ms(self, is_delivered: Callable[[Vote], bool]) -> int | None:
        """Return the time before which ``handle_timer`` has nothing to do unless there is input; None if it may have.

        A caller that skips timers must call ``handle_timer`` before the next input.
        is_delivered: returns whether all peers have a vote of this node.
        """
        root = self.tree.root
        if self.pool or needs_votes(self.head, root) or not all(map(self.signing.may_vote, self._keys)):
            return None
        if any(vote.t_height > root.height and not is_delivered(vote) for vote in self._own_votes):
            return None
        return block_time_ms(self.genesis, self.head.slot + self.head.chain.state.parameters.heartbeat_slots)

    def take_ready(self) -> StepOutput:
        """Vote for the latest block if due; return everything to write, to send and to report, in this order."""
        self._vote()
        self._taken_final = self.tree.root
        return self._output.take()

    def written(self) -> None:
        """Note that everything from the last ``take_ready`` is on disk, and free the memory that was held for it."""
        self.final = self._taken_final
        # Rows that were added since must stay in memory until they are written as well.
        if not self._output.ready.puts:
            self.index.trim()
            self.tree.made_final.clear()

    def check_header(self, sealed: SealedHeader) -> bool:
        """Check a header's signature without its parent; return False if the producer's key is not known yet.

        Raises InvalidBlock. An unknown key may have been admitted in a block that this node lacks.
        """
        entry = self.key_entry(sealed.header.producer_key_id)
        if entry is None:
            return False
        check_sealed_header(sealed, entry.public_key, self.chain_id, self._is_valid)
        # Its block may never be complete, so the header is compared now. Headers of later slots would push out others.
        if sealed.header.slot <= self._now_slot + AHEAD_SLOTS_MAX:
            self.faults.add_header(sealed, entry.public_key)
        return True

    # -- the tree ----------------------------------------------------------------------------------------------------

    def _insert_orphans(self, block_id: bytes) -> None:
        """Add the blocks that waited for ``block_id``, their parent, to the tree; drop invalid ones.

        Nobody is penalised for these, because it is no longer known who sent them.
        """
        waiting = self._orphans.take_children(block_id)
        while waiting:
            block = waiting.pop()
            child_id = block_id_of(block.sealed.header)
            if block.sealed.header.parent_id not in self.tree.nodes or child_id in self.tree.nodes:
                continue
            try:
                node = self._validator.validate(block)
            except InvalidBlock:
                continue
            if self.rule_changes.can_build_on(node):
                self._insert(node)
                waiting.extend(self._orphans.take_children(child_id))

    def _insert(self, node: BlockNode) -> None:
        """Add a valid block to the tree, and apply its certificate and the known votes for it."""
        assert node.block is not None
        self.tree.add(node)
        self.rule_changes.remember_rule_change(node)
        self.signing.add_header(node.block.sealed)
        self.faults.add_block(node, self.tree)
        self._output.ready.puts.extend(unfinal_block_rows(node.block_id, node.block))
        certificate = node.block.sealed.certificate
        if certificate is not None:
            self._apply_certificate(certificate)
        self._certify_from_votes(node)

    def _certify_from_votes(self, node: BlockNode) -> None:
        if not node.certified and node is not self.tree.root:
            certificate = self.votes.certificate(node.link, node.voting)
            if certificate is not None:
                self._apply_certificate(certificate)

    def _apply_certificate(self, certificate: Certificate) -> None:
        """Record a valid certificate; make its source block final if the target is one height above."""
        link = link_of(certificate)
        best = self.best_certificate
        if best is None or certificate.t_height > best.t_height:
            self.best_certificate = certificate
            self._output.put(BEST_CERTIFICATE, encode(certificate))
        target = self.tree.get(link.target.block_id)
        if target is not None:
            self.signing.add_certificate(certificate, target.voting)
            self.tree.mark_certified(target)
        source = self.tree.get(link.source.block_id)
        if makes_final(link) and source is not None and source is not self.tree.root:
            self._output.put(FINAL_CERTIFICATE, encode(certificate))
            self._output.ready.puts.extend(voting_set_change_rows(self.tree.root.chain.state, source, certificate))
            self._finalise(source)

    def _finalise(self, node: BlockNode) -> None:
        """Make ``node`` and its ancestors final, which cannot be undone."""
        old = self.tree.root
        path, abandoned = self.tree.make_final(node)
        puts = self._output.ready.puts
        for here in path:
            assert here.block is not None
            puts.extend(self.index.add(here.height, here.overlay))
            puts.extend(final_block_rows(here.height, here.block_id))
            self.pending.remove_final(item.tx_id for item in here.block.body)
            self._output.report(BlockFinal(here, here.block))
        for lost in abandoned:
            puts.extend(abandoned_block_rows(lost.height, lost.block_id))
        node.overlay = Overlay()
        before = EMPTY_STATE if old.block is None else old.chain.state
        puts.extend(changed_entry_rows(state_changes(before, node.chain.state)))
        puts.append((FINAL_POINT, encode(make_final_point(node.position, node.voting, self.tree.below.values()))))
        self.votes.prune(node.height)
        self.rule_changes.remove_final(self.tree)
        self.faults.drop_settled(node.chain.state, node.height)
        if self.head.block_id not in self.tree.nodes:
            self.pending.forget_refusals()
            self.head = node
            self._has_left_branch = True

    def _update_head(self) -> None:
        """Make the latest block of the best branch the head of the chain: this node votes for it and builds on it."""
        best = choose_head(self.rule_changes.last_blocks_supported_by_quorum(self.tree.tips()))
        if best is not self.head:
            is_reorg = self._has_left_branch or self.head not in best.branch()
            self._has_left_branch = False
            if best.chain.state.protocol != self.head.chain.state.protocol or is_reorg:
                self.pending.forget_refusals()
            self.head = best
            self._output.report(HeadChanged(best, is_reorg))

    # -- voting and sealing ------------------------------------------------------------------------------------------

    def _voter_key(self, key_id: bytes, target: BlockNode | None) -> bytes | None:
        """Return the public key of the producer with this key id if it may vote on a block, else None.

        target: the block; None if this node does not know it. The key is then returned if the producer may vote on the
        latest known block or on the next one.
        """
        sets = target.voting if target is not None else (*self.head.voting, *self.head.next_voting)
        return next((p.public_key for voting_set in sets for p in voting_set.producers if p.key_id == key_id), None)

    def _vote(self) -> None:
        """Vote for the latest block of the best branch, unless that would contradict an earlier vote."""
        head = self.head
        if head.block is None or head is self.tree.root or not self.guard.may_vote(head.link):
            return
        voters = {producer.key_id for voting_set in head.voting for producer in voting_set.producers}
        own = [key for key_id, key in self._keys.items() if key_id in voters and self.signing.may_vote(key_id)]
        if not own:
            return
        self._set_guard(self.guard.after_vote(head.link))
        digest = digest_of(self.chain_id, head.link)
        signed = []
        for key in own:
            # The guard has moved on, so a missed vote is like a lost one, and is never signed again.
            with suppress(SignerUnavailable):
                signed.append((Vote(*head.link.source, *head.link.target, key.key_id, key.sign(digest)), key))
        if not signed:
            return
        self._own_votes = [vote for vote, _ in signed]
        self._sent_slot = self._timer_slot
        for vote, key in signed:
            self.votes.add(vote, key.public_key)
            self.faults.add_vote(vote, key.public_key)
            self._output.send(vote)
        self._certify_from_votes(head)
        self._update_head()

    def _sealing_key(self, slot: int) -> PrivateKey | None:
        """Return the key with which this node may seal a block in ``slot``; None if it may not.

        The slot must belong to this node, and be later than the slots of the latest block and of all blocks that this
        node has sealed.
        """
        if not self._keys or slot <= self.head.slot or slot < self.guard.next_slot:
            return None
        key_id = producer_at(self.head.schedule_at(slot), slot).key_id
        return self._keys[key_id] if key_id in self._keys and self.signing.may_seal(key_id, slot) else None

    def _is_too_late_to_seal(self, now_ms: int) -> bool:
        """Return whether a block sealed now might arrive after the next producer has sealed its own."""
        part, whole = LATEST_SEAL
        return (now_ms - block_time_ms(self.genesis, self._timer_slot)) * whole > self.genesis.parameters.slot_ms * part

    def _seal(self, key: PrivateKey, slot: int, now_ms: int) -> bool:
        """Seal the next block if there are transactions or an empty block is due; return whether a block was sealed."""
        parent = self.head
        is_hearing = self.has_active_quorum(now_ms)
        is_due = is_empty_block_due(parent, self.tree.root, slot, has_active_quorum=is_hearing)
        if not is_due and not self.pool:
            return False
        certificate = certificate_to_carry(parent, self.votes, self.best_certificate)
        begin = parent.state_before_child(slot, finality_with(parent, certificate))
        seen = RecordsOnBranch(self.index, self.tree.overlays(parent))
        time_ms = block_time_ms(self.genesis, slot)
        builder = BodyBuilder(begin, parent.height + 1, time_ms, seen, self.pending.read_items)
        self.pending.fill_body(builder, self.rule_changes.may_put_into_force)
        if not builder.body and not is_due:
            return False
        # A crash from here on leaves a slot that stays empty, never a second header for it (V3).
        self._set_guard(self.guard.after_seal(slot))
        try:
            node = seal_block(parent, slot, key, builder, certificate)
        except SignerUnavailable:
            return False
        assert node.block is not None
        self._output.send(node.block)
        self._insert(node)
        self._update_head()
        return True

    def _set_guard(self, guard: VoteGuard) -> None:
        """Replace the limits for later votes and blocks of this node; they apply to all its keys together."""
        self.guard = guard
        for key_id in self._keys:
            self._output.put(vote_guard_key(key_id), encode(guard))

    # -- after a restart ---------------------------------------------------------------------------------------------

    def _restore_unfinal(self) -> None:
        """After a restart, validate the stored blocks above the final one again, then add the pending transactions.

        An invalid block is deleted with its descendants. The guard is kept, so nothing is signed twice in their place.
        """
        deleted: set[bytes] = set()
        for block_id in read_unfinal_ids(self._store):
            block = read_block(self._store, block_id)
            if block is None:
                continue
            header = block.sealed.header
            if header.parent_id in deleted:
                deleted.add(block_id)
                self._output.ready.puts.extend(abandoned_block_rows(header.height, block_id))
            if header.parent_id not in self.tree.nodes:
                continue
            try:
                node = self._validator.validate(block)
            except InvalidBlock as error:
                self.discarded.append((header.height, block_id, error))
                deleted.add(block_id)
                self._output.ready.puts.extend(abandoned_block_rows(header.height, block_id))
                continue
            if self.rule_changes.can_build_on(node):
                self._insert(node)
        if self.best_certificate is not None:
            self.rule_changes.unsupported.check_certificate(self.best_certificate)
            self._apply_certificate(self.best_certificate)
        self.pending.restore()
        self._update_head()

"""Checks conditions that must always hold in a simulation, whatever faults and dishonest nodes there are (invariants).

The checks use only what can be seen from outside: messages that nodes send, events of engines, and disks after a crash.
"""

from collections import Counter
from typing import NamedTuple

from consensus.engine_output import BlockFinal, Event, FaultProven, HeadChanged, TransactionDropped
from consensus.rows import read_final_id
from consensus.tree import BlockNode
from consensus.votes import Link, link_of
from ledger.block import Block, Totals, Vote, block_id_of, is_void
from ledger.cdr import read_records, record_key_of
from ledger.codec import decode
from ledger.crypto import key_id_of
from ledger.errors import ProgramTooOld
from ledger.genesis import Role
from ledger.state.allowance import BlockUsage
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction
from ledger.transaction import Transaction
from ledgerd.node.simulator.archive_checks import ArchiveChecker
from ledgerd.node.simulator.archiving_node import ArchivingNode
from ledgerd.node.simulator.clock import SimClock
from ledgerd.node.simulator.consensus_checks import RuleChangeChecker, Violation, VotingChecker, check_quorum_supports
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.peering_node import PeeringNode
from ledgerd.node.simulator.rule_change import NEW_VERSION
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS, STRICT_RULES_ID, SimChain, number_of_key
from ledgerd.node.simulator.transcript import Transcript

__all__ = ["Invariants", "Violation", "fits_allowance"]

DEEP_BLOCKS = 4
"""Reorganisations by at least this many blocks are counted together."""


class _VoidDrop(NamedTuple):
    """A transaction that a node has dropped as a duplicate, and that node's final height then."""

    node: int
    tx_id: bytes
    record_keys: list[bytes]
    final_height: int


class Invariants:
    """Checks during one simulated run that honest nodes follow the rules of consensus, and lose no data.

    Attributes:
        final: ids of final blocks by height.
        accepted: transactions stored by a quorum of producers, with the time at which that was known.
        included: transactions in final blocks.
        void: accepted transactions with only duplicate records.
        seen: counts of situations, by the names of ``ledgerd.node.simulator.coverage``.
    """

    def __init__(self, sim_chain: SimChain, clock: SimClock, transcript: Transcript, liars: list[int]) -> None:
        """liars: numbers of the dishonest nodes, whose behaviour is not checked."""
        self.final: dict[int, bytes] = {0: sim_chain.chain_id}
        self.final_at_ms: dict[int, int] = {0: clock.now_ms}
        self.accepted: dict[bytes, int] = {}
        self.included: set[bytes] = set()
        self.void: set[bytes] = set()
        self.seen: Counter[str] = Counter()
        self.voting_checker = VotingChecker(sim_chain.chain_id, sim_chain.founding, liars, self.seen)
        self.rule_change_checker = RuleChangeChecker(sim_chain.chain_id, sim_chain.founding)
        self.archive_checker = ArchiveChecker(sim_chain)
        self.has_backfill = False
        self._chain = sim_chain
        self._liars = liars
        self._keys: dict[bytes, list[bytes]] = {}
        self._checked_height = 0
        self._void_drops: list[_VoidDrop] = []
        self._waiting_final: dict[int, tuple[SimNode, BlockFinal]] = {}
        """Final blocks whose predecessor no node has reported yet."""
        self._clock = clock
        self._transcript = transcript
        self._reached: dict[int, int] = {}
        self._roots: dict[int, tuple[bytes, bytes, Totals]] = {}
        self._counted: set[bytes] = set()
        self._damaged: set[SimNode] = set()
        self._last_vote: dict[int, Link] = {}
        self._max_source: dict[int, int] = {}
        self._last_seal: dict[int, tuple[int, bytes]] = {}
        self._honest_blocks: dict[bytes, Block] = {}
        self._heads: dict[int, BlockNode] = {}
        self._final_ms: dict[int, int] = {}

    # -- notifications --------------------------------------------------------------------------------------------

    def on_start(self, node: SimNode) -> None:
        """Check that a node that starts has not lost any final block by a crash."""
        assert node.engine is not None
        head = node.engine.head
        final = node.engine.final
        self._log(node, "starts at height {}, final {}", head.height, final.height)
        if not node.is_honest:
            return
        for height, _, error in node.engine.discarded:
            raise Violation(f"n{node.number} stored an invalid block at height {height}: {error.sentence()}")
        if node.starts > 1:
            self.seen["restart with unfinal blocks" if head is not final else "restart with nothing unfinal"] += 1
        self._heads[node.number] = head
        self._check_not_undone(node)
        for height in range(1, final.height + 1):
            block_id = read_final_id(node.store, height) or b""
            # If the node crashed right after the write, it has not reported the block yet.
            if self.final.setdefault(height, block_id) != block_id:
                raise Violation(f"n{node.number} restarted with a different final block at height {height}")
        # A sole voter has no peer that would report those blocks instead.
        for event in node.last_finals:
            if read_final_id(node.store, event.node.height) == event.node.block_id:
                self._check_in_order(node, event)
        self.on_disk_changed(node)

    def on_disk_changed(self, node: SimNode) -> None:
        """Check that a node still has all final blocks after archiving or repair."""
        if not isinstance(node, ArchivingNode) or not node.is_honest:
            return
        if node in self._damaged:
            self.archive_checker.check_stored_transactions(node)
        else:
            self.archive_checker.check(node)

    def on_data_sent(self, node: SimNode, message: object) -> None:
        """Check that transactions and block bodies that a node sends to a peer are unaltered."""
        self.archive_checker.check_sent_data(node, message)

    def on_damage(self, node: SimNode, what: str) -> None:
        """Record that data of a node was damaged. It must be repaired by the end."""
        self._log(node, "has lost, and does not know: {}", what)
        self.seen["rot on a disk" if what.startswith("transaction") else "rot in an archive"] += 1
        self._damaged.add(node)

    def on_crash(self, node: SimNode, where: str) -> None:
        """Count a crash by the point at which it happened."""
        self._log(node, "crashes: {}", where)
        self.seen[f"crash: {where}"] += 1

    def on_too_old(self, node: SimNode, error: ProgramTooOld) -> None:
        """Check that a node that stopped because its program is too old really has an old program."""
        self._log(node, "stops: {}", error.sentence())
        self.seen["program too old"] += 1
        if node.program.newest >= NEW_VERSION:
            raise Violation(f"n{node.number} stopped although it runs the latest version")

    def on_reject(self, node: SimNode, sender: int, reason: str) -> None:
        """Count a rejected message, and check that no honest node penalises another, whatever the network does."""
        self.seen["lie refused"] += 1
        self._log(node, "rejects what n{} sent: {}", sender, reason)
        if isinstance(node, PeeringNode) and node.is_honest and sender not in self._liars:
            raise Violation(f"n{node.number} penalises honest n{sender}: {reason}")

    def on_invalid_block(self, node: SimNode, block: Block, reason: str) -> None:
        """Check that no honest node rejects a block that an honest producer sealed."""
        header = block.sealed.header
        if node.is_honest and self._honest_blocks.get(block_id_of(header)) == block:
            raise Violation(
                f"n{node.number} rejects a block of honest n{number_of_key(header.producer_key_id)}: {reason}"
            )

    def has_sealed_since(self, number: int, slot: int) -> bool:
        """Return whether the latest block of an honest node is in a slot from ``slot`` to the present."""
        if number not in self._last_seal:
            return False
        sealed_slot, _ = self._last_seal[number]
        return slot <= sealed_slot <= (self._clock.now_ms - GENESIS_MS) // SLOT_MS + 1

    def on_sent(self, node: SimNode, message: Block | Vote) -> None:
        """Check that an honest node's new vote or block does not contradict its earlier ones.

        It must not vote twice for a height (rule V1), build a vote on an older certified block (its source) than before
        (V2), or seal two blocks in a slot (V3).
        """
        if isinstance(message, Vote):
            self._log(node, "votes {} -> {} {}", message.s_height, message.t_height, message.t_id)
            if node.is_honest:
                self._check_vote(node.number, link_of(message))
            return
        header = message.sealed.header
        block_id = block_id_of(header)
        certificate = message.sealed.certificate
        self._log(
            node,
            "seals slot {} height {} {} on {}: {} transactions{}",
            header.slot,
            header.height,
            block_id,
            header.parent_id,
            len(message.body),
            f", certificate on {certificate.t_height}" if certificate else "",
        )
        self.seen["block sealed" if message.body else "empty block sealed"] += 1
        if node.is_honest:
            self._check_seal(node.number, header.slot, block_id)
            self._honest_blocks[block_id] = message
            parent = node.engine.tree.get(header.parent_id) if node.engine else None
            if parent is not None and parent.chain.state.protocol.version != header.version:
                check_quorum_supports(node, parent, header.version)

    def on_event(self, node: SimNode, event: Event) -> None:
        """Check an event that the engine of a node reported."""
        match event:
            case BlockFinal():
                self._log(node, "final {} {}", event.node.height, event.node.block_id)
                if node.is_honest:
                    self._check_final(node, event)
            case TransactionDropped():
                self._log(node, "drops {}: {}", event.tx_id, event.reason)
                self.seen[f"transaction dropped: {event.reason}"] += 1
                if node.is_honest:
                    self._check_dropped(node, event)
            case HeadChanged():
                if node.is_honest:
                    self._count_reorganisation(node, event)
            case FaultProven(member_id, evidence):
                self._log(node, "proves a {} of {}", evidence.fault, member_id)
                self.seen[f"{evidence.fault} proven"] += 1
                self._check_accusation(node, key_id_of(evidence.public_key), evidence.fault)

    def _count_reorganisation(self, node: SimNode, event: HeadChanged) -> None:
        """Count how often nodes left their branch of the chain for a better one, by the number of abandoned blocks."""
        old = self._heads[node.number]
        self._heads[node.number] = event.head
        if not event.is_reorg:
            return
        kept = {here.block_id for here in event.head.branch()}
        left = 0
        for here in old.branch():
            if here.block_id in kept:
                break
            left += 1
        self._log(node, "changes to {} at height {}, leaving {} blocks", event.head.block_id, event.head.height, left)
        self.seen[f"reorganisation of {_range_name(left) if left < DEEP_BLOCKS else f'{DEEP_BLOCKS} and more'}"] += 1

    def on_accepted(self, node: SimNode, tx_id: bytes) -> None:
        """Record an accepted transaction, which must become final."""
        if node.is_honest and self._chain.by_id[tx_id].payload is None:
            self.accepted.setdefault(tx_id, self._clock.now_ms)

    def on_new_final_block(self, node: SimNode) -> None:
        """Check that a node's last final block did not go back, and is the same as on other nodes."""
        if node.is_honest:
            self._check_not_undone(node)

    # -- checks ----------------------------------------------------------------------------------------------------

    def _check_not_undone(self, node: SimNode) -> None:
        assert node.engine is not None
        final = node.engine.final
        if final.height < self._reached.get(node.number, 0):
            raise Violation(
                f"n{node.number} regressed from final height {self._reached[node.number]} to {final.height}"
            )
        self._reached[node.number] = final.height
        known = self.final.get(final.height)
        if known is not None and known != final.block_id:
            raise Violation(f"conflicting final blocks at height {final.height}: n{node.number} has a different block")

    def _check_vote(self, number: int, link: Link) -> None:
        last = self._last_vote.get(number)
        if last == link:
            return  # sent again
        height = link.target.height
        source = link.source.height
        if last is not None and height <= last.target.height:
            raise Violation(f"V1: n{number} votes for height {height} after {last.target.height}")
        if source < self._max_source.get(number, 0):
            raise Violation(f"V2: n{number} votes from {source} after {self._max_source[number]}")
        self._last_vote[number] = link
        self._max_source[number] = source

    def _check_seal(self, number: int, slot: int, block_id: bytes) -> None:
        last_slot, last_id = self._last_seal.get(number, (-1, b""))
        if slot <= last_slot and block_id != last_id:
            raise Violation(f"V3: n{number} seals slot {slot} after {last_slot}")
        self._last_seal[number] = (slot, block_id)

    def _check_accusation(self, node: SimNode, key_id: bytes, deed: str) -> None:
        """Check that only dishonest nodes are accused."""
        if not node.is_honest:
            return
        culprit = next((peer for peer in [node, *node.peers] if peer.number == number_of_key(key_id)), None)
        if culprit is None or culprit.is_honest:
            raise Violation(f"n{node.number} has evidence that honest n{culprit and culprit.number} {deed}")

    def _check_final(self, node: SimNode, event: BlockFinal) -> None:
        height = event.node.height
        block_id = event.node.block_id
        if self.final.setdefault(height, block_id) != block_id:
            raise Violation(f"conflicting final blocks at height {height}: n{node.number} has a different block")
        header = event.block.sealed.header
        roots = (event.node.chain.state.tree.root, event.node.chain.history.root(), header.totals)
        if self._roots.setdefault(height, roots) != roots:
            raise Violation(f"n{node.number} has a different state at height {height}")
        self._count_slots_without_finality(node)
        self.final_at_ms.setdefault(height, self._clock.now_ms)
        self._check_in_order(node, event)

    def _check_in_order(self, node: SimNode, event: BlockFinal) -> None:
        """Check a final block once all earlier ones are checked, and then any later ones that waited for it."""
        if event.node.height > self._checked_height:
            self._waiting_final.setdefault(event.node.height, (node, event))
        while self._checked_height + 1 in self._waiting_final:
            self._checked_height += 1
            self._check_next_final(*self._waiting_final.pop(self._checked_height))
            self._check_void_drops()

    def _check_next_final(self, node: SimNode, event: BlockFinal) -> None:
        """Check the final block of the next height. Each height is checked once, in order."""
        height = event.node.height
        header = event.block.sealed.header
        if self.final[height - 1] != header.parent_id:
            raise Violation(f"the final block at height {height} is not a child of the previous final block")
        self.voting_checker.on_final(height, event.node.block_id, event.block, event.node.chain.state)
        found = [self._chain.by_id[item.tx_id].payload for item in event.block.body]
        self.rule_change_checker.on_final(
            event.block,
            event.node.chain.state,
            [payload for payload in found if payload is not None],
            {codec for item in event.block.body for codec in self._codecs(node, item.tx_id)},
        )
        self.archive_checker.add_final_block(event.block)
        self._check_totals(node, event.block)

    def _check_totals(self, node: SimNode, block: Block) -> None:
        """Check that the totals of a final block count each record once."""
        counted = 0
        for item in block.body:
            if item.tx_id in self.included:
                raise Violation(f"transaction {item.tx_id.hex()[:6]} was finalised twice")
            self.included.add(item.tx_id)
            payload = self._chain.by_id[item.tx_id].payload
            if payload is not None:
                self.seen[f"in the chain: {self._chain.by_id[item.tx_id].envelope.kind.name.lower()}"] += 1
                continue
            for index, record_key in enumerate(self._read_record_keys(node, item.tx_id)):
                if is_void(item.void_bitmap, index):
                    continue
                if record_key in self._counted:
                    raise Violation(f"a record of {item.tx_id.hex()[:6]} was counted twice")
                self._counted.add(record_key)
                counted += 1
        if counted != block.sealed.header.totals.records:
            raise Violation(
                f"height {block.sealed.header.height} contains {counted} counted records, but its header has "
                "a different total"
            )

    def _codecs(self, node: SimNode, tx_id: bytes) -> list[int]:
        """Return the codecs in the records of a transaction."""
        raw = node.store.body(tx_id)
        if raw is None or self._chain.by_id[tx_id].payload is not None:
            return []
        return [record.codec for record in read_records(decode(raw, Transaction).items)]

    def _read_record_keys(self, node: SimNode, tx_id: bytes) -> list[bytes]:
        """Return the record keys of a transaction that a node has. Raises Violation if it has lost the transaction."""
        raw = node.store.body(tx_id)
        if raw is None:
            raise Violation(f"n{node.number} lost the body of {tx_id.hex()[:6]}")
        keys = self._keys.get(tx_id)
        if keys is None:
            transaction = decode(raw, Transaction)
            records = read_records(transaction.items)
            keys = [record_key_of(transaction.envelope.member_id, record) for record in records]
            self._keys[tx_id] = keys
        return keys

    def _check_dropped(self, node: SimNode, event: TransactionDropped) -> None:
        if event.reason == "expired":
            if self._chain.by_id[event.tx_id].envelope.expires_ms > node.now_ms:
                raise Violation(f"n{node.number} dropped {event.tx_id.hex()[:6]} before it expired")
            return
        if event.reason == "refused":
            assert node.engine is not None
            is_strict = node.engine.tree.root.chain.state.rule_set == STRICT_RULES_ID
            if not is_strict or 0 not in self._codecs(node, event.tx_id):
                raise Violation(f"n{node.number} dropped {event.tx_id.hex()[:6]}, which satisfies the rules")
            return
        assert node.engine is not None
        keys = self._read_record_keys(node, event.tx_id)
        self._void_drops.append(_VoidDrop(node.number, event.tx_id, keys, node.engine.final.height))
        self._check_void_drops()

    def _check_void_drops(self) -> None:
        """Check the drops whose final blocks are known. A node that crashed after a write has not reported its own."""
        due = [drop for drop in self._void_drops if drop.final_height <= self._checked_height]
        self._void_drops = [drop for drop in self._void_drops if drop.final_height > self._checked_height]
        for drop in due:
            if not self._counted.issuperset(drop.record_keys):
                raise Violation(
                    f"n{drop.node} dropped {drop.tx_id.hex()[:6]}, although some of its records are not duplicates"
                )
            self.void.add(drop.tx_id)

    # -- at the end ------------------------------------------------------------------------------------------------

    def check_archiving_nodes(self, nodes: list[SimNode]) -> None:
        """Check at the end of a run that all nodes with an archive have all final blocks, and can read them."""
        for node in nodes:
            if isinstance(node, ArchivingNode):
                self.archive_checker.check(node)
                self.archive_checker.check_readable_blocks(node)
                self.archive_checker.check_index(node, nodes)
                self.seen["joined by a snapshot"] += node.replacement is not None
                if node.replacement is not None and node.replacement.backfills:
                    self.archive_checker.check_backfilled(node, nodes)
                    self.seen["backfill complete"] += 1
                    self.seen["backfill killed"] += node.backfill_kills
                    self.seen["false history refused"] += node.false_answers
                    self.seen["backfill across a set change"] += node.backfilled_set_changes > 0
                self.seen["block archived and dropped"] += self.archive_checker.count_archived_only(node)
                self.seen["archived block asked for"] += node.archive_reads

    def on_new_disk(self, node: SimNode, *, backfills: bool) -> None:
        """Forget what was on a node's disk, because the disk was replaced.

        The node's earlier votes and blocks are not forgotten: it must still not contradict them.
        """
        self.seen["disk replaced"] += 1
        self.has_backfill = self.has_backfill or backfills
        self._reached.pop(node.number, None)
        self._damaged.discard(node)

    def is_damage_repaired(self) -> bool:
        """Return whether all damaged data was repaired."""
        damaged = [node for node in self._damaged if isinstance(node, ArchivingNode)]
        return all(node.store.is_undamaged() and self.archive_checker.find_lost_block(node) is None for node in damaged)

    def find_lost_transactions(self, nodes: list[SimNode]) -> list[bytes]:
        """Return the accepted transactions that are neither final nor duplicates.

        Transactions are left out if no block can contain them: their key may no longer submit records, or their member
        has used up its daily allowance.
        """
        missing = [tx_id for tx_id in self.accepted if tx_id not in self.included and tx_id not in self.void]
        missing = [tx_id for tx_id in missing if not self._counted.issuperset(self._find_record_keys(nodes, tx_id))]
        return [tx_id for tx_id in missing if self._may_signer_submit(nodes[0], tx_id)] if missing else []

    def _may_signer_submit(self, node: SimNode, tx_id: bytes) -> bool:
        """Return whether the key that signed a transaction may still submit it."""
        if node.engine is None:
            return True
        tx = self._chain.by_id[tx_id]
        state = node.engine.final.chain.state
        return state.key_with_role(tx.envelope.key_id, Role.SUBMIT) is not None and fits_allowance(tx, state)

    def _find_record_keys(self, nodes: list[SimNode], tx_id: bytes) -> list[bytes]:
        holder = next((node for node in nodes if node.store.has_body(tx_id)), None)
        if holder is None:
            raise Violation(f"no honest node stores accepted transaction {tx_id.hex()[:6]}")
        return self._read_record_keys(holder, tx_id)

    def _count_slots_without_finality(self, node: SimNode) -> None:
        """Count how often a node had no new final block for more than a slot, by the length of that time."""
        now_ms = self._clock.now_ms
        gap_slots = (now_ms - self._final_ms.get(node.number, now_ms)) // SLOT_MS
        if gap_slots > 1:
            self.seen[f"nothing final for {_range_name(gap_slots)} slots"] += 1
        self._final_ms[node.number] = now_ms

    def _log(self, node: SimNode, text: str, *facts: object) -> None:
        self._transcript.add_line(self._clock.now_ms, f"n{node.number}", text, *facts)


def fits_allowance(tx: CheckedTransaction, state: State) -> bool:
    """Return whether the member of a transaction has room for it in its allowance; a run lasts less than a day."""
    return BlockUsage(state, GENESIS_MS).fits(tx.envelope, tx.size)


def _range_name(count: int) -> str:
    """Return the name of the range that contains ``count``, such as ``2 to 3``."""
    for low, high in ((1, 1), (2, 3), (4, 7), (8, 15)):
        if count <= high:
            return str(low) if low == high else f"{low} to {high}"
    return "16 and more"

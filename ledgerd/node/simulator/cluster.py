"""Runs a plan on a simulated cluster: first with faults, then without, until all nodes have recovered."""

import traceback
from collections import Counter
from dataclasses import dataclass, field
from random import Random

from consensus.rows import BACKFILL
from consensus.votes import quorum_of
from ledger.codec import decode
from ledger.genesis import VERSION_NEWEST
from ledger.state.numbering import Grant
from ledger.transaction import Kind, Transaction, tx_id_of
from ledgerd.node.simulator.archiving_node import ArchivingNode, ByzantineArchivingNode
from ledgerd.node.simulator.byzantine import ByzantineNode
from ledgerd.node.simulator.clock import SimClock
from ledgerd.node.simulator.event_loop import SimLoop
from ledgerd.node.simulator.governance import GovernancePayloadMaker, signing_key
from ledgerd.node.simulator.invariants import Invariants, Violation, fits_allowance
from ledgerd.node.simulator.network import NetworkFaults, SimNetwork
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.peering_node import ByzantinePeer, PeeringNode
from ledgerd.node.simulator.plan import ALL_FAULTS, Fault, Plan
from ledgerd.node.simulator.plan_events import (
    AnyEvent,
    ChangeClock,
    Crash,
    DamageData,
    Delay,
    Duplicate,
    GovernanceEvent,
    GrantNumberRange,
    JumpClock,
    LoseConnections,
    Loss,
    NarrowLink,
    OneWay,
    Partition,
    Propose,
    ReplaceDisk,
    SetArchiveFault,
    SlowLink,
    SubmitDecision,
    SubmitRecords,
    UpdateProgram,
)
from ledgerd.node.simulator.rule_change import (
    OLD_VERSION,
    SimProgram,
    add_codecs,
    make_decision_payload,
    make_strict_rules_decision,
    violates_strict_rules,
)
from ledgerd.node.simulator.sim_archive import ArchiveFault, ArchiveState
from ledgerd.node.simulator.sim_chain import (
    GENESIS_MS,
    SLOT_MS,
    STRICT_RULES_ID,
    SimChain,
    member_name,
    number_of_member,
    producer_key,
    rotated_producer_key,
)
from ledgerd.node.simulator.transcript import Transcript

__all__ = ["ALL_FAULTS", "Fault", "Report", "Simulation", "run_plan"]

RECOVERY_SLOTS_PER_NODE = 8
"""Number of slots for each node that the cluster may take to recover after the faults have ended."""
BACKFILL_SLOTS_PER_BLOCK = 3
"""Further slots for the recovery after a backfill, for each block of the chain."""
CHANGE_SLOTS = 12
"""Number of slots that recovery may take longer if a change of the voting set or of the rules must be completed."""
CHECKS_PER_SLOT = 4
"""Number of checks in each slot whether the cluster has recovered."""
STEPS_PER_SLOT_NODE_MAX = 100
"""Largest number of actions per slot and pair of nodes; a run without dishonest nodes needs far fewer."""
RESUBMIT_MS = 5_000
"""Time after which corrected records are submitted again."""
SCHEDULED_CALLS = 1_000
"""Number of the first simulated call of ``schedule_transactions``; the calls of plans have lower numbers."""
SEALING_SLOTS = 60
"""Number of slots within which every producer must seal again once the faults, including far jumps, have ended."""
PEERING_SLOTS = 60
"""Number of slots that recovery may take longer with real sync, which avoids peers for some time after failures."""


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a simulated run.

    Attributes:
        violation: the violated invariant, or None.
        final_height: final height of the honest nodes.
        settle_slots: number of slots from the end of the faults until the cluster had recovered.
        end_ms: virtual time at the end, since genesis.
        seen: counts of situations (``ledgerd.node.simulator.coverage``).
        transcript: everything that happened, line by line.
    """

    plan: Plan = field(repr=False)
    violation: str | None
    final_height: int
    settle_slots: int
    end_ms: int
    seen: Counter[str] = field(repr=False)
    transcript: Transcript = field(repr=False)

    @property
    def lines(self) -> list[str]:
        """Return the transcript."""
        return self.transcript.lines

    @property
    def digest(self) -> str:
        """Return the hash of the transcript."""
        return self.transcript.digest


def run_plan(plan: Plan) -> Report:
    """Run a plan. Running it again gives the same transcript."""
    return Simulation(plan).run()


class Simulation:
    """A simulated cluster, which runs a whole plan, or single steps for tests."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.clock = SimClock(GENESIS_MS, steps_max=STEPS_PER_SLOT_NODE_MAX * (plan.slots + 100) * plan.nodes**2)
        self.transcript = Transcript()
        is_archiving = bool(plan.keepers)
        self.sim_chain = SimChain(
            plan.founders,
            plan.seats,
            epoch_slots=plan.epoch_slots,
            stand_ins=not is_archiving,
            version=VERSION_NEWEST if is_archiving or plan.allowances else 1,
            is_heavy=plan.allowances,
        )
        self.governance = GovernancePayloadMaker()
        self.network = SimNetwork(self.clock, _make_random(plan, "network"), NetworkFaults())
        self.watch = Invariants(self.sim_chain, self.clock, self.transcript, plan.liars)
        self.crashes = 0
        self._restart_ms: dict[int, int] = {}
        self._resubmit_ms: dict[bytes, int] = {}
        """For each transaction that became invalid, the time to submit its corrected records again."""
        self.loop = SimLoop(self.clock, _make_random(plan, "threads"), self.transcript)  # type: ignore[abstract]
        honest, liar = _node_classes(plan)
        chance = _make_random(plan, "nodes")
        self.nodes = [
            (liar if n in plan.liars else honest)(self.sim_chain, n, self.clock, self.network, chance, self.watch)
            for n in range(plan.nodes)
        ]
        archive_states = (
            [ArchiveState()] * plan.nodes if plan.is_one_archive else [ArchiveState() for _ in range(plan.nodes)]
        )
        for node in self.nodes:
            node.on_crashed = self.on_crash
            node.set_peers(self.nodes)
            if node.number in plan.old:
                node.program = SimProgram(OLD_VERSION)
            node.next_key = None if node.number in plan.unready else rotated_producer_key(node.number)
            if isinstance(node, ByzantineNode):
                node.lies = frozenset(plan.lies)
                node.governance = self.governance
            if isinstance(node, ArchivingNode):
                node.loop = self.loop
                node.archive_state = archive_states[node.number]
                node.keeps_all_blocks = node.number not in plan.keepers
                node.next_key = None
        self.honest = [node for node in self.nodes if node.is_honest]

    def start(self) -> None:
        """Start every node, on its own clock."""
        for node, skew_ms in zip(self.nodes, self.plan.skews_ms, strict=True):
            node.clock.adjust(skew_ms, 0)
            node.start()

    def run_until(self, slot: int) -> None:
        """Run until the start of ``slot``. Raises Violation."""
        self._run_until(GENESIS_MS + slot * SLOT_MS)

    def _run_until(self, time_ms: int) -> None:
        with self.loop.running():
            self.clock.run_until(time_ms)

    def schedule_transactions(self, first_slot: int, slots: int) -> None:
        """Schedule a transaction with the record of a new call in each of ``slots`` slots.

        The nodes take turns to submit them.
        """
        for slot in range(first_slot, first_slot + slots):
            moment = GENESIS_MS + slot * SLOT_MS + SLOT_MS // 2
            self.clock.call_at(
                moment, self.apply, SubmitRecords(0, slot % self.plan.founders, [SCHEDULED_CALLS + slot])
            )

    # -- events ----------------------------------------------------------------------------------------------------

    def apply(self, event: AnyEvent) -> None:
        """Apply an event of the plan."""
        if not isinstance(event, SubmitRecords):
            self._log(str(event))
        match event:
            case SubmitRecords():
                self._submit_records(event)
            case Loss() | Delay() | Duplicate() | Partition() | OneWay() | SlowLink() | NarrowLink():
                self._change_network(event)
            case LoseConnections():
                self._lose_connections(event)
            case Crash():
                self._plan_crash(event)
            case ChangeClock() | JumpClock():
                self._change_clock(event)
            case UpdateProgram():
                self.nodes[event.node].update_program()
            case SubmitDecision():
                self._submit_decision(event)
            case SetArchiveFault():
                node = self.nodes[event.node]
                assert isinstance(node, ArchivingNode)
                node.archive_state.trouble = event.trouble
                self.watch.seen["archive in trouble"] += event.trouble is not ArchiveFault.NONE
            case DamageData():
                self._damage(event)
            case ReplaceDisk():
                self._replace_disk(event)
            case GrantNumberRange():
                self._grant_number_range(event)
            case _:
                self._submit_governance(event)

    def _change_clock(self, event: ChangeClock | JumpClock) -> None:
        node = self.nodes[event.node]
        seen = self.watch.seen
        if isinstance(event, ChangeClock):
            node.set_clock(event.step_ms, event.rate)
            seen["clock jumps" if event.step_ms else "clock drifts"] += 1
            return
        if event.is_start and node.engine is not None:
            node.stop()
        node.jump_clock(event.wrong_ms)
        if event.is_start:
            node.start()
        seen["clock far ahead"] += event.wrong_ms > 0
        seen["clock far behind"] += event.wrong_ms < 0
        seen["start with a wrong clock"] += event.is_start

    def _change_network(self, event: Loss | Delay | Duplicate | Partition | OneWay | SlowLink | NarrowLink) -> None:
        network = self.network
        match event:
            case Loss():
                network.faults.loss_milli = event.milli
            case Delay():
                network.faults.delay_max_ms = event.max_ms
            case Duplicate():
                network.faults.duplicate_milli = event.milli
            case Partition():
                network.groups = dict(enumerate(event.groups))
                self._count_partition(event.groups)
            case OneWay():
                network.cut = set(event.links)
            case SlowLink():
                network.slow = set(event.links)
            case NarrowLink():
                network.limit(event.node, kbit_per_s=event.kbit_per_s, queue_ms=event.queue_ms)
                self.watch.seen["narrow link"] += 1

    def _submit_records(self, event: SubmitRecords) -> None:
        node = self.nodes[event.node]
        if node.engine is not None:
            self.watch.seen["transaction submitted"] += 1
            raw = self.sim_chain.make_transaction(node.number, event.calls, now_ms=self.clock.now_ms)
            if node.engine.head.chain.state.rule_set == STRICT_RULES_ID:
                raw = self.sim_chain.pack(node.number, add_codecs(raw), self.clock.now_ms)
            node.submit(raw)

    def _submit_decision(self, event: SubmitDecision) -> None:
        """Submit the decision that each record must have a codec (the strict rules), unless it is in force."""
        node = self.nodes[event.node]
        if node.engine is None or node.engine.head.chain.state.protocol.decisions:
            return
        decision = make_strict_rules_decision(self.sim_chain.genesis.parameters, event.first_epoch)
        amendment = make_decision_payload(self.sim_chain.chain_id, decision, event.members)
        key = producer_key(node.number)
        node.submit(
            self.sim_chain.make_governance_transaction(
                node.number, Kind.AMEND, amendment, now_ms=self.clock.now_ms, key=key
            )
        )
        self.watch.seen["decision submitted"] += 1

    def _lose_connections(self, event: LoseConnections) -> None:
        node = self.nodes[event.node]
        if isinstance(node, PeeringNode):
            node.lose_connections(event.peers)
            self.watch.seen["connections lost silently"] += 1

    def _damage(self, event: DamageData) -> None:
        node = self.nodes[event.node]
        assert isinstance(node, ArchivingNode)
        what = node.damage(event.place, is_in_archive=event.is_in_archive)
        if what:
            self.watch.on_damage(node, what)

    def _replace_disk(self, event: ReplaceDisk) -> None:
        node = self.nodes[event.node]
        assert isinstance(node, ArchivingNode)
        self.watch.on_new_disk(node, backfills=event.backfills)
        if not self.plan.is_one_archive and not event.is_repair:
            node.archive_state.files.clear()
        node.replace_disk(event)

    def _grant_number_range(self, event: GrantNumberRange) -> None:
        node = self.nodes[event.node]
        if node.engine is not None:
            grant = Grant([event.prefix], None if event.holder is None else member_name(event.holder))
            node.submit(
                self.sim_chain.make_governance_transaction(node.number, Kind.GRANT, grant, now_ms=self.clock.now_ms)
            )
            self.watch.seen["governs: grant"] += 1

    def _submit_governance(self, event: GovernanceEvent) -> None:
        """Submit the transaction for a planned action of a member, such as a proposal, at the member's node."""
        node = self.nodes[event.node]
        if node.engine is None:
            return
        state = node.engine.head.chain.state
        act = self.governance.make_payload(event, state, self.clock.now_ms)
        if act is None:
            return
        kind, payload = act
        key = signing_key(event, state)
        raw = self.sim_chain.make_governance_transaction(node.number, kind, payload, now_ms=self.clock.now_ms, key=key)
        if isinstance(event, Propose):
            self.governance.ballots[event.ballot] = tx_id_of(decode(raw, Transaction).envelope)
        self.watch.seen[f"governs: {kind.name.lower()}"] += 1
        node.submit(raw)

    def _plan_crash(self, event: Crash) -> None:
        """Make a node crash after the planned number of writes and sent messages, and restart later."""
        node = self.nodes[event.node]
        if node.engine is not None:
            node.fate = event.fate
            if not event.is_beside:
                node.crash_after = event.points
            elif isinstance(node, ArchivingNode):
                node.archive_crash_after = event.points
            self._restart_ms[node.number] = event.away_ms

    def on_crash(self, node: SimNode) -> None:
        """Schedule the restart of a crashed node."""
        self.crashes += 1
        self.clock.call_later(self._restart_ms.pop(node.number, SLOT_MS), self._restart, node)

    def _restart(self, node: SimNode) -> None:
        if node.engine is None:
            node.start()

    def _count_partition(self, groups: list[int]) -> None:
        if len(set(groups)) > 1:
            most = Counter(groups).most_common(1)[0][1]
            has_quorum = most >= quorum_of(len(groups))
            self.watch.seen["partition with a quorum" if has_quorum else "partition without a quorum"] += 1

    def end_faults(self) -> None:
        """End all faults. Dishonest nodes continue."""
        self._log("healed")
        self.network.end_faults()
        for node in self.nodes:
            if isinstance(node, ArchivingNode):
                node.archive_state.trouble = ArchiveFault.NONE
                node.archive_crash_after = None
        for node, skew_ms in zip(self.nodes, self.plan.skews_ms, strict=True):
            node.crash_after = None
            if node.clock.offset_ms != skew_ms or node.clock.rate:
                node.set_clock(skew_ms - node.clock.offset_ms, 0)
            if node.clock.jump_ms:
                node.jump_clock(0)
            node.update_program()
            self._restart(node)

    # -- a whole run -----------------------------------------------------------------------------------------------

    def run(self) -> Report:
        """Run the plan, end all faults, and wait until the cluster has recovered. A violation is in the report."""
        violation = None
        settle_slots = 0
        for event in self.plan.events:
            self.clock.call_at(GENESIS_MS + event.at_ms, self.apply, event)
        try:
            self.start()
            self.run_until(self.plan.slots)
            self.end_faults()
            if any(isinstance(event, JumpClock) for event in self.plan.events):
                settle_slots = self.wait_until_all_seal(self.plan.slots)
            settle_slots += self._wait_for_recovery(self.plan.slots + settle_slots)
            self.watch.check_archiving_nodes(self.honest)
        except Violation as error:
            violation = str(error)
        except Exception as error:  # noqa: BLE001 - whatever an engine raises, it promised not to
            violation = f"an engine failed: {type(error).__name__}: {error}"
            for line in traceback.format_exception(error)[-3:]:
                self._log("{}", line.rstrip())
        if violation is not None:
            self._log("VIOLATION {}", violation)
        self._count_totals()
        end_ms = self.clock.now_ms - GENESIS_MS
        return Report(
            plan=self.plan,
            violation=violation,
            final_height=max(self.watch.final),
            settle_slots=settle_slots,
            end_ms=end_ms,
            seen=self.watch.seen,
            transcript=self.transcript,
        )

    def _count_totals(self) -> None:
        seen = self.watch.seen
        seen["step"] += self.clock.steps
        seen["message"] += self.network.sent
        seen["message lost"] += self.network.lost
        seen["block final"] += len(self.watch.final) - 1
        seen["transaction accepted"] += len(self.watch.accepted)
        if (engine := self.honest[0].engine) is not None:
            for tx in engine.pool:
                if not fits_allowance(tx, engine.final.chain.state):
                    seen["decision over an allowance" if tx.envelope.kind is Kind.AMEND else "allowance used up"] += 1

    def wait_until_all_seal(self, slot: int) -> int:
        """Submit records from ``slot`` on until each honest producer has sealed; return the number of slots.

        Raises Violation if one has not after SEALING_SLOTS.
        """
        # If an epoch has fewer slots than there are producers, some get no turn.
        numbers = [node.number for node in self.honest] if self.plan.seats <= self.plan.epoch_slots else []
        for waited in range(SEALING_SLOTS + 1):
            idle = [number for number in numbers if not self.watch.has_sealed_since(number, slot)]
            if not idle:
                return waited
            self.schedule_transactions(slot + waited, 1)
            self.run_until(slot + waited + 1)
        raise Violation(f"n{idle[0]} has not sealed within {SEALING_SLOTS} slots after its clock was right again")

    def _wait_for_recovery(self, slot: int) -> int:
        """Run until the cluster has recovered; return the number of slots. Raises Violation if it takes too long."""
        bound = self.recovery_slots_max()
        for waited in range(bound + 1):
            if self.has_recovered():
                return waited
            if self.is_voting_set_change_pending():
                self.schedule_transactions(slot + waited, 1)
            self._finish_rule_change()
            began_ms = self.clock.now_ms
            for look in range(1, CHECKS_PER_SLOT + 1):
                self._run_until(began_ms + look * SLOT_MS // CHECKS_PER_SLOT)
                if self.has_recovered():
                    return waited + 1
        raise Violation(f"no recovery within {bound} slots after healing: {self._describe_nodes()}")

    @property
    def _sufficiently_signed_decisions(self) -> list[SubmitDecision]:
        """Return the planned decisions on rules that enough members have signed to take effect."""
        amends = [event for event in self.plan.events if isinstance(event, SubmitDecision)]
        return [event for event in amends if 3 * len(event.members) >= 2 * self.plan.founders]

    def _is_rule_change_pending(self) -> bool:
        """Return whether a planned decision on rules has still to come into force on some honest node.

        With allowances it may never come into force, because the members who submit it may have used up theirs.
        """
        in_force = [node.engine.final.chain.state.protocol.decisions > 0 for node in self.honest if node.engine]
        is_due = any(in_force) if self.plan.allowances else bool(self._sufficiently_signed_decisions)
        return is_due and not all(in_force)

    def _finish_rule_change(self) -> None:
        """Submit a planned decision on rules until it is in force; then correct the records that it made invalid.

        Corrected records are submitted again. Called repeatedly: each call does one of the two.
        """
        if self._is_rule_change_pending():
            for event in self._sufficiently_signed_decisions[:1]:
                self._submit_decision(event)
            return
        for tx_id in self.watch.find_lost_transactions(self.honest):
            raw = next(raw for node in self.honest if (raw := node.store.body(tx_id)) is not None)
            member = number_of_member(self.sim_chain.by_id[tx_id].envelope.member_id)
            if (
                any(node.engine.final.chain.state.protocol.decisions for node in self.honest if node.engine)
                and violates_strict_rules(raw)
                and self._resubmit_ms.get(tx_id, 0) <= self.clock.now_ms
            ):
                self._resubmit_ms[tx_id] = self.clock.now_ms + RESUBMIT_MS
                self.nodes[member].submit(self.sim_chain.pack(member, add_codecs(raw), self.clock.now_ms))
                self.watch.seen["records made anew"] += 1

    def recovery_slots_max(self) -> int:
        """Return the maximum number of slots that the cluster may take to recover.

        The maximum is higher if nodes have voted for blocks far above the last final one: no block becomes final before
        the chain is higher than these. It is also higher if a producer's clock was ahead: the producer seals no block
        until the slots that it used too early have passed.
        """
        engines = [node.engine for node in self.honest if node.engine]
        ahead = max(e.guard.next_target for e in engines) - min(e.final.height for e in engines)
        early = max(e.guard.next_slot for e in engines) - (self.clock.now_ms - GENESIS_MS) // SLOT_MS
        peering = PEERING_SLOTS if self.plan.peering else 0
        change = CHANGE_SLOTS if self.plan.nodes > self.plan.seats or self._sufficiently_signed_decisions else 0
        # A backfill reads every block, and each of its steps waits for a thread or a peer.
        backfill = BACKFILL_SLOTS_PER_BLOCK * max(e.final.height for e in engines) if self.watch.has_backfill else 0
        return 2 * ahead + max(early, 0) + change + backfill + RECOVERY_SLOTS_PER_NODE * len(self.nodes) + peering

    def has_recovered(self) -> bool:
        """Return whether all honest nodes have the same final blocks, and nothing is pending.

        Pending are accepted transactions that are not final, changes of the voting set or rules, and damaged data.
        """
        engines = [node.engine for node in self.honest]
        if any(e is None or e.head.last_records_height > e.final.height for e in engines):
            return False
        heights = {e.final.height for e in engines if e}
        is_changing = self.is_voting_set_change_pending() or self._is_rule_change_pending()
        return (
            len(heights) == 1
            and not self.watch.find_lost_transactions(self.honest)
            and not is_changing
            and self.watch.is_damage_repaired()
            and not self._backfilling_nodes()
        )

    def _backfilling_nodes(self) -> list[int]:
        return [node.number for node in self.honest if node.store.get(BACKFILL) is not None]

    def is_voting_set_change_pending(self) -> bool:
        """Return whether a change of the voting set is incomplete. It needs further blocks."""
        return any(node.engine is not None and node.engine.final.chain.state.voting.pending for node in self.honest)

    def _describe_nodes(self) -> str:
        states = [
            f"n{node.number} final {e.final.height} head {e.head.height} pool {len(e.pool)}"
            for node in self.honest
            if (e := node.engine)
        ]
        damage = "" if self.watch.is_damage_repaired() else "damage has not been repaired; "
        damage += "".join(f"n{number} has not finished its backfill; " for number in self._backfilling_nodes())
        return (
            f"{damage}{len(self.watch.find_lost_transactions(self.honest))} accepted transactions waiting; "
            + ", ".join(states)
        )

    def _log(self, text: str, *facts: object) -> None:
        self.transcript.add_line(self.clock.now_ms, "--", text, *facts)


def _node_classes(plan: Plan) -> tuple[type[SimNode], type[ByzantineNode]]:
    """Return the classes for honest and dishonest nodes."""
    if plan.keepers:
        return ArchivingNode, ByzantineArchivingNode
    return (PeeringNode, ByzantinePeer) if plan.peering else (SimNode, ByzantineNode)


def _make_random(plan: Plan, purpose: str) -> Random:
    """Return a random generator for one purpose, so that its results do not depend on the code for other purposes."""
    return Random(f"{purpose} {plan.seed}")  # noqa: S311 - repeatable is the point

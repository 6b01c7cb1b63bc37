"""Makes the random plan of a simulation from a seed: its nodes, faults and other events.

Random decisions during the run, such as delays of messages, depend on the seed as well, so a plan can be repeated
exactly.
"""

from enum import Enum
from itertools import pairwise
from random import Random
from typing import NamedTuple

import msgspec

from consensus.votes import faults_tolerated
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.node.simulator.disk import WriteOutcome
from ledgerd.node.simulator.governance import (
    PERMANENT_MEMBERS,
    MemberCounts,
    draw_allowance_changes,
    draw_governance_events,
)
from ledgerd.node.simulator.plan_events import (
    AnyEvent,
    ChangeClock,
    Crash,
    DamageData,
    Delay,
    Duplicate,
    GrantNumberRange,
    JumpClock,
    LoseConnections,
    Loss,
    NarrowLink,
    NodeNumber,
    OneWay,
    Partition,
    ReplaceDisk,
    SetArchiveFault,
    SlowLink,
    SubmitDecision,
    SubmitRecords,
    UpdateProgram,
)
from ledgerd.node.simulator.sim_archive import ArchiveFault
from ledgerd.node.simulator.sim_chain import EPOCH_SLOTS, SLOT_MS

SLOTS = 12
"""Default number of slots with faults."""
SHORT_EPOCH_SLOTS = 4
"""Number of slots in an epoch of plans with governance, so that there are several elections."""
CRASH_POINTS_MAX = 40
"""Maximum number of writes and sent messages of a node before a planned crash."""
DAMAGES_MAX = 6
"""Maximum number of times that the data of one node is damaged."""
ARCHIVE_POINTS_MAX = 15
"""Largest number of steps of archiving before a planned crash."""
RATE_MAX = 20
"""Largest drift of a clock in thousandths."""
STEP_MS_MAX = 2 * SLOT_MS
"""Largest jump of a clock."""
FAR_JUMPS_MS = (HOUR_MS, DAY_MS, 30 * DAY_MS, 365 * DAY_MS, 3_650 * DAY_MS)
"""The far jumps of a clock lie between two neighbours of these, so that hours are as common as years."""
FAULTS_PER_SLOT_MILLI = 1_500
"""Number of faults in a thousand slots."""
SUBMISSIONS_MILLI = 600
"""Number of transactions with records in a thousand slots."""
GOVERNED_SUBMISSIONS_MILLI = 400
"""Number of transactions with records in a thousand slots of plans with governance."""
AGEING_SUBMISSIONS_MILLI = 1_500
AGEING_FAULTS_PER_SLOT_MILLI = 400
"""Number of faults in a thousand slots of plans with archiving; the constant above is that of transactions.

These plans have more transactions and fewer faults than others, because they need many final blocks.
"""
NARROW_KBIT_PER_S = (16, 64)
"""Bandwidths that the few short transactions of a plan can fill."""
CLAIMS_PER_SLOT_MILLI = 300
NUMBER_RANGES = ("", "4", "44", "442")
"""Number ranges that members claim; they overlap."""


class Fault(Enum):
    """The types of faults that a simulation can have, in the network, clocks and nodes."""

    LOSS = "loss"
    DELAY = "delay"
    DUPLICATE = "duplicate"
    PARTITION = "partition"
    ONE_WAY = "one-way"
    SLOW_LINK = "slow-link"
    CRASH = "crash"
    SKEW = "skew"
    """Clocks with a constant offset of up to a quarter of a slot."""
    DRIFT = "drift"
    """Clocks that drift and jump."""
    BYZANTINE = "byzantine"


ALL_FAULTS = frozenset(Fault)


class Attack(Enum):
    """The forbidden things that dishonest producers do in a simulation."""

    TWO_BLOCKS = "two blocks in one slot"
    WITHHELD_BLOCK = "blocks withheld"
    BOGUS_CERTIFICATE = "certificates nobody gave"
    EVERY_BRANCH = "votes for every branch"
    STALE_SOURCE = "votes from stale sources"
    EARLY_CHANGE = "changes of rules before others can follow"
    ALTERED = "transactions altered"


COMMON_ATTACKS = [lie for lie in Attack if lie not in {Attack.EARLY_CHANGE, Attack.ALTERED}]
"""Attacks that are possible in every plan."""


class Plan(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The plan of one run.

    Attributes:
        seed: for random decisions during the run.
        nodes: number of nodes, one for each member.
        founders: number of members and candidates from the start.
        seats: number of producers.
        epoch_slots: length of an epoch.
        peering: whether nodes use real gossip and sync.
        slots: number of slots with faults.
        liars, lies: the dishonest nodes and their attacks.
        unready: nodes that lack the node key that replaces theirs in a rotation.
        skews_ms: constant offset of each node's clock.
        events: in order of time.
        old: nodes whose program does not support the newest rules at the start.
        keepers: nodes that archive old blocks.
        is_one_archive: whether all nodes share one archive.
        allowances: whether a few transactions use up the daily allowance of a member.
    """

    seed: int
    nodes: int
    founders: int
    seats: int
    epoch_slots: int
    peering: bool
    slots: int
    liars: list[NodeNumber]
    lies: list[Attack]
    unready: list[NodeNumber]
    skews_ms: list[int]
    events: list[AnyEvent]
    old: list[NodeNumber] = msgspec.field(default_factory=list)
    keepers: list[NodeNumber] = msgspec.field(default_factory=list)
    is_one_archive: bool = False
    allowances: bool = False


def draw_plan(
    seed: int,
    producers: int,
    faults: frozenset[Fault],
    *,
    slots: int = SLOTS,
    peering: bool = False,
    extra_members: int = 0,
    rule_change: bool = False,
    archiving: bool = False,
    allowances: bool = False,
    far_jumps: bool = False,
) -> Plan:
    """Return a random plan with some of the ``faults``.

    extra_members: number of members without a seat; if there are any, elections change the voting set.
    rule_change: members decide on other rules, which not all programs support; not together with ``extra_members``.
    archiving: old blocks are archived; only with ``peering``.
    allowances: members change and use up their daily allowances while they decide on other rules.
    far_jumps: with the fault DRIFT, clocks jump by an hour to ten years; only with ``peering``.
    """
    random = Random(f"plan {seed}")  # noqa: S311 - repeatable is the point
    kinds = _choose_faults(random, faults)
    nodes = producers + extra_members
    founders = nodes - random.randrange(2) if extra_members else nodes
    liars_tolerated = faults_tolerated(PERMANENT_MEMBERS if extra_members else producers)
    liars = random.sample(range(nodes), liars_tolerated) if Fault.BYZANTINE in kinds else []
    lies: list[Attack] = [lie for lie in COMMON_ATTACKS if random.randrange(3)] if liars else []
    unready = [n for n in range(nodes) if random.randrange(6) == 0] if extra_members else []
    skews = [random.randint(-SLOT_MS // 4, SLOT_MS // 4) if Fault.SKEW in kinds else 0 for _ in range(nodes)]
    per_mille = _submissions_per_mille(is_governed=bool(extra_members), archiving=archiving, allowances=allowances)
    events = _draw_submissions(random, founders, slots, per_mille)
    if allowances:
        events += draw_allowance_changes(random, MemberCounts(nodes, founders, producers, liars), slots)
        events += _draw_rule_change(random, nodes, [], slots)
    if extra_members:
        events += draw_governance_events(random, MemberCounts(nodes, founders, producers, liars), slots)
    events += _draw_timed_faults(random, nodes, slots, kinds, archiving=archiving)
    old: list[int] = []
    if rule_change:
        lies += [Attack.EARLY_CHANGE] if liars else []
        old = [n for n in range(nodes) if n not in liars and random.randrange(4)]
        events += _draw_rule_change(random, nodes, old, slots)
    storage = _draw_storage_faults(random, nodes, liars, slots, kinds) if archiving else StorageFaults([], False, [])
    backfill_random = Random(f"backfill {seed}")  # noqa: S311 - the same
    events += [_draw_backfill(backfill_random, event, kinds) for event in storage.events]
    events += _draw_number_grants(Random(f"claim {seed}"), nodes, slots) if archiving else []  # noqa: S311 - the same
    lies += [Attack.ALTERED] if liars and archiving else []
    link_random = Random(f"links {seed}")  # noqa: S311 - the same
    events += _draw_link_faults(link_random, nodes, slots, kinds) if peering else []
    jumping = [n for n in range(nodes) if n not in liars] if far_jumps and Fault.DRIFT in faults else []
    events += _draw_far_jumps(Random(f"jumps {seed}"), jumping, slots)  # noqa: S311 - the same
    events.sort(key=lambda event: event.at_ms)
    epoch_slots = SHORT_EPOCH_SLOTS if extra_members or rule_change or allowances else EPOCH_SLOTS
    return Plan(
        seed=seed,
        nodes=nodes,
        founders=founders,
        seats=producers,
        epoch_slots=epoch_slots,
        peering=peering,
        slots=slots,
        liars=liars,
        lies=lies,
        unready=unready,
        skews_ms=skews,
        events=events,
        old=old,
        keepers=storage.keepers,
        is_one_archive=storage.is_one_archive,
        allowances=allowances,
    )


def _submissions_per_mille(*, is_governed: bool, archiving: bool, allowances: bool) -> int:
    if is_governed and not allowances:
        return GOVERNED_SUBMISSIONS_MILLI
    return AGEING_SUBMISSIONS_MILLI if archiving or allowances else SUBMISSIONS_MILLI


def _draw_timed_faults(
    random: Random, nodes: int, slots: int, kinds: frozenset[Fault], *, archiving: bool
) -> list[AnyEvent]:
    """Return random faults that begin at some moment, unlike clock skews and lies."""
    timed = [kind for kind in Fault if kind in kinds and kind not in {Fault.SKEW, Fault.BYZANTINE}]
    per_mille = AGEING_FAULTS_PER_SLOT_MILLI if archiving else FAULTS_PER_SLOT_MILLI
    count = slots * per_mille // 1000 if timed else 0
    return [_draw_fault(random, random.choice(timed), nodes, random.randrange(slots * SLOT_MS)) for _ in range(count)]


class StorageFaults(NamedTuple):
    """The faults of disks and archives in a plan, which nodes archive blocks, and whether they share an archive."""

    keepers: list[int]
    is_one_archive: bool
    events: list[AnyEvent]


def _draw_storage_faults(
    random: Random, nodes: int, liars: list[int], slots: int, kinds: frozenset[Fault]
) -> StorageFaults:
    """Return random faults of disks and archives. At most one honest node has damaged data."""
    keepers = sorted(random.sample(range(nodes), random.randint(nodes // 2, nodes)))
    events = _draw_archive_faults(random, nodes, keepers, slots, has_crashes=Fault.CRASH in kinds) if kinds else []
    is_one_archive = random.randrange(3) == 0
    honest = [n for n in keepers if n not in liars]
    if kinds and honest:
        node = random.choice(honest)
        events += _draw_damage(random, node, slots, is_one_archive)
        if random.randrange(4):
            events.append(ReplaceDisk(random.randrange(slots * SLOT_MS // 3, slots * SLOT_MS), node))
    return StorageFaults(keepers, is_one_archive, events)


def _draw_backfill(random: Random, event: AnyEvent, kinds: frozenset[Fault]) -> AnyEvent:
    """Return an event unchanged, except that most replaced disks are followed by a backfill."""
    if not isinstance(event, ReplaceDisk) or random.randrange(4) == 0:
        return event
    kills = [random.randrange(ARCHIVE_POINTS_MAX) for _ in range(random.randrange(4))] if Fault.CRASH in kinds else []
    return msgspec.structs.replace(event, backfills=True, is_repair=random.randrange(2) > 0, kills=tuple(kills))


def _draw_link_faults(random: Random, nodes: int, slots: int, kinds: frozenset[Fault]) -> list[AnyEvent]:
    """Return random faults of TCP connections: narrow links with SLOW_LINK, and silent losses with PARTITION."""
    events: list[AnyEvent] = []
    for _ in range(random.randrange(3) if Fault.SLOW_LINK in kinds else 0):
        kbit_per_s = random.choice(NARROW_KBIT_PER_S)
        queue_ms = random.choice([50, 1_000])
        events.append(NarrowLink(random.randrange(slots * SLOT_MS), random.randrange(nodes), kbit_per_s, queue_ms))
    for _ in range(random.randrange(3) if Fault.PARTITION in kinds else 0):
        peers = sorted(random.sample(range(nodes), random.randint(1, nodes)))
        events.append(LoseConnections(random.randrange(slots * SLOT_MS), random.randrange(nodes), peers))
    return events


def _draw_far_jumps(random: Random, nodes: list[int], slots: int) -> list[AnyEvent]:
    """Return a far jump and its correction for the clock of each of ``nodes``. Several may be wrong at a time."""
    events: list[AnyEvent] = []
    for node in nodes:
        least_ms, most_ms = random.choice(list(pairwise(FAR_JUMPS_MS)))
        wrong_ms = random.choice([1, 1, -1]) * random.randint(least_ms, most_ms)
        at_ms, until_ms = sorted(random.sample(range(slots * SLOT_MS), 2))
        events += [JumpClock(at_ms, node, wrong_ms, is_start=random.randrange(3) == 0), JumpClock(until_ms, node, 0)]
    return events


def _draw_number_grants(random: Random, nodes: int, slots: int) -> list[AnyEvent]:
    """Return events in which members grant overlapping number ranges to others; none for about half of the plans."""
    events: list[AnyEvent] = []
    for _ in range(random.randrange(2) * slots * CLAIMS_PER_SLOT_MILLI // 1000):
        holder = random.choice([0, 0, 1, None])
        events.append(
            GrantNumberRange(
                random.randrange(slots * SLOT_MS), random.randrange(nodes), random.choice(NUMBER_RANGES), holder
            )
        )
    return events


def _draw_archive_faults(
    random: Random, nodes: int, keepers: list[int], slots: int, *, has_crashes: bool
) -> list[AnyEvent]:
    """Return random faults of archives, and crashes during archiving.

    One crashed node is down for so long that others have archived the blocks that it needs.
    """
    events: list[AnyEvent] = []
    for _ in range(random.randrange(2 * nodes)):
        at_ms = random.randrange(slots * SLOT_MS)
        node = random.randrange(nodes)
        until_ms = at_ms + random.randrange(slots * SLOT_MS // 3)
        trouble = random.choice([ArchiveFault.AWAY, ArchiveFault.FULL, ArchiveFault.ALTERS])
        events += [SetArchiveFault(at_ms, node, trouble), SetArchiveFault(until_ms, node, ArchiveFault.NONE)]
    if has_crashes:
        at_ms = random.randrange(slots * SLOT_MS // 4)
        events.append(Crash(at_ms, random.randrange(nodes), 0, WriteOutcome.LOST, slots * SLOT_MS // 2))
        for node in keepers:
            at_ms = random.randrange(slots * SLOT_MS // 2)
            points = random.randrange(ARCHIVE_POINTS_MAX)
            away_ms = random.randint(SLOT_MS, 3 * SLOT_MS)
            events.append(Crash(at_ms, node, points, random.choice(list(WriteOutcome)), away_ms, is_beside=True))
    return events


def _draw_damage(random: Random, node: int, slots: int, is_one_archive: bool) -> list[AnyEvent]:
    """Return random damage to the data of one node. The other nodes have undamaged copies."""
    events: list[AnyEvent] = []
    for _ in range(random.randint(1, DAMAGES_MAX)):
        at_ms = random.randrange(slots * SLOT_MS // 3, slots * SLOT_MS)
        place = random.randrange(1_000)
        events.append(DamageData(at_ms, node, place, is_in_archive=not is_one_archive and random.randrange(2) > 0))
    return events


def _draw_rule_change(random: Random, nodes: int, old: list[int], slots: int) -> list[AnyEvent]:
    """Return events that change the rules: program updates, a decision of too few members, and one of enough."""
    first_epoch = random.randrange(3)
    moments = [random.randrange(slots * SLOT_MS) for _ in old]
    events: list[AnyEvent] = [
        UpdateProgram(at_ms, n) for n, at_ms in zip(old, moments, strict=True) if random.randrange(5)
    ]
    few = random.sample(range(nodes), nodes // 2)
    events.append(SubmitDecision(random.randrange(slots * SLOT_MS), random.randrange(nodes), first_epoch, sorted(few)))
    for _ in range(3):
        most = random.sample(range(nodes), random.randint(-(-2 * nodes // 3), nodes))
        events.append(
            SubmitDecision(random.randrange(slots * SLOT_MS), random.randrange(nodes), first_epoch, sorted(most))
        )
    return events


def _choose_faults(random: Random, faults: frozenset[Fault]) -> frozenset[Fault]:
    """Return a random part of the faults, so that not all of them occur in every plan."""
    kinds = [kind for kind in Fault if kind in faults]
    if len(kinds) < 3:
        return frozenset(kinds)
    return frozenset(kind for kind in kinds if random.randrange(4))


def _draw_fault(random: Random, kind: Fault, producers: int, at_ms: int) -> AnyEvent:
    """Return an event that begins or ends a fault."""
    match kind:
        case Fault.LOSS:
            return Loss(at_ms, random.choice([0, 50, 200, 400]))
        case Fault.DELAY:
            return Delay(at_ms, random.choice([40, 900, 2_500, 5_000]))
        case Fault.DUPLICATE:
            return Duplicate(at_ms, random.choice([0, 300]))
        case Fault.PARTITION:
            sides = random.choice([1, 2, 2, 3])
            return Partition(at_ms, [random.randrange(sides) for _ in range(producers)])
        case Fault.ONE_WAY:
            return OneWay(at_ms, _draw_links(random, producers))
        case Fault.SLOW_LINK:
            return SlowLink(at_ms, _draw_links(random, producers))
        case Fault.CRASH:
            # Some restart in the same slot, to detect nodes that would seal it twice.
            away_ms = random.choice([SLOT_MS // 20, SLOT_MS // 4, random.randint(SLOT_MS, 6 * SLOT_MS)])
            points = random.randrange(CRASH_POINTS_MAX)
            return Crash(at_ms, random.randrange(producers), points, random.choice(list(WriteOutcome)), away_ms)
        case _:
            step_ms = random.choice([0, 0, random.randint(-STEP_MS_MAX, STEP_MS_MAX)])
            return ChangeClock(at_ms, random.randrange(producers), step_ms, random.randint(-RATE_MAX, RATE_MAX))


def _draw_links(random: Random, producers: int) -> list[tuple[int, int]]:
    links = [(a, b) for a in range(producers) for b in range(producers) if a != b]
    return sorted(random.sample(links, random.randint(0, len(links) // 3)))


def _draw_submissions(random: Random, producers: int, slots: int, per_mille: int) -> list[AnyEvent]:
    """Return random submissions of records, mostly of new calls, sometimes of calls that were submitted before."""
    submissions: list[AnyEvent] = []
    reported: list[list[int]] = [[] for _ in range(producers)]
    call = 0
    count = -(-slots * per_mille // 1000)
    for at_ms in sorted(random.randrange(slots * SLOT_MS) for _ in range(count)):
        node = random.randrange(producers)
        calls = []
        for _ in range(random.randint(1, 3)):
            if reported[node] and random.randrange(6) == 0:
                calls.append(random.choice(reported[node]))
            else:
                call += 1
                calls.append(call)
                reported[node].append(call)
        submissions.append(SubmitRecords(at_ms, node, calls))
    return submissions

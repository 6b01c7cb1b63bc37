"""One run: a network, its load, waves of faults with a calm after each, and the audit at the end."""

import heapq
import json
import time
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Final

import msgspec
from harness.local_processes import stop_all
from harness.stage import NotHeld, Screen, held

from chaoslab import plan
from chaoslab.judge import Logs, audit, check_history, check_promises, final_points, wait_final
from chaoslab.links import HOST, Links, Way
from chaoslab.load import Sender
from chaoslab.long_partition import LongPartitions
from chaoslab.machines import Machine, has_disks
from chaoslab.members import Members
from chaoslab.plan import Fault, Kind
from chaoslab.releases import Release
from ledger.errors import LedgerError
from ledgerd.setup.cluster import Cluster, ClusterNode, make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS

NAMES: Final = ("alpha", "beta", "gamma", "delta", "epsilon", "zeta", "eta")
BACK_SLOTS: Final = 5
"""Finality is back within so many slots after the last fault has ended."""
MOVE_WAVES: Final = 5
"""In every fifth wave a member begins to join, or the one that did to leave."""
LEVEL_S: Final = 60.0
"""And every node has what is final within this."""
LOOK_S: Final = 0.1
EPOCH_SLOTS: Final = 120
STOP_S: Final = 15.0


@dataclass
class Options:
    """What a run is asked for."""

    seed: int
    faults: int
    minutes: float
    nodes: int
    slot_ms: int
    per_wave: int
    every_s: float
    audits: int = len(NAMES)
    """How many of the disks are audited at the end."""
    upgrade_from: Path | None = None
    """Where an earlier release is installed that the network begins on."""
    long_partitions: int = 3


@dataclass
class Figures:
    """What is told at the end."""

    faults: Counter[Kind] = field(default_factory=Counter)
    back_slots: list[float] = field(default_factory=list)
    level_s: list[float] = field(default_factory=list)
    moves: int = 0
    """How often members joined or left."""
    changes: Counter[str] = field(default_factory=Counter)
    """What restarts did to the release that a node runs."""


def found_network(directory: Path, nodes: int, slot_ms: int, earlier: Release | None) -> Cluster:
    """Write the files of a network, with an earlier release if one is given."""
    names = NAMES[:nodes]
    if earlier is not None:
        return earlier.found(directory, names, slot_ms=slot_ms, epoch_slots=EPOCH_SLOTS)
    return make_cluster(
        directory,
        names,
        genesis_time_ms=time.time_ns() // 1_000_000,
        parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=slot_ms, epoch_slots=EPOCH_SLOTS),
        name="chaos",
    )


class Chaos:
    """The run. Raises NotHeld where something does not hold."""

    def __init__(self, options: Options, folder: Path, screen: Screen) -> None:
        self.options = options
        self.screen = screen
        self.folder = folder
        self.figures = Figures()
        self.logs = Logs()
        self.links = Links(options.seed)
        self._earlier = None if options.upgrade_from is None else Release(options.upgrade_from)
        self.cluster = found_network(folder / "network", options.nodes, options.slot_ms, self._earlier)
        self._nowhere = self.links.open_nowhere()
        for place in self.cluster.nodes:
            self._lead_through_links(place)
        # One node runs the release of today from the first block on, as the first one that is upgraded does.
        self.nodes = [
            Machine(place, release=self._earlier if i else None) for i, place in enumerate(self.cluster.nodes)
        ]
        every_s = options.every_s * options.nodes
        self.senders = [
            Sender(self.cluster, member, self.nodes, options.seed + member, every_s) for member in range(options.nodes)
        ]
        self._members = Members(self.cluster, list(self.nodes), self._lead_through_links)
        self._guest: Machine | None = None
        self._moving: Future[Machine | None] | None = None
        self._mover = ThreadPoolExecutor(1, thread_name_prefix="members")
        self._actions: list[tuple[float, int, Callable[[], None]]] = []
        self._wave: list[Fault] = []

    def run(self) -> None:
        """Play it."""
        options = self.options
        without = frozenset() if has_disks() else plan.AT_DISK
        self.screen.title(
            f"{options.nodes} nodes, slots of {options.slot_ms} ms, seed {options.seed}, {options.faults} faults"
            + (f" skipping {', '.join(without)}: these faults require root" if without else "")
        )
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.wait_ready()
        for sender in self.senders:
            sender.start()
        self._level()
        deadline_s = time.monotonic() + 60 * options.minutes
        try:
            waves = plan.waves(options.seed, options.faults, options.nodes, per_wave=options.per_wave, without=without)
            for number, wave in enumerate(waves, 1):
                if time.monotonic() > deadline_s:
                    break
                self._move_members(may_begin=number % MOVE_WAVES == 0)
                self._play(wave)
            if self._moving is not None:
                self._moving.exception()
                self._move_members(may_begin=False)
        except (NotHeld, LedgerError) as error:
            self._tell_failure(error)
            raise
        finally:
            for sender in self.senders:
                sender.stop()
            self._end_move()
        self._judge()

    def _end_move(self) -> None:
        """Leave nobody behind who was about to join when the run failed."""
        if self._moving is not None and self._moving.exception() is None and (guest := self._moving.result()):
            guest.kill()

    def _move_members(self, *, may_begin: bool) -> None:
        """Take note of who has joined or left; let the next one begin, which lasts for some waves."""
        if self._moving is not None:
            if not self._moving.done():
                return
            self._guest = self._moving.result()
            self._moving = None
            self.figures.moves += 1
            if self._guest is not None:
                self.nodes.append(self._guest)
                self.screen.say(f"{self._guest.name} has joined")
        elif may_begin and self._guest is not None:
            guest, self._guest = self.nodes.pop(), None
            self.screen.say(f"{guest.name} leaves")
            self._moving = self._mover.submit(self._members.leave, guest)
        elif may_begin:
            self._moving = self._mover.submit(self._members.join)

    # -- a wave -------------------------------------------------------------------------------------------------------

    def _play(self, wave: list[Fault]) -> None:
        """Let a wave pass, and see that all is well again."""
        self._wave = wave
        began_s = time.monotonic()
        for fault in wave:
            self._note(fault)
            self.figures.faults[fault.kind] += 1
            heapq.heappush(self._actions, (began_s + fault.at_s, fault.number, lambda fault=fault: self._begin(fault)))
        while self._actions:
            due_s, _, act = heapq.heappop(self._actions)
            time.sleep(max(0.0, due_s - time.monotonic()))
            act()
        self._watch_over()
        slots, level_s = self._level()
        faults = self.logs.look(self.nodes)
        held(f"no internal errors are logged:\n{chr(10).join(faults[:5])}", not faults)
        first, last = wave[0].number, wave[-1].number
        promised = sum(len(sender.promised) for sender in self.senders)
        self.screen.say(
            f"faults {first} to {last}: finality resumed after {slots:.1f} slots, all nodes in sync after "
            f"{level_s:.1f} s; {promised} transactions so far"
        )

    def _watch_over(self) -> None:
        """Start again what ended by itself, as a service manager does, and wait until all answer."""
        for node in self.nodes:
            if not node.is_running:
                node.start()
        for node in self.nodes:
            try:
                node.wait_ready()
            except LedgerError:
                if node.is_running:
                    raise
                # It was about to end when it was looked at: it had begun while its disk was full.
                node.start()
                node.wait_ready()

    def _level(self) -> tuple[float, float]:
        """Wait until finality goes on and reaches every node; return after how many slots, and seconds."""
        began_s = time.monotonic()
        before = max((point["height"] for point in final_points(self.nodes).values()), default=0)
        back_s = None
        while True:
            heights = {name: point["height"] for name, point in final_points(self.nodes).items()}
            now_s = time.monotonic() - began_s
            if back_s is None and max(heights.values(), default=0) > before:
                back_s = now_s
            if back_s is not None and len(heights) == len(self.nodes) and min(heights.values()) > before:
                break
            held(f"all nodes are in sync within {LEVEL_S:.0f} s ({heights}, at the end {before})", now_s < LEVEL_S)
            time.sleep(LOOK_S)
        check_history(self.nodes)
        slots = back_s * 1000 / self.options.slot_ms
        if self._wave:
            self.figures.back_slots.append(slots)
            self.figures.level_s.append(now_s)
            held(f"finality resumes within {BACK_SLOTS} slots (it took {slots:.1f})", slots <= BACK_SLOTS)
        return slots, now_s

    # -- faults -------------------------------------------------------------------------------------------------------

    def _begin(self, fault: Fault) -> None:
        """Let a fault begin, and note when it ends."""
        end = self._faults()[fault.kind](fault)
        heapq.heappush(self._actions, (time.monotonic() + fault.for_s, fault.number, end))

    def _faults(self) -> dict[Kind, Callable[[Fault], Callable[[], None]]]:
        return {
            Kind.KILL: self._kill,
            Kind.BLACKOUT: self._kill,
            Kind.TORN: self._kill,
            Kind.RESTART: self._restart,
            Kind.STOP: self._on_nodes(lambda node, _, by: node.stand(by)),
            Kind.CLOCK: self._on_nodes(lambda node, fault, by: node.set_clock(fault.amount, by)),
            Kind.FULL: self._on_nodes(lambda node, _, by: node.fill_disk(by)),
            Kind.PULL: self._on_links(lambda ways, _, by: self.links.pull(ways, by), both=True),
            Kind.RESET: self._on_links(lambda ways, _, by: self.links.reset(ways, by), both=True),
            Kind.CANCEL: self._cancel_dials,
            Kind.SILENCE: self._on_links(lambda ways, _, by: self.links.hold(ways, by), both=True),
            Kind.SPLIT: self._on_links(lambda ways, _, by: self.links.hold(ways, by), both=True),
            Kind.ONE_WAY: self._on_links(lambda ways, _, by: self.links.hold(ways, by)),
            Kind.SLOW: self._on_links(lambda ways, fault, by: self.links.slow(ways, by, fault.amount), both=True),
            Kind.LOSSY: self._on_links(lambda ways, fault, by: self.links.lose(ways, by, fault.amount), both=True),
        }

    def _on_nodes(self, do: Callable[[Machine, Fault, int], None]) -> Callable[[Fault], Callable[[], None]]:
        def begin(fault: Fault) -> Callable[[], None]:
            nodes = [self.nodes[index] for index in fault.nodes]
            for node in nodes:
                do(node, fault, 1)
            return lambda: [do(node, fault, -1) for node in nodes] and None

        return begin

    def _on_links(
        self, do: Callable[[Iterable[Way], Fault, int], None], *, both: bool = False
    ) -> Callable[[Fault], Callable[[], None]]:
        def begin(fault: Fault) -> Callable[[], None]:
            ways = [(self.nodes[a].name, self.nodes[b].name) for a in fault.nodes for b in fault.others]
            if both:
                ways += [(far, near) for near, far in ways]
            do(ways, fault, 1)
            return lambda: do(ways, fault, -1)

        return begin

    def _kill(self, fault: Fault) -> Callable[[], None]:
        nodes = [self.nodes[index] for index in fault.nodes]
        for node in nodes:
            was_running = node.is_running
            node.down += 1
            node.kill()
            # What an earlier release makes of damage shows nothing of the release of today.
            if was_running and fault.kind is Kind.TORN and node.release is None:
                node.tear(fault.amount)
        return lambda: self._start_again(nodes)

    def _restart(self, fault: Fault) -> Callable[[], None]:
        nodes = [self.nodes[index] for index in fault.nodes]
        for node in nodes:
            node.down += 1
            node.terminate()
        return lambda: self._start_again(nodes, self._earlier)

    def _cancel_dials(self, fault: Fault) -> Callable[[], None]:
        respond = self._on_links(lambda ways, _, by: self.links.ignore(ways, by), both=True)(fault)

        def end() -> None:
            self._restart(fault)()
            respond()

        return end

    def _start_again(self, nodes: list[Machine], earlier: Release | None = None) -> None:
        """Start nodes, unless another fault keeps them down. earlier: change between it and the release of today."""
        for node in nodes:
            node.down -= 1
            if node.down and earlier is None:
                continue
            node.wait_stopped(STOP_S)
            if earlier is not None:
                self.figures.changes[node.change_release(earlier)] += 1
            if not node.down:
                node.start()

    # -- the end ------------------------------------------------------------------------------------------------------

    def _judge(self) -> None:
        """See that every promise was kept, on every node."""
        self.screen.title("Comparing the chain with the acknowledged records")
        promised = {tx_id: keys for sender in self.senders for tx_id, keys in sender.promised.items()}
        wait_final(self.nodes, list(promised), LEVEL_S)
        promised |= self._play_long_partitions()
        check_history(self.nodes)
        for node in self.nodes:
            height, records = check_promises(node.url, promised)
            self.screen.say(
                f"{node.name}: {records} records in {height} blocks, with every acknowledged record exactly once"
            )
        for name, status in stop_all(self.nodes).items():
            held(f"{name} stopped cleanly (status {status})", status == 0)
        for node in self.nodes[: self.options.audits]:
            self.screen.say(f"ledger-verify, disk of {node.name}: {audit(node, self.cluster.genesis_file)}")
        self._tell_figures()

    def _play_long_partitions(self) -> dict[str, list[bytes]]:
        """Return what the nodes promised meanwhile. This comes last, because the clocks stay ahead."""
        partitions = LongPartitions(self.nodes, self.links, self.options.seed)
        # Earlier releases lose such calls.
        if upgraded := [node for node in self.nodes[: self.options.nodes] if node.release is None]:
            for _ in range(self.options.long_partitions):
                self.screen.say(partitions.play(upgraded))
        wait_final(self.nodes, list(partitions.promised), LEVEL_S)
        faults = self.logs.look(self.nodes)
        held(f"no internal errors are logged:\n{chr(10).join(faults[:5])}", not faults)
        return partitions.promised

    def _tell_figures(self) -> None:
        figures = self.figures
        self.screen.title("Summary")
        self.screen.say(", ".join(f"{count} {kind}" for kind, count in figures.faults.most_common()))
        self.screen.say(f"membership changes: {figures.moves}")
        if figures.changes:
            self.screen.say("nodes were " + ", ".join(f"{what}: {n}" for what, n in figures.changes.items()))
        back = sorted(figures.back_slots)
        if back:
            self.screen.say(
                f"finality resumed after {median(back):.1f} slots (median), {back[-1]:.1f} at most; all "
                f"nodes in sync after {median(figures.level_s):.1f} s, {max(figures.level_s):.1f} s at "
                "most"
            )
        refusals: Counter[str] = sum((sender.refusals for sender in self.senders), Counter())
        asked = sum(sender.asked_again for sender in self.senders)
        self.screen.say(f"senders retried {asked} times; rejected as invalid: {dict(refusals) or 'none'}")
        self.screen.say(f"logged: {dict(self.logs.counts.most_common())}")

    def _tell_failure(self, error: Exception) -> None:
        """Say how to see it again, and keep what is needed to understand it."""
        names = [node.name for node in self.nodes]
        self.screen.title(f"FAILED with seed {self.options.seed}: {error}")
        self.screen.say("faults in this wave:")
        for fault in self._wave:
            self.screen.say(f"  {fault.number} at {fault.at_s:.1f} s: {fault.told(names)}")
        self.screen.say(f"logs: {self.folder}/network/*/ledgerd.log; all faults: {self.folder}/faults.log")
        stop_all(self.nodes)
        for node in self.nodes:
            node.keep_data()

    def _note(self, fault: Fault) -> None:
        words = fault.told([node.name for node in self.nodes])
        with (self.folder / "faults.log").open("a") as file:
            file.write(
                json.dumps({"number": fault.number, "now_ms": time.time_ns() // 1_000_000, "what": words}) + "\n"
            )

    def _lead_through_links(self, place: ClusterNode) -> None:
        """Make a node reach the others through the links only."""
        others = [other for other in self.cluster.nodes if other is not place]
        ports = [self.links.open((place.member_id, other.member_id), other.listen) for other in others]
        # What peers tell one another of addresses would lead around the links.
        changed = {"peers": [f"ws://{HOST}:{port}" for port in ports], "endpoint": f"ws://{HOST}:{self._nowhere}"}
        lines = place.config.read_text().splitlines()
        lines = [
            f"{name} = {json.dumps(changed[name])}" if (name := line.partition(" = ")[0]) in changed else line
            for line in lines
        ]
        place.config.write_text("\n".join(lines) + "\n")

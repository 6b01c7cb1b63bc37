"""Run real nodes over emulated wide-area links, upgrade them in turn, and then inject random network faults."""

import argparse
import secrets
import sys
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from harness.local_processes import stop_all
from harness.namespaces import entered
from harness.stage import Screen, held, play, until
from harness.wan.links import Conditions
from harness.wan.network import open_network, unavailable_reason
from harness.wan.nodes import WanNode, move_to_hosts

from chaoslab.judge import Logs, audit, check_history, check_promises, final_points, wait_final
from chaoslab.load import Sender
from chaoslab.releases import Release, release_environment
from chaoslab.run import NAMES, found_network
from chaoslab.wan_plan import Fault, Kind, conditions_at, draw_wave

BASELINE_LOSS: Final = 0.005
ROUND_TRIP_MS: Final = (80, 250)
ROUND_TRIP_MS_MAX: Final = 2_000
SLOW_MEMBER_MBIT_PER_S: Final = 2.0
SLOT_MS: Final = 500
SUBMIT_INTERVAL_S: Final = 2.0
"""The mean time between a member's transactions. The load is light, so that seven nodes fit on two cores."""
MIXED_S: Final = 5.0
"""How long each mix of releases runs during the upgrade."""
RECOVERY_S: Final = 60.0
"""Once the faults of a wave have ended, every node must finalise a new block within this time."""
POLL_INTERVAL_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Options:
    """The command's options."""

    seed: int
    minutes: float
    nodes: int
    upgrade_from: Path | None
    round_trip_ms: tuple[float, float]


class WanChaos:
    """One run. stack: closes the network, after the caller has stopped the nodes."""

    def __init__(self, options: Options, folder: Path, screen: Screen, stack: ExitStack) -> None:
        self._options = options
        self._screen = screen
        self._logs = Logs()
        self._earlier = None if options.upgrade_from is None else Release(options.upgrade_from)
        conditions = Conditions.between(options.nodes, round_trip_ms=options.round_trip_ms, loss=BASELINE_LOSS)
        conditions = conditions.with_limit(options.nodes - 1, SLOW_MEMBER_MBIT_PER_S)
        self._network = stack.enter_context(open_network(conditions))
        cluster = found_network(folder / "network", options.nodes, SLOT_MS, self._earlier)
        self._cluster = move_to_hosts(cluster, self._network.hosts)
        self.nodes = [WanNode(*pair) for pair in zip(self._cluster.nodes, self._network.hosts, strict=True)]
        self._senders = [
            Sender(self._cluster, member, self.nodes, seed=options.seed + member, every_s=SUBMIT_INTERVAL_S)
            for member in range(options.nodes)
        ]

    def run(self) -> None:
        """Play the run. Raises NotHeld if a check fails."""
        shortest_ms, longest_ms = self._options.round_trip_ms
        self._screen.title(
            f"{len(self.nodes)} nodes, seed {self._options.seed}: round trips of {shortest_ms:g} to {longest_ms:g} ms, "
            f"{BASELINE_LOSS:.1%} loss, and {SLOW_MEMBER_MBIT_PER_S:g} Mbit/s for {self.nodes[-1].name}"
        )
        self._start_nodes()
        for sender in self._senders:
            sender.start()
        try:
            self._wait_for_finality()
            if self._earlier is not None:
                self._upgrade_in_turn()
            self._inject_faults()
        finally:
            for sender in self._senders:
                sender.stop()
        self._judge()

    def _start_nodes(self) -> None:
        for node in self.nodes:
            if self._earlier is None:
                node.start()
            else:
                command = self._earlier.node_command(["--config", str(node.place.config)])
                node.start_command(command, release_environment())
        for node in self.nodes:
            node.wait_ready(RECOVERY_S)

    def _upgrade_in_turn(self) -> None:
        self._screen.title("Rolling upgrade")
        for node in self.nodes:
            _stop_cleanly([node])
            # A ban by the earlier release is not a fault of this one.
            self._check_logs([node], excused=("peer banned",))
            node.start()
            node.wait_ready(RECOVERY_S)
            until(partial(_is_signing, node), f"{node.name} to sign again")
            self._screen.say(f"{node.name} is upgraded")
            time.sleep(MIXED_S)
        self._check_logs(self.nodes)

    def _inject_faults(self) -> None:
        self._screen.title("Network faults")
        random = Random(self._options.seed)  # noqa: S311 - not a secret
        counts: Counter[Kind] = Counter()
        recoveries_s: list[float] = []
        deadline_s = time.monotonic() + 60 * self._options.minutes
        while not recoveries_s or time.monotonic() < deadline_s:
            wave = draw_wave(random, len(self.nodes))
            counts.update(fault.kind for fault in wave)
            self._play(wave)
            recoveries_s.append(self._wait_for_finality())
            self._check_logs(self.nodes)
            self._screen.say(f"the links are restored; all nodes finalised a new block after {recoveries_s[-1]:.1f} s")
        self._screen.say("faults: " + ", ".join(f"{count} {kind}" for kind, count in counts.most_common()))
        self._screen.say(f"the slowest recovery took {max(recoveries_s):.1f} s")

    def _play(self, wave: list[Fault]) -> None:
        began_s = time.monotonic()
        for moment_s in sorted({moment_s for fault in wave for moment_s in (fault.start_s, fault.end_s)}):
            time.sleep(max(0.0, began_s + moment_s - time.monotonic()))
            self._network.apply(conditions_at(self._network.baseline, wave, moment_s))
            for fault in wave:
                if fault.start_s != moment_s:
                    continue
                self._screen.say(fault.describe(NAMES))
                if fault.kind is Kind.SILENT_LOSS:
                    self._network.forget_connections(fault.nodes)
        self._check_logs(self.nodes)

    def _wait_for_finality(self) -> float:
        """Wait until every node has a final block that none had before; return the seconds that this took."""
        began_s = time.monotonic()
        before = max(self._final_heights().values())
        while min((heights := self._final_heights()).values()) <= before:
            if time.monotonic() - began_s > RECOVERY_S:
                # A ban would be the cause, so it is reported first.
                self._check_logs(self.nodes)
                held(f"all nodes finalise a block above {before} within {RECOVERY_S:.0f} s: {heights}", is_so=False)
            time.sleep(POLL_INTERVAL_S)
        took_s = time.monotonic() - began_s
        check_history(self.nodes)
        return took_s

    def _final_heights(self) -> dict[str, int]:
        points = final_points(self.nodes)
        silent = [node.name for node in self.nodes if node.name not in points]
        held(f"all nodes respond (no response from {', '.join(silent)})", not silent)
        return {name: point["height"] for name, point in points.items()}

    def _check_logs(self, nodes: list[WanNode], excused: tuple[str, ...] = ()) -> None:
        problems = self._logs.look(nodes, excused=excused)
        held("no bans or internal errors are logged:\n" + "\n".join(problems[:5]), not problems)

    def _judge(self) -> None:
        self._screen.title("Comparing the chain with the acknowledged records")
        promised = {tx_id: keys for sender in self._senders for tx_id, keys in sender.promised.items()}
        held("some records were acknowledged", bool(promised))
        wait_final(self.nodes, list(promised), RECOVERY_S)
        check_history(self.nodes)
        for node in self.nodes:
            with entered(node.host.namespace):
                height, records = check_promises(node.url, promised)
            self._screen.say(
                f"{node.name}: {records} records in {height} blocks, with every acknowledged record exactly once"
            )
        _stop_cleanly(self.nodes)
        self._check_logs(self.nodes)
        for node in self.nodes:
            self._screen.say(f"ledger-verify, disk of {node.name}: {audit(node, self._cluster.genesis_file)}")
        self._screen.say(f"logged: {dict(self._logs.counts.most_common())}")


def _stop_cleanly(nodes: list[WanNode]) -> None:
    statuses = stop_all(nodes)
    for node in nodes:
        status = statuses.get(node.name, "it had already exited")
        held(f"{node.name} stops cleanly (status: {status})", status == 0)


def _is_signing(node: WanNode) -> bool:
    status = node.client.get("/v1/status")
    return bool(status["sync"]["state"] == "in-step" and status["signing"]["state"] == "clear")


def main(arguments: list[str] | None = None) -> int:
    """Run the command; return its exit status."""
    parser = argparse.ArgumentParser(prog="chaos wan", description=__doc__)
    parser.add_argument("--seed", type=int, help="the same seed repeats the same faults (default: random)")
    parser.add_argument("--minutes", type=float, default=20, help="start no wave of faults after this (default 20)")
    parser.add_argument("--nodes", type=int, default=len(NAMES), help=f"4 to {len(NAMES)} (default {len(NAMES)})")
    parser.add_argument("--upgrade-from", type=Path, metavar="DIR", help="start on the release installed in DIR")
    parser.add_argument("--round-trip", type=float, metavar="MS", help="of all links (default: 80 to 250 ms)")
    parser.add_argument("--keep-files", action="store_true", help="keep the files even if the run succeeds")
    given = parser.parse_args(arguments)
    if not 4 <= given.nodes <= len(NAMES):
        parser.error(f"--nodes must be between 4 and {len(NAMES)}")
    if not 0 < given.minutes <= 24 * 60:
        parser.error("--minutes must be greater than 0, and at most 1440")
    if given.round_trip is not None and not 0 <= given.round_trip <= ROUND_TRIP_MS_MAX:
        parser.error(f"--round-trip must be between 0 and {ROUND_TRIP_MS_MAX}")
    if reason := unavailable_reason():
        print(f"Skipped: {reason}", file=sys.stderr)
        return 0
    seed = secrets.randbelow(1_000_000) if given.seed is None else given.seed
    round_trip_ms = ROUND_TRIP_MS if given.round_trip is None else (given.round_trip, given.round_trip)
    options = Options(
        seed=seed,
        minutes=given.minutes,
        nodes=given.nodes,
        upgrade_from=given.upgrade_from,
        round_trip_ms=round_trip_ms,
    )
    with ExitStack() as stack:
        return play(
            "chaos",
            lambda folder, screen: WanChaos(options, folder, screen, stack),
            keeps_files=given.keep_files,
            keeps_failed=True,
        )


if __name__ == "__main__":
    raise SystemExit(main())

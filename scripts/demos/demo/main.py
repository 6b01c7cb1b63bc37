"""Run four nodes with realistic traffic, then demonstrate a crash, pairs, a vote, an audit, a receipt and a forgery.

Each step prints its result, and the run fails if a check does not pass.
"""

import argparse
import contextlib
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import batched, islice
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
sys.path[:0] = [str(ROOT), str(ROOT / "scripts")]

import msgspec  # noqa: E402
from harness.local_processes import LocalNode, stop_all  # noqa: E402
from harness.stage import STEP_SECONDS, NotHeld, Screen, final_height, held, play, start, until  # noqa: E402
from siplab.programs import NEEDED_MODULES, PHONE_MODULES, kill_running_programs, missing_packages  # noqa: E402

from demos.demo.commitment import adopt_level, breach_level, check_report, write_report  # noqa: E402
from demos.demo.forgery import forge_receipt, forge_record  # noqa: E402
from demos.demo.pairs import compare_calls  # noqa: E402
from demos.demo.phone import Phones  # noqa: E402
from demos.demo.settle import CALLS, CALLS_MAX, CALLS_MIN, Settlement  # noqa: E402
from demos.demo.totals import sum_totals, summarize_totals  # noqa: E402
from demos.demo.verified_calls import Arranged  # noqa: E402
from demos.demo.week import generate_week  # noqa: E402
from ledger.errors import LedgerError  # noqa: E402
from ledger.readable_json import to_readable  # noqa: E402
from ledgerd.base.runtime.keyfile import read_secret  # noqa: E402
from ledgerd.cli.common.formatting import energy_wh, method_name  # noqa: E402
from ledgerd.remote import RECORDS_PER_REQUEST, ApiFault, Client, SubmitResult  # noqa: E402
from ledgerd.setup.cluster import Cluster, make_cluster  # noqa: E402
from ledgerd.setup.founding import DEFAULT_PARAMETERS  # noqa: E402

MEMBERS = ("alpha", "beta", "gamma", "delta")
FED = 3
"""Records go to the first three; the last one is killed on the way."""
BATCHES = 48
FEED_SECONDS = 10.0
"""Fed as traffic comes, evenly; a carrier's busy hour is 200 records a second."""
RECORDS_MIN, RECORDS_MAX, RECORDS = 300, 100_000, 4_000


@dataclass
class Watcher:
    """Follows one node's live stream, prints finality as it comes, and adds up what became final."""

    screen: Screen
    node: LocalNode
    genesis_time_ms: int
    slot_ms: int
    totals: list[dict[str, Any]] = field(default_factory=list)
    delays_ms: list[int] = field(default_factory=list)
    blocks: int = 0
    stopping: bool = False

    def start(self) -> None:
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        while not self.stopping:
            with contextlib.suppress(LedgerError):
                for event in self.node.client.events():
                    if event.get("event") == "final":
                        self._on_final(event)
            time.sleep(0.1)

    def _on_final(self, event: dict[str, Any]) -> None:
        self.blocks += 1
        totals = event["totals"]
        if not totals["records"]:
            return
        delay_ms = time.time_ns() // 1_000_000 - self.genesis_time_ms - event["slot"] * self.slot_ms
        self.totals.append(totals)
        self.delays_ms.append(delay_ms)
        self.screen.say(f"block {event['height']} final in {delay_ms / 1000:.1f} s: {summarize_totals(totals)}")

    @property
    def records(self) -> int:
        return sum(totals["records"] for totals in self.totals)


class Demo:
    """The steps, in order."""

    def __init__(self, options: argparse.Namespace, folder: Path, screen: Screen) -> None:
        self.options = options
        self.screen = screen
        self.folder = folder
        self.cluster: Cluster = make_cluster(
            folder / "network",
            MEMBERS,
            genesis_time_ms=time.time_ns() // 1_000_000,
            parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500, epoch_slots=600),
            name="demo",
        )
        self.nodes = [LocalNode(place) for place in self.cluster.nodes]
        parameters = self.cluster.genesis.parameters
        self.watcher = Watcher(screen, self.nodes[0], self.cluster.genesis.genesis_time_ms, parameters.slot_ms)
        self.handed: list[tuple[LocalNode, SubmitResult]] = []
        self.head = ""

    def run(self) -> None:
        self.start()
        self.feed()
        self.settle()
        self.refuse()
        if self.options.sip:
            self.call()
        compare_calls(self.nodes[0], self.nodes[1], self.screen)
        adopt_level(self.nodes, self.screen)
        month = breach_level(self.nodes[1], self.nodes[-1], self.screen)
        report = write_report(self.nodes[1], month, self.folder, self.screen)
        receipt = self.prove()
        self.stop()
        self.audit()
        check_report(report, self.nodes[0], self.cluster.genesis_file, self.screen)
        self.check_receipt(receipt)
        self.forge(receipt)
        if self.options.keep:
            self.keep()

    # -- the network ----------------------------------------------------------------------------------------------

    def start(self) -> None:
        self.screen.title("Starting four carriers, each with its own node and new keys")
        for node in self.nodes:
            start(node)
        for node in self.nodes:
            node.wait_ready()
            self.screen.say(f"{node.name:<6} API {node.place.url}   peers on {node.place.listen}")
        self.watcher.start()
        until(
            lambda: all(len(node.client.get("/v1/peers")["peers"]) == 3 for node in self.nodes), "all nodes to connect"
        )
        self.screen.say("all nodes have authenticated each other; the quorum is 3 of 4, so one node can fail")

    def feed(self) -> None:
        count = self.options.records
        self.screen.title(
            f"Submitting {count} call records over the HTTP API of three nodes, while the fourth node is killed"
        )
        streams = [self.records_of(node, seed) for seed, node in enumerate(self.nodes[:FED], 1)]
        victim, done, killed_at, is_back = self.nodes[-1], 0, 0, False
        for i in range(BATCHES):
            due = time.monotonic() + FEED_SECONDS / BATCHES
            node = self.nodes[i % FED]
            batch = list(islice(streams[i % FED], count * (i + 1) // BATCHES - count * i // BATCHES))
            for some in batched(batch, RECORDS_PER_REQUEST, strict=False):
                group = submit(node.client, some)
                self.handed += [(node, handed) for handed in group]
            done += len(batch)
            if i % 8 == 7:
                self.screen.say(f"{done} records submitted, each written to disk before it was acknowledged")
            if i == BATCHES // 4:
                victim.kill()
                killed_at = final_height(self.nodes[0])
                self.screen.say(f"kill -9 {victim.name}: the other three nodes form a quorum and continue")
            elif i >= 3 * BATCHES // 4 and not is_back:
                until(lambda since=killed_at: final_height(self.nodes[0]) > since, "a final block with one node down")
                self.revive(victim)
                is_back = True
            time.sleep(max(0.0, due - time.monotonic()))

    def records_of(self, node: LocalNode, seed: int) -> Iterator[dict[str, Any]]:
        """Return calls of the last week, as the node's member would record them."""
        secret = read_secret(node.place.home / "secret")
        records = generate_week(seed, secret, count=self.options.records // FED, now_ms=time.time_ns() // 1_000_000)
        return ({"record": to_readable(record)} for record in records)

    def revive(self, node: LocalNode) -> None:
        target = final_height(self.nodes[0])
        start(node)
        node.wait_ready()
        begun = time.monotonic()
        behind = target - final_height(node)
        until(lambda: final_height(node) >= target, f"{node.name} to catch up")
        self.screen.say(
            f"{node.name} restarted {max(behind, 0)} final blocks behind, and caught up automatically in "
            f"{time.monotonic() - begun:.1f} s"
        )

    def settle(self) -> None:
        self.screen.title("stored -> accepted -> included -> final")
        fed = len(self.handed)
        until(lambda: self.watcher.records >= fed, "every record to be final")
        last = {handed.tx_id: (node, handed) for node, handed in self.handed}
        for tx_id, (_, handed) in last.items():
            for node in self.nodes:
                until(lambda node=node, handed=handed: promise(node, handed) == "final", f"{tx_id} on {node.name}")
        held("no record is missing or counted twice", self.watcher.records == fed)
        head = self.nodes[0].client.get("/v1/head")["final"]
        for node in self.nodes:
            until(lambda node=node: final_height(node) >= head["height"], f"{node.name} to have block {head['height']}")
            block_id = node.client.get(f"/v1/blocks/{head['height']}")["block_id"]
            held(f"{node.name} has the same block {head['height']}", block_id == head["block_id"])
        delays = sorted(self.watcher.delays_ms)
        median, worst = delays[len(delays) // 2] / 1000, delays[-1] / 1000
        self.screen.say(f"{fed} records final on all four nodes, in {len(last)} transactions")
        self.screen.say(f"time from slot start to finality: median {median:.1f} s, maximum {worst:.1f} s")
        totals = sum_totals(self.watcher.totals)
        for mos in totals["mos"]:
            mean = mos["sum_milli"] / mos["count"] / 1000
            self.screen.say(
                f"mean MOS {mean:.2f} over {mos['count']} calls ({method_name(mos)}), lowest "
                f"{mos['minimum_milli'] / 1000:.2f}"
            )
        unmeasured = totals["records"] - sum(mos["count"] for mos in totals["mos"])
        self.screen.say(f"no MOS for {unmeasured} calls, which were unanswered, too short or not measured")
        self.screen.say(
            f"{totals['talk_ms'] // 60000:,} call minutes used {energy_wh(totals):,.1f} Wh and emitted "
            f"{totals['co2_ug'] / 1000000:,.1f} g of CO2e"
        )

    def refuse(self) -> None:
        self.screen.title("Submitting a duplicate record and an inconsistent record")
        node, place = self.handed[0]
        record = node.client.record(place.tx_id, place.index)["record"]
        again = submit(node.client, [{"record": record}])[0]
        held("the duplicate record is recognised", again.outcome == "already stored")
        self.screen.say("duplicate record: already stored, and not counted twice")
        record = self.measured_record()
        record["quality"]["mean"]["mos_milli"] += 50
        record["quality"]["best"] = None
        refused = node.client.submit([{"record": record}])[0]
        held("a record with an inflated MOS is refused", refused.outcome == "refused" and bool(refused.problem))
        problem = refused.problem or {}
        self.screen.say(
            f"MOS inflated by 0.05: refused by rule {problem.get('rule')} (expected "
            f"{problem.get('expected')}, found {problem.get('actual')})"
        )

    def measured_record(self) -> dict[str, Any]:
        """Return a record whose MOS the rules compute again: by the E-model, with losses."""
        for document in islice(self.records_of(self.nodes[0], 99), 1_000):
            record: dict[str, Any] = document["record"]
            quality = record["quality"]
            if quality and quality["method"] == "g107" and quality["mean"] != quality["best"]:
                return record
        raise NotHeld("no suitable record among the first thousand")

    # -- real calls -----------------------------------------------------------------------------------------------

    def call(self) -> None:
        self.screen.title("Making real SIP calls through Kamailio and rtpengine")
        node = self.nodes[0]
        before = final_height(node)
        command = [sys.executable, str(ROOT / "scripts" / "sip-lab"), "--token", node.place.token]
        command += ["--ingest-url", f"{node.place.url}/v1/ingest/kamailio"]
        lab = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        try:
            output, _ = lab.communicate(timeout=3 * STEP_SECONDS)
        except BaseException:
            lab.terminate()  # it ends what it started
            lab.wait(STEP_SECONDS)
            raise
        for line in output.splitlines():
            self.screen.say(line)
        held("the SIP lab's calls went as planned", lab.returncode == 0)
        wanted = sum("CDR delivered" in line for line in output.splitlines())
        for other in self.nodes:
            until(lambda other=other: len(records_after(other, before)) == wanted, f"the calls on {other.name}")
        records = records_after(self.nodes[-1], before)
        held("all nodes have the same records", all(records_after(other, before) == records for other in self.nodes))
        for record in sorted(records, key=lambda record: record["end_ms"]):
            quality, energy = record["quality"], record["energy"]
            mos = f"MOS {quality['mean']['mos_milli'] / 1000:.1f} by {quality['method']}" if quality else "no MOS"
            length_s = (record["end_ms"] - record["setup_ms"]) / 1000
            self.screen.say(
                f"on all four nodes: SIP {record['sip_code']}, {length_s:.1f} s, {mos}, {energy['co2_ug']} ug CO2e"
            )

    # -- the evidence ---------------------------------------------------------------------------------------------

    def prove(self) -> Path:
        self.screen.title("Fetching a receipt, which proves one record without access to a node")
        _, place = self.handed[len(self.handed) // 2]
        # From a node that did not take the record in.
        body = self.nodes[-1].client.get_bytes(f"/v1/records/{place.tx_id}/{place.index}/receipt")
        receipt = self.folder / "receipt.json"
        receipt.write_bytes(body)
        self.screen.say(f"{place.tx_id[:16]}.../{place.index} from {self.nodes[-1].name}, {len(body):,} bytes")
        # The last block that any node has, so that each audit includes the one that the report counts to.
        head = max((node.client.get("/v1/head")["final"] for node in self.nodes), key=lambda block: block["height"])
        self.head = f"{head['height']}:{head['block_id']}"
        return receipt

    def stop(self) -> None:
        self.screen.title("Stopping the nodes and auditing their data")
        self.watcher.stopping = True
        for node in self.nodes:
            until(lambda node=node: final_height(node) >= int(self.head.split(":")[0]), f"{node.name} to be in sync")
        for name, status in stop_all(self.nodes).items():
            held(f"{name} stopped cleanly (status {status})", status == 0)
        self.screen.say("all four nodes stopped")

    def audit(self) -> None:
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            audits = [pool.submit(self.verify, "chain", node.place.data, "--since", self.head) for node in self.nodes]
        for node, audit in zip(self.nodes, audits, strict=True):
            status, said = audit.result()
            self.screen.say(f"{node.name:<6} {said}")
            held(f"the audit of {node.name} passes", status == 0)

    def check_receipt(self, receipt: Path) -> None:
        status, said = self.verify("receipt", receipt)
        self.screen.say(f"receipt {said}")
        held("the receipt is valid", status == 0)

    def forge(self, receipt: Path) -> None:
        self.screen.title("Tampering with a copy of the data and with a receipt")
        copy = self.folder / "forged"
        shutil.copytree(self.nodes[0].place.data, copy)
        self.screen.say(forge_record(copy) + ", checksums recomputed")
        status, said = self.verify("chain", copy)
        self.screen.say(f"audit  {said}")
        held("the forged copy is detected", status == 1)
        forged = self.folder / "forged.json"
        self.screen.say(forge_receipt(receipt, forged))
        status, said = self.verify("receipt", forged)
        self.screen.say(f"receipt {said}")
        held("the forged receipt is detected", status == 1)

    def verify(self, subcommand: str, target: Path, *options: str) -> tuple[int, str]:
        """Run ledger-verify as anyone would; return its status and verdict."""
        command = [sys.executable, "-m", "ledgerd.cli.verify.verify", subcommand, str(target)]
        command += ["--genesis", str(self.cluster.genesis_file), *options]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=3 * STEP_SECONDS)
        lines = (done.stdout.strip() or done.stderr.strip()).splitlines()
        return done.returncode, lines[-1] if lines else "(no output)"

    def keep(self) -> None:
        self.screen.title("The network is still running (--keep)")
        for node in self.nodes:
            start(node)
        for node in self.nodes:
            node.wait_ready()
            pid = node.process.pid if node.process else 0
            self.screen.say(f"{node.name:<6} {node.place.url}  token in {node.place.home / 'token'}  pid {pid}")
        pids = " ".join(str(node.process.pid) for node in self.nodes if node.process)
        self.screen.say(f"to stop it, run: kill {pids}; then remove {self.folder}")


def submit(client: Client, documents: Sequence[dict[str, Any]]) -> list[SubmitResult]:
    """Hand records in; while a node says "later", try again, as a proxy's agent does."""
    deadline = time.monotonic() + STEP_SECONDS
    while True:
        try:
            results = client.submit(documents)
        except ApiFault as fault:
            if fault.status not in {0, 503} or time.monotonic() > deadline:
                raise
            time.sleep(0.5)
            continue
        refused = [result.problem for result in results if result.problem]
        held(f"records are accepted{f' (refused: {refused[0]})' if refused else ''}", not refused)
        return results


def promise(node: LocalNode, handed: SubmitResult) -> str:
    try:
        return str(node.client.record(handed.tx_id, handed.index)["promise"]["state"])
    except ApiFault as fault:
        if fault.status == 404:
            return "unknown"
        raise


def records_after(node: LocalNode, height: int) -> list[dict[str, Any]]:
    """Return the records in final blocks above ``height``."""
    records: list[dict[str, Any]] = []
    for at in range(height + 1, final_height(node) + 1):
        for transaction in node.client.get(f"/v1/blocks/{at}")["transactions"]:
            records += node.client.get(f"/v1/transactions/{transaction['tx_id']}")["records"]
    return records


def parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="demo", description=__doc__)
    parser.add_argument("--sip", action="store_true", help="also make real SIP calls (requires Kamailio and rtpengine)")
    parser.add_argument("--keep", action="store_true", help="leave the network running at the end")
    parser.add_argument(
        "--records", type=int, help=f"number of call records, {RECORDS_MIN} to {RECORDS_MAX} (default {RECORDS})"
    )
    parser.add_argument("--settle", action="store_true", help="run the settlement demo instead")
    parser.add_argument(
        "--calls",
        type=int,
        nargs="?",
        const=0,
        help=(
            f"run the call verification demo instead; with --settle, the number of calls, {CALLS_MIN} to "
            f"{CALLS_MAX} (default {CALLS})"
        ),
    )
    parser.add_argument(
        "--phone",
        type=int,
        nargs="?",
        const=0,
        metavar="SECONDS",
        help="run the browser phone demo instead, until Ctrl-C or for the given number of seconds",
    )
    options = parser.parse_args(arguments)
    if options.phone is not None:
        if len(arguments if arguments is not None else sys.argv[1:]) > 2 or options.phone < 0:
            parser.error("--phone cannot be combined with other options, and accepts only a number of seconds")
        return options
    if options.settle and (options.sip or options.records is not None):
        parser.error("--settle can only be combined with --calls and --keep")
    options.arranged = options.calls == 0 and not options.settle
    if options.arranged and (options.sip or options.records is not None):
        parser.error("--calls without a number can only be combined with --keep")
    if options.calls and not options.settle:
        parser.error("--calls N requires --settle")
    options.records = RECORDS if options.records is None else options.records
    options.calls = CALLS if options.calls is None else options.calls
    if not RECORDS_MIN <= options.records <= RECORDS_MAX:
        parser.error(f"--records must be between {RECORDS_MIN} and {RECORDS_MAX}")
    if not options.arranged and not CALLS_MIN <= options.calls <= CALLS_MAX:
        parser.error(f"--calls must be between {CALLS_MIN} and {CALLS_MAX}")
    return options


def main(arguments: list[str] | None = None) -> int:
    """Run the demonstration; return 0 where every step held."""
    options = parse(arguments)
    if options.phone is not None:
        if packages := missing_packages(NEEDED_MODULES | PHONE_MODULES):
            print(
                (f"demo --phone requires programs that are not installed. Run: apt-get install {' '.join(packages)}"),
                file=sys.stderr,
            )
            return 2
        return play("demo", lambda folder, screen: Phones(options, folder, screen), stop_others=kill_running_programs)
    if options.arranged and (packages := missing_packages()):
        print(
            f"demo --calls requires programs that are not installed. Run: apt-get install {' '.join(packages)}",
            file=sys.stderr,
        )
        return 2
    steps = Settlement if options.settle else Arranged if options.arranged else Demo
    return play(
        "demo",
        lambda folder, screen: steps(options, folder, screen),
        keeps_running=options.keep,
        stop_others=kill_running_programs,
    )


if __name__ == "__main__":
    raise SystemExit(main())

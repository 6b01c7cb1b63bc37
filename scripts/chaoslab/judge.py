"""What must hold while everything goes wrong: one history, no honest node accused, every promise kept."""

import json
import subprocess
import time
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from demos.day.chain import differences, export_of
from harness.local_processes import LocalNode
from harness.stage import held
from harness.warm_start import run_program

from ledger.block import BodyItem, is_void
from ledger.cdr import read_records, record_key_of
from ledger.codec import decode
from ledger.errors import LedgerError
from ledger.transaction import Kind, Transaction
from ledgerd.audit.chain.export import ExportReader
from ledgerd.remote import ApiFault

NEVER: Final = {
    "request failed": "internal error",
    "producer proven faulty": "an honest node signed conflicting messages",
    "peer banned": "an honest node was banned",
    "store is damaged": "a torn write was reported as disk corruption",
    "store damaged": "a torn write was reported as disk corruption",
}
"""Events that no fault of a machine or a network excuses."""
AUDIT_S: Final = 1800.0
POLL_INTERVAL_S: Final = 0.1


class Logs:
    """Reads what the nodes log, each line once.

    Attributes:
        counts: of all events.
    """

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._read: dict[Path, int] = {}

    def look(self, machines: Iterable[LocalNode], *, excused: Collection[str] = ()) -> list[str]:
        """Return a sentence for each new line that should not be there. excused: events that are allowed this time."""
        found = []
        for machine in machines:
            if not machine.log.exists():
                continue
            with machine.log.open("rb") as file:
                file.seek(self._read.get(machine.log, 0))
                data = file.read()
            whole = data[: data.rfind(b"\n") + 1]
            self._read[machine.log] = self._read.get(machine.log, 0) + len(whole)
            faults = [self._fault_in(line, excused) for line in whole.splitlines()]
            found += [f"{machine.name}: {fault}" for fault in faults if fault]
        return found

    def _fault_in(self, line: bytes, excused: Collection[str]) -> str:
        try:
            event = json.loads(line)
        except ValueError:
            # Of a process that was killed while it wrote, or no event at all.
            return line.decode("utf-8", "replace") if b"Traceback" in line or b"Error" in line else ""
        name = event.get("event", "")
        self.counts[name] += 1
        if name in NEVER and name not in excused:
            return f"{NEVER[name]}: {line.decode()}"
        return line.decode() if b"Traceback" in line else ""


def final_points(machines: Sequence[LocalNode]) -> dict[str, dict[str, Any]]:
    """Return the final block of each node that answers."""
    found = {}
    for machine in machines:
        try:
            found[machine.name] = machine.client.get("/v1/head")["final"]
        except LedgerError:
            continue
    return found


def is_final(machine: LocalNode, tx_id: str) -> bool:
    """Return whether a transaction is final on a node, which may not have heard of it yet."""
    try:
        return bool(machine.client.get(f"/v1/transactions/{tx_id}")["promise"]["state"] == "final")
    except ApiFault as fault:
        if fault.status == HTTPStatus.NOT_FOUND:
            return False
        raise


def wait_final(machines: Sequence[LocalNode], tx_ids: Sequence[str], seconds: float) -> None:
    """Wait until the transactions are final on every node. Raises NotHeld."""
    deadline_s = time.monotonic() + seconds
    for machine in machines:
        for tx_id in reversed(tx_ids):
            while not is_final(machine, tx_id):
                held(f"transaction {tx_id} becomes final on {machine.name}", time.monotonic() < deadline_s)
                time.sleep(POLL_INTERVAL_S)


def check_history(machines: Sequence[LocalNode]) -> int:
    """Hold the final blocks of all nodes against one another; return the height that all have."""
    points = final_points(machines)
    height = min(point["height"] for point in points.values())
    if height:
        ids = {m.name: m.client.get(f"/v1/blocks/{height}")["block_id"] for m in machines if m.name in points}
        held(f"all nodes have the same block {height}: {ids}", len(set(ids.values())) == 1)
    return int(height)


def check_promises(url: str, promised: dict[str, list[bytes]]) -> tuple[int, int]:
    """Hold the chain of a node against what senders were promised; return its height and the records that count."""
    counted: Counter[bytes] = Counter()
    height = 0
    with export_of(url) as reader:
        height = _count(reader, counted)
    expected = [key for keys in promised.values() for key in keys]
    # What no node promised to have may be on the chain all the same: the answer was lost.
    known = set(expected)
    unpromised = [key for key, times in counted.items() if key not in known and times == 1]
    wrong = differences([*expected, *unpromised], _Found(counted))
    held(f"every acknowledged record is on the chain exactly once: {'; '.join(wrong)}", not wrong)
    return height, counted.total()


class _Found:
    """What ``differences`` asks of a chain."""

    def __init__(self, counted: Counter[bytes]) -> None:
        self.counted = counted


def _count(reader: ExportReader, counted: Counter[bytes]) -> int:
    height = 0
    for block in reader.blocks():
        height = block.height
        for item, raw in zip(decode(block.body, list[BodyItem]), block.transactions, strict=True):
            transaction = None if raw is None else decode(raw, Transaction)
            if transaction is None or transaction.envelope.kind != Kind.RECORDS:
                continue
            for index, record in enumerate(read_records(transaction.items)):
                if not is_void(item.void_bitmap, index):
                    counted[record_key_of(transaction.envelope.member_id, record)] += 1
    return height


def audit(machine: LocalNode, genesis: Path) -> str:
    """Have ``ledger-verify`` go through what a stopped node has on its disk; return what it says in the end."""
    done: subprocess.CompletedProcess[str] = run_program(
        "ledgerd.cli.verify.verify", "chain", machine.place.data, "--genesis", genesis, timeout=AUDIT_S
    )
    said = (done.stdout.strip() or done.stderr.strip()).splitlines() or ["(no output)"]
    held(f"the audit of {machine.name} passes: {said[-1]}", done.returncode == 0)
    return said[-1]

"""True calls, written as live CDRs and as exports, and a router that takes both."""

import csv
import json
from collections import Counter
from contextlib import closing
from datetime import UTC, datetime
from math import ceil
from typing import NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.agent.dead_letters.causes import cause_of
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, letters_file
from ledgerd.agent.spool.frames import detach_slip
from ledgerd.base.runtime.clock import now_ms, parse_time_ms
from ledgerd.carrier.backoffice.imports.rejected_calls import RejectedCallsAction, apply_action, list_rejected
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.cdr.trunks.assigned import IMPORTED
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.worker import to_documents
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.records.partners.call_routes import decode_slip, talk_seconds
from tests.ledgerd.carrier.mediation.router.test_router import Installation

ADDRESSES = {"ash": "192.0.2.10", "birch": "192.0.2.20", "dune": "192.0.2.40", "elm": "192.0.2.50", "alpha": "10.0.0.1"}
NOON_MS = parse_time_ms("2026-12-28T12:00")
"""Fixed like a seed, because the time of a call decides which short hashes collide."""
NOW_MS = NOON_MS + 3 * DAY_MS
_EXPORTS = {}
"""The rows of each file and time zone. Reading even the smallest file costs as much as routing hundreds of calls."""


class Call(NamedTuple):
    call_id: str = "a84b4c76e66710@example.com"
    setup_ms: int = NOON_MS + 300
    ring_ms: int = 6_400
    talk_ms: int = 99_400
    """0 if it was not answered."""
    caller: str = "+33199001234"
    called: str = "+442079460123"
    customer: str = "ash"
    supplier: str = "dune"
    lrn: str = ""

    def cdr(self):
        final_ms = self.setup_ms + self.ring_ms
        times = {"setup_time": self.setup_ms, "start_time": final_ms, "end_time": final_ms + self.talk_ms}
        times |= {} if self.talk_ms else {"final_time": final_ms}
        return {name: f"{time_ms / 1000:.3f}" for name, time_ms in times.items()} | {
            "call_id": self.call_id,
            "from_tag": "a",
            "sip_code": "200" if self.talk_ms else "486",
            "from": f"sip:{self.caller}@example.com",
            "to": f"sip:{self.called}@example.com",
            "src_ip": ADDRESSES.get(self.customer, self.customer),
            "dst_ip": ADDRESSES.get(self.supplier, self.supplier),
            **({"lrn": self.lrn} if self.lrn else {}),
        }

    def opensips_event(self):
        setup_s, final_s = self.setup_ms // 1000, (self.setup_ms + self.ring_ms) // 1000
        times = {"created": setup_s, "time": final_s, "setuptime": final_s - setup_s}
        others = {name: value for name, value in self.cdr().items() if not name.endswith("_time")}
        return others | times | ({"ms_duration": self.talk_ms} if self.talk_ms else {})

    def row(self, *, has_milliseconds=False, has_seconds=True, rounding_ms=0):
        def stamp(time_ms):
            text = f"{datetime.fromtimestamp((time_ms + rounding_ms) / 1000, UTC):%F %T.%f}"
            return text[: 23 if has_milliseconds else 19 if has_seconds else 16]

        return {
            "Call-ID": self.call_id,
            "Setup Time": stamp(self.setup_ms),
            "Answer Time": stamp(self.setup_ms + self.ring_ms) if self.talk_ms else "",
            "Calling Number": self.caller,
            "Called Number": self.called,
            "Billsec": ceil(self.talk_ms / 1000),
            "Orig IP": self.cdr()["src_ip"],
            "Term IP": self.cdr()["dst_ip"],
            **({"LRN": self.lrn} if self.lrn else {}),
        }


def sides_of(calls):
    """Return how many calls of each duration each partner has."""
    sides = ((name, ceil(call.talk_ms / 1000)) for call in calls for name in (call.customer, call.supplier))
    return Counter(side for side in sides if side[0] != "alpha")


class Carrier(Installation):
    """Keeps one record for each record key, as a chain does."""

    def __init__(self, folder):
        assert 0 <= now_ms() - NOW_MS < HOUR_MS, "use the fixture fixed_date"
        super().__init__(folder / "router")
        self.folder, self.records = folder, {}
        self.tables = {name: {"address": address} for name, address in ADDRESSES.items()}

    def apply(self):
        def spool_of(chain):
            async def add(documents, _readings):
                for kind, document, slip in (detach_slip(*stored) for stored in documents):
                    call = self.router.sorter.parse(kind, document)
                    key = chain, call.call_id, call.from_tag, call.invite_cseq, decode_slip(slip).generation
                    self.records.setdefault(key, (chain, talk_seconds(call)))

            return add

        table = RoutingTable("alpha", dict(self.tables), dict(self.destinations), self.keeps_other_calls)
        self.router.set_routes(table, {name: spool_of(name) for name in self.destinations})

    async def __aenter__(self):
        await super().__aenter__()
        self.connect(*ADDRESSES.keys() - {"alpha"})
        return self

    def read_export(self, calls, *, without=(), zone="UTC", **precision):
        rows = [call.row(**precision) for call in calls]
        with (path := self.folder / "calls.csv").open("w") as file:
            writer = csv.DictWriter(file, [name for name in rows[0] if name not in without], extrasaction="ignore")
            writer.writeheader()
            writer.writerows(rows)
        if (name := (path.read_bytes(), zone)) not in _EXPORTS:
            with ExportFile(path, Choices(timezone=zone)) as export:
                _EXPORTS[name] = to_documents(list(export.rows(IMPORTED)))
        return list(_EXPORTS[name])

    async def store_rows(self, rows):
        assert not any(await self.router.intake.keep(export_adapter(), rows))

    async def load(self, *calls, **layout):
        await self.store_rows(self.read_export(calls, **layout))
        await self.settle()

    async def send(self, *calls, platform="kamailio"):
        cdrs = (call.opensips_event() if platform == "opensips" else call.cdr() for call in calls)
        await self.post(*map(json.dumps, cdrs), platform=platform)
        await self.settle()

    async def decide(self, action):
        """Answer all questions about possible duplicates alike."""
        spool = self.router.directory
        for group in list_rejected([spool]) if letters_file(spool).exists() else ():
            apply_action(self.router, [spool], RejectedCallsAction(action, group.cause, group.last_ms))
        with closing(DeadLetterQueue(spool)) as letters:
            retries = letters.retries()
            letters.mark_retried(retries, now_ms())
        for kind in {retry.kind for retry in retries}:
            found = [FoundDocument(retry.document) for retry in retries if retry.kind == kind]
            assert not any(await self.router.intake.keep(self.router.adapters.by_kind[kind], found))
        await self.settle()

    def paired_days(self):
        days = range(NOON_MS // DAY_MS - 1, NOW_MS // DAY_MS)
        return list(self.router.store.earlier.delivered.pairs.find(days))

    def sides(self):
        return Counter(self.records.values())

    def errors(self, calls, *, is_answered=False):
        """Return the sides that are recorded too often, and those that are missing."""
        differences = self.sides() - sides_of(calls), sides_of(calls) - self.sides()
        return [{side: count for side, count in own.items() if side[1] or not is_answered} for own in differences]

    def doubts(self):
        with closing(DeadLetterQueue(self.router.directory)) as letters:
            return [cause_of(letter.reason).rpartition(" recorded with ")[2] for letter in letters]

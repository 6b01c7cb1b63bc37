"""Whatever a worker knew when it prepared a call, the chains get the records that they would get without it."""

import json
import random
from itertools import zip_longest

import msgspec
import pytest

from ledger.cdr import read_records
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import BuilderCopy, BuilderSettings, genesis_rules
from ledgerd.agent.building.settings_copies import deserialize_settings, serialize_settings
from ledgerd.agent.spool.frames import Frame, detach_slip
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.mediation.routed_calls.table import ALWAYS, Destination, RoutingTable
from ledgerd.carrier.mediation.workers.plan_runner import PlanRunner
from ledgerd.cdr.platforms.base import DocumentKind, FoundDocument
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.sensitive_calls import parse_sensitive
from tests.ledgerd.agent.agent_kit import GENESIS
from tests.ledgerd.carrier.mediation.router.test_router import ADDRESSES, PARTNERS, Installation, cdr

KAMAILIO = int(DocumentKind.KAMAILIO)
HELPLINE = "+448001111"
# The last is valid both in Britain and in Egypt, so its trunk's earlier numbers decide.
NUMBERS = ["+33142685300", "33142685300", "4930901820", "14155552671", "0033142685300", HELPLINE, "2034567890"]


class Carrier(Installation):
    """Builds the records of what the router delivers."""

    def __init__(self, folder):
        super().__init__(folder, sensitive=parse_sensitive({"numbers": [HELPLINE]}, "GB"))
        self.records, self.from_workers, self.secret = [], 0, bytes(32)
        self.own_chain, self.ready = "own", PARTNERS
        self.tables = {name: {"address": ADDRESSES[name]} for name in (*PARTNERS, "alpha")}

    def apply(self):
        destinations = dict.fromkeys(self.ready, Destination("own", ALWAYS))
        table = RoutingTable("alpha", dict(self.tables), destinations, own_chain=self.own_chain)
        profile = CarrierProfile(self.secret, region="GB", linking=table.references)
        settings = BuilderSettings(self.router.adapters.by_kind, profile, "alpha", JoinTimeouts())
        copy = BuilderCopy(self.secret[:8], settings, genesis_rules(GENESIS))
        self.builder, self.router.plans.builders = copy.make_builder(), lambda: {"own": copy}
        self.router.set_routes(table, {"own": self.build})

    async def build(self, documents, readings):
        for stored, reading in zip(documents, readings, strict=True):
            kind, document, slip = detach_slip(*stored)
            frame = Frame(0, 0, kind, document, slip=slip).with_reading(reading)
            (built,) = self.builder.build_all([frame], now_ms())
            assert isinstance(built, BuiltRecord), built
            self.from_workers += self.builder.is_mostly_prepared
            # The salts of the private fields are random.
            record = msgspec.structs.replace(*read_records([built.data]), party_commitment=b"")
            self.records.append((document, slip, record, built.entry.record_key, built.entry.fields.values[1]))

    def new_worker(self):
        plan = deserialize_settings(serialize_settings(self.router.plans.current(self.router.table)))
        runner, formats = PlanRunner(plan), self.router.numbers.evidence.usual_formats()
        return lambda documents, time_ms: runner.run(KAMAILIO, list(map(FoundDocument, documents)), formats, time_ms)

    async def receive(self, documents, results=()):
        found = [
            FoundDocument(each, prepared=result) for each, result in zip_longest(documents, results, fillvalue=b"")
        ]
        await self.router.intake.keep(self.router.adapters.by_kind[KAMAILIO], found)
        await self.settle()


def make_documents(rng, count):
    return [
        json.dumps(
            cdr(
                f"call-{rng.random()}",
                *rng.sample(list(ADDRESSES), 2),
                end_ms=now_ms() - 600_000,
                to=f"sip:{rng.choice(NUMBERS)}@example.net",
            )
        ).encode()
        for _ in range(count)
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_outdated_and_damaged_results_change_nothing(tmp_path, seed):
    rng, sent = random.Random(seed), []
    events = ["trunks", "secret", "damage", "chain", "", "refresh", "refresh", "refresh"]
    async with Carrier(tmp_path / "alone") as alone, Carrier(tmp_path / "helped") as helped:
        prepare = helped.new_worker()
        for event in ["", "", "", *rng.sample(events, len(events))]:
            for carrier in (alone, helped):
                if event == "trunks":
                    carrier.tables["beta"], carrier.tables["gamma"] = carrier.tables["gamma"], carrier.tables["beta"]
                elif event == "secret":
                    carrier.secret = b"\1" * 32
                elif event == "chain":
                    carrier.own_chain = ""
                carrier.apply()
            prepare = helped.new_worker() if event == "refresh" else prepare
            sent += (documents := make_documents(rng, 40) + rng.sample(sent, min(len(sent), 5)))
            results = prepare(documents, now_ms())
            await alone.receive(documents)
            await helped.receive(documents, [each[:-9] for each in results] if event == "damage" else results)
            assert helped.records == alone.records
        assert helped.counts() == alone.counts()
        assert helped.router.numbers.evidence.counts == alone.router.numbers.evidence.counts
        assert 0 < helped.from_workers < len(helped.records)
        assert not any(HELPLINE.encode() in document + slip for document, slip, *_ in helped.records)


@pytest.mark.parametrize(("off_ms", "is_used"), [(0, True), (-120_000, False), (120_000, False)])
async def test_a_record_that_was_checked_at_another_time_is_built_again(tmp_path, off_ms, is_used):
    async with Carrier(tmp_path) as alpha:
        documents = [json.dumps(cdr("one", "beta", "gamma", end_ms=now_ms() - 600_000)).encode()]
        await alpha.receive(documents, alpha.new_worker()(documents, now_ms() + off_ms))
        assert (len(alpha.records), alpha.from_workers) == (2, 2 * is_used)


async def test_an_emergency_call_is_left_to_the_agent_which_builds_it_first(tmp_path):
    async with Carrier(tmp_path) as alpha:
        calls = [
            cdr(to, "beta", "gamma", end_ms=now_ms() - 600_000, to=f"sip:{to}@example.net")
            for to in ("999", NUMBERS[0])
        ]
        for call, from_workers in zip(calls, (0, 2), strict=True):
            documents = [json.dumps(call).encode()]
            await alpha.receive(documents, alpha.new_worker()(documents, now_ms()))
            assert alpha.from_workers == from_workers
        assert len(alpha.records) == 4


async def test_a_slip_is_not_used_for_another_delivery_than_the_worker_expected(tmp_path):
    """The supplier's record is the call's first while the customer's account is not ready."""
    documents = [json.dumps(cdr("one", "beta", "gamma", end_ms=now_ms() - 600_000)).encode()]
    async with Carrier(tmp_path / "alone") as alone, Carrier(tmp_path / "helped") as helped:
        results = helped.new_worker()(documents, now_ms())
        for carrier, prepared in ((alone, ()), (helped, results)):
            carrier.ready = ["gamma"]
            carrier.apply()
            await carrier.receive(documents, prepared)
        assert (helped.router.examined_by_workers, len(helped.records)) == (1, 1)
        assert helped.records == alone.records


def test_every_platform_and_preset_can_be_copied_to_a_worker():
    adapters = Adapters({"mapped": {f"my-{name}": {"preset": name, "timezone": "UTC"} for name in preset_names()}})
    for adapter in adapters.by_name.values():
        copy = deserialize_settings(serialize_settings(adapter))
        assert (copy.name, copy.kind, copy.table is None) == (adapter.name, adapter.kind, adapter.table is None)

"""The router sends every call to the chains of its partners exactly once, whenever trunks and chains appear."""

import asyncio
import io
import json
import random
from collections import Counter, defaultdict
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledger.errors import StoreError, StoreFull
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.spool.frames import detach_slip
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.mediation.routed_calls.held_calls import STATES
from ledgerd.carrier.mediation.routed_calls.table import ALWAYS, Destination, RoutingTable
from ledgerd.carrier.mediation.router.router import Router, RouterSettings
from ledgerd.carrier.mediation.trunks import seen_trunks
from ledgerd.carrier.upgrades.from_1_4.router_tables import convert_tables
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.trunks.assigned import Trunk, table_of
from ledgerd.cli import ledgerctl
from ledgerd.records.sensitive_calls import parse_sensitive
from tests.kits.service_kit import kamailio_cdr
from tests.kits.waiting import until

ADDRESSES = {"beta": "192.0.2.1", "gamma": "192.0.2.2", "delta": "192.0.2.3", "alpha": "10.0.0.1", "": "198.51.100.9"}
FIXTURES = Path(__file__).parents[3] / "fixtures"
PARTNERS = ("beta", "gamma", "delta")


def cdr(name, source, target, **fields):
    return kamailio_cdr(name, ADDRESSES[source], ADDRESSES[target], **fields)


def call_id_of(document):
    return json.loads(document).get("call_id") if document.startswith(b"{") else "report"


class Installation:
    """Alpha's router, with lists for the chains' spools."""

    def __init__(self, folder, **settings):
        self.ahead_ms = 0
        self.settings = RouterSettings(
            folder, bytes(range(32)), now_ms=lambda: now_ms() + self.ahead_ms, convert_tables=convert_tables, **settings
        )
        self.tables, self.destinations, self.keeps_other_calls = {}, {}, False
        self.spools, self.failing = defaultdict(list), set()

    async def __aenter__(self):
        self.router = Router(self.settings, RoutingTable("alpha", {}))
        self.apply()
        return self

    async def __aexit__(self, *_):
        await self.router.stop()

    def apply(self):
        def spool_of(chain):
            async def add(documents, _readings):
                if chain in self.failing:
                    raise StoreFull("the disk is full")
                self.spools[chain] += [detach_slip(*stored)[1] for stored in documents]

            return add

        table = RoutingTable("alpha", dict(self.tables), dict(self.destinations), self.keeps_other_calls)
        self.router.set_routes(table, {each.chain: spool_of(each.chain) for each in self.destinations.values()})

    def assign(self, *names):
        self.tables |= {name: {"address": ADDRESSES[name]} for name in names}
        self.apply()

    def connect(self, *names, chain="", has_agreement=True):
        self.destinations |= {name: Destination(chain or name, ALWAYS if has_agreement else ()) for name in names}
        self.apply()

    async def post(self, *cdrs, platform="kamailio"):
        found = [FoundDocument((each if isinstance(each, str) else json.dumps(each)).encode()) for each in cdrs]
        assert not any(await self.router.intake.keep(self.router.adapters.by_name[platform], found))

    async def settle(self):
        while await self.router.step():
            pass
        return {chain: [call_id_of(each) for each in spool] for chain, spool in self.spools.items()}

    def counts(self):
        return {state: count for state, count in self.router.store.held.counts().items() if count}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_every_call_reaches_exactly_its_partners_in_any_order_of_events(tmp_path, seed):
    rng, calls = random.Random(seed), {}
    events = [(kind, name) for kind in ("assign", "connect") for name in PARTNERS] + [("assign", "alpha")]
    events += [("post", "")] * 6 + [("restart", "")] * 2 + [(kind, rng.choice(PARTNERS)) for kind in ("fail", "stop")]
    rng.shuffle(events)
    async with Installation(tmp_path) as alpha:
        for kind, name in events:
            if kind == "post":
                new = {f"call-{len(calls) + n}": rng.choices(list(ADDRESSES), k=2) for n in range(30)}
                calls |= new
                await alpha.post(*(cdr(call, *ends) for call, ends in new.items()))
            elif kind == "restart":
                await alpha.__aexit__()
                await alpha.__aenter__()
            elif kind == "fail":
                alpha.failing.add(name)
            elif kind == "stop":
                alpha.destinations.pop(name, None)
                alpha.apply()
            else:
                getattr(alpha, kind)(name)
            for _ in range(rng.randrange(3)):
                await alpha.router.step()
            assert sum(alpha.counts().get(state, 0) for state in STATES) + alpha.router.backlog == len(calls)
        alpha.failing.clear()
        alpha.connect(*PARTNERS)
        received = await alpha.settle()
        for partner in PARTNERS:
            assert sorted(received[partner]) == sorted(call for call, ends in calls.items() if partner in ends)
        expected = Counter(
            "delivered" if set(ends) & set(PARTNERS) else "unassigned" if "" in ends else "other"
            for ends in calls.values()
        )
        assert alpha.counts() == expected
        assert len(list(alpha.router.store.held)) == sum("" in ends for ends in calls.values())


async def test_a_crash_before_the_commit_repeats_the_step_and_counts_once(tmp_path, monkeypatch):
    async with Installation(tmp_path) as alpha:
        alpha.assign("beta")
        alpha.connect("beta")
        await alpha.post(cdr("one", "", "beta"), cdr("two", "", "gamma"))

        def fail(*_):
            raise StoreError("power cut")

        monkeypatch.setattr(alpha.router.store.held, "save", fail)
        with pytest.raises(StoreError):
            await alpha.router.step()
    async with alpha:
        # The chain's agent recognises the second copy.
        assert await alpha.settle() == {"beta": ["one", "one"]}
        assert alpha.counts() == {"delivered": 1, "unassigned": 1}


async def test_calls_wait_for_an_agreement_until_a_day_before_the_chain_would_refuse_them(tmp_path):
    async with Installation(tmp_path) as alpha:
        alpha.assign("beta")
        alpha.connect("beta", has_agreement=False)
        await alpha.post(cdr("new", "", "beta"), cdr("old", "", "beta", end_ms=now_ms() - 33 * DAY_MS))
        assert await alpha.settle() == {}
        assert alpha.router.store.held.waiting()["beta"].calls == 2
        alpha.ahead_ms = DAY_MS
        alpha.apply()
        assert await alpha.settle() == {"beta": ["old"]}
        alpha.connect("beta")
        assert await alpha.settle() == {"beta": ["old", "new"]}


async def test_unassigned_calls_expire_but_waiting_ones_do_not(tmp_path):
    async with Installation(tmp_path) as alpha:
        alpha.assign("beta")
        unassigned = cdr("unassigned", "", "gamma")
        attempt = cdr("attempt", "", "gamma", sip_code="486", duration="0")
        await alpha.post(cdr("waiting", "", "beta"), unassigned, unassigned, attempt)
        await alpha.settle()
        alpha.ahead_ms = 34 * DAY_MS
        await alpha.router.delete_expired()
        assert alpha.counts() == {"waiting": 1, "unassigned": 2, "repeated": 1}
        for days in (36, 365):
            alpha.ahead_ms = days * DAY_MS
            await alpha.router.delete_expired()
            assert alpha.counts() == {"waiting": 1, "unassigned": 1, "expired": 1, "repeated": 1}
            assert alpha.router.seen_trunks()
        alpha.ahead_ms = 367 * DAY_MS
        await alpha.router.delete_expired()
        assert alpha.counts() == {"waiting": 1, "expired": 2, "repeated": 1}
        assert alpha.router.seen_trunks() == []


async def test_held_calls_expire_only_by_the_final_block_too(tmp_path):
    final_ms = 0
    async with Installation(tmp_path, final_time_ms=lambda: final_ms) as alpha:
        await alpha.post(cdr("unassigned", "", "gamma"))
        await alpha.settle()
        alpha.ahead_ms = 700 * DAY_MS
        for final_ms, state in ((0, "unassigned"), (now_ms(), "unassigned"), (now_ms() + 367 * DAY_MS, "expired")):
            await alpha.router.delete_expired()
            assert alpha.counts() == {state: 1}, final_ms


async def test_waiting_call_from_a_clock_that_was_ahead_is_routed_after_the_correction(tmp_path):
    final_ms = 0
    times = JoinTimeouts(wait_ms={"kamailio": 60_000})
    async with Installation(tmp_path, times=times, final_time_ms=lambda: final_ms) as alpha:
        await alpha.post(cdr("unassigned", "", "gamma"))
        await alpha.router.step()
        right_ms = now_ms() - HOUR_MS
        # A final block that is later than the clock, or much earlier, confirms nothing.
        for final_ms, counts in ((now_ms(), {}), (0, {}), (right_ms, {"unassigned": 1})):
            alpha.ahead_ms = -HOUR_MS
            await alpha.router.redate_future_calls()
            alpha.ahead_ms += 61_000
            await alpha.router.step()
            assert alpha.counts() == counts, final_ms


async def test_other_calls_go_to_the_own_chain_and_later_to_a_partner(tmp_path):
    async with Installation(tmp_path) as alpha:
        alpha.keeps_other_calls = True
        alpha.assign("beta")
        await alpha.post(cdr("one", "", "beta"), cdr("two", "", "gamma"))
        assert await alpha.settle() == {}
        alpha.connect("alpha", "beta", "gamma")
        assert await alpha.settle() == {"beta": ["one"], "alpha": ["two"]}
        alpha.assign("gamma")
        assert await alpha.settle() == {"beta": ["one"], "alpha": ["two"], "gamma": ["two"]}


async def test_a_shared_chain_gets_a_transit_call_again_only_for_its_onward_record(tmp_path):
    async with Installation(tmp_path) as alpha:
        alpha.assign("beta")
        alpha.connect("beta", "gamma", chain="club")
        await alpha.post(cdr("onward", "beta", "gamma"), cdr("first", "gamma", "beta"))
        assert await alpha.settle() == {"club": ["onward", "first"]}
        alpha.assign("gamma")
        await alpha.post(cdr("both", "beta", "gamma"))
        assert Counter((await alpha.settle())["club"]) == {"onward": 2, "first": 1, "both": 1}


async def test_a_report_follows_its_call_to_a_partner_that_a_field_identifies(tmp_path):
    report = "VQSessionReport: CallTerm\r\nCallID: one\r\nLocalMetrics:\r\nQualityEst:RCQ=89 MOSCQ=4.1\r\n"
    async with Installation(tmp_path, times=JoinTimeouts(wait_ms={"kamailio": 60_000})) as alpha:
        await alpha.post(report, platform="vq-report")
        await alpha.post(cdr("one", "", "", egress_trunk="beta-1"))
        await alpha.settle()
        assert alpha.counts() == {}
        alpha.ahead_ms = 61_000
        await alpha.settle()
        assert alpha.counts() == {"unassigned": 1}
        alpha.tables["beta"] = {"egress_trunk": "beta-*"}
        alpha.connect("beta")
        assert await alpha.settle() == {"beta": ["one", "report"]}
        assert alpha.router.backlog == 0


async def test_trunks_are_suggested_by_their_calls_and_stored_encrypted(tmp_path, monkeypatch):
    async with Installation(tmp_path) as alpha:
        fields = {"channel": "PJSIP/be[t]a-0000002a", "egress_trunk": "gamma-1", "sip_h_X-Trunk": "forged"}
        await alpha.post(cdr("one", "beta", "", **fields), cdr("two", "beta", "gamma"))
        await alpha.settle()
        seen = {(each.field, each.value, each.direction): each.calls for each in alpha.router.seen_trunks()}
        assert seen == {
            ("address", "192.0.2.1", "incoming"): 2,
            ("address", "192.0.2.2", "outgoing"): 1,
            ("address", "198.51.100.9", "outgoing"): 1,
            ("channel", "PJSIP/be[[]t]a-*", "incoming"): 1,
            ("egress_trunk", "gamma-1", "outgoing"): 1,
        }
        alpha.tables["beta"] = {"incoming": {"channel": "PJSIP/be[[]t]a-*"}}
        alpha.connect("beta")
        assert await alpha.settle() == {"beta": ["one"]}
        assert [each.field for each in alpha.router.seen_trunks() if each.partner] == ["channel"]
        monkeypatch.setattr(seen_trunks, "TRUNKS_MAX", 1)
        await alpha.router.delete_expired()
        assert [each.value for each in alpha.router.seen_trunks()] == ["192.0.2.1"]
    stored = b"".join(file.read_bytes() for file in tmp_path.rglob("*") if file.is_file())
    assert not any(text in stored for text in (b"192.0.2.1", b"gamma-1", b"442071838750"))


async def test_a_sensitive_call_is_routed_without_its_parties_or_a_customer_address(tmp_path):
    async with Installation(tmp_path, sensitive=parse_sensitive({"numbers": ["+33142685300"]}, "GB")) as alpha:
        alpha.assign("alpha", "beta", "gamma")
        alpha.connect("beta", "gamma")
        await alpha.post(cdr("transit", "beta", "gamma"), cdr("own", "alpha", "gamma"), cdr("none", "", "delta"))
        await alpha.settle()
        assert {chain: len(spool) for chain, spool in alpha.spools.items()} == {"beta": 1, "gamma": 2}
        assert not any(text in b"".join(alpha.spools["gamma"]) for text in (b"33142685300", b"10.0.0.1"))
        assert alpha.counts() == {"delivered": 2, "other": 1}


async def test_a_call_that_matches_two_partners_without_directions_is_counted(tmp_path):
    async with Installation(tmp_path) as alpha:
        alpha.tables = {"beta": {"trunk_a": "b"}, "gamma": {"trunk_b": "g"}}
        alpha.connect("beta", "gamma")
        await alpha.post(cdr("one", "", "", trunk_a="b", trunk_b="g"))
        assert await alpha.settle() == {"beta": ["one"]}
        assert alpha.counts() == {"delivered": 1, "ambiguous": 1}
        alpha.tables = {"beta": {"incoming": {"trunk_a": "b"}}, "gamma": {"outgoing": {"trunk_b": "g"}}}
        alpha.apply()
        assert await alpha.settle() == {"beta": ["one"], "gamma": ["one"]}


async def test_a_damaged_held_call_becomes_a_dead_letter_and_stops_no_other(tmp_path):
    async with Installation(tmp_path) as alpha:
        await alpha.post(cdr("damaged", "", "beta"), cdr("intact", "", "beta"))
        await alpha.settle()
        with alpha.router.vault.transaction() as db:
            db.execute("UPDATE held_call SET body = zeroblob(80) WHERE number = 1")
        alpha.assign("beta")
        alpha.connect("beta")
        assert await alpha.settle() == {"beta": ["intact"]}
        assert (alpha.counts(), alpha.router.dead_letter_count) == ({"delivered": 1, "unreadable": 1}, 1)


@pytest.mark.parametrize(
    ("platform", "file", "field"),
    [
        ("asterisk", "asterisk/Master.csv", "dstchannel"),
        ("asterisk-json", "asterisk/cdr.jsonl", "dstchannel"),
        ("cucm-cdr", "cucm/cdr_StandAloneCluster_01_202611211506_17", "destDeviceName"),
        ("freeswitch", "freeswitch/a-leg.cdr.json", "address"),
        ("freeswitch-xml", "freeswitch/b-leg.cdr.xml", "address"),
        ("hep", "hep/cdrs.jsonl", "address"),
        ("opensips", "opensips/cdrs.jsonl", "address"),
        ("kamailio", "kamailio-5.6.3-acc_json-cdr.jsonl", "address"),
    ],
)
async def test_a_suggested_trunk_gets_as_many_calls_as_were_seen_on_it(tmp_path, platform, file, field):
    async with Installation(tmp_path) as alpha:
        adapter = alpha.router.adapters.by_name[platform]
        for chunk in read_documents(adapter, io.BytesIO((FIXTURES / file).read_bytes()).read):
            await alpha.router.intake.keep(adapter, chunk.found)
        alpha.ahead_ms = 3_600_000
        await alpha.settle()
        seen = next(each for each in alpha.router.seen_trunks() if each.field == field)
        alpha.tables["beta"] = table_of([Trunk(seen.field, seen.value, seen.direction)])
        alpha.connect("beta")
        await alpha.settle()
        # An address is listed once for each direction.
        same = [each.calls for each in alpha.router.seen_trunks() if each.partner == "beta"]
        assert 0 < seen.calls <= alpha.counts()["delivered"] <= sum(same)


async def test_shredding_deletes_the_held_calls_of_a_person_but_none_that_wait_for_a_partner(tmp_path):
    async with Installation(tmp_path / "agent") as alpha:
        alpha.assign("beta")
        another = {"from": "sip:+442079460000@example.net"}
        await alpha.post(cdr("waits", "", "beta"), cdr("held", "", "gamma"), cdr("another", "", "gamma", **another))
        await alpha.settle()
    (tmp_path / "secret").write_text(alpha.settings.secret.hex())
    vault = ["--vault", str(tmp_path / "agent" / "vault"), "--member-secret", str(tmp_path / "secret")]
    result = CliRunner().invoke(
        ledgerctl.app, ["vault", "shred", *vault, "--subject", "+442071838750", "--reason", "asked"]
    )
    assert "1 held call deleted\n1 call waiting for a partner" in result.stdout, result.output
    async with alpha:
        alpha.assign("gamma")
        alpha.connect("beta", "gamma")
        assert await alpha.settle() == {"beta": ["waits"], "gamma": ["another"]}
        assert alpha.counts() == {"delivered": 2, "erased": 1}


async def test_agents_collect_until_the_router_has_passed_on_its_backlog(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.COLLECT_S", 0)
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.COLLECT_MAX_S", 600)
    for name in ("READ_DOCUMENTS", "READ_DOCUMENTS_MAX"):
        monkeypatch.setattr(f"ledgerd.carrier.mediation.router.router.{name}", 10)
    async with Installation(tmp_path) as alpha:
        alpha.assign("beta", "gamma")
        alpha.connect("beta", "gamma")
        await alpha.post(*(cdr(f"call-{n}", "", "beta" if n % 5 else "gamma") for n in range(100)))
        collected = asyncio.create_task(alpha.router.wait_until_routed())
        alpha.router.start()
        await collected
        assert len(alpha.spools["gamma"]) == 20


async def test_steady_calls_wait_for_their_group_unless_one_is_an_emergency_call(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.base.runtime.commit_pace.INTERVAL_S", 3_600)
    monkeypatch.setattr("ledgerd.base.runtime.commit_pace.UNDELAYED_COMMITS", 1)

    async def until_delivered(count):
        await until(lambda: len(alpha.spools["beta"]) >= count)

    async with Installation(tmp_path) as alpha:
        alpha.assign("beta")
        alpha.connect("beta")
        await alpha.post(cdr("first", "", "beta"))
        alpha.router.start()
        await until_delivered(1)
        await asyncio.sleep(0.2)
        await alpha.post(cdr("grouped", "", "beta"))
        await asyncio.sleep(0.2)
        assert len(alpha.spools["beta"]) == 1
        await alpha.post(cdr("urgent", "", "beta") | {"to": "urn:service:sos"})
        await until_delivered(3)


async def test_unreadable_rates_stop_no_call(tmp_path):
    def fail(_calls):
        raise StoreFull("the disk is full")

    async with Installation(tmp_path, price_calls=fail) as alpha:
        alpha.assign("beta")
        alpha.connect("beta")
        await alpha.post(cdr("call", "", "beta"))
        assert await alpha.settle() == {"beta": ["call"]}
        (side,) = alpha.router.store.held.count_by_day((0, 10**6), 0).open_sides
        assert (side.problem, side.currency) == ("no_customer", "")


async def test_a_router_that_cannot_create_its_tables_releases_its_spool(tmp_path, monkeypatch):
    def fail(_vault):
        raise StoreFull("the disk is full")

    settings, table = RouterSettings(tmp_path, bytes(range(32))), RoutingTable("alpha", {})
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.mediation.router.router_store.ManifestLog", fail)
        with pytest.raises(StoreFull):
            Router(settings, table)
    router = Router(settings, table)
    assert router.backlog == 0
    await router.stop()


async def test_router_waits_for_reports_once_one_has_matched_but_not_for_an_emergency_call(tmp_path):
    def report(name):
        return f"VQSessionReport: CallTerm\r\nCallID: {name}\r\nLocalMetrics:\r\nQualityEst:MOSLQ=4.3 MOSCQ=4.2\r\n"

    async with Installation(tmp_path, sensitive=parse_sensitive({}, "GB", None)) as alpha:
        alpha.assign("alpha", "beta")
        alpha.connect("beta")
        await alpha.post(cdr("first", "alpha", "beta"))
        assert await alpha.settle() == {"beta": ["first"]}
        await alpha.post(report("first"), platform="vq-report")
        await alpha.settle()
        await alpha.post(cdr("second", "alpha", "beta"), cdr("urgent", "alpha", "beta", to="sip:999@example.com"))
        assert await alpha.settle() == {"beta": ["first", "urgent"]}
        await alpha.post(report("second"), platform="vq-report")
        await alpha.settle()
        alpha.ahead_ms += 31_000
        assert await alpha.settle() == {"beta": ["first", "urgent", "second", "report"]}


async def test_rejected_call_counts_only_from_a_known_trunk(tmp_path):
    rejected = {"sip_code": "404", "only_from_trunk": "1", "dst_ip": "", "talk_s": 0}
    async with Installation(tmp_path) as alpha:
        alpha.assign("beta")
        alpha.connect("beta")
        await alpha.post(cdr("partner", "beta", "", **rejected), cdr("scanner", "", "", **rejected))
        assert await alpha.settle() == {"beta": ["partner"]}
        assert (alpha.counts(), alpha.router.backlog) == ({"delivered": 1}, 0)

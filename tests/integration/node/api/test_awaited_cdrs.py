"""A CDR whose sender waits is built by the agent's builder: with links, by the rules in force, and recognised later."""

import json
import time

import pytest
from harness.earlier_releases import RELEASES
from msgspec.structs import replace

from ledger.partner_references import ReferenceSecret, read_references
from ledger.util.time_units import DAY_MS
from ledgerd.node.core.decisions import due_enactments
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from ledgerd.records.sensitive_calls import parse_sensitive
from tests.integration.api_node import KEY, NOW_MS, SECRET, ApiNode, make_genesis
from tests.integration.node import recording_kit
from tests.integration.node.api.api_kit import OWNER, serving
from tests.integration.node.api.governance.test_decisions_api import Member
from tests.integration.node.recording_kit import ASYNC, KAMAILIO, RecordingNode, calls_of
from tests.kits.unpacking import install_release
from tests.kits.waiting import wait_until
from tests.ledgerd.cdr.channels.kit import rows_by_hang_up

END_S = NOW_MS // 1000 - 10
DAY = NOW_MS // DAY_MS
LINKS = [ReferenceSecret(name, 1, DAY - 1, None, name.encode().ljust(32)) for name in ("beta", "gamma")]
BETA = {"src_ip": "192.0.2.2"}
GAMMA = {"dst_ip": "192.0.2.3"}
HELPLINE = "+448001111"


def cdr(number, **fields):
    return recording_kit.cdr(number, start_time=str(END_S - 60), end_time=str(END_S)) | fields


@pytest.fixture
async def api(tmp_path):
    partners = parse_partners({"beta": {"address": ["192.0.2.2"]}, "gamma": {"address": ["192.0.2.3"]}})
    linking = PartnerReferences(partners, tuple(LINKS))
    sensitive = parse_sensitive({"numbers": [HELPLINE]}, "GB", linking)
    profile = CarrierProfile(SECRET, linking=linking, sensitive=sensitive, region="GB")
    async with serving(tmp_path, ApiNode(version=2), profile=profile, has_partners=True) as api:
        yield api


async def partners_in(api, tx_id):
    """Return, for each record of a transaction, the partners that recognise its link."""
    partners = []
    for index in range(len((await api.get(f"/v1/transactions/{tx_id}"))[1]["records"])):
        _, shown = await api.get(f"/v1/records/{tx_id}/{index}")
        record = [(bytes.fromhex(shown["record_key"]), shown["record"]["setup_ms"])]
        link = bytes.fromhex(shown["record"].get("link", ""))
        partners.append(
            [key.member_id for key in LINKS if link and read_references(key.key_of(DAY), record, [link])[0]]
        )
    return partners


@pytest.mark.parametrize(
    ("fields", "partners"),
    [
        ({}, [[]]),
        (BETA, [["beta"]]),
        (BETA | GAMMA, [["beta"], ["gamma"]]),
        (GAMMA | {"to": f"sip:{HELPLINE}@host.test"}, [["gamma"]]),
        (GAMMA | {"sip_code": "503", "attempt": "1"}, [["gamma"]]),
    ],
)
async def test_call_gets_201_and_one_linked_record_for_each_partner(api, fields, partners):
    status, answer = await api.post(KAMAILIO, cdr(1, **fields))
    assert status == 201, answer
    assert await partners_in(api, answer["tx_id"]) == partners
    status, again = await api.post(KAMAILIO, cdr(1, **fields))
    assert (status, again["url"]) == (200, answer["url"])
    assert api.node.agent.build_counters.built == len(partners)


async def test_settlement_service_can_ask_the_nodes_agent_about_a_call(api):
    key = (await api.post(KAMAILIO, cdr(1, **GAMMA)))[1]["record_key"]
    query = {"member_id": "gamma", "calls": [[key, NOW_MS]], "digits": 4, "from_ms": 0, "until_ms": 0}
    assert (await api.post("/v1/records/called", query))[0] == 403
    assert (await api.post("/v1/records/called", query, **OWNER))[1]["calls"][0]["prefix"] == "4930"
    _, parties = await api.post("/v1/records/parties", {"record_key": key}, **OWNER)
    assert parties["callee"] == "+4930901820"
    query = {"member_id": "gamma", "record_keys": [key, "0" * 32]}
    assert await api.post("/v1/records/numbers", query, **OWNER) == (200, [parties, None])
    assert await api.post("/v1/records/parties", {"record_key": "0" * 32}, **OWNER) == (200, None)


async def test_conflicting_transit_call_gets_no_second_record(api):
    assert (await api.post(KAMAILIO, cdr(1, **BETA)))[0] == 201
    assert (await api.post(KAMAILIO, cdr(1, **BETA, **GAMMA)))[0] == 409
    assert api.node.agent.build_counters.built == 1


@pytest.mark.parametrize(
    "fields", [{"to": f"sip:{HELPLINE}@host.test"}, {"to": "", "too": f"sip:{HELPLINE}@host.test"}]
)
async def test_sensitive_number_is_not_stored(api, fields):
    _, answer = await api.post(KAMAILIO, cdr(1, **fields))
    _, shown = await api.get(answer["url"], **OWNER)
    assert shown["private"]["call_id"]["value"] == cdr(1)["call_id"]
    assert HELPLINE[3:] not in json.dumps([field["value"] for field in shown["private"].values()])


async def test_sender_gets_every_warning_and_the_error_of_each_cdr(api):
    documents = [
        cdr(1, cseq="many", packets_a="few"),
        cdr(2, end_time=str(END_S + 100)),
        cdr(3, start_time=str(END_S - 40 * 86_400), end_time=str(END_S - 39 * 86_400)),
        "text",
    ]
    _, answer = await api.post(KAMAILIO, documents)
    stored, early, late, invalid = answer["results"]
    assert sorted(warning.split()[0] for warning in stored["warnings"]) == ["cseq", "packets_a"]
    assert early["problem"]["type"].endswith("too-early")
    assert "too old" in late["problem"]["detail"]
    assert "JSON object" in invalid["problem"]["detail"]


async def test_failed_attempt_after_its_answered_call_is_a_conflict(api):
    assert (await api.post(KAMAILIO, cdr(1)))[0] == 201
    assert (await api.post(KAMAILIO, cdr(1, sip_code="407", end_time=str(END_S - 60))))[0] == 409


async def test_rule_applies_to_the_first_cdr_after_it_takes_effect(tmp_path):
    genesis = make_genesis(2)
    genesis = replace(genesis, members=genesis.members[:1], parameters=replace(genesis.parameters, epoch_slots=20))
    async with serving(tmp_path, ApiNode(genesis=genesis)) as api:
        assert (await api.post(KAMAILIO, cdr(1)))[0] == 201
        proposal = ["rule", "propose", "long", "duration > 30s", "--refuse", "--after-days", "0"]
        status, said = await Member(api, tmp_path).run(*proposal, is_signing=True)
        assert status == 0, said
        node = api.node
        for _ in range(45):
            await node.tick()
            # The node looks for due decisions in real time, which does not pass here.
            if due := due_enactments(node.engine, node.decisions, [KEY], now_ms=node.now_ms):
                await node.submit_transactions(due)
        assert node.state.written
        status, problem = await api.post(KAMAILIO, cdr(2))
        assert (status, "long" in problem["detail"]) == (422, True)
        assert api.node.agent.build_counters.built == 1


def test_sensitive_calls_that_release_1_9_recorded_either_way_are_recognised_either_way(tmp_path):
    """The answered calls follow failed attempts, for which the two builders of 1.9 stored different hashes."""
    ways = [{}, ASYNC]
    calls = [recording_kit.cdr(number, sensitive="1") for number in range(2)]
    with RecordingNode(tmp_path) as node:
        node.start(release=install_release(RELEASES["1.9.0"], tmp_path / "program"))
        for call, way in zip(calls, ways, strict=True):
            assert node.ask(KAMAILIO, call | {"sip_code": "407", "end_time": call["start_time"]})[0] == 201
            assert node.ask(KAMAILIO, call, headers=way)[0] in {201, 202}
        node.wait_until_drained()
        node.kill()

        node.start()
        assert [node.ask(KAMAILIO, calls, headers=way)[0] for way in ways] == [200, 202]
        node.wait_until_drained()
        assert calls_of(node.final_records()) == {call["call_id"]: 2 for call in calls}
        assert node.get("/v1/status")["agent"]["dead_letters"] == 0


def test_rows_of_asterisk_that_release_1_9_recorded_are_duplicates_when_they_are_read_again(tmp_path):
    names = ("three-way call", "SIP attended transfer", "blind transfer of the callee", "park", "conference")
    first_s = int(time.time()) - 10_000
    writes = (rows_by_hang_up(name, "c", first_s + 1000 * place) for place, name in enumerate(names))
    rows = [row for groups in writes for group in groups for row in group]
    with RecordingNode(tmp_path) as node:

        def read_rows():
            assert node.ask("/v1/ingest/asterisk", b"\n".join(rows), headers={"Content-Type": "text/csv"})[0] == 202
            node.wait_until_drained()
            return node.final_records()

        node.start(release=install_release(RELEASES["1.9.0"], tmp_path / "program"))
        assert len(read_rows()) == len(rows)
        node.kill()

        node.start()
        assert len(read_rows()) == len(rows)
        assert node.get("/v1/status")["agent"]["dead_letters"] == 0


def post_report(node, cdr):
    report = (
        f"VQSessionReport: CallTerm\r\nCallID: {cdr['call_id']}\r\nLocalID: <sip:a@host.test>\r\n"
        "RemoteID: <sip:b@host.test>\r\nOrigID: <sip:a@host.test>\r\nLocalMetrics:\r\nSessionDesc:PD=PCMA SR=8000\r\n"
        "PacketLoss:NLR=0.2 JDR=0.0\r\nDelay:RTD=60 IAJ=2\r\nQualityEst:MOSLQ=4.3 MOSCQ=4.2\r\n"
    )
    assert (
        node.ask("/v1/ingest/vq-report", report.encode(), headers={"Content-Type": "application/vq-rtcpxr"})[0] == 202
    )


def test_posted_call_meets_its_waiting_report_without_an_option(tmp_path):
    plain, heard, later = (recording_kit.cdr(number) for number in range(3))
    with RecordingNode(tmp_path) as node:
        node.start()
        assert node.ask(KAMAILIO, plain)[0] == 201
        post_report(node, heard)
        assert node.ask(KAMAILIO, heard)[0] == 202
        records = wait_until("two records", lambda: len(found := node.final_records()) == 2 and found)
        # The platform has reports, so its next call waits for one.
        assert node.ask(KAMAILIO, later)[0] == 202
    (rated,) = (record for record in records if record["private"]["call_id"]["value"] == heard["call_id"])
    assert rated["record"]["quality"]["mean"]["mos_milli"] == 4_200


def test_call_waits_for_its_report_if_told_to_but_an_emergency_call_does_not(tmp_path):
    config = tmp_path / "node.toml"
    config.write_text('region = "GB"\n[sources.kamailio]\njoin_wait_s = 2\n')
    heard, urgent, spooled = (recording_kit.cdr(n, to=f"sip:{to}@host.test") for n, to in enumerate((1234, 999, 999)))
    with RecordingNode(tmp_path, "--config", config) as node:
        node.start()
        post_report(node, heard)
        assert [node.ask(KAMAILIO, each)[0] for each in (heard, urgent)] == [202, 201]
        assert node.ask(KAMAILIO, spooled, headers=ASYNC)[0] == 202
        records = wait_until("three records", lambda: len(found := node.final_records()) == 3 and found)
    (rated,) = (record for record in records if record["private"]["call_id"]["value"] == heard["call_id"])
    assert rated["record"]["quality"]["mean"]["mos_milli"] == 4_200

"""CDRs that FreeSWITCH 1.10.12 wrote, compared with the calls that were made."""

import base64
import io
import json
from itertools import permutations
from pathlib import Path
from urllib.parse import quote_from_bytes

import pytest

from ledgerd.agent.dead_letters.waiting_cdrs import Answers
from ledgerd.cdr.files.document_reader import DocumentChunk, read_documents
from ledgerd.cdr.platforms.freeswitch.hangup import CAUSES, SIP_OF_CAUSE
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli.agent.cdr_trial import convert_file
from ledgerd.cli.agent.check import trial_settings
from ledgerd.records.builder import private_fields
from ledgerd.records.sensitive_calls import NO_LIST
from ledgerd.setup.config.options import load_agent_config

FIXTURES = Path(__file__).parents[3] / "fixtures" / "freeswitch-1.10.12"
ADAPTERS = Adapters({"mapped": {"csv": {"preset": "freeswitch-csv"}}}).by_name
SOURCES = {".json": "freeswitch", ".xml": "freeswitch-xml", ".csv": "csv"}


def read(name: str, body: bytes | None = None) -> list[DocumentChunk]:
    stream = io.BytesIO(body or (FIXTURES / name).read_bytes())
    return list(read_documents(ADAPTERS[SOURCES[Path(name).suffix]], stream.read))


def calls_of(name: str, body: bytes | None = None) -> list[SourceCall]:
    adapter = ADAPTERS[SOURCES[Path(name).suffix]]
    return [adapter.parse(found.document) for chunk in read(name, body) for found in chunk.found]


@pytest.mark.parametrize(
    ("name", "caller", "callee", "address", "sip_code"),
    [
        ("answered-a.cdr.json", "+442079460101", "+12125550101", "192.0.2.31", 200),
        ("answered-a.cdr.xml", "+442079460101", "+12125550101", "192.0.2.31", 200),
        ("answered-b.cdr.json", "+442079460101", "+12125550101", "192.0.2.21", 200),
        ("answered-b.cdr.xml", "+442079460101", "+12125550101", "192.0.2.21", 200),
        ("failover-b1.cdr.json", "+442079460104", "+12125550104", "192.0.2.22", 503),
        ("no-response-b.cdr.json", "+442079460105", "+12125550105", "192.0.2.23", 503),
        ("extension-b.cdr.json", "+442079460113", "+12125550113", "192.0.2.21", 200),
        ("transferred-b.cdr.json", "+442079460115", "+12125550115", "192.0.2.21", 200),
        ("originated.cdr.json", "+442079460130", "+12125550130", "192.0.2.21", 200),
        ("incoming-a.cdr.json", "+12125550161", "+442079460151", "192.0.2.21", 200),
        ("picked-up-a.cdr.json", "+12125550163", "+442079460171", "192.0.2.21", 200),
        ("loopback-a.cdr.json", "+12125550111", "+12125550199", "", 200),
    ],
)
def test_leg_has_the_real_parties_and_its_own_far_end(name, caller, callee, address, sip_code):
    (call,) = calls_of(name)
    fields = private_fields(call)
    assert (fields["caller"], fields["callee"], fields["addresses"]) == (caller, callee, address)
    assert (call.sip_code, call.notes) == (sip_code, ())


@pytest.mark.parametrize(
    ("user", "caller_id", "caller"),
    [
        ("%2B442079460000", "+442079460101", "+442079460101"),
        ("5551234567", "02079460101", "+442079460101"),
        ("anonymous", "+442079460101", "+442079460101"),
        ("alphatrunk", "1000", "1000"),
        ("%2B442079460000", "1000", "+442079460000"),
        ("%2B442079460000", "0000000000", "+442079460000"),
    ],
)
def test_gateway_user_name_is_the_caller_only_without_a_public_caller_id(user, caller_id, caller):
    cdr = json.loads((FIXTURES / "answered-b.cdr.json").read_bytes())
    cdr["variables"]["sip_from_uri"] = f"{user}%40192.0.2.21"
    cdr["callflow"][0]["caller_profile"]["caller_id_number"] = caller_id
    (call,) = calls_of("changed.json", json.dumps(cdr).encode())
    assert private_fields(call, "GB")["caller"] == caller


@pytest.mark.parametrize("name", ["ring-lost-b.cdr.json", "ring-lost-b.cdr.xml"])
@pytest.mark.parametrize("cause", [b"LOSE_RACE", b"PICKED_OFF"])
def test_phone_that_rang_in_vain_is_skipped_in_every_encoding(name, cause):
    cdr = (FIXTURES / name).read_bytes().replace(b"LOSE_RACE", cause)
    for body in (cdr, b"cdr=" + quote_from_bytes(cdr).encode(), b"cdr=" + base64.b64encode(cdr)):
        (chunk,) = read(name, body)
        assert (chunk.found, len(chunk.left_out)) == ([], 1)


def test_master_csv_has_the_calls_that_were_made():
    calls = calls_of("Master.csv")
    facts = [(c.caller, c.callee, c.sip_code, c.answer_ms and c.end_ms - c.answer_ms, c.codec) for c in calls]
    assert facts == [
        ("+442079460102", "+12125550102", 486, 0, ""),
        ("+442079460103", "+12125550103", 487, 0, ""),
        ("+442079460101", "+12125550101", 200, 8000, "PCMA"),
        ("+442079460104", "+12125550104", 200, 9000, "PCMA"),
    ]
    assert calls[2].setup_ms == calls_of("answered-a.cdr.json")[0].setup_ms // 1000 * 1000


def test_master_csv_has_the_same_codes_as_the_other_formats():
    row = (FIXTURES / "Master.csv").read_text().splitlines()[0]
    causes = sorted({*CAUSES, *SIP_OF_CAUSE} - {"ORIGINATOR_CANCEL"})
    calls = calls_of("Master.csv", "".join(row.replace("USER_BUSY", cause) + "\n" for cause in causes).encode())
    expected = [(SIP_OF_CAUSE.get(cause, 480), CAUSES.get(cause, 0)) for cause in causes]
    assert [(call.sip_code, call.q850_cause) for call in calls] == expected


@pytest.mark.parametrize(("user", "caller"), [("betatrunk", "+12125550161"), ("%2B12125550100", "+12125550100")])
def test_incoming_user_name_gives_way_to_remote_party_id(user, caller):
    cdr = json.loads((FIXTURES / "incoming-a.cdr.json").read_bytes())
    header = quote_from_bytes(b'"A" <sip:+12125550161@example.com>;party=calling;screen=yes')
    cdr["variables"] |= {"sip_from_uri": f"{user}%40example.com", "sip_Remote-Party-ID": header}
    (call,) = calls_of("changed.json", json.dumps(cdr).encode())
    assert private_fields(call)["caller"] == caller


def master_row(uuid: str, other: str = "", cause: str = "NORMAL_CLEARING") -> bytes:
    times = "2026-11-21 10:00:00,2026-11-21 10:00:05,2026-11-21 10:06:05,365,360"
    return f"Desk,+442079460101,+12025550141,default,{times},{cause},{uuid},{other},,PCMA,PCMA\n".encode()


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_master_csv_with_both_legs_has_each_call_once(order):
    rows = [master_row("leg-a", "leg-b"), master_row("leg-b"), master_row("unbridged")]
    trial = trial_settings(load_agent_config({}, {}, None)).accept_old_calls()
    results = convert_file(ADAPTERS["csv"], io.BytesIO(b"".join(rows[at] for at in order)).read, trial)
    assert sorted(call.private["call_id"] for call in results) == ["leg-a", "unbridged"]


@pytest.mark.parametrize(("answer", "talk_ms"), [("last-sign", 0), ("full", 360_000)])
def test_a_media_timeout_in_master_csv_waits_for_the_answer_for_freeswitch(tmp_path, answer, talk_ms):
    ((found,),) = (chunk.found for chunk in read("Master.csv", master_row("silent", cause="MEDIA_TIMEOUT")))
    answers = Answers(tmp_path)
    unanswered = answers.apply(ADAPTERS["csv"], found, NO_LIST)
    assert ADAPTERS["csv"].parse(unanswered.document).question == "timed-out"
    answers.add("freeswitch", "timed-out", answer)
    call = answers.apply(ADAPTERS["csv"], found, NO_LIST).source
    assert call.end_ms - call.answer_ms == talk_ms

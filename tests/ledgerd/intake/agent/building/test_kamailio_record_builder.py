"""The fast path for typical CDRs builds the same bytes as the general builder."""

from __future__ import annotations

import json
import sys
from itertools import product
from pathlib import Path
from random import Random

import pytest

from ledger.cdr import CallRecord, Leg, Observer, read_records
from ledger.codec import decode
from ledgerd.intake.agent.building import kamailio_record_builder
from ledgerd.intake.agent.building.build_results import BuiltRecord
from ledgerd.intake.agent.building.call_assembly import JoinTimeouts
from ledgerd.intake.agent.building.record_builder import ChainRules, RecordBuilder
from ledgerd.intake.agent.inputs.figure_monitor import FigureMonitor
from ledgerd.intake.agent.spool.frames import Frame
from ledgerd.intake.cdr.builder import CarrierProfile
from ledgerd.intake.cdr.call_routes import CallRoute, RoutingSlip, encode_slip
from ledgerd.intake.cdr.kamailio_records import IS_NATIVE
from ledgerd.intake.cdr.platforms.base import DocumentKind
from ledgerd.intake.cdr.platforms.kamailio import adapter as kamailio
from ledgerd.intake.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.intake.cdr.platforms.registry import Adapters
from ledgerd.intake.vault.keyed_hashes import KeyedHashes
from tests.ledgerd.intake.agent.agent_kit import GENESIS, MEMBER, SECRET, cdr
from tests.ledgerd.intake.agent.building.builder_kit import PROFILES, RULES, made, makers
from tests.ledgerd.intake.agent.building.kit import same_salts
from tests.ledgerd.intake.cdr.platforms.quality.relay_states import FINE, OLD, kamailio_cdr, random_side
from tests.ledgerd.intake.cdr.platforms.quality.relayed_calls import mos_milli_at, relayed_cdr

sys.path.insert(0, str(Path(__file__).parents[5] / "scripts"))

from benchmarks.way_documents import make_documents

pytestmark = pytest.mark.skipif(not IS_NATIVE, reason="no C compiler")

ODD = (
    *(
        "",
        "-1",
        "0",
        "<null>",
        "(null)",
        "NON-UTF8",
        "x",
        "4.3",
        "0.0",
        "0.1",
        "9",
        "+5",
        " 7",
        "\u00fc",
        "0:99",
        "1:05",
    ),
    *("-0:01", "1795231128.494", "4294967295", "4294967296", "99", "200", "299", "300", "487", "20", "opus/48000/2"),
    *("sip:999@gw.test", "urn:service:sos.fire", "tel:+44-20-7183-8750", "sip:anna%ff@host.test", "02071838750"),
    *("sip:+442071838750@gw.test;user=phone", "sip:+4420718387501234567@gw.test", 'a"b\\c', "SIPS:+442071838750"),
    *("loss_min=0;jitter_min=2;rtt_max=7", "loss_max=x", "rtt_min=;=;jitter_max", "G729", "Q.850;cause=34"),
    *("sip:02071838750@gw.test", "sip:990442071838750@gw.test", "sip:%2B442071838750@gw.test", "99999999999", "3600.5"),
)


@pytest.fixture(scope="module")
def documents() -> list[bytes]:
    return make_documents("kamailio", 400)


@pytest.fixture(autouse=True)
def _without_chance(monkeypatch: pytest.MonkeyPatch) -> None:
    """Salts and the filling of links are the same each time."""
    monkeypatch.setattr("secrets.token_bytes", bytes)
    monkeypatch.setattr("ledgerd.intake.vault.entries.new_salts", same_salts)


def drafted(profile: CarrierProfile, documents: list[bytes]) -> list[BuiltRecord | None]:
    """Return what is made at once."""
    quick = kamailio_record_builder.KamailioRecordBuilder(
        Adapters().by_kind[DocumentKind.KAMAILIO], profile, MEMBER, KeyedHashes(SECRET), 2
    )
    return quick.draft(documents)[1]


def time_of(documents: list[bytes]) -> int:
    return max(int(float(json.loads(document)["end_time"]) * 1000) for document in documents) + 3_600_000


@pytest.mark.parametrize("profile", PROFILES)
def test_fast_path_matches_python_and_handles_nearly_all_ordinary_cdrs(
    documents: list[bytes], profile: CarrierProfile, monkeypatch: pytest.MonkeyPatch
) -> None:
    quick, careful = makers(profile, monkeypatch)
    now_ms = time_of(documents)
    assert made(quick, documents, now_ms) == made(careful, documents, now_ms)
    assert drafted(profile, documents).count(None) <= 4


@pytest.mark.slow
def test_ordinary_posts_are_accepted_by_python_too(documents: list[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    """Samples are ordinary unless a timer ended them; with an odd value, only if Python can make a call of them."""
    adapter = KamailioAdapter()
    for document in documents:
        cdr = json.loads(document)
        is_timed_out = cdr.get("bye_from") == "" and cdr.get("sip_code", "").startswith("2")
        assert adapter.is_ordinary(document) is not is_timed_out
    answered = next(json.loads(document) for document in documents if json.loads(document).get("mos_min"))
    times = ("1795231128", "1795231128.", "1795231128.4944444444", "3795231128.1", "1795231129.9", "1795231128.50")
    values: list[object] = [*ODD, *times, "099", "699", "700", "2000", None, 7, "a\nb", "a\u0000b"]
    changed = [json.dumps(answered | {name: value}).encode() for name in [*answered, "more"] for value in values]
    changed += [json.dumps({k: v for k, v in answered.items() if k != name}).encode() for name in answered]
    whole = json.dumps(answered).encode()
    changed += [whole[:-1], whole + b" ", b" " + whole, b"[%b]" % whole, whole + whole, whole[:-1] + b",}", b"", b"{}"]
    changed.append(whole.replace(b'"call_id"', b'"call_id": "", "call_id"'))
    ordinary = [document for document in changed if adapter.is_ordinary(document)]
    assert len(changed) / 4 < len(ordinary) < len(changed)
    monkeypatch.setattr(kamailio._CHECKER, "is_ordinary", lambda _: False)
    monkeypatch.setattr(kamailio._CHECKER, "learn_fields", lambda _: None)
    assert all(adapter.split(document) == ([document], False) for document in ordinary)
    assert all(map(adapter.validate_or_parse, ordinary))


@pytest.mark.parametrize(("last_seen", "is_ordinary"), [("1799130000", True), ("1799120000", False), ("x", False)])
def test_a_call_without_bye_is_ordinary_in_an_array_only_if_its_end_is_certain(last_seen, is_ordinary):
    times = {"setup_time": "1799119000", "start_time": "1799119005", "end_time": "1799130001", "last_seen": last_seen}
    call = {"call_id": "1@a", "from_tag": "1", "from": "sip:+4420@a", "to": "sip:+4930@b", "sip_code": "200"}
    document = json.dumps(call | times | {"bye_from": ""}).encode()
    assert KamailioAdapter().split_ordinary(b"[%b]" % document) == ([document] if is_ordinary else None)


def test_an_array_of_ordinary_cdrs_is_split_as_by_the_json_decoder(documents: list[bytes]) -> None:
    adapter, (first, second) = KamailioAdapter(), documents[:2]
    for form in (b"[%b,%b]", b" [\n%b ,\r\n\t%b\n]\n"):
        assert adapter.split_ordinary(form % (first, second)) == adapter.split(form % (first, second))[0]
    forms = (b"[%b%b]", b"[%b,%b", b"[%b,%b,]", b"[%b,%b]x", b"[%b,,%b]", b"%b,%b]", b"[%b,{},%b]", b"[[%b,%b]]")
    assert [adapter.split_ordinary(form % (first, second)) for form in forms] == [None] * len(forms)
    assert [adapter.split_ordinary(body) for body in (b"", b"[", b"[]", b"[}", first)] == [None] * 5


@pytest.mark.parametrize(
    "more",
    [
        {"trunk": "beta-1", "Account.id": 'a "b"', "0": "", "zz": "7"},
        {"ruri": "sip:+12125550142@192.0.2.20"},
        {"ruri": "sip:99002079460101@192.0.2.20", "to": "sip:+442079460101@alpha.example"},
        {"ruri": "sip:02079460102@192.0.2.20", "to": "sip:anna@alpha.example"},
    ],
    ids=["extra fields", "another number", "carrier prefix", "national number"],
)
def test_common_variations_are_built_in_c(documents: list[bytes], more: dict[str, str], monkeypatch) -> None:
    changed = [json.dumps(json.loads(document) | more).encode() for document in documents[:40]]
    monkeypatch.setattr(kamailio, "_CHECKER", kamailio._Checker())
    adapter = KamailioAdapter()
    adapter.validate_or_parse(changed[0])
    assert all(map(adapter.is_ordinary, changed))
    for profile in PROFILES[:2]:
        quick, careful = makers(profile, monkeypatch)
        assert made(quick, changed, time_of(changed)) == made(careful, changed, time_of(changed))
        assert drafted(profile, changed).count(None) == drafted(profile, documents[:40]).count(None) <= 1


def test_cdrs_without_optional_fields_are_built_in_c(documents: list[bytes], monkeypatch) -> None:
    required = {"call_id", "from_tag", "setup_time", "start_time", "end_time", "sip_code", "from", "to"}
    optional = ["to_tag", "ruri", "src_ip", "reason", "bye_from", "codec_a", "codec_b", "cseq", "final_time"]
    changed = []
    for choice in range(2 ** len(optional)):
        names = required.union(name for bit, name in enumerate(optional) if choice >> bit & 1)
        fields = json.loads(documents[choice % len(documents)])
        changed.append(json.dumps({name: fields[name] for name in names & fields.keys()}).encode())
    for profile in PROFILES[:2]:
        quick, careful = makers(profile, monkeypatch)
        assert made(quick, changed, time_of(changed)) == made(careful, changed, time_of(changed))
        assert drafted(profile, changed).count(None) <= 4


@pytest.mark.parametrize("name", ["setup_ts", "mos_average", "sensitive", 'a"b', "x" * 65])
def test_fields_that_c_cannot_ignore_are_left_to_python(documents: list[bytes], name: str) -> None:
    assert drafted(PROFILES[0], [json.dumps(json.loads(documents[0]) | {name: "1"}).encode()]) == [None]


def test_any_number_of_extra_fields_gives_the_same_records(documents: list[bytes], monkeypatch) -> None:
    quick, careful = makers(PROFILES[0], monkeypatch)
    for count in (40, 200, 30, 3):
        extra = {f"field_{count}_{number}": "x" for number in range(count)}
        changed = [json.dumps(json.loads(documents[0]) | extra).encode()]
        assert made(quick, changed, time_of(changed)) == made(careful, changed, time_of(changed))
        assert quick.is_mostly_ordinary == (count < 200)


def test_an_unusual_document_leaves_its_neighbours_on_the_fast_path(documents: list[bytes], monkeypatch) -> None:
    quick, careful = makers(PROFILES[0], monkeypatch)
    now_ms, fields = time_of(documents), json.loads(documents[0])
    times = {name: f"{float(text) - 4e6:.3f}" for name, text in fields.items() if name.endswith("_time") and text}
    frames = [Frame(1, now_ms, int(DocumentKind.KAMAILIO), each) for each in documents[:40]]
    frames[5] = Frame(1, now_ms, int(DocumentKind.KAMAILIO), json.dumps(fields | times).encode())
    frames[9] = Frame(1, now_ms, int(DocumentKind.HEP), documents[9])
    results = quick.build_all(frames, now_ms)
    assert results == careful.build_all(frames, now_ms)
    assert results[5].refusal
    assert quick.is_mostly_ordinary


def test_leg_field_sets_the_record_leg_and_quality_observer(
    documents: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    sides = {
        "": Leg.ORIGINATING,
        "originating": Leg.ORIGINATING,
        "terminating": Leg.TERMINATING,
        "transit": Leg.TRANSIT,
    }
    answered = json.dumps(relayed_cdr(time_of(documents) // 1000 - 100)).encode()
    told = [answered[:-1] + b',"leg":"%b"}' % name.encode() for name in sides]
    quick, careful = makers(PROFILES[0], monkeypatch)
    outcomes = made(quick, told, time_of(documents))
    assert outcomes == made(careful, told, time_of(documents))
    assert None not in drafted(PROFILES[0], told)
    records = [decode(one.data, CallRecord) for one in outcomes if isinstance(one, BuiltRecord)]
    assert [record.leg for record in records] == list(sides.values())
    heard = [record.quality.observer for record in records if record.quality]
    assert heard == [Observer.CALLER, Observer.CALLER, Observer.CALLEE, Observer.BOTH]


def test_fast_path_records_the_worse_direction_and_the_leg_of_the_route(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ms = int(1000 * float(json.loads(cdr(0))["end_time"])) + 3_600_000
    cases, frames = list(product((0, 1, 5, 16, 30), (0, 1, 5, 16, 30), (None, Leg.TERMINATING, Leg.TRANSIT))), []
    for to_caller, to_callee, leg in cases:
        document = relayed_cdr(now_ms // 1000 - 100, to_customer=to_caller, to_supplier=to_callee)
        slip = encode_slip(RoutingSlip((CallRoute("bora", leg=leg),), account="bora"))
        frames.append(Frame(1, now_ms, int(DocumentKind.KAMAILIO), json.dumps(document).encode(), slip=slip))
    quick, careful = makers(PROFILES[3], monkeypatch)
    outcomes = quick.build_all(frames, now_ms)
    assert quick.is_mostly_ordinary
    assert outcomes == careful.build_all(frames, now_ms)
    for record, (*losses, leg) in zip(read_records([one.data for one in outcomes]), cases, strict=True):
        assert (record.quality.mean.mos_milli, record.leg) == (mos_milli_at(max(losses)), leg or Leg.ORIGINATING)


def test_fast_path_matches_python_on_any_state_of_the_relay(monkeypatch: pytest.MonkeyPatch) -> None:
    chance = Random(2)
    states = [(FINE, FINE), *((random_side(chance), random_side(chance)) for _ in range(1_000))]
    documents = [json.dumps(kamailio_cdr(sides, OLD, 60, is_forked=chance.random() < 0.1)).encode() for sides in states]
    quick, careful = makers(PROFILES[0], monkeypatch)
    drafts = drafted(PROFILES[0], documents)
    assert drafts[0] is not None
    assert 200 < drafts.count(None) < 800
    # Only these are posted, because the builder stops trying C if most CDRs are unusual.
    usual = [document for document, draft in zip(documents, drafts, strict=True) if draft is not None]
    records = made(quick, usual, time_of(documents))
    assert records == made(careful, usual, time_of(documents))
    assert all(isinstance(record, BuiltRecord) for record in records)
    assert quick.is_mostly_ordinary


@pytest.mark.slow
def test_fast_path_matches_python_on_randomly_mutated_cdrs(
    documents: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    chance, now_ms = Random(5), time_of(documents)
    odd = []
    for _ in range(3_000):
        fields = json.loads(chance.choice(documents)) | {"leg": chance.choice(["", "terminating", "transit", "both"])}
        for _ in range(chance.randint(1, 2)):
            name = chance.choice(list(fields))
            if chance.random() < 0.1:
                del fields[name]
            elif chance.random() < 0.2:
                fields[name] = fields[chance.choice(list(fields))]
            else:
                fields[name] = chance.choice(ODD)
        odd.append(json.dumps(fields, ensure_ascii=chance.random() < 0.5).encode())
    quick, careful = makers(PROFILES[1], monkeypatch)
    for document in odd:
        assert made(quick, [document], now_ms) == made(careful, [document], now_ms), document
    assert 500 < sum(one is not None for one in drafted(PROFILES[1], odd)) < 2_500


def test_cdr_that_is_too_old_is_refused_without_affecting_others() -> None:
    now_ms = GENESIS.genesis_time_ms + 1_000_000
    maker = RecordBuilder(
        adapters=Adapters().by_kind,
        profile=PROFILES[0],
        chain=ChainRules(RULES, GENESIS.parameters),
        member_id=MEMBER,
        times=JoinTimeouts(),
    )
    documents = [cdr(number) for number in range(3)] + [cdr(4, end_ms=now_ms - 10 * 86_400_000)]
    refusals = [bool(one.refusal) for one in made(maker, documents, now_ms) if isinstance(one, BuiltRecord)]
    assert refusals == [False, False, False, True]


def test_invalid_document_is_refused() -> None:
    from ledgerd.intake.cdr.kamailio_records import QualityMethod, make_drafter

    make = make_drafter(PROFILES[0], QualityMethod.RTPENGINE_10)
    assert make is not None
    assert make([b"", b"[]", b"{", b'{"call_id":7}', b"\xff", b"{}", b'{"call_id":"', b'{"call_id":"a\\']) == [None] * 8
    with pytest.raises(TypeError, match="bytes"):
        make(["text"])  # type: ignore[list-item]
    assert make_drafter(PROFILES[0], QualityMethod.RTPENGINE_13) is None


def test_durations_that_contradict_timestamps_flag_the_source(documents):
    adapter, monitor = Adapters().by_name["kamailio"], FigureMonitor()
    for document in documents:
        monitor.add_ordinary(adapter, document)
    assert monitor.in_doubt == {}
    for document in documents * 20:
        monitor.add_ordinary(adapter, json.dumps(json.loads(document) | {"duration": "99999"}).encode())
    assert list(monitor.in_doubt) == ["kamailio"]

"""Sensitive calls, whose caller and callee are never stored."""

import json
import re
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import Levels, Service, talk_ms
from ledger.errors import ConfigError
from ledgerd.agent.dead_letters.erasure import possible_parties_in
from ledgerd.agent.sources.sensitive_documents import empty_if_sensitive, remove_sensitive_parties
from ledgerd.agent.sources.spooler import validate_document
from ledgerd.cdr.joining import merge_call
from ledgerd.cdr.numbers import normalize_party
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile, build_record
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from ledgerd.records.sensitive_calls import (
    NO_LIST,
    SensitiveCallDetector,
    is_reduced,
    parse_sensitive,
    parse_stored,
    round_times,
)
from tests.ledgerd.cdr.documents import split_documents
from tests.ledgerd.cdr.platforms.full_call import CALL
from tests.ledgerd.records.builder_kit import KEY, SALTS, energy_profile
from tests.ledgerd.records.validity_kit import CASES, KAMAILIO, bodies_of, holds

HELPLINE, CALLER = "+448081961234", "+442079460101"
CDR = {
    "call_id": "a84b4c76e66710",
    "from_tag": "f",
    "from": f"sip:{CALLER}@home.test",
    "to": "sip:08081961234@gw.test",
    "src_ip": "198.51.100.7",
    "start_time": "1795249900.5",
    "end_time": "1795249990.75",
    "sip_code": "200",
}
PROFILE = CarrierProfile(KEY, energy=energy_profile(), region="GB")


def parties_of(source: Source) -> set[str]:
    """Return caller and callee, as the vault spells them."""
    call = source if isinstance(source, SourceCall) else source.call
    texts = (call.caller, call.callee) if call is not None else ()
    return {normalize_party(text, "GB") for text in texts if text}


@pytest.mark.parametrize(("name", "adapter"), CASES)
def test_stored_sensitive_calls_of_every_platform_omit_the_parties(name: str, adapter: Adapter) -> None:
    """The same record is made of the call, which costs the same."""
    documents = [document for body in bodies_of(name, adapter) for document in split_documents(adapter, body)[0][:40]]
    for document in documents:
        source = adapter.parse(document)
        parties = parties_of(source)
        if not parties or (isinstance(source, SourceCall) and source.stream is not None):
            continue
        kept = remove_sensitive_parties(
            SensitiveCallDetector(frozenset(parties), region="GB"), adapter, FoundDocument(document)
        )
        assert kept.fault is None
        assert is_reduced(kept.document)
        digits = {re.sub(r"\D", "", party)[-6:] for party in parties}
        assert [one for one in digits if len(one) == 6 and one.encode() in kept.document] == []
        assert not possible_parties_in(kept.document, "GB") & parties
        read = parse_stored(adapter, kept.document)
        assert type(read) is type(source)
        if not isinstance(source, SourceCall) or not isinstance(read, SourceCall):
            continue
        before, after = (holds(build_record(call, PROFILE, SALTS)) for call in (source, read))
        assert before.setup_ms - 60_000 < after.setup_ms <= before.setup_ms
        assert -(-talk_ms(before) // 1000) * 1000 == talk_ms(after)
        same = ("service", "leg", "call_commitment", "sip_code", "codec", "packets_sent", "packets_received")
        assert [getattr(before, field) for field in same] == [getattr(after, field) for field in same]


@given(st.integers(0, 90_000_000), st.none() | st.integers(0, 300_000), st.integers(0, 20_000_000))
def test_rounded_times_cost_the_same(setup_ms: int, ring_ms: int | None, length_ms: int) -> None:
    """Prices depend on seconds begun, and change at a quarter of an hour in some time zone."""
    begin_ms = 1_795_219_200_000 + setup_ms
    answer_ms = 0 if ring_ms is None else begin_ms + ring_ms
    call = replace(CALL, setup_ms=begin_ms, answer_ms=answer_ms, end_ms=(answer_ms or begin_ms) + length_ms)
    rounded = round_times(call)
    assert rounded.setup_ms <= begin_ms < rounded.setup_ms + 60_000
    assert rounded.setup_ms // 60_000 == begin_ms // 60_000
    assert rounded.answer_ms // 900_000 == answer_ms // 900_000
    talk = rounded.end_ms - (rounded.answer_ms or rounded.setup_ms)
    assert (talk % 1000, 0 <= talk - length_ms < 1000) == (0, True)
    if answer_ms:
        assert rounded.answer_ms - rounded.setup_ms == ring_ms


def test_a_call_is_rounded_to_the_minute() -> None:
    call = replace(CALL, setup_ms=1_795_249_912_345, answer_ms=1_795_249_920_000, end_ms=1_795_249_980_001)
    found = round_times(call)
    shown = [datetime.fromtimestamp(ms / 1000, UTC).isoformat() for ms in (found.setup_ms, found.end_ms)]
    assert shown == ["2026-11-21T08:31:00+00:00", "2026-11-21T08:32:08.655000+00:00"]
    assert found.end_ms - found.answer_ms == 61_000


@pytest.mark.parametrize(
    ("listed", "changes", "is_found"),
    [
        (["+44 808 196 1234"], {}, True),
        (["08081961234"], {}, True),
        (["+44 808 196 1234 ext. 5"], {}, True),
        (["+44808*"], {}, True),
        (["+44 20 7946 0101"], {}, True),
        (["116123"], {"to": "sip:116123@gw.test"}, True),
        (["sip:help@clinic.example"], {"ruri": "sip:help@clinic.example:5060;transport=tls"}, True),
        (["+448081961234"], {"to": "", "ruri": "", "too": "sip:08081961234@gw.test"}, True),
        (["+448081961235", "+4480819612345*"], {}, False),
        ([], {}, False),
        ([], {"sensitive": "1"}, True),
        ([], {"sensitive": "patient"}, True),
        ([], {"sensitive": "0"}, False),
        ([], {"sensitive": ""}, False),
        # Whoever calls chooses his headers, and may not hide his number from the carrier.
        ([], {"call_id": "b<sensitive>1@gw.test"}, False),
        ([], {"headers": "Referred-By: <sensitive>1\n"}, False),
        ([], {"headers": {"sensitive": "1"}}, False),
        ([], {"own": {"sensitive": True}}, True),
        (["+442079460999"], {"from": "NON-UTF8", "headers": "Referred-By: <sip:+442079460999@gw.test>\n"}, False),
        ([], {"sip_h_X-sensitive": "1", "note": '","sensitive":"1'}, False),
    ],
)
def test_call_is_sensitive_if_a_party_is_listed_or_it_is_marked(
    listed: list[str], changes: dict[str, str], *, is_found: bool
) -> None:
    calls = parse_sensitive({"numbers": listed}, "GB" if listed else "")
    document = json.dumps({**CDR, **changes}).encode()
    assert is_reduced(remove_sensitive_parties(calls, KAMAILIO, FoundDocument(document)).document) == is_found


@pytest.mark.parametrize(
    ("table", "region", "where"),
    [
        ({"numbers": ["+448081961234"]}, "", "region"),
        ({"numbers": ["0808*"]}, "GB", "sensitive.numbers"),
        ({"numbers": ["helpline"]}, "GB", "sensitive.numbers"),
        ({"numbers": "+448081961234"}, "GB", "sensitive.numbers"),
        ({"number": ["+448081961234"]}, "GB", "sensitive.number"),
    ],
)
def test_entry_that_cannot_match_is_refused(table: dict[str, object], region: str, where: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_sensitive(table, region)
    assert caught.value.where == where


def test_partner_and_emergency_are_known_without_the_number() -> None:
    linking = PartnerReferences(parse_partners({"beta": {"address": "198.51.100.0/24"}}), ())
    calls = SensitiveCallDetector(region="GB", linking=linking)
    marked = {**CDR, "sensitive": "1", "to": "sip:999@gw.test", "announcement": "0123456789abcdef" * 2}
    kept = remove_sensitive_parties(calls, KAMAILIO, FoundDocument(json.dumps(marked).encode())).document
    call = parse_stored(KAMAILIO, kept)
    assert isinstance(call, SourceCall)
    assert (linking.partner_of(call), call.source_address) == ("beta", "198.51.100.7")
    assert b'"announcement":"0123456789abcdef0123456789abcdef"' in kept
    assert build_record(call, PROFILE, SALTS).record.service is Service.EMERGENCY
    # Of anybody else the address is a person's.
    alone = SensitiveCallDetector(region="GB").remove_parties(KAMAILIO.parse(json.dumps(marked).encode()))
    assert "198.51.100.7" not in alone.raw


def test_unreadable_document_is_kept_only_if_it_is_not_sensitive() -> None:
    calls = parse_sensitive({"numbers": [HELPLINE]}, "GB")
    broken = json.dumps({**CDR, "start_time": "yesterday"}).encode()
    other = broken.replace(b"08081961234", b"02079460999")
    assert [empty_if_sensitive(calls, one) for one in (broken, other)] == [b"", other]
    assert empty_if_sensitive(calls, b"to;+44 808 196-1234;\xff") == b""
    # Nobody can tell what is in a packed one.
    assert empty_if_sensitive(calls, b"\x1f\x8b\x08\xff\xfe") == b""
    assert empty_if_sensitive(NO_LIST, broken) == broken
    named = broken.replace(b"a84b4c76e66710", b"<sensitive>1")
    assert empty_if_sensitive(NO_LIST, named) == named
    assert empty_if_sensitive(NO_LIST, broken.replace(b"{", b'{"sensitive": 1, ', 1)) == b""


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        ("<cdr><variables><sensitive>true</sensitive></variables></cdr>", True),
        ('<cdr><variables><a>"sensitive":"1"</a></variables></cdr>', False),
        ("<cdr><variables><a>1</a></variables><callflow><name><sensitive>1</sensitive></name></callflow></cdr>", False),
        ('{"variables": {"sensitive": "1"}, "callflow": []}', True),
        ('{"jsonrpc": "2.0", "params": {"sensitive": "<null>"}}', False),
        ("VQSessionReport: CallTerm\r\nCallID: <sensitive>1", False),
    ],
)
def test_only_a_field_marks_a_document(document: str, *, expected: bool) -> None:
    assert NO_LIST.is_sensitive(replace(CALL, raw=document)) is expected


def test_bye_that_names_a_helpline_is_not_kept_but_leaves_the_call_its_numbers() -> None:
    adapter, calls = Adapters().by_name["kamailio-acc"], parse_sensitive({"numbers": [HELPLINE]}, "GB")
    line = {"callid": "c", "from_tag": "f", "to_tag": "t", "sip_code": "200"}
    invite = line | {"method": "INVITE", "time": 1795249900, "from": CDR["from"], "to": "sip:+33199001234@gw.test"}
    bye = line | {"method": "BYE", "time": 1795249990, "to": f"sip:{HELPLINE}@gw.test"}
    kept = [remove_sensitive_parties(calls, adapter, FoundDocument(json.dumps(one).encode())) for one in (invite, bye)]
    call = merge_call(*(parse_stored(adapter, one.document) for one in kept))
    assert (call.is_sensitive, call.callee, HELPLINE in call.raw) == (False, invite["to"], False)


def test_out_of_range_levels_are_dropped_when_parties_are_removed() -> None:
    levels = Levels(-10, None, 1, 2, 3, 4, 5, 6, 7, 80_000)
    assert NO_LIST.remove_parties(replace(CALL, levels=levels)).levels is None


def test_agent_only_fields_cannot_be_submitted() -> None:
    kept = remove_sensitive_parties(
        SensitiveCallDetector(frozenset({CALLER}), region="GB"), KAMAILIO, FoundDocument(json.dumps(CDR).encode())
    )
    assert validate_document(KAMAILIO, kept).fault is not None
    assert empty_if_sensitive(NO_LIST, kept.document) == b""


@pytest.mark.parametrize("is_attempt", [False, True])
def test_call_is_reduced_if_only_its_dialled_number_is_sensitive(is_attempt: bool) -> None:
    cdr = CDR | {"dialled": CDR["to"], "to": "sip:+442079460199@gw.test"}
    if is_attempt:
        cdr |= {"failed_attempt": "1", "sip_code": "503", "end_time": CDR["start_time"]}
    detector, adapter = parse_sensitive({"numbers": [HELPLINE]}, "GB"), Adapters().by_name["kamailio"]
    document = remove_sensitive_parties(detector, adapter, FoundDocument(json.dumps(cdr).encode())).document
    assert HELPLINE[3:].encode() not in document
    assert parse_stored(adapter, document).is_attempt == is_attempt


def test_reduced_document_is_that_of_release_1_2_0() -> None:
    """Otherwise a CDR that is resent after the upgrade would conflict with its own record."""
    call = Adapters().by_name["kamailio"].parse(json.dumps(CDR).encode())
    assert NO_LIST.remove_parties(call).raw == (
        '{"sensitive_call":["a84b4c76e66710","f","",0,"","","",1795249900500,1795249900500,1795249990750,200,'
        '0,3,"",null,null,null,null,[],"","kamailio",null,null,null,[false,0,0],1,[],["",""],"",null,true,"",'
        'false,null,0,""],"part":null,"announcement":""}'
    )

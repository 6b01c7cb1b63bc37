"""The CUCM adapters, with files rebuilt from the examples in Cisco's guide and with malformed rows."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import AudioBand, MosKind, Observer, QualityMethod, ReleasedBy, Service
from ledger.errors import ConfigError, EncodingError, FieldError, LedgerError
from ledgerd.cdr.platforms.cucm.adapter import make_cucm_cdr, make_cucm_cmr
from ledgerd.cdr.platforms.cucm.codes import decode_ipv4, q850_of_clearing_cause, sip_of_clearing_cause
from ledgerd.cdr.platforms.hangup_causes import sip_of_cause
from ledgerd.cdr.platforms.parsed_calls import (
    PartRole,
    SourceCall,
    SourcePart,
    SourceQuality,
    SourceQualityReading,
    merge_key,
    qualities_for,
)
from tests.ledgerd.cdr.documents import split_documents
from tests.ledgerd.cdr.platforms.cucm.kit import CDR, CDR_FILE, CDR_ROWS, CMR, FIXTURES

CMR_FILE = (FIXTURES / "cmr_StandAloneCluster_01_202611211506_18").read_bytes()
CMR_ROWS = split_documents(CMR, CMR_FILE)[0]
CALLS = [CDR.parse(row) for row in CDR_ROWS]
PARTS = [CMR.parse(row) for row in CMR_ROWS]
BASE_MS = 1795248000_000


def cdr(**changes: str) -> bytes:
    """Return the row of the call between SIP phones, with changes."""
    return json.dumps({**json.loads(CDR_ROWS[1]), **changes}).encode()


def cmr(**changes: str) -> bytes:
    """Return the report of that call's caller, with changes."""
    return json.dumps({**json.loads(CMR_ROWS[2]), **changes}).encode()


def test_every_row_is_a_document_of_its_own():
    """The lines of names and types are none; an empty cell is left out."""
    assert (len(CDR_ROWS), len(CMR_ROWS)) == (11, 5)
    first = json.loads(CDR_ROWS[0])
    assert (first["globalCallID_callId"], first["callingPartyNumber"]) == ("96004", "1010")
    assert "comment" not in first


def test_answered_cdr_maps_to_call_fields():
    """The guide's call from 1010 to 1004: the callee hung up, the address is a signed number."""
    call = CALLS[0]
    assert (call.call_id, call.from_tag, call.to_tag) == (
        "StandAloneCluster/1/96004",
        "28141535-28141536-1202412048-1202412060",
        "28141536",
    )
    assert (call.caller, call.callee, call.source_address) == ("1010", "1004", "192.168.18.188")
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (1202412048000, 1202412050000, 1202412060000)
    assert (call.sip_code, call.q850_cause, call.released_by) == (200, 16, ReleasedBy.CALLEE)
    assert (call.codec, call.time_step_ms, call.platform) == ("PCMU", 1000, "cucm-cdr")
    assert (call.qualities, call.notes, call.service) == ((), (), None)
    assert json.loads(call.raw) == json.loads(CDR_ROWS[0])


@pytest.mark.parametrize(
    ("index", "sip_code", "cause", "released_by"),
    [
        (1, 200, 16, ReleasedBy.CALLER),
        (2, 487, 16, ReleasedBy.CALLER),
        (3, 487, 16, ReleasedBy.CALLER),
        (4, 486, 17, ReleasedBy.CALLEE),
        (5, 200, 16, ReleasedBy.CALLEE),
        (6, 200, 0, ReleasedBy.NETWORK),
        (8, 200, 16, ReleasedBy.CALLER),
        (10, 503, 41, ReleasedBy.NETWORK),
    ],
)
def test_call_ending_determines_sip_code_cause_and_releasing_party(index, sip_code, cause, released_by):
    call = CALLS[index]
    assert (call.sip_code, call.q850_cause, call.released_by) == (sip_code, cause, released_by)
    assert bool(call.answer_ms) == (sip_code == 200)


def test_callee_of_a_forwarded_call_is_the_party_reached():
    assert (CALLS[5].caller, CALLS[5].callee) == ("2001", "2310")


def test_transfer_legs_are_separate_calls_with_one_merge_key():
    """One global call id, one origin leg, two CDRs: the identities differ, the joining key is the same."""
    first, _, second = CALLS[6:9]
    assert merge_key(first) == merge_key(second) == ("call-id", "StandAloneCluster/1/96015")
    assert first.from_tag != second.from_tag
    assert len({(call.call_id, call.from_tag) for call in CALLS}) == len(CALLS)


def test_sip_trunk_cdr_yields_its_ipv6_address_and_the_callers_codec():
    """An IPv6 address, two codecs, and a reference to the SIP Call-ID that is cut off: it is not the Call-ID."""
    call = CALLS[9]
    assert (call.source_address, call.codec, call.caller) == ("2001:db8::17", "G729", "+442071838750")
    assert call.notes == ("the caller sent G729 and the callee sent PCMU: the caller's codec was recorded",)
    assert call.call_id == "StandAloneCluster/1/48553"


def test_phone_cmr_maps_to_a_quality_report_for_its_leg():
    """All figures of a CMR, by the leg that it names."""
    part = PARTS[2]
    assert (part.platform, part.role, part.call, part.levels) == ("cucm-cmr", PartRole.QUALITY, None, None)
    assert (part.join, part.of_leg) == (("call-id", "StandAloneCluster/1/96010"), "28141601")
    assert part.qualities == (
        SourceQuality(
            Observer.UNKNOWN,
            1,
            SourceQualityReading(4350, 42_000, 12_000, 20_000, None),
            SourceQualityReading(3200, None, None, None, None),
            SourceQualityReading(4500, None, None, None, None),
            method=QualityMethod.MEASURED,
            band=AudioBand.NARROWBAND,
            kind=MosKind.LQ,
            packets_expected=5000,
            packets_lost=100,
        ),
    )


def test_cmrs_are_matched_to_their_call_and_observer():
    """Each CMR of the call is of one leg, whose end heard it; a report of a leg the call has not is not its own."""
    call = CALLS[1]
    assert [merge_key(part) == merge_key(call) for part in PARTS] == [False, False, True, True, False]
    heard = [qualities_for(call, part)[0].observer for part in PARTS[2:4]]
    assert heard == [Observer.CALLER, Observer.CALLEE]
    assert qualities_for(CALLS[6], PARTS[2]) == ()


def test_cmr_without_a_mos_yields_quality_only_from_network_figures():
    """0.0000 is no MOS, and so is an empty varVQMetrics, as from a gateway."""
    assert [part.qualities for part in (PARTS[0], PARTS[1])] == [(), ()]
    # Latency, jitter and loss are enough to calculate one.
    assert PARTS[4].qualities[0].average == SourceQualityReading(0, 8_000, 0, 0, None)


def test_negative_loss_is_zero_and_loss_without_packets_is_unknown():
    """Duplicates make the loss negative; without packets there is no rate of loss."""
    assert CMR.parse(cmr(numberPacketsLost="-3")).qualities[0].average.loss_ppm == 0
    quality = CMR.parse(cmr(numberPacketsLost="0", numberPacketsReceived="0", latency="0")).qualities[0]
    assert (quality.average.loss_ppm, quality.average.rtt_us, quality.packets_expected) == (None, None, 0)


def test_extremes_that_contradict_the_mean_are_left_out():
    quality = CMR.parse(cmr(varVQMetrics="MLQKav=4.0;MLQKmn=4.1;MLQKmx=3.9")).qualities[0]
    assert (quality.average.mos_milli, quality.lowest, quality.highest) == (4000, None, None)


def test_last_score_stands_in_for_a_missing_average():
    assert CMR.parse(cmr(varVQMetrics="MLQK=3.25; junk")).qualities[0].average.mos_milli == 3250


def test_cluster_and_latency_options_are_applied():
    """A name for the cluster keeps two of the same default name apart; CUBE's latency is a round trip."""
    call = make_cucm_cdr({"cluster": "wien"}).parse(CDR_ROWS[1])
    part = make_cucm_cmr({"cluster": "wien", "latency": "round-trip"}).parse(CMR_ROWS[2])
    assert call.call_id == "wien/1/96010"
    assert merge_key(part) == merge_key(call)
    assert part.qualities[0].average.rtt_us == 21_000


@pytest.mark.parametrize(
    ("options", "where"),
    [
        ({"cluster": 7}, "sources.cucm-cmr.cluster"),
        ({"latency": "x"}, "sources.cucm-cmr.latency"),
        ({"a": "b"}, "sources.cucm-cmr.a"),
    ],
)
def test_invalid_option_is_refused_by_name(options, where):
    with pytest.raises(ConfigError) as caught:
        make_cucm_cmr(options)
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("changes", "where"),
    [
        ({"cdrRecordType": "2"}, "cdrRecordType"),
        ({"globalCallID_callId": ""}, "globalCallID_callId"),
        ({"globalCallID_callId": "x"}, "globalCallID_callId"),
        ({"origLegCallIdentifier": ""}, "origLegCallIdentifier"),
        ({"dateTimeOrigination": ""}, "dateTimeOrigination"),
        ({"dateTimeOrigination": str(BASE_MS // 1000 + 8)}, "dateTimeOrigination"),
        ({"dateTimeDisconnect": "0"}, "dateTimeDisconnect"),
        ({"dateTimeDisconnect": str(BASE_MS // 1000 + 5)}, "dateTimeDisconnect"),
        ({"duration": "98"}, "duration"),
        ({"finalCalledPartyNumber": "4.42E+11"}, "finalCalledPartyNumber"),
        ({"GLOBALCALLID_CALLID": "1"}, "GLOBALCALLID_CALLID"),
    ],
)
def test_cdr_refused_by_field(changes, where):
    with pytest.raises(FieldError) as caught:
        CDR.parse(cdr(**changes))
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("changes", "where"),
    [
        ({"cdrRecordType": "1"}, "cdrRecordType"),
        ({"callIdentifier": "-1"}, "callIdentifier"),
    ],
)
def test_cmr_refused_by_field(changes, where):
    with pytest.raises(FieldError) as caught:
        CMR.parse(cmr(**changes))
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("changes", "name"),
    [
        ({"origIpv4v6Addr": "10.0.0"}, "origIpv4v6Addr"),
        ({"destCause_value": "busy"}, "destCause_value"),
        ({"origMediaCap_payloadCapability": "99999999999"}, "origMediaCap_payloadCapability"),
        ({"dateTimeConnect": "0"}, "duration"),
    ],
)
def test_invalid_optional_cdr_value_is_left_out_with_a_note(changes, name):
    """It is left out, and a note names it; a call that was never connected has the length of another."""
    call = CDR.parse(cdr(**changes))
    assert [note.partition(" left out: ")[0] for note in call.notes] == [name]
    assert bool(call.answer_ms) == ("dateTimeConnect" not in changes)


@pytest.mark.parametrize(
    ("changes", "name", "has_mos"),
    [
        ({"varVQMetrics": "MLQKav=good;MLQK=4.0"}, "varVQMetrics MLQKav", True),
        ({"varVQMetrics": "MLQKav=5.1"}, "varVQMetrics MLQKav", False),
        ({"jitter": "4294968"}, "jitter", True),
        ({"latency": "soon"}, "latency", True),
        ({"numberPacketsReceived": "many"}, "numberPacketsReceived", True),
    ],
)
def test_invalid_cmr_figure_is_left_out_with_a_note(changes, name, has_mos):
    part = CMR.parse(cmr(**changes))
    assert [note.partition(" left out: ")[0] for note in part.notes] == [name]
    assert [quality.average.mos_milli > 0 for quality in part.qualities] == [has_mos]


def test_signed_and_unsigned_cause_values_are_equivalent():
    """Causes of SIP responses from 600 on are above 2^31: some releases write them as numbers below zero."""
    ending = {"dateTimeConnect": "0", "duration": "0", "origCause_value": "0"}
    for value in ("-1577058283", "2717909013"):
        call = CDR.parse(cdr(**ending, destCause_value=value))
        assert (call.sip_code, call.q850_cause, call.released_by) == (603, 21, ReleasedBy.CALLEE)


def test_row_saved_by_a_spreadsheet_keeps_its_identity_and_times():
    """Identity and times are those of the row as CUCM wrote it."""
    call = CALLS[1]
    row = {name: f"{value}.0" if value.isdecimal() else value for name, value in json.loads(CDR_ROWS[1]).items()}
    saved = CDR.parse(json.dumps(row).encode())
    assert (saved.call_id, saved.from_tag, saved.legs) == (call.call_id, call.from_tag, call.legs)
    assert (saved.caller, saved.setup_ms, saved.end_ms, saved.codec) == (
        call.caller,
        call.setup_ms,
        call.end_ms,
        call.codec,
    )


def test_zero_duration_and_clocks_a_second_apart():
    """Connected for less than a second is answered; two processes' clocks may differ by one."""
    at_s = BASE_MS // 1000
    call = CDR.parse(cdr(dateTimeOrigination=str(at_s + 7), dateTimeDisconnect=str(at_s + 6), duration="0"))
    assert (call.setup_ms, call.answer_ms, call.end_ms, call.sip_code) == (*[BASE_MS + 6000] * 3, 200)


def test_unknown_codec_is_noted():
    call = CDR.parse(cdr(origMediaCap_payloadCapability="258", destMediaCap_payloadCapability="0"))
    assert (call.codec, call.notes) == ("", ("payload capability 258 has no RTP name: codec recorded as unknown",))


def test_conference_and_video_calls_are_recognised():
    assert CDR.parse(cdr(destConversationId="2222")).service is Service.CONFERENCE
    assert CDR.parse(cdr(origVideoCap_Codec="103", destVideoCap_Codec="103")).service is Service.VIDEO
    assert CDR.parse(cdr(origVideoCap_Codec="103")).service is None


def test_unanswered_call_without_a_cause_counts_as_abandoned():
    call = CDR.parse(cdr(dateTimeConnect="0", duration="0", origCause_value="0"))
    assert (call.sip_code, call.released_by) == (487, ReleasedBy.CALLER)


@pytest.mark.parametrize(
    ("value", "cause", "sip_code"),
    [
        (16, 16, 0),
        (129, 0, 0),
        (393216, 0, 0),
        (1174405137, 17, 486),
        (2717909013, 21, 603),
        (0x46000012, 18, 486),
        (0x1D000015, 21, 428),
        (0xA2000005, 5, 603),
        (0x00020000, 0, 0),
    ],
)
def test_clearing_cause_is_decoded_into_q850_cause_and_sip_code(value, cause, sip_code):
    assert (q850_of_clearing_cause(value), sip_of_clearing_cause(value)) == (cause, sip_code)


def test_q850_causes_map_to_sip_codes():
    assert [sip_of_cause(cause) for cause in (1, 17, 19, 102, 63)] == [404, 486, 480, 504, 500]


@pytest.mark.parametrize(
    ("number", "address"),
    [(-1139627840, "192.168.18.188"), (3155339456, "192.168.18.188"), (0, ""), (16777226, "10.0.0.1")],
)
def test_ipv4_address_is_decoded_from_a_signed_or_unsigned_integer(number, address):
    assert decode_ipv4(number) == address


def test_row_of_the_wrong_length_does_not_affect_other_rows():
    """A torn row becomes a document that says what is wrong with it; its neighbours are not touched."""
    lines = CDR_FILE.splitlines(keepends=True)
    rows = split_documents(CDR, b"".join([*lines[:3], lines[3][:80] + b"\n", lines[4]]))[0]
    assert len(rows) == 3
    with pytest.raises(FieldError, match="columns for 129 names"):
        CDR.parse(rows[1])
    assert [CDR.parse(rows[0]), CDR.parse(rows[2])] == [CALLS[0], CALLS[2]]


def test_crlf_bom_and_latin_1_bytes_are_tolerated():
    """Windows' line ends and byte order mark change nothing; a byte that is not UTF-8 is read as Latin-1."""
    body = b"\xef\xbb\xbf" + CDR_FILE.replace(b"\n", b"\r\n").replace(b'"1010"', b'"M\xfcller"', 1)
    rows = split_documents(CDR, body)[0]
    assert CDR.parse(rows[0]).caller == "Müller"
    assert rows[1:] == CDR_ROWS[1:]


def test_quoted_value_may_contain_a_line_break():
    body = CDR_FILE.replace(b'"1010","",', b'"1010","a\nb, ""c""",', 1)
    assert json.loads(split_documents(CDR, body)[0][0])["callingPartyUnicodeLoginUserID"] == 'a\nb, "c"'


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\n\n",
        b"a,b\n1,2\n",
        CMR_FILE,
        CDR_FILE.splitlines()[0],
        b"\n".join(CDR_FILE.splitlines()[:2]),
    ],
)
def test_file_without_cdr_rows_is_refused(body):
    with pytest.raises(EncodingError):
        split_documents(CDR, body)


def test_unreadable_input_is_refused_at_once():
    """Who hands a row in was answered 202, and the row was among the dead letters later."""
    for wrong in (
        {"dateTimeDisconnect": "x"},
        {"cdrRecordType": "2"},
        {"duration": "600"},
        {"globalCallID_callId": "0"},
    ):
        with pytest.raises(FieldError):
            CDR.validate_or_parse(cdr(**wrong))
    with pytest.raises(FieldError):
        CMR.validate_or_parse(cmr(callIdentifier=""))
    assert CDR.validate_or_parse(cdr(origIpv4v6Addr="x")).notes
    CMR.validate_or_parse(cmr(jitter="x"))


VALUES = st.text(alphabet="0123456789.:-=;e ", max_size=14) | st.text(max_size=5) | st.just("MLQKav=4.1")


@given(st.dictionaries(st.sampled_from(sorted(json.loads(CDR_ROWS[1]))), VALUES, max_size=6))
def test_damaged_cdr_never_crashes(changes):
    assert outcome(CDR.parse, cdr(**changes)) in {SourceCall, FieldError}


@given(st.dictionaries(st.sampled_from(sorted(json.loads(CMR_ROWS[2]))), VALUES, max_size=6))
def test_damaged_cmr_never_crashes(changes):
    assert outcome(CMR.parse, cmr(**changes)) in {SourcePart, FieldError}


@given(st.binary(max_size=200), st.integers(0, len(CDR_FILE)), st.sampled_from([(CDR, CDR_FILE), (CMR, CMR_FILE)]))
def test_corrupted_files_never_crash(noise, place, of):
    """Whatever is written into a file, each row is parsed or refused, or the file is."""
    adapter, body = of
    try:
        rows = split_documents(adapter, body[:place] + noise + body[place + len(noise) :])[0]
    except EncodingError:
        rows = [noise]
    for row in rows:
        assert outcome(adapter.parse, row) in {SourceCall, SourcePart, FieldError, EncodingError}


def outcome(parse, document: bytes) -> type:
    """Return the type of what parsing gave or raised; anything but a LedgerError gets out."""
    try:
        return type(parse(document))
    except LedgerError as error:
        return type(error)


def test_exported_cmr_with_both_sides_gives_the_qualities_of_two_cmrs():
    shared = ("cdrRecordType", "globalCallID_callManagerId", "globalCallID_callId", "globalCallId_ClusterID")
    figures = ("numberPacketsReceived", "numberPacketsLost", "jitter", "latency", "varVQMetrics")
    caller, callee = (json.loads(row) for row in CMR_ROWS[2:4])
    row = {name: caller[name] for name in shared}
    row |= {"origlegcallIdentifier": caller["callIdentifier"], "destlegidentifier": callee["callIdentifier"]}
    row |= {side + name: cells[name] for side, cells in (("orig", caller), ("dest", callee)) for name in figures}
    (document,) = split_documents(CMR, f"{','.join(row)}\n{','.join(row.values())}\n".encode())[0]
    expected = tuple(quality for part in PARTS[2:4] for quality in qualities_for(CALLS[1], part))
    assert qualities_for(CALLS[1], CMR.parse(document)) == expected
    row["destlegidentifier"] = "1"
    assert qualities_for(CALLS[1], CMR.parse(json.dumps(row).encode())) == ()

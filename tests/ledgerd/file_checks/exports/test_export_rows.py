"""Every row of an export becomes a call, with the identity that earlier releases gave it."""

import json
from hashlib import sha256

import pytest

from ledger.errors import FieldError
from ledgerd.agent.building.build_results import BuiltRecord, content_hash_input
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from tests.ledgerd.agent.building.builder_kit import PROFILES, make_builder
from tests.ledgerd.file_checks.exports.kit import START, at, calls_of, documents_of, row, write

START_MS = int(START.timestamp()) * 1000


def identity(occurrence, seconds=600):
    facts = [START_MS, START_MS + 1000 * seconds, "+442079460000", "+33199001234", occurrence]
    return "row-" + sha256(json.dumps(facts, separators=(",", ":")).encode()).hexdigest()[:32]


STORED_BY_1_3 = (
    '{"Call ID":"call-00000000@example.com","Connect Time":"2026-11-20 08:00:07","Duration (sec)":"600",'
    '"CLI":"+33199001234","CLD":"+442079460000","Orig IP":"192.0.2.1","Term IP":"198.51.100.2",'
    f'"src_ip":"192.0.2.1","dst_ip":"198.51.100.2","as_read":{{"setup_ms":{START_MS},"answer_ms":{START_MS},'
    f'"end_ms":{START_MS + 600_000},"called":"+442079460000","caller":"+33199001234",'
    f'"call_id":"call-00000000@example.com","leg":null,"identity":"{identity(1)}"}},'
    '"called_as_written":"+442079460000"}'
)


def test_second_pass_has_its_own_identity_and_a_repeated_row_does_not(tmp_path):
    again = row(**{"Orig IP": "192.0.2.7", "Term IP": "198.51.100.7"})
    calls = calls_of(write(tmp_path / "calls.csv", [row(), row(), again, again, row()]))
    assert [call.from_tag for call in calls] == [identity(n) for n in (1, 1, 2, 2, 1)]
    assert {call.call_id for call in calls} == {"call-00000000@example.com"}


def test_agent_without_a_router_records_a_repeated_row_once_and_a_second_pass(tmp_path, monkeypatch):
    rows = [row(Line=1), row(Line=2), row(Line=3, **{"Orig IP": "192.0.2.7"})]
    builder, now_ms = make_builder(PROFILES[0]), START_MS + 3_600_000
    frames = [
        Frame(1, now_ms, DocumentKind.MAPPED, each.document) for each in documents_of(write(tmp_path / "a.csv", rows))
    ]
    assert [isinstance(result, BuiltRecord) for result in builder.build_all(frames, now_ms)] == [True, False, True]


def test_equal_rows_without_call_id_are_separate_calls(tmp_path):
    calls = calls_of(write(tmp_path / "calls.csv", [row(**{"Call ID": None})] * 3))
    assert [(call.call_id, call.from_tag) for call in calls] == [(identity(n), identity(n)) for n in (1, 2, 3)]


def test_row_that_release_1_3_dropped_is_numbered_after_those_that_it_recorded(tmp_path):
    cells = [("7", "192.0.2.1"), ("7", "192.0.2.7"), ("8", "192.0.2.1")]
    rows = [row(**{"Call ID": short_id, "Orig IP": address}) for short_id, address in cells]
    assert [call.from_tag for call in calls_of(write(tmp_path / "calls.csv", rows))] == [identity(n) for n in (1, 3, 2)]


def test_row_is_the_same_call_as_its_document_from_release_1_3(tmp_path):
    (call,) = calls_of(write(tmp_path / "calls.csv", [row()]))
    earlier = export_adapter().parse(export_adapter().document_of(STORED_BY_1_3.encode()))
    assert content_hash_input(call.platform, call.raw) == f"export@UTC/{STORED_BY_1_3}"
    call.raw = STORED_BY_1_3
    assert call == earlier


@pytest.mark.parametrize(
    ("old", "new"),
    [(f'"end_ms":{START_MS + 600_000}', '"end_ms":5'), ('"setup_ms":', '"setup_ms":-'), ("as_read", "x")],
)
def test_damaged_document_is_refused(old, new):
    with pytest.raises(FieldError):
        export_adapter().parse(export_adapter().document_of(STORED_BY_1_3.replace(old, new).encode()))


@pytest.mark.parametrize(
    ("time", "seconds", "step_ms"),
    [(at(0), "61", 1000), (f"{at(0)}.123", "61", 1000), (f"{at(0)}.123", "61.457", 1), (at(0)[:-3], "61", 60_000)],
)
def test_time_step_is_that_of_the_less_precise_column(tmp_path, time, seconds, step_ms):
    (call,) = calls_of(write(tmp_path / "calls.csv", [row(seconds=seconds, **{"Connect Time": time})]))
    assert call.time_step_ms == step_ms

"""Whatever field a private value stands in, no error of any adapter quotes it."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ledger.errors import EncodingError, FieldError
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.masked_errors import mask_values
from ledgerd.cdr.platforms.parsed_calls import SourcePart
from ledgerd.cdr.platforms.registry import Adapters
from tests.ledgerd.cdr.documents import split_documents

FIXTURES = Path(__file__).parents[2] / "fixtures"
NUMBER, NATIONAL, PERSON, CALL_ID = "+447700900123", "07700900123", "zelda", "qqxz.7f3a@pbx.test"
PLANTED: tuple[Any, ...] = (NUMBER, NATIONAL, 447700900123, f"sip:{PERSON}@qqxz.test", CALL_ID, [NUMBER], {NUMBER: 1})
TELLING = re.compile("7009|7700|zelda|qqxz", re.IGNORECASE)
SAMPLES = {
    "kamailio": "kamailio-5.6.3-acc_json-cdr.jsonl",
    "kamailio-acc": "kamailio-5.6.3-acc_json-transactions.jsonl",
    "rtpengine": "rtpengine-10.5.3-query.json",
    "freeswitch": "freeswitch/busy.cdr.json",
    "freeswitch-xml": "freeswitch/busy.cdr.xml",
    "asterisk": "asterisk/Master.csv",
    "asterisk-json": "asterisk/cdr.jsonl",
    "opensips": "opensips/events.jsonl",
    "cucm-cdr": "cucm/cdr_StandAloneCluster_01_202611211506_17",
    "cucm-cmr": "cucm/cmr_StandAloneCluster_01_202611211506_18",
    "vq-report": "vq-reports/rfc6035-session.txt",
}
ADAPTERS = {name: adapter for name, adapter in Adapters().by_name.items() if name in SAMPLES}


def sample_of(name: str, adapter: Adapter) -> bytes:
    """Return one good document of a platform."""
    body = (FIXTURES / SAMPLES[name]).read_bytes()
    if SAMPLES[name].endswith(".jsonl"):
        body = body.splitlines()[0]
    return split_documents(adapter, body)[0][0]


def planted_in(value: Any, plant: Any) -> Iterator[Any]:
    """Yield a JSON value with ``plant`` in the place of each of its leaves, and for each name of a member."""
    yield plant
    if isinstance(value, dict):
        for name, member in value.items():
            yield {**{other: kept for other, kept in value.items() if other != name}, str(plant): member}
            for changed in planted_in(member, plant):
                yield {**value, name: changed}
    elif isinstance(value, list):
        for index, item in enumerate(value):
            for changed in planted_in(item, plant):
                yield [*value[:index], changed, *value[index + 1 :]]


def documents_with(sample: bytes, plant: Any) -> Iterator[bytes]:
    """Yield a document with ``plant`` in the place of each of its values."""
    try:
        value = msgspec.json.decode(sample)
    except msgspec.DecodeError:
        text = sample.decode()
        for found in re.finditer(r'(?<=[:=>,"])[^\s:=<>,;"]+', text):
            yield f"{text[: found.start()]}{plant}{text[found.end() :]}".encode()
    else:
        for changed in planted_in(value, plant):
            yield msgspec.json.encode(changed)


def faults_of(adapter: Adapter, document: bytes) -> Iterator[EncodingError]:
    """Yield what an adapter has to say against a document."""
    for read in (adapter.validate_or_parse, adapter.parse):
        try:
            read(document)
        except EncodingError as error:
            yield error


def faults_of_body(adapter: Adapter, body: bytes) -> Iterator[EncodingError]:
    """Yield what an adapter has to say against a post."""
    try:
        documents, _ = split_documents(adapter, body)
    except EncodingError as error:
        yield error
        return
    for document in documents:
        yield from faults_of(adapter, document)


def notes_of(adapter: Adapter, document: bytes) -> tuple[str, ...]:
    """Return what an adapter left out of a document."""
    try:
        source = adapter.parse(document)
    except EncodingError:
        return ()
    return source.notes or (source.call.notes if isinstance(source, SourcePart) and source.call else ())


@pytest.mark.parametrize("name", ADAPTERS)
@pytest.mark.slow
def test_no_error_or_note_quotes_a_field_value(name: str) -> None:
    adapter = ADAPTERS[name]
    sample = sample_of(name, adapter)
    seen = 0
    for plant in PLANTED:
        for document in documents_with(sample, plant):
            for fault in faults_of(adapter, document):
                assert fault.where
                assert not TELLING.search(fault.sentence()), fault.sentence()
                seen += 1
            for note in notes_of(adapter, document):
                assert not TELLING.search(note), note
                seen += 1
    assert seen > 5


@pytest.mark.parametrize("name", Adapters().by_name)
@pytest.mark.parametrize("body", [f"{NUMBER}", f'"{PERSON}', f"{{{PERSON}: 1}}", f'a,"{NUMBER}\n', f"<{PERSON}>"])
def test_no_error_quotes_an_invalid_body(name: str, body: str) -> None:
    adapter = Adapters().by_name[name]
    said = [fault.sentence() for fault in faults_of_body(adapter, body.encode())]
    assert [sentence for sentence in said if TELLING.search(sentence)] == []


@pytest.mark.parametrize(
    "actual",
    [
        "1024",
        "70000 bytes",
        "1795231127494 ms",
        "none",
        "an empty string",
        "list",
        "JSON is malformed (byte 12)",
        "JSON is malformed: expected ',' or '}' (byte 66)",
        "Input data was truncated",
        "Invalid UTF-8 encoded string",
        "None",
        "unexpected end of data",
        "',' expected after '\"'",
        "131 columns for 129 names",
    ],
)
def test_adapters_own_error_messages_are_not_masked(actual: str) -> None:
    error = mask_values(FieldError("wrong", where="mos", expected="10 to 50", actual=actual, hint="mend it"))
    assert error.sentence() == f"mos: wrong (expected 10 to 50, found {actual}). mend it"


@pytest.mark.parametrize(
    ("actual", "form"), [("2026-11-21 24:00", "0000-00-00 00:00"), (NUMBER, "+000000000000"), ("Füße", "xxxx")]
)
def test_only_the_shape_of_a_value_is_shown(actual: str, form: str) -> None:
    assert mask_values(FieldError("not a time", where="start", actual=actual)).actual == form


def test_masking_preserves_the_error_type() -> None:
    assert type(mask_values(FieldError("x", actual="y"))) is FieldError
    assert type(mask_values(EncodingError("x", actual="y"))) is EncodingError


def test_masking_wrapper_keeps_the_adapters_capabilities() -> None:
    """A file of CSV that a mapping explains is cut by its rows."""
    adapters = Adapters({"mapped": {"ast": {"preset": "asterisk", "timezone": "Europe/Vienna"}}})
    table = adapters.by_name["ast"].table
    assert table is not None
    assert table.columns[:2] == ("accountcode", "src")

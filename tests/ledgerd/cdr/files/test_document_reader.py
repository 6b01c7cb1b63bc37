"""Texts read some at a time: however they come, the documents are those of the whole text."""

import contextlib
import io
import json
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import EncodingError
from ledgerd.agent.sources.spooler import find_fault
from ledgerd.cdr.files import document_reader
from ledgerd.cdr.files.document_reader import (
    check_supports_growing_files,
    detect_growing_format,
    read_documents,
)
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX, Adapter
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.cdr.platforms.mapping.mapping_file import parse_mapping
from ledgerd.cdr.platforms.registry import Adapters
from tests.ledgerd.cdr.documents import split_documents

FIXTURES = Path(__file__).parents[2] / "fixtures"
ADAPTERS = Adapters({"mapped": {f"my-{name}": {"preset": name} for name in ("3cx", "asterisk")}}).by_name
CDR = b'{"call_id":"c%d","from_tag":"f","start_time":"10","end_time":"11"}'
FILES = [
    ("asterisk", "asterisk/Master.csv"),
    ("asterisk", "asterisk/cdr_custom.csv"),
    ("asterisk-json", "asterisk/cdr.jsonl"),
    ("freeswitch", "freeswitch/a-leg.cdr.json"),
    ("freeswitch-xml", "freeswitch/a-leg.cdr.xml"),
    ("cucm-cdr", "cucm/cdr_StandAloneCluster_01_202611211506_17"),
    ("cucm-cmr", "cucm/cmr_StandAloneCluster_01_202611211506_18"),
    ("my-3cx", "mapped/3cx-cdr.log"),
    ("my-asterisk", "mapped/Master.csv"),
    ("rtpengine", "rtpengine-13-query.json"),
]


def trickle(data: bytes, size: int) -> Callable[[int], bytes]:
    """Return a read that never gives more than ``size`` bytes."""
    stream = io.BytesIO(data)
    return lambda wanted: stream.read(min(wanted, size))


def documents_in(adapter: Adapter, data: bytes, size: int = 1 << 20) -> list[bytes]:
    return [one.document for piece in read_documents(adapter, trickle(data, size)) for one in piece.found]


@pytest.mark.parametrize("size", [7, 1 << 20])
@pytest.mark.parametrize(("name", "file"), FILES)
def test_streamed_file_yields_the_same_documents_as_a_single_post(
    name: str, file: str, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    adapter, data = ADAPTERS[name], (FIXTURES / file).read_bytes()
    expected = split_documents(adapter, data)[0]
    assert documents_in(adapter, data, size) == expected
    monkeypatch.setattr(document_reader, "READ_BYTES", 200)
    assert documents_in(adapter, data, size) == expected


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-8-sig"])
@pytest.mark.parametrize(("name", "file"), [one for one in FILES if one[0] != "freeswitch-xml"])
def test_a_file_is_the_same_in_every_encoding(name: str, file: str, encoding: str) -> None:
    """As PowerShell and Excel write it; without an order mark its zeros tell."""
    adapter, data = ADAPTERS[name], (FIXTURES / file).read_bytes()
    assert documents_in(adapter, data.decode().encode(encoding), 999) == documents_in(adapter, data)


@pytest.mark.parametrize(("name", "file"), FILES)
def test_each_chunk_parses_to_the_same_documents_on_its_own(
    name: str, file: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``ledgerctl feed`` hands pieces to an agent that knows nothing of the rest."""
    monkeypatch.setattr(document_reader, "READ_BYTES", 2000)
    adapter, data = ADAPTERS[name], (FIXTURES / file).read_bytes()
    for piece in read_documents(adapter, io.BytesIO(data).read):
        assert documents_in(adapter, piece.body) == [one.document for one in piece.found]


def test_json_documents_are_found_in_every_supported_layout() -> None:
    documents = [CDR % number for number in range(1200)]
    kamailio = ADAPTERS["kamailio"]
    for text in (
        b"\n".join(documents),
        b"".join(documents),
        b",\n".join(documents) + b",",
        b"\xef\xbb\xbf [" + b" ,\n".join(documents) + b"]\n",
        b"[" + b",".join(documents) + b",]",
        b'{"cdr": [\n' + b",\n".join(documents) + b"\n]}",
        b'{"status": "ok", "answer": {"total": 1200, "calls": [' + b",".join(documents) + b"]}}",
        b'{"cdr": [' + b",\n".join(documents) + b",",
    ):
        assert documents_in(kamailio, text) == documents, text[:60]
    assert documents_in(kamailio, b"{\n" + documents[0][1:]) == [b"{\n" + documents[0][1:]]
    assert documents_in(kamailio, b" \n") == []


def test_nested_object_is_not_a_separate_call() -> None:
    """A bad call with the one that it came from: that one is not handed in."""
    bad = {"call_id": "", "from_tag": "f", "start_time": "10", "end_time": "11", "before": json.loads(CDR % 1)}
    document = json.dumps(bad).encode()
    assert documents_in(ADAPTERS["kamailio"], document) == [document]


def test_a_list_of_bad_calls_is_refused_call_by_call() -> None:
    bad = b'{"from_tag":"f","start_time":"10","end_time":"11","duration":"1"}'
    assert documents_in(ADAPTERS["kamailio"], b'{"cdr":[%b,%b]}' % (bad, bad)) == [bad, bad]


def test_a_bad_call_in_an_envelope_is_refused_for_its_own_fault() -> None:
    """The envelope of an event or a queue has no members of a call: that is not what is wrong."""
    bad = (CDR % 1).replace(b'"start_time":"', b'"start_time":"x')
    assert bad != CDR % 1
    envelope = json.dumps({"topic": "cdr", "payload": bad.decode()}).encode()
    assert documents_in(ADAPTERS["kamailio"], envelope) == [bad]


def test_mapped_document_is_not_split_as_an_array() -> None:
    document = b'["my-asterisk",{"src":"1"}]'
    assert documents_in(ADAPTERS["mapped"], document) == [document]
    assert documents_in(ADAPTERS["mapped"], b"[" + document + b"," + document + b"]") == [document] * 2


ROWS = b"".join(b"c%d;1795231128;5\n" % number for number in range(250))


def of_spreadsheet(top: str, columns: Sequence[str]) -> MappedAdapter:
    """Return an adapter of files with a call in each row: identity, begin, seconds."""
    call_id, setup, duration = columns
    call = f'call_id = "{call_id}"\nsetup = {{ column = "{setup}", time = "epoch" }}\nduration = "{duration}"'
    return MappedAdapter(parse_mapping("sheet", f'delimiter = ";"\n{top}\n[call]\n{call}', "here"))


@pytest.mark.parametrize("empty", [b"\n", b";;\n", b'"";" ";\n'])
def test_an_empty_row_under_a_title_costs_no_call(empty: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """It counted as one to be left out: the first row of every piece went with the title."""
    monkeypatch.setattr(document_reader, "READ_BYTES", 500)
    for top, columns, text in (
        ("header = false\nskip_lines = 2", "123", b"November;;\n" + empty + b"id;at;secs\n" + ROWS),
        ("", ("id", "at", "secs"), empty + b"id;at;secs\n" + ROWS),
    ):
        assert len(documents_in(of_spreadsheet(top, columns), text)) == 250


def test_lines_are_counted_as_an_editor_does(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(document_reader, "READ_BYTES", 30)
    adapter = of_spreadsheet("", ("id", "at", "secs"))
    rows = b'\r\nCalls\r\n"id\r\n";at;secs\r\na;10;1\r\n\r\nb;10;1\r\n"c\r\nd";10;1\r\ne;10;1'
    for text in (rows, rows.replace(b"\r\n", b"\n"), rows.replace(b"\r\n", b"\r")):
        found = [one for piece in read_documents(adapter, io.BytesIO(text).read) for one in piece.found]
        assert [one.line for one in found] == [5, 7, 8, 10]
    text = b'{"call_id":"a"}\n\n\n[\n{"call_id":"b"}\n]'
    assert [
        one.line for piece in read_documents(ADAPTERS["kamailio"], io.BytesIO(text).read) for one in piece.found
    ] == [1, 5]


@pytest.mark.parametrize("source", ["asterisk", "sheet"])
def test_quoted_last_row_without_a_newline_is_read_in_full(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a line end behind it, and with one between its quotes, it was cut where a piece ends."""
    monkeypatch.setattr(document_reader, "READ_BYTES", 100)
    adapter = of_spreadsheet("header = false\nragged = true", "123") if source == "sheet" else ADAPTERS[source]
    data = b'"a";10;5\n' * 99 + b'"b";10;5;"two\nlines"'
    data = data if source == "sheet" else data.replace(b";", b",")
    assert documents_in(adapter, data) == split_documents(adapter, data)[0]
    assert len(documents_in(adapter, data)) == 100


def test_bad_row_does_not_affect_other_rows() -> None:
    adapter = ADAPTERS["kamailio"]
    found = documents_in(adapter, b"\n".join([CDR % 1, b"{not json", CDR % 2]))
    assert [(one, find_fault(adapter, one) is None) for one in found] == [
        (CDR % 1, True),
        (b"{not json", False),
        (CDR % 2, True),
    ]


@pytest.mark.parametrize("torn", [b'd":"c0","from_tag":"f"}', b'{"call_id":"c', b'{"a":1,'])
@pytest.mark.parametrize("name", ["kamailio", "opensips"])
def test_bad_first_line_does_not_affect_the_rest_of_the_file(name: str, torn: bytes) -> None:
    """As a crash or a cut log leaves it: the whole file was refused, for it seemed to be one document."""
    good = [b'{"callid":"%d"}' % number for number in range(1500)]
    assert documents_in(ADAPTERS[name], b"\n".join([torn, *good])) == [torn, *good]
    assert documents_in(ADAPTERS[name], b"\0\0\0\n" + b"\n".join(good)) == good


def test_file_in_the_wrong_format_is_rejected_as_a_whole() -> None:
    with pytest.raises(EncodingError, match="unrecognised file format"):
        documents_in(ADAPTERS["cucm-cdr"], b"a,b\n1,2\n3,4\n")
    with pytest.raises(EncodingError, match="not valid JSON"):
        documents_in(ADAPTERS["kamailio"], b"a,b\n1,2\n3,4\n")


def test_non_streamable_input_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(document_reader, "WHOLE_BYTES_MAX", 100)
    assert documents_in(ADAPTERS["kamailio"], b"[" + CDR % 1 + b"]") == [CDR % 1]
    with pytest.raises(EncodingError, match="at most 100 bytes"):
        list(read_documents(ADAPTERS["kamailio"], trickle(b"[" + CDR % 1 + b"]" + b" " * 50, 8)))


def test_oversized_line_is_consumed_without_waiting_for_its_end() -> None:
    """Waiting for its end would take all the memory."""
    reader = detect_growing_format(ADAPTERS["asterisk"], b"a,b\n").reader
    data = b"x" * (DOCUMENT_BYTES_MAX + 1)
    assert reader.read_part(data, 1, is_end=False).size == len(data)
    assert reader.read_part(data[1:], 1, is_end=False).size == 0


@pytest.mark.parametrize("long", [DOCUMENT_BYTES_MAX + 1, 3 * DOCUMENT_BYTES_MAX])
def test_oversized_line_counts_as_one_line_and_spares_its_neighbours(long: int) -> None:
    rows = b"id;at;secs\na;10;1\n" + b"b" * long + b";10;1\nc;10;1\n"
    cdrs = b"\n".join((CDR % 1, CDR.replace(b"%d", b"x" * long), CDR % 3))
    for adapter, data, first in ((of_spreadsheet("", ("id", "at", "secs")), rows, 2), (ADAPTERS["kamailio"], cdrs, 1)):
        found = [one for piece in read_documents(adapter, io.BytesIO(data).read) for one in piece.found]
        assert [one.line for one in found if len(one.document) < 1_000] == [first, first + 2]
        assert {one.line for one in found} == {first, first + 1, first + 2}


@pytest.mark.parametrize("name", ["freeswitch-xml", "vq-report", "mapped"])
def test_formats_without_rows_cannot_be_followed(name: str) -> None:
    with pytest.raises(EncodingError, match="cannot be followed"):
        check_supports_growing_files(ADAPTERS[name])


@given(st.sampled_from(FILES), st.binary(max_size=40), st.integers(0, 20_000), st.integers(1, 400))
def test_damaged_files_never_crash(file: tuple[str, str], noise: bytes, place: int, size: int) -> None:
    """Whatever is written into a file, its documents are read or refused, or the file is."""
    adapter, data = ADAPTERS[file[0]], (FIXTURES / file[1]).read_bytes()
    place %= len(data)
    with contextlib.suppress(EncodingError):
        for document in documents_in(adapter, data[:place] + noise + data[place + len(noise) :], size):
            find_fault(adapter, document)

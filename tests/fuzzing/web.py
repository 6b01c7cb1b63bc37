"""Fuzz targets for HTTP requests from proxies and browsers, and for nodes' responses."""

from __future__ import annotations

import csv
import json
import re
from functools import cache
from random import Random
from typing import Final
from urllib.parse import parse_qsl

from ledger.cdr import QualityMethod
from ledger.codec import encode
from ledger.commitment import PRIVATE_FIELDS
from ledger.errors import ConfigError, EncodingError, FieldError, InputError
from ledger.readable_json import parse_json, to_readable
from ledgerd.base.http.errors import ApiError
from ledgerd.base.http.form_fields import parse_form
from ledgerd.base.http.messages import TokenCheck, check_query
from ledgerd.client.errors import LedgerdError
from ledgerd.client.live_events import EventReader
from ledgerd.client.node_requests import Answer, is_temporary, json_of_success
from ledgerd.file_checks.calls.switch_records import RecordConverter
from ledgerd.file_checks.verdict.choices import SWITCHES
from ledgerd.file_checks.verdict.profiles import Profile, format_profile, parse_profile, switch_profile
from ledgerd.node.api.ingest.record_parsing import _parts_of_json
from ledgerd.node.api.records.filters import read_filters
from ledgerd.node.api.records.search_pages import PageToken, _read_token, _write_token
from tests.fuzzing.files import folder_with
from tests.fuzzing.target import Target
from tests.ledger.record_samples import good_record
from tests.ledgerd.base.http.http_peer import Peer, post
from tests.ledgerd.file_checks.exports.switch_kit import WRITERS, model

CHUNKED: Final = b"POST /c HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\nT: x\r\n\r\n"
GET: Final = b"GET /two?uuid=1 HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer lt_1\r\n\r\n"
FIELDS: Final = frozenset({"caller", "call_id", "id"})
FILTERS: Final = b"from=2026-11-24T10:00:00Z&carrier=alba&sip=4xx&mos_below=3.5&codec=opus&zone=GB&service=voice"
EVENTS: Final = b': ping\ndata: {"event":"final",\r\ndata:"height":7}\n\nid: 1\ndata: 3\n\n'
PROBLEM: Final = {"type": "urn:ledgerd:problem:busy", "title": "Busy", "status": 503, "detail": "later", "where": "x"}
QUERY: Final = bytes(8)
DATE: Final = re.compile(rb"Date: [^\r]+")
TOO_LONG: Final = re.compile(rb"HTTP/1.1 (413|431) ")


def answers_to(*parts: bytes) -> bytes:
    """Return what the agent's server answers to a stream that comes in parts, without the time."""
    peer = Peer()
    peer.echo.body_bytes_max = 1 << 20
    for part in parts:
        peer.connection.data_received(part)
    return DATE.sub(b"", peer.pipe.written)


def check_server(data: bytes) -> None:
    """Have a stream read at once, and cut in two: the answers must be the same.

    But for what is too long: it is refused as soon as that is known.
    """
    middle = len(data) // 2
    at_once, in_two = answers_to(data), answers_to(data[:middle], data[middle:])
    assert at_once == in_two or TOO_LONG.search(at_once + in_two)


def check_form(data: bytes) -> None:
    """Read a form as the standard library reads it, or refuse it."""
    try:
        found = parse_form(data, FIELDS)
    except FieldError:
        return
    assert found == dict(parse_qsl(data.decode("utf-8", "replace"), keep_blank_values=True))


def check_authorization(data: bytes) -> None:
    """Look for the token in a header."""
    TokenCheck([]).check(data)


def check_filters(data: bytes) -> None:
    """Read the filters of a search for records."""
    read_filters(dict(parse_qsl(data.decode("utf-8", "replace"))), {"alba", "bora"})


def check_page(data: bytes) -> None:
    """Read what names a page of records."""
    _read_token(data.decode("utf-8", "replace"), QUERY, 100)


def records() -> list[bytes]:
    """Return a record as programs hand it in, with its private part."""
    private = {name: {"salt": "00" * 32, "value": "x"} for name in PRIVATE_FIELDS}
    record = to_readable(good_record(Random(1), QualityMethod.G107))
    return [json.dumps({"record": record, "private": private}).encode()]


def check_record(data: bytes) -> None:
    """Read a record of JSON: what it says is written as it was read."""
    record, private = _parts_of_json(parse_json(data), 2)
    assert _parts_of_json({"record": to_readable(record)}, 2)[0] == record
    encode((record, private))


def check_answer(data: bytes) -> None:
    """Read the answer of a node, or of something that stands before it."""
    for status in (200, 400, 503):
        answer = Answer("http://node.test", status, data)
        is_temporary(answer)
        try:
            json_of_success(answer, "/v1/head")
        except LedgerdError as error:
            str(error).encode()


def check_events(data: bytes) -> None:
    """Read a stream of events."""
    reader = EventReader()
    for line in data.splitlines(keepends=True):
        reader.read(line)


PROFILE = b'country = "44"\nwhere = ["trunk=a"]\nincrement = "60/1"\ntimezone = "UTC"\n[columns]\ncalled = "B"\n'


def check_profile(data: bytes) -> None:
    """Read a supplier profile, which must stay the same when it is saved and read again."""
    profile = parse_profile(data, "profile")
    assert parse_profile(format_profile(profile).encode(), "profile") == profile


def switch_profiles() -> list[bytes]:
    return [format_profile(Profile(switch_profile(name))).encode() for name in SWITCHES]


def switch_records() -> list[bytes]:
    return [WRITERS[name](model(count=3)).encode() for name in ("oracle", "ribbon", "sansay")]


def check_switch_records(data: bytes) -> None:
    """Convert records with each layout that they fit, and find a row for each line that was not ignored."""
    for converter in record_converters():
        if converter.recognises(data.decode("utf-8", "replace").splitlines()):
            with folder_with("calls", data) as folder:
                counts = converter.convert("calls", [folder / "calls"], folder / "table", called_column="")
                with (folder / "table").open(encoding="utf-8", newline="") as table:
                    assert len(list(csv.reader(table))) == 1 + counts.calls + counts.unfit


@cache
def record_converters() -> list[RecordConverter]:
    layouts = (switch_profile(name).layout for name in SWITCHES)
    return [RecordConverter(layout) for layout in layouts if layout is not None and layout.records]


TARGETS: Final = (
    Target("http-server", lambda: [GET, CHUNKED, post(b"x=1") + post(b""), post(b"x", "/forbidden")], check_server),
    Target("http-form", lambda: [b"caller=%2b44&call_id=1%40a+b&id=", b"caller=\xc3\xa9"], check_form),
    Target("http-authorization", lambda: [b"Bearer lt_1", b"Basic YTpsdF8x"], check_authorization, (ApiError,)),
    Target("http-query", lambda: [b"id=1&caller=%2b44"], lambda data: check_query(data, FIELDS), (FieldError,)),
    Target("record-filters", lambda: [FILTERS], check_filters, (EncodingError,)),
    Target("record-page", lambda: [_write_token(PageToken(QUERY, 7, 1, 2)).encode()], check_page, (FieldError,)),
    Target("json-record", records, check_record, (EncodingError,)),
    Target("client-answer", lambda: [json.dumps(PROBLEM).encode(), b'{"final":{"height":1}}'], check_answer),
    Target("client-events", lambda: [EVENTS], check_events),
    Target("supplier-profile", lambda: [PROFILE, *switch_profiles()], check_profile, (ConfigError,)),
    Target("switch-records", switch_records, check_switch_records, (InputError,)),
)

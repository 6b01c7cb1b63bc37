"""Fuzz targets for HTTP requests from proxies and browsers, and for nodes' responses."""

import csv
import json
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
from ledgerd.base.http.messages import TokenCheck, parse_form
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
from tests.ledgerd.file_checks.exports.switch_kit import WRITERS, model

FIELDS: Final = frozenset({"caller", "call_id", "id"})
FILTERS: Final = b"from=2026-11-24T10:00:00Z&carrier=alba&sip=4xx&mos_below=3.5&codec=opus&zone=GB&service=voice"
EVENTS: Final = b': ping\ndata: {"event":"final",\r\ndata:"height":7}\n\nid: 1\ndata: 3\n\n'
PROBLEM: Final = {"type": "urn:ledgerd:problem:busy", "title": "Busy", "status": 503, "detail": "later", "where": "x"}
QUERY: Final = bytes(8)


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
    Target("http-authorization", lambda: [b"Bearer lt_1", b"Basic YTpsdF8x"], check_authorization, (ApiError,)),
    Target("http-query", lambda: [b"id=1&caller=%2b44"], lambda data: parse_form(data, FIELDS), (FieldError,)),
    Target("record-filters", lambda: [FILTERS], check_filters, (EncodingError,)),
    Target("record-page", lambda: [_write_token(PageToken(QUERY, 7, 1, 2)).encode()], check_page, (FieldError,)),
    Target("json-record", records, check_record, (EncodingError,)),
    Target("client-answer", lambda: [json.dumps(PROBLEM).encode(), b'{"final":{"height":1}}'], check_answer),
    Target("client-events", lambda: [EVENTS], check_events),
    Target("supplier-profile", lambda: [PROFILE, *switch_profiles()], check_profile, (ConfigError,)),
    Target("switch-records", switch_records, check_switch_records, (InputError,)),
)

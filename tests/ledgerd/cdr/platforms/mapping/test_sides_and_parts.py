"""A mapping can describe the outgoing side, failed attempts and partial records."""

import json

import pytest

from ledger.errors import ConfigError
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.cdr.platforms.mapping.mapping_file import parse_mapping
from ledgerd.cdr.platforms.parsed_calls import PARTIAL, OutgoingSide
from ledgerd.cdr.rows.parts import AMBIGUOUS_REPEAT, join_partial_records

CALL = """format = "json"
[call]
call_id = "id"
callee = { column = "to", optional = true }
setup = { column = "at", time = "epoch" }
duration = "seconds"
talk = "talk"
"""


def read(mapping, *rows):
    adapter = MappedAdapter(parse_mapping("switch", CALL + mapping, "switch.toml"))
    usual = {"id": "a@example.com", "to": "+442079460100", "at": 1_795_000_000}
    documents = (json.dumps(usual | {"seconds": row.get("talk", 1), "talk": 0} | row).encode() for row in rows)
    return [adapter.parse(adapter.document_of(document)) for document in documents]


def test_failed_attempts_have_their_own_identity_and_the_suppliers_outcome():
    mapping = """last_attempt = "last"
        sip_code = "code"
        lrn = "rn"
        post_dial = { column = "pdd", unit = "s" }
        [outgoing]
        callee = "sent"
        sip_code = "their_code"
        post_dial = { column = "their_pdd", unit = "ms" }"""
    failed = {"last": 0, "code": 480, "their_code": 503, "pdd": "2.5", "their_pdd": 90, "sent": "77442079460100"}
    first, second, last = read(mapping, failed, failed | {"their_pdd": 70}, failed | {"last": 1, "rn": "2125550000"})
    assert [(call.is_attempt, call.sip_code, call.post_dial_ms) for call in (first, second, last)] == [
        (True, 503, 90),
        (True, 503, 70),
        (False, 480, 2500),
    ]
    assert len({call.invite_cseq for call in (first, second, last)}) == 3
    assert (last.lrn, last.outgoing) == (
        "2125550000",
        OutgoingSide(callee=failed["sent"], sip_code=503, post_dial_ms=90),
    )


def test_pdd_ms_and_lrn_need_no_mapping():
    calls = read("", {"pdd_ms": 2100, "lrn": 2125550000}, {"lrn": None})
    assert [(call.post_dial_ms, call.lrn) for call in calls] == [(2100, "2125550000"), (None, "")]


def test_numbered_parts_are_joined_and_a_whole_call_does_not_wait():
    rows = [{"n": n, "more": n < 3, "talk": talk} for n, talk in ((3, 400), (1, 1800), (2, 1800))]
    *parts, whole = read('has_more_parts = "more"\npart_number = "n"', *rows, {"n": 1, "more": False, "talk": 5})
    assert [call.group for call in (*parts, whole)] == [PARTIAL, PARTIAL, PARTIAL, ""]
    joined = join_partial_records(parts)
    assert joined.end_ms - joined.answer_ms == 4_000_000


def test_unnumbered_parts_with_one_time_are_added_up_only_if_the_mapping_says_so():
    rows = [{"more": "yes", "talk": 1800}, {"more": "no", "talk": 400}]
    assert join_partial_records(read('has_more_parts = "more"', *rows)) == AMBIGUOUS_REPEAT
    joined = join_partial_records(read('has_more_parts = "more"\npart_durations = { constant = "incremental" }', *rows))
    assert joined.end_ms - joined.answer_ms == 2_200_000


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        ('post_dial = "pdd"', "a unit is required"),
        ('part_number = "n"', "has_more_parts"),
        ('has_more_parts = "more"\ngroup = "id"', "cannot be used with group"),
        ('has_more_parts = "more"\npart_durations = "cumulative"', "must be a constant"),
        ('has_more_parts = "more"\npart_durations = { constant = "both" }', "invalid value"),
    ],
)
def test_incomplete_mapping_is_refused(lines, error):
    with pytest.raises(ConfigError, match=error):
        read(lines)

"""The typed record is the ledger's, by the names of the API."""

import json
from enum import IntEnum
from typing import Literal, get_args, get_origin, get_type_hints

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

import ledgerd
from ledger import cdr, streaming_session
from ledger.codec import encode
from ledger.readable_json import from_readable, to_readable
from ledgerd.client import call_record
from ledgerd.client.json_structs import protocol_values
from ledgerd.client.record_encoding import RECORDS_PATH, encode_records
from tests.ledger import ledger_samples


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        (call_record.Quality, cdr.Quality),
        (call_record.Reading, cdr.Reading),
        (call_record.Levels, cdr.Levels),
        (call_record.Energy, cdr.StreamEnergy),
        *(
            (getattr(ledgerd, name), getattr(streaming_session, name))
            for name in ("Stream", "Shown", "Stalls", "StreamQuality")
        ),
    ],
    ids=lambda kind: kind.__name__,
)
def test_fields_and_names_are_those_of_the_ledger(ours: type[msgspec.Struct], theirs: type[msgspec.Struct]) -> None:
    assert ours.__struct_fields__ == theirs.__struct_fields__
    _have_equal_names(ours, theirs)


def test_a_record_has_the_fields_of_every_version() -> None:
    assert ledgerd.CallRecord.__struct_fields__ == (
        *cdr.CallRecord.__struct_fields__,
        "link",
        "stream",
        "conference",
    )
    _have_equal_names(ledgerd.CallRecord, cdr.CallRecord)


def _have_equal_names(ours: type[msgspec.Struct], theirs: type[msgspec.Struct]) -> None:
    """Check that what is an enumeration there has the same names here, in the same order."""
    hints, enumerations = get_type_hints(ours), get_type_hints(theirs)
    for field, hint in hints.items():
        kind = enumerations.get(field)
        if isinstance(kind, type) and issubclass(kind, IntEnum):
            assert get_origin(hint) is Literal
            assert list(get_args(hint)) == [member.name.lower() for member in kind]


@given(st.sampled_from(list(cdr.RECORD_TYPES.values())).flatmap(ledger_samples.values_of))
def test_a_typed_record_is_the_ledgers(record: cdr.CallRecord) -> None:
    typed = msgspec.convert(to_readable(record), ledgerd.CallRecord)
    assert from_readable(msgspec.to_builtins(typed), type(record)) == record
    assert encode(protocol_values(typed)) == encode(record)
    (handed_in,) = encode_records(typed, RECORDS_PATH)
    assert json.loads(handed_in) == {"record": to_readable(record)}

"""A parsed call survives encoding and decoding unchanged."""

import pytest
from msgspec.structs import replace

from ledger.cdr import Levels
from ledgerd.cdr.platforms.parsed_calls import (
    PartRole,
    SourceCall,
    SourcePart,
    decode_call,
    encode_call,
)
from tests.ledgerd.cdr.platforms.full_call import CALL


@pytest.mark.parametrize(
    "document",
    [
        CALL.raw.encode(),
        b'["our-pbx",' + CALL.raw.encode() + b"]",
        b'{"a": {"a": 1}, "b": ' + CALL.raw.encode() + b"}",
        b"\xef\xbb\xbf" + CALL.raw.encode(),
        b"another text",
        b"",
    ],
)
def test_call_survives_an_encoding_round_trip(document: bytes) -> None:
    data = encode_call(CALL, document)
    assert decode_call(data, document) == CALL
    if document.endswith(CALL.raw.encode()):
        assert CALL.raw.encode() not in data


def test_an_empty_record_stays_empty() -> None:
    assert decode_call(encode_call(replace(CALL, raw=""), b"x"), b"x").raw == ""


@pytest.mark.parametrize(
    "source",
    [
        None,
        SourcePart(
            "cucm-cmr", ("call-id", "a"), PartRole.BEGIN, SourceCall(platform="p", call_id="a", raw=""), (), None, ""
        ),
        replace(CALL, levels=Levels(-10, None, 1, 2, 3, 4, 5, 6, 7, 8)),
        replace(CALL, callee="\ud800"),
        replace(CALL, caller_octets=2**64),
    ],
)
def test_unsupported_source_encodes_to_empty_bytes(source: SourceCall | SourcePart | None) -> None:
    assert encode_call(source, b"") == b""

"""Private parts that release 0.1.0 compressed by the fields of their documents can be read."""

import json

import pytest

from ledger.codec import encode
from ledger.commitment import PRIVATE_FIELDS, PrivateField
from ledgerd.records.vault.old_rows.compression import decompress
from tests.ledgerd.records.vault.kit import WHOLE_CDR

FROZEN = "02" + "07" * 160 + "24080000000000008005" + "000b" + "ef102f1fbb1f0a1b2c3fff" + "026162"
"""A part with six fields, one of them a text."""
FROZEN_WITH_LEG = "03" + "07" * 160 + "0408000000000000800c" + "0006" + "ef1fefbb1fff" + "026162" + "077472616e736974"
"""The same with the leg, which is among the later names."""


def part(document: bytes, beside: dict[str, str]) -> bytes:
    """Return an encoded private part without caller and callee, all of whose salts are the same."""
    values = [*(value.encode() for value in beside.values()), document]
    each = zip(PRIVATE_FIELDS[2:], values, strict=True)
    return encode([PrivateField(name, b"\x07" * 32, value) for name, value in each])  # type: ignore[arg-type]


def written(fields: dict[str, str]) -> bytes:
    """Return a document as the vault is given it."""
    return json.dumps(dict(sorted(fields.items())), separators=(",", ":")).encode()


def test_compressed_data_can_always_be_read() -> None:
    beside = {"call_id": "ab", "from_tag": "1", "to_tag": "", "src_ip": "::1"}
    document = written({**beside, "cseq": "102", "start_time": "0.1:2-3"})
    assert decompress(bytes.fromhex(FROZEN)) == part(document, beside)
    with_leg = written({**beside, "leg": "transit"})
    assert decompress(bytes.fromhex(FROZEN_WITH_LEG)) == part(with_leg, beside)


def test_complete_cdr_decompresses_and_a_truncated_one_is_refused() -> None:
    packed = bytes.fromhex(WHOLE_CDR["packed"])
    assert decompress(packed) == part(WHOLE_CDR["document"].encode(), WHOLE_CDR["beside"])
    with pytest.raises(ValueError, match="invalid compressed private part"):
        decompress(packed[:-1])

"""What earlier releases compressed can always be read."""

from hashlib import sha256
from pathlib import Path

import pytest

from ledger.codec import encode
from ledger.commitment import make_private_part
from ledgerd.records.builder import fresh_salts
from ledgerd.records.vault.old_rows import compression
from ledgerd.records.vault.old_rows.compression import decompress
from ledgerd.records.vault.old_rows.seeded_fields import decode_fields

DICTIONARY = "d7882a1c7b2425d0f58917d72749877518d8a940ee65cbdefad05b69f3d9605d"
PACKED = "0128b52ffd232404076b0c61000092a46e616d65a576616c7565"


def part(raw: str) -> bytes:
    values = {"call_id": "a84b4c76e66710@gw.example.com", "raw": raw}
    return encode(make_private_part(values, fresh_salts()).fields[2:])


def test_uncompressed_data_is_read_unchanged() -> None:
    data = part("{}")
    assert decompress(data) == data


def test_the_dictionary_never_changes() -> None:
    """A vault on some disk was packed with it."""
    content = (Path(compression.__file__).parent / "packing_1.dict").read_bytes()
    assert sha256(content).hexdigest() == DICTIONARY
    assert decompress(bytes.fromhex(PACKED)) == b"\x92\xa4name\xa5value"


@pytest.mark.parametrize("data", [b"\x01nonsense", b"\x7f(\xb5/\xfd", bytes.fromhex(PACKED)[:-1]])
def test_unreadable_data_is_an_error(data: bytes) -> None:
    with pytest.raises(ValueError):
        decompress(data)


def test_the_format_of_seeded_fields_never_changes() -> None:
    content = (Path(compression.__file__).parent / "packing_4.dict").read_bytes()
    assert sha256(content).hexdigest() == "903364cbba22a2b50a4eb841442dbd4d93b681108a5e28a4cb5489a74089b8ef"
    head, record_key = bytes(range(17)), b"k" * 16
    data = head + bytes.fromhex("04202109010095c4026964c40161c40162c400c4127b227369705f636f6465223a22323030227d")
    fields = decode_fields(data, "rest", record_key)
    assert [field.value for field in fields] == [b"id", b"a", b"b", b"", b'{"sip_code":"200"}']
    assert fields[0].salt == sha256(b"salt/call_id" + head + record_key).digest()


def test_the_last_dictionary_never_changes() -> None:
    content = (Path(compression.__file__).parent / "packing_5.dict").read_bytes()
    assert sha256(content).hexdigest() == "453a273cf9595e0b257b2faf5df2e6c3b1ac4e81f4078b4e008d71e1bbf18816"

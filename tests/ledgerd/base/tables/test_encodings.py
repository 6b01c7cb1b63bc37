"""Text as it is saved: by what it begins with, and by what is in it."""

import pytest

from ledger.errors import EncodingError
from ledgerd.base.tables.code_pages import CODE_PAGES, find_encodings
from ledgerd.base.tables.encodings import decode_file, decode_lenient, detect_encoding

TEXT = "Call;Name\r\nc-1;Jörg €\r\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_utf8_and_utf16_are_detected_and_decoded(encoding: str) -> None:
    data = TEXT.encode(encoding)
    assert decode_file(data) == TEXT.encode()
    found = detect_encoding(data)
    assert found.mark_bytes + found.encoded_size(TEXT.encode()) == len(data)


def test_incomplete_character_is_not_consumed() -> None:
    found = detect_encoding("a\u20ac\U0001f4de".encode("utf-16"))
    data = "\U0001f4de".encode("utf-16-le")
    assert [found.to_utf8(data[:size])[1] for size in (1, 2, 3, 4)] == [0, 0, 0, 4]


@pytest.mark.parametrize(
    ("data", "encoding", "text"),
    [
        (b"J\xf6rg \x80", "utf-8", "Jörg €"),
        ("Jörg €".encode(), "cp1252", "Jörg €"),
        (b"J\xf6rg \x80", "latin-1", "Jörg \x80"),
        (b"J\xc3\xb6rg or J\xf6rg", "utf-8", "Jörg or Jörg"),
        (b"\x81", "utf-8", "\x81"),
        (b"\x81", "cp1252", "\x81"),
        (b"J\x94rg", "cp850", "Jörg"),
        (b"J\x9arg", "mac-roman", "Jörg"),
    ],
)
def test_single_byte_encodings(data: bytes, encoding: str, text: str) -> None:
    """What is valid UTF-8 is that: nobody writes such pairs of letters."""
    assert decode_lenient(data, encoding) == text


@pytest.mark.parametrize(
    "begin",
    [
        b"PK\x03\x04",
        b"\x1f\x8b\x08",
        b"%PDF-1.7",
        b"\xd0\xcf\x11\xe0",
        b"SQLite format 3\0",
        b"\xef\xbb\xbf\r\n<!DOCTYPE html>",
        b'<table border="1"><tr>',
        b'<?xml version="1.0"?>\n<?mso-application progid="Excel.Sheet"?>\n<Workbook xmlns="urn:x">',
    ],
)
def test_non_text_file_is_reported_with_the_fix(begin: bytes) -> None:
    with pytest.raises(EncodingError) as caught:
        detect_encoding(begin + b"...")
    assert caught.value.hint


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("Durée;Numéro appelé;Gebühr €;¿Año?", "cp1252"),
        ("Połączenia przychodzące;Wartość", "cp1250"),
        ("Дата;Номер;Длительность", "cp1251"),
        ("通話開始日時,発信番号,料金", "cp932"),
        ("地区前缀,地区名称,计费费率", "gb18030"),
    ],
)
def test_the_code_page_of_a_text_that_is_not_utf8(text, name):
    assert find_encodings(text.encode(name), tuple(CODE_PAGES))[0] == name

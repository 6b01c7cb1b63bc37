"""Texts packed with gzip: the same as others, up to a bound."""

import gzip
import io

import pytest

from ledger.errors import EncodingError
from ledgerd.cdr.files.document_reader import gunzip_reader

TEXT = b"a line\n" * 50_000


def pour(data: bytes, size: int, bytes_max: int = len(TEXT)) -> bytes:
    """Return what comes out, where a pipe gives a few bytes at a time."""
    stream = io.BytesIO(data)
    read = gunzip_reader(lambda most: stream.read(min(most, 7)), bytes_max)
    return b"".join(iter(lambda: read(size), b""))


@pytest.mark.parametrize("size", [1000, 1_000_000])
def test_plain_and_gzipped_input_yield_the_same_text(size: int) -> None:
    for data in (TEXT, gzip.compress(TEXT), gzip.compress(TEXT[:99]) + gzip.compress(TEXT[99:]) + bytes(20)):
        assert pour(data, size) == TEXT
    assert pour(b"", size) == b""


def test_a_small_file_that_unpacks_to_a_large_one_is_refused() -> None:
    with pytest.raises(EncodingError, match=r"too large when decompressed .*gunzip"):
        pour(gzip.compress(TEXT), 1000, len(TEXT) - 1)
    assert pour(TEXT, 1000, 5) == TEXT, "what is not packed has no such bound"


@pytest.mark.parametrize("change", [lambda data: data[:-3], lambda data: data[:40] + b"!!!!" + data[44:]])
def test_damaged_or_truncated_gzip_is_reported(change) -> None:
    with pytest.raises(EncodingError, match="damaged or truncated"):
        pour(change(gzip.compress(TEXT)), 1000)


def test_read_error_is_not_reported_as_gzip_damage() -> None:
    def fail(_: int) -> bytes:
        raise OSError("input/output error")

    with pytest.raises(OSError, match="input/output"):
        gunzip_reader(fail)(10)

"""Table files in any encoding or archive format become UTF-8 text with one line per row."""

import gzip
import zipfile
from contextlib import nullcontext
from pathlib import Path

import pytest
import xlsxwriter

from ledger.errors import ConfigError
from ledgerd.base.tables import files, sparse_sheets
from ledgerd.base.tables.files import extract_tables, find_and_repair_quotes

ROWS = "caller,city\n1,K\u00f6ln\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_any_usual_encoding_is_read(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "calls.csv.gz"
    file.write_bytes(gzip.compress(ROWS.encode(encoding)))
    ((title, table),) = extract_tables(file, tmp_path)
    assert (title, table.read_text("utf-8-sig")) == (file.name, ROWS)


def test_carriage_return_line_endings_become_line_feeds(tmp_path: Path) -> None:
    file = tmp_path / "mac.csv"
    file.write_bytes(ROWS.replace("\n", "\r").encode())
    ((_, table),) = extract_tables(file, tmp_path)
    assert table.read_text() == ROWS


def test_only_tables_are_extracted_from_an_archive(tmp_path: Path) -> None:
    file = tmp_path / "calls.zip"
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("readme.md", "# Calls")
        archive.writestr("may.csv", ROWS)
    assert [title for title, _ in extract_tables(file, tmp_path)] == ["may.csv"]


def test_damaged_or_non_table_file_is_refused(tmp_path: Path) -> None:
    for content, why in ((gzip.compress(ROWS.encode())[:-9], "cannot decompress the file"), (b"%PDF-1.7", "a PDF")):
        file = tmp_path / "calls.csv"
        file.write_bytes(content)
        with pytest.raises(ConfigError, match=why):
            extract_tables(file, tmp_path)


@pytest.mark.parametrize("kind", ["gzip", "zip"])
def test_decompression_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    monkeypatch.setattr(files, "UNPACKED_BYTES_MAX", 3_000)
    monkeypatch.setattr(sparse_sheets, "CHUNK_BYTES", 1_000)
    file, folder = tmp_path / "calls.csv.gz", tmp_path / "temporary"
    folder.mkdir()
    if kind == "gzip":
        file.write_bytes(gzip.compress(bytes(1_000_000)))
    else:
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
            archive.writestr("calls.csv", bytes(1_000_000))
    with pytest.raises(ConfigError, match="too large when decompressed") as caught:
        extract_tables(file, folder)
    assert caught.value.where == str(file)
    assert sum(path.stat().st_size for path in folder.rglob("*") if path.is_file()) == 3_000


def test_small_files_that_expand_without_measure_share_one_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "SMALL_BYTES", 1_500_000)
    with zipfile.ZipFile(tmp_path / "calls.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        for name in ("a.csv", "b.csv"):
            archive.writestr(name, "0" * 1_000_000)
    with pytest.raises(ConfigError, match=r"too large when decompressed \(expected at most 1500000 bytes"):
        extract_tables(tmp_path / "calls.zip", tmp_path)


@pytest.mark.parametrize(
    ("offset", "value", "message"), [(6, 1, "password-protected"), (8, 9, r"method \(deflate64\)")]
)
def test_zip_file_that_cannot_be_opened_is_refused(tmp_path: Path, offset: int, value: int, message: str) -> None:
    file = tmp_path / "calls.zip"
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("calls.csv", "start,called\n")
    data = bytearray(file.read_bytes())
    # The field is two bytes later in the central directory than in the entry's own header.
    data[offset] = data[data.index(b"PK\x01\x02") + offset + 2] = value
    file.write_bytes(data)
    with pytest.raises(ConfigError, match=message):
        extract_tables(file, tmp_path)


def test_deeply_nested_archives_are_refused(tmp_path: Path) -> None:
    content = ROWS.encode()
    for level in range(6):
        file = tmp_path / f"{level}.zip"
        with zipfile.ZipFile(file, "w") as archive:
            archive.writestr(f"calls-{level}", content)
        content = file.read_bytes()
    assert len(extract_tables(tmp_path / "3.zip", tmp_path)) == 1
    with pytest.raises(ConfigError, match="too many nested archives"):
        extract_tables(file, tmp_path)


def test_out_of_space_error_names_the_temporary_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The error named the file that was read."""
    file, folder = tmp_path / "calls.csv.gz", tmp_path / "temporary"
    folder.mkdir()
    file.write_bytes(gzip.compress(ROWS.encode()))
    (folder / "calls.csv.gz.unpacked").symlink_to("/dev/full")
    with pytest.raises(ConfigError, match="not enough space for temporary files") as caught:
        extract_tables(file, folder)
    assert caught.value.where == str(folder)
    (folder / "calls.csv.gz.unpacked").unlink()
    monkeypatch.setattr(files, "RESERVE_BYTES", 1 << 60)
    with pytest.raises(ConfigError, match="not enough space for temporary files"):
        extract_tables(file, folder)
    assert (folder / "calls.csv.gz.unpacked").stat().st_size == 0


@pytest.mark.parametrize(
    ("rows", "repaired"),
    [
        ('a,"b ""c""",d\n', None),
        ('a,"b \\"c\\"",d\n', 'a,"b ""c""",d\n'),
        ('a,"b\nc",d\n', 'a,"b c",d\n'),
        ('a,"b,d\ne,f,g\n', "a,b,d\ne,f,g\n"),
    ],
)
def test_quotes_are_in_pairs_on_every_line(tmp_path: Path, rows: str, repaired: str | None) -> None:
    file = tmp_path / "calls.csv"
    file.write_text(rows)
    has_quotes, table = find_and_repair_quotes(file, tmp_path, ",", 3)
    assert has_quotes
    assert (None if table == file else table.read_text()) == repaired


def test_a_binary_asn1_file_is_named_as_such(tmp_path):
    record = bytes.fromhex("a01e800100810891440297641010f1820926121010000f2b0000830141840100")
    (tmp_path / "cdr.dat").write_bytes(b"\x30\x82\x0c\x80" + record * 100)
    with pytest.raises(ConfigError, match=r"the file is in binary ASN\.1 format"):
        extract_tables(tmp_path / "cdr.dat", tmp_path)


@pytest.mark.parametrize(("rows", "is_refused"), [(10, False), (3_000, True)])
def test_a_workbook_that_repeats_a_long_text_too_often_is_refused(tmp_path, rows, is_refused):
    with xlsxwriter.Workbook(str(tmp_path / "calls.xlsx")) as book:
        book.add_worksheet().write_column(0, 0, ["note", *["x" * 32_000] * rows])
    with pytest.raises(ConfigError, match="too much long text") if is_refused else nullcontext():
        assert len(extract_tables(tmp_path / "calls.xlsx", tmp_path)[0][1].read_text().split()) == rows + 1


@pytest.mark.parametrize("method", [zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA])
def test_a_damaged_archive_is_refused_whatever_its_compression(tmp_path: Path, method: int) -> None:
    file = tmp_path / "rates.zip"
    with zipfile.ZipFile(file, "w", method) as archive:
        archive.writestr("rates.csv", "".join(f"{44000 + number},0.1\n" for number in range(3000)))
    data = file.read_bytes()
    file.write_bytes(data[:60] + b"\xff" * 10 + data[70:])
    with pytest.raises(ConfigError, match=r"cannot (decompress|read) the file"):
        extract_tables(file, tmp_path)

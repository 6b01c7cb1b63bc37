"""An erasure removes a number from the files that the agent keeps, and names every other file that has it."""

import gzip
import io
import zipfile

import pytest

from ledgerd.agent.sources.erasure.file_erasure import FileErasure
from ledgerd.cdr.mentions import MentionFinder

NUMBER = "+442079460123"
OTHERS = "caller,callee\r\n+442079460124,+33199001234\r\n"
ROWS = OTHERS + "020 7946 0123,+33199001234\r\n"


def workbook(text):
    with zipfile.ZipFile(data := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("xl/sharedStrings.xml", text)
    return data.getvalue()


def erase(directory, *, is_dry_run=False):
    erasure = FileErasure(MentionFinder(NUMBER, "GB"), is_dry_run)
    spool = {"source": "kamailio", "follow": str(directory / "unsent.jsonl")}
    erasure.visit({"files": {"source": "asterisk", "directory": str(directory), "pattern": "*.csv"}, "spool": spool})
    return erasure


def write(path, data):
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)


def contents(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize(("folder", "afterwards"), [("done", "done/redacted"), ("failed", "failed")])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("is_packed", [False, True])
def test_only_the_rows_of_the_person_are_removed(tmp_path, folder, afterwards, encoding, is_packed):
    pack, unpack = (gzip.compress, gzip.decompress) if is_packed else (bytes, bytes)
    write(tmp_path / folder / "a.csv", pack(ROWS.encode(encoding)))
    write(tmp_path / folder / "b.csv", pack(OTHERS.encode(encoding)))
    before = contents(tmp_path)
    assert (erase(tmp_path, is_dry_run=True).erased, contents(tmp_path)) == ({"files": 1}, before)
    assert (erase(tmp_path).left, erase(tmp_path).erased) == ([], {})
    expected = dict.fromkeys([f"{afterwards}/a.csv", f"{folder}/b.csv"], OTHERS.encode(encoding))
    assert {name: unpack(data) for name, data in contents(tmp_path).items()} == expected


@pytest.mark.parametrize(
    "data",
    [
        f"<cdr>\n<caller>{NUMBER}</caller>\n</cdr>".encode(),
        f'{{\n"caller": "{NUMBER}"\n}}'.encode(),
        b"\xd4\xc3\xb2\xa1\0\0INVITE sip:" + NUMBER.encode() + b"@example.net",
        workbook(f"<t>{NUMBER}</t>"),
    ],
    ids=["xml", "json", "capture", "workbook"],
)
def test_file_without_rows_is_deleted_only_if_its_calls_are_stored(tmp_path, data):
    for folder in ("done", "failed"):
        write(tmp_path / folder / "call", data)
    erasure = erase(tmp_path)
    assert (list(contents(tmp_path)), len(erasure.notes)) == (["failed/call"], 1)
    assert [f"{tmp_path}/failed/call has the data" in line for line in erasure.left] == [True]


def test_number_in_a_name_is_erased_and_never_reported(tmp_path):
    for folder in ("done", "failed"):
        write(tmp_path / folder / f"{NUMBER}.csv", OTHERS.encode())
    erasure = erase(tmp_path)
    assert "done/redacted/+xxxxxxxxxxxx.csv" in contents(tmp_path)
    assert (len(erasure.left), NUMBER[3:] in str(erasure.left)) == (1, False)


@pytest.mark.parametrize("name", ["new.csv", "unsent.jsonl", "unsent.jsonl.2.gz", "unsent.jsonl.queue/7"])
def test_any_other_file_is_named_and_unchanged(tmp_path, name):
    write(tmp_path / name, data := gzip.compress(ROWS.encode()) if name.endswith(".gz") else ROWS.encode())
    (line,) = erase(tmp_path).left
    assert (f"{tmp_path / name} has the data" in line, contents(tmp_path)) == (True, {name: data})


def test_what_cannot_be_searched_is_named(tmp_path):
    write(tmp_path / "done/cut.csv.gz", gzip.compress(ROWS.encode())[:-12])
    assert ["cut.csv.gz could not be searched" in line for line in erase(tmp_path).left] == [True]
    assert "could not be searched" in erase(tmp_path / "unmounted").left[0]

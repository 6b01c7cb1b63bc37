"""Tables as people have them: the calls in them are the same, whatever a program made of the file."""

import json
import time
from typing import Any

import pytest

from ledger.errors import EncodingError
from ledgerd.agent.sources.spooler import find_fault
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.cdr.platforms.mapping.mapping_file import parse_mapping
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.table_format import ASTERISK, CUCM_CDR, TableFormat
from ledgerd.cdr.platforms.table_header import open_table
from ledgerd.cdr.platforms.table_rows import has_several_calls
from tests.ledgerd.cdr.documents import split_documents, split_rows

CALL = """
[call]
call_id = "Call ID"
caller = "From"
callee = "To"
setup = { column = "Start", time = "iso" }
duration = "Seconds"
talk = "Seconds"
answered = { column = "State", map = { ok = true, busy = false } }
"""
HEAD = "Call ID,Start,Seconds,From,To,State,Note"
ROWS = (
    "c-1,2026-11-24T10:00:00Z,65,+442079460101,+12125550142,ok,",
    "c-2,2026-11-24T10:05:00Z,20,+442079460102,+12125550143,busy,late",
)
PLAIN = "\n".join([HEAD, *ROWS, ""])


def adapter_of(top: str = "", call: str = CALL) -> MappedAdapter:
    return MappedAdapter(parse_mapping("pbx", top + call, "pbx.toml"))


def rows_of(text: str | bytes, adapter: MappedAdapter | None = None) -> list[dict[str, Any]]:
    """Return the rows of a table as objects."""
    body = text.encode() if isinstance(text, str) else text
    return [json.loads(document)[1] for document in split_documents(adapter or adapter_of(), body)[0]]


EXPECTED = rows_of(PLAIN)


def test_plain_csv_is_read_into_rows() -> None:
    assert [row["Call ID"] for row in EXPECTED] == ["c-1", "c-2"]
    assert (EXPECTED[0].get("Note"), EXPECTED[1]["Note"]) == (None, "late")


@pytest.mark.parametrize(
    "text",
    [
        PLAIN.replace(",", ";"),
        PLAIN.replace(",", "\t"),
        PLAIN.replace(",", "|"),
        "sep=;\n" + PLAIN.replace(",", ";"),
        '"sep=,"\r\n' + PLAIN,
        "sep=,,,,,,\n" + PLAIN,
        PLAIN.replace("\n", "\r\n"),
        PLAIN.replace("\n", "\r"),
        "\n\n" + PLAIN.replace("\n", "\n\n"),
        "Calls of the office\nPeriod:,24.11.2026,24.11.2026\n\n" + PLAIN,
        PLAIN + ",,,,,,\n,,,,,,\nTotal,,85,,,,\n",
        PLAIN + "Total;;;85\n",
        PLAIN + PLAIN,
        PLAIN.replace("\n", ",,,\n"),
        PLAIN.replace("busy,late\n", "busy,late,,,\n"),
        PLAIN + "Total,,85\nGrand total:,2,85\n",
        PLAIN.replace("Call ID,Start", "\ufeffCall ID ,  START"),
        PLAIN.replace("Call ID", "call_id"),
        PLAIN.replace(HEAD, HEAD.replace(",", "\t")),
        PLAIN.replace(HEAD, HEAD.replace(",", ";")),
        PLAIN + PLAIN.replace(HEAD, HEAD.upper()),
        f"```csv\n{PLAIN}```\n",
        PLAIN.replace("Call ID", "Call-ID"),
        PLAIN.replace(HEAD, '"CALL ID","start","Seconds\u00a0","From","To","State","Note"'),
        PLAIN.replace("Call ID,", "call\nid,").replace("call\nid", '"call\nid"'),
        "\n".join(",".join(f'"{cell}"' for cell in line.split(",")) for line in PLAIN.splitlines()),
        PLAIN + "(2 rows)\n",
        PLAIN + "\nExported by the office on 24 November\nPage 1 of 1",
        PLAIN + "Total,,2592000,,,,\nTotal;2592000\n",
        PLAIN + "\0\0\0",
        PLAIN + "\x1a",
        PLAIN + "\ufeff" + PLAIN,
        PLAIN.replace(HEAD + "\n", HEAD + "\n# all calls, of all lines\n"),
        PLAIN.replace(",", "|").replace("c-1", "-----+-----+-----\nc-1"),
        "".join(f"|{line.replace(',', '|')}|\n" for line in (HEAD, ",".join(["---"] * 7), *ROWS)),
        "".join(f'"{line}"\n' for line in PLAIN.splitlines()),
        PLAIN.replace(ROWS[1], '"' + ROWS[1].replace("late", '""late""') + '",'),
        PLAIN.encode("utf-16"),
        PLAIN.encode("utf-16-le"),
        PLAIN.encode("utf-8-sig"),
    ],
)
def test_table_saved_by_other_programs_reads_the_same(text: str | bytes) -> None:
    rows = rows_of(text)
    assert [row for row in rows if "*" not in row][:2] == EXPECTED
    assert [row for row in rows if row not in EXPECTED] == [row for row in rows if "*" in row]


@pytest.mark.parametrize(
    ("head", "line", "words"),
    [
        (HEAD.replace("State", "Status"), 1, ("State", "Similar columns in the file: Status")),
        (
            "Calls\n" + HEAD.replace("Start", "Begin").replace("State", "Status"),
            2,
            ("State, Start", "Similar columns in the file: Status"),
        ),
        (HEAD.replace("Note", "State"), 1, ("duplicate column name", "only one State column")),
        ("a,b,c,d,e,f,g", 1, ("unrecognised file format", "Call ID, From, To, State, Start, Seconds")),
    ],
)
def test_missing_or_duplicate_column_is_rejected(head: str, line: int, words: tuple[str, ...]) -> None:
    """A busy call counted as answered."""
    with pytest.raises(EncodingError) as caught:
        rows_of(PLAIN.replace(HEAD, head))
    assert caught.value.where == f"line {line}"
    for word in words:
        assert word in caught.value.sentence()


TURNED = "From,To,Call ID,Start,Seconds,State,Note"
THIRD = "+442079460103,+12125550144,c-3,2026-11-24T10:10:00Z,5,ok,"


@pytest.mark.parametrize("top", ["", "skip_lines = 1\n"])
def test_concatenated_files_may_order_their_columns_differently(top: str) -> None:
    """Caller and callee changed places without a word; what follows is a post by itself, too."""
    adapter, unit = adapter_of(top), "-,-,-,-,-,-,-\n" if top else ""
    text = f"{HEAD}\n{unit}{ROWS[0]}\n{TURNED}\n{THIRD}\n".encode()
    assert [row["From"] for row in rows_of(text, adapter)] == ["+442079460101", "+442079460103"]
    sheet = open_table(adapter.table, text).sheet
    sheet.read_part(f"{ROWS[0]}\n{TURNED}\n".encode(), 2, is_end=False)
    later = sheet.read_part(f"{THIRD}\n".encode(), 4, is_end=True)
    assert rows_of(later.body, adapter) == rows_of(text, adapter)[1:] == [json.loads(later.found[0].document)[1]]


@pytest.mark.parametrize("end", ["c-3", '"Anna Example of the', "c-3,2026-11-24T10:00"])
def test_truncated_last_row_is_flagged_instead_of_skipped(end: str) -> None:
    assert rows_of(PLAIN + end)[2]["*"]


def test_call_row_starting_with_total_is_not_taken_for_a_totals_row() -> None:
    adapter = adapter_of('columns = ["Call ID", "Start", "Seconds", "From", "To", "State"]\nragged = true')
    for row in ("Total,1795514400,65,1001,1002", "Total,,65,+442079460101,1002", "Total,2026-11-24,65,1001,1002"):
        assert rows_of(f"{row}\n", adapter)[0]["Call ID"] == "Total"


def test_alternative_columns_are_optional_but_joined_ones_are_required() -> None:
    call = CALL.replace('caller = "From"', 'caller = { column = ["Number", "From"] }')
    assert rows_of(PLAIN, adapter_of(call=call)) == EXPECTED
    with pytest.raises(EncodingError, match="Number"):
        rows_of(PLAIN, adapter_of(call=call.replace('"Number", "From"] }', '"Number", "From"], join = " " }')))


def test_rows_with_stripped_line_breaks_are_refused() -> None:
    """``curl --data`` leaves line ends out: the first call was recorded, the others were gone."""
    with pytest.raises(EncodingError, match="--data-binary"):
        rows_of(PLAIN.replace("\n", ""))
    with pytest.raises(EncodingError, match="--data-binary"):
        rows_of(PLAIN.replace(",Note", "").replace("\n", ""))
    columns = json.dumps(HEAD.split(","))
    adapter = adapter_of(f"columns = {columns}\nragged = true")
    (document,) = split_documents(adapter, "".join(ROWS).encode())[0]
    fault = find_fault(adapter, document)
    assert fault is not None
    assert "13 columns for 7 names: several calls in one line" in fault.sentence()


def test_a_wide_row_of_a_ragged_table_is_one_call() -> None:
    """Who names the first columns alone may have any others behind them."""
    adapter = adapter_of(f"columns = {json.dumps(HEAD.split(','))}\nragged = true")
    wide = ROWS[0] + ",2026-11-24T10:00:05Z,x,7,,trunk,2026-11-24T10:01:05Z,9,9,9,y"
    assert rows_of(wide, adapter) == EXPECTED[:1]


def test_a_row_that_is_cut_off_is_refused() -> None:
    """What is missing of it may be the end of a number."""
    rows = rows_of(PLAIN[: PLAIN.rindex(",busy")])
    assert rows[0] == EXPECTED[0]
    assert rows[1]["*"] == ["5 columns for 7 names"]


@pytest.mark.parametrize("row", [ROWS[0].replace(",+442079460101", ""), ROWS[0].replace(",ok,", ',"ok,'), ROWS[0][:-1]])
def test_a_row_that_lacks_a_cell_is_refused(row: str) -> None:
    """It may be missing anywhere: the callee would be taken for the caller, and so on."""
    damaged, good = rows_of("\n".join([HEAD, row, ROWS[1]]))
    assert ("*" in damaged, good) == (True, EXPECTED[1])


def test_row_with_cells_merged_by_a_stray_quote_is_refused() -> None:
    row = ROWS[0].replace("+442079460101,+12125550142", '"+442079460101,"+12125550142"')
    assert "*" in rows_of("\n".join([HEAD, row, ROWS[1]]))[0]


def test_oversized_cell_is_truncated_if_unused_and_refused_if_used() -> None:
    """What nobody reads is cut; of what is read nothing may be missing."""
    long = "x" * 200_000
    adapter = adapter_of()
    for body in (PLAIN.replace("late", long), PLAIN.replace("busy,late", f'busy,"{long}"')):
        documents = split_documents(adapter, body.encode())[0]
        assert [find_fault(adapter, document) for document in documents] == [None, None]
        assert json.loads(documents[1])[1]["Note"] == "x" * 400 + "... (199,600 more characters)"
    document = split_documents(adapter, PLAIN.replace("c-2", long).encode())[0][1]
    assert "too long" in str(find_fault(adapter, document))
    of_json = adapter_of('format = "json"')
    (document,) = split_documents(of_json, json.dumps({**EXPECTED[1], "Note": [long]}).encode())[0]
    assert find_fault(of_json, document) is None


def test_asterisk_rows_saved_by_a_spreadsheet_are_normalised() -> None:
    """Saved by a spreadsheet, its rows have the names above them, other delimiters, and a total."""
    row = (
        b',1001,1002,internal,"""A, B"" <1001>",PJSIP/a-1,,Dial,x,2026-11-21 09:10:00,,2026-11-21 09:10:20,20,0,'
        b"NO ANSWER,DOCUMENTATION,1795252200.5216,"
    )
    names = ",".join(ASTERISK.columns[:18]).encode()
    assert split_rows(ASTERISK, names.upper() + b"\n" + row + b"\nTotal" + b"," * 12 + b"20" + b"," * 5) == [row]
    assert split_rows(ASTERISK, b"Calls\nof November;2026\n\n" + row + b",,") == [row]
    assert split_rows(ASTERISK, row.replace(b",", b", ").replace(b"A, ", b"A,")) == [row]
    semicolons = row.replace(b"A, B", b"A# B").replace(b",", b";").replace(b"#", b",")
    assert split_rows(ASTERISK, b"sep=;\n" + semicolons) == [row]
    broken = semicolons.replace(b";x;", b';"x\ny";')
    assert split_rows(ASTERISK, b"sep=;\n" + broken) == [row.replace(b",x,", b',"x\ny",')]


def test_cucm_type_header_and_totals_rows_are_skipped() -> None:
    """The line of types is no call, wherever it stands; columns without a name say nothing."""
    names = (
        "globalCallID_callManagerId,globalCallID_callId,origLegCallIdentifier,dateTimeOrigination,dateTimeConnect,"
        "dateTimeDisconnect,callingPartyNumber,finalCalledPartyNumber"
    )
    types, rest = "INTEGER," * 6 + "VARCHAR(50),VARCHAR(50),,", "3,4,0,5,a,b,,"
    text = f"{names},,\n{types}\n1,2,{rest}\n{names},,\n1,3,{rest}\n,,,,,,\nTotal,2\n".replace(",", ";")
    rows = [json.loads(document) for document in split_rows(CUCM_CDR, text.encode())]
    assert [row["globalCallID_callId"] for row in rows] == ["2", "3"]
    assert len(rows[0]) == 8
    with pytest.raises(EncodingError, match="dateTimeConnect"):
        split_rows(CUCM_CDR, text.replace("dateTimeConnect", "answered").encode())


def test_type_row_with_spaces_and_comment_line_are_skipped() -> None:
    names = "cdrRecordType, globalCallID_callManagerId, globalCallID_callId, origLegCallIdentifier, dateTimeOrigination"
    names += ", dateTimeConnect, dateTimeDisconnect, callingPartyNumber, finalCalledPartyNumber"
    types = ", ".join(["INTEGER"] * 7 + ["VARCHAR(50)"] * 2)
    rows = split_rows(CUCM_CDR, f"{names}\n{types}\n# exported by hand\n1, 1, 7, 8, 9, 10, 11, a, b\n".encode())
    assert [int(json.loads(row)["globalCallID_callId"]) for row in rows] == [7]


def test_non_table_input_is_named() -> None:
    adapter = Adapters().by_name["asterisk"]
    for body, words in ((b"PK\x03\x04...", "Save the sheet as CSV"), (b"\x1f\x8b...", "gunzip")):
        with pytest.raises(EncodingError, match=words):
            split_documents(adapter, body)


def test_json_input_is_rejected_with_a_format_hint() -> None:
    with pytest.raises(EncodingError, match="contains JSON") as caught:
        split_documents(adapter_of(), b'\n[{"Call ID": "c-1"},\n{"Call ID": "c-2"}]')
    assert (caught.value.where, "format" in caught.value.hint) == ("line 2", True)


def test_table_head_records_the_delimiter_and_skipped_rows() -> None:
    """What parts the cells of a few rows is told by those that came first."""
    table = TableFormat(has_names=False, rows_left_out=1)
    opened = open_table(table, b"November;;\n\na;b;c\n")
    assert (opened.start, opened.line, opened.head) == (11, 2, b"sep=;\nNovember;;\n")


def test_very_wide_row_is_checked_for_joined_calls_quickly() -> None:
    """Whether it is several calls took a time that grew with the square of its cells."""
    begin_s = time.process_time()
    assert not has_several_calls(["10:00", *["1"] * 30_000])
    assert has_several_calls(["a", "1", "10:00"] * 10_000)
    assert time.process_time() - begin_s < 1.0

"""The files of known switches are read by their profiles, and other files ask where a guess could change an amount."""

import gzip
import re
import zipfile
from importlib.resources import files

import pytest
import xlsxwriter

from ledger.errors import ConfigError
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.cdr.trunks.number_formats import dial_string
from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.exports.export_file import ExportFile, cells_of
from ledgerd.file_checks.exports.questions import open_questions, settled_choices
from ledgerd.file_checks.verdict.choices import SWITCHES, Choices, add_options
from ledgerd.file_checks.verdict.profiles import Profile, format_profile, parse_profile, switch_profile
from tests.ledgerd.file_checks.exports import kit
from tests.ledgerd.file_checks.exports.switch_kit import (
    CUSTOMER,
    POST_DIAL_MS,
    TRUNKS,
    WRITERS,
    as_csv,
    model,
    oracle,
    ribbon,
    sansay,
    vos3000,
    yeti,
)

ROWS = model()
SECONDS = sum(row.seconds for row in ROWS)
IN_UTC = Choices(timezone="UTC")


@pytest.fixture
def saved(tmp_path):
    def save(text):
        (path := tmp_path / "calls").write_bytes(text if isinstance(text, bytes) else text.encode())
        return path

    return save


def ms(moment):
    return int(moment.timestamp()) * 1000 if moment else 0


def questions_of(path, choices=IN_UTC):
    with ExportFile(path, choices) as export:
        return open_questions(path, export), export.talk_seconds()


@pytest.mark.parametrize(
    ("name", "text"),
    [*((n, w(ROWS)) for n, w in WRITERS.items()), ("oracle", oracle(ROWS, 269))],
    ids=[*WRITERS, "wide"],
)
def test_file_is_recognised_and_gives_the_calls_that_were_made(saved, name, text):
    with ExportFile(path := saved(text), IN_UTC) as export:
        assert (export.file.switch.name, open_questions(path, export)) == (name, [])
        calls = [found.source for found in kit.to_documents(list(export.rows("imported")))]
    assert [
        (c.setup_ms, c.answer_ms, c.end_ms, c.caller, c.callee, dial_string(c.outgoing.callee), c.call_id, c.sip_code)
        for c in calls
    ] == [
        (ms(r.setup), ms(r.answer), ms(r.end), f"+{r.caller}", f"+{r.called}", r.sent, r.call_id, r.code) for r in ROWS
    ]
    assert [(call.is_attempt, call.post_dial_ms) for call in calls] == [
        (False, POST_DIAL_MS) if row.is_last else (True, None) for row in ROWS
    ]
    for call, row in ((call, row) for call, row in zip(calls, ROWS, strict=True) if row.is_last):
        ends = {"incoming": CUSTOMER, "outgoing": row.supplier}
        expected = {(side, value) for side, address in ends.items() for value in (address, TRUNKS[address])}
        assert {(trunk.direction, trunk.value) for trunk in trunks_of_call(call) if trunk.direction} == expected
    figures = {(q.average.mos_milli, q.average.loss_ppm) for call in calls for q in call.qualities}
    assert figures == {"ribbon": {(4024, 20_000)}, "oracle": {(4020, 20_000)}, "sansay": {(0, 20_000)}}.get(name, set())


def test_every_included_profile_is_listed_and_can_be_copied(saved):
    folder = files("ledgerd.file_checks.verdict") / "switches"
    assert sorted(file.name.removesuffix(".toml") for file in folder.iterdir()) == sorted(SWITCHES) == sorted(WRITERS)
    text = format_profile(Profile(switch_profile("sansay")))
    assert parse_profile(text.encode(), "copy").choices == switch_profile("sansay")
    in_seconds = parse_profile(text.replace("{57}", "{54}000").replace('"R"', '"X"').encode(), "copy").choices
    assert questions_of(saved(sansay(ROWS).replace(";R;", ";X;")), in_seconds) == ([], SECONDS)
    with pytest.raises(ConfigError, match="invalid position"):
        parse_profile(text.replace("{57}", "{0}").encode(), "copy")


def test_settled_profile_reads_compressed_files_and_serves_the_file_checks(saved, tmp_path):
    with ExportFile(path := saved(gzip.compress(ribbon(ROWS).encode())), IN_UTC) as export:
        settled = settled_choices(path, export)
    assert settled.switch == "ribbon"
    with zipfile.ZipFile(archive := tmp_path / "calls.zip", "w") as packed:
        packed.writestr("1000001.ACT", ribbon(ROWS[:9]))
        packed.writestr("1000002.ACT", ribbon(ROWS[9:]))
    (deck := tmp_path / "deck.csv").write_text("Prefix,Rate (EUR),Increment\n44,0.06,1/1\n")
    for choices in (settled, IN_UTC):
        with rate_calls(archive, deck, choices) as priced:
            assert priced.totals().amounts == {"our amount": 10 * SECONDS}


@pytest.mark.parametrize(
    ("text", "choices", "cause"),
    [
        (sansay(ROWS), {"switch": "ribbon"}, "31 of 31 records do not fit .* Ribbon SBC: line 1 should have STOP in"),
        (ribbon(ROWS), {"switch": "yeti"}, "its header lacks time_start"),
        (sansay(ROWS), {"duration_unit": "centiseconds"}, r"Duration \(ms\) contradict the times"),
        (oracle(ROWS).replace("\n2,192.0.2.1,,", "\n2,"), {"switch": "oracle"}, "line 2 should have .* in cell 16"),
    ],
    ids=["records", "header", "unit", "shifted"],
)
def test_file_that_does_not_fit_is_refused_with_the_cause(saved, text, choices, cause):
    with pytest.raises(ConfigError, match=cause):
        ExportFile(saved(text), Choices(**choices))


def test_a_damaged_record_is_rejected_and_not_dropped(saved):
    with ExportFile(saved(ribbon(ROWS) + "STOP,SBC1,0x0001,9,GMT,11/05/20"), IN_UTC) as export:
        rows = list(export.rows("imported"))
    assert [bool(row.fault) for row in rows] == [False] * len(ROWS) + [True]
    assert b"STOP,SBC1,0x0001,9" in bytes(rows[-1].document)


def test_columns_that_the_user_named_override_the_profile(saved):
    path = saved(vos3000(ROWS))
    for choices in ({"columns": {"called": "calleetogatewaye164"}}, {"switch": "none"}):
        with ExportFile(path, Choices(**choices)) as export:
            assert (export.file.switch, export.file.offered_switch.name) == (None, "vos3000")
    assert questions_of(path, Choices(switch="vos3000", columns={"talk": "agentfeetime"})) == ([], SECONDS)


@pytest.mark.parametrize("has_end", [True, False])
def test_unnamed_delay_is_not_taken_for_the_talk_time(saved, has_end):
    rows = [
        [f"{row.setup:%m/%d/%Y}", f"{row.setup:%T}", 90 + 37 * row.serial % 210, row.ring_ms // 10 + row.serial]
        + [f"{row.end:%m/%d/%Y}", f"{row.end:%T}"] * has_end
        + [row.talk_ms // 10, row.caller, row.called]
        for row in model(count=40)
        if row.talk_ms
    ]
    choices = Choices(timezone="UTC", dates="month-first", columns={"called": f"column {len(rows[0])}"})
    questions, seconds = questions_of(saved(as_csv(rows)), choices)
    if has_end:
        assert (questions, seconds) == ([], sum(row[6] for row in rows) // 100)
    else:
        offered = [other.reading for guess in questions for other in guess.alternatives]
        assert any(text.startswith("they are in column 5 (") and "minutes instead of" in text for text in offered)


@pytest.mark.parametrize(("lead", "is_asked"), [("102#", True), ("7701", True), ("00", False), ("+", False)])
def test_tech_prefix_in_a_second_column_is_a_question(tmp_path, lead, is_asked):
    rows = [kit.row(n, CLD=f"44207946{n:04}", Access=lead * (n % 4 == 1) + f"44207946{n:04}") for n in range(12)]
    path = kit.write(tmp_path / "calls.csv", rows)
    questions, _ = questions_of(path)
    assert len(questions) == is_asked
    for guess in questions:
        assert f"such as {lead} (3 calls)" in guess.reading
        received, sent = (add_options(IN_UTC, other.options) for other in guess.alternatives)
        assert [questions_of(path, each)[0] for each in (received, add_options(IN_UTC, guess.confirm))] == [[], []]
        assert (
            f'"called_as_written":"{rows[1]["Access"]}"'
            in kit.calls_of(path, ours_columns=received.ours_columns)[1].raw
        )
        assert kit.calls_of(path, ours_columns=sent.ours_columns)[1].outgoing.callee == rows[1]["Access"]


@pytest.mark.parametrize("name", WRITERS)
@pytest.mark.parametrize("rows", [[row for row in ROWS if not row.talk_ms], ROWS[2:3]], ids=["unanswered", "one"])
def test_file_of_a_quiet_hour_asks_nothing(saved, name, rows):
    choices = Choices(timezone="UTC", switch=name, country="44")
    assert questions_of(saved(WRITERS[name](rows)), choices) == ([], sum(row.seconds for row in rows))


def test_file_with_only_start_records_has_no_calls(saved):
    lines = [line for line in ribbon(ROWS).splitlines() if not line.startswith(("STOP", "ATTEMPT"))]
    with pytest.raises(ConfigError, match="contains no calls"):
        ExportFile(saved("\n".join(lines)), Choices(switch="ribbon"))


def read_rows(path, choices):
    with ExportFile(path, choices) as export:
        return export.file.is_zoned, list(export.rows("imported"))


@pytest.mark.parametrize(
    "text",
    [
        ribbon(ROWS),
        sansay(ROWS, lambda row: 240 if row.serial < 9 else 300),
        sansay(ROWS, lambda row: -330),
    ],
    ids=["ribbon", "end of summer time", "east"],
)
def test_records_state_their_time_zone(saved, text):
    is_zoned, rows = read_rows(saved(text), Choices())
    assert is_zoned
    assert [(row.call.setup_ms, row.call.end_ms) for row in rows] == [(ms(row.setup), ms(row.end)) for row in ROWS]


def test_ribbon_node_in_another_zone_needs_a_chosen_one(saved):
    is_zoned, _ = read_rows(saved(ribbon(ROWS).replace(",GMT,", ",GMT-05:00-Eastern(US),")), Choices())
    assert not is_zoned


def test_chosen_zone_overrides_the_records_and_leaves_their_cells_alone(saved):
    path = saved(sansay(ROWS, lambda _: 300))
    (_, stated), (_, chosen) = (read_rows(path, choices) for choices in (Choices(), IN_UTC))
    assert stated[0].call.setup_ms - chosen[0].call.setup_ms == 300 * 60_000
    cells = [cells_of(bytes(rows[0].document).decode()) for rows in (stated, chosen)]
    assert cells[0] == cells[1]
    assert "300" not in cells[0]
    assert not read_rows(saved(sansay(ROWS)), Choices())[0]


def test_yetis_rounded_duration_is_billed(saved):
    lines = yeti(ROWS).splitlines()
    # Each call ends 0.4 s later, which Yeti rounds down.
    text = "\n".join([lines[0], *(re.sub(r"\+00(?=,[0-9]+,[tf],)", ".4+00", line) for line in lines[1:])])
    assert text.count(".4+00") == len(ROWS)
    assert questions_of(saved(text)) == ([], SECONDS)


def test_number_that_excel_has_cut_is_rejected_with_that_cause(tmp_path):
    header, *rows = (line.split(",") for line in vos3000(ROWS).splitlines())
    rows[0][1] = rows[0][2] = 1.00200442079460e17
    with xlsxwriter.Workbook(tmp_path / "calls.xlsx") as book:
        sheet = book.add_worksheet()
        for number, row in enumerate([header, *rows]):
            sheet.write_row(number, 0, row)
    (fault,) = (row.fault for row in read_rows(tmp_path / "calls.xlsx", IN_UTC)[1] if row.fault)
    assert "Excel has cut to 15 digits" in fault
    assert "CSV" in fault

"""``ledgerctl map check`` as a person runs it."""

import json
import sys
from pathlib import Path

import pytest

from ledgerd.cli.ledgerctl import main

SAMPLE = Path(__file__).parents[3] / "ledgerd" / "fixtures" / "mapped" / "Master.csv"


@pytest.fixture
def run(monkeypatch, capsys):
    """Run the command; return exit status, standard output and standard error."""

    def call(*arguments: object) -> tuple[int, str, str]:
        monkeypatch.setattr(sys, "argv", ["ledgerctl", "map", "check", *map(str, arguments)])
        with pytest.raises(SystemExit) as caught:
            main()
        output = capsys.readouterr()
        return int(caught.value.code or 0), output.out, output.err

    return call


def test_calls_are_shown_with_numbers_masked(run):
    status, output, _ = run("asterisk", SAMPLE, "--timezone", "Europe/Vienna", "--rows", "1")
    assert (status, output.splitlines()[2:6]) == (
        0,
        [
            "line begin (UTC)         caller        callee       rang talked ended    MOS",
            "   1 2026-11-21 08:05:11 +000000000000 +00000000000 8 s  2:21   answered -",
            "and 2 more",
            "",
        ],
    )
    assert "2071838750" not in output


def test_all_fields_and_notes_are_shown_as_json(run, tmp_path):
    mapping, sample = tmp_path / "m.toml", tmp_path / "cdrs"
    mapping.write_text(
        'timezone = "Europe/Vienna"\n[call]\ncall_id = "id"\nsetup = { column = "at", time = "iso" }\n'
        'duration = "secs"\ntopology = "room"\nparticipants = "people"\n[[quality]]\nmos = "mos"\njitter = "jit"\n'
    )
    sample.write_text("id,at,secs,room,people,mos,jit\nalice-1,2026-03-29T02:30:00,5,sfu,6,4.2,7\n")
    (found,) = map(json.loads, run(mapping, sample, "--json")[1].splitlines())
    record = found["record"]
    assert (record["call_id"], record["conference"]) == ("xxxxx-0", {"topology": "sfu", "participants": 6})
    assert (record["quality"]["mean"]["mos_milli"], record["quality"]["mean"]["jitter_us"]) == (4200, 7000)
    assert found["notes"] == [
        "a local time does not exist because of a clock change: the offset before the change was used"
    ]


def test_refused_and_duplicate_rows_are_reported(run, tmp_path):
    sample = tmp_path / "Master.csv"
    line = SAMPLE.read_text().splitlines()[0]
    sample.write_text("\n".join([line, line, line.replace('"ANSWERED"', '"LOST"')]))
    status, output, _ = run("asterisk", sample, "--rows", "0")
    known = "answered, answer, no answer, noanswer, busy, failed, chanunavail, congestion, cancel, canceled, cancelled"
    lines = output.splitlines()
    assert status == 1
    assert f'refused: line 3: answered (disposition): unknown value "LOST" (expected {known}, unknown)' in lines
    assert "repeated: line 2: duplicate of an earlier call; the ledger counts it only once" in lines
    assert lines[-1] == "3 rows: 1 calls, 1 refused, 1 repeated"


def test_mapping_is_validated_without_a_sample(run, tmp_path):
    assert run("3cx")[:2] == (0, "the mapping is valid; pass a CDR file to test it\n")
    (tmp_path / "m.toml").write_text("[call]\nwho = 1\n")
    status, _, error = run(tmp_path / "m.toml")
    assert (status, "m.toml: call.who" in error, "unknown key" in error) == (1, True, True)


def test_unknown_mapping_name_error_lists_the_presets(run):
    status, _, error = run("4cx")
    assert (status, "4cx" in error, "one of 3cx, " in error) == (1, True, True)


SMALL = (
    '[call]\ncall_id = "id"\ncaller = "from"\ncodec = "from"\n'
    'setup = { column = "at", time = "epoch" }\nduration = "s"\n'
)


@pytest.mark.parametrize(
    ("form", "sample", "refused"),
    [
        ("csv", 'id,from,at,s\n\na,"two\nlines",5,1\nb,x,y,1\n\nc,x,5\n', [5, 7]),
        ("csv", "id,from,at,s\r\na,x,y,1\r\n", [2]),
        ("json", '{"id":"a","at":5,"s":1}\n\n{"id":"b","at":"y"}\n[1]\n', [3, 4]),
        ("json", '[{"id":"a","at":5,"s":1},\n\n {"id":"b"}, 7]', [3, 3]),
        ("json", '{"id":"b"}', [1]),
    ],
)
def test_refused_rows_are_named_by_their_line(run, tmp_path, form, sample, refused):
    """As an editor counts them, names, empty lines and quoted line breaks too."""
    (tmp_path / "m.toml").write_text(f"format = '{form}'\n{SMALL}")
    (tmp_path / "sample").write_bytes(sample.encode())
    status, output, _ = run(tmp_path / "m.toml", tmp_path / "sample", "--json")
    assert (status, [row["line"] for row in map(json.loads, output.splitlines()) if "refused" in row]) == (1, refused)


def test_samples_may_be_longer_than_a_post(run, tmp_path):
    (tmp_path / "m.toml").write_text(SMALL)
    (tmp_path / "sample").write_text("id,from,at,s\n" + "".join(f"{row},x,5,1\n" for row in range(1_500)))
    status, output, _ = run(tmp_path / "m.toml", tmp_path / "sample", "--rows", "0")
    assert (status, output.splitlines()[-1]) == (0, "1,500 rows: 1,500 calls, 0 refused")


def test_a_sample_without_rows_is_no_success(run, tmp_path):
    (tmp_path / "m.toml").write_text(SMALL)
    (tmp_path / "sample").write_text("id,from,at,s\n")
    status, _, error = run(tmp_path / "m.toml", tmp_path / "sample")
    assert (status, "no calls found" in error) == (1, True)


@pytest.mark.parametrize("column", ["id", "from", "at", "s", "mos", "way", "to"])
def test_private_values_are_masked_in_every_column(run, tmp_path, column):
    """A mapping that is wrong takes a number for a codec, a time, a MOS; what is shown has its form only."""
    (tmp_path / "m.toml").write_text(
        f"{SMALL}callee = 'to'\nleg = {{ column = 'way', map = {{ out = 'originating' }} }}\n"
        "[[quality]]\nmos = 'mos'\njitter = 's'\n"
    )
    row = {"id": "a", "from": "PCMU", "at": "5", "s": "1", "mos": "4", "way": "out", "to": "b"}
    planted = ["+442071838750", "alice.smith", "Q442071838750", "4420718387"]
    rows = [{**row, column: secret} for secret in planted]
    text = "\n".join([",".join(row), *(",".join(each.values()) for each in rows)])
    (tmp_path / "sample").write_text(text)
    _, output, error = run(tmp_path / "m.toml", tmp_path / "sample")
    _, as_json, _ = run(tmp_path / "m.toml", tmp_path / "sample", "--json")
    assert len(as_json.splitlines()) == len(planted)
    assert [word for word in ("4420718", "alice", "smith") if word in output + as_json + error] == []

"""``ledgerctl check``, as used to connect a new platform."""

import io
import json
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from ledgerd.cli.ledgerctl import main

FIXTURES = Path(__file__).parents[3] / "ledgerd" / "fixtures"
NOW_S = 1_795_600_000
"""The fixtures' calls are of the days before."""
MAPPING = """
delimiter = ";"
[call]
call_id = "Call"
caller = "From"
callee = "To"
setup = { column = "Start", time = "iso" }
duration = "Seconds"
talk = "Talk"
sip_code = { constant = 200 }
[unanswered]
sip_code = { constant = 486 }
[[quality]]
mos = "MOS"
"""
TABLE = """Calls of November;;;;;;
Call;Start;Seconds;Talk;From;To;MOS
c-1;2026-11-24T10:00:00Z;65;60;+442079460101;+12125550142;4.2
c-2;2026-11-24T10:01:00Z;20;0;+442079460102;+12125550143;
c-3;yesterday;20;0;+442079460103;+12125550143;
c-4;today at ten;20;0;+442079460103;+12125550143;
c-1;2026-11-24T10:00:00Z;65;60;+442079460101;+12125550142;4.2
Total;;170;120;;;
"""


@pytest.fixture
def run(monkeypatch, capsys):
    """Run the command; return exit status, standard output and standard error."""
    monkeypatch.setattr(time, "time_ns", lambda: NOW_S * 10**9)

    def call(*arguments: object, is_terminal: bool = False) -> tuple[int, str, str]:
        monkeypatch.setattr(sys, "argv", ["ledgerctl", "check", *map(str, arguments)])
        monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal, raising=False)
        with pytest.raises(SystemExit) as caught:
            main()
        output = capsys.readouterr()
        return int(caught.value.code or 0), output.out, output.err

    return call


@pytest.fixture
def table(tmp_path):
    (tmp_path / "our-pbx.toml").write_text(MAPPING)
    (tmp_path / "calls.csv").write_text(TABLE)
    return tmp_path


@pytest.mark.slow
def test_check_reports_the_outcome_of_each_row(run, table):
    status, output, _ = run(table / "calls.csv", "--source", table / "our-pbx.toml", "--rows", 2)
    assert (status, output.splitlines()) == (
        1,
        [
            f"read as {table / 'our-pbx.toml'}",
            "",
            "line begin (UTC)         caller        callee       rang talked ended    MOS",
            "   3 2026-11-24 10:00:00 +000000000000 +00000000000 5 s  1:00   answered 4.20",
            "   4 2026-11-24 10:01:00 +000000000000 +00000000000 20 s -      SIP 486  -",
            "and 1 more",
            "",
            (
                "refused: line 5, 6: setup (Start): the time does not match the format "
                "(expected ISO 8601, found xxxxxxxxx)"
            ),
            "left out: line 8: a totals row, not a call",
            "repeated: line 7: duplicate of an earlier call; the ledger counts it only once",
            "MOS: line 3, 7: reported by the platform, method measured",
            "",
            "6 rows: 2 calls, 2 refused, 1 left out, 1 repeated",
        ],
    )


def test_check_explains_the_source_or_absence_of_each_mos(run, table):
    (table / "calls.csv").write_text(
        """Call;Start;Seconds;Talk;From;To;MOS;Codec;RTT;Jitter;Loss
1;2026-11-24T10:00:00Z;65;60;+442079460101;+12125550142;4.2;PCMA;;;
2;2026-11-24T10:01:00Z;65;60;+442079460101;+12125550142;;PCMA;120;12;0.8
3;2026-11-24T10:02:00Z;65;60;+442079460101;+12125550142;;PCMA;;12;0.8
4;2026-11-24T10:03:00Z;65;60;+442079460101;+12125550142;;opus;120;12;0.8
"""
    )
    mapping = (table / "our-pbx.toml").read_text().replace("[call]\n", '[call]\ncodec = "Codec"\n')
    (table / "our-pbx.toml").write_text(f'{mapping}\nrtt = "RTT"\njitter = "Jitter"\nloss = "Loss"\n')
    arguments = table / "calls.csv", "--source", table / "our-pbx.toml"
    status, output, _ = run(*arguments)
    assert status == 0
    assert [line.partition("answered ")[2].strip() for line in output.splitlines()[3:7]] == [
        "4.20",
        "4.35",
        "-",
        "4.33 estimate",
    ]
    reasons = [
        "reported by the platform, method measured",
        "calculated by G.107 from round-trip time, jitter and loss",
        "none: the platform reported no MOS, and it cannot be calculated without round-trip time, jitter and loss",
        "estimated by G.107.2 (the values of EVS at 24.4 kbit/s, assuming 28 kbit/s)",
    ]
    assert [line for line in output.splitlines() if line.startswith("MOS: ")] == [
        f"MOS: line {number}: {reason}" for number, reason in enumerate(reasons, 2)
    ]
    _, output, _ = run(*arguments, "--json")
    assert [json.loads(line)["rating"] for line in output.splitlines()] == reasons
    with (table / "our-pbx.toml").open("a") as mapping_file:
        mapping_file.write('method = "simplified"\n')
    _, output, _ = run(*arguments)
    # R 93.2 - 154 / 40 - 2.5 x 0.8 is MOS 4.27, whatever the codec.
    assert [line.split()[-1] for line in output.splitlines()[3:7]] == ["-", "4.27", "-", "4.27"]
    assert "MOS: line 3, 5: calculated by the simplified formula from latency, jitter and loss" in output


def test_values_are_shown_unmasked_on_a_terminal(run, table):
    _, output, _ = run(table / "calls.csv", "--source", table / "our-pbx.toml", is_terminal=True)
    assert "+442079460101" in output
    assert '"yesterday"' in output


def test_json_output_has_every_row_unmasked(run, table):
    status, output, _ = run(table / "calls.csv", "--source", table / "our-pbx.toml", "--json")
    told = [json.loads(line) for line in output.splitlines()]
    assert (status, [one["line"] for one in told]) == (1, [8, 3, 4, 5, 6, 7])
    record = told[1]["record"]
    assert (record["caller"], record["setup_ms"], record["quality"]["mean"]["mos_milli"]) == (
        "+442079460101",
        1_795_514_400_000,
        4200,
    )
    assert told[3]["refused"]["found"] == "yesterday"
    assert "left_out" in told[0]


@pytest.mark.parametrize(
    ("file", "platform"),
    [
        ("asterisk/Master.csv", "asterisk"),
        ("asterisk/cdr.jsonl", "asterisk-json"),
        ("mapped/3cx-cdr.log", "3cx"),
        ("cucm/cdr_StandAloneCluster_01_202611211506_17", "cucm-cdr"),
        ("cucm/cmr_StandAloneCluster_01_202611211506_18", "cucm-cmr"),
        ("freeswitch/busy.cdr.json", "freeswitch"),
        ("freeswitch/busy.cdr.xml", "freeswitch-xml"),
        ("kamailio-5.6.3-acc_json-cdr.jsonl", "kamailio"),
        ("kamailio-5.6.3-acc_json-transactions.jsonl", "kamailio-acc"),
        ("opensips/events.jsonl", "opensips"),
        ("vq-reports/rfc6035-session.txt", "vq-report"),
    ],
)
def test_platform_is_detected_from_the_file(run, file, platform):
    _, output, _ = run(FIXTURES / file)
    assert output.splitlines()[0] == f"read as {platform}, detected automatically (override with --source NAME)"


def test_parts_of_calls_are_put_together(run):
    """Kamailio's lines of an INVITE and of its BYE make a call; a report waits for its own."""
    _, output, _ = run(FIXTURES / "kamailio-5.6.3-acc_json-transactions.jsonl", "--rows", 0)
    assert " calls, 0 refused" in output.splitlines()[-1]
    _, output, _ = run(FIXTURES / "cucm/cmr_StandAloneCluster_01_202611211506_18")
    assert "a quality report, which will be attached to its call" in output


def test_sessions_show_their_mos(run, tmp_path):
    """Each was shown without one, as if it had not been rated."""
    shown = {"codec": "avc1", "bitrate": 5_000_000, "width": 1920, "height": 1080, "frameRate": 25, "played": 300}
    session = {"session": "a", "start": NOW_S - 600, "played": 300, "stalls": [], "video": [shown]}
    left = {"session": "b", "start": NOW_S - 600, "end": NOW_S - 590}
    (tmp_path / "sessions.jsonl").write_text(f"{json.dumps(session)}\n{json.dumps(left)}\n")
    _, output, _ = run(tmp_path / "sessions.jsonl", "--source", "player", "--json")
    quality = json.loads(output.splitlines()[0])["record"]["stream"]["quality"]
    _, output, _ = run(tmp_path / "sessions.jsonl", "--source", "player")
    rated, unseen = output.splitlines()[3:5]
    assert rated.split()[-2:] == ["answered", f"{quality['mos_milli'] / 1000:.2f}"]
    assert unseen.split()[-3:] == ["never", "began", "-"]


@pytest.mark.parametrize(
    ("request_line", "why"),
    [
        ("GET /a?CMCD=ot%3Dv HTTP/1.1", "the player sends no session ID"),
        ("GET /a?CMCD=ot%3Dv", "truncated or has an unknown format"),
    ],
)
def test_a_line_of_a_log_is_refused_for_the_reason_that_a_post_gets(run, tmp_path, request_line, why):
    log = tmp_path / "access.log"
    end = '" 200 7 "-" "curl"' if request_line.endswith("1.1") else ""
    log.write_text(f'192.0.2.1 - - [24/Nov/2026:10:00:00 +0000] "{request_line}{end}\n')
    status, output, _ = run(log, "--source", "cmcd")
    assert status == 1
    assert why in output


def test_unrecognised_table_error_lists_its_columns(run, table):
    status, _, error = run(table / "calls.csv")
    assert (status, "Its columns are Call, Start, Seconds, Talk, From, To, MOS" in error) == (1, True)


def test_missing_column_unknown_source_or_unreadable_file_is_an_error(run, table, tmp_path):
    (tmp_path / "renamed.csv").write_text(TABLE.replace("Seconds", "Length"))
    assert "expected: Seconds" in run(tmp_path / "renamed.csv", "--source", table / "our-pbx.toml")[2]
    assert "unknown platform" in run(table / "calls.csv", "--source", "nobody")[2]
    assert "cannot be read" in run(table / "none.csv")[2]


def test_stdin_is_read_with_the_configured_source_and_region(run, table, monkeypatch):
    (table / "agent.toml").write_text(f'region = "GB"\n[sources.mapped.our-pbx]\nfile = "{table / "our-pbx.toml"}"')
    data = TABLE.replace("+442079460101", "020 7946 0101").encode()
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(data)))
    _, output, _ = run("-", "--source", "our-pbx", "--config", table / "agent.toml", "--json")
    assert json.loads(output.splitlines()[1])["record"]["caller"] == "+442079460101"


def test_call_before_the_record_window_is_refused(run, table):
    (table / "calls.csv").write_text(TABLE.replace("2026-11", "2026-01"))
    assert "before the chain's record window" in run(table / "calls.csv", "--source", table / "our-pbx.toml")[1]

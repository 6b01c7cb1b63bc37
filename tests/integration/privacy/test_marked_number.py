"""A marked number reaches a service in watched files, by import and over HTTP. After its erasure, no file has it.

``test_erasure_everywhere`` has HEP, RADIUS, Kafka and databases, and ``test_kamailio_unsent`` the proxy's arguments.
``test_disputes`` searches a dispute's evidence, and ``test_losing_and_leaving`` a closing archive.
"""

import gzip
import json
import os
import re
import stat
import time
import zipfile
from random import Random

import pytest
from benchmarks.agent.way_documents import PLATFORMS, SOURCES, make_documents
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from tests.integration.carrier.backoffice.imports.sources_kit import carrier, export
from tests.integration.legs.kit import DAY, make_calls
from tests.integration.privacy.kit import forms, read_files, with_zstd_frames
from tests.integration.service.whole_way_kit import until
from tests.ledgerd.cdr.captures.capture_kit import capture_of
from tests.ledgerd.cdr.sip.flows import CUSTOMER, GATEWAYS, Flow

MARK = "442079460777"
CALLS = make_calls(8)


def lines(*indices):
    """The calls with an odd index are from the marked number."""
    cdrs = (CALLS[index].cdr() | ({"from": f"sip:+{MARK}@example.com"} if index % 2 else {}) for index in indices)
    return "".join(json.dumps(cdr) + "\n" for cdr in cdrs).encode()


def unpack(file, data):
    if zipfile.is_zipfile(file):
        with zipfile.ZipFile(file) as archive:
            return b"".join(map(archive.read, archive.namelist()))
    return gzip.decompress(data) if file.suffix == ".gz" else with_zstd_frames(data)


def files_with_mark(folder):
    texts = {file: unpack(file, data) for file, data in read_files(folder.rglob("*")).items()}
    marks = forms(MARK[2:].encode())
    return sorted(str(file.relative_to(folder)) for file, text in texts.items() if any(one in text for one in marks))


def platform_files():
    """Return a file with one call of the marked number for each platform, by the name of its source."""
    files = {}
    for at, platform in enumerate(PLATFORMS):
        document = make_documents(platform.name, 20)[at]
        files[platform.name] = platform.join([re.sub(rb"8832\d{8}", MARK.encode(), document)])
    flow = Flow(Random(1), int(time.time() - 600) * 1000)
    flow.caller = f"+{MARK}"
    flow.within(flow.answer(flow.invite(CUSTOMER, GATEWAYS[0]))[0], "BYE", step=1)
    return files | {"pcap": capture_of(flow.packets)}


@pytest.fixture
def usual_umask():
    earlier = os.umask(0o022)
    yield
    os.umask(earlier)


def test_erasure_leaves_the_number_in_no_file_and_no_log(tmp_path, capfd):
    (drop := tmp_path / "drop").mkdir()
    (drop / "a.jsonl").write_bytes(lines(0, 1))
    (drop / "b.jsonl.gz").write_bytes(gzip.compress(lines(2, 3)))
    (spool := tmp_path / "unsent.jsonl").write_bytes(lines(4, 5))
    (own := tmp_path / "platform.jsonl").write_bytes(lines(7))
    watches = {"drop": f'directory = "{drop}"', "kamailio-unsent": f'follow = "{spool}"', "own": f'follow = "{own}"'}
    config = "".join(f'[watch.{name}]\nsource = "kamailio"\nsettle_s = 0\n{place}\n' for name, place in watches.items())
    with carrier(tmp_path, config) as alpha:

        def erase(*options):
            result = CliRunner().invoke(
                ledgerctl.app, ["erase", f"+{MARK}", "--home", str(alpha.carrier.path), *options]
            )
            return result.exit_code, [line for line in result.stdout.splitlines() if line.startswith(("LEFT", "ok"))]

        alpha.post_cdrs([CALLS[6].cdr() | {"from": f"sip:+{MARK}@example.com"}])
        until(lambda: sum(count for count, _ in alpha.outcomes().values()) == 2 * len(CALLS))
        alpha.wait_until_idle()
        assert spool.read_bytes().strip() == b""
        assert erase("--verify")[0] == 1

        status, (left,) = erase("--reason", "letter")
        assert (status, left.startswith(f"LEFT watch own: {own} has the data")) == (1, True)
        assert files_with_mark(tmp_path) == [own.name]
        assert (drop / "done/redacted/a.jsonl").read_bytes() == lines(0)

        own.unlink()
        status, (verdict,) = erase("--verify")
        assert (status, "nothing is left" in verdict) == (0, True)
    assert MARK[2:] not in "".join(capfd.readouterr())


def test_erasure_covers_the_files_of_every_platform(tmp_path, capfd, caplog):
    names = [*(platform.name for platform in PLATFORMS), "pcap"]
    config = SOURCES
    for name in names:
        (tmp_path / name).mkdir()
        config += f'[watch.{name}]\nsource = "{name}"\nsettle_s = 0\ndirectory = "{tmp_path / name}"\n'
    with carrier(tmp_path, config) as alpha:
        for name, data in platform_files().items():
            (tmp_path / name / "calls").write_bytes(data)
        until(lambda: len(list(tmp_path.glob("*/done/calls"))), lambda count: count == len(names))
        alpha.wait_until_idle()
        assert {f"{name}/done/calls" for name in names} <= set(files_with_mark(tmp_path))
        assert "nothing is left" in alpha.command("erase", f"+{MARK}", "--reason", "letter")
        assert files_with_mark(tmp_path) == []
    assert MARK[2:] not in "".join(capfd.readouterr()) + caplog.text


@pytest.mark.usefixtures("usual_umask")
def test_commands_write_the_number_only_to_private_files(tmp_path, monkeypatch, capfd, caplog):
    (out := tmp_path / "out").mkdir()
    (service := tmp_path / "service").mkdir()
    monkeypatch.chdir(out)
    calls = [call._replace(called=f"+{MARK}") for call in CALLS]
    with carrier(service) as alpha:
        alpha.import_file(export(calls[:4]), choices={"timezone": "UTC"})
        alpha.post_cdrs(call.cdr() for call in calls[4:])
        alpha.wait_until_idle()
        reason = ("--reason", f"Calls to +{MARK}")
        note = alpha.command("note", "credit", "beta", str(DAY), "0.05", *reason)
        assert "stored as" in " ".join(note.split())
        alpha.close_day()
        alpha.wait_until_idle()
        # One call is held, and one is a dead letter.
        held, dead = (call._replace(setup_s=call.setup_s + 86_400).cdr() for call in calls[:2])
        alpha.post_to_agent("kamailio", [held | {"src_ip": "192.0.2.99"}, dead | {"end_time": "never"}])
        alpha.wait_until_idle()
        record, *_ = alpha.request("GET", "/chains/alpha-own/v1/records")["records"]
        month = f"{DAY:%Y-%m}"
        for command in (
            f"receipt {record['tx_id']}/{record['index']} --reveal all --out revealed.json",
            "records --call-id call-5@example.com --limit 1 --receipt receipt.json",
            "export calls.csv",
            "export calls.jsonl",
            "chain-export chain.export",
            "archive blocks",
            f"report {month} --out .",
            f"energy report {month} --out energy.xlsx",
            "books show beta --out account.xlsx",
            "books balances --out balances.csv",
            f"payments journal {month} journal.csv",
            "traffic --out traffic.csv",
            f"statement show beta {DAY} --pdf statement.pdf",
            f"statement export beta {DAY} statement.zip",
            "copy-database calls.duckdb",
            "backup carrier.backup",
            "audit-export audit --backup carrier.backup",
        ):
            alpha.command(*command.split())
        private = ["carrier.backup", "revealed.json"]
        assert files_with_mark(out) == private
        assert {stat.S_IMODE((out / name).stat().st_mode) for name in private} == {0o600}

        assert "nothing is left" in alpha.command("erase", f"+{MARK}", "--reason", "letter")
        alpha.command("backup", service / "later.backup")
        assert files_with_mark(service) == []
    assert MARK[2:] not in "".join(capfd.readouterr()) + caplog.text


@pytest.mark.usefixtures("usual_umask")
@pytest.mark.parametrize(
    ("command", "with_numbers"),
    [
        ("compare", {"d.csv"}),
        ("invoice --invoice invoice.csv --prices deck.csv --period 2026-11", {"d.html", "d.xlsx"}),
    ],
)
def test_only_the_owner_can_read_the_files_of_a_comparison_or_invoice_check(
    tmp_path, monkeypatch, command, with_numbers
):
    monkeypatch.chdir(tmp_path)
    rows = [f"2026-11-30 10:{n:02}:00,+33199001{n:03},+{MARK[:-2]}{n + 40},600\n" for n in range(38)]
    for name, some in ("ours", rows[:-1]), ("theirs", rows):
        (tmp_path / f"{name}.csv").write_text("Answer Time,Caller,Called,Billsec\n" + "".join(some))
    (tmp_path / "deck.csv").write_text("Destination,Prefix,Rate,Currency\nUK,44,0.01,EUR\n")
    (tmp_path / "invoice.csv").write_text("Destination,Calls,Minutes,Rate,Amount\nUK,38,380,0.01,3.80\n")
    outputs = {"--differences": "d.csv", "--html": "d.html", "--xlsx": "d.xlsx", "--json": "d.json"}
    words = [
        *command.split(),
        "--ours",
        "ours.csv",
        "--theirs",
        "theirs.csv",
        *(w for pair in outputs.items() for w in pair),
    ]
    result = CliRunner().invoke(ledgerctl.app, words)
    assert with_numbers <= set(files_with_mark(tmp_path)), result.output
    assert {file.name: stat.S_IMODE(file.stat().st_mode) for file in tmp_path.glob("d.*")} == dict.fromkeys(
        outputs.values(), 0o600
    )

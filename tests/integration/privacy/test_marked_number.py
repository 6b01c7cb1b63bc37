"""A marked number reaches a service in watched files and over HTTP. After its erasure, no file has it."""

import gzip
import json
import os
import stat

from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from tests.integration.carrier.backoffice.imports.sources_kit import carrier
from tests.integration.legs.kit import make_calls
from tests.integration.service.whole_way_kit import until

MARK = "442079460777"
CALLS = make_calls(8)


def lines(*indices):
    """The calls with an odd index are from the marked number."""
    cdrs = (CALLS[index].cdr() | ({"from": f"sip:+{MARK}@example.com"} if index % 2 else {}) for index in indices)
    return "".join(json.dumps(cdr) + "\n" for cdr in cdrs).encode()


def files_with_mark(folder):
    files = {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}
    texts = {file: gzip.decompress(data) if file.suffix == ".gz" else data for file, data in files.items()}
    return sorted(str(file.relative_to(folder)) for file, text in texts.items() if MARK[2:].encode() in text)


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


def test_only_the_owner_can_read_the_files_of_a_comparison(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = [f"2026-11-30 10:{n:02}:00,+33199001{n:03},+{MARK[:-2]}{n + 40},600\n" for n in range(38)]
    for name, some in ("ours", rows[:-1]), ("theirs", rows):
        (tmp_path / f"{name}.csv").write_text("Answer Time,Caller,Called,Billsec\n" + "".join(some))
    outputs = {"--differences": "d.csv", "--html": "d.html", "--xlsx": "d.xlsx", "--json": "d.json"}
    words = ["compare", "--ours", "ours.csv", "--theirs", "theirs.csv", *(w for pair in outputs.items() for w in pair)]
    earlier = os.umask(0o022)
    try:
        CliRunner().invoke(ledgerctl.app, words)
    finally:
        os.umask(earlier)
    assert "d.csv" in files_with_mark(tmp_path)
    assert {file.name: stat.S_IMODE(file.stat().st_mode) for file in tmp_path.glob("d.*")} == dict.fromkeys(
        outputs.values(), 0o600
    )

"""``ledger-verify`` as a person runs it: targets, verdicts, exit statuses, and no traceback whatever happens."""

import errno
import gc
import json
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from ledger.genesis import Genesis, chain_id_of, genesis_from_json, genesis_to_json
from ledger.storage.leveldb import LevelStore
from ledgerd.audit.light.client import LightClient, checkpoint_from_json
from ledgerd.audit.light.seen_states import read_seen_state
from ledgerd.audit.receipts.receipt import make_receipt
from ledgerd.audit.reference.__main__ import main as referred
from ledgerd.audit.transparency_log.chain_notes import make_note
from ledgerd.audit.transparency_log.signed_notes import LogKey, parse_note, parse_tree_head
from ledgerd.backup.backup_file import BackupInfo, BackupWriter
from ledgerd.cli.verify.verify import main
from tests.ledgerd.audit.conftest import data_dir, genesis, original, parts
from tests.ledgerd.audit.tamper import Parts, longer_spelling

__all__ = ["data_dir", "genesis", "original", "parts"]

H = 9
Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> Run:
    """Run the command in an empty folder; return exit status, standard output and standard error."""
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")

    def call(*arguments: object) -> tuple[int, str, str]:
        monkeypatch.setattr(sys, "argv", ["ledger-verify", *map(str, arguments)])
        try:
            with pytest.raises(SystemExit) as caught:
                main()
        finally:
            gc.enable()
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        return int(caught.value.code or 0), out, err

    return call


@pytest.fixture
def genesis_file(tmp_path: Path, genesis: Genesis) -> Path:
    path = tmp_path / "trusted.json"
    path.write_bytes(genesis_to_json(genesis))
    return path


def become_member(genesis_file: Path, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the auditor a node of its own on a chain, so that audits of that chain need no option."""
    home.mkdir()
    (home / "node.toml").write_text(f'genesis = "{genesis_file}"\n')
    monkeypatch.setenv("LEDGERD_HOME", str(home))


@pytest.fixture
def member(genesis_file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    become_member(genesis_file, tmp_path / "own-node", monkeypatch)


@pytest.fixture
def export(tmp_path: Path, original: Parts) -> Path:
    path = tmp_path / "chain.export"
    path.write_bytes(original.to_export())
    return path


@pytest.fixture
def receipt(tmp_path: Path, data_dir: Path, original: Parts, genesis: Genesis) -> Path:
    store = LevelStore(data_dir)
    path = tmp_path / "receipt.json"
    path.write_bytes(make_receipt(store, genesis, original.body(H)[0].tx_id, 5))
    store.close()
    return path


@pytest.fixture
def ok(original: Parts) -> str:
    return (
        "OK: 14 blocks, 110 records (26 void), 1 election, last block dated 2026-09-21T14:14:13Z, "
        f"final at height 14 id {original.head.final_id.hex()}\n"
    )


def test_valid_data_directory_passes(run: Run, data_dir: Path, genesis_file: Path, ok: str) -> None:
    assert run("chain", data_dir, "--genesis", genesis_file)[:2] == (0, ok)


def test_valid_export_passes_with_a_given_or_embedded_genesis(
    run: Run, export: Path, genesis_file: Path, genesis: Genesis, ok: str
) -> None:
    assert run("chain", export, "--genesis", genesis_file)[:2] == (0, ok)
    status, out, err = run("chain", export, "--chain-id", chain_id_of(genesis).hex())
    assert (status, out) == (0, ok)
    assert f"embedded in {export}; chain {chain_id_of(genesis).hex()}" in err


def test_valid_receipt_passes_and_its_call_is_shown(
    run: Run, receipt: Path, genesis_file: Path, tmp_path: Path
) -> None:
    report = tmp_path / "report.json"
    status, out, err = run("receipt", receipt, "--genesis", genesis_file, "--json", report)
    assert (status, out.startswith("OK: record 5 of transaction "), out.count("\n")) == (0, True, 1)
    assert (json.loads(report.read_bytes())["height"], json.loads(report.read_bytes())["ok"]) == (H, True)
    # What two carriers argue about can be read without a program.
    record = json.loads(report.read_bytes())["record"]
    talk_ms = record["end_ms"] - record["answer_ms"]
    assert f"the call: {record['leg']} leg, set up 2026-" in err
    assert f" UTC, duration {talk_ms / 1000:.3f} s, SIP {record['sip_code']}\n" in err


def test_a_receipt_of_another_chain(run: Run, receipt: Path, genesis: Genesis, tmp_path: Path) -> None:
    other = tmp_path / "other.json"
    other.write_bytes(genesis_to_json(msgspec.structs.replace(genesis, name="another")))
    status, out, _ = run("receipt", receipt, "--genesis", other)
    verdict = "NOT OK: receipt, field chain_id: the receipt and the genesis file belong to different chains (expected "
    assert (status, out.startswith(verdict)) == (1, True)


def test_receipt_with_bom_and_crlf_passes_but_utf16_is_refused(run: Run, receipt: Path, genesis_file: Path) -> None:
    """With a byte order mark and other ends of lines; in UTF-16 it is named as what it is."""
    text = receipt.read_text().replace("\n", "\r\n")
    receipt.write_bytes(text.encode("utf-8-sig"))
    for subcommand in ("reference", "receipt"):
        status, out, _ = run(subcommand, receipt, "--genesis", genesis_file)
        assert (status, out.startswith("OK: record 5 of transaction ")) == (0, True)
    assert referred([str(receipt), str(genesis_file)]) == 0
    assert read_seen_state(receipt.read_bytes(), genesis_from_json(genesis_file.read_bytes()), where="").height == H
    receipt.write_bytes(text.encode("utf-16"))
    status, _, err = run("receipt", receipt, "--genesis", genesis_file)
    assert (status, err.endswith(". The file is encoded as UTF-16. Save it as UTF-8\n")) == (2, True)


def test_forged_receipt_fails(run: Run, receipt: Path, genesis_file: Path, tmp_path: Path) -> None:
    document = json.loads(receipt.read_bytes())
    document["record"]["end_ms"] += 60_000
    receipt.write_text(json.dumps(document))
    report = tmp_path / "report.json"
    status, out, _ = run("receipt", receipt, "--genesis", genesis_file, "--json", report)
    assert (status, out.startswith("NOT OK: receipt, field item_path.root: ")) == (1, True)
    assert json.loads(report.read_bytes())["field"] == "item_path.root"


def test_json_that_is_no_receipt(run: Run, genesis_file: Path) -> None:
    status, out, _ = run("receipt", genesis_file, "--genesis", genesis_file)
    assert (status, out.startswith("NOT OK: receipt, field ")) == (1, True)


def test_the_first_difference_is_named(run: Run, parts: Parts, export: Path, tmp_path: Path) -> None:
    totals = parts.header(H).totals
    parts.put_header(H, totals=msgspec.structs.replace(totals, talk_ms=totals.talk_ms + 1))
    export.write_bytes(parts.to_export())
    report = tmp_path / "report.json"
    status, out, _ = run("chain", export, "--json", report)
    expected, actual = totals.talk_ms, totals.talk_ms + 1
    what = "the header does not match the block's contents"
    line = f"NOT OK: height 9, field totals.talk_ms: {what}: expected {expected}, found {actual}\n"
    assert (status, out) == (1, line)
    document = json.loads(report.read_bytes())
    assert (document["ok"], document["height"], document["first_difference"]["field"]) == (False, 8, "totals.talk_ms")


def test_truncated_segment_is_reported_as_a_damaged_store(
    run: Run, data_dir: Path, genesis_file: Path, tmp_path: Path
) -> None:
    copy = Path(shutil.copytree(data_dir, tmp_path / "data"))
    segment = copy / "segments" / "00000000.seg"
    segment.write_bytes(segment.read_bytes()[:-1])
    status, out, _ = run("chain", copy, "--genesis", genesis_file)
    assert (status, out.startswith(f"NOT OK: damaged store at height 1, {segment}: ")) == (1, True)


def test_truncated_export_is_reported_as_damaged(run: Run, export: Path) -> None:
    data = export.read_bytes()
    for size, begin in ((len(data) // 2, "NOT OK: damaged store at height "), (40, "NOT OK: damaged: ")):
        export.write_bytes(data[:size])
        status, out, _ = run("chain", export)
        assert (status, out.startswith(begin), "is truncated" in out) == (1, True, True)


def test_export_fails_against_a_different_genesis(run: Run, export: Path, genesis: Genesis, tmp_path: Path) -> None:
    other = tmp_path / "other.json"
    other.write_bytes(genesis_to_json(msgspec.structs.replace(genesis, name="another")))
    status, out, _ = run("chain", export, "--genesis", other)
    assert (status, out.startswith("NOT OK: height 0, field genesis: ")) == (1, True)


def test_export_with_a_malformed_genesis_is_reported_as_damaged(run: Run, parts: Parts, export: Path) -> None:
    export.write_bytes(longer_spelling(parts.to_export()))
    status, out, _ = run("chain", export)
    assert (status, out.startswith("NOT OK: damaged: ")) == (1, True)


@pytest.mark.usefixtures("member")
def test_chain_must_contain_the_blocks_given_with_since(
    run: Run, export: Path, original: Parts, tmp_path: Path, ok: str
) -> None:
    head = f"14:{original.head.final_id.hex()}"
    report = tmp_path / "report.json"
    assert (
        run("chain", export, "--since", head, "--since", f"3:{original.blocks[2].stated_id.hex()}", "--json", report)[1]
        == ok
    )
    assert run("chain", export, "--since", report)[1] == ok
    status, out, _ = run("chain", export, "--since", f"20:{'ab' * 32}")
    assert (
        status,
        out.startswith("NOT OK: height 15, field block: the chain is truncated: expected trusted block 20:abab"),
    ) == (
        1,
        True,
    )


def test_report_of_a_failed_audit_is_refused_as_since(run: Run, parts: Parts, export: Path, tmp_path: Path) -> None:
    """Its last block may be one that nobody made final: an honest node would be blamed for not having it."""
    forged, report = tmp_path / "forged.export", tmp_path / "report.json"
    parts.put_header(H, tx_count=7)
    forged.write_bytes(parts.to_export())
    assert run("chain", forged, "--json", report)[0] == 1
    status, out, err = run("chain", export, "--since", report)
    assert (status, out, "the report is from a failed audit" in err) == (2, "", True)


@pytest.mark.usefixtures("member")
def test_checkpoint_receipt_or_note_anchors_the_next_audit(
    run: Run, export: Path, receipt: Path, original: Parts, genesis_file: Path, tmp_path: Path, ok: str
) -> None:
    """The checkpoint is the one of ``ledgerctl follow``: the proof of the last block, a few kilobytes."""
    genesis = genesis_from_json(genesis_file.read_bytes(), where="")
    kept = tmp_path / "far.json"
    assert run("chain", export, "--save-checkpoint", kept)[:2] == (0, ok)
    client = LightClient(genesis, checkpoint_from_json(kept.read_bytes()))
    assert (client.point, len(kept.read_bytes()) < 6_000) == ((14, original.head.final_id), True)
    assert client.final is not None
    note = tmp_path / "note"
    note.write_bytes(make_note(client.final, LogKey.generate()).to_bytes())
    for seen in (kept, receipt, note):
        assert run("chain", export, "--since", seen)[:2] == (0, ok)
    head = parse_tree_head(parse_note(note.read_bytes()).text)
    plain = note.read_text().replace("\n14\n", "\n13\n").splitlines(keepends=True)
    note.write_text("".join(plain[:5]))
    status, out, _ = run("chain", export, "--since", note)
    what = "the history up to this block differs from the trusted history"
    wanted = f"NOT OK: height 13, field history_root: {what}: expected {head.root.hex()}"
    assert (status, out.startswith(wanted)) == (1, True)
    note.write_text("".join(plain[:5]).replace("\n13\n", "\n15\n"))
    status, out, _ = run("chain", export, "--since", note)
    assert (status, out.startswith("NOT OK: height 15, field ")) == (1, True)
    kept.unlink()
    assert (run("chain", export, "--since", note, "--save-checkpoint", kept)[0], kept.exists()) == (1, False)


def test_the_genesis_file_beside_the_target_is_found(
    run: Run, data_dir: Path, genesis: Genesis, tmp_path: Path, ok: str
) -> None:
    copy = Path(shutil.copytree(data_dir, tmp_path / "node" / "data"))
    (tmp_path / "node" / "genesis.json").write_bytes(genesis_to_json(genesis))
    status, out, err = run("chain", copy, "--chain-id", chain_id_of(genesis).hex())
    assert (status, out, f"genesis: {tmp_path / 'node' / 'genesis.json'}" in err) == (0, ok, True)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["chain", "missing"], "cannot be read: No such file"),
        (["chain", "127.0.0.1:8080"], "A node address must begin with http://"),
        (["chain", "EMPTY"], "no store found"),
        (["chain", "ARCHIVED"], "this directory contains archive files. Specify one"),
        (["chain", "TEXT"], "unrecognised audit target"),
        (["chain", "RECEIPT"], "Use ledger-verify receipt"),
        (["chain", "BACKUP"], "This is a backup file. Restore it to a new directory with ledgerctl restore"),
        (["chain", "DATA"], "a genesis file is required"),
        (["chain", "DATA", "--genesis", "missing.json"], "missing.json: cannot be read"),
        (["chain", "DATA", "--genesis", "TEXT"], "invalid JSON"),
        (
            ["chain", "EXPORT", "--since", "12"],
            "--since: neither a block reference nor an existing file (expected HEIGHT:ID or FILE, found 12). For a",
        ),
        (["chain", "EXPORT", "--since", "12:zz"], "--since: invalid block reference"),
        (["chain", "EXPORT", "--since", f"-1:{'00' * 32}"], "--since: invalid block reference"),
        (["chain", "EXPORT", "--since", "TEXT"], "cannot be used as a reference point"),
        (["chain", "EXPORT", "--dask", "tcp://127.0.0.1:1", "--jobs", "2"], "--jobs: this option has no effect"),
        (["chain", "EXPORT", "--json", "missing/report.json"], "cannot be written"),
        (["chain", "VERSION"], "unsupported export format version"),
        (["chain", "http://127.0.0.1:1"], "cannot connect to the node"),
        (["chain", "http://"], "invalid URL"),
        (["chain", "http://[bad"], "invalid URL"),
        (["chain", "EXPORT", "--nonsense"], "No such option"),
        (["receipt", "missing"], "cannot be read: No such file"),
        (["receipt", "EXPORT"], "not a receipt. Use ledger-verify chain"),
        (["archive", "RECEIPT"], "not an archive file. Use ledger-verify receipt"),
        (["note", "TEXT"], "not a signed note from a ledgerd log"),
        (["compare", "http://a"], "nothing to compare"),
        (["compare", "EXPORT", "EXPORT"], "invalid API URL"),
        (["compare", "http://127.0.0.1:1", "http://127.0.0.1:2", "--genesis", "GENESIS"], "no response from the node"),
        (["consistency", "http://127.0.0.1:1"], "--since is required"),
        (["consistency", "http://127.0.0.1:1", "--since", f"1:{'00' * 32}"], "a genesis file is required"),
        (
            ["consistency", "http://127.0.0.1:1", "--since", f"1:{'00' * 32}", "--genesis", "GENESIS"],
            "no response from the node",
        ),
        (["chain"], "Missing argument"),
    ],
)
def test_no_verdict_exits_with_status_2(
    arguments: list[str],
    said: str,
    run: Run,
    data_dir: Path,
    export: Path,
    receipt: Path,
    genesis_file: Path,
    tmp_path: Path,
) -> None:
    (tmp_path / "empty").mkdir()
    (tmp_path / "archived").mkdir()
    (tmp_path / "archived" / "000000000001-000000001023.archive").touch()
    (tmp_path / "text").write_text("hello\n")
    with (tmp_path / "backup").open("wb") as file:
        BackupWriter(file, BackupInfo(1, "node", 0, with_chain=False))
    (tmp_path / "version").write_bytes(b"ledgerd export\n\x00\x09")
    names = {
        "EMPTY": tmp_path / "empty",
        "ARCHIVED": tmp_path / "archived",
        "BACKUP": tmp_path / "backup",
        "TEXT": tmp_path / "text",
        "DATA": data_dir,
        "EXPORT": export,
        "RECEIPT": receipt,
        "VERSION": tmp_path / "version",
        "GENESIS": genesis_file,
    }
    status, _, err = run(*(names.get(argument, argument) for argument in arguments))
    assert (status, said in " ".join(err.split())) == (2, True), err


def test_unreadable_genesis_file_is_reported_in_one_line(
    run: Run, export: Path, genesis_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The words are ours, not a box about parameters; root may read anything, so the refusal is made here."""

    def refuse(*_: object) -> bool:
        return False

    def deny(path: Path, *_: object, **__: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    monkeypatch.setattr("os.access", refuse)
    read_file = Path.open
    monkeypatch.setattr(
        Path, "open", lambda path, *a, **k: deny(path) if path == genesis_file else read_file(path, *a, **k)
    )
    status, _, err = run("chain", export, "--genesis", genesis_file)
    assert (status, err) == (2, f"ledger-verify: {genesis_file}: cannot be read: Permission denied\n")


def test_a_running_nodes_directory(run: Run, data_dir: Path, genesis_file: Path, tmp_path: Path) -> None:
    copy = Path(shutil.copytree(data_dir, tmp_path / "data"))
    store = LevelStore(copy)
    status, _, err = run("chain", copy, "--genesis", genesis_file)
    store.close()
    assert (status, "ledger-verify chain http://HOST:PORT" in err) == (2, True)


def test_bug_is_reported_in_one_line(run: Run, export: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.cli.verify.subcommands.run_audit", lambda *_a, **_k: 1 / 0)
    status, _, err = run("chain", export)
    assert (status, "internal error" in err) == (2, True)


@pytest.mark.usefixtures("member")
def test_progress_in_plain_lines(run: Run, export: Path, monkeypatch: pytest.MonkeyPatch, ok: str) -> None:
    monkeypatch.setattr("ledgerd.cli.verify.verify_audit.PROGRESS_INTERVAL_S", 0)
    status, out, err = run("chain", export)
    assert (status, out) == (0, ok)
    assert "height 1 of 14, " in err
    assert err.splitlines()[-1].startswith("height 14 of 14, ")
    assert err.splitlines()[-1].endswith(" records/s, 0 s left")


@pytest.mark.parametrize(
    "where",
    [
        "ledgerd.cli.verify.subcommands.run_audit",
        "ledgerd.cli.verify.subcommands.open_source",
        "ledgerd.audit.chain.verify._add_to_report",
    ],
)
def test_interrupted_audit_exits_with_status_2_and_no_verdict(
    run: Run, export: Path, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    def interrupt(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(where, interrupt)
    status, out, err = run("chain", export)
    hint = " after height 0. Use --resume FILE to make an audit resumable" if where.startswith("ledgerd.audit") else ""
    assert (status, out, err.splitlines()[-1]) == (2, "", f"ledger-verify: interrupted{hint}")


def test_audit_resumes_from_its_state_file(run: Run, export: Path, genesis_file: Path, tmp_path: Path, ok: str) -> None:
    state = tmp_path / "audit.state"
    resumed = f"{ok.strip()}; no new blocks; not checked: blocks up to 14, which an earlier run has checked\n"
    for expected in (ok, resumed):
        status, out, err = run("chain", export, "--genesis", genesis_file, "--resume", state)
        assert (status, out) == (0, expected)
    assert f"resuming after height 14 from {state}; earlier blocks are not checked again" in err
    state.write_bytes(b"no state")
    status, _, err = run("chain", export, "--genesis", genesis_file, "--resume", state)
    assert (status, err.splitlines()[-1].startswith(f"ledger-verify: {state}: invalid resume file")) == (2, True)


def test_report_with_private_fields_is_readable_only_by_its_owner(run: Run, tmp_path: Path) -> None:
    known = json.loads((Path(__file__).parents[3] / "vectors" / "receipts.json").read_text())
    report = tmp_path / "report.json"
    modes = {}
    for name in ("caller and call id shown", known["receipts"][0]["name"]):
        one = next(one for one in known["receipts"] if one["name"] == name)
        (tmp_path / "genesis.json").write_text(known["genesis"][one["genesis"]])
        (tmp_path / "receipt.json").write_text(one["file"])
        report.write_text("of before")
        report.chmod(0o644)
        status, _, _ = run(
            "receipt", tmp_path / "receipt.json", "--genesis", tmp_path / "genesis.json", "--json", report
        )
        assert (status, json.loads(report.read_text())["ok"]) == (0, True)
        modes[name] = (bool(json.loads(report.read_text())["revealed"]), oct(report.stat().st_mode & 0o777))
    assert list(modes.values()) == [(True, "0o600"), (False, "0o644")]


@pytest.mark.parametrize(
    ("subcommand", "target", "option"),
    [
        ("chain", "chain.export", "--json"),
        ("chain", "chain.export", "--save-checkpoint"),
        ("reference", "chain.export", "--json"),
        ("receipt", "receipt.json", "--json"),
    ],
)
def test_verdict_is_printed_even_if_nothing_can_be_written(
    subcommand: str, target: str, option: str, run: Run, export: Path, receipt: Path, genesis_file: Path
) -> None:
    """It may have taken hours."""
    path = {one.name: one for one in (export, receipt)}[target]
    status, out, err = run(subcommand, path, "--genesis", genesis_file, option, "no/such/folder/file")
    assert (status, out[:4]) == (2, "OK: ")
    assert "no/such/folder/file: cannot be written" in err

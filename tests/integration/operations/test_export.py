"""``ledgerctl export`` writes complete files, even if the transfer is interrupted."""

import asyncio
import csv
import json
import re
import sys
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import duckdb
import fsspec
import pytest
from aiohttp.test_utils import TestClient, TestServer
from harness.synthetic_records import Traffic, generate_records
from msgspec.structs import replace
from typer.testing import CliRunner, Result

from consensus.rows import JOINED, JoinedSnapshotRow
from ledger.cdr import talk_ms
from ledger.codec import encode
from ledger.errors import ConfigError, LedgerError
from ledger.storage.store import WriteBatch
from ledgerd.cli import ledgerctl
from ledgerd.cli.common.export_files import FORMATS, ExportFolder, ExportPart
from ledgerd.cli.verify.verify import app as verify_app
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.api.records import parquet_export
from ledgerd.node.api.records.table import record_table
from ledgerd.remote import Client
from tests.integration.api_node import MEMBER, NOW_MS, ApiNode, sign

DAY_MS = 86_400_000
RECORDS = [
    *islice(generate_records(Traffic(seed=8, start_ms=NOW_MS - DAY_MS)), 60),
    *islice(generate_records(Traffic(seed=9, start_ms=NOW_MS - 3 * 3_600_000)), 60),
]


class Served:
    """A node with six transactions, each in a block of its own."""

    def __init__(self, url: str, node: ApiNode | None = None) -> None:
        self.url, self.node = url, node

    async def export(self, *arguments: object) -> Result:
        command = ["export", *map(str, arguments), "--url", self.url]
        return await asyncio.to_thread(CliRunner().invoke, ledgerctl.app, command)

    async def refusal(self, *arguments: object) -> str:
        result = await self.export(*arguments)
        assert isinstance(result.exception, LedgerError), result
        return result.exception.sentence()


@pytest.fixture
async def served(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(parquet_export, "PART_RECORDS", 40)
    node = ApiNode()
    async with TestServer(make_app(node, ApiParts(now_ms=node.clock))) as server:
        for start in range(0, 120, 20):
            await node.submit_transactions([encode(sign([encode(record) for record in RECORDS[start : start + 20]]))])
            await node.tick(3)
        yield Served(str(server.make_url("")).rstrip("/"), node)


def read(path: Path | str) -> list[dict[str, Any]]:
    found = duckdb.sql(f"SELECT * FROM read_parquet('{path}')")
    return [dict(zip(found.columns, row, strict=True)) for row in found.fetchall()]


async def test_export_contains_every_record_in_human_readable_units(served, tmp_path):
    done = await served.export("calls.parquet")
    assert (done.exit_code, done.stderr.split(" up to")[0]) == (0, "calls.parquet: 120 records,")
    rows = read(tmp_path / "calls.parquet")
    assert [(row["index"], row["sip_code"]) for row in rows] == [
        (index % 20, record.sip_code) for index, record in enumerate(RECORDS)
    ]
    for row, record in zip(rows, RECORDS, strict=True):
        assert (row["carrier"], row["leg"], row["counts"]) == (MEMBER, record.leg.name.lower(), True)
        assert row["setup_utc"].timestamp() != 0
        assert row["talk_s"] == pytest.approx(talk_ms(record) / 1000)
        assert row["mos"] == (record.quality and pytest.approx(record.quality.mean.mos_milli / 1000))
        assert row["co2_g"] == (record.energy and pytest.approx(record.energy.co2_ug / 1e6))
        assert (row["answer_utc"] is None) == (record.answer_ms == 0)
    assert [path.name for path in tmp_path.iterdir()] == ["calls.parquet"]


async def test_calls_that_the_node_has_not_seen_are_reported(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    node = ApiNode()
    await node.submit_transactions([encode(sign([encode(record) for record in RECORDS[:20]]))])
    await node.tick(3)
    joined = node.engine.final.height
    node.store.write(WriteBatch([(JOINED, encode(JoinedSnapshotRow(joined, 0)))]))
    async with TestServer(make_app(node, ApiParts(now_ms=node.clock))) as server:
        served = Served(str(server.make_url("")).rstrip("/"))
        await node.submit_transactions([encode(sign([encode(record) for record in RECORDS[60:70]]))])
        await node.tick(3)
        result = await served.export("calls.parquet")
    assert "calls.parquet: 10 records" in result.stderr
    assert f"The node has no records up to block {joined}, because it started from a snapshot" in result.stderr


async def test_csv_jsonl_and_parquet_exports_have_the_same_records(served, tmp_path):
    for name in ("calls.parquet", "calls.csv", "calls.jsonl"):
        assert (await served.export(name, "--sip", "200")).exit_code == 0
    rows = read(tmp_path / "calls.parquet")
    with (tmp_path / "calls.csv").open() as file:
        table = list(csv.DictReader(file))
    lines = [json.loads(line) for line in (tmp_path / "calls.jsonl").read_text().splitlines()]
    assert 0 < len(rows) == sum(record.sip_code == 200 for record in RECORDS)
    places = [(row["tx_id"], row["index"]) for row in rows]
    assert [(row["tx_id"], int(row["index"])) for row in table] == places
    assert [(row["tx_id"], row["index"]) for row in lines] == places
    assert (
        [float(row["talk_s"]) for row in table] == [row["talk_s"] for row in lines] == [row["talk_s"] for row in rows]
    )


async def test_a_folder_has_a_file_for_each_day(served, tmp_path):
    assert (await served.export("calls")).exit_code == 0
    found = sorted((tmp_path / "calls").iterdir())
    assert len(found) == 2
    for path in found:
        assert {str(row["setup_utc"].date()) for row in read(path)} == {path.stem}
    assert sum(len(read(path)) for path in found) == 120
    assert "already exists" in await served.refusal("calls")
    assert (await served.export("calls", "--format", "csv")).exit_code == 0
    assert len(list((tmp_path / "calls").glob("*.csv"))) == 2


async def test_files_that_an_export_leaves_in_its_folder_are_named(served, tmp_path):
    assert "kept" not in (await served.export("calls")).output
    first, second = sorted((tmp_path / "calls").iterdir())
    assert "kept" not in (await served.export("calls", "--force")).output
    result = await served.export("calls", "--force", "--from", second.stem)
    assert f"kept from an earlier export: 1 file, such as {first.name}" in result.output


async def test_interrupted_export_resumes_and_never_looks_complete(served, tmp_path, monkeypatch):
    get, asked = Client.get_bytes, []

    def cut(client: Client, path: str, **bounds: int) -> bytes:
        asked.append(path)
        if len(asked) == 3:
            raise KeyboardInterrupt
        return get(client, path, **bounds)

    monkeypatch.setattr(Client, "get_bytes", cut)
    done = await served.export("calls.parquet")
    assert (done.exit_code, [path.name for path in tmp_path.iterdir()]) == (130, ["calls.parquet.part"])
    assert "finished" in await served.refusal("calls.parquet", "--sip", "200")
    # As a crash of the machine may leave the last part.
    max((tmp_path / "calls.parquet.part").glob("0*.parquet")).write_bytes(b"")
    assert (await served.export("calls.parquet")).exit_code == 0
    assert (len(read(tmp_path / "calls.parquet")), len(asked)) == (120, 5)
    assert [path.name for path in tmp_path.iterdir()] == ["calls.parquet"]


async def test_impossible_export_is_refused_before_any_download(served, tmp_path, monkeypatch):
    monkeypatch.setattr(Client, "get_bytes", None)
    (tmp_path / "calls.parquet").touch()
    assert await served.refusal("calls.parquet") == (
        "calls.parquet: already exists. Choose another name, or use --force"
    )
    assert await served.refusal("nowhere/calls.csv") == f"{tmp_path}/nowhere: no such directory"
    assert "ends in .parquet, .csv, .jsonl" in await served.refusal("calls.xlsx")
    assert "--format: unknown format" in await served.refusal("calls", "--format", "xls")
    assert "no_such_kind" in await served.refusal("no_such_kind://bucket/calls.parquet")
    monkeypatch.setitem(sys.modules, "fsspec", None)
    assert await served.refusal("memory://calls.parquet") == (
        "memory://calls.parquet: object stores require fsspec. Run pip install fsspec, "
        "and install the package for your "
        "store: s3fs, gcsfs or adlfs"
    )


async def test_a_refused_filter_does_not_stand_in_the_way_of_the_next(served, tmp_path):
    assert "unknown carrier" in await served.refusal("calls.parquet", "--carrier", "nobody")
    assert list(tmp_path.iterdir()) == []
    # As a run that was killed before its first part leaves it.
    (tmp_path / "calls.parquet.part").mkdir()
    (tmp_path / "calls.parquet.part" / "export.json").write_text('{"url": "", "query": {"sip": "200"}}')
    assert (await served.export("calls.parquet")).exit_code == 0
    assert [path.name for path in tmp_path.iterdir()] == ["calls.parquet"]


async def test_export_to_stdout_is_refused_and_suggests_the_csv_route(served, tmp_path):
    assert "/v1/records/calls.csv" in await served.refusal("-")
    assert list(tmp_path.iterdir()) == []


async def test_file_url_is_written_locally_without_fsspec(served, tmp_path, monkeypatch):
    """It may lie in the folder in which the command runs, and needs no package for stores."""
    monkeypatch.setitem(sys.modules, "fsspec", None)
    assert (await served.export(f"file://{tmp_path}/calls.parquet")).exit_code == 0
    assert [path.name for path in tmp_path.iterdir()] == ["calls.parquet"]


async def test_export_to_an_object_store_uploads_complete_files(served, tmp_path):
    store = fsspec.filesystem("memory")
    assert (await served.export("memory://exports/calls.parquet", "--leg", "originating")).exit_code == 0
    assert (await served.export("memory://exports/days/")).exit_code == 0
    assert "already exists" in await served.refusal("memory://exports/calls.parquet")
    names = sorted(store.find("/exports"))
    assert [name.count("/") for name in names] == [2, 3, 3]
    store.get_file(names[0], str(tmp_path / "back.parquet"))
    assert len(read(tmp_path / "back.parquet")) == sum(record.leg == 1 for record in RECORDS)
    assert [path.name for path in tmp_path.iterdir()] == ["back.parquet"]


def test_no_cell_becomes_a_formula(tmp_path):
    """Names on a chain may begin with a hyphen."""
    part = tmp_path / "part.parquet"
    texts = ["=1+1", "+1", "-x", "@x", "a=1"]
    values = ", ".join(f"('{text}', '{text}', '{text}')" for text in texts)
    duckdb.sql(f"COPY (SELECT * FROM (VALUES {values}) AS _(carrier, codec, grid_zone)) TO '{part}'")
    work = ExportFolder(tmp_path / "work", {})
    source = ExportPart(part, height=1, to_height=1, records=5, all_records=5, chain_id="")
    assert work.write_file([source], "csv", tmp_path / "calls.csv") == 5
    work.close(is_done=True)
    with (tmp_path / "calls.csv").open() as file:
        rows = list(csv.reader(file))[1:]
    assert rows == [[cell] * 3 for cell in ["'=1+1", "'+1", "'-x", "'@x", "a=1"]]


EDITS = {
    "UPDATE calls SET talk_s = talk_s + 360000 WHERE rowid = 7": "column talk_s: expected ",
    "UPDATE calls SET carrier = 'other' WHERE rowid = 7": f"column carrier: expected {MEMBER}, found other",
    "INSERT INTO calls FROM calls WHERE rowid = 7": "the record is in the file more than once",
    "UPDATE calls SET index = 99 WHERE rowid = 7": "the chain has no such record, or it does not match the filters",
    "DELETE FROM calls WHERE rowid = 7": "1 record is missing",
}


async def verify(served: Served, name: str) -> tuple[int, str]:
    """Run ``ledger-verify export``; return exit status and verdict."""
    command = ["export", name, served.url, "--chain-id", served.node.chain_id.hex()]
    result = await asyncio.to_thread(CliRunner().invoke, verify_app, command)
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result.exit_code, result.stdout


async def test_recipient_can_verify_an_export(served, tmp_path):
    """Files were made from an edited table, and a bill was wrong by 360,000 s."""
    assert (await served.export("calls.parquet")).exit_code == 0
    last = read(tmp_path / "calls.parquet")[-1]["height"]
    status, verdict = await verify(served, "calls.parquet")
    assert (status, verdict.partition(" up to")[0]) == (0, "OK: 120 records are on the chain, and none is missing")
    with duckdb.connect() as db:
        sql = "SELECT decode(value) FROM parquet_kv_metadata('calls.parquet') WHERE decode(key) = 'ledgerd_export'"
        ((info,),) = db.execute(sql).fetchall()
        assert json.loads(info)["to_height"] >= last
        for edit, expected in EDITS.items():
            db.execute("CREATE OR REPLACE TABLE calls AS FROM 'calls.parquet'")
            db.execute(edit)
            db.execute(f"COPY calls TO 'edited.parquet' (KV_METADATA {{ledgerd_export: '{info}'}})")
            status, verdict = await verify(served, "edited.parquet")
            assert (status, verdict.startswith("NOT OK: "), expected in verdict) == (1, True, True), verdict


async def test_filtered_daily_csv_and_jsonl_exports_can_be_verified(served, tmp_path):
    for target, *filters in (
        ("some.parquet", "--sip", "4xx", "--from", str(RECORDS[60].setup_ms)),
        ("days",),
        ("calls.csv", "--counts", "any"),
        ("calls.jsonl",),
    ):
        assert (await served.export(target, *filters)).exit_code == 0
    for name in ["some.parquet", "calls.csv", "calls.jsonl", *map(str, sorted((tmp_path / "days").iterdir()))]:
        status, verdict = await verify(served, name)
        assert (status, verdict[:4]) == (0, "OK: "), (name, verdict)
    assert "with the filters from=" in (await verify(served, "some.parquet"))[1]
    text = (tmp_path / "calls.csv").read_text().splitlines(keepends=True)
    (tmp_path / "calls.csv").write_text("".join(text[:5]) + text[5].replace(MEMBER, "other"))
    status, verdict = await verify(served, "calls.csv")
    assert (status, f"column carrier: expected {MEMBER}, found other" in verdict) == (1, True)


@pytest.mark.parametrize("name", ["calls.parquet", "calls.csv", "calls.jsonl"])
async def test_users_records_are_exported_but_do_not_count(served, name):
    own = [
        replace(record, call_commitment=b"user-rec" + index.to_bytes(8), energy=None)
        for index, record in enumerate(RECORDS[-3:])
    ]
    await served.node.submit_transactions([encode(sign([encode(record) for record in own]))])
    await served.node.tick(3)
    assert (await served.export(name)).exit_code == 0
    assert duckdb.sql(f"SELECT count(*), count(*) FILTER (counts) FROM '{name}'").fetchall() == [(123, 120)]
    assert (await verify(served, name))[0] == 0

    # Release 1.7 lets every record count. No other record can pass as a user's.
    source = f"read_csv('{name}', all_varchar = true)" if name.endswith("csv") else f"'{name}'"
    for counts, status in (("true", 0), ("NULL::BOOLEAN", 1)):
        options = FORMATS[name.removeprefix("calls.")]
        duckdb.sql(f"COPY (SELECT * REPLACE ({counts} AS counts) FROM {source}) TO 'other-{name}' ({options})")
        assert (await verify(served, f"other-{name}"))[0] == status


async def test_invalid_export_is_refused(served, tmp_path):
    (tmp_path / "bill.csv").write_text("caller,seconds\n1,2\n")
    (tmp_path / "bill.xlsx").write_text("")
    (tmp_path / "bill.parquet").write_text("")
    for name, expected in (
        ("bill.csv", "the columns do not match"),
        ("bill.xlsx", "unsupported export file type"),
        ("bill.parquet", "cannot be"),
    ):
        result = await asyncio.to_thread(CliRunner().invoke, verify_app, ["export", name, served.url])
        assert isinstance(result.exception, ConfigError), result
        assert expected in result.exception.sentence()


async def test_download_fails_while_the_table_lacks_disk_space(monkeypatch):
    monkeypatch.setattr(record_table, "FREE_BYTES_MIN", 1 << 62)
    node = ApiNode()
    async with TestClient(TestServer(make_app(node, ApiParts(now_ms=node.clock)))) as client:
        await node.submit_transactions([encode(sign([encode(record) for record in RECORDS[:20]]))])
        await node.tick(3)
        response = await client.get("/v1/records/calls.jsonl")
        assert (response.status, "not enough disk space" in await response.text()) == (503, True)
        monkeypatch.undo()
        assert len((await (await client.get("/v1/records/calls.jsonl")).text()).splitlines()) == 20


async def test_verdict_names_the_blocks_that_a_sender_has_left_out(served):
    assert (await served.export("calls.parquet")).exit_code == 0
    with duckdb.connect() as db:
        sql = "SELECT decode(value) FROM parquet_kv_metadata('calls.parquet') WHERE decode(key) = 'ledgerd_export'"
        heights = sorted({row["height"] for row in read("calls.parquet")})
        first, last = heights[2], heights[4]
        info = json.loads(db.execute(sql).fetchone()[0]) | {"from_height": first, "to_height": last}
        info["query"] = {"agreed": "all calls"}
        rows = f"FROM 'calls.parquet' WHERE height BETWEEN {first} AND {last}"
        db.execute(f"COPY ({rows}) TO 'cut.parquet' (KV_METADATA {{ledgerd_export: '{json.dumps(info)}'}})")
    status, verdict = await verify(served, "cut.parquet")
    covered, _, unchecked = verdict.partition("; not checked: ")
    assert (
        status,
        f"60 records are on the chain, and none is missing from block {first} up to block {last}, " in covered,
    ) == (0, True)
    assert (re.findall(r"not in the file \((\d+)\)", unchecked), "agreed" in verdict) == (["40", "20"], False)


@pytest.mark.parametrize("lost_part", [None, 0, 1, 2])
async def test_resumed_export_has_every_record_up_to_the_newest_block(served, tmp_path, monkeypatch, lost_part):
    def fill_disk(*_, **__):
        raise ConfigError("cannot be written")

    with monkeypatch.context() as patch:
        patch.setattr(ExportFolder, "write_file", fill_disk)
        assert await served.refusal("calls.parquet") == "cannot be written"
    if lost_part is not None:
        sorted((tmp_path / "calls.parquet.part").glob("0*"))[lost_part].unlink()
    later = islice(generate_records(Traffic(seed=10, start_ms=NOW_MS - 2 * 3_600_000)), 20)
    await served.node.submit_transactions([encode(sign([encode(record) for record in later]))])
    await served.node.tick(3)
    assert (await served.export("calls.parquet")).exit_code == 0
    rows = read(tmp_path / "calls.parquet")
    assert len(rows) == len({(row["tx_id"], row["index"]) for row in rows}) == 140


async def test_refused_export_leaves_nothing_and_targets_of_one_name_do_not_share_progress(
    served, tmp_path, monkeypatch
):
    assert (await served.export("days/")).exit_code == 0
    assert "already exists" in await served.refusal("days/")
    assert [path.name for path in tmp_path.iterdir()] == ["days"]
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.cli.ctl.export.upload", Mock(side_effect=OSError("refused")))
        assert "object store error" in await served.refusal("memory://first/calls.parquet", "--sip", "200")
    assert (await served.export("memory://second/calls.parquet")).exit_code == 0
    assert len(list(tmp_path.glob("calls.parquet.*.part"))) == 1

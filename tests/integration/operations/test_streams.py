"""Streaming sessions on a real node: handed in, found, taken out as files, proved, and audited by both verifiers."""

import csv
import io
import json
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random
from urllib.request import urlopen

import duckdb
import pytest
from harness.warm_start import run_program

import ledgerd
from ledger.cdr import StreamRecord
from ledger.readable_json import to_readable
from tests.browser.kit import DevNode, running_node
from tests.ledger.stream_samples import good_stream

HOUR_MS = 3_600_000


def sessions(count: int) -> list[StreamRecord]:
    """Return sessions of the last day that are over."""
    random, now_ms = Random(5), time.time_ns() // 1_000_000
    made = (good_stream(random, now_ms - random.randint(HOUR_MS, 24 * HOUR_MS)) for _ in range(100 * count))
    return [record for record in made if record.end_ms < now_ms][:count]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevNode]:
    with running_node(tmp_path_factory.mktemp("streams") / "data") as running:
        yield running


def test_stream_records_are_queried_exported_and_pass_both_verifiers(node: DevNode, tmp_path: Path) -> None:
    records = sessions(30)
    rated = sorted(r.stream.quality.mos_milli for r in records if r.stream.quality)
    with ledgerd.Client(node.url, token=node.token, genesis=node.home / "genesis.json") as ledger:
        (wrong,) = ledger.submit([{**to_readable(records[0]), "service": "voice"}])
        assert (wrong.problem["field"], wrong.is_kept) == ("record.service", False)
        handed = ledger.submit([to_readable(record) for record in records])
        ledger.wait_for(handed[-1], "final")
        found = list(ledger.records(service="streaming", order="oldest"))
        assert [row.played_ms for row in found] == [
            record.stream.played_ms for record in sorted(records, key=lambda record: record.setup_ms)
        ]
        assert [row.stream_mos_milli for row in ledger.records(order="worst")] == rated
        assert len(list(ledger.records(mos_method="summary_1", mos_above=0.5))) == sum(
            record.stream.quality is not None and record.stream.quality.method == 1 for record in records
        )
        assert list(ledger.records(service="voice")) == []
        proved = ledger.receipt(found[0].tx_id, found[0].index)
        assert isinstance(proved.record.stream, ledgerd.Stream)
        assert proved.record.stream.played_ms == found[0].played_ms

    worst = f"{rated[0] / 1_000:.2f}"
    listed = run_program(
        "ledgerd.cli.ledgerctl", "records", "--order", "worst", "--limit", "1", "--url", node.url
    ).stdout
    place = listed.split()[-1]
    shown = run_program("ledgerd.cli.ledgerctl", "show", "tx", place.partition("/")[0], "--url", node.url).stdout
    assert (worst in listed.split(), worst in shown.split()) == (True, True)

    with urlopen(f"{node.url}/v1/records/calls.csv?service=streaming", timeout=60) as answer:
        rows = list(csv.DictReader(io.TextIOWrapper(answer)))
    assert sorted(int(row["stalls"] or -1) for row in rows) == sorted(
        record.stream.stalls.count if record.stream.stalls else -1 for record in records
    )
    done = run_program("ledgerd.cli.ledgerctl", "export", tmp_path / "sessions.parquet", "--url", node.url)
    assert f"{len(records)} records" in done.stderr
    query = f"SELECT count(*), count(stream_mos), sum(played_s) FROM '{tmp_path}/sessions.parquet'"
    assert duckdb.sql(query).fetchall() == [(
        len(records), len(rated), pytest.approx(sum(record.stream.played_ms for record in records) / 1_000),
    )]  # fmt: skip

    chain, genesis, receipt = tmp_path / "chain.export", node.home / "genesis.json", tmp_path / "receipt.json"
    place = f"v1/records/{found[0].tx_id}/{found[0].index}/receipt"
    for path, address in ((chain, "v1/export?from=1"), (receipt, place)):
        with urlopen(f"{node.url}/{address}", timeout=60) as answer:
            path.write_bytes(answer.read())
    assert json.loads(receipt.read_bytes())["record"]["stream"]["played_ms"] == found[0].played_ms
    for subcommand, path in (("chain", chain), ("receipt", receipt), ("reference", chain), ("reference", receipt)):
        done = run_program("ledgerd.cli.verify.verify", subcommand, path, "--genesis", genesis)
        assert done.returncode == 0, done.stdout + done.stderr

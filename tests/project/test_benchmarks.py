"""The benchmarks' arithmetic, records and command line. Their measurements are not checked."""

import asyncio
import json
import re
import subprocess
import sys
import tomllib
from datetime import date
from importlib import import_module
from io import StringIO
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from benchmarks import against
from benchmarks.__main__ import PARTS, PUBLISHED, full_name
from benchmarks.agent import way_documents
from benchmarks.comparisons.side_by_side import Group, Measured, figures_of, measure_widest, print_groups
from benchmarks.figures_file import add_run
from benchmarks.node import finality, frames, interfaces, rules
from benchmarks.report import Figure, print_comparison, print_table
from benchmarks.rigs import traffic
from benchmarks.rigs.load import percentile
from benchmarks.rigs.processes import run_python
from benchmarks.scale import SIZE_VARIABLE, SMOKE_VARIABLE
from benchmarks.verification import calls as call_rates
from harness.synthetic_records import Traffic, generate_records
from manual import figures as published
from manual import month_tables
from rich.console import Console

from ledger.cdr import CallRecord, QualityMethod, record_key_of
from ledger.codec import decode
from ledger.crypto import PrivateKey, is_valid_signature
from ledger.transaction import Transaction, tx_id_of
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from tests.kits.project_files import ROOT
from tests.ledgerd.cdr.documents import split_documents


def test_percentile_uses_the_nearest_rank() -> None:
    values = [float(value) for value in range(1, 101)]
    assert [percentile(values, percent) for percent in (1, 50, 99, 100)] == [1, 50, 99, 100]
    assert percentile([7.0], 99) == 7
    assert percentile([1.0, 2.0, 3.0], 50) == 2


def test_target_is_a_minimum_or_a_maximum() -> None:
    assert Figure("", "", 3, "/s", target=3).is_met
    assert not Figure("", "", 2.9, "/s", target=3).is_met
    assert Figure("", "", 3, "slots", target=3, at_most=True).is_met
    assert not Figure("", "", 3.1, "slots", target=3, at_most=True).is_met
    assert Figure("", "", 0, "").is_met


def test_json_output_has_the_keyed_figures_and_how_they_were_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    figures = [
        Figure("a_records_per_s", "a", 1234.56789, "/s"),
        Figure("energy_wh", "b", 0.00287654, "Wh"),
        Figure("", "shown only", 2, ""),
    ]
    monkeypatch.setenv(SIZE_VARIABLE, "0.5")
    document = add_run({}, "energy", figures)
    run = document.pop("runs")["energy"]
    assert document == {"a_records_per_s": 1234.568, "energy_wh": 0.00288}
    assert run["version"] == tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert run["size"] == 0.5
    assert re.fullmatch(r"\d{4}-\d\d-\d\d", run["date"])
    assert re.match(r"\d+ cores ", run["machine"])


def test_tables_show_the_latest_run_of_each_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SMOKE_VARIABLE, "1")
    document = add_run({}, "wholesale", [Figure("wholesale_steady_us", "", 1, "ms")])
    document = add_run(document, "peers", [Figure("peer_tessera_records_per_s", "", 98_765, "/s")])
    monkeypatch.delenv(SMOKE_VARIABLE)
    monkeypatch.setenv(SIZE_VARIABLE, "0.5")
    document = add_run(document, "wholesale", [Figure("wholesale_call_us", "", 412.6, "us", is_disturbed=True)])
    (tmp_path / published.FILE_NAME).write_text(json.dumps(document))
    page = tmp_path / "page.md"
    assert published.part_table("wholesale", page).splitlines()[2:] == ["| CPU time for a call in a burst | 0.413 ms |"]
    assert published.part_table("wan", page) == published.NOT_MEASURED
    (row,) = published.peers_table(page).splitlines()[2:]
    assert row.startswith("| Tessera | 98,800 | - | - | - | - |")
    machine, *caveats = published.conditions_list(page).splitlines()
    assert machine == f"- With {document['runs']['peers']['machine']}: all figures."
    assert caveats == [
        "- With `--size 0.5`: `wholesale`.",
        "- With other load on the machine: `wholesale`.",
        "- **Not meaningful**, because measured with `--smoke`: `peers`.",
    ]


def test_an_outdated_figure_names_its_release_until_it_is_measured_again(tmp_path: Path) -> None:
    measured = [Figure("wholesale_call_us", "", 500, "us"), Figure("wholesale_call_bytes", "", 700, "bytes")]
    document = add_run({}, "wholesale", measured)
    document["runs"]["wholesale"]["outdated"] = {"wholesale_call_us": "1.9"}
    values = []
    for version in (document, add_run(document, "wholesale", measured)):
        (tmp_path / published.FILE_NAME).write_text(json.dumps(version))
        rows = published.part_table("wholesale", tmp_path / "page.md").splitlines()[2:]
        values.append([row.split("|")[2].strip() for row in rows])
    assert values == [["0.5 ms (in 1.9)", "700 bytes"], ["0.5 ms", "700 bytes"]]


def test_sizing_multiplies_the_large_month_by_at_most_a_hundred(tmp_path: Path) -> None:
    figures = {f"month_{job}_s": 360 for job in month_tables.JOBS}
    figures |= {"month_attempts": 3_000_000, "month_call_bytes": 700, "month_preview_s": 9}
    (tmp_path / "develop").mkdir()
    (tmp_path / "develop" / published.FILE_NAME).write_text(json.dumps(figures))
    head, _, *rows = month_tables.sizing_table(tmp_path / "operate" / "page.md").splitlines()
    assert head == "| attempts a day | 100,000, as run | 1,000,000 | 3,000,000 | 10,000,000 |"
    assert "| the preview of the closing | 9 s | 90 s | 4.5 minutes | 15 minutes |" in rows
    assert "| the closing | 6 minutes | 60 minutes | 3 hours | 10 hours |" in rows
    assert rows[-1].endswith("| 2.1 GB | 21 GB | 63 GB | 210 GB |")


def test_the_table_shows_ratios_to_the_ceilings_of_the_run() -> None:
    figures = [
        Figure("ceiling_sha256_per_s", "SHA-256", 1_000_000, "/s"),
        Figure("one_node_records_per_s", "one node", 62_500, "/s", target=50_000),
        Figure("idle_cpu_percent", "idle", 0.25, "%", target=2, at_most=True),
        Figure("", "a slot", 20, "ms"),
        Figure("", "a thousand records", 0.0029, "Wh"),
        Figure("", "a battery", 14.8, "Wh"),
    ]
    output = StringIO()
    print_table(figures, Console(file=output, width=120, no_color=True))
    lines = [" ".join(line.split()) for line in output.getvalue().splitlines()]
    assert "measured target / SHA-256" in lines
    assert "one node 62,500/s >= 50,000 0.0625" in lines
    assert "idle 0.25 % <= 2" in lines
    # So many of them fit that time.
    assert "a slot 20.00 ms 2e+04" in lines
    assert "a thousand records 2.90 mWh" in lines
    assert "a battery 14.80 Wh" in lines


def test_runs_against_a_release_give_ratios_within_each_round(tmp_path: Path) -> None:
    """The machine becomes ten times as slow, and the current code always costs about twice as much."""
    earlier = against.Checkout("1.0.0", "python", tmp_path)
    costs = iter([(20, 10), (63, 30), (190, 100)])

    def run(checkouts):
        assert checkouts == [against.CURRENT, earlier]
        ours, theirs = ([Figure("cost_us", "cost", cost, "us"), Figure("lost", "lost", 0, "")] for cost in next(costs))
        return [[*ours, Figure("new_ms", "new", 1, "ms")], theirs]

    figures, output = against.run_against("way", earlier, 3, run), StringIO()
    print_comparison(figures, "1.0.0", Console(file=output, width=120))
    assert "cost 63.00 us 30.00 us 2.00 1.90 to 2.10" in " ".join(output.getvalue().split())
    document = add_run({}, "way", figures)
    del document["runs"]
    assert document == {
        "cost_us": 63,
        "cost_us.earlier": 30,
        "cost_us.ratio": 2,
        "cost_us.ratio_min": 1.9,
        "cost_us.ratio_max": 2.1,
        "lost": 0,
        "lost.earlier": 0,
        "new_ms": 1,
    }


def test_release_runs_its_own_benchmark_only_if_the_current_one_fails_on_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(checkouts):
        return [[Figure("a", "a", 1, "")] if each.scripts.parent == each.programs else None for each in checkouts]

    earlier = against.Checkout("1.0.0", "python", tmp_path)
    assert against.run_against("way", earlier, 2, run) is None
    (tmp_path / "scripts" / "benchmarks").mkdir(parents=True)
    (tmp_path / "scripts" / "benchmarks" / "way.py").touch()
    assert [figure.note for figure in against.run_against("way", earlier, 2, run)] == ["1.0.0 ran its own benchmark"]
    # It would ignore the size, and the ratios would compare different loads.
    monkeypatch.setenv(SIZE_VARIABLE, "0.1")
    assert against.run_against("way", earlier, 2, run) is None


@pytest.mark.parametrize("limit", [0, 130, 999, 1_000, 2_700])
def test_search_finds_the_highest_rate_that_holds(limit: int) -> None:
    assert 0.85 * limit <= call_rates.highest_rate(lambda rate: rate <= limit, 1_000, 7) <= limit


async def test_measured_frame_cost_is_in_a_plausible_range(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frames, "FRAMES", 40)
    assert 1 < await frames.frame_cost_us(1_000) < 100_000


@pytest.mark.slow
def test_simulated_network_measures_time_to_finality(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Four real nodes, forty slots: everything handed in is final, no sooner than two round trips allow."""
    monkeypatch.setattr(traffic, "CHUNK_RECORDS", 4_500)
    path = tmp_path / "records"
    traffic._make_chunk((0, path), traffic.yesterday_ms(), traffic.RECORDS_PER_S)
    chain = finality.Chain(4, 4, 100, [path])

    async def play() -> tuple[dict[int, float], list[int]]:
        with chain.running(tmp_path / "nodes") as network:
            await chain.play(network, 40)
            return chain.finality(network), [node.real.counters.records_final for node in network.nodes]

    seen, records = asyncio.run(play())
    assert len(seen) >= 37
    assert len(set(records)) == 1
    assert records[0] >= 37 * finality.PARTS_PER_SLOT * finality.PART_RECORDS
    assert min(seen.values()) >= 4 * finality.DELAY_MS / 1000
    # An early block waits for the slot of its child.
    assert max(seen.values()) >= 1 + 2 * finality.DELAY_MS / 1000


def test_comparison_marks_metrics_where_another_system_is_better(capsys: pytest.CaptureFixture[str]) -> None:
    """More records a second are, and less time."""
    ours = Measured(key="us", system="ours", promise="", setting="", records_per_s=1_000, cpu_us=10, latency_ms=1_000)
    other = msgspec.structs.replace(ours, key="x", system="other", records_per_s=2_000, cpu_us=20, latency_ms=2)
    group = Group("a job", ours, [other])
    print_groups([group], {"third": "needs Go"})
    shown = " ".join(capsys.readouterr().err.split())
    assert "better, x 2.00 better, x 0.002 x 2.00" in shown
    assert "third: not measured, needs Go" in shown
    assert {figure.key: figure.note for figure in figures_of(group)} == {
        "peer_us_records_per_s": "",
        "peer_us_latency_ms": "",
        "peer_us_cpu_us": "",
        "peer_x_records_per_s": "2.00 of ours",
        "peer_x_latency_ms": "0.002 of ours",
        "peer_x_cpu_us": "2.00 of ours",
    }


def test_a_load_is_widened_until_neither_rate_rises() -> None:
    rates = {1: (100, 10), 2: (150, 10), 4: (140, 20), 8: (152, 19), 16: (999, 999)}

    def measure(width):
        batched, single = rates[width]
        figures = {"records_per_s": batched, "single_records_per_s": single, "cpu_us": width, "single_cpu_us": width}
        return Measured(key="", system="", promise="", setting="", latency_ms=width, **figures)

    widest = measure_widest(measure)
    assert (widest.records_per_s, widest.cpu_us, widest.latency_ms) == (152, 8, 3)
    assert (widest.single_records_per_s, widest.single_cpu_us) == (20, 4)


def test_every_part_can_be_run_and_is_explained() -> None:
    document = (ROOT / "docs" / "develop" / "benchmarks.md").read_text()
    usage = (ROOT / "scripts" / "bench").read_text()
    assert [part for part in PARTS if f"`{part}`" not in document or not re.search(rf" {part}\b", usage)] == []
    assert all(callable(import_module(full_name(module)).run) for part in PARTS.values() for module in part)


def test_published_modules_are_those_that_the_tables_need(monkeypatch) -> None:
    """The tables leave out what has not been measured, so a misspelt key would go unnoticed."""
    sources = {path.stem: path.read_text() for path in (ROOT / "scripts" / "benchmarks").rglob("*.py")}
    sources["way"] += "".join(f'"way_agent_us_{platform.name}"' for platform in way_documents.PLATFORMS)
    monkeypatch.setenv("LEDGERCTL_URL", "")
    commands = interfaces._commands(Path(), SimpleNamespace(tx_id="", index=0, height=1, setup=date.min), "")
    names = [*dict(commands), "GET /v1/records", *(f"GET /v1/records?{query}" for query in interfaces.SEARCHES)]
    names += re.findall(r'_key\(size, "(.+?)"', sources["interfaces"])
    sources["interfaces"] += "".join(f'"{interfaces._key("large", name)}"' for name in names)
    needed = {"peers"}
    for part, rows in published.ROWS.items():
        for row in rows:
            (module,) = (module for module in PARTS[part] if f'"{row.key}"' in sources[module])
            needed.add(module)
    assert needed == set(PUBLISHED)
    all_sources = "".join(sources.values())
    assert [system for system in published.SYSTEMS if not re.search(f'key=.*"{system}"', all_sources)] == []


def test_records_are_distinct_ordered_by_their_ends_and_signed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic, "CHUNK_RECORDS", 1_500)
    paths = [tmp_path / "0", tmp_path / "1"]
    for index, path in enumerate(paths):
        traffic._make_chunk((index, path), traffic.yesterday_ms(), per_s=1_000)
    batches = list(traffic.read_batches(paths, 2_200))
    assert [len(batch) for batch in batches] == [1_000, 500, 700]
    records = [decode(item, CallRecord) for batch in batches for item in batch]
    assert len({record_key_of("solo", record) for record in records}) == 2_200
    assert all(before.end_ms <= after.end_ms for before, after in pairwise(records[:1_500]))
    key = PrivateKey.from_seed(b"bench")
    raws = traffic.sign_batches(iter(batches), key=key, member_id="solo", chain_id=bytes(32), now_ms=1)
    transactions = [decode(raw, Transaction) for raw in raws]
    assert [transaction.items for transaction in transactions] == batches
    assert all(is_valid_signature(key.public_key, tx_id_of(t.envelope), t.signature) for t in transactions)


@pytest.mark.parametrize("platform", way_documents.PLATFORMS, ids=lambda platform: platform.name)
def test_adapters_parse_the_benchmark_documents_without_notes(platform: way_documents.Platform) -> None:
    documents = way_documents.make_documents(platform.name, 40)
    adapter = Adapters(tomllib.loads(way_documents.SOURCES)["sources"]).by_name[platform.name]
    split, is_array = split_documents(adapter, platform.join(documents))
    calls = [call for document in split if isinstance(call := adapter.parse(document), SourceCall)]
    assert is_array
    assert len({call.call_id for call in calls}) == 40
    assert 10 < sum(call.answer_ms > 0 for call in calls) < 30
    assert all(call.setup_ms <= (call.answer_ms or call.setup_ms) <= call.end_ms for call in calls)
    assert len({call.caller for call in calls}) > 30
    assert [note for call in calls for note in call.notes] == []


def test_unknown_part_is_refused_with_a_list_of_valid_parts() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks", "one_nod"],
        cwd=ROOT / "scripts",
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 2
    assert "no such part: one_nod; there are ceilings, one_node, four_nodes, overload, bad_peers" in done.stderr


def test_rules_benchmark_computes_real_quality_and_energy_values() -> None:
    """Quality is rated to what the record says, and energy is reckoned wherever there is some."""
    records = [next(iter(chunk)) for chunk in [generate_records(Traffic(seed=n, start_ms=10**12)) for n in range(40)]]
    rated = [record for record in records if record.quality and record.quality.method is QualityMethod.G107]
    assert rated
    assert [rules.rate(record) for record in rated] == [record.quality.mean.mos_milli for record in rated]
    assert [rules.reckon(record) > 0 for record in records] == [record.energy is not None for record in records]
    assert rules.measure_rules(records=10, rounds=1) > 0


def test_measured_memory_excludes_the_benchmark_process() -> None:
    """What the benchmark itself holds counts for no program that it starts."""
    held = b"\1" * (200 << 20)
    assert run_python(["-c", "pass"]).rss_mb < 100 < len(held) >> 20


def test_failed_program_gives_no_measurement() -> None:
    with pytest.raises(RuntimeError, match="ended with status 3"):
        run_python(["-c", "raise SystemExit(3)"])

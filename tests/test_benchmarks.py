"""The benchmarks' arithmetic, records and command line. Their measurements are not checked."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
import tomllib
from importlib import import_module
from io import StringIO
from itertools import islice, pairwise
from pathlib import Path

import msgspec
import pytest
from rich.console import Console

from tests.ledgerd.intake.cdr.documents import split_documents

ROOT = Path(__file__).parent.parent
KEYS = {
    *("live_bytes_per_record", "archived_bytes_per_record", "archive_records_per_s", "aged_rss_mb", "aged_start_s"),
    "snapshot_join_s",
    *("wan_good_final_s", "wan_outages_bans", "wan_outages_final_s", "wan_import_others_final_s", "wan_import_s"),
    *("wan_loss_final_s", "wan_full_link_skew_s", "wan_full_link_stopped_s", "wan_download_ratio", "wan_round_trips"),
    *("wan_small_transactions_s", "wan_notice_s", "wan_reconnect_s", "wan_record_bytes"),
    *("carrier_audit_s", "carrier_audit_leg_us", "carrier_audit_mb"),
    *("traffic_view_ms", "traffic_slowest_view_ms", "traffic_view_kb", "traffic_call_us", "traffic_call_bytes"),
    *("traffic_live_call_us", "traffic_today_ms"),
    *("carrier_calls_per_s", "carrier_call_us", "carrier_cpu_ratio", "carrier_aged_cpu_ratio"),
    *("carrier_bytes_per_call", "carrier_trickle_cpu_ratio", "carrier_trickle_kb_per_call"),
    *("carrier_trickle_bytes_per_call", "carrier_kb_per_call"),
    *("table_records_per_s", "table_us_per_record", "table_bytes_per_record", "month_figures_ms"),
    *("dense_records_per_s", "dense_rss_mb", "late_file_ms", "dense_audit_records_per_s"),
    "dense_bytes_per_record",
    *("agent_aged_rss_mb", "agent_aged_start_s"),
    *("settle_million_s", "settle_rss_mb", "settle_plain_join_s", "settle_ten_million_s", "settle_ten_million_rss_mb"),
    *("settle_20_partners_records_per_s", "settle_small_step_ms", "statement_month_s", "statement_month_rss_mb"),
    *("settle_follow_records_per_s", "settle_seen_s", "link_bytes", "link_us"),
    *("vault_find_ms", "vault_us_per_record"),
    *("fraud_found_percent", "fraud_false_per_week", "fraud_after_calls", "fraud_us_per_call"),
    *("fraud_cdr_false_alarms", "fraud_cdr_found_percent", "fraud_cdr_misjudged_percent"),
    *("verdict_p99_ms", "announced_p99_ms", "announcements_mb", "forged_passed", "held_up", "setup_added_ms"),
    "verified_calls_per_s",
    *("wire_p99_ms", "wire_busy_p99_ms", "browser_ring_ms", "browser_final_ms"),
    *("everyday_genuine_refused", "everyday_forged_marked_genuine", "everyday_forged_found_percent"),
    *("energy_wh_per_1000_records", "energy_work_wh_per_1000_records"),
    "one_node_records_per_s",
    "one_node_two_cores_records_per_s",
    "four_node_records_per_s",
    "four_node_single_records_per_s",
    "overload_rate_percent",
    "bad_peer_cpu_percent",
    "finality_slots_p99",
    "finality_slots_p99_4",
    "finality_slots_p99_7",
    "finality_slots_p99_21",
    "set_change_extra_slots",
    "vote_cpu_percent_21",
    "audit_records_per_s",
    "audit_speedup_2_jobs",
    "audit_two_jobs_records_per_s",
    "audit_rss_growth_mb",
    "reference_records_per_s",
    "receipt_ms",
    "explorer_first_paint_ms",
    "explorer_idle_cpu_percent",
    "idle_cpu_percent",
    *("partners_idle_cpu_percent", "partners_rss_mb", "partners_call_us", "start_page_ms", "start_page_current_ms"),
    *("rates_rss_ratio", "rates_start_ratio", "rates_upload_ratio", "rates_add_s", "rates_disk_mb", "rates_refusal_s"),
    *(
        "partners_idle_cpu_percent",
        "partners_rss_mb",
        "wholesale_calls_per_s",
        "wholesale_call_us",
        "wholesale_call_bytes",
        "wholesale_vault_bytes",
        "wholesale_router_bytes",
        "wholesale_rss_mb",
        "wholesale_threads",
        "wholesale_start_s",
        *("wholesale_steady_us", "wholesale_import_us"),
        *("wholesale_simple_us", "wholesale_cgrates_us", "wholesale_cgrates_ratio"),
        *("wholesale_partners_cpu_ratio", "wholesale_partners_rss_mb", "wholesale_partners_threads"),
        *("wholesale_partners_idle_percent", "wholesale_partners_start_s", "wholesale_partners_page_ms"),
        *("wholesale_aged_cpu_ratio", "wholesale_aged_rss_mb"),
        *("wholesale_file_s", "wholesale_file_ratio"),
        *("workers_central_share", "workers_overhead_ratio"),
        *("workers_central_us", "workers_worker_us", "workers_broker_us"),
        *("partners_call_us", "growth_closing_call_us"),
        "start_page_ms",
        "start_page_current_ms",
    ),
    *("outage_rss_mb", "outage_start_s"),
    "rss_growth_mb",
    "catch_up_records_per_s",
    "agent_durable_records_per_s",
    "agent_single_posts_per_s",
    "agent_p99_ms",
    "agent_building_posts_per_s",
    "agent_building_p99_ms",
    "build_records_per_s",
    "replay_records_per_s",
    "agent_rss_mb",
    "rules_us_per_record",
    "streaming_us_per_record",
    "way_records_per_s",
    "way_inside_records_per_s",
    "way_agent_us",
    "way_node_us",
    "posts_to_final_per_s",
    "first_page_ms",
    "first_page_ms_100000",
    "filtered_page_ms",
    "filtered_page_ms_100000",
    "export_parquet_records_per_s",
    "export_parquet_records_per_s_100000",
    "export_rss_mb",
    "export_rss_mb_100000",
    "ceiling_speedup_2_jobs",
    "ceiling_fsync_per_s",
    "ceiling_bare_posts_per_s",
    "ceiling_p256_verify_per_s",
    "ceiling_p256_often_per_s",
    "ceiling_sha256_per_s",
    "ceiling_msgspec_decode_per_s",
    "ceiling_leveldb_batch_per_s",
}

sys.path.insert(0, str(ROOT / "scripts"))

from benchmarks import aged_chain, finality, frames, rules, traffic, turns, way_documents  # noqa: E402
from benchmarks import calls as call_rates  # noqa: E402
from benchmarks.__main__ import PARTS  # noqa: E402
from benchmarks.load import percentile  # noqa: E402
from benchmarks.processes import run_python  # noqa: E402
from benchmarks.report import Figure, print_comparison, print_table, write_json  # noqa: E402
from benchmarks.scale import SIZE_VARIABLE  # noqa: E402
from benchmarks.side_by_side import Group, Measured, figures_of, print_groups  # noqa: E402
from harness.synthetic_records import Traffic, generate_records  # noqa: E402

from ledger.cdr import CallRecord, QualityMethod, record_key_of  # noqa: E402
from ledger.codec import decode, encode  # noqa: E402
from ledger.crypto import PrivateKey, is_valid_signature  # noqa: E402
from ledger.transaction import Transaction, tx_id_of  # noqa: E402
from ledgerd.intake.cdr.platforms.parsed_calls import SourceCall  # noqa: E402
from ledgerd.intake.cdr.platforms.registry import Adapters  # noqa: E402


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


def test_json_output_is_a_flat_object_of_keyed_figures(tmp_path: Path) -> None:
    figures = [
        Figure("a_records_per_s", "a", 1234.56789, "/s"),
        Figure("energy_wh", "b", 0.00287654, "Wh"),
        Figure("", "shown only", 2, ""),
    ]
    write_json(figures, tmp_path / "out.json")
    assert json.loads((tmp_path / "out.json").read_text()) == {"a_records_per_s": 1234.568, "energy_wh": 0.00288}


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


def test_runs_in_turns_give_ratios_within_each_round(tmp_path: Path) -> None:
    """The machine becomes ten times as slow, and the current code always costs about twice as much."""
    earlier, order = turns.Checkout("1.0.0", "python", tmp_path), []
    costs = iter([10, 20, 63, 30, 100, 190])

    def run(checkout: turns.Checkout) -> list[Figure]:
        order.append(checkout.name)
        new = [] if checkout.name else [Figure("new_ms", "new", 1, "ms")]
        return [Figure("cost_us", "cost", next(costs), "us"), Figure("lost", "lost", 0, ""), *new]

    figures, output = turns.run_in_turns("way", earlier, 3, run), StringIO()
    assert order == ["1.0.0", "", "", "1.0.0", "1.0.0", ""]
    print_comparison(figures, "1.0.0", Console(file=output, width=120))
    assert "cost 63.00 us 30.00 us 2.00 1.90 to 2.10" in " ".join(output.getvalue().split())
    write_json(figures, tmp_path / "out.json")
    assert json.loads((tmp_path / "out.json").read_text()) == {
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
    def run(checkout: turns.Checkout) -> list[Figure] | None:
        return [Figure("a", "a", 1, "")] if checkout.scripts.parent == checkout.programs else None

    earlier = turns.Checkout("1.0.0", "python", tmp_path)
    assert turns.run_in_turns("way", earlier, 2, run) is None
    (tmp_path / "scripts" / "benchmarks").mkdir(parents=True)
    (tmp_path / "scripts" / "benchmarks" / "way.py").touch()
    assert [figure.note for figure in turns.run_in_turns("way", earlier, 2, run)] == ["1.0.0 ran its own benchmark"]
    # It would ignore the size, and the ratios would compare different loads.
    monkeypatch.setenv(SIZE_VARIABLE, "0.1")
    assert turns.run_in_turns("way", earlier, 2, run) is None


@pytest.mark.parametrize("limit", [0, 130, 999, 1_000, 2_700])
def test_search_finds_the_highest_rate_that_holds(limit: int) -> None:
    assert 0.85 * limit <= call_rates.highest_rate(lambda rate: rate <= limit, 1_000, 7) <= limit


async def test_measured_frame_cost_is_in_a_plausible_range(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frames, "FRAMES", 40)
    assert 1 < await frames.frame_cost_us(1_000) < 100_000


@pytest.mark.slow
def test_simulated_network_measures_time_to_finality(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Four real nodes, forty slots: everything handed in is final, no sooner than two ways and a slot allow."""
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
    assert all(took >= 1 + 2 * finality.DELAY_MS / 1000 for took in seen.values())


def test_comparison_marks_metrics_where_another_system_is_better(capsys: pytest.CaptureFixture[str]) -> None:
    """More records a second are, and less time."""
    ours = Measured(key="", system="ours", promise="", setting="", records_per_s=1_000, cpu_us=10, latency_ms=1_000)
    other = msgspec.structs.replace(ours, key="x", system="other", records_per_s=2_000, cpu_us=20, latency_ms=2)
    group = Group("a job", ours, [other])
    print_groups([group], {"third": "needs Go"})
    shown = " ".join(capsys.readouterr().err.split())
    assert "better, x 2.00 better, x 0.002 x 2.00" in shown
    assert "third: not measured, needs Go" in shown
    assert [figure.note for figure in figures_of(group)] == ["2.00 of ours", "0.002 of ours", "2.00 of ours"]


def test_every_key_is_measured_by_a_part_and_explained() -> None:
    modules = [module for part in PARTS.values() for module in part]
    sources = [(ROOT / "scripts" / "benchmarks" / f"{module}.py").read_text() for module in modules]
    measured = {
        key
        for source in sources
        for key in re.findall(
            r'"(\w+_(?:per_s|p99|ms|us_per_record|agent_us|node_us|call_us|percent|slots|mb|2_jobs|million_s|month_s|join_s|start_s|seen_s|bytes_per_record)(?:_\d+)?|link_bytes|link_us|wholesale_\w+|workers_\w+|wan_\w+|rates_\w+|traffic_(?:view|call)_\w+|fraud_\w+|carrier_\w+|energy_\w+records|forged_passed|held_up|everyday_\w+)"',
            source,
        )
    }
    assert measured == KEYS
    document = (ROOT / "docs" / "develop" / "benchmarks.md").read_text()
    assert [key for key in sorted(KEYS) if f"`{key}`" not in document] == []
    assert [part for part in PARTS if f"### `{part}`" not in document] == []
    assert all(callable(import_module(f"benchmarks.{module}").run) for module in modules)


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


def test_aged_chain_repeats_calls_on_earlier_days() -> None:
    records = [*islice(generate_records(Traffic(seed=1, start_ms=10**12)), 40)]
    assert 0 < sum(not record.answer_ms for record in records) < 40
    for record in records:
        assert decode(aged_chain._as_another_call(encode(record), b"ab", 500), CallRecord) == msgspec.structs.replace(
            record,
            call_commitment=b"ab" + record.call_commitment[2:],
            setup_ms=record.setup_ms - 500,
            answer_ms=record.answer_ms and record.answer_ms - 500,
            end_ms=record.end_ms - 500,
        )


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

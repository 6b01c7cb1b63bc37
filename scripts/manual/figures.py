"""The tables of the README and the benchmarks page, from the file that ``./scripts/bench --published`` writes."""

import json
from collections import defaultdict
from pathlib import Path
from typing import Any, Final, NamedTuple

from manual.markup import table

FILE_NAME: Final = "figures.json"
"""Beside the page."""
NOT_MEASURED: Final = "Not measured on this release.\n"


class Row(NamedTuple):
    """A published figure."""

    key: str
    label: str
    unit: str = ""
    factor: float = 1
    """Converts the measured value to the unit."""

    def format_value(self, figures: dict[str, Any]) -> str:
        """Return this row's figure with its unit."""
        return f"{format_number(figures[self.key] * self.factor)} {self.unit}".rstrip() + outdated_note(
            figures, self.key
        )


# A slot lasts a second in all these parts.
ROWS: Final = {
    "ceilings": [
        Row("ceiling_p256_verify_per_s", "P-256 signatures verified", "a second"),
        Row("ceiling_sha256_per_s", "SHA-256 hashes of 200 bytes", "a second"),
        Row("ceiling_msgspec_decode_per_s", "records decoded", "a second"),
        Row("ceiling_leveldb_batch_per_s", "synced writes of 20 kB", "a second"),
    ],
    "four_nodes": [
        Row("four_node_records_per_s", "records, 1,000 to a transaction", "a second"),
        Row("four_node_window", "records under way at that load, at most"),
        Row("four_node_cores", "cores that the four nodes use at that load"),
        Row("finality_slots_median", "finality at that load, median", "s"),
        Row("finality_slots_p99", "finality at that load, 99th percentile", "s"),
        Row("four_node_single_records_per_s", "records, one to a transaction", "a second"),
        Row("four_node_single_cores", "cores that the four nodes use for those"),
        Row("lone_final_ms", "a lone CDR, from its post until the sender knows that it is final, median", "ms"),
        Row("lone_final_max_ms", "the same, the slowest of 40", "ms"),
    ],
    "wan": [
        Row("wan_good_final_s", "median finality at 100 records a second", "s"),
        Row("wan_loss_final_s", "median finality at 2,000 a second, with 2 % packet loss", "s"),
        Row("wan_outages_final_s", "longest wait when two nodes' connections die silently", "s"),
        Row("wan_record_bytes", "traffic to each of ten nodes for a single CDR", "kB", 1e-3),
    ],
    "consensus": [
        Row("finality_slots_p99_4", "finality with 4 producers, 99th percentile", "s"),
        Row("finality_slots_p99_21", "finality with 21 producers, 99th percentile", "s"),
        Row("vote_cpu_percent_21", "load of the busiest of 21 nodes", "% of a core"),
        Row("distance_50_final_ms", "a record's finality at 50 ms one way and 0.1 records a second, median", "s", 1e-3),
        Row("distance_125_final_ms", "the same at 125 ms and 100 records a second", "s", 1e-3),
        Row("distance_700_final_ms", "the same at 700 ms and one record a second", "s", 1e-3),
        Row("distance_1500_final_ms", "the same at 1,500 ms", "s", 1e-3),
    ],
    "audit": [
        Row("audit_records_per_s", "records audited on one core", "a second"),
        Row("audit_two_jobs_records_per_s", "records audited on two cores", "a second"),
        Row("audit_block_ms", "CPU time to audit a block with one record", "ms"),
        Row("audit_small_year_min", "the same for a year with 10,000 such blocks a day, and heartbeats", "minutes"),
        Row("reference_records_per_s", "records audited by the second implementation", "a second"),
        Row("receipt_ms", "time to create and verify a receipt", "ms"),
    ],
    "interfaces": [
        Row("interface_large_follow_per_s", "`Client.follow_records`, while it catches up", "a second"),
        Row("interface_large_get_v1_records", "the first page of a search", "ms"),
        Row("interface_large_get_v1_records_order_worst", "the same, with the worst calls first", "ms"),
        Row("interface_large_get_v1_records_sip_604", "the same, with a filter that nothing matches", "ms"),
        Row("interface_large_ledgerctl_records_into_a_pipe", "`ledgerctl records` into a pipe, 20,000 rows", "s", 1e-3),
        Row("interface_large_ledger_verify_export", "`ledger-verify export` of all records", "s", 1e-3),
        Row("interface_large_encode_us", "`Client.submit`'s own time for a dictionary", "µs"),
    ],
    "years": [
        Row("years_start_blocks", "a start: blocks read", "times"),
        Row("years_start_bytes", "a start: bytes read", "times"),
        Row("years_start_cpu", "a start: CPU time", "times"),
        Row("years_repair_blocks", "a repair, until the node votes: blocks read", "times"),
        Row("years_repair_bytes", "a repair, until the node votes: bytes read", "times"),
        Row("years_repair_cpu", "a repair, until the node votes: CPU time", "times"),
        Row("years_month_blocks", "a month's commitment: blocks read", "times"),
        Row("years_month_bytes", "a month's commitment: bytes read", "times"),
        Row("years_month_cpu", "a month's commitment: CPU time", "times"),
        Row("years_resume_blocks", "a resumed audit of a node: blocks read", "times"),
        Row("years_resume_bytes", "a resumed audit of a node: bytes read", "times"),
        Row("years_resume_cpu", "a resumed audit of a node: CPU time", "times"),
        Row("live_record_bytes", "disk space for a record, without headers", "bytes"),
        Row("live_header_bytes", "disk space for a header", "bytes"),
        Row("live_archive_bytes", "a record in an archive, with its share of the headers", "bytes"),
        Row("live_join_block_ms", "CPU time to validate a block at a join", "ms"),
        Row("live_backfill_block_ms", "CPU time to backfill a block", "ms"),
    ],
    "way": [
        Row("way_records_per_s", "Kamailio CDRs, until they are final", "a second"),
        Row("way_agent_us", "the agent's CPU time for a Kamailio CDR", "µs"),
        Row("way_agent_us_freeswitch", "the agent's CPU time for a FreeSWITCH CDR", "µs"),
        Row("way_agent_us_asterisk", "the agent's CPU time for an Asterisk CDR", "µs"),
        Row("way_node_us", "the node's CPU time for a record", "µs"),
        Row("direct_post_us", "a node's CPU time for a Kamailio CDR that is posted to its API", "µs"),
        Row("steady_post_cpu_ms", "the same for single CDRs, at 50 a second", "ms"),
        Row("steady_post_written_kb", "its disk writes for each of those", "kB"),
        Row("direct_acknowledged_ms", "a lone CDR at an idle node, until it is on disk and acknowledged", "ms"),
        Row("direct_final_ms", "the same, until it is final", "ms"),
        Row("direct_written_kb", "the node's disk writes for it, and for its block", "kB"),
    ],
    "wholesale": [
        Row("wholesale_calls_per_s", "calls in a burst", "a second"),
        Row("wholesale_call_us", "CPU time for a call in a burst", "ms", 1e-3),
        Row("wholesale_steady_us", "CPU time for a call at 350 a second", "ms", 1e-3),
        Row("wholesale_import_us", "CPU time for an imported call", "ms", 1e-3),
        Row("wholesale_call_bytes", "disk space for a call", "bytes"),
        Row("wholesale_rss_mb", "memory after the burst", "MB"),
    ],
    "large_month": [
        Row("month_statements", "statements"),
        Row("month_statement_calls", "answered calls of the largest statement"),
        Row("month_call_bytes", "disk space for an attempt", "bytes"),
    ],
    "several_services": [
        Row("split_traffic_ratio", "sides of calls", "times"),
        Row("split_intake_ratio", "CPU time for the intake", "times"),
        Row("split_closing_ratio", "CPU time for the closing", "times"),
        Row("split_disk_ratio", "disk space", "times"),
    ],
    "wholesale_cgrates": [
        Row("wholesale_simple_us", "CPU time for a call: `ledgerd serve`", "ms", 1e-3),
        Row("wholesale_cgrates_postgresql_us", "CGRateS with PostgreSQL", "ms", 1e-3),
        Row("wholesale_cgrates_us", "CGRateS in memory", "ms", 1e-3),
    ],
}
SYSTEMS: Final = {
    "four_nodes": ("**four nodes**", "signed, validated, final on all four"),
    "cometbft_verifying": ("CometBFT, verifying P-256", "signed, in a block on all four, not validated"),
    "cometbft": ("CometBFT, verifying nothing", "in a block on all four, not validated"),
    "cometbft_idle": ("CometBFT, tuned for latency", "signed, in a block on all four, not validated"),
    "one_node": ("**one node**", "on disk, signed, validated, final"),
    "tessera": ("Tessera", "on disk, in a signed tree, not validated"),
    "immudb": ("immudb", "on disk, provable, not validated"),
    "agent": ("**an agent and a node**", "on disk, encrypted, signed, validated, final"),
    "cgrates_postgresql": ("CGRateS with PostgreSQL", "on disk"),
    "cgrates": ("CGRateS in memory", "lost when it stops"),
}
"""The systems of ``peers``, each with its name and what holds for a record that it has accepted."""
COLUMNS: Final = {
    "records_per_s": "records a second, batched",
    "single_records_per_s": "records a second, single",
    "latency_ms": "latency, ms",
    "cpu_us": "CPU µs, batched",
    "single_cpu_us": "CPU µs, single",
}
HEADLINES: Final = {
    "four_node_records_per_s": "records that four nodes make final, in batches",
    "four_node_single_records_per_s": "the same, one to a transaction",
    "lone_final_ms": "median time until a lone CDR is final, with four nodes on one machine",
    "wan_good_final_s": "median time until a record is final, with round trips of up to 250 ms",
    "audit_records_per_s": "records that `ledger-verify` audits on one core, 1,000 to a transaction",
    "audit_block_ms": "its time for a block with one record",
    "audit_small_year_min": "its time for a year of 10,000 calls a day, each in its own block",
    "wholesale_calls_per_s": "transit calls that `ledgerd serve` prices for both accounts, with 20 partners",
    "wholesale_call_bytes": "disk space for a transit call",
    "month_closing_s": "CPU time to close a month of three million attempts",
    "wholesale_simple_us": "CPU time to record and price a call without failovers",
    "wholesale_cgrates_postgresql_us": "the same for CGRateS, an open-source rating engine, with PostgreSQL",
    "wholesale_cgrates_us": "the same for CGRateS in memory",
}
"""The README's figures, with labels that need no context."""


def part_table(part: str, page: Path) -> str:
    """Return the rows of a part that have been measured."""
    figures = read_figures(page)
    rows = [(row.label, row.format_value(figures)) for row in ROWS[part] if row.key in figures]
    return table(("what", "measured"), rows) or NOT_MEASURED


def headline_table(readme: Path) -> str:
    """Return the README's selection from the tables of the benchmarks page."""
    figures = read_figures(readme.parent / "docs" / "develop" / "benchmarks.md")
    by_key = {row.key: row for rows in ROWS.values() for row in rows}
    # The benchmarks page has this one in its table of jobs.
    by_key["month_closing_s"] = Row("month_closing_s", "", "s")
    rows = [(label, by_key[key].format_value(figures)) for key, label in HEADLINES.items() if key in figures]
    return table(("on two cores, shared with the client", "measured"), rows)


def peers_table(page: Path) -> str:
    """Return a row for each system that has been measured."""
    figures = read_figures(page)
    rows = []
    for system, (name, promise) in SYSTEMS.items():
        keys = [f"peer_{system}_{column}" for column in COLUMNS]
        if any(key in figures for key in keys):
            rows.append((name, *(format_figure(figures, key) if key in figures else "-" for key in keys), promise))
    return table(("system", *COLUMNS.values(), "an accepted record is"), rows) or NOT_MEASURED


def conditions_list(page: Path) -> str:
    """Return the machines on which the figures were measured, and which runs were smaller or disturbed."""
    runs = read_figures(page).get("runs", {})
    by_machine = defaultdict[str, list[str]](list)
    by_caveat = defaultdict[str, list[str]](list)
    for module, run in runs.items():
        by_machine[f"With {run['machine']}"].append(f"`{module}`")
        if run["size"] == "smoke":
            by_caveat["**Not meaningful**, because measured with `--smoke`"].append(f"`{module}`")
        elif run["size"] != 1:
            by_caveat[f"With `--size {run['size']:g}`"].append(f"`{module}`")
        if run["is_disturbed"]:
            by_caveat["With other load on the machine"].append(f"`{module}`")
    lines = [
        f"- {condition}: {'all figures' if len(modules) == len(runs) else ', '.join(modules)}.\n"
        for condition, modules in (by_machine | by_caveat).items()
    ]
    return "".join(lines) or NOT_MEASURED


def outdated_note(figures: dict[str, Any], key: str) -> str:
    """Return the release to name after a figure that a later change has outdated; empty if the figure is current.

    Such figures are listed by hand under ``outdated`` in their run, which the next measurement replaces.
    """
    releases = (run.get("outdated", {}).get(key) for run in figures.get("runs", {}).values())
    return next((f" (in {release})" for release in releases if release), "")


def format_figure(figures: dict[str, Any], key: str) -> str:
    """Return a figure without a unit, and its release if it is outdated."""
    return format_number(figures[key]) + outdated_note(figures, key)


def format_number(value: float) -> str:
    """Return a value with three significant digits, which is more than two runs agree on."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if abs(rounded) >= 100 else f"{rounded:g}"


def read_figures(page: Path) -> Any:
    """Return the figures in the directory of a page."""
    return json.loads(page.with_name(FILE_NAME).read_bytes())

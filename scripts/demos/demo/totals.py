"""Adds and words the totals of blocks for the demonstration's screen."""

from typing import Any

from ledger.readable_json import to_readable
from ledgerd.base.runtime.count_format import format_count
from ledgerd.cli.common.formatting import format_energy, format_talk_time, method_name

TOTALS_FIELDS = ("records", "void", "talk_ms", "octets", "device_mj", "network_mj", "server_mj", "co2_ug")


def summarize_totals(totals: dict[str, Any]) -> str:
    """Return a block's totals as text of about eighty characters."""
    mos = ", ".join(
        f"{part['sum_milli'] / part['count'] / 1000:.2f} {method_name(part).split()[0]}"
        for part in totals["mos"]
        if part["count"]
    )
    talk = format_talk_time(totals)
    return ", ".join([format_count(totals["records"]), talk, f"MOS {mos or 'not measured'}", *format_energy(totals)])


def sum_totals(all_totals: list[dict[str, Any]]) -> dict[str, Any]:
    """Add the totals of several blocks. MOS is added separately for each method and kind."""
    mos: dict[tuple[int, int], dict[str, Any]] = {}
    for totals in all_totals:
        for part in totals["mos"]:
            key = part["method"], part["kind"]
            had = mos.setdefault(key, {**part, "count": 0, "sum_milli": 0})
            had["count"] += part["count"]
            had["sum_milli"] += part["sum_milli"]
            had["minimum_milli"] = min(had["minimum_milli"], part["minimum_milli"])
    added: dict[str, Any] = {name: sum(totals[name] for totals in all_totals) for name in TOTALS_FIELDS}
    return {**added, "mos": [to_readable(mos[key]) for key in sorted(mos)]}

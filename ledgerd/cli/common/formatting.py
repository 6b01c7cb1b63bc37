"""Formats times, events and totals as text."""

import math
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from ledger.cdr import MosKind, QualityMethod
from ledger.models.quality_rating import method_name as spelled
from ledgerd.base.runtime.count_format import format_count

TIME_FIELDS: Final = frozenset(
    {"setup_ms", "answer_ms", "end_ms", "created_ms", "expires_ms", "time_ms", "until_ms", "now_ms"}
)
"""Fields with a time in milliseconds since 1970. Other fields that end with ``_ms`` are durations."""


def format_time(time_ms: int) -> str:
    """Return a time, in milliseconds since 1970, as a date and a time of day to the second."""
    return datetime.fromtimestamp(time_ms // 1000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def add_readable_times(facts: dict[str, Any]) -> dict[str, Any]:
    """Return ``facts`` with each time followed by its readable form, or by ``never`` if it is 0."""
    told: dict[str, Any] = {}
    for name, value in facts.items():
        if isinstance(value, dict):
            told[name] = add_readable_times(value)
        elif name in TIME_FIELDS and isinstance(value, int):
            told[name] = f"{value}  {format_time(value)}" if value else "0  never"
        else:
            told[name] = value
    return told


def format_mos(mos_milli: int) -> str:
    """Return a call's MOS with two decimals, or three if it has them: 3.597 is below a limit of 3.6."""
    return f"{mos_milli / 1_000:.{3 if mos_milli % 10 else 2}f}"


def mos_of_record(record: Mapping[str, Any]) -> tuple[str, int] | None:
    """Return method and MOS x 1000 of a record, None if it has no MOS."""
    # A call has a MOS for each direction and their mean, a streaming session only one MOS.
    quality = record.get("quality") or (record.get("stream") or {}).get("quality")
    return (quality["method"], quality.get("mean", quality)["mos_milli"]) if quality else None


def describe_event(event: dict[str, Any]) -> str:
    """Return a live event as one line."""
    kind = str(event.get("event", "?"))
    if kind in {"block", "final"}:
        line = f"{kind:<6} {event.get('height'):>7} slot {event.get('slot')} {str(event.get('id', ''))[:12]}"
        line += f"  {event.get('transactions', 0)} tx"
        totals = event.get("totals")
        if totals and (totals["records"] or totals["void"]):
            line += f"  {describe_totals(totals)}"
        return line + ("  (reorganisation)" if event.get("reorganisation") else "")
    facts = " ".join(f"{name} {value}" for name, value in event.items() if name != "event")
    return f"{kind:<6} {facts}"


def describe_totals(totals: dict[str, Any]) -> str:
    """Return totals as text: calls, talk time, MOS by method, energy, CO2."""
    parts = [format_count(totals["records"])]
    if totals["void"]:
        parts.append(f"{totals['void']:,} void")
    parts.append(format_talk_time(totals))
    parts += [
        f"MOS {mos['sum_milli'] / mos['count'] / 1000:.2f} ({method_name(mos)}, {mos['count']:,})"
        for mos in totals["mos"]
        if mos["count"]
    ]
    return "  ".join([*parts, *format_energy(totals)])


def format_talk_time(totals: dict[str, Any]) -> str:
    """Return the talk time as text: in minutes, or in seconds if it is less than a minute."""
    talk_ms = totals["talk_ms"]
    return f"{talk_ms / 60_000:,.0f} min" if talk_ms >= 60_000 or not talk_ms else f"{talk_ms / 1_000:.0f} s"


def format_energy(totals: dict[str, Any]) -> list[str]:
    """Return energy and CO2 as two texts, in Wh and g; values below 1 in mWh and mg."""
    amounts = (energy_wh(totals), "Wh"), (totals["co2_ug"] / 1_000_000, "g CO2e")
    return [f"{amount:,.1f} {unit}" if amount >= 1 else f"{amount * 1000:.3g} m{unit}" for amount, unit in amounts]


def method_name(mos: dict[str, Any]) -> str:
    """Return method and kind of a MOS as text, such as ``rtpengine-10 CQ``."""
    try:
        return f"{spelled(QualityMethod(mos['method']))} {MosKind(mos['kind']).name}"
    except ValueError:
        return f"method {mos['method']} kind {mos['kind']}"


def energy_wh(totals: dict[str, Any]) -> float:
    """Return the total energy in watt-hours. The servers' part already includes cooling and other overhead (PUE)."""
    total_mj = totals["device_mj"] + totals["network_mj"] + totals["server_mj"]
    return float(total_mj) / 3_600_000


def format_significant(value: float) -> str:
    """Format a number with three decimals; if it is between 0 and 0.1, with three significant digits: ``0.00123``."""
    decimals = 3 if value <= 0 or value >= 0.1 else 2 - math.floor(math.log10(value))
    return f"{value:.{decimals}f}"


def describe_flag(flag: dict[str, Any]) -> str:
    """Return a line on why a record was flagged as suspicious: the flag's name, the field, and the reason."""
    return f"{flag['name']} ({flag['field']}): {flag['message']}"

"""Lays a view of the traffic out as a table, for a spreadsheet."""

from collections.abc import Sequence
from decimal import Decimal
from typing import Final

from ledgerd.carrier.assurance.traffic.figures import TrafficFigures
from ledgerd.carrier.assurance.traffic.report import TrafficReport

_AMOUNTS: Final = frozenset({"revenue", "cost", "margin", "revenue_per_minute", "cost_per_minute"})
_FIGURES: Final = tuple(
    name for name in TrafficFigures.__struct_fields__ if name not in {"key", "mos", "whole_call_percent"}
)


def report_table(report: TrafficReport, by: Sequence[str]) -> tuple[list[str], list[list[object]]]:
    """Return the columns, and a row for each group. Each MOS scale has its own columns.

    The first row also has what the whole table leaves out, and how its energy was calculated.
    """
    scales = [each.scale for each in report.total.mos]
    quality = [f"{name} ({scale})" for scale in scales for name in ("mos", "measured_calls", "bad_percent")]
    methods = (each.describe() for each in report.energy)
    side = [f"The MOS is that of the {report.mos_side}'s side, except for whole_call_percent of the calls."]
    notes = " ".join([*(each.text for each in report.left_out), *methods, *(side if report.mos_side else ())])
    rows = list[list[object]]()
    for group in report.groups if by else [report.total]:
        figures = ((name, getattr(group, name)) for name in _FIGURES)
        row: list[object] = [*(group.key[name] for name in by), report.currency]
        row += (Decimal(value) if name in _AMOUNTS and value else value for name, value in figures)
        measured = {each.scale: (each.mean, each.calls, each.bad_percent) for each in group.mos}
        row += (value for scale in scales for value in measured.get(scale, (None, None, None)))
        rows.append([*row, group.whole_call_percent, "" if rows else notes])
    return [*by, "currency", *_FIGURES, *quality, "whole_call_percent", "notes_on_all_rows"], rows

"""The measured jobs of the large month, and the sizing that is calculated from them."""

from pathlib import Path
from typing import Final

from manual.figures import format_figure, format_number, outdated_note, read_figures
from manual.markup import table

JOBS: Final = {
    "intake": "recording and pricing",
    "restart": "a restart",
    "pages": "the main pages",
    "deck": "a backdated deck for the largest customer",
    "preview": "the preview of the closing",
    "closing": "the closing",
    "afterwards": "the service's work after the closing",
    "pdf": "the PDF of the largest statement",
    "zip": "the ZIP file of the largest statement",
    "check": "the partner's check of that file",
    "erasure": "an erasure",
    "backup": "a verified backup",
    "audit": "the month's audit",
}
MONTHLY_JOBS: Final = ("deck", "preview", "closing", "afterwards", "zip", "check", "audit")
JOBS_ON_ALL_MONTHS: Final = ("erasure", "backup")
FACTORS: Final = (1, 10, 30, 100)
"""The sizing promises no more than a hundred times what was run."""
MONTH_DAYS: Final = 30


def jobs_table(page: Path) -> str:
    """Return the CPU time and the peak memory of each job, at both sizes."""
    figures = read_figures(page)
    rows = [
        (label, *(format_figure(figures, f"month_{job}_{column}") for column in ("tenth_s", "s", "tenth_mb", "mb")))
        for job, label in JOBS.items()
    ]
    sizes = [format_number(figures["month_attempts"] / divisor) for divisor in (10, 1)]
    return table(("job", *(f"{unit} at {size}" for unit in ("CPU seconds", "MB") for size in sizes)), rows)


def sizing_table(page: Path) -> str:
    """Return the time and space for multiples of the large month."""
    figures = read_figures(page.parents[1] / "develop" / "benchmarks.md")
    labels = {job: JOBS[job] for job in MONTHLY_JOBS}
    labels |= {job: f"{JOBS[job]}, for each stored month" for job in JOBS_ON_ALL_MONTHS}
    rows = [
        (
            label + outdated_note(figures, f"month_{job}_s"),
            *(_format_duration(factor * figures[f"month_{job}_s"]) for factor in FACTORS),
        )
        for job, label in labels.items()
    ]
    gigabytes = figures["month_attempts"] * figures["month_call_bytes"] / 1e9
    rows.append(
        ("disk for a month, without spools and backups", *(f"{_roughly(factor * gigabytes)} GB" for factor in FACTORS))
    )
    measured, *calculated = (format_number(factor * figures["month_attempts"] / MONTH_DAYS) for factor in FACTORS)
    return table(("attempts a day", f"{measured}, as run", *calculated), rows)


def _format_duration(seconds: float) -> str:
    if seconds < 100:
        return f"{_roughly(seconds)} s"
    minutes = seconds / 60
    return f"{_roughly(minutes)} minutes" if minutes < 100 else f"{_roughly(minutes / 60)} hours"


def _roughly(value: float) -> str:
    return format_number(float(f"{value:.2g}"))

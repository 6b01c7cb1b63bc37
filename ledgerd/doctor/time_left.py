"""The findings about what runs out with time: disk space, and the record window of calls that wait.

Source: docs/operate/runbook.md, "Run the doctor".
"""

from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.count_format import format_bytes, format_count
from ledgerd.base.runtime.disk_usage import DiskUsage
from ledgerd.doctor.findings import DoctorFinding, Level, bad, duration_text, good, warn

GROWTH_KNOWN_MS: Final = HOUR_MS
"""Disk usage must be measured for this long to tell its growth, or the database's compactions would matter more."""
DAYS_WARN: Final = 14
DAYS_BAD: Final = 3
"""With fewer days left a finding is urgent, as in the alerts in docs/monitoring/alerts.yml."""
FREE_WARN_BYTES: Final = 2 << 30
FREE_BAD_BYTES: Final = 256 << 20
"""With less free space the finding is urgent: the node accepts nothing more at its reserve, 64 MiB or more."""
MOVE_ADVICE: Final = "Free up disk space, or stop the service and move its directory to a larger disk"
EXPIRY_ADVICE: Final = "docs/operate/runbook.md, Calls are about to expire"


def check_disk(
    about: str, disk: DiskUsage, todo: str = MOVE_ADVICE, estimate: tuple[int, str] | None = None
) -> DoctorFinding:
    """Return the finding about a disk, with the days until it is full.

    estimate: the growth in bytes a day and what it is derived from, for use until the files have shown theirs.
    """
    if disk.growth_bytes_per_day is not None and disk.grown_ms >= GROWTH_KNOWN_MS:
        estimate = disk.growth_bytes_per_day, f"based on file growth in the last {duration_text(disk.grown_ms)}"
    growth = max(0, estimate[0]) if estimate else 0
    what = f"{format_bytes(disk.free_bytes)} free, {format_bytes(disk.store_bytes)} stored, "
    what += f"growing by {format_bytes(growth)} a day {estimate[1]}" if estimate else "growth rate not known yet"
    days = disk.free_bytes // growth if growth else None
    if days is not None:
        what += f": full in {'more than ten years' if days > 3_650 else format_count(days, 'day')}"
    if disk.free_bytes < FREE_BAD_BYTES or (days is not None and days < DAYS_BAD):
        return bad("disk", about, what, todo)
    if disk.free_bytes < FREE_WARN_BYTES or (days is not None and days < DAYS_WARN):
        return warn("disk", about, what, todo)
    return good("disk", about, what)


def expiry_level(left_ms: int) -> Level:
    """Return how urgent it is that a waiting call leaves the record window in ``left_ms``."""
    return Level.BAD if left_ms < DAYS_BAD * DAY_MS else Level.WARN if left_ms < DAYS_WARN * DAY_MS else Level.OK


def expiry_text(left_ms: int) -> str:
    """Return when a call leaves the record window, as the predicate of a sentence."""
    if left_ms < 0:
        return f"became too old to record {duration_text(-left_ms)} ago"
    return f"will be too old to record in {duration_text(left_ms)}"

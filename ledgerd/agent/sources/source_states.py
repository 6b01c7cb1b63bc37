"""The one state of each source, which the doctor, the Import page, the metrics and the closing all read.

A source has to show that it is current, by calling ``WatchCounters.note_caught_up``. One that hangs, or a new kind that
forgets to, is therefore behind.

Source: docs/operate/sources.md.
"""

from collections.abc import Collection
from pathlib import Path
from typing import Final, Literal

import msgspec

from ledgerd.agent.sources.source_gaps import SourceGap
from ledgerd.agent.sources.watches import SourceKind, Watch
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.spool_gap import EXPIRED_SUFFIX

BEHIND_MS: Final = 60_000
"""A busy source always has something unread. It is behind once its reader has not reached the end for this long."""
_REMOVED_SUFFIX: Final = ".removed"
StateName = Literal["current", "behind", "failing", "gap"]


class SourceState(msgspec.Struct, frozen=True, kw_only=True):
    """Whether the calls of a configured source have arrived."""

    name: str
    """As in `[watch.NAME]`."""
    kind: SourceKind
    state: StateName
    """The first that applies of `failing`, `behind` and `gap`; otherwise `current`."""
    cause: str = ""
    """Empty if it is current."""
    lag_ms: int = 0
    """The time since it was last read to its end, or else since the start."""
    gaps: list[SourceGap] = []
    """Its losses since `ledgerctl resent`, whatever its state."""
    warning: str = ""
    """A recent problem that stops no closing."""


def read_state(watch: Watch) -> SourceState:
    """Return the present state of a source. Reads the small files with its gaps."""
    counters = watch.counters
    gaps = [] if counters.gaps is None else counters.gaps.read()
    lag_ms = steady_ms() - counters.caught_up_ms
    state: StateName
    if counters.is_failing:
        state = "failing"
        cause = counters.cause
    elif not counters.has_caught_up or lag_ms >= BEHIND_MS:
        state = "behind"
        cause = "it has not been read to its end yet"
        if counters.waiting and counters.waiting_unit != "calls":
            cause = f"it has {format_count(counters.waiting, 'unread ' + counters.waiting_unit.removesuffix('s'))}"
    else:
        state = "gap" if gaps else "current"
        cause = "; ".join(gap.cause for gap in gaps)
    return SourceState(
        name=watch.name,
        kind=counters.kind,
        state=state,
        cause=cause,
        lag_ms=lag_ms,
        gaps=gaps,
        warning=counters.warning,
    )


def list_former_sources(directory: Path, configured: Collection[str]) -> list[str]:
    """Return the sources that have left the configuration. directory: with the files of all watches."""
    names = {path.name.partition(".")[0] for path in directory.glob("[!.]*")}
    return sorted(name for name in names.difference(configured) if not _is_removal_confirmed(directory, name))


def confirm_removal(directory: Path, name: str) -> None:
    """Note that a source was removed on purpose, which holds until it is read again. Raises OSError."""
    (directory / f"{name}{_REMOVED_SUFFIX}").touch()


def _is_removal_confirmed(directory: Path, name: str) -> bool:
    """Return whether a source was removed on purpose, and has no gap."""
    changed_ns = {path.name: path.stat().st_mtime_ns for path in directory.glob(f"{name}.*")}
    has_gap = any(file.endswith(EXPIRED_SUFFIX) for file in changed_ns)
    return not has_gap and changed_ns.get(f"{name}{_REMOVED_SUFFIX}", -1) == max(changed_ns.values(), default=0)

"""Records that a spool has lost CDRs which it had accepted, until the operator confirms that they were resent.

Source: docs/operate/backup.md, "After a restore".
"""

from pathlib import Path
from typing import Final

import msgspec

from ledger.storage.durable_files import replace_file
from ledger.util.time_units import HOUR_MS

GAP_FILE: Final = "resend"
EXPIRED_SUFFIX: Final = ".expired.json"
"""Of the files in ``watch`` that record messages which a topic deleted before they were read."""


class SpoolGap(msgspec.Struct, frozen=True):
    """The interval in which the lost CDRs arrived."""

    from_ms: int = 0
    """0 if it is unknown."""
    until_ms: int = 0
    """0 until the agent has started again."""
    lost_file: str = ""
    """The file that was missing or outdated; empty after a restore."""


def read_gap(spool: Path) -> SpoolGap | None:
    """Return the gap of a spool, None if it has none."""
    try:
        return msgspec.json.decode((spool / GAP_FILE).read_bytes(), type=SpoolGap)
    except FileNotFoundError:
        return None
    except OSError, ValueError, msgspec.DecodeError:
        return SpoolGap(lost_file=str(spool / GAP_FILE))


def open_gap(spool: Path, from_ms: int, lost_file: str = "") -> None:
    """Record a gap, or extend the present one. Raises OSError."""
    earlier = read_gap(spool)
    gap = SpoolGap(from_ms if earlier is None else min(from_ms, earlier.from_ms), lost_file=lost_file)
    replace_file(spool / GAP_FILE, msgspec.json.encode(gap))


def end_gap(spool: Path, now_ms: int) -> SpoolGap | None:
    """Record that the spool accepts CDRs again; return its gap, None if it has none. Raises OSError."""
    gap = read_gap(spool)
    if gap is not None and not gap.until_ms:
        gap = msgspec.structs.replace(gap, until_ms=now_ms)
        replace_file(spool / GAP_FILE, msgspec.json.encode(gap))
    return gap


def reread_from_ms(spool: Path) -> int | None:
    """Return from when to reread a source that has no position in a restored spool; None if it was not restored."""
    gap = read_gap(spool)
    # An hour earlier, because the source has a clock of its own.
    return gap.from_ms - HOUR_MS if gap is not None and gap.from_ms else None

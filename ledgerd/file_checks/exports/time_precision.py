"""Finds the precision of the times and durations in an export."""

from math import gcd
from typing import TYPE_CHECKING, Final

from ledger.util.time_units import MINUTE_MS

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile

_STEPS_MS: Final = (MINUTE_MS, 6000, 1000, 100, 10, 1)
"""6 seconds are a tenth of a minute."""


def time_step_ms(db: DuckDBPyConnection, file: CallFile) -> int:
    """Return the precision of the calls in the table ``ours``: that of their times or durations, whichever is less."""
    talk_step_max = MINUTE_MS if file.talk_sources[0].unit_option in {"minutes", "hours"} else 1000
    start_step = MINUTE_MS if file.is_by_minute else _step_ms(db, "coalesce(start_ms, answer_ms)", 1000)
    has_talk = db.execute("SELECT max(talk_ms) > 0 FROM ours").fetchone() == (True,)
    return max(start_step, _step_ms(db, "talk_ms", talk_step_max) if has_talk else 1)


def _step_ms(db: DuckDBPyConnection, value_sql: str, step_max: int) -> int:
    rests = db.execute(f"SELECT DISTINCT coalesce({value_sql}, 0) % {step_max} FROM ours").fetchall()
    divisor = gcd(step_max, *(rest for (rest,) in rests))
    return next(step for step in _STEPS_MS if divisor % step == 0)

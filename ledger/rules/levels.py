"""Rules on the levels, bursts and jitter buffers of a voice metrics report (RFC 3611)."""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final

from ledger.cdr import CallRecord, Levels
from ledger.rules.base import RuleContext, RuleModule, Violation

_NAME: Final = "levels"

UNAVAILABLE: Final = 127
"""The value for "not measured" in a report (RFC 3611, section 4.7); a record has null instead."""


class _Rules:
    """The rules with the parameters of one chain."""

    def __init__(self, parameters: Mapping[str, int], _context: RuleContext) -> None:
        self.level_max_dbm0 = parameters["level_max_dbm0"]
        self.duration_slack_ms = parameters["duration_slack_ms"]

    def check(self, records: Iterable[CallRecord]) -> Violation | None:
        for record in records:
            levels = record.levels
            if levels is None:
                continue
            if levels.rerl_db == UNAVAILABLE:
                return _unavailable_violation()
            signal = levels.signal_dbm0
            noise = levels.noise_dbm0
            if (signal is not None and signal > self.level_max_dbm0) or (
                noise is not None and noise > self.level_max_dbm0
            ):
                return _level_violation(levels, self.level_max_dbm0)
            longest_ms = record.end_ms - record.setup_ms + self.duration_slack_ms
            violation = _check_bursts(levels, longest_ms) or _check_buffer(levels)
            if violation is not None:
                return violation
        return None


def _unavailable_violation() -> Violation:
    return Violation(
        f"{_NAME}/unavailable",
        "levels.rerl_db",
        UNAVAILABLE,
        "0..126, 128..255 or null",
        "An echo return loss of 127 dB means that it was not measured: send null for an unmeasured value",
    )


def _level_violation(levels: Levels, most: int) -> Violation:
    name = "signal"
    value = levels.signal_dbm0
    if value is None or value <= most:
        name = "noise"
        value = levels.noise_dbm0
    return Violation(
        f"{_NAME}/level",
        f"levels.{name}_dbm0",
        value,
        f"<= {most}",
        (
            f"The {name} level is {value} dBm0, but the maximum for a line is {most} dBm0: check for a "
            "signed byte that was read as unsigned, or for a value that is not a level"
        ),
    )


def _check_bursts(levels: Levels, longest_ms: int) -> Violation | None:
    """Check that bursts and gaps fit together: packet loss must be dense in bursts, and rare in gaps."""
    density = levels.burst_density
    gap_density = levels.gap_density
    burst_ms = levels.burst_ms
    for name, value in (("burst", burst_ms), ("gap", levels.gap_ms)):
        if value is not None and value > longest_ms:
            return Violation(
                f"{_NAME}/period",
                f"levels.{name}_ms",
                value,
                f"<= {longest_ms}",
                (
                    f"The mean {name} lasted {value} ms, but the whole call lasted at most {longest_ms} ms: "
                    "check the unit, and that the report belongs to this call"
                ),
            )
    if burst_ms is not None and density is not None and (burst_ms == 0) != (density == 0):
        return Violation(
            f"{_NAME}/burst",
            "levels.burst_density",
            density,
            "> 0" if burst_ms else 0,
            (
                f"The mean burst duration is {burst_ms} ms and the burst density is {density}/256, but "
                "they must be either both 0 or both positive: check for an unmeasured value that was "
                "sent as 0"
            ),
        )
    if density and gap_density is not None and gap_density > density:
        return Violation(
            f"{_NAME}/density",
            "levels.gap_density",
            gap_density,
            f"<= burst_density {density}",
            (
                f"The loss density is {gap_density}/256 in gaps but only {density}/256 in bursts: check "
                "whether the two were swapped"
            ),
        )
    return None


def _check_buffer(levels: Levels) -> Violation | None:
    nominal_ms = levels.jitter_buffer_ms
    most_ms = levels.jitter_buffer_max_ms
    if nominal_ms is not None and most_ms is not None and nominal_ms > most_ms:
        return Violation(
            f"{_NAME}/buffer",
            "levels.jitter_buffer_ms",
            nominal_ms,
            f"<= jitter_buffer_max_ms {most_ms}",
            (
                f"The jitter buffer's nominal delay of {nominal_ms} ms exceeds its maximum of {most_ms} ms: "
                "check whether the two were swapped"
            ),
        )
    return None


MODULE: Final = RuleModule(
    name=_NAME,
    version=1,
    reads=("setup_ms", "end_ms", "levels"),
    tables=(),
    # A full-scale square wave is 3.14 dBm0 (that of a full-scale sine, G.711) and 3.01 dB more.
    defaults=MappingProxyType({"level_max_dbm0": 6, "duration_slack_ms": 1_000}),
    rules=MappingProxyType(
        {
            "unavailable": "The residual echo return loss must not be 127 (unavailable); use null instead.",
            "level": "Signal and noise levels are at most level_max_dbm0.",
            "period": "Mean burst and gap durations are at most the time from setup to end, plus duration_slack_ms.",
            "burst": "If both are known, burst duration and burst density are either both 0 or both positive.",
            "density": "If there were bursts, the gap density is at most the burst density.",
            "buffer": "The jitter buffer's nominal delay is at most its maximum.",
        }
    ),
    compile_check=lambda parameters, context: _Rules(parameters, context).check,
    since=1,
)
"""These rules as a module that a chain can use."""

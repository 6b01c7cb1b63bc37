"""Computes MOS by the formula of rtpengine 10, with integers.

The formula is the widespread ``effective latency = latency + 2 x jitter + 10``, which ignores the codec. It is here
only so that records which name it can be checked. rtpengine itself uses floating point; if the exact value is a
multiple of a tenth, its result may be one tenth lower. Rules therefore tolerate ``STEP_MILLI`` in either direction.
"""

from typing import Final

STEP_MILLI: Final = 100
"""rtpengine counts MOS in tenths."""

MOS_MILLI_MAX: Final = 4_400
"""The best the formula can give: no delay, jitter or loss is R 92.95, MOS 4.404, truncated to 4.4."""

MOS_MILLI_MIN: Final = 1_000

_BILLION: Final = 10**9
_R_QUARTERS_0: Final = 372_800
"""93.2 in quarters of a thousandth: one ppm of loss costs exactly one quarter of a thousandth of R."""


def _mos_x10_of(q: int) -> int:
    """Return MOS x 10, truncated and at least 10, for R = q / 4000."""
    if q <= 0:
        return 10
    # 10 x (1 + 0.035 R + 0.000007 R (R - 60) (100 - R)) with R = q / 4000.
    tenths = (_BILLION * (64_000_000 + 560 * q) + 7 * q * (q - 240_000) * (400_000 - q)) // (6_400_000 * _BILLION)
    return max(tenths, 10)


def mos_milli(rtt_us: int, jitter_us: int, loss_ppm: int) -> int:
    """Return MOS in thousandths as a record carries it: a multiple of 100, truncated, from 1000 to 4400.

    rtt_us: round trip of both legs together, >= 0. jitter_us: >= 0, counted in whole milliseconds as rtpengine does.
    loss_ppm: 0 to 1,000,000 (rtpengine measures whole percents: multiples of 10,000).

    rtpengine reports 0, "no reading", for the few R (under 6.5) where the cubic dips below MOS 1; this returns 1000
    there, which is within a tenth of the exact value.
    Source: rtpengine mr10.5, daemon/ssrc.c, ``mos_calc``.
    """
    effective_ms = rtt_us // 1000 + 2 * (jitter_us // 1000) + 10
    if effective_ms < 160:
        return STEP_MILLI * _mos_x10_of(_R_QUARTERS_0 - 100 * effective_ms - loss_ppm)
    return STEP_MILLI * _mos_x10_of(_R_QUARTERS_0 - 400 * (effective_ms - 120) - loss_ppm)


def mos_x10(rtt_us: int, jitter_us: int, loss_ppm: int) -> int:
    """Return MOS x 10 as rtpengine has it, truncated: 10 to 44. Arguments and source: see ``mos_milli``."""
    return mos_milli(rtt_us, jitter_us, loss_ppm) // STEP_MILLI

"""Voice quality by the simplified formula that much monitoring software uses, in integers.

It is a rule of thumb: it rates a line by latency, jitter and loss, whatever the codec is. Most programs take the round
trip as the latency, some the one-way delay.

Source: PingPlotter, "How is MOS calculated in PingPlotter Pro?", pingman.com; docs/spec/rules.md, "Models".
"""

from typing import Final

from ledger.models import emodel
from ledger.models.rounding import divide_half_up

R0_MILLI: Final = 93_200
_FIXED_US: Final = 10_000
"""Constant delay that the formula adds for the codec."""
_STEEP_FROM_US: Final = 160_000


def delay_impairment_milli(latency_us: int, jitter_us: int) -> int:
    """Return by how much latency and jitter reduce R, in thousandths; both arguments >= 0."""
    effective_us = latency_us + 2 * jitter_us + _FIXED_US
    if effective_us < _STEEP_FROM_US:
        return divide_half_up(effective_us, 40)
    return divide_half_up(effective_us - 120_000, 10)


def loss_impairment_milli(loss_ppm: int) -> int:
    """Return by how much packet loss reduces R, in thousandths: by 2.5 for each percent."""
    return divide_half_up(loss_ppm, 4)


def mos_milli(latency_us: int, jitter_us: int, loss_ppm: int) -> int:
    """Return the MOS of the simplified formula in thousandths, 1000 to ``MOS_MILLI_MAX``."""
    return emodel.mos_milli(R0_MILLI - delay_impairment_milli(latency_us, jitter_us) - loss_impairment_milli(loss_ppm))


MOS_MILLI_MAX: Final = mos_milli(0, 0, 0)

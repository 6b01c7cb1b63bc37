"""Detects the formula by which rtpengine computed the MOS of a call, since it differs between releases.

Since mr13.1, rtpengine has another formula: with 5 % loss, the MOS is 3.3 instead of 4.0. Proxies do not report the
release. The worst and best readings come with their inputs, so both formulas are tested on them. If both fit, as in a
call without loss, the one named by the source's options is used.

No I/O, only integers.

Source: ledger/models/rtpengine10_mos.py, ledger/models/rtpengine13_mos.py.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from ledger.cdr import AudioBand, QualityMethod
from ledger.models import rtpengine10_mos, rtpengine13_mos
from ledgerd.cdr.platforms.fields import check_options, choose_option
from ledgerd.cdr.platforms.parsed_calls import SourceQuality, SourceQualityReading

MEANS_MARGIN_MILLI: Final = 300
"""If only mean figures are known, another formula than the configured one is preferred only if its MOS is nearer to the
reported mean by at least this much. Even the right formula does not give exactly the mean MOS, because it is applied to
the means of round trip, jitter and loss."""


class Formula(NamedTuple):
    """A formula that rtpengine uses for the MOS."""

    method: QualityMethod
    band: AudioBand
    rate: Callable[[int, int, int], int]
    """Returns the MOS in thousandths, from round trip and jitter in microseconds and the loss in ppm."""


_OLD: Final = Formula(QualityMethod.RTPENGINE_10, AudioBand.NARROWBAND, rtpengine10_mos.mos_milli)
_NEW: Final = Formula(QualityMethod.RTPENGINE_13, AudioBand.NARROWBAND, rtpengine13_mos.mos_milli)
_NEW_FULLBAND: Final = Formula(
    QualityMethod.RTPENGINE_13, AudioBand.FULLBAND, partial(rtpengine13_mos.mos_milli, fullband=True)
)
"""The formula for codecs with a clock rate of 48 kHz, if rtpengine has the option ``mos = G.107.2``."""

METHODS: Final = frozenset({_OLD.method, _NEW.method})

_ORDERS: Final = {
    (_OLD.method, False): (_OLD, _NEW),
    (_NEW.method, False): (_NEW, _OLD),
    (_OLD.method, True): (_OLD, _NEW, _NEW_FULLBAND),
    (_NEW.method, True): (_NEW, _NEW_FULLBAND, _OLD),
}
"""The formulas to try, in order, by the configured method and whether the codec is fullband."""


_GENERATIONS: Final = {10: QualityMethod.RTPENGINE_10, 13: QualityMethod.RTPENGINE_13}


def method_of_options(source: str, options: Mapping[str, Any]) -> QualityMethod:
    """Return the MOS formula configured for a source. It is used for calls whose figures fit both formulas.

    The option ``generation`` is 13 for rtpengine mr13.1 and later releases. It is 10, the default, for earlier
    releases, and for later ones with ``mos = legacy``. Raises ConfigError.
    """
    check_options(source, options, frozenset({"generation"}))
    return choose_option(source, options, "generation", _GENERATIONS)


def likely_formulas(qualities: Sequence[SourceQuality], named: QualityMethod, *, fullband: bool) -> Sequence[Formula]:
    """Return the formulas that may have produced these figures, the most likely first.

    qualities: all figures of the call, because those of a side without loss fit any formula. named: the method in the
    source's options. fullband: the codec's clock runs at 48 kHz.
    """
    order = _ORDERS[named, fullband]
    # The formulas differ most for the worst reading, so the configured one is tested on that reading first.
    worst: SourceQualityReading | None = None
    for quality in qualities:
        lowest = quality.lowest
        if lowest is not None and (worst is None or lowest.mos_milli < worst.mos_milli) and _is_whole(lowest):
            worst = lowest
    if worst is not None and _total_mos_difference_milli(order[0], (worst,)) == 0:
        return order
    readings = [
        reading
        for quality in qualities
        if quality.method in METHODS
        for reading in (quality.lowest, quality.highest)
        if reading is not None and _is_whole(reading)
    ]
    if readings:
        return sorted(order, key=lambda formula: _total_mos_difference_milli(formula, readings))
    means = [quality.average for quality in qualities if quality.method in METHODS and _is_whole(quality.average)]
    nearest = min(order, key=lambda formula: _total_mos_difference_milli(formula, means))
    if _total_mos_difference_milli(order[0], means) - _total_mos_difference_milli(
        nearest, means
    ) < MEANS_MARGIN_MILLI * len(means):
        return order
    return sorted(order, key=lambda formula: _total_mos_difference_milli(formula, means))


def is_listening_quality(quality: SourceQuality) -> bool:
    """Return whether a MOS is one of listening quality, for which rtpengine ignores the round trip (``mos=LQ``).

    This is the case if one formula explains the worst and best readings without the round trip, but not with it.
    """
    readings = [reading for reading in (quality.lowest, quality.highest) if reading is not None and _is_whole(reading)]
    heard = [replace(reading, rtt_us=0) for reading in readings]
    return bool(heard) and _one_formula_fits(heard) and not _one_formula_fits(readings)


def _one_formula_fits(readings: Sequence[SourceQualityReading]) -> bool:
    """Return whether a single formula explains the MOS of every reading."""
    return any(
        max(_total_mos_difference_milli(formula, (reading,)) for reading in readings) <= rtpengine10_mos.STEP_MILLI
        for formula in (_OLD, _NEW)
    )


def _is_whole(reading: SourceQualityReading) -> bool:
    return (
        reading.rtt_us is not None
        and reading.jitter_us is not None
        and reading.loss_ppm is not None
        and reading.mos_milli > 0
    )


def _total_mos_difference_milli(formula: Formula, readings: Iterable[SourceQualityReading]) -> int:
    """Return by how much the MOS of these readings differ from those by a formula: the sum, in thousandths."""
    apart_milli = 0
    for each in readings:
        apart_milli += abs(formula.rate(each.rtt_us or 0, each.jitter_us or 0, each.loss_ppm or 0) - each.mos_milli)
    return apart_milli

"""Adds the voice quality and the signal levels that a platform reported to a record.

Figures are only recorded if they agree with each other and with their method. A single implausible figure is left out
(``platforms.quality.implausible_figures``). If the MOS itself contradicts the other figures, the record has no
quality, and a warning says why. This uses the chain's own rules, so no node refuses a record because of its quality.

No I/O. Quantities are integers whose names end with the unit.
"""

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from ledger.cdr import AudioBand, CallRecord, Leg, Levels, MosKind, Observer, Quality, QualityMethod, Reading
from ledger.codec import decode_noncanonical, encode
from ledger.errors import EncodingError
from ledger.models.mos_scales import mos_milli_max
from ledger.models.rtpengine13_mos import FALLING_LOSS_PPM_MAX, FULLBAND_CLOCK_HZ
from ledger.models.tables import CODECS
from ledger.rules import levels, limits, voice_quality
from ledger.rules.base import RuleContext, Violation
from ledger.rules.mos_method_rules import EMODELS, NAME
from ledgerd.base.tables.cell_values import mask_text
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.quality.implausible_figures import (
    BrokenRule,
    is_plausible,
    remove_figure,
    remove_implausible,
    remove_signal_level,
)
from ledgerd.cdr.platforms.quality.relayed_audio import SIDE_NOT_FOUND, correct_relay_qualities
from ledgerd.cdr.platforms.quality.rtpengine_formulas import METHODS as _RTPENGINE
from ledgerd.cdr.platforms.quality.rtpengine_formulas import is_listening_quality, likely_formulas
from ledgerd.cdr.platforms.quality.side_quality import rank_worst_first
from ledgerd.records.estimated_quality import estimate_by_counters, estimate_quality, estimate_simplified

_NO_CARBON: Final = RuleContext(frozenset())
_check_quality: Final = voice_quality.MODULE.compile_check(voice_quality.MODULE.defaults, _NO_CARBON)
_check_limits: Final = limits.MODULE.compile_check(limits.MODULE.defaults, _NO_CARBON)
_check_levels: Final = levels.MODULE.compile_check(levels.MODULE.defaults, _NO_CARBON)

LEFT_OUT_PREFIX: Final = "quality left out: "
"""The prefix of warnings that explain why a record has no quality."""

OBSERVER_ORDER: Final = {
    Leg.ORIGINATING: (Observer.CALLER, Observer.BOTH, Observer.CALLEE, Observer.UNKNOWN),
    Leg.TERMINATING: (Observer.CALLEE, Observer.BOTH, Observer.CALLER, Observer.UNKNOWN),
    Leg.TRANSIT: (Observer.BOTH, Observer.CALLER, Observer.CALLEE, Observer.UNKNOWN),
}
"""Whose figures a leg's record has if both directions were equally good."""
_RANKS: Final = {leg: {observer: rank for rank, observer in enumerate(order)} for leg, order in OBSERVER_ORDER.items()}

# A module constant, because looking up a member of an enum takes longer than comparing with it.
_FREESWITCH: Final = QualityMethod.FREESWITCH

_EMODELS: Final = frozenset(model.method for model in EMODELS)
_FULLBAND_CODECS: Final = frozenset(row for row, codec in CODECS.items() if codec.clock_hz == FULLBAND_CLOCK_HZ)

MOS_MILLI_MIN: Final = 1_000
FREESWITCH_MOS_MILLI_MIN: Final = 980
"""Lowest MOS of FreeSWITCH. Its formula gives values below 1 for an R factor under 6.5."""

_LONG_NUMBER: Final = re.compile(r"[0-9]{7,}", re.ASCII)
"""Matches what may be a telephone number, which is in the wrong field if a CDR's columns are shifted."""

_REMOVABLE_FIGURE_RULES: Final = frozenset(
    f"{NAME}/{rule}" for rule in ("samples", "r-range", "lost", "discarded", "loss-events")
)
"""Rules that a single figure can violate whatever the MOS is. That figure is then left out."""


def add_quality(record: CallRecord, call: SourceCall, warnings: list[str]) -> CallRecord:
    """Return ``record`` with the quality of ``call``; unchanged, with a warning, if the figures are contradictory.

    A call is as good as its worse direction. If the MOS of that contradicts its other figures, the record gets no
    quality. The other direction is not used instead, because its figures may come from the same faulty device.

    record: complete except for quality and levels.
    """
    order = correct_relay_qualities(call)
    if not order:
        if call.qualities:
            warnings.append(f"{LEFT_OUT_PREFIX}{SIDE_NOT_FOUND}")
        return record
    if len(order) == 1:
        return _add_first_usable(record, order, call.qualities, warnings)
    rank = _RANKS[record.leg]
    order = sorted(order, key=lambda quality: (rank_worst_first(quality), rank[quality.observer]))
    if _is_incomplete_rtpengine_quality(order[0]):
        order.sort(key=lambda quality: (rank_worst_first(quality), _is_incomplete_rtpengine_quality(quality)))
    rated = _add_first_usable(record, order, call.qualities, warnings)
    if rated.quality is None or not order[0].average.mos_milli or order[-1].average.mos_milli:
        return rated
    # A direction whose MOS has to be calculated may be worse than the one that was reported.
    without_mos = [quality for quality in order if not quality.average.mos_milli]
    other = _add_first_usable(record, without_mos, call.qualities, [])
    return other if other.quality is not None and other.quality.mean.mos_milli < rated.quality.mean.mos_milli else rated


def _add_first_usable(
    record: CallRecord, order: Sequence[SourceQuality], known: Sequence[SourceQuality], warnings: list[str]
) -> CallRecord:
    """Return ``record`` with the first of some qualities that has a MOS, or can be given one. known: all qualities."""
    reasons = []
    without_mos = []
    duration_ms = record.end_ms - record.setup_ms
    for given in order:
        found = given
        notes: list[str] = []
        if not is_plausible(given, duration_ms):
            found = remove_implausible(given, duration_ms, notes)
            notes = [note for note in dict.fromkeys(notes) if note not in warnings]
        if found.average.mos_milli:
            rated = _add_reported_mos(found, record, known, warnings)
            if isinstance(rated, CallRecord):
                warnings += notes
                return rated
            warnings.append(f"{LEFT_OUT_PREFIX}{rated.why}")
            return record
        warnings += notes
        # If the MOS cannot be computed, this does not prove a faulty device, so the other observers' figures are tried
        # next.
        rate = estimate_simplified if found.method is QualityMethod.SIMPLIFIED else estimate_by_counters
        made = _add_calculated(rate(found, record), record)
        if isinstance(made, CallRecord):
            return made
        reasons += [made.why] if made else []
        without_mos.append(found)
    refusals = []
    for found in without_mos:
        estimated = _add_calculated(estimate_quality(found, record), record)
        if isinstance(estimated, CallRecord):
            return estimated
        refusals += [estimated.why] if estimated else []
    warnings.append(f"{LEFT_OUT_PREFIX}{(refusals or reasons)[0]}")
    return record


def _add_calculated(made: SourceQuality | BrokenRule | None, record: CallRecord) -> CallRecord | BrokenRule | None:
    """Return ``record`` with a calculated quality, or the reason why it has none.

    made: the calculated quality, or the reason why there is none. None means that there were no figures to calculate it
    from, and is returned unchanged.
    """
    if not isinstance(made, SourceQuality):
        return made
    quality = _to_record_quality(made, made.method, made.band, 0)
    rated = replace(record, quality=quality)
    return _violated_quality_rule(quality, rated) or rated


def _is_incomplete_rtpengine_quality(found: SourceQuality) -> bool:
    """Return whether figures are rtpengine's, and lack round trip, jitter, loss or the number of samples."""
    average = found.average
    return found.method in _RTPENGINE and None in (found.samples, average.rtt_us, average.jitter_us, average.loss_ppm)


def _add_reported_mos(
    found: SourceQuality, record: CallRecord, known: Sequence[SourceQuality], warnings: list[str]
) -> CallRecord | BrokenRule:
    """Return ``record`` with the MOS that the platform reported, or the reason why it contradicts its other figures.

    The method in the record is the most likely formula that explains the MOS. known: the figures of all observers,
    which show the formula.
    """
    ways: Sequence[tuple[QualityMethod, AudioBand]] = ((found.method, found.band),)
    if found.method in _RTPENGINE:
        formulas = likely_formulas(known, found.method, fullband=record.codec in _FULLBAND_CODECS)
        ways = [(formula.method, formula.band) for formula in formulas]
    refusals = []
    duration_ms = record.end_ms - record.setup_ms
    for method, band in ways:
        notes: list[str] = []
        rated = _add_quality_if_valid(_to_record_quality(found, method, band, duration_ms), record, notes)
        if isinstance(rated, CallRecord):
            warnings += notes
            return rated
        refusals.append(rated)
    if found.method in _RTPENGINE and is_listening_quality(found):
        heard = replace(found, kind=MosKind.LQ)
        notes = []
        rated = _add_quality_if_valid(
            _to_record_quality(heard, QualityMethod.MEASURED, found.band, duration_ms), record, notes
        )
        if isinstance(rated, CallRecord):
            warnings += notes
            return rated
    return refusals[0]


def _add_quality_if_valid(quality: Quality, record: CallRecord, notes: list[str]) -> CallRecord | BrokenRule:
    """Return ``record`` with ``quality``; the violated rule if the quality is invalid.

    Optional figures that violate a rule are left out, and the rest of the quality is kept.
    """
    while True:
        rated = replace(record, quality=quality)
        refusal = _violated_quality_rule(quality, rated)
        if refusal is None:
            return rated
        lesser = remove_figure(quality, refusal.field) if quality.method not in _EMODELS else None
        if lesser is None:
            return refusal
        notes.append(f"{refusal.field} left out: {refusal.why}")
        quality = lesser


def add_signal_levels(record: CallRecord, call: SourceCall, warnings: list[str]) -> CallRecord:
    """Return ``record`` with the signal levels of ``call``; contradictory ones are left out with a warning."""
    found = call.levels
    while found is not None:
        levelled = replace(record, levels=found)
        refusal = _violated_level_rule(found, levelled)
        if refusal is None:
            return levelled
        found = remove_signal_level(found, refusal.field)
        warnings.append(f"{refusal.field if found else 'levels'} left out: {refusal.why}")
    return record


def _violated_level_rule(found: Levels, levelled: CallRecord) -> BrokenRule | None:
    """Return the rule that these levels violate, None if there is none."""
    refused = _exceeded_bound(found)
    if refused is not None:
        return refused
    violation = _check_levels([levelled]) or _check_limits([levelled])
    return None if violation is None else BrokenRule(_warning_of(violation), violation.field.partition(".")[2])


def has_valid_quality(record: CallRecord) -> bool:
    """Return whether the rules accept the quality of a record; True if it has none."""
    return record.quality is None or _violated_quality_rule(record.quality, record) is None


def _violated_quality_rule(quality: Quality, rated: CallRecord) -> BrokenRule | None:
    """Return the rule that this quality violates, None if there is none."""
    refused = _exceeded_bound(quality)
    if refused is not None:
        return refused
    violation = _check_quality([rated])
    if violation is not None:
        return BrokenRule(
            _warning_of(violation),
            violation.field.partition(".")[2] if violation.rule in _REMOVABLE_FIGURE_RULES else "",
        )
    violation = _check_limits([rated])
    if violation is None:
        return None
    # The field that can be removed: a figure beside the mean, or the whole worst or best reading.
    return BrokenRule(_warning_of(violation), violation.field.removeprefix("quality.").partition(".")[0])


def _exceeded_bound(value: Quality | Levels) -> BrokenRule | None:
    """Return the bound that a field of ``value`` exceeds, None if there is none."""
    try:
        decode_noncanonical(encode(value), type(value))
    except EncodingError as error:
        return BrokenRule(str(error), error.where.partition(".")[0])
    except OverflowError:
        return BrokenRule("a value exceeds 64 bits")
    return None


def _warning_of(violation: Violation) -> str:
    """Return a rule violation as a warning, with long numbers masked, because they may be phone numbers."""
    value = "null" if violation.value is None else violation.value
    warning = _LONG_NUMBER.sub(lambda found: mask_text(found[0]), f"{violation.message} ({violation.field} is {value}")
    return f"{warning}, expected {violation.bound})"


def _to_record_quality(found: SourceQuality, method: QualityMethod, band: AudioBand, duration_ms: int) -> Quality:
    """Convert a quality to the form of a record; unknown figures are 0."""
    return Quality(
        method=method,
        band=band,
        kind=found.kind,
        observer=found.observer,
        samples=found.samples or 0,
        r_milli=found.r_milli,
        one_way_us=found.one_way_us,
        packets_expected=found.packets_expected,
        packets_lost=found.packets_lost,
        packets_discarded=found.packets_discarded,
        loss_events=found.loss_events,
        mean=_to_record_reading(found.average, method, 0),
        worst=_to_record_extreme(found.lowest, method, band, duration_ms),
        best=_to_record_extreme(found.highest, method, band, duration_ms),
    )


def _to_record_extreme(
    reading: SourceQualityReading | None, method: QualityMethod, band: AudioBand, latest_ms: int
) -> Reading | None:
    """Convert the worst or best reading to the form of a record; None if it has no MOS.

    Nodes recompute the MOS of rtpengine's readings. So such a reading is left out if it lacks a figure, or if its MOS
    exceeds the maximum of the formula, as happens with heavy loss in rtpengine 13.
    """
    if reading is None or not reading.mos_milli:
        return None
    if method in _RTPENGINE and (
        None in (reading.rtt_us, reading.jitter_us, reading.loss_ppm)
        or ((reading.loss_ppm or 0) > FALLING_LOSS_PPM_MAX and reading.mos_milli > mos_milli_max(method, band))
    ):
        return None
    return _to_record_reading(reading, method, latest_ms)


def _to_record_reading(reading: SourceQualityReading, method: QualityMethod, latest_ms: int) -> Reading:
    """Convert a reading to the form of a record; unknown figures are 0.

    Times of readings are in whole seconds since the start of the media session, so a reading may seem to be later than
    the call's end. Its time is then ``latest_ms``.
    """
    mos_milli = reading.mos_milli
    if method is _FREESWITCH and FREESWITCH_MOS_MILLI_MIN <= mos_milli < MOS_MILLI_MIN:
        mos_milli = MOS_MILLI_MIN
    at_ms = min(reading.at_ms or 0, latest_ms)
    return Reading(mos_milli, reading.rtt_us or 0, reading.jitter_us or 0, reading.loss_ppm or 0, at_ms)

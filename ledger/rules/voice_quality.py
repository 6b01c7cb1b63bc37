"""Rules on voice quality: a MOS must be the result of its method for the measurements in the record.

The rules for all methods are here, those for single methods in ``ledger.rules.mos_method_rules``. The mean MOS must
only be between the worst and the best, since the mean of several MOS differs from the MOS of mean inputs.
"""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final

from ledger.cdr import AudioBand, CallRecord, Observer, Quality
from ledger.models import freeswitch_mos, mos_scales, rtpengine10_mos
from ledger.rules import mos_method_rules
from ledger.rules.base import RuleContext, RuleModule, Violation
from ledger.rules.figure_formatting import format_milli
from ledger.rules.mos_method_rules import NAME, mean_loss_violation, mos_violation, r_violation

_ONE_OBSERVER: Final = frozenset({Observer.CALLER, Observer.CALLEE})


class _Rules:
    """The rules with the parameters of one chain."""

    def __init__(self, parameters: Mapping[str, int], _context: RuleContext) -> None:
        self.mos_max_of = dict(mos_scales.MOS_MILLI_MAX)
        self.r_max_of = dict(mos_scales.R_MILLI_MAX)
        self.reading_slack_ms = parameters["reading_slack_ms"]
        self.method_rules = mos_method_rules.MethodRules(parameters)

    def check(self, records: Iterable[CallRecord]) -> Violation | None:
        for record in records:
            quality = record.quality
            if quality is None:
                continue
            mean = quality.mean
            worst = quality.worst
            best = quality.best
            mean_milli = mean.mos_milli
            best_milli = mean_milli if best is None else best.mos_milli
            if best_milli < mean_milli or (worst is not None and worst.mos_milli > mean_milli):
                return _order_violation(quality)
            band = quality.band
            if best_milli > self.mos_max_of[band]:
                return mos_violation(quality, best_milli, self.mos_max_of[band], _scale_of(band))
            r_milli = quality.r_milli
            if r_milli is not None and r_milli > self.r_max_of[band]:
                return r_violation(quality, self.r_max_of[band], _scale_of(band))
            duration_ms = record.end_ms - record.setup_ms
            most = duration_ms // 1000 + 1
            if quality.samples > most:
                if quality.observer not in _ONE_OBSERVER:
                    most *= 2
                if quality.samples > most:
                    return _samples_violation(quality, most, duration_ms)
            last_ms = duration_ms + self.reading_slack_ms
            if (
                mean.at_ms
                or (worst is not None and worst.at_ms > last_ms)
                or (best is not None and best.at_ms > last_ms)
            ):
                return _reading_time_violation(quality, last_ms)
            lost = quality.packets_lost
            if lost or quality.loss_events or quality.packets_discarded or mean.loss_ppm:
                violation = _check_counters(quality, lost, quality.packets_expected)
                if violation is not None:
                    return violation
            violation = self.method_rules.check(record, quality)
            if violation is not None:
                return violation
        return None


def _scale_of(band: AudioBand) -> str:
    return f"the {AudioBand(band).name.lower()} scale"


def _check_counters(quality: Quality, lost: int, expected: int) -> Violation | None:
    """Compare the packet counters with each other; only called if packets were lost or discarded."""
    events = quality.loss_events
    if lost > expected:
        return Violation(
            f"{NAME}/lost",
            "quality.packets_lost",
            lost,
            f"<= {expected}",
            (
                f"{lost} packets were lost, but only {expected} were expected: check that both counters cover "
                "the same stream and interval"
            ),
        )
    if quality.packets_discarded > expected - lost:
        return Violation(
            f"{NAME}/discarded",
            "quality.packets_discarded",
            quality.packets_discarded,
            f"<= {expected - lost}",
            (
                f"The jitter buffer discarded {quality.packets_discarded} packets, but only {expected - lost} "
                f"arrived ({expected} expected, {lost} lost): check whether lost packets were counted as "
                "discarded"
            ),
        )
    if events > lost or events > expected - lost + 1:
        return Violation(
            f"{NAME}/loss-events",
            "quality.loss_events",
            events,
            f"<= {min(lost, expected - lost + 1)}",
            (
                f"{events} loss events are not possible with {lost} packets lost and {expected - lost} received: "
                "check that the counters belong to the same stream"
            ),
        )
    if expected and not lost and quality.mean.loss_ppm:
        return mean_loss_violation(quality, 0)
    return None


def _order_violation(quality: Quality) -> Violation:
    worst = "unknown" if quality.worst is None else quality.worst.mos_milli
    best = "unknown" if quality.best is None else quality.best.mos_milli
    mean_milli = quality.mean.mos_milli
    which = "below the worst"
    other = quality.worst
    if quality.best is not None and quality.best.mos_milli < mean_milli:
        which = "above the best"
        other = quality.best
    return Violation(
        f"{NAME}/order",
        "quality.mean.mos_milli",
        mean_milli,
        f"worst {worst} <= mean <= best {best}",
        (
            f"The mean MOS is {format_milli(mean_milli)}, {which} reading's "
            f"{format_milli(other.mos_milli if other else 0)}: check for readings from another call, or from "
            "the other side"
        ),
    )


def _samples_violation(quality: Quality, most: int, duration_ms: int) -> Violation:
    return Violation(
        f"{NAME}/samples",
        "quality.samples",
        quality.samples,
        f"<= {most}",
        (
            f"There are {quality.samples} reports, but at most {most} are possible in {duration_ms} ms (one per "
            "second per observer): check whether reports from several streams or calls were added up"
        ),
    )


def _reading_time_violation(quality: Quality, last_ms: int) -> Violation:
    if quality.mean.at_ms:
        return Violation(
            f"{NAME}/reading-time",
            "quality.mean.at_ms",
            quality.mean.at_ms,
            0,
            (
                f"The mean has a time offset of {quality.mean.at_ms} ms, but it must be 0: check whether "
                "a single reading was reported as the mean"
            ),
        )
    name = "worst"
    reading = quality.worst
    if reading is None or reading.at_ms <= last_ms:
        name = "best"
        reading = quality.best
    at_ms = reading.at_ms if reading else 0
    return Violation(
        f"{NAME}/reading-time",
        f"quality.{name}.at_ms",
        at_ms,
        f"<= {last_ms}",
        (
            f"The {name} reading was taken {at_ms} ms after setup, but the call ended after {last_ms} ms: "
            "check for a Unix timestamp in this field, or for a reading from another call"
        ),
    )


MODULE: Final = RuleModule(
    name=NAME,
    version=1,
    reads=("setup_ms", "end_ms", "codec", "packets_sent", "packets_received", "quality"),
    tables=("codecs-1", "g107-idd-2015"),
    defaults=MappingProxyType(
        {
            "reading_slack_ms": 1_000,
            "rtpengine_step_milli": rtpengine10_mos.STEP_MILLI,
            # A truncated tenth of MOS, and one R at the cubic's steepest slope, 0.0528 MOS.
            "mos_of_r_slack_milli": 153,
            # A hundredth of MOS, however it was rounded.
            "freeswitch_slack_milli": freeswitch_mos.STEP_MILLI,
            # One percent, the coarsest step in which loss is reported.
            "loss_slack_ppm": 10_000,
        }
    ),
    rules=MappingProxyType(
        {
            "order": "Worst MOS <= mean MOS <= best MOS, for those values that are known.",
            "mos-range": (
                "The highest reported MOS is at most 4.5 in narrowband and 5.0 in wider bands. The limit "
                "is 4.4 for rtpengine_10, 4.3 for rtpengine_13 (4.4 in fullband) and 4.5 for freeswitch. "
                "For g107, g107_1 and g107_2, it is the codec's MOS without loss or delay."
            ),
            "r-range": (
                "R is at most 100 in narrowband and for freeswitch, 129 in wideband, 148 in super-wideband and "
                "fullband."
            ),
            "samples": (
                "The number of samples is at most the number of whole seconds from setup to end, plus "
                "one. The limit is doubled if both sides report, or if the observer is unknown."
            ),
            "reading-time": (
                "The worst and best readings are taken at most reading_slack_ms after the end (platforms "
                "report whole seconds). For the mean, at_ms is 0."
            ),
            "lost": "The number of lost packets is at most the number expected.",
            "discarded": "The number of discarded packets is at most the number that arrived (expected - lost).",
            "loss-events": (
                "The number of loss events is at most the number of lost packets, and at most the number "
                "that arrived plus one."
            ),
            "loss": (
                "If packets were expected and none were lost, the mean loss is 0. A non-zero mean loss "
                "equals round(1,000,000 x lost / expected): exactly for g107, g107_1 and g107_2 (where "
                "this also applies to a zero mean loss), and within loss_slack_ppm for freeswitch, "
                "rfc3611 and measured."
            ),
            "expected": (
                "For g107, g107_1 and g107_2, expected = packets_received + lost (or less, if duplicates "
                "arrived and nothing was lost). For rtpengine_10, rtpengine_13 and freeswitch, expected "
                "- lost is at most the greater of packets_sent and packets_received, if either was "
                "counted."
            ),
            "unratable": (
                "g107, g107_1 and g107_2 require a ratable codec in their band (narrowband, wideband and "
                "fullband respectively), a one-way delay of at most 2 s, a non-zero number of expected "
                "packets, and loss events if packets were lost."
            ),
            "r-factor": "For g107, g107_1 and g107_2, R equals the model's result.",
            "mos": "For g107, g107_1 and g107_2, the mean MOS equals the model's result.",
            "reading": (
                "For rtpengine_10 and rtpengine_13, the MOS of the worst and best readings is within "
                "rtpengine_step_milli of the formula's result for that reading's round trip, jitter and "
                "loss. In fullband, rtpengine_13 uses its 48 kHz formula."
            ),
            "r-step": "For freeswitch, R is a whole number.",
            "mos-of-r": (
                "If R is reported, the mean MOS matches the MOS derived from R with the G.107 cubic: "
                "within mos_of_r_slack_milli for rtpengine_10 and rtpengine_13, and within "
                "freeswitch_slack_milli for freeswitch."
            ),
        }
    ),
    compile_check=lambda parameters, context: _Rules(parameters, context).check,
    since=1,
)
"""These rules as a module that a chain can use."""

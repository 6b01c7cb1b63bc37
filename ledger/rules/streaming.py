"""Rules on streaming sessions: their times, counters and MOS must agree with each other."""

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Final

from ledger.cdr import CallRecord, StreamDevice, StreamRecord, talk_ms
from ledger.models.streaming_mos import SessionMos, rate
from ledger.rules.base import Check, RuleContext, RuleModule, Violation
from ledger.rules.figure_formatting import format_milli
from ledger.streaming_session import DeliveryMethod, ScreenClass, StreamMethod, StreamQuality

_NAME: Final = "streaming"
_FIXED_DEVICES: Final = frozenset({StreamDevice.LAPTOP, StreamDevice.DESKTOP, StreamDevice.TELEVISION})
"""Devices that are not held in the hand."""
_METHODS_WITHOUT_FORMULA: Final = frozenset({StreamMethod.MEASURED})
"""Methods without a known formula: their MOS values for sound, picture and stalls may contradict the total."""

Rule = Callable[[StreamRecord, Mapping[str, int]], Violation | None]


def _compile(parameters: Mapping[str, int], _context: RuleContext) -> Check:
    def check(records: Iterable[CallRecord]) -> Violation | None:
        for record in records:
            if not isinstance(record, StreamRecord):
                continue
            for rule in _RULES:
                violation = rule(record, parameters)
                if violation is not None:
                    return violation
        return None

    return check


def _check_rtp(record: StreamRecord, _parameters: Mapping[str, int]) -> Violation | None:
    if record.stream.delivery == DeliveryMethod.REAL_TIME:
        return None
    for name in ("codec", "packets_sent", "packets_received"):
        if number := getattr(record, name):
            return Violation(
                f"{_NAME}/rtp",
                name,
                number,
                0,
                (
                    f"The session was delivered over HTTP, but {name} is {number}. This field applies only to RTP: "
                    "send 0, or set the delivery to real_time"
                ),
            )
    return None


def _check_played(record: StreamRecord, parameters: Mapping[str, int]) -> Violation | None:
    played_ms = record.stream.played_ms
    session_ms = talk_ms(record)
    if played_ms <= session_ms + parameters["time_slack_ms"]:
        return None
    return Violation(
        f"{_NAME}/played",
        "stream.played_ms",
        played_ms,
        f"<= {session_ms + parameters['time_slack_ms']}",
        (
            f"The video played for {played_ms} ms, but the session lasted only {session_ms} ms: report "
            "elapsed time, not media time"
        ),
    )


def _check_stalled(record: StreamRecord, parameters: Mapping[str, int]) -> Violation | None:
    stalls = record.stream.stalls
    session_ms = talk_ms(record)
    if stalls is None or stalls.total_ms + record.stream.played_ms <= session_ms + parameters["time_slack_ms"]:
        return None
    return Violation(
        f"{_NAME}/stalled",
        "stream.stalls.total_ms",
        stalls.total_ms,
        f"<= {max(0, session_ms + parameters['time_slack_ms'] - record.stream.played_ms)}",
        (
            f"The video stalled for {stalls.total_ms} ms and played for {record.stream.played_ms} ms, but the "
            f"session lasted {session_ms} ms: check whether the initial loading time was counted as a stall"
        ),
    )


def _check_stalls(record: StreamRecord, parameters: Mapping[str, int]) -> Violation | None:
    stalls = record.stream.stalls
    if stalls is None:
        return None
    count = stalls.count
    total_ms = stalls.total_ms
    longest_ms = stalls.longest_ms
    if longest_ms is not None and longest_ms > total_ms:
        return Violation(
            f"{_NAME}/stalls",
            "stream.stalls.longest_ms",
            longest_ms,
            f"<= {total_ms}",
            (
                f"The longest stall of {longest_ms} ms exceeds the total of {total_ms} ms: check whether the "
                "two were swapped"
            ),
        )
    most_ms = count * ((total_ms if longest_ms is None else longest_ms) + parameters["time_slack_ms"])
    if total_ms <= most_ms:
        return None
    return Violation(
        f"{_NAME}/stalls",
        "stream.stalls.total_ms",
        total_ms,
        f"<= {most_ms}",
        (
            f"The stalls total {total_ms} ms, more than {count} times the longest stall: check whether all "
            "stalls were counted"
        ),
    )


def _check_shown(record: StreamRecord, parameters: Mapping[str, int]) -> Violation | None:
    stream = record.stream
    shown_ms = sum(shown.played_ms for shown in stream.video)
    if shown_ms <= stream.played_ms + parameters["time_slack_ms"]:
        return None
    return Violation(
        f"{_NAME}/shown",
        "stream.played_ms",
        stream.played_ms,
        f">= {shown_ms - parameters['time_slack_ms']}",
        (
            f"The video played for {stream.played_ms} ms, but its renditions total {shown_ms} ms: check "
            "whether renditions that were loaded but never shown were counted"
        ),
    )


def _check_switches(record: StreamRecord, _parameters: Mapping[str, int]) -> Violation | None:
    switches = record.stream.switches
    versions = len(record.stream.video)
    if switches is None or switches >= versions - 1:
        return None
    return Violation(
        f"{_NAME}/switches",
        "stream.switches",
        switches,
        f">= {versions - 1}",
        f"{versions} renditions were shown, but the switch count is {switches}: count all switches, or send null",
    )


def _check_frames(record: StreamRecord, _parameters: Mapping[str, int]) -> Violation | None:
    frames = record.stream.frames
    dropped = record.stream.frames_dropped
    if frames is None or dropped is None or dropped <= frames:
        return None
    return Violation(
        f"{_NAME}/frames",
        "stream.frames_dropped",
        dropped,
        f"<= {frames}",
        (
            f"{dropped} of {frames} frames were dropped: if the player counts only displayed frames, add the "
            "dropped frames to the total"
        ),
    )


def _check_screen(record: StreamRecord, _parameters: Mapping[str, int]) -> Violation | None:
    energy = record.energy
    if record.stream.screen != ScreenClass.HANDHELD or energy is None or energy.device_class not in _FIXED_DEVICES:
        return None
    device = StreamDevice(energy.device_class).name.lower()
    return Violation(
        f"{_NAME}/screen",
        "stream.screen",
        "handheld",
        "large",
        (
            f"The screen is handheld, but the device is a {device}: check what the player reported, because "
            "both quality and energy depend on it"
        ),
    )


def _check_scores(record: StreamRecord, parameters: Mapping[str, int]) -> Violation | None:
    quality = record.stream.quality
    if quality is None or quality.method == StreamMethod.SUMMARY_1 or quality.method in _METHODS_WITHOUT_FORMULA:
        return None
    least_milli = min(
        score for score in (quality.coding_milli, quality.stalling_milli, _BEST_MILLI) if score is not None
    )
    # In P.1203.3, a quarter of the MOS comes from a random forest, whose result is at most 5. So the limit is 1 + 3/4
    # (least - 1) + 1/4 (5 - 1).
    most_milli = 2_000 + 3 * (least_milli - 1_000) // 4 + parameters["mos_slack_milli"]
    if quality.mos_milli <= most_milli:
        return None
    return Violation(
        f"{_NAME}/scores",
        "stream.quality.mos_milli",
        quality.mos_milli,
        f"<= {most_milli}",
        (
            f"The MOS is {format_milli(quality.mos_milli)}, but with a coding or stalling score of "
            f"{format_milli(least_milli)} ITU-T P.1203 gives at most {format_milli(most_milli)}: check that "
            "all scores belong to the same session"
        ),
    )


_BEST_MILLI: Final = 5_000


def _check_mos(record: StreamRecord, _parameters: Mapping[str, int]) -> Violation | None:
    quality = record.stream.quality
    if quality is None or quality.method != StreamMethod.SUMMARY_1:
        return None
    figures = rate(record.stream, max(0, record.answer_ms - record.setup_ms)) if record.answer_ms else None
    if figures is None:
        return Violation(
            f"{_NAME}/unratable",
            "stream.quality.method",
            "summary_1",
            "another method, or no quality data",
            (
                "The summary_1 method requires stall data, and a supported codec, bitrate and size for every "
                "rendition shown: omit the quality data if any of these is missing"
            ),
        )
    return _wrong_mos_violation(quality, figures)


def _wrong_mos_violation(quality: StreamQuality, figures: SessionMos) -> Violation | None:
    """Return the violation for the first MOS value that differs from the result of the model."""
    for name, expected in figures._asdict().items():
        found = getattr(quality, name)
        if found != expected:
            return Violation(
                f"{_NAME}/mos",
                f"stream.quality.{name}",
                found,
                "null" if expected is None else expected,
                (
                    f"{name} is {_mos(found)}, but summary_1 gives {_mos(expected)} for this session: check "
                    "whether times, renditions or stalls were changed afterwards"
                ),
            )
    return None


def _mos(milli: int | None) -> str:
    return "unknown" if milli is None else format_milli(milli)


_RULES: Final[tuple[Rule, ...]] = (
    _check_rtp,
    _check_played,
    _check_stalled,
    _check_stalls,
    _check_shown,
    _check_switches,
    _check_frames,
    _check_screen,
    _check_scores,
    _check_mos,
)
"""In the order of the checks; the slowest is the last."""

MODULE: Final = RuleModule(
    name=_NAME,
    version=1,
    reads=(
        "setup_ms",
        "answer_ms",
        "end_ms",
        "codec",
        "packets_sent",
        "packets_received",
        "energy.device_class",
        "stream",
    ),
    tables=(),
    defaults=MappingProxyType({"time_slack_ms": 1_000, "mos_slack_milli": 100}),
    rules=MappingProxyType(
        {
            "rtp": "Unless the delivery is real_time, the codec and both packet counts are 0.",
            "played": "The playing time is at most the session duration plus time_slack_ms.",
            "stalled": "Playing time plus stall time is at most the session duration plus time_slack_ms.",
            "stalls": (
                "longest <= total, and total <= count x (longest + time_slack_ms). If the longest stall "
                "is unknown, the total is used instead."
            ),
            "shown": (
                "The playing times of all renditions add up to at most the total playing time plus time_slack_ms."
            ),
            "switches": "The number of switches is at least the number of renditions shown minus one.",
            "frames": "The number of dropped frames is at most the total number of frames.",
            "screen": "If the screen is handheld, the device is not a laptop, desktop or television.",
            "scores": (
                "A MOS computed with a P.1203 or P.1204 method is at most 2.0 + 3/4 (least - 1.0) plus "
                "mos_slack_milli, where least is the lowest known coding or stalling score."
            ),
            "unratable": "A session rated with summary_1 must include all inputs that the model requires.",
            "mos": "For summary_1, the MOS and partial scores equal the model's results.",
        }
    ),
    compile_check=_compile,
    since=2,
)
"""These rules as a module that a chain can use."""

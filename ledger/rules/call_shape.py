"""Rules on times, codec and packets of a call: times are in order, the codec is known, packets fit into its length."""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final

from ledger.cdr import CallRecord
from ledger.models.media_limits import count_streams
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledger.rules.base import RuleContext, RuleModule, Violation
from ledger.rules.figure_formatting import format_ms

_NAME: Final = "call-shape"


def _times_violation(setup_ms: int, answer_ms: int, end_ms: int) -> Violation:
    """Return the violation for times that are out of order."""
    if end_ms < setup_ms:
        return Violation(
            f"{_NAME}/end-before-setup",
            "end_ms",
            end_ms,
            f">= setup_ms {setup_ms}",
            (
                f"The call ended {setup_ms - end_ms} ms before it was set up: check whether the clock was "
                "set back, or whether the times belong to another call"
            ),
        )
    if answer_ms < setup_ms:
        return Violation(
            f"{_NAME}/answer-before-setup",
            "answer_ms",
            answer_ms,
            f">= setup_ms {setup_ms}, or 0 for an unanswered call",
            (
                f"The call was answered {setup_ms - answer_ms} ms before it was set up: check whether the "
                "clock was set back, or whether the time belongs to another leg. Use 0 for an unanswered "
                "call"
            ),
        )
    return Violation(
        f"{_NAME}/answer-after-end",
        "answer_ms",
        answer_ms,
        f"<= end_ms {end_ms}, or 0 for an unanswered call",
        (
            f"The call was answered {answer_ms - end_ms} ms after it ended: check whether the times were "
            "swapped or the clock was set back. Use 0 for an unanswered call"
        ),
    )


def _codec_violation(codec: int) -> Violation:
    return Violation(
        f"{_NAME}/unknown-codec",
        "codec",
        codec,
        "a codec listed in table codecs-1, or 0 for unknown",
        f"Codec {codec} is not in the registry: look it up in table codecs-1, or send 0 if it is unknown",
    )


def _packets_violation(record: CallRecord, most: int, packet_us: int) -> Violation:
    """Return the violation for a record with more than ``most`` packets, which do not fit into a call of its length."""
    duration_ms = record.end_ms - record.setup_ms
    return Violation(
        f"{_NAME}/too-many-packets",
        "packets_sent",
        record.packets_sent,
        f"<= {most}",
        (
            f"{record.packets_sent} packets were sent, but a call of {duration_ms} ms with one packet "
            f"every {format_ms(packet_us)} can have at most {most}: check for packets counted twice, a "
            "different packet time, or counters from another call"
        ),
    )


class _Rules:
    """The rules with the parameters of one chain."""

    def __init__(self, parameters: Mapping[str, int], _context: RuleContext) -> None:
        self.slack = parameters["packet_slack"]
        self.drift_ppm = parameters["clock_drift_ppm"]
        self.packet_us_of = {row: codec.packet_us for row, codec in CODECS.items()}

    def check(self, records: Iterable[CallRecord]) -> Violation | None:
        for record in records:
            setup_ms = record.setup_ms
            answer_ms = record.answer_ms
            end_ms = record.end_ms
            if end_ms < setup_ms or (answer_ms and not setup_ms <= answer_ms <= end_ms):
                return _times_violation(setup_ms, answer_ms, end_ms)
            if record.codec not in self.packet_us_of:
                return _codec_violation(record.codec)
            packet_us = self.packet_us_of[record.codec]
            packets_sent = record.packets_sent
            if packets_sent and packet_us:
                fitting = -(-1000 * (end_ms - setup_ms) // packet_us)
                # The exact limit is slower to compute, and is needed only if this lower bound is exceeded.
                if packets_sent > fitting + self.slack:
                    most = fitting + self.slack + divide_half_up(fitting * self.drift_ppm, 1_000_000)
                    most *= count_streams(record)[0]
                    if packets_sent > most:
                        return _packets_violation(record, most, packet_us)
        return None


MODULE: Final = RuleModule(
    name=_NAME,
    version=1,
    reads=("setup_ms", "answer_ms", "end_ms", "codec", "packets_sent"),
    tables=("codecs-1",),
    defaults=MappingProxyType({"packet_slack": 2, "clock_drift_ppm": 200}),
    rules=MappingProxyType(
        {
            "end-before-setup": "A call must not end before its setup time.",
            "answer-before-setup": "A call must not be answered before its setup time; 0 means unanswered.",
            "answer-after-end": "A call must not be answered after it has ended.",
            "unknown-codec": "The codec must be listed in the registry.",
            "too-many-packets": (
                "The number of packets sent is at most ceil((end - setup) / packet time), plus "
                "packet_slack, plus clock_drift_ppm of that number to allow for a fast sender clock. In "
                "a mesh conference, this limit is multiplied by the number of other participants. Codecs "
                "without a fixed packet time are exempt."
            ),
        }
    ),
    compile_check=lambda parameters, context: _Rules(parameters, context).check,
    since=1,
)
"""These rules as a module that a chain can use."""

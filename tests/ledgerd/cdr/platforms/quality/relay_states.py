"""States of rtpengine at the end of a call, and the CDRs that ledger.cfg makes of them."""

from dataclasses import dataclass
from random import Random

from ledger.cdr import QualityMethod
from ledger.models import rtpengine10_mos, rtpengine13_mos

OLD = QualityMethod.RTPENGINE_10
NEW = QualityMethod.RTPENGINE_13
FORMULAS = {OLD: rtpengine10_mos.mos_milli, NEW: rtpengine13_mos.mos_milli}
ANSWER_S = 1_795_231_000
RTT_US = 20_000


@dataclass(frozen=True)
class Side:
    """What the relay knows of one side of a call of a minute. Times are seconds after the answer."""

    packets: int = 3_000
    loss_percent: int | None = 0
    """In its reports; None if there are none."""
    lost: int = 0
    last_rtp_s: int = 60
    last_rtcp_s: int | None = 58
    is_held: bool = False
    offered_s: int = 0
    """Its last offer or answer."""


FINE = Side()
UNREPORTED = Side(loss_percent=None)
NO_RTP = Side(packets=0, loss_percent=None, last_rtp_s=0)
GONE = Side(packets=1_000, last_rtp_s=20, last_rtcp_s=18)


def signalling(talk_s: int) -> dict[str, str]:
    times = {"setup_time": ANSWER_S - 2, "start_time": ANSWER_S, "end_time": ANSWER_S + talk_s}
    parties = {"from": "sip:+442079460101@a.test", "to": "sip:+12125550142@b.test", "from_tag": "a", "to_tag": "b"}
    return {name: f"{time_s}.123" for name, time_s in times.items()} | parties | {"call_id": "c", "sip_code": "200"}


def flat_fields(sides: tuple[Side, Side], method: QualityMethod, *, is_forked: bool) -> dict[str, str]:
    """Return the fields that both ledger.cfg files write."""
    fields: dict[str, object] = {"media_forked": 1} if is_forked else {}
    fields["media_negotiated_at"] = 2 + max(side.offered_s for side in sides)
    for suffix, side in zip(("_a", "_b"), sides, strict=True):
        own = {
            "packets": side.packets,
            "cumulative_loss": side.lost,
            "last_rtp": ANSWER_S + side.last_rtp_s,
            "last_rtcp": "" if side.last_rtcp_s is None else ANSWER_S + side.last_rtcp_s,
            "on_hold": int(side.is_held),
        }
        if side.loss_percent is not None:
            mos = FORMULAS[method](RTT_US, 1_000, 10_000 * side.loss_percent) / 1000
            figures = {"mos": mos, "loss": side.loss_percent, "jitter": 1, "rtt": RTT_US}
            own |= {f"{name}_{kind}": value for name, value in figures.items() for kind in ("avg", "min", "max")}
            own["mos_samples"] = 4
        fields |= {name + suffix: value for name, value in own.items()}
    return {name: str(value) for name, value in fields.items()}


def kamailio_cdr(sides: tuple[Side, Side], method: QualityMethod, talk_s: int, *, is_forked: bool) -> dict[str, str]:
    more = {f"octets_{name}": str(172 * side.packets) for name, side in zip("ab", sides, strict=True)}
    more |= {f"mos_{kind}_at_{name}": "0:03" for kind in ("min", "max") for name in "ab"}
    return signalling(talk_s) | flat_fields(sides, method, is_forked=is_forked) | more | {"codec_a": "PCMA/8000"}


def random_side(chance: Random) -> Side:
    """Return a side whose figures are near the rule's limits, or ordinary."""
    if chance.random() < 0.4:
        return Side(loss_percent=(percent := chance.choice((0, 2, 20))), lost=30 * percent)
    return Side(
        packets=chance.choice((0, 200, 249, 1_000, 3_000)),
        loss_percent=chance.choice((None, 0, 1, 14, 16, 40)),
        lost=chance.choice((0, 2, 30, 31, 50, 700, 6_200, 6_201)),
        last_rtp_s=chance.choice((0, 44, 45, 46, 55, 56, 60)),
        last_rtcp_s=chance.choice((None, 1, 44, 45, 46, 60)),
        is_held=chance.random() < 0.15,
        offered_s=chance.choice((0, 0, 0, 1, 30)),
    )

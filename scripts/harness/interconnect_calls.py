"""Makes up calls between members, and the CDR that each member's Kamailio writes for them.

It knows which CDRs are of one call, and uses none of the code that pairs them.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Final, NamedTuple

NETWORKS: Final = {"alpha": "192.0.2.0/25", "beta": "203.0.113.0/24", "gamma": "198.51.100.0/24"}
PATHS: Final = {
    ("alpha", "beta"): 45,
    ("beta", "alpha"): 25,
    ("alpha", "beta", "gamma"): 15,
    ("gamma", "beta", "alpha"): 5,
    ("beta",): 5,
    ("alpha",): 5,
}
"""The members that calls pass, each with its share."""
PACKET_MS: Final = 20


@dataclass(frozen=True)
class Traffic:
    """What the calls are like. Shares are between 0 and 1."""

    per_s: float = 20
    changes_call_ids: bool = False
    clocks_ms: Mapping[str, int] = field(default_factory=lambda: {"alpha": 0, "beta": 2_000, "gamma": -500})
    answered: float = 0.7
    failovers: float = 0.05
    """Calls for which alpha first tries beta in vain, and then gamma or another gateway of beta."""
    missing: float = 0
    """Answered calls that one of their members does not record."""
    longer: float = 0
    """Answered calls that their last member records as ten seconds longer."""
    talk_s: float = 90
    step_ms: int = 1
    """The precision of the times."""


class Seen(NamedTuple):
    """A call as one member's proxy saw it."""

    call: int
    member: str
    came_from: str
    went_to: str
    """Each is empty for the member's own subscriber."""
    setup_ms: int
    answer_ms: int
    end_ms: int
    cdr: dict[str, str]
    is_recorded: bool = True
    is_attempt: bool = False
    """A failed attempt before a failover, at either member."""


def address_of(member: str) -> str:
    """Return the address of a member's gateway; without a member, that of a subscriber."""
    return NETWORKS[member].rpartition(".")[0] + ".7" if member else "10.1.2.3"


def generate_calls(traffic: Traffic, *, seed: int, start_ms: int, count: int) -> Iterator[list[Seen]]:
    """Yield, for each call in order of time, what its members saw."""
    chance = Random(seed)  # noqa: S311 - made-up traffic, no secret
    # A few numbers get many calls, as a bank's or a dialler's do.
    popular = [f"+4420794600{number:02}" for number in range(5)]
    time_ms = float(start_ms)
    for number in range(count):
        time_ms += chance.expovariate(traffic.per_s) * 1000
        callee = chance.choice(popular) if chance.random() < 0.1 else f"+8833{chance.randrange(10**8):08}"
        yield _Call(traffic, chance, number, callee).place(int(time_ms))


class _Call:
    def __init__(self, traffic: Traffic, chance: Random, number: int, callee: str) -> None:
        self._traffic = traffic
        self._chance = chance
        self._number = number
        self._callee = callee
        self._call_id = f"{chance.getrandbits(64):016x}"

    def place(self, setup_ms: int) -> list[Seen]:
        traffic = self._traffic
        chance = self._chance
        (path,) = chance.choices(list(PATHS), list(PATHS.values()))
        seen = []
        onward_ms = setup_ms
        if path == ("alpha", "beta") and chance.random() < traffic.failovers:
            onward_ms += chance.randrange(200, 8_000)
            seen += self._along(path, [setup_ms, setup_ms], 0, onward_ms, code=503)
            path = ("alpha", chance.choice(["beta", "gamma"]))
        ringing_end_ms = onward_ms + chance.randrange(1_500, 20_000)
        is_answered = chance.random() < traffic.answered
        end_ms = ringing_end_ms + (1_000 + int(chance.expovariate(1 / traffic.talk_s) * 1000)) * is_answered
        code = 200 if is_answered else chance.choice([486, 487, 480])
        setups = [setup_ms, *[onward_ms] * (len(path) - 1)]
        is_longer = is_answered and len(path) > 1 and chance.random() < traffic.longer
        final = self._along(path, setups, ringing_end_ms * is_answered, end_ms, code=code, extra_ms=10_000 * is_longer)
        if is_answered and len(path) > 1 and chance.random() < traffic.missing:
            lost = chance.randrange(len(final))
            final[lost] = final[lost]._replace(is_recorded=False)
        return seen + final

    def _along(
        self,
        path: Sequence[str],
        setups_ms: Sequence[int],
        answer_ms: int,
        end_ms: int,
        *,
        code: int,
        extra_ms: int = 0,
    ) -> list[Seen]:
        chance = self._chance
        traffic = self._traffic
        end_direction = chance.choice([1, -1])
        seen = []
        delay_ms = 0
        for place, (came_from, member, went_to) in enumerate(zip(("", *path), path, (*path[1:], ""), strict=False)):
            # The INVITE travels towards the callee, the answer back, and the BYE either way.
            moments = setups_ms[place] + delay_ms, answer_ms and answer_ms - delay_ms, end_ms + end_direction * delay_ms
            setup, answer, end = (
                moment and (moment + traffic.clocks_ms[member]) // traffic.step_ms * traffic.step_ms
                for moment in moments
            )
            end = max(end, setup) + extra_ms * (not went_to)
            call_id = f"{self._call_id}@{member}" if traffic.changes_call_ids else self._call_id
            cdr = {
                "call_id": call_id,
                # Another gateway is another proxy, whose dialog is its own.
                "from_tag": f"{self._number}-{code}" if came_from else str(self._number),
                "from": f"sip:+8832{self._number:08}@{path[0]}.example",
                "to": f"sip:{self._callee}@{member}.example",
                "src_ip": address_of(came_from),
                "dst_ip": address_of(went_to),
                "sip_code": str(code),
                "setup_time": _seconds(setup),
                "start_time": _seconds(answer or setup),
                "end_time": _seconds(end),
            }
            if code == 503 and went_to:
                cdr["failed_attempt"] = "1"
            if answer:
                cdr |= media_fields(end - answer)
            seen.append(Seen(self._number, member, came_from, went_to, setup, answer, end, cdr, is_attempt=code == 503))
            delay_ms += chance.randrange(5, 60)
        return seen


def media_fields(talk_ms: int, *, loss_percent: int = 0, is_lost_before: bool = False) -> dict[str, str]:
    """Return rtpengine's figures. The callee misses some packets, which may already be missing at this relay."""
    packets = talk_ms // PACKET_MS
    arrived = packets * (100 - loss_percent * is_lost_before) // 100
    heard = {"mos_avg": "2.6" if loss_percent else "4.3", "loss_avg": str(loss_percent)}
    return {
        "codec_a": "PCMA/8000",
        "packets_a": str(arrived),
        "packets_b": str(packets),
        "mos_avg_a": "4.3",
        "loss_avg_a": "0",
        **{f"{name}_b": value for name, value in heard.items()},
    }


def _seconds(time_ms: int) -> str:
    return f"{time_ms // 1000}.{time_ms % 1000:03}"

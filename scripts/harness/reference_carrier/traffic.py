"""The reference carrier's transit calls, and the CDRs that its Kamailio writes for them."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, time, timedelta
from itertools import accumulate
from random import Random
from typing import Final, NamedTuple
from urllib.parse import quote

from harness.reference_carrier.numbering import STATES, SUBSCRIBER_DIGITS, destinations, us_codes, write_number
from harness.reference_carrier.partners import INCOMING, OUTGOING, US_PRODUCT, Partner, Shape
from harness.reference_carrier.rates import Tariff

ANSWERED_SHARE: Final = 0.3
FAILOVER_SHARE: Final = 0.15
LATE_SHARE: Final = 0.02
REPEATED_SHARE: Final = 0.01
MEAN_TALK_MS: Final = 150_000
ATTEMPT_MS: Final = 400
"""How long a supplier takes to refuse a call."""
CARRIER_ADDRESS: Final = "192.0.2.100"
PARTNERS_OWN_ADDRESS: Final = "10.0.0.1"
"""With CARRIER_ADDRESS, what a partner that runs ledgerd sees."""
_HOUR_WEIGHTS: Final = (2, 1, 1, 1, 1, 2, 4, 7, 9, 10, 10, 10, 9, 10, 10, 10, 9, 9, 8, 7, 6, 5, 4, 3)

Cdr = dict[str, str]


class Call(NamedTuple):
    """What really happened."""

    call_id: str
    customer: Tariff
    supplier: Tariff
    refused_by: Tariff | None
    """The trunk that was tried first."""
    caller: str
    called: str
    setup_ms: int
    ring_ms: int
    talk_ms: int
    """0 if it was not answered."""
    sip_code: int
    loss_percent: int

    def cdrs(self) -> list[Cdr]:
        """Return the carrier's CDRs: one for a failed attempt, and one for the call."""
        trunk = self.customer.trunk
        dialled = _uri(self.called, self.customer)
        received = {
            "from": f"sip:{write_number(self.caller, trunk.number_format)}@{trunk.address}",
            "to": dialled,
            "dialled": dialled,
        }
        source = {"src_ip": trunk.address, "src_port": str(trunk.port or 5060)}
        whole = self._outcome() | received | source | self._sent_over(self.supplier)
        if self.refused_by is None:
            return [whole]
        failure = self._replace(ring_ms=ATTEMPT_MS, talk_ms=0, sip_code=503)._outcome()  # noqa: SLF001 - a call too
        return [failure | received | self._sent_over(self.refused_by) | {"failed_attempt": "1"}, whole]

    def partners_cdr(self, partner: Partner) -> Cdr | None:
        """Return the CDR that a partner's own platform writes; None if the call is not on its trunks."""
        numbers = {"from": f"sip:+{self.caller}@example.com", "to": f"sip:+{self.called}@example.com"}
        if partner is self.customer.partner:
            return self._outcome() | numbers | {"src_ip": PARTNERS_OWN_ADDRESS, "dst_ip": CARRIER_ADDRESS}
        if partner is self.supplier.partner:
            return self._outcome() | numbers | {"src_ip": CARRIER_ADDRESS, "dst_ip": PARTNERS_OWN_ADDRESS}
        return None

    def _sent_over(self, tariff: Tariff) -> Cdr:
        return {
            "ruri": _uri(self.called, tariff),
            "dst_ip": tariff.trunk.address,
            "dst_port": str(tariff.trunk.port or 5060),
        }

    def _outcome(self) -> Cdr:
        final_ms = self.setup_ms + self.ring_ms
        cdr = {
            "call_id": self.call_id,
            "from_tag": self.call_id[:8],
            "setup_time": _seconds(self.setup_ms),
            "start_time": _seconds(final_ms),
            "end_time": _seconds(final_ms + self.talk_ms),
            "sip_code": str(self.sip_code),
        }
        if not self.talk_ms:
            return cdr | {"final_time": _seconds(final_ms)}
        packets, mos = self.talk_ms // 20, f"{4.3 - self.loss_percent / 10:.1f}"
        media = {
            "codec": "PCMA/8000",
            "packets": packets,
            "octets": 160 * packets,
            "mos_samples": 1 + self.talk_ms // 5_000,
            "mos_avg": mos,
            "rtt_avg": 60_000,
            "jitter_avg": 5,
            "loss_avg": self.loss_percent,
        }
        return cdr | {f"{name}_{side}": str(value) for name, value in media.items() for side in "ab"}


class Traffic:
    """Draws calls. A few partners and destinations have most of them."""

    def __init__(self, shape: Shape, partners: Sequence[Partner], *, seed: str = "") -> None:
        """A ``seed`` gives other calls than the shape's own, at the same rates."""
        self._shape = shape
        self._random = Random(seed or shape.seed)  # noqa: S311 - test data
        tariffs = [Tariff(shape, partner, trunk) for partner in partners for trunk in partner.trunks]
        self._customers = [tariff for tariff in tariffs if tariff.trunk.direction == INCOMING]
        self._suppliers = [tariff for tariff in tariffs if tariff.trunk.direction == OUTGOING]
        self._destination_weights = list(accumulate(1 / rank for rank in range(1, len(destinations()) + 1)))
        self._us_codes = [prefix for prefix in us_codes(shape.us_rows) if prefix[1:4] in STATES]

    def history(self, count: int) -> list[Call]:
        """Return calls of all the carrier's days, with quiet nights and weekends, in the order of their setup."""
        first = datetime.combine(self._shape.first_day + timedelta(1), time(), UTC)
        hours = [first + timedelta(hours=hour) for hour in range(24 * self._shape.days)]
        weights = [_HOUR_WEIGHTS[hour.hour] * (1 if hour.weekday() >= 5 else 2) for hour in hours]
        chosen = self._random.choices(hours, weights, k=count)
        return list(
            map(
                self.call_at,
                sorted(1000 * int(hour.timestamp()) + self._random.randrange(3_600_000) for hour in chosen),
            )
        )

    def call_at(self, setup_ms: int) -> Call:
        """Return a call that is set up at some time."""
        draw, customer = self._random, self._choose(self._customers)
        is_us = customer.trunk.product == US_PRODUCT
        routes = [
            each
            for each in self._suppliers
            if each.partner is not customer.partner and (each.trunk.product == US_PRODUCT) == is_us
        ]
        supplier, first_choice = self._choose(routes), self._choose(routes)
        is_answered = draw.random() < ANSWERED_SHARE
        return Call(
            call_id=f"{draw.getrandbits(96):024x}@sbc.example",
            customer=customer,
            supplier=supplier,
            refused_by=first_choice if first_choice is not supplier and draw.random() < FAILOVER_SHARE else None,
            caller=self._us_number() if is_us and draw.random() < 0.8 else f"4420794{draw.randrange(10**5):05}",
            called=self._us_number() if is_us else self._world_number(),
            setup_ms=setup_ms,
            ring_ms=draw.randrange(1_000, 20_000),
            talk_ms=1_000 + int(draw.expovariate(1 / MEAN_TALK_MS)) if is_answered else 0,
            sip_code=200 if is_answered else draw.choice([404, 480, 486, 487, 487, 503]),
            loss_percent=draw.randrange(1 + supplier.partner.rank % 4),
        )

    def arrivals(self, calls: Sequence[Call]) -> Iterator[Cdr]:
        """Yield the CDRs of calls as they arrive: a few after all others, and a few twice."""
        later = []
        for cdr in (cdr for call in calls for cdr in call.cdrs()):
            chance = self._random.random()
            if chance < LATE_SHARE + REPEATED_SHARE:
                later.append(cdr)
            if chance >= LATE_SHARE:
                yield cdr
        yield from later

    def _choose(self, tariffs: Sequence[Tariff]) -> Tariff:
        return self._random.choices(tariffs, [1 / tariff.partner.rank for tariff in tariffs])[0]

    def _world_number(self) -> str:
        (destination,) = self._random.choices(destinations(), cum_weights=self._destination_weights)
        return f"{destination.stem}{self._random.randrange(10**SUBSCRIBER_DIGITS):0{SUBSCRIBER_DIGITS}}"

    def _us_number(self) -> str:
        return f"{self._random.choice(self._us_codes)}{self._random.randrange(10_000):04}"


def _uri(called: str, tariff: Tariff) -> str:
    trunk = tariff.trunk
    return f"sip:{quote(trunk.tech_prefix)}{write_number(called, trunk.number_format)}@sbc.example"


def _seconds(time_ms: int) -> str:
    return f"{time_ms // 1000}.{time_ms % 1000:03}"

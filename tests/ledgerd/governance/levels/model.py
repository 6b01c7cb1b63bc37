"""Generated records, and what levels must count of them, written without any of the product's rule code."""

from collections import Counter
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from fractions import Fraction
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from ledger.cdr import CallRecord
from tests.ledgerd.audit.chains import make_record


class ModelLevel(NamedTuple):
    bad_text: str
    of: str
    covers: Callable[[CallRecord], bool]
    is_bad: Callable[[CallRecord], bool]
    unmeasured_max: str = ""
    cleanest_grid: str = ""

    @property
    def options(self) -> list[str]:
        named = {"--of": self.of, "--unmeasured": self.unmeasured_max, "--cleanest-grid": self.cleanest_grid}
        return [word for name, value in named.items() if value for word in (name, value)]


def talk_ms(record: CallRecord) -> int:
    return record.end_ms - record.answer_ms if record.answer_ms else 0


def energy_mj(record: CallRecord) -> int:
    energy = record.energy
    return (
        energy.device_mj + energy.network_mj + int(Fraction(energy.server_mj * energy.pue_milli, 1000) + Fraction(1, 2))
    )


def lacks_packets(record: CallRecord) -> bool:
    return not record.packets_sent and not record.packets_received and record.quality.samples <= 1


def is_below_floor(record: CallRecord) -> bool:
    """Less than 2.5 W, by a whole millijoule or more."""
    return record.energy.device_mj + record.energy.network_mj + 1 <= Fraction(5, 2) * talk_ms(record)


def has_failed(record: CallRecord) -> bool:
    if record.answer_ms or 16 <= record.q850_cause <= 21:
        return False
    return record.q850_cause not in {0, 31, 127} or record.sip_code not in {480, 486, 487, 600, 603}


LEVELS = {
    "good-calls": ModelLevel(
        "mos < 3.6",
        "duration > 10s",
        lambda record: talk_ms(record) > 10_000,
        lambda record: record.quality is None or record.quality.mean.mos_milli < 3_600 or lacks_packets(record),
    ),
    "low-carbon": ModelLevel(
        "carbon_per_minute > 2mg",
        "",
        lambda record: record.answer_ms > 0,
        lambda record: (
            record.energy is None
            or record.energy.co2_ug * 60_000 > 2_000 * talk_ms(record)
            or is_below_floor(record)
            or record.energy.intensity_mg_per_kwh < 200_000
        ),
        cleanest_grid="200g",
    ),
    "frugal": ModelLevel(
        "energy_per_minute >= 150001mJ",
        'service == "voice" or service == "video"',
        lambda record: record.answer_ms > 0 and record.service in {1, 2},
        lambda record: (
            record.energy is None or energy_mj(record) * 60_000 >= 150_001 * talk_ms(record) or is_below_floor(record)
        ),
        unmeasured_max="50%",
    ),
    "delivered": ModelLevel("failed", "attempts", lambda _: True, has_failed),
}


def random_record(random: Random, call: int, end_ms: int) -> CallRecord:
    """Return a record near the limits of the levels. It is valid only without the rules on quality and energy."""
    quality = make_record(0, end_ms=end_ms).quality
    record = make_record(3 * call + 1, end_ms=end_ms)
    talk = random.choice([0, 1, 10_000, 10_001, 60_000, random.randrange(200_000)])
    is_answered = random.random() < 0.8
    mean = replace(quality.mean, mos_milli=random.choice([3_599, 3_600, 4_300]), loss_ppm=random.choice([0, 10_001]))
    energy = replace(
        record.energy,
        co2_ug=max(0, talk // 30 + random.randint(-1, 1)),
        device_mj=max(0, talk * 5 // 2 + random.choice([-1, 0, 0, 0, 1])),
        intensity_mg_per_kwh=random.choice([199_999, 200_000, 200_000]),
        network_mj=0,
        server_mj=random.randint(0, 1),
        pue_milli=1_500,
    )
    record = replace(
        record,
        setup_ms=end_ms - talk - 4_000,
        answer_ms=end_ms - talk if is_answered else 0,
        sip_code=200 if is_answered else random.choice([0, 404, 480, 486, 503, 603]),
        codec=0,
        packets_sent=random.choice([0, 1]),
        packets_received=0,
        octets_sent=0,
        octets_received=0,
        q850_cause=random.choice([0, 15, 16, 21, 22, 31, 127]),
        quality=replace(quality, mean=mean, samples=random.randrange(4)) if random.random() < 0.7 else None,
        energy=energy if random.random() < 0.7 else None,
    )
    is_marked = random.random() < 0.15
    return replace(record, call_commitment=b"user-rec" + record.call_commitment[8:]) if is_marked else record


def count(level: ModelLevel, records: Iterable[tuple[str, CallRecord]]) -> Counter[tuple[str, str, str]]:
    """Return the counts by member, day and name. Users' records are counted by month."""
    counts: Counter[tuple[str, str, str]] = Counter()
    for member_id, record in records:
        day = day_of(record)
        is_unmeasured = bool(level.unmeasured_max) and record.quality is None and record.energy is None
        if record.service == 6 or not level.covers(record):
            continue
        if is_users(record):
            counts[member_id, day[:7], "user_covered"] += not is_unmeasured
            counts[member_id, day[:7], "user_bad"] += not is_unmeasured and level.is_bad(record)
        elif is_unmeasured:
            counts[member_id, day, "unmeasured"] += 1
        else:
            counts[member_id, day, "covered"] += 1
            counts[member_id, day, "bad"] += level.is_bad(record)
    return +counts


def is_users(record: CallRecord) -> bool:
    return record.version == 1 and record.energy is None and record.call_commitment.startswith(b"user-rec")


def day_of(record: CallRecord) -> str:
    return datetime.fromtimestamp(record.setup_ms // 1000, UTC).strftime("%Y-%m-%d")


def counts_in(month: str, members: list[dict]) -> Counter[tuple[str, str, str]]:
    """Return the product's results for a level in the form of ``count``."""
    counts: Counter[tuple[str, str, str]] = Counter()
    for result in members:
        for name in ("user_covered", "user_bad"):
            counts[result["member_id"], month, name] = result[name]
        for day in result["days"]:
            for name in ("covered", "bad", "unmeasured"):
                counts[result["member_id"], day["day"], name] = day[name]
    return +counts

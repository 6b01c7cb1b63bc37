"""Sums up final blocks: for each minute of the last hour, for each hour of the last day, and in total.

Does no I/O, and uses only integers. A header has the number of records and their totals. The distribution of MOS, the
grid zones and the number of answered calls are only in the records; of a large block only a sample of these is read.

Source: docs/start/explorer.md, "Understand the figures".
"""

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledger.block import Totals, is_void
from ledger.models.rounding import divide_half_up
from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.node.core.monitoring.lean_records import LeanEnergy, LeanQuality, decode_record

MINUTES_KEPT: Final = 60
HOURS_KEPT: Final = 24
RECENT_BLOCKS_MAX: Final = 1_200
"""Number of blocks that are kept separately, for the rate of the last minute: a slot has at least 50 ms."""

MOS_BIN_MILLI: Final = 100
MOS_BINS: Final = 40
"""Number of histogram bins from MOS 1.0 to 5.0. A MOS of exactly 5.0 counts in the last one."""
ZONES_MAX: Final = 300
"""Maximum of grid zones; further ones are counted as OTHER_ZONES."""
OTHER_ZONES: Final = "other"
_MOS_MILLI_MIN: Final = 1_000


class MosKey(NamedTuple):
    """Method, kind and band of a MOS value, as in ``ledger.cdr``: only values with the same key are comparable."""

    method: int
    kind: int
    band: int


@dataclass(slots=True)
class MosFigures:
    """Count, sum, minimum and histogram of MOS values, in thousandths."""

    count: int = 0
    sum_milli: int = 0
    minimum_milli: int = 5_000
    bins: list[int] = field(default_factory=lambda: [0] * MOS_BINS)

    def add(self, other: MosFigures) -> None:
        """Add the figures of ``other``."""
        self.count += other.count
        self.sum_milli += other.sum_milli
        self.minimum_milli = min(self.minimum_milli, other.minimum_milli)
        self.bins = [a + b for a, b in zip(self.bins, other.bins, strict=True)]


@dataclass(slots=True)
class GridZoneEnergy:
    """Energy and CO2e of the records in one grid zone, including the overhead of data centres (PUE)."""

    records: int = 0
    energy_mj: int = 0
    co2_ug: int = 0

    def add(self, other: GridZoneEnergy) -> None:
        """Add the figures of ``other``."""
        self.records += other.records
        self.energy_mj += other.energy_mj
        self.co2_ug += other.co2_ug


@dataclass(slots=True)
class RecordFigures:
    """Figures from the records that were read.

    Attributes:
        records: number of records read, without duplicates.
        user_records: how many of them are users' own, which the other figures leave out.
        answered, talk_ms: number and total duration of answered calls.
    """

    records: int = 0
    answered: int = 0
    talk_ms: int = 0
    mos: dict[MosKey, MosFigures] = field(default_factory=dict)
    zones: dict[str, GridZoneEnergy] = field(default_factory=dict)
    user_records: int = 0

    def add(self, other: RecordFigures) -> None:
        """Add the figures of ``other``."""
        self.records += other.records
        self.user_records += other.user_records
        self.answered += other.answered
        self.talk_ms += other.talk_ms
        for key, figures in other.mos.items():
            self.mos.setdefault(key, MosFigures()).add(figures)
        for name, zone in other.zones.items():
            _zone_of(self.zones, name).add(zone)

    def add_items(self, items: Sequence[bytes], void_bitmap: bytes) -> None:
        """Add the encoded records of a transaction, without duplicates. Raises msgspec.DecodeError."""
        for index, item in enumerate(items):
            if void_bitmap and is_void(void_bitmap, index):
                continue
            record = decode_record(item)
            self.records += 1
            if record.is_users:
                self.user_records += 1
                continue
            if record.answer_ms:
                self.answered += 1
                self.talk_ms += max(0, record.end_ms - record.answer_ms)
            if record.quality is not None:
                self._add_quality(record.quality)
            if record.energy is not None:
                self._add_energy(record.energy)

    def _add_quality(self, quality: LeanQuality) -> None:
        key = MosKey(quality.method, quality.kind, quality.band)
        figures = self.mos.get(key)
        if figures is None:
            figures = self.mos[key] = MosFigures()
        mos_milli = quality.mean.mos_milli
        figures.count += 1
        figures.sum_milli += mos_milli
        figures.minimum_milli = min(figures.minimum_milli, mos_milli)
        figures.bins[min((mos_milli - _MOS_MILLI_MIN) // MOS_BIN_MILLI, MOS_BINS - 1)] += 1

    def _add_energy(self, energy: LeanEnergy) -> None:
        zone = self.zones.get(energy.grid_zone)
        if zone is None:
            zone = _zone_of(self.zones, energy.grid_zone)
        server_mj = divide_half_up(energy.server_mj * energy.pue_milli, 1000)
        zone.records += 1
        zone.energy_mj += energy.device_mj + energy.network_mj + server_mj
        zone.co2_ug += energy.co2_ug


def _zone_of(zones: dict[str, GridZoneEnergy], name: str) -> GridZoneEnergy:
    """Return the figures of an electricity grid zone, or of OTHER_ZONES if there are too many zones."""
    if name not in zones and len(zones) >= ZONES_MAX:
        name = OTHER_ZONES
    return zones.setdefault(name, GridZoneEnergy())


@dataclass(slots=True)
class BlockFigures:
    """Figures of some blocks, from their headers; only ``read`` is from a sample of the records.

    Attributes:
        mos: count, sum and minimum in thousandths, by method and kind.
        read: figures from the records that were read.
    """

    blocks: int = 0
    transactions: int = 0
    records: int = 0
    void: int = 0
    talk_ms: int = 0
    octets: int = 0
    device_mj: int = 0
    network_mj: int = 0
    server_mj: int = 0
    co2_ug: int = 0
    mos: dict[tuple[int, int], tuple[int, int, int]] = field(default_factory=dict)
    read: RecordFigures = field(default_factory=RecordFigures)

    def add(self, other: BlockFigures) -> None:
        """Add the figures of ``other``."""
        for name in _SUMS:
            setattr(self, name, getattr(self, name) + getattr(other, name))
        for key, (count, sum_milli, minimum_milli) in other.mos.items():
            before = self.mos.get(key, (0, 0, minimum_milli))
            self.mos[key] = (before[0] + count, before[1] + sum_milli, min(before[2], minimum_milli))
        self.read.add(other.read)


_SUMS: Final = (
    "blocks", "transactions", "records", "void", "talk_ms", "octets", "device_mj", "network_mj", "server_mj", "co2_ug",
)  # fmt: skip


def block_figures_of(totals: Totals, transactions: int, read: RecordFigures) -> BlockFigures:
    """Return the figures of one block: ``totals`` are from its header, ``read`` from a sample of its records."""
    return BlockFigures(
        blocks=1,
        transactions=transactions,
        records=totals.records,
        void=totals.void,
        talk_ms=totals.talk_ms,
        octets=totals.octets,
        device_mj=totals.device_mj,
        network_mj=totals.network_mj,
        server_mj=totals.server_mj,
        co2_ug=totals.co2_ug,
        mos={(m.method, m.kind): (m.count, m.sum_milli, m.minimum_milli) for m in totals.mos},
        read=read,
    )


def sum_figures(blocks: Iterable[BlockFigures]) -> BlockFigures:
    """Return the sum of the figures of several blocks."""
    total = BlockFigures()
    for tally in blocks:
        total.add(tally)
    return total


class BlockStatistics:
    """Sums up blocks by minute, by hour and in total. Newer and older blocks can be added in any order.

    Attributes:
        all: the figures of all added blocks.
        first_height: the lowest added height, or None.
        first_ms: the time of the block at ``first_height``.
    """

    def __init__(self) -> None:
        self.all = BlockFigures()
        self.first_height: int | None = None
        self.first_ms = 0
        self._newest_ms = 0
        self._minutes: dict[int, BlockFigures] = {}
        self._hours: dict[int, BlockFigures] = {}
        self._recent: deque[tuple[int, int]] = deque(maxlen=RECENT_BLOCKS_MAX)

    def add(self, height: int, time_ms: int, figures: BlockFigures) -> None:
        """Add the figures of a block; ``time_ms``: the time of its slot."""
        is_newest = self.first_height is None or time_ms >= self._newest_ms
        if self.first_height is None or height < self.first_height:
            self.first_height = height
            self.first_ms = time_ms
        self.all.add(figures)
        if is_newest:
            self._newest_ms = time_ms
            self._recent.append((time_ms, figures.records))
        elif len(self._recent) < RECENT_BLOCKS_MAX:
            self._recent.appendleft((time_ms, figures.records))
        _add_to_bucket(self._minutes, time_ms // MINUTE_MS, figures, self._newest_ms // MINUTE_MS - MINUTES_KEPT)
        _add_to_bucket(self._hours, time_ms // HOUR_MS, figures, self._newest_ms // HOUR_MS - HOURS_KEPT)

    def records_since(self, since_ms: int) -> int:
        """Return the number of records in blocks after ``since_ms``, which may be at most about a minute ago."""
        return sum(records for time_ms, records in self._recent if time_ms > since_ms)

    def minutes(self, now_ms: int) -> list[tuple[int, BlockFigures]]:
        """Return start time and figures of each of the last MINUTES_KEPT minutes, including the current one."""
        return _recent_buckets(self._minutes, now_ms, MINUTE_MS, MINUTES_KEPT)

    def hours(self, now_ms: int) -> list[tuple[int, BlockFigures]]:
        """Return start time and figures of each of the last HOURS_KEPT hours, including the current one."""
        return _recent_buckets(self._hours, now_ms, HOUR_MS, HOURS_KEPT)


def _add_to_bucket(buckets: dict[int, BlockFigures], number: int, figures: BlockFigures, last_gone: int) -> None:
    """Add figures to the bucket ``number``; buckets up to ``last_gone`` are too old and are removed."""
    if number <= last_gone:
        return
    if number not in buckets:
        for old in [other for other in buckets if other <= last_gone]:
            del buckets[old]
        buckets[number] = BlockFigures()
    buckets[number].add(figures)


def _recent_buckets(
    buckets: dict[int, BlockFigures], now_ms: int, width_ms: int, count: int
) -> list[tuple[int, BlockFigures]]:
    last = now_ms // width_ms
    return [(n * width_ms, buckets.get(n) or BlockFigures()) for n in range(last - count + 1, last + 1)]

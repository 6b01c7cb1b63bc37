"""Ranks the points of interconnection of a carrier by the carbon emissions and the voice quality of calls.

Emissions depend on the electricity in the point's grid zone. Quality is the mean MOS in final records of the last hour.

Source: docs/develop/api.md, "Call verification".
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ledger.number_entries import InterconnectionPoint

WORST_MOS_MILLI: Final = 1_000
BEST_MOS_MILLI: Final = 4_500
"""The highest MOS that calls reach."""
FEW_RECORDS: Final = 20
"""If a zone has fewer records, its quality is estimated from its own records and those of all zones."""
HALF: Final = 50


class GridZoneQuality(NamedTuple):
    """Voice quality and emissions of the calls that were handed over in one zone of the electricity grid.

    They come from the records of the last hour that are final on the chain.
    """

    mos_milli: int
    """Mean MOS in thousandths."""
    records: int
    co2_ug: int = 0
    """Emissions of a typical call in micrograms, from the energy in these records; 0 if unknown."""


NO_RECORDS: Final = GridZoneQuality(0, 0)


class RankedPoint(NamedTuple):
    """A point of interconnection and the reasons for its rank."""

    point: InterconnectionPoint
    co2_ug: int | None
    """Emissions of a typical call in micrograms; None if the grid zone is unknown."""
    quality: GridZoneQuality | None
    cost: int
    """0 (best) to 1,000."""


def rank_points(
    points: Sequence[InterconnectionPoint],
    co2_ug: Mapping[str, int],
    quality: Mapping[str, GridZoneQuality],
    *,
    carbon_percent: int = HALF,
) -> list[RankedPoint]:
    """Return the points, the best first; of equally good ones, the one with more capacity first.

    co2_ug: expected emissions of a call by grid zone. They are used for all zones if one of them has too few records.
    quality: voice quality and emissions of the calls of the last hour, by grid zone.
    carbon_percent: weight of emissions; the rest is the weight of quality.
    """
    found = [quality.get(point.grid_zone, NO_RECORDS) for point in points]
    if all(each.co2_ug and each.records >= FEW_RECORDS for each in found):
        co2_ug = {point.grid_zone: each.co2_ug for point, each in zip(points, found, strict=True)}
    most_ug = max([co2_ug[point.grid_zone] for point in points if point.grid_zone in co2_ug], default=0)
    known = [quality[point.grid_zone] for point in points if point.grid_zone in quality]
    records = sum(each.records for each in known)
    mean_milli = sum(each.mos_milli * each.records for each in known) // records if records else BEST_MOS_MILLI
    ranked = []
    for point in points:
        ug = co2_ug.get(point.grid_zone)
        of_place = quality.get(point.grid_zone)
        # An unknown grid zone is taken to be as bad as the worst.
        carbon = 1_000 * (most_ug if ug is None else ug) // most_ug if most_ug else 0
        cost = carbon_percent * carbon + (100 - carbon_percent) * _quality_cost(of_place, mean_milli)
        ranked.append(RankedPoint(point, ug, of_place, cost // 100))
    return sorted(ranked, key=lambda one: (one.cost, -one.point.capacity, one.point.name))


def _quality_cost(quality: GridZoneQuality | None, mean_milli: int) -> int:
    """Return how far a grid zone's voice quality is from the best: 0 is the highest MOS, 1,000 the lowest.

    mean_milli: mean MOS of all zones, in thousandths, which counts more if the zone has few records.
    """
    count, mos_milli = (0, 0) if quality is None else (quality.records, quality.mos_milli)
    mos_milli = (mos_milli * count + mean_milli * FEW_RECORDS) // (count + FEW_RECORDS)
    return 1_000 * (BEST_MOS_MILLI - min(mos_milli, BEST_MOS_MILLI)) // (BEST_MOS_MILLI - WORST_MOS_MILLI)

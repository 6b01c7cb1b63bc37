"""Seeded traffic of one source, as rows and answered calls by slot of five minutes."""

from datetime import date
from math import exp
from random import Random

DAY_SLOTS = 288
JUNE = (date(2027, 6, 7) - date(1970, 1, 1)).days
"""A Monday."""
DECEMBER = JUNE + 26 * 7
DAILY = [1, 1, 1, 1, 1, 2, 3, 6, 12, 16, 17, 16, 13, 15, 16, 15, 13, 10, 8, 6, 4, 3, 2, 1]
OFFICE = [0] * 8 + [1] * 10 + [0] * 6
SHAPES = {
    "steady": {},
    "bursts": {"burst": 5},
    "uneven days": {"day_spread": 0.3},
    "uneven hours": {"hour_spread": 0.5},
    "office": {"weights": OFFICE, "weekend": 0, "minutes": 30},
    "short Fridays": {"weights": OFFICE, "weekend": 0, "friday_end": 13},
    "summer time": {"weights": OFFICE, "weekend": 0.1, "shifted_from": 20},
    "far east": {"minutes": -540, "weekend": 0.3},
    "holidays": {"first_day": DECEMBER, "days_off": (18, 25), "weekend": 0.2},
}


def poisson(draw, mean):
    if mean > 30:
        return max(round(draw.gauss(mean, mean**0.5)), 0)
    count, product, limit = 0, draw.random(), exp(-mean)
    while product > limit:
        count, product = count + 1, product * draw.random()
    return count


def make_traffic(seed, rows_a_day, days=30, **shape):
    """Return the rows of each slot that has any."""
    draw, rows, weights, burst = Random(seed), {}, shape.get("weights", DAILY), shape.get("burst", 1)
    for day in range(days):
        is_off = day % 7 >= 5 or day in shape.get("days_off", ())
        level = (shape.get("weekend", 0.5) if is_off else 1) * draw.lognormvariate(0, shape.get("day_spread", 0))
        offset = shape.get("minutes", 0) // 5 + 12 * (day >= shape.get("shifted_from", days))
        for hour in range(shape.get("friday_end", 24) if day % 7 == 4 else 24):
            mean = rows_a_day * level * weights[hour] / sum(weights) / 12 / burst
            mean *= draw.lognormvariate(0, shape.get("hour_spread", 0))
            first = (shape.get("first_day", JUNE) + day) * DAY_SLOTS + 12 * hour + offset
            rows |= {slot: burst * count for slot in range(first, first + 12) if (count := poisson(draw, mean))}
    return rows

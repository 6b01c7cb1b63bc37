"""Random rows of rates.csv, each with a duration and the price that an account gives it."""

from random import Random

from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.schedule.pricer import charge_for
from ledgerd.rating.schedule.rates import Rate


def priced_calls():
    rng = Random(1)
    for _ in range(1_000):
        names = "rate", "first_rate", "fee", "minimum_charge"
        amounts = {name: rng.choice([0, 500_000, rng.randrange(10**8)]) for name in names}
        times = {name: rng.choice([0, 6, 30]) for name in ("minimum_s", "increment_s", "grace_s", "included_s")}
        times["increment_s"] = times["increment_s"] or 1
        rounding = CallRounding(rng.randrange(5), is_up=rng.random() < 0.5)
        seconds = rng.choice([0, 5, 6, 7, 30, 31, 60, rng.randrange(4_000)])
        row = {name: f"0.{units:08}" for name, units in amounts.items()} | {name: str(s) for name, s in times.items()}
        row |= {"decimals": str(rounding.places), "rounding": "up" if rounding.is_up else "half-up"}
        rate = Rate("44", "", 0, 1, *amounts.values(), **times, destination="")
        yield row, seconds, charge_for(rate, 1000 * seconds, rounding)

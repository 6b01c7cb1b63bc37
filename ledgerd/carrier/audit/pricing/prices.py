"""Prices every answered leg again by the rates that are in force now."""

# ruff: noqa: S608 - the SQL is made of constants

from collections.abc import Iterable, Mapping
from functools import cache
from itertools import chain, groupby
from operator import itemgetter
from typing import Any, Final

from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.chains import ShowProgress
from ledgerd.carrier.audit.pricing.rates import NO_RATE, Tariff, open_schedule
from ledgerd.carrier.audit.record_rows import INCOMING, OUTGOING
from ledgerd.carrier.audit.units import format_amount
from ledgerd.carrier.audit.workspace import FETCHED_ROWS, Workspace

NORTH_AMERICA: Final = "1"
_IS_PRICED: Final = "has_leg AND is_answered AND NOT (is_duplicate OR is_frozen) AND found IS NULL"
# Calls to one prefix follow each other, so that its rates are read once.
_LEGS: Final = f"""SELECT partner, is_incoming, product, key, dialled, lrn, origin,
        coalesce(recorded_answer_ms, recorded_start_ms) + start_ms - recorded_start_ms, seconds_of(talk_ms),
        coalesce(prefix, ''), units, destination
    FROM call WHERE {_IS_PRICED} ORDER BY partner, is_incoming, product, dialled"""
# After an erasure that kept no digits, as by retention, a call keeps the price at which it was billed.
_WITHOUT_NUMBER: Final = f"""FROM call WHERE {_IS_PRICED} AND units IS NOT NULL AND (dialled = '' OR lrn = '')"""
_IS_AS_BILLED: Final = "(seconds_of(talk_ms), is_incoming) = (billed.seconds, billed.is_incoming)"
# The service cannot read a day again without its link keys, so later uploads have not changed its prices.
_FROZEN: Final = f"""SELECT partner, is_incoming, product, key, number,
        coalesce(recorded_answer_ms, recorded_start_ms) + start_ms - recorded_start_ms, seconds_of(talk_ms), units
    FROM call WHERE is_frozen AND has_leg AND is_answered AND NOT is_duplicate AND found IS NULL
        AND number <> '' AND lrn IS NULL AND NOT coalesce({_IS_AS_BILLED} AND units = billed.units, false)
    ORDER BY partner, is_incoming, product, number"""


def rated_digits(tariff: Tariff, dialled: str, lrn: str | None, answer_ms: int) -> str:
    """Return the digits that rate a call; empty if they are unknown. lrn: None unless its number is ported."""
    return lrn if lrn is not None and dialled.startswith(NORTH_AMERICA) and tariff.rates_by_lrn(answer_ms) else dialled


def check_prices(work: Workspace, accounts: Mapping[str, Account], show: ShowProgress) -> None:
    """Report the legs whose price or destination does not follow from the rates. Raises StoreDamaged."""
    total = work.value(f"SELECT count(*) FROM call WHERE {_IS_PRICED}")
    done = 0

    def count(batch: list[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
        nonlocal done
        show("prices", done := min(done + FETCHED_ROWS, total), total)
        return batch

    for partner, legs in groupby(chain.from_iterable(map(count, work.stream(_LEGS))), itemgetter(0)):
        account = accounts[partner]
        with open_schedule(account) as schedule:
            for (is_incoming, product), alike in groupby(legs, itemgetter(1, 2)):
                tariff = schedule.tariff(account.rate_steps(), INCOMING if is_incoming else OUTGOING, product)
                _check_tariff(work, tariff, alike)
    work.report(
        "prices",
        f"""SELECT key, partner, CASE
            WHEN NOT is_listed THEN if(dialled = '', fault('the leg has a price, but no destination'), NULL)
            WHEN {_IS_AS_BILLED} AND units IS DISTINCT FROM billed.units AND dialled = '' THEN
                difference('the price of an erased call is not the billed one', billed.units / 10000, units / 10000)
            END AS found {_WITHOUT_NUMBER}""",
    )
    unknown = f"{_WITHOUT_NUMBER} AND (dialled <> '' OR NOT {_IS_AS_BILLED})"
    work.skip_calls("The prices of calls that were corrected or rated after their numbers were erased", unknown)


def check_frozen_prices(work: Workspace, accounts: Mapping[str, Account]) -> None:
    """Report the legs of days without link keys whose price neither a statement nor any upload has given them.

    Raises StoreDamaged.
    """
    for partner, legs in groupby(chain.from_iterable(work.stream(_FROZEN)), itemgetter(0)):
        account = accounts[partner]
        if not account.rate_steps():
            continue
        with open_schedule(account) as schedule:
            if any(upload.terms.conditions.depend_on_caller for upload in schedule.steps):
                continue
            tariff_of = cache(schedule.tariff)
            for _, is_incoming, product, key, number, answer_ms, seconds, units in legs:
                direction = INCOMING if is_incoming else OUTGOING
                latest_first = range(account.rate_steps(), 0, -1)
                quotes = (
                    tariff_of(steps, direction, product).quote(
                        number, dialled=number, origin=0, answer_ms=answer_ms, seconds=seconds
                    )
                    for steps in latest_first
                )
                if all(quote.units != units for quote in quotes):
                    what = "the price follows neither from the present rates nor from earlier ones"
                    work.fail("prices", key, partner, what, actual=format_amount(units))


def _check_tariff(work: Workspace, tariff: Tariff, legs: Iterable[tuple[Any, ...]]) -> None:
    for partner, _, _, key, dialled, lrn, origin, answer_ms, seconds, prefix, units, destination in legs:
        digits = dialled if lrn is None else rated_digits(tariff, dialled, lrn, answer_ms)
        if not (digits or dialled).startswith(prefix):
            what = "the destination differs from the rated number"
            work.fail("prices", key, partner, what, expected=digits[: len(prefix)], actual=prefix)
        elif digits:
            quote = tariff.quote(digits, dialled=dialled, origin=origin, answer_ms=answer_ms, seconds=seconds)
            if quote.units != units:
                what = "the price does not follow from the rates"
                work.fail(
                    "prices", key, partner, what, expected=format_amount(quote.units), actual=format_amount(units)
                )
            elif quote.destination != destination and quote is not NO_RATE:
                what = "the destination's name differs from the rate deck"
                work.fail("prices", key, partner, what, expected=quote.destination, actual=destination)

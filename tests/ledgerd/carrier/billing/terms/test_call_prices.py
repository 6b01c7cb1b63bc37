"""The service prices a call exactly as the comparison of files does."""

import random

import duckdb
import msgspec
import pytest

from ledger.partner_references import NO_CALLER_NUMBER, UNKNOWN_ORIGIN
from ledgerd.carrier.billing.formats.price_lists import (
    ConditionalPriceRow,
    PriceConditions,
    PriceRow,
    conditions_from_terms,
)
from ledgerd.carrier.billing.legs.bulk_insert import create_table
from ledgerd.carrier.billing.terms.call_prices import CallPricer
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import HOURS, JURISDICTION, ORIGIN, condition_name_sql
from ledgerd.rating.decks.price_list import PriceList
from ledgerd.rating.decks.price_list_reader import FOREVER_MS
from ledgerd.rating.decks.sql_rating import price_calls
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS

PREFIXES = ("1", "1212", "12125", "1716", "1214", "4", "44", "447", "4477009")
ORIGINS = (UNKNOWN_ORIGIN, NO_CALLER_NUMBER, 1212, 1214, 1999, 3312, 3021, 4420, 4930)
KINDS = {"none": None, "no names": (), "origin": ORIGIN, "states": JURISDICTION, "hours": HOURS}
KINDS["callers"] = ("from 3", "from 33,44", "from 331,1", "from 33")


def make_deck(draw: random.Random, names: tuple[str, ...] | None) -> list[PriceRow]:
    rows, change_ms = [], MIDNIGHT_MS + 3 * DAY_MS
    for prefix in PREFIXES:
        for name in ("", *(names or ())):
            for valid in draw.choice([[], [(0, None)], [(0, change_ms)], [(0, change_ms), (change_ms, None)]]):
                rate, fee, first, least = (draw.choice([0, draw.randrange(50_000_000)]) for _ in range(4))
                usual = prefix, *valid, rate, fee, draw.choice([0, 1, 30, 60]), draw.choice([1, 6, 60]), prefix + name
                rows.append(PriceRow(*usual) if names is None else ConditionalPriceRow(*usual, first, least, name))
    return rows


def price_in_sql(deck, conditions, rounding, calls) -> dict[int, tuple[int | None, str | None]]:
    callers = {UNKNOWN_ORIGIN: -1, NO_CALLER_NUMBER: None}
    rated = [
        {"row": row, "number": int(digits) if digits else None, "answer_ms": answer_ms, "talk_ms": talk_ms}
        | {"caller_number": callers.get(origin, origin * 10**7)}
        for row, (digits, origin, answer_ms, talk_ms) in enumerate(calls)
    ]
    rows = [
        msgspec.structs.asdict(row) | {"until_ms": row.until_ms or FOREVER_MS, "length": len(row.prefix)}
        for row in deck
    ]
    named = conditions and conditions_from_terms(conditions, deck)
    lengths = tuple(sorted({len(row.prefix) for row in deck}, reverse=True))
    names = named.names if named else ()
    price_list = PriceList("", lengths, (), conditions=names, has_more_terms=bool(named), rounding=rounding)
    with duckdb.connect(config={"threads": 1}) as db:
        kinds = {name: "VARCHAR" if isinstance(value, str) else "BIGINT" for name, value in rows[0].items()}
        create_table(db, "price_list", kinds, rows)
        create_table(db, "rated", dict.fromkeys(rated[0], "BIGINT"), rated)
        called = "CAST(rpad(CAST(number AS VARCHAR), 11, '0') AS BIGINT)"
        price_calls(db, "rated", price_list, condition_name_sql(db, named, called) if named else "")
        return {row: (price, name) for row, _, price, name in db.execute("FROM rated_price").fetchall()}


@pytest.mark.parametrize("kind", KINDS)
def test_prices_equal_those_in_sql(kind: str) -> None:
    draw, names = random.Random(kind), KINDS[kind]
    deck, rounding = make_deck(draw, names), CallRounding(draw.choice([2, 4]), is_up=draw.random() < 0.5)
    holidays = [MIDNIGHT_MS // DAY_MS + 5]
    conditions = None if names is None else PriceConditions(["33", "49"], "America/St_Johns", holidays)
    calls = [
        (
            draw.choice([*PREFIXES, "", "9", "044", "1999"]) + draw.choice(["", "5", "7009"]),
            draw.choice(ORIGINS),
            MIDNIGHT_MS + draw.randrange(14 * 48) * DAY_MS // 96 - draw.randrange(2),
            draw.choice([0, 1, 60_000, 60_001, draw.randrange(10**7)]),
        )
        for _ in range(2_000)
    ]
    pricer = CallPricer(deck, conditions, rounding)
    prices = {row: pricer.price(*call) for row, call in enumerate(calls)}
    assert len(set(prices.values())) > 50
    assert prices == price_in_sql(deck, conditions, rounding, calls)

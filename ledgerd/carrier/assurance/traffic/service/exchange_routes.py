"""The routes that list, enter and import exchange rates."""

import asyncio
from collections.abc import Sequence
from datetime import date, timedelta
from threading import Lock
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import FieldError
from ledger.texts import Setting
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.clock import now_utc
from ledgerd.carrier.assurance.traffic.exchange_rate_files import (
    TEXT_BYTES_MAX,
    parse_currency,
    parse_rate,
    read_reference_rates,
)
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRate, ExchangeRates
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.account_api.page_requests import Upload
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input

IMPORTED_DAYS: Final = 3 * 366
"""How far back a file's rates are taken. The ECB's history begins in 1999."""
_SAVING: Final = Lock()


class ExchangeRateList(msgspec.Struct, frozen=True):
    """Exchange rates, the latest first."""

    rates: list[ExchangeRate]


class SavedExchangeRates(msgspec.Struct, frozen=True):
    """The rates that a request has stored."""

    count: int
    first_day: date
    last_day: date


def _save(carrier: Carrier, new: Sequence[ExchangeRate]) -> SavedExchangeRates:
    with _SAVING:
        ExchangeRates([*ExchangeRates.load(carrier.exchange_rates).rates, *new]).save(carrier.exchange_rates)
    return SavedExchangeRates(len(new), min(each.day for each in new), max(each.day for each in new))


async def get_rates(request: web.Request) -> ExchangeRateList:
    """Return all rates of one currency, or else the latest of each pair."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    rates = (await asyncio.to_thread(ExchangeRates.load, service.carrier.exchange_rates)).rates
    if text := request.query.get("currency"):
        currency = parse_currency(text, Setting("currency"))
        rates = [each for each in rates if currency in {each.base, each.currency}]
    else:
        rates = list({frozenset((each.base, each.currency)): each for each in rates}.values())
    return ExchangeRateList(sorted(rates, key=lambda each: (-each.day.toordinal(), each.base, each.currency)))


async def post_rate(request: web.Request) -> SavedExchangeRates:
    """Enter a rate, or remove one."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    entered = await read_json(request, ExchangeRate)
    base, currency = (parse_currency(getattr(entered, name), Setting(name)) for name in ("base", "currency"))
    if base == currency:
        raise FieldError("the two currencies must differ", where=Setting("currency"))
    rate = ExchangeRate(entered.day, base, currency, entered.rate and parse_rate(entered.rate, Setting("rate")))
    return await asyncio.to_thread(_save, service.carrier, [rate])


async def post_file(request: web.Request) -> SavedExchangeRates:
    """Import the ECB's reference rates."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    file = await read_json(request, Upload, bytes_max=TEXT_BYTES_MAX)
    since = now_utc().date() - timedelta(IMPORTED_DAYS)
    with as_invalid_input():
        rates = await asyncio.to_thread(read_reference_rates, file.name, file.data, since)
    return await asyncio.to_thread(_save, service.carrier, rates)


EXCHANGE_ROUTES: Final = (
    Route(
        "GET",
        "/v1/exchange-rates",
        get_rates,
        "getExchangeRates",
        "List the latest exchange rates",
        parameters=[Parameter("currency", str, "List all rates of this currency instead.", example="USD")],
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/exchange-rates",
        post_rate,
        "postExchangeRate",
        "Enter an exchange rate; an empty rate removes it",
        body=Content(ExchangeRate, example={"day": "2027-02-01", "base": "EUR", "currency": "USD", "rate": "1.0842"}),
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/exchange-rates/import",
        post_file,
        "postExchangeRateFile",
        "Import the ECB's reference rates",
        body=Content(Upload, example={"name": "eurofxref.csv", "data": "RGF0ZSxVU0QKMjAyNy0wMi0wMSwxLjA4NDIK"}),
        roles=["settle"],
        errors=[503],
    ),
)

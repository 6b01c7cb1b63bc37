"""The routes for alarms and credit limits.

Source: docs/operate/alarms.md.
"""

import re
from typing import Final

import msgspec
from aiohttp import web

from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.schemas.types import MemberName
from ledgerd.carrier.assurance.alarms.views import TrafficAlarm, describe_alarm
from ledgerd.carrier.assurance.alarms.watch import AlarmWatch
from ledgerd.carrier.assurance.detectors.credit import read_allowances, sum_owed
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TRAFFIC
from ledgerd.carrier.backoffice.payments.money_routes import MONEY, author_of, check_partner
from ledgerd.carrier.billing.books.records import CreditLimit
from ledgerd.carrier.billing.books.requests import ShortText, choose_currency, parse_money
from ledgerd.carrier.billing.books.views import MoneyProblem
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.rating.currencies import format_money

ALARMS: Final = web.AppKey("alarms", AlarmWatch)


class TrafficAlarms(msgspec.Struct, frozen=True):
    """The alarms of the last 35 days, the latest first."""

    alarms: list[TrafficAlarm]
    unchecked: list[str]
    """What cannot be checked without an exchange rate."""
    failures: list[str]
    """Why alarms may be missing."""


class DismissalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Dismisses an alarm."""

    person: ShortText = ""
    """Who dismisses it, if the token is shared."""


class CreditLimitRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The most that a partner may owe."""

    amount: ShortText | None
    """0 for a prepaid account; null removes the limit."""
    currency: ShortText = ""
    """Required if the account has several currencies."""
    person: ShortText = ""
    """Who sets the limit, if the token is shared."""


class CreditAccount(msgspec.Struct, frozen=True):
    """An account with a credit limit or a prepayment."""

    partner: str
    currency: str
    limit: str | None
    available: str
    """What the partner can still spend; negative if it has spent more."""


class CreditAccounts(msgspec.Struct, frozen=True):
    """The accounts whose credit is monitored."""

    accounts: list[CreditAccount]
    problems: list[MoneyProblem]


async def get_alarms(request: web.Request) -> TrafficAlarms:
    """Return the alarms."""
    service = request.app[SERVICE]
    watch = request.app[ALARMS]
    service.tokens.require(request, "settle-read")
    return TrafficAlarms(
        alarms=[describe_alarm(alarm, service.carrier) for alarm in reversed(watch.alarms)],
        unchecked=sorted(watch.detectors.unchecked),
        failures=sorted({*watch.failures.values(), request.app[TRAFFIC].problem} - {""}),
    )


async def post_dismissal(request: web.Request) -> TrafficAlarms:
    """Dismiss an alarm."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    alarm_id = request.match_info["alarm_id"]
    asked = await read_json(request, DismissalRequest)
    watch = request.app[ALARMS]
    if all(alarm.id != alarm_id for alarm in watch.alarms):
        raise NotFound("no such alarm", where="alarm_id", actual=alarm_id)
    await watch.dismiss(alarm_id, author_of(bearer.name, asked.person).actor)
    return await get_alarms(request)


async def get_credit_limits(request: web.Request) -> CreditAccounts:
    """Return the credit limits and prepaid balances."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    keeper = request.app[MONEY]
    if not (allowances := read_allowances(keeper.books.read(), now_ms() // DAY_MS)):
        return CreditAccounts([], [])
    overview = await keeper.overview(wait_s=None)
    owed = sum_owed(overview.partners)
    accounts = [
        CreditAccount(
            partner=key.partner,
            currency=key.currency,
            limit=None if allowance.limit is None else format_money(allowance.limit, key.currency),
            available=format_money(allowance.available(owed.get(key, 0)), key.currency),
        )
        for key, allowance in sorted(allowances.items())
    ]
    return CreditAccounts(accounts, overview.problems)


async def post_credit_limit(request: web.Request) -> CreditAccounts:
    """Set or remove a partner's credit limit."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    partner = request.match_info["partner"]
    asked = await read_json(request, CreditLimitRequest)
    keeper = request.app[MONEY]
    check_partner(request, partner)
    await keeper.refresh()
    with as_invalid_input():
        currency = choose_currency(asked.currency, keeper.currencies(partner))
        amount = None
        if asked.amount is not None:
            amount = 0 if re.fullmatch(r"0([.,]0+)?", asked.amount) else parse_money(asked.amount, currency)
    actor, time_ms = author_of(bearer.name, asked.person)
    limit = CreditLimit(partner=partner, currency=currency, amount=amount, actor=actor, time_ms=time_ms)
    keeper.books.append(lambda _: [limit])
    request.app[TRAFFIC].updated.set()
    return await get_credit_limits(request)


ALARM_ROUTES: Final = (
    Route("GET", "/v1/alarms", get_alarms, "getTrafficAlarms", "List the traffic alarms", roles=["settle-read"]),
    Route(
        "POST",
        "/v1/alarms/{alarm_id}/dismissal",
        post_dismissal,
        "postAlarmDismissal",
        "Dismiss an alarm",
        parameters=[Parameter("alarm_id", str, "The alarm's `id`.")],
        body=Content(DismissalRequest, example={"person": "Ann"}),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/credit-limits",
        get_credit_limits,
        "getCreditLimits",
        "List credit limits and prepaid balances",
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/credit-limits/{partner}",
        post_credit_limit,
        "postCreditLimit",
        "Set or remove a credit limit",
        parameters=[Parameter("partner", MemberName, "The partner's name.")],
        body=Content(CreditLimitRequest, example={"amount": "5000"}),
        roles=["settle"],
        errors=[404, 503],
    ),
)

"""Sets the reference carrier up in a running ``ledgerd serve``, by the requests that its pages make."""

import base64
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from harness.reference_carrier.partners import INCOMING, Partner, Shape
from harness.reference_carrier.rates import Deck, Tariff

Request = Callable[[str, str, Any], Any]
"""Sends a request with a method, a path and a body or None, and returns the response. Raises an error on a refusal."""


def add_partner(request: Request, shape: Shape, partner: Partner) -> None:
    """Add a partner that does not run ledgerd, with all its decks and trunks."""
    request("POST", "/v1/partners", first_terms(shape, partner) | {"payment_days": partner.payment_days})
    for tariff in (Tariff(shape, partner, trunk) for trunk in partner.trunks):
        for deck in tariff.decks():
            if tariff.trunk.product or deck.first_day > shape.first_day:
                upload_deck(request, tariff, deck)
    declare_trunks(request, partner)


def upload_deck(request: Request, tariff: Tariff, deck: Deck) -> None:
    """Change the rates of a partner that has been added."""
    change = {
        "first_day": str(deck.first_day),
        "product": tariff.trunk.product,
        "mode": "replace" if deck.is_full else "amend",
        # A full deck drops some long prefixes, even those with calls.
        "is_confirmed": True,
    }
    request("POST", f"/v1/partners/{tariff.partner.name}/rates", change | _upload(tariff, deck))


def first_terms(shape: Shape, partner: Partner) -> dict[str, Any]:
    """Return a partner's terms and default decks, to add it or to offer it an agreement."""
    terms = {"first_day": str(shape.first_day), "cycle": partner.cycle, "billing_timezone": partner.zone}
    body = {"partner": partner.name, "terms": terms}
    for tariff in (Tariff(shape, partner, trunk) for trunk in partner.trunks if not trunk.product):
        body |= _upload(tariff, next(tariff.decks()))
    return body


def declare_trunks(request: Request, partner: Partner) -> None:
    """Declare a partner's trunks."""
    for trunk in partner.trunks:
        declaration = {
            "partner": partner.name,
            "direction": trunk.direction,
            "product": trunk.product,
            "address": [trunk.address],
            "port": trunk.port,
            "tech_prefix": trunk.tech_prefix,
            "number_format": trunk.number_format if trunk.is_format_declared else "",
        }
        request("POST", f"/v1/declared-trunks/{trunk.name}", declaration)


def declare_billed_elsewhere(request: Request, partner: Partner, carrier: str) -> None:
    """Declare the trunks of a partner that another of the carrier's services bills."""
    as_own = {"partner": carrier, "product": "", "billed_elsewhere": True}
    declare_trunks(lambda method, path, trunk: request(method, path, trunk | as_own), partner)


def chain_path(partner: Partner) -> str:
    """Return the path of the API that has a partner's account."""
    return f"/chains/{partner.name}{'' if partner.runs_ledgerd else '-own'}/v1"


def read_balances(request: Request, partner: Partner) -> dict[str, Decimal]:
    """Return what the service shows for ``Model.balances``."""
    accounts = request("GET", f"{chain_path(partner)}/settlement/accounts", None)["accounts"]
    return {
        period["period"]: amount if payment["pays"] == partner.name else -amount
        for account in accounts
        for period in account["periods"]
        for payment in period["payments"]
        if (amount := Decimal(payment["amount"])) and payment["currency"] == partner.currency
    }


def _upload(tariff: Tariff, deck: Deck) -> dict[str, Any]:
    file = {"name": f"{tariff.trunk.name}-{deck.first_day}.csv", "data": base64.b64encode(deck.text.encode()).decode()}
    return {"prices" if tariff.trunk.direction == INCOMING else "their_prices": file}

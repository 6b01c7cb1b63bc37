"""Samples and helpers that several test files share."""

from typing import Any

from msgspec.structs import replace

from ledgerd.carrier.billing.formats.account_parts import default_billing
from ledgerd.carrier.settlement.messages.partner_messages import billing_digest
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, deck


def start_with(pair: Carriers, call_places: int = 4, **billing: Any) -> None:
    stated = replace(default_billing("EUR"), **billing)
    pair.start(deck("1.00"), billing=stated, version=2, salt=billing_digest(stated), call_places=call_places)

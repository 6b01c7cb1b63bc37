"""The routes under ``/v1/settlement`` as a node takes them, with the released names of their schemas."""

from typing import Final

from ledgerd.carrier.billing.sums.billing_totals import Balance
from ledgerd.carrier.billing.sums.overview import TopDifference
from ledgerd.carrier.service.account_api import page_responses
from ledgerd.carrier.service.account_api.api.routes import ROUTES
from ledgerd.carrier.service.account_api.stated_balances import StatedAmount, StatedBalance
from ledgerd.carrier.settlement.disputes.claim_check import ClaimPreview
from ledgerd.carrier.settlement.disputes.disputes import Dispute
from ledgerd.node.api.settlement_api import SettlementApi

_SCHEMA_NAMES: Final[dict[type, str]] = {
    page_responses.Overview: "Settlement",
    page_responses.Differences: "DifferingCalls",
    TopDifference: "WorstCalls",
    **{kind: kind.__name__ for kind in (Balance, ClaimPreview, Dispute, StatedAmount, StatedBalance)},
    **{kind: kind.__name__ for kind in (page_responses.Disputes, page_responses.SettledCall, page_responses.SideSums)},
}
"""Released schema names that do not follow from the class names. Generated clients depend on them."""


def _schema_name(kind: type) -> str:
    prefix = "Settlement" if kind.__module__.startswith("ledgerd.carrier.") else ""
    return _SCHEMA_NAMES.get(kind, prefix + kind.__name__)


SETTLEMENT_API: Final = SettlementApi(ROUTES, _schema_name)

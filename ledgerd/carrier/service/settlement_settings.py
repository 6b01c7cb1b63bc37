"""The settings of the settlement service, and the follower that they call for."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Final

from ledgerd.carrier.billing.accounts.alert_texts import AlertDelivery
from ledgerd.carrier.billing.accounts.alerts import Webhook
from ledgerd.carrier.billing.accounts.follower import AccountFollower, FollowerSettings
from ledgerd.carrier.billing.accounts.leg_follower import LegFollower
from ledgerd.carrier.billing.legs.agent_queries import FindDestinations
from ledgerd.carrier.billing.legs.call_database import ConvertDatabase
from ledgerd.carrier.billing.legs.new_legs import NewLegs
from ledgerd.carrier.billing.statements.files.timestamping import TimestampAuthority
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.settlement.jobs.automatic_balances import BalancePeriod
from ledgerd.carrier.settlement.jobs.matching_follower import MatchingFollower
from ledgerd.carrier.settlement.statements.shared_accounts import Accounts
from ledgerd.remote import Client
from ledgerd.setup.config.options import Address

POLL_INTERVAL_S: Final = 1.0
"""Interval of requests to the node for new blocks, if no events arrive."""


@dataclass(frozen=True, slots=True)
class SettleSettings:
    """Settings of the settlement service."""

    settlement: Accounts
    folder: Path
    agents: Sequence[Client]
    wait_ms: int
    """Time to wait for the partner's record of a call."""
    look_s: float = field(default=POLL_INTERVAL_S, kw_only=True)
    """Interval of requests to the node, if no events arrive."""
    is_paced: bool = field(default=False, kw_only=True)
    """Under steady traffic, read blocks in groups, unless a reader waits for them."""
    streams_events: bool = field(default=True, kw_only=True)
    """Whether to ask the nodes for their events. Otherwise the caller wakes the service after each final block."""
    local_agent: FindDestinations | None = field(default=None, kw_only=True)
    """Reads the vault of the only agent without a request."""
    new_legs: NewLegs | None = field(default=None, kw_only=True)
    """Has the legs that the agent of the carrier's chain commits with its records."""
    metrics: Address | None = None
    """Address for Prometheus."""
    alert_over: Decimal | None = None
    """Value of a day's differences above which an alert is sent."""
    webhook: Webhook | None = None
    delivery: AlertDelivery | None = field(default=None, kw_only=True)
    balances: BalancePeriod | None = None
    """For each such period, a balance is agreed with partners automatically. None: only by hand."""
    tolerance: int = 0
    """Value of differences accepted in automatic balances, in 10^-4 of the currency."""
    govern_key: Path | None = None
    """The key that signs agreements made in the browser. It is read only then, so it may be offline."""
    keep_days: int = field(default=0, kw_only=True)
    """The age at which billed calls of partners without ledgerd are dropped; 0: never."""
    timestamps: TimestampAuthority | None = field(default=None, kw_only=True)
    """Used only for an account that is based on our records alone."""
    convert_database: ConvertDatabase | None = field(default=None, kw_only=True)


def open_follower(settings: SettleSettings) -> AccountFollower:
    """Return the follower for the kind of accounts that a chain has. Raises ConfigError, StoreError, ApiFault."""
    common = FollowerSettings(
        settings.folder,
        settings.agents,
        settings.wait_ms,
        is_paced=settings.is_paced,
        local_agent=settings.local_agent,
        convert_database=settings.convert_database,
    )
    if isinstance(settings.settlement, OwnAccountLog):
        return LegFollower(settings.settlement, common, new_legs=settings.new_legs, keep_days=settings.keep_days)
    return MatchingFollower(settings.settlement, common)

"""Responses of the API's settlement routes. Their docstrings appear in the OpenAPI document."""

from datetime import datetime
from decimal import Decimal
from typing import Annotated

import msgspec
from msgspec import Struct

from ledgerd.base.schemas.types import (
    Amount,
    Count,
    MemberName,
    ShortId,
    TimeMs,
    choices,
)
from ledgerd.carrier.billing.legs.call_quality import CallQuality
from ledgerd.carrier.billing.legs.transit_margin import TransitRoute
from ledgerd.carrier.billing.postings.views import Account
from ledgerd.carrier.billing.statements.closed_periods import ClosedPeriod
from ledgerd.carrier.billing.sums.difference_totals import PeriodBalance
from ledgerd.carrier.billing.sums.overview import MonthBalance, PartnerDifference, TopDifference, UnpricedCalls
from ledgerd.carrier.service.account_api.stated_balances import FoundStatement
from ledgerd.carrier.settlement.agreements.rates import NoticeSummary
from ledgerd.carrier.settlement.disputes.claim_check import ComparedCall
from ledgerd.carrier.settlement.disputes.disputes import Dispute


class PairedCall(Struct):
    """A call with a partner, as both carriers recorded it; see docs/operate/settlement-service.md."""

    partner: str
    outcome: Annotated[str, choices("matched", "differs", "only-ours", "only-theirs", "duplicate", "waiting")]
    why: str | None
    direction: Annotated[str, choices("incoming", "outgoing")] | None
    start: datetime
    prefix: str | None
    destination: str | None
    seconds_ours: Count | None
    seconds_theirs: Count | None
    price_ours: Decimal | None
    price_theirs: Decimal | None
    worth: Decimal | None
    currency: str | None
    record_ours: str | None
    record_theirs: str | None
    agreement: Count
    found: datetime
    trunk: str | None


class DisputeReference(Struct):
    """The dispute that covers a call."""

    id: str
    stage: str


class SettledCall(PairedCall):
    """A call with a partner, and the dispute that covers it."""

    dispute: DisputeReference | None
    """Null if there is none, or if the service has not read the disputes yet."""


class Differences(Struct, kw_only=True):
    """A page of the calls that the two carriers recorded differently."""

    differences: list[SettledCall]
    differences_before: Count
    """Number of calls on earlier pages."""
    differences_total: Count
    """Number of calls that match the filters."""
    left_out: dict[str, int]
    """Number of your own records in the period that name no partner, by reason: `streaming` or `no-partner`."""


class SideSums(Struct):
    """The totals according to one carrier's records."""

    calls: Count
    seconds: Count
    amount: Amount
    unpriced: Count


class DestinationTotals(Struct):
    """The totals for one direction and destination, according to each carrier's records."""

    direction: str
    destination: str
    currency: str
    ours: SideSums
    theirs: SideSums


class Overview(Differences):
    """The balances with partners and the differences in a period."""

    member_id: MemberName
    period: str
    height: Count
    """The last block that the settlement service has read."""
    time_ms: TimeMs
    """Time of that block."""
    owed: list[MonthBalance]
    outcomes: dict[str, Count]
    """Number of calls in the period, by outcome."""
    apart: list[PartnerDifference]
    trunks: list[TopDifference]
    destinations: list[TopDifference]
    balances: list[PeriodBalance]
    """The balance according to each carrier's records, and the reasons for any difference."""
    quality: list[CallQuality]
    """Voice quality in your own records, by partner, trunk and destination."""
    lines: list[DestinationTotals]
    """Empty unless the request names a partner."""
    closed: list[ClosedPeriod] = []
    """With the parameter `closed`, the closed periods that overlap `period` or a month in `owed`, as they were billed.
    All other fields are based on the current records."""


class ServiceMember(Struct):
    """The member for which the settlement service acts."""

    member_id: MemberName
    own_records: str = ""
    steps: list[str] = msgspec.field(default_factory=lambda: ["approve", "dispute", "offer", "propose"])


class Session(Struct):
    """The name and roles of a token, and the member for which it acts."""

    name: str
    roles: list[str]
    member_id: MemberName
    own_records: str = ""
    """The partner whose account on this chain is based on your records alone; empty if there is none."""
    steps: list[str] = msgspec.field(default_factory=list)
    """Which of ``approve``, ``dispute``, ``offer`` and ``propose`` the accounts on this chain allow."""


class AccountProblem(Struct):
    """The reason why the account with a partner could not be read."""

    partner: str
    text: str


class Accounts(Struct):
    """The running accounts with partners."""

    accounts: list[Account]
    problems: list[AccountProblem]


class FoundStatements(Struct):
    """The statements whose digests start with the given digits."""

    statements: list[FoundStatement]


class UnpricedGroups(Struct):
    """Answered calls without a price, by month and prefix."""

    groups: list[UnpricedCalls]


class Transit(Struct):
    """The revenue, cost and margin of transit calls in a period."""

    period: str
    months: list[str]
    """The latest months that have calls."""
    routes: list[TransitRoute]


class RateNotices(Struct):
    """The rate notices sent and received."""

    notices: list[NoticeSummary]
    notice_days: dict[str, int]
    """The notice period for each partner to which you can send rate notices."""


class CorrectedCalls(Struct):
    """The current state of the calls in a correction."""

    calls: list[PairedCall]


class Disputes(Struct):
    """All disputes, latest first."""

    disputes: list[Dispute]
    reasons: dict[str, str]
    """A description of each dispute reason."""


class DisputeCalls(Struct):
    """The calls of a dispute, compared with your own data."""

    calls: list[ComparedCall]
    """At most 1,000, starting with those that differ from your data."""
    total: Count
    doubtful: Count
    """Number of calls that differ from your data."""
    never_billed: str | None = None
    """How much of the calls' difference the agreed statements never billed to the claimant, so that a later statement
    credits only the rest of the result. Null until the period is agreed."""


class MessageToSign(Struct):
    """The next message that the client has to sign."""

    message: bytes | None
    """Null if nothing is waiting for a signature."""


class Task(Struct):
    """A change that is being signed, or is not final yet."""

    task_id: ShortId

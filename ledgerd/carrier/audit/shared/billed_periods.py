"""Checks that the statements which two carriers have agreed bill each call of a closed period exactly once.

A statement lists no calls. So all lines for a period are compared with the calls that the last statement covers.

Source: docs/settle/balances.md, "How calls are billed".
"""

# ruff: noqa: S608 - the SQL is made of constants

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import midnight_ms
from ledgerd.carrier.audit.scope import SHIFT_DAYS, Scope
from ledgerd.carrier.audit.shared.agreed_rates import AgreedTerms
from ledgerd.carrier.audit.shared.letters import AgreedStatement
from ledgerd.carrier.audit.units import Days, format_amount, format_days, overlaps
from ledgerd.carrier.audit.workspace import Workspace

LINES_MAX: Final = 500
"""Further lines wait for the next statement."""
_Charges = Counter[tuple[bool, str]]
"""Amounts by whether the carrier charges them, and by currency."""


class _Period(msgspec.Struct, gc=False):
    partner: str
    number: int
    from_ms: int
    until_ms: int
    last_height: int
    """The last block whose records its own or a later statement covers."""


class _CutOff(msgspec.Struct, gc=False):
    partner: str
    height: int


_DATED: Final = """CREATE VIEW dated AS
WITH timed AS (
    SELECT *, greatest(ours.height, theirs.height) AS height,
        least(ours.recorded_height, theirs.recorded_height) AS recorded_height,
        if(is_incoming, coalesce(ours.start_ms, theirs.start_ms), coalesce(theirs.start_ms, ours.start_ms)) AS billed_ms
    FROM call WHERE ours.is_answered OR theirs.is_answered OR height > recorded_height
)
SELECT timed.*, if(billed_ms < until_ms, number, NULL) AS period,
    (billed_ms < until_ms AND height <= last_height) IS NOT TRUE AS is_open
FROM timed ASOF LEFT JOIN period ON period.partner = timed.partner AND billed_ms >= from_ms"""
_GROUPS: Final = """
SELECT dated.partner, period, cut_off.height, is_incoming, coalesce(currency, ''), is_matched,
    coalesce(sum(ours.units), 0), coalesce(sum(theirs.units), 0),
    bool_or(ours.is_answered AND ours.units IS NULL),
    bool_or(ours IS NULL OR theirs.is_answered AND theirs.units IS NULL)
FROM dated ASOF LEFT JOIN cut_off ON cut_off.partner = dated.partner AND dated.height <= cut_off.height
WHERE period IS NOT NULL GROUP BY ALL"""
_CHANGED_DAYS: Final = f"""SELECT DISTINCT partner, billed_ms // {DAY_MS}
    FROM dated JOIN (SELECT partner, max(height) AS last_height FROM cut_off GROUP BY ALL) USING (partner)
    WHERE recorded_height <= last_height AND height > last_height"""


@dataclass(frozen=True)
class SharedAccount:
    """What the chain says about the account with a partner.

    Attributes:
        agreements: the latest first.
        statements: in the order in which they were agreed.
        keys_from_day: one of the carriers has deleted the link keys of earlier days.
    """

    partner: str
    own_side: int
    agreements: Sequence[AgreedTerms]
    statements: Sequence[AgreedStatement]
    keys_from_day: int

    def day_start_ms(self, day: int) -> int:
        """Return when a billing day begins."""
        return midnight_ms(day, next((terms.zone for terms in self.agreements if terms.first_day <= day), "UTC"))

    def has_new_rates(self, last_day: int) -> bool:
        """Return whether rates that may apply up to a day have changed since the last statement."""
        changes = [(terms.height, terms.first_day) for terms in self.agreements]
        changes += ((each.height, each.time_ms // DAY_MS - 1) for terms in self.agreements for each in terms.notices)
        return any(height > self.statements[-1].cut_off and day <= last_day + 1 for height, day in changes)

    @property
    def is_settled_exactly(self) -> bool:
        """Whether the last statement claims to have adjusted each closed period by this carrier's calls."""
        *earlier, last = self.statements
        has_all_lines = last.closing is not None and len(last.closing.details.lines) < LINES_MAX
        knew_earlier = all(each.agreed_height <= last.cut_off for each in earlier)
        return has_all_lines and knew_earlier and (last.made_by == self.own_side or not last.is_overridden)


@dataclass
class _Valuation:
    """What the billed calls of a closed period amount to.

    Attributes:
        is_certain: False if they may have had another price when the last statement was made.
    """

    charges: _Charges = field(default_factory=Counter)
    is_certain: bool = True


def check_billed_periods(work: Workspace, chain: str, accounts: Mapping[str, SharedAccount], scope: Scope) -> None:
    """Create the view ``dated`` of the table ``call``, and report the periods that were billed at another amount."""
    work.load("period", _Period, (period for account in accounts.values() for period in _list_periods(account)))
    cut_offs = {(name, each.cut_off) for name, account in accounts.items() for each in account.statements}
    work.load("cut_off", _CutOff, (_CutOff(*pair) for pair in cut_offs))
    work.db.execute(_DATED)
    valuations = _value_periods(work, accounts)
    changed_days = set(work.rows(_CHANGED_DAYS))
    read_height = work.value("SELECT coalesce(min(height), 0) FROM book.about")
    for partner, account in accounts.items():
        for number, statement in enumerate(account.statements):
            first, last = statement.days
            valuation = valuations[partner, number]
            if not overlaps(statement.days, scope.period):
                continue
            if statement.closing is None or first <= scope.checked[0] or last >= scope.checked[1]:
                what = "statements without lines, or whose period extends beyond the audited one"
                work.findings.skip(f"On chain {chain}: {what}", 1)
                continue
            near = range(first - SHIFT_DAYS, last + SHIFT_DAYS + 1)
            valuation.is_certain &= (
                account.is_settled_exactly
                and account.statements[-1].cut_off <= read_height
                and first >= account.keys_from_day
                and not account.has_new_rates(last)
                and changed_days.isdisjoint((partner, day) for day in near)
            )
            _compare(work, chain, account, statement.days, valuation)


def _list_periods(account: SharedAccount) -> Iterator[_Period]:
    for number, statement in enumerate(account.statements):
        from_ms = account.day_start_ms(statement.days[0])
        until_ms = account.day_start_ms(statement.days[1] + 1)
        last_height = max(each.cut_off for each in account.statements[number:])
        yield _Period(account.partner, number, from_ms, until_ms, last_height)


def _value_periods(work: Workspace, accounts: Mapping[str, SharedAccount]) -> dict[tuple[str, int], _Valuation]:
    valuations = defaultdict[tuple[str, int], _Valuation](_Valuation)
    for partner, number, height, is_incoming, currency, is_matched, ours, theirs, *doubts in work.rows(_GROUPS):
        account = accounts[partner]
        valuation = valuations[partner, number]
        covering = (each for each in account.statements[number:] if height is not None and each.cut_off >= height)
        if (statement := next(covering, None)) is None:
            # A late record is still open, but may have changed how others are paired.
            valuation.is_certain = False
            continue
        # The record of the carrier that charges counts for a matched call, and that of the sender for any other.
        counts_ours = is_incoming if is_matched else statement.made_by == account.own_side
        valuation.charges[is_incoming, currency] += ours if counts_ours else theirs
        valuation.is_certain &= not doubts[0 if counts_ours else 1]
    return valuations


def _compare(work: Workspace, chain: str, account: SharedAccount, days: Days, valuation: _Valuation) -> None:
    billed = Counter[tuple[bool, str]]()
    unpriced = 0
    lines = (line for each in account.statements if each.closing for line in each.closing.details.lines)
    for line in (line for line in lines if days[0] <= line.first_day <= days[1]):
        if line.reference is None:
            billed[line.charged_by == account.own_side, line.currency] += line.amount
            unpriced += line.unpriced
        else:
            what = f"On chain {chain}: lines for disputes and notes, which both carriers have signed"
            work.findings.skip(what, 1, {line.currency: abs(line.amount)})
    differing = [key for key in sorted({*billed, *valuation.charges}) if billed[key] != valuation.charges[key]]
    for is_incoming, currency in differing:
        expected = valuation.charges[is_incoming, currency]
        actual = billed[is_incoming, currency]
        if valuation.is_certain and not unpriced:
            work.findings.fail(
                "billing",
                f"account {account.partner}, {format_days(days)}",
                f"the agreed statements differ from the {'incoming' if is_incoming else 'outgoing'} calls",
                expected=format_amount(expected, currency),
                actual=format_amount(actual, currency),
                partner=account.partner,
            )
        else:
            what = "differences between a closed period and its calls, after a later change or an accepted difference"
            work.findings.skip(f"On chain {chain}: {what}", 1, {currency: abs(expected - actual)})

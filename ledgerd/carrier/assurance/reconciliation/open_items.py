"""Describes the calls that are not in any account: how many they are, what they may be worth, and what to do.

Source: docs/operate/service.md, "Reconciliation".
"""

import shlex
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.assurance.reconciliation.call_flow import NAMED_PARTNERS_MAX
from ledgerd.carrier.billing.finding_kinds import KINDS, make_item
from ledgerd.carrier.billing.findings import Advice, Finding, format_days
from ledgerd.carrier.billing.statements.own_calls import OwnCalls
from ledgerd.carrier.installation.reconciliation import ItemKind, OpenItem, Size, Worth, describe_worth
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import DAYS_MAX, Calendar, format_day, format_period


class _Case(NamedTuple):
    """What the findings of one item have in common."""

    kind: ItemKind
    wording: str
    partner: str
    currency: str
    needs_rates: bool
    advice: Advice | None


def make_open_items(
    findings: Sequence[Finding],
    priced: Sequence[OwnCalls],
    carrier: str,
    zones: Mapping[str, str],
    own_until_ms: Mapping[str, int] = MappingProxyType({}),
) -> list[OpenItem]:
    """Return one item for each kind, wording, partner and currency, the longest duration first.

    priced: the calls to estimate from. zones: the billing time zone of each partner that has had an agreement.
    own_until_ms: until when each account that is based on our records alone takes calls.
    """
    groups = defaultdict[_Case, list[Finding]](list)
    for finding in findings:
        partner = finding.partner
        needs_rates = finding.kind == "no_agreement" and finding.from_ms < own_until_ms.get(partner, 0)
        wording = finding.wording
        if finding.kind == "remainder" and finding.size.calls < 0:
            wording = "surplus"
        elif needs_rates:
            wording = "earlier_rates"
        elif finding.kind == "no_agreement" and (partner not in zones or partner in own_until_ms):
            wording = "first_agreement"
        currency = finding.price.currency if finding.price else ""
        groups[_Case(finding.kind, wording, partner, currency, needs_rates, finding.advice)].append(finding)
    items = []
    for case, group in groups.items():
        size = sum((finding.size for finding in group), Size())
        if case.advice is None:
            # The span of a dead letter ends with its call's setup or, if that is unreadable, with its arrival.
            first_ms = min(calls.until_ms - 1 if calls.spool else calls.from_ms or calls.until_ms for calls in group)
            values = _values_of(group, first_ms, zones.get(case.partner, "UTC"))
            advice = KINDS[case.kind].wordings[case.wording].with_values(carrier=carrier, **values)
        else:
            first_ms = group[0].from_ms
            advice = case.advice
        if case.currency:
            amount = format_total(sum(finding.price.units for finding in group if finding.price))
            worth: Worth | None = Worth(amount, case.currency, is_estimate=case.wording == "other_charges")
        else:
            worth = _estimate(size, [calls for calls in priced if case.partner in {"", calls.partner}])
        items.append(
            make_item(
                case.kind,
                case.partner,
                size,
                first_ms,
                advice,
                worth=worth,
                needs_rates=case.needs_rates,
                percent_done=group[0].percent_done,
            )
        )
    return sorted(items, key=lambda item: (-item.size.seconds, item.kind, item.partner))


def _values_of(group: Sequence[Finding], first_ms: int, zone: str) -> dict[str, object]:
    """Return what the wording of an item may name."""
    partner = group[0].partner
    calendar = Calendar(((0, zone),))
    first_day = calendar.day_of(first_ms)
    last_day = calendar.day_of(max(calls.until_ms for calls in group) - 1)
    others = sorted({calls.other_partner for calls in group})
    return {
        "others": ", ".join(others) if len(others) <= NAMED_PARTNERS_MAX else f"{len(others)} partners",
        "spool": shlex.quote(group[0].spool),
        "partner": partner,
        "percent_done": group[0].percent_done,
        "holder": partner if any(calls.is_in_account for calls in group) else group[0].holder or "PARTNER",
        "days": format_days((calls.until_ms - 1) // DAY_MS for calls in group),
        "day": format_day(first_ms // DAY_MS),
        # The next agreement may keep the time zone, or have the default.
        "first_day": format_day(min(first_day, first_ms // DAY_MS)),
        "period": format_period((first_day, min(max(first_day, last_day), first_day + DAYS_MAX - 1))),
    }


def group_by_question(findings: Iterable[Finding]) -> dict[str, list[Finding]]:
    """Return findings by the ID of their question, which is empty if they have none."""
    groups = defaultdict[str, list[Finding]](list)
    for finding in findings:
        groups[finding.question.id if finding.question else ""].append(finding)
    return groups


def make_notices(findings: Sequence[Finding], describe: Callable[[Sequence[Finding]], list[OpenItem]]) -> list[str]:
    """Return a text for each cause among findings that stop no closing, with the value of its calls."""
    notices = []
    for group in group_by_question(findings).values():
        for item in describe(group):
            if item.kind == "source_notice":
                notices.append(f"{item.text[0].upper()}{item.text[1:]}. {item.remedy}.")
            elif (question := group[0].question) is None:
                notices.append(f"{item.text[0].upper()}{item.text[1:]}, {describe_worth(item)}. {item.remedy}.")
            elif not group[0].is_size_known:
                notices.append(question.text)
            else:
                notices.append(f"{question.text} This concerns {item.size}, {describe_worth(item)}.")
    return notices


def _estimate(size: Size, priced: Sequence[OwnCalls]) -> Worth | None:
    """Return what calls would cost at the average price in the most used currency; None if that is unknown."""
    seconds = Counter[str]()
    amounts = Counter[str]()
    for calls in (each for day in priced for each in day.priced):
        seconds[calls.currency] += calls.seconds
        amounts[calls.currency] += calls.amount
    if not seconds or size.seconds <= 0:
        return None
    ((currency, total_seconds),) = seconds.most_common(1)
    return Worth(format_total(size.seconds * amounts[currency] // total_seconds), currency, is_estimate=True)

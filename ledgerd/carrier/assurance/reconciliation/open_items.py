"""Describes the calls that are not in any account: how many they are, what they may be worth, and what to do.

Source: docs/operate/service.md, "Reconciliation".
"""

from __future__ import annotations

import shlex
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.assurance.reconciliation.call_flow import NAMED_PARTNERS_MAX
from ledgerd.carrier.billing.findings import Advice, Finding, format_days
from ledgerd.carrier.billing.statements.own_calls import OwnCalls
from ledgerd.carrier.installation.reconciliation import ItemKind, OpenItem, Size, Worth, describe_worth
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import DAYS_MAX, Calendar, format_day, format_period

_IF_UNNAMED: Final = (
    "If their CDRs name none or arrived over 35 days ago, also send CDRs with that side, or confirm that such calls "
    "are your subscribers'"
)
_IF_SHIFTED: Final = "If their times were shifted and {partner} runs ledgerd, shift them in that account too"
_OR_KEEP: Final = ". If the change is only for new calls, keep earlier calls on the Trunks page"
_IF_DROPPED: Final = ". To have dropped calls compared instead, raise keep_days in carrier.toml"
_THEN_KEEP: Final = ". Then keep earlier calls on the Trunks page"
_IF_CLOSED: Final = ". Settle any on a closed chain with a credit or debit note"
_OR_OWN: Final = ". If they are your own subscribers' calls, keep earlier calls on the Trunks page"
_IF_ZONE: Final = ". If a file was read in the wrong time zone, undo its import instead"
_OR_CONFIRM: Final = ", or confirm on the Import page that no calls are missing"
_WORDING: Final[dict[str, tuple[str, str, str]]] = {
    "unassigned": (
        "{size} on unassigned trunks",
        "Assign each trunk to its partner, and your subscribers' trunks to {carrier} (“Not a partner”)",
        "ledgerctl trunks list",
    ),
    "expired": (
        "{size} that expired on unassigned trunks",
        "Assign each trunk to its partner or to {carrier} (“Not a partner”), and send the CDRs since {day} again",
        "ledgerctl feed PLATFORM < FILE",
    ),
    "erased": (
        "{size}{with_partner} erased before reaching an account",
        "Settle them with a credit or debit note",
        "",
    ),
    "lost": (
        "an unknown number of calls that were lost with a restored or deleted file",
        "Resend the CDRs that the doctor names, including those of held calls, and then confirm that",
        "ledgerctl resent",
    ),
    "no_customer": (
        "{size} sent to {others} with no known customer",
        "Assign the trunk that they came from, for its partner or as your own (“Not a partner”). " + _IF_UNNAMED,
        "ledgerctl trunks propose",
    ),
    "no_supplier": (
        "{size} received from {others} with no known supplier",
        "Assign the trunk that they were sent to, for its partner or as your own (“Not a partner”). " + _IF_UNNAMED,
        "ledgerctl trunks propose",
    ),
    "number_format": (
        "{size}{with_partner} to numbers whose country is in doubt",
        "Set the trunk's number format, and its tech prefix if it has one",
        "ledgerctl trunks propose",
    ),
    "waiting": ("{size}{with_partner} not yet in the account", "Retry in a few minutes", "ledgerctl doctor"),
    "waiting_or_duplicate": (
        "up to {size}{with_partner} not yet in the account",
        "Retry in a few minutes",
        "ledgerctl doctor",
    ),
    "comparing_trunks": (
        "earlier calls that are still being compared with the changed trunks ({percent_done}% done)",
        "Retry when the comparison has finished",
        "",
    ),
    "no_agreement": (
        "{size}{with_partner} that no agreement covers",
        "Make an agreement that starts on {first_day}",
        "ledgerctl agreement propose {partner} --prices FILE --from {first_day}",
    ),
    "first_agreement": (
        "{size}{with_partner} that no agreement covers",
        "Make an agreement; by default, it starts on the day of the oldest call",
        "ledgerctl agreement propose {partner} --prices FILE",
    ),
    "earlier_rates": (
        "{size}{with_partner} from before the account's first day",
        "Upload the rates that applied from {first_day}",
        "ledgerctl rates change {partner} --from {first_day} --prices FILE",
    ),
    "unreferenced": (
        "{size}{with_partner} recorded before their agreement or trunk existed",
        "Once an agreement covers them, apply the current trunks to {period}",
        "ledgerctl correction reroute {partner} {period} --reason TEXT",
    ),
    "dead_letters": (
        "{size}{with_partner} that could not be recorded (dead letters)",
        "See their causes on the start page. Discard duplicates, and correct and retry or discard the others",
        "ledgerctl dead list --spool {spool}",
    ),
    "lost_by_proxy": (
        "{size}{with_partner} that a proxy has lost, as in a restart",
        "Import them from the partner's records" + _OR_CONFIRM,
        "ledgerctl sources list",
    ),
    "possible_duplicates": (
        "{size}{with_partner} that could not be recorded yet (held as possible duplicates)",
        "Review them under “Rejected” on the start page. Discard duplicates, and record separate calls" + _IF_ZONE,
        "ledgerctl dead list --spool {spool}",
    ),
    "recorded_twice": (
        "{size}{with_partner} that may have been recorded twice",
        "Withdraw the duplicates with a correction, then dismiss them under “Rejected” on the start page",
        "ledgerctl correction withdraw {partner} {period} FILE --reason TEXT",
    ),
    "paired_calls": (
        "{size}{with_partner} that a source has probably reported twice",
        "Withdraw the copies or undo their import, then confirm on the Import page that the other calls are separate",
        "ledgerctl sources list",
    ),
    "parallel_sources": (
        "{size} that two sources may both have recorded",
        "Undo the import that repeats them, or confirm on the Import page that they are separate calls",
        "ledgerctl sources list",
    ),
    "remainder": (
        "{size}{with_partner} received but not accounted for",
        "Send the CDRs since {day} again; no call is recorded twice",
        "ledgerctl feed PLATFORM < FILE",
    ),
    "moving": (
        "{size} whose move to or from {partner} is incomplete",
        "Apply the current trunks to {period} again, for the partner that had these calls. " + _IF_SHIFTED,
        "ledgerctl correction reroute PARTNER {period} --reason TEXT",
    ),
    "half_moved": (
        "{size} whose move to or from {partner} is incomplete",
        "Apply the current trunks to {period} for {holder} too, which has the other side of these calls",
        "ledgerctl correction reroute {holder} {period} --reason TEXT",
    ),
    "misrouted": (
        "{size}{with_partner} that the current trunks would bill differently",
        "Apply the trunks to earlier calls from {first_day} on, for the partner that has or had them" + _OR_KEEP,
        "ledgerctl correction reroute {holder} {period} --reason TEXT",
    ),
    "removed_trunk": (
        "{size}{with_partner} on a trunk that has since been removed",
        "They are billed as recorded. If they are not {partner}'s, assign the trunk and apply it to earlier calls",
        "",
    ),
    "unbilled_side": (
        "{size} on a trunk that was assigned to {partner} after they were recorded",
        "Send or import the CDRs since {day} again" + _OR_KEEP,
        "ledgerctl feed PLATFORM < FILE",
    ),
    "unstored": (
        "up to {size} that counted as your own, on a trunk that now belongs to {partner}",
        "If any are {partner}'s, send or import the CDRs since {day} again. Then keep earlier calls on the Trunks page",
        "ledgerctl trunks keep",
    ),
    "uncounted": (
        "an unknown number of calls on a changed trunk that may be {partner}'s (the daily counts were lost)",
        "If any of {partner}'s calls counted as your own, send or import their CDRs again" + _IF_CLOSED + _THEN_KEEP,
        "ledgerctl trunks keep",
    ),
    "unknown_trunks": (
        "up to {size} that counted as your own, under trunks that are no longer known",
        "If one of your own trunks has passed to a partner since {day}, send or import its CDRs again" + _THEN_KEEP,
        "ledgerctl trunks keep",
    ),
    "unknown_side": (
        "{size} recorded for {others} with no known trunk at the other side",
        "Assign that trunk, and send or import the CDRs since {day} again with both sides" + _OR_OWN,
        "ledgerctl feed PLATFORM < FILE",
    ),
    "uncomparable": (
        "up to {size}{with_partner} on a changed trunk, whose CDRs were erased, were dropped or are on a closed chain",
        "Settle any difference with a credit or debit note. Then keep earlier calls on the Trunks page" + _IF_DROPPED,
        "ledgerctl trunks keep",
    ),
    "incomplete": (
        "{size}{with_partner} whose start or end has not arrived",
        "Wait for calls in progress to end, and resend any lost CDRs",
        "",
    ),
    "silent_days": (
        "an estimated {size} from {days} (UTC), for which none have arrived",
        "Import the calls of these days" + _OR_CONFIRM,
        "ledgerctl sources list",
    ),
    "missing_numbers": (
        "an estimated {size} in rows whose record numbers are missing from a source",
        "Import these rows" + _OR_CONFIRM,
        "ledgerctl sources list",
    ),
    "missing_files": (
        "an estimated {size} in files that are missing from a numbered or dated sequence",
        "Import these files" + _OR_CONFIRM,
        "ledgerctl sources list",
    ),
    "unread_files": (
        "an estimated {size} in watched files that were not read",
        "Fix or import the files" + _OR_CONFIRM,
        "ledgerctl sources list",
    ),
    "unfinished_import": (
        "an estimated {size} of an import that has not finished",
        "Complete the import" + _OR_CONFIRM,
        "ledgerctl sources list",
    ),
    "skipped_rows": (
        "{size} in rows that were skipped",
        "See the reason on the Import page, and import the rows or confirm that no calls are missing",
        "ledgerctl sources list",
    ),
    "misread": (
        "{size} whose durations or charges are in doubt",
        "See the reason on the Import page, and correct the calls or confirm them",
        "ledgerctl sources list",
    ),
    "other_charges": (
        "{size} for which the switch's own charges show a difference",
        "See the reason on the Import page, and correct the calls or confirm them",
        "ledgerctl sources list",
    ),
    "assumed_terms": (
        "{size}{with_partner} priced by a rate deck with an open question",
        "See the question on the Import page, and upload the deck again or confirm how it was read",
        "ledgerctl sources list",
    ),
    "unread_answers": (
        "an unknown number of calls{with_partner} whose rate deck may have an open question (its profile is damaged)",
        "See the Import page, and restore the partner's profile",
        "ledgerctl sources list",
    ),
    "undoing": (
        "{size} of an import that is still being undone",
        "See the cause of the delay on the Import page",
        "ledgerctl sources list",
    ),
    "dropped_copies": (
        "{size} whose CDRs were dropped as duplicates of an import that has been undone",
        "Import the file again or resend these CDRs" + _OR_CONFIRM,
        "ledgerctl sources list",
    ),
    "surplus": (
        "{size}{with_partner} recorded but not received by this service",
        "This is expected after a restore, or if another machine records calls too. Otherwise, check who submits them",
        "",
    ),
}
"""For each kind of item: its text, its remedy and the command."""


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
        wording: str = finding.wording or finding.kind
        if finding.size.calls < 0:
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
            values = _values_of(group, first_ms, zones.get(case.partner, "UTC")) | {"size": size, "carrier": carrier}
            advice = Advice(*(part.format(**values) for part in _WORDING[case.wording]))
        else:
            first_ms = group[0].from_ms
            advice = case.advice._replace(text=case.advice.text.replace("{size}", str(size)))
        if case.currency:
            amount = format_total(sum(finding.price.units for finding in group if finding.price))
            worth: Worth | None = Worth(amount, case.currency, is_estimate=case.wording == "other_charges")
        else:
            worth = _estimate(size, [calls for calls in priced if case.partner in {"", calls.partner}])
        items.append(
            OpenItem(
                kind=case.kind,
                partner=case.partner,
                size=size,
                first_ms=first_ms,
                worth=worth,
                text=advice.text,
                remedy=advice.remedy,
                command=advice.command,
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
        "with_partner": f" with {partner}" if partner else "",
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

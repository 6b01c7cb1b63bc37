"""Alarms as the API, the webhook and the metrics show them."""

from collections import Counter
from collections.abc import Iterable
from typing import Final
from urllib.parse import quote, urlencode

import msgspec
from prometheus_client.core import GaugeMetricFamily, Metric

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.assurance.detectors.alarm_log import Alarm
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.rating.periods import format_day

NAMED_SUBJECTS_MAX: Final = 5


class TrafficAlarm(msgspec.Struct, frozen=True, kw_only=True):
    """An alarm about fraud, credit or a route."""

    id: str
    event: str
    """The kind of alarm, e.g. ``unusual-spending``."""
    member: str
    partner: str
    """Empty if it is not about one partner."""
    title: str
    text: str
    fraud_signs: list[str]
    """What points to fraud; empty if the alarm only reports a change."""
    amount: str
    """The money at stake, in its main currency; empty if the calls have no price."""
    currency: str
    filters: dict[str, str]
    """What its calls have in common, e.g. ``customer`` and ``destination``."""
    url: str
    """The page that lists the calls."""
    raised_ms: int
    has_ended: bool
    needs_action: bool
    dismissed_by: str


def describe_alarm(alarm: Alarm, carrier: Carrier) -> TrafficAlarm:
    """Return an alarm with the link to its calls."""
    finding = alarm.finding
    filters = {name: value for name, value in finding.filters.items() if value}
    days = {"from": format_day(finding.since_ms // DAY_MS), "until": format_day(alarm.seen_ms // DAY_MS)}
    text = f"{finding.title}. {finding.text}"
    if others := sorted(alarm.subjects - {finding.subject}):
        more = f" and {len(others) - NAMED_SUBJECTS_MAX} more" if len(others) > NAMED_SUBJECTS_MAX else ""
        text += f" Also affected: {', '.join(others[:NAMED_SUBJECTS_MAX])}{more}."
    return TrafficAlarm(
        id=alarm.id,
        event=finding.kind,
        member=carrier.name,
        partner=finding.partner,
        title=_as_line(finding.title),
        text=_as_line(text),
        fraud_signs=list(finding.signs),
        amount=finding.stake.amount,
        currency=finding.stake.currency,
        filters=filters,
        url=f"{carrier.page_url}#/traffic?{urlencode(days | filters | {'view': 'calls'}, quote_via=quote)}",
        raised_ms=alarm.raised_ms,
        has_ended=alarm.has_ended,
        needs_action=alarm.needs_action,
        dismissed_by=alarm.dismissed_by,
    )


def _as_line(text: str) -> str:
    """Return text without line breaks or control characters. Destinations are named by partners' rate decks."""
    return "".join(filter(str.isprintable, " ".join(text.split())))


def alarm_metric(alarms: Iterable[Alarm]) -> Metric:
    """Return the open alarms. Metrics need no role, so they have no amounts."""
    metric = GaugeMetricFamily(
        "ledgerd_service_alarms",
        "Traffic alarms that have neither ended nor been dismissed, by `kind`; absent if there are none.",
        labels=["kind", "partner"],
    )
    findings = (alarm.finding for alarm in alarms if alarm.needs_action and not alarm.has_ended)
    for labels, count in Counter((finding.kind, finding.partner) for finding in findings).items():
        metric.add_metric(labels, count)
    return metric

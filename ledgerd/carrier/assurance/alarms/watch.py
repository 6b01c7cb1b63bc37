"""Runs the checks when calls or the books have changed, and stores and sends their alarms.

Source: docs/operate/alarms.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from functools import cache
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.errors import LedgerError
from ledger.storage.durable_files import disk_errors, is_present, replace_file
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.call_verification.alarms import Alarm as CallAlarm
from ledgerd.call_verification.fraud.countries import country_code_of
from ledgerd.carrier.assurance.alarms.views import describe_alarm
from ledgerd.carrier.assurance.detectors.alarm_log import Alarm, update_alarms
from ledgerd.carrier.assurance.detectors.credit import (
    CREDIT_KINDS,
    CREDIT_LOW,
    find_low_credit,
    read_allowances,
    sum_owed,
)
from ledgerd.carrier.assurance.detectors.detectors import Detectors
from ledgerd.carrier.assurance.detectors.findings import AlarmFinding, Calls
from ledgerd.carrier.assurance.detectors.fraud_patterns import TITLES, describe_pattern
from ledgerd.carrier.assurance.traffic.alarm_source import LegCalls
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRates
from ledgerd.carrier.assurance.traffic.leg_reader import Span
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TrafficService
from ledgerd.carrier.backoffice.payments.money import MoneyKeeper
from ledgerd.carrier.billing.accounts.alerts import AlertSender
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.rating.periods import format_day

POLL_S: Final = 35.0
"""The interval without new calls. Silence, payments and announced calls do not change the legs."""
MONEY_WAIT_S: Final = 5.0
CATCH_UP_MS: Final = 5 * MINUTE_MS
"""How long checks wait for a missing chain, without which established customers would look new."""
RESEND_MS: Final = DAY_MS
"""After a restart, older alarms are no longer sent for the first time."""


class AlarmWatch:
    """The alarms of a service.

    Attributes:
        alarms: the oldest first.
        failures: why a step has failed, by its name, until it succeeds.
    """

    def __init__(self, service: CarrierService, traffic: TrafficService, money: MoneyKeeper) -> None:
        self._service = service
        self._traffic = traffic
        self._money = money
        self._log = get_log("service")
        self.detectors = Detectors()
        self.alarms = self._saved = self._load()
        self.failures: dict[str, str] = {}
        self._saving = asyncio.Lock()
        self._caught_up_ms = steady_ms()
        self._rates = ExchangeRates()
        self._has_lesson = asyncio.Event()
        self._changed_ms = now_ms()
        """When the calls or the exchange rates last changed."""
        self._credit_books: object = None
        """The books at the last complete check of credit; None if calls have changed since."""

    async def run(self, sender: AlertSender) -> None:
        """Check and learn until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_learning())
            await self._keep_checking(sender)

    async def _keep_checking(self, sender: AlertSender) -> None:
        updated = self._traffic.updated

        async def send() -> None:
            await asyncio.to_thread(self._send, sender)

        while True:
            await wait_for_event(updated, POLL_S)
            if updated.is_set():
                updated.clear()
                self.detectors.is_idle = False
                self._credit_books = None
                self._changed_ms = now_ms()
            for check in (self._check_calls, self._check_credit):
                # Saving first keeps a crash from repeating an alarm. If the disk is full, it is still sent.
                for step in (check, self._save, send):
                    await self._attempt(step)

    async def _keep_learning(self) -> None:
        while True:
            await self._has_lesson.wait()
            await self._attempt(self._learn)
            # An import of history would otherwise make it start again at once.
            await asyncio.sleep(POLL_S)

    async def _attempt(self, step: Callable[[], Awaitable[None]]) -> None:
        try:
            await step()
            self.failures.pop(step.__name__, None)
        except Exception as error:  # noqa: BLE001 - otherwise all alarms would end unnoticed
            self._note_failure(step.__name__, error)

    async def _learn(self) -> None:
        traffic = self._traffic
        detectors = self.detectors
        self._has_lesson.clear()
        if (lesson := detectors.lesson) is None:
            return

        def learn(source: LegCalls) -> None:
            detectors.learn_baselines(Calls(source, traffic.read_rates().factor, now_ms()), lesson)

        await traffic.learn(Span(*lesson.period), learn)
        traffic.updated.set()

    async def dismiss(self, alarm_id: str, actor: str) -> None:
        """Remove an alarm from the tasks, until it spreads or grows. Raises StoreError."""
        self.alarms = [replace(alarm, dismissed_by=actor) if alarm.id == alarm_id else alarm for alarm in self.alarms]
        await self._save()

    async def _check_calls(self) -> None:
        traffic = self._traffic
        announced = list(self._new_call_alarms())
        if not traffic.missing_chains:
            self._caught_up_ms = steady_ms()
        elif steady_ms() < self._caught_up_ms + CATCH_UP_MS:
            return
        is_quiet = self.detectors.is_idle and all(alarm.has_ended for alarm in self.alarms)
        if is_quiet and not announced:
            return

        def check(source: LegCalls, is_complete: bool) -> tuple[list[AlarmFinding], frozenset[str]]:
            if (rates := traffic.read_rates()).rates != self._rates.rates:
                self._rates = rates
                self._changed_ms = now_ms()
            calls = Calls(source, cache(rates.factor), now_ms())
            if is_complete:
                findings, kinds = self.detectors.check_unchanged(calls, self._changed_ms)
            else:
                findings, kinds = self.detectors.check(calls, is_complete=False)
            findings += [_describe_call_alarm(calls, *entry) for entry in announced]
            return findings, kinds

        self._update(*await traffic.check(check))
        if self.detectors.lesson is not None:
            self._has_lesson.set()

    def _new_call_alarms(self) -> Iterator[tuple[str, str, CallAlarm]]:
        """Yield the chain, the incident and the alarm for each new fraud that a node has found in announced calls."""
        known = {(alarm.finding.kind, alarm.finding.incident) for alarm in self.alarms}
        for name, runner in self._service.chains.items():
            for alarm in runner.running.node.calls.actions.alarms.newest if runner.running else ():
                incident = f"{name} {alarm.at_ms}"
                if alarm.kind in TITLES and (alarm.kind, incident) not in known and alarm.at_ms > now_ms() - HOUR_MS:
                    yield name, incident, alarm

    async def _check_credit(self) -> None:
        books = self._money.books.read()
        if books is self._credit_books:
            return
        findings = []
        is_complete = True
        if allowances := await asyncio.to_thread(read_allowances, books, now_ms() // DAY_MS):
            overview = await self._money.overview(MONEY_WAIT_S)
            findings = list(find_low_credit(allowances, sum_owed(overview.partners), now_ms()))
            is_complete = bool(self._service.chains) and not (overview.problems or overview.loading)
            if not is_complete:
                # Without some of its calls, an account that is used up may seem only low.
                alarmed = {alarm.finding.partner for alarm in self.alarms if _is_open_credit_alarm(alarm)}
                findings = [each for each in findings if each.kind != CREDIT_LOW or each.partner not in alarmed]
        is_settled = is_complete and not (allowances and overview.updating)
        self._credit_books = books if is_settled else None
        self._update(findings, CREDIT_KINDS if is_complete else ())

    def _update(self, findings: Iterable[AlarmFinding], checked: Collection[str]) -> None:
        self.alarms = update_alarms(self.alarms, findings, checked, now_ms())

    def _send(self, sender: AlertSender) -> None:
        for alarm in self.alarms:
            key = f"{format_day(alarm.sent_ms // DAY_MS)} alarm {alarm.id}"
            note = str(alarm.sent_ms)
            if alarm.needs_action and alarm.sent_ms > now_ms() - RESEND_MS and sender.sent.get(key) != note:
                sender.send("traffic alarm", describe_alarm(alarm, self._service.carrier), key, note)

    def _load(self) -> list[Alarm]:
        file = self._service.carrier.alarms
        try:
            return msgspec.json.decode(file.read_bytes(), type=list[Alarm]) if is_present(file) else []
        except OSError, ValueError:
            self._log.warning("alert history is damaged, repeating recent alerts", file=str(file))
            return []

    async def _save(self) -> None:
        file = self._service.carrier.alarms
        async with self._saving:
            if (alarms := self.alarms) != self._saved:
                with disk_errors(file):
                    await asyncio.to_thread(replace_file, file, msgspec.json.encode(alarms))
                self._saved = alarms

    def _note_failure(self, step: str, error: Exception) -> None:
        reason = error.sentence() if isinstance(error, LedgerError) else type(error).__name__
        if self.failures.get(step) != reason:
            self._log.warning("alarms: checking failed", error=reason, exc_info=not isinstance(error, LedgerError))
        self.failures[step] = reason


def _is_open_credit_alarm(alarm: Alarm) -> bool:
    return alarm.finding.kind in CREDIT_KINDS and not alarm.has_ended


def _describe_call_alarm(calls: Calls, chain: str, incident: str, alarm: CallAlarm) -> AlarmFinding:
    """Return a node's alarm without its telephone numbers."""
    finding = describe_pattern(calls, alarm.kind, alarm.why, country_code_of(alarm.callee))
    text = f"{finding.text} The numbers are listed at /chains/{chain}/v1/calls/alarms."
    return replace(finding, text=text, incident=incident)

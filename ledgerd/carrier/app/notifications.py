"""Sends the service's own alerts: offers, statements, votes, breaches, payments, expiring calls and the summary.

A chain is read only after its messages have changed, and once a day. Disputes are reported by each chain's settlement.

Source: docs/operate/alarms.md, "Notifications".
"""

import asyncio
from collections.abc import AsyncIterator, Hashable, Iterable
from contextlib import asynccontextmanager, closing
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.carrier.app.level_breaches import breach_reminders
from ledgerd.carrier.app.status import service_status
from ledgerd.carrier.app.votes import vote_reminders
from ledgerd.carrier.assurance.alarms.watch import AlarmWatch
from ledgerd.carrier.backoffice.payments.money import MoneyKeeper
from ledgerd.carrier.billing.accounts.alert_texts import AlertDelivery
from ledgerd.carrier.billing.accounts.alerts import AlertSender
from ledgerd.carrier.billing.accounts.webhook_queue import JOB as WEBHOOK_JOB
from ledgerd.carrier.billing.books import reminders
from ledgerd.carrier.billing.books.facts import OpenOffer
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_settings import read_carrier_webhook

POLL_S: Final = 15.0
EXPIRY_INTERVAL_MS: Final = 10 * MINUTE_MS
STARTUP_MS: Final = 10 * MINUTE_MS
"""How long after a start the summary waits for chains that are not running yet."""


class ServiceAlert(msgspec.Struct, frozen=True):
    """An alert of the whole service."""

    text: str
    member: str
    partner: str
    event: str
    title: str
    url: str


class Notifier:
    """Finds what is new, and passes it to an ``AlertSender``."""

    def __init__(self, service: CarrierService, money: MoneyKeeper, alerts: AlertSender) -> None:
        self._service = service
        self._money = money
        self._alerts = alerts
        self._versions: dict[str, Hashable] = {}
        self._offers: dict[str, list[OpenOffer]] = {}
        self._expiring = set[str]()
        self._books_version: Hashable = None
        self._started_ms = now_ms()
        self._expiry_check_ms = 0

    async def run(self) -> None:
        """Check at intervals until cancelled."""
        checks = (
            self._check_chains,
            self._check_votes,
            self._check_levels,
            self._check_payments,
            self._check_expiry,
            self._check_summary,
        )
        while True:
            await asyncio.sleep(POLL_S)
            for check in checks:
                try:
                    await check(now_ms())
                except Exception as error:  # noqa: BLE001 - otherwise all notifications would end unnoticed
                    _log_failure(error)

    async def _check_chains(self, time_ms: int) -> None:
        for name, runner in list(self._service.chains.items()):
            follower = runner.settlement.follower
            if name in self._service.closed or follower is None or not follower.caught_up.is_set():
                continue
            version = id(follower), follower.message_version, time_ms // DAY_MS
            try:
                if self._versions.get(name) != version:
                    self._offers[name] = await asyncio.to_thread(follower.read_open_offers)
                    accounts = await self._money.read_accounts(name)
                    await self._send(
                        each
                        for one in accounts or ()
                        for each in reminders.statement_reminders(runner.chain.name_for(one.partner), one)
                    )
                    if accounts is not None and all(account.is_synced for account in accounts):
                        self._versions[name] = version
                offers = (offer for offer in self._offers[name] if offer.expires_ms > time_ms)
                await self._send(reminders.offer_reminder(name, offer, time_ms) for offer in offers)
            except LedgerError as error:
                _log_failure(error)

    async def _check_votes(self, time_ms: int) -> None:
        await self._send(vote_reminders(self._service, time_ms))

    async def _check_levels(self, _time_ms: int) -> None:
        await self._send(breach_reminders(self._service))

    async def _check_payments(self, time_ms: int) -> None:
        file = self._service.carrier.books
        today = time_ms // DAY_MS
        version = today, is_present(file) and (file.stat().st_mtime_ns, file.stat().st_size)
        if version != self._books_version:
            debts = self._money.balances(self._money.book_due_entries(), today).debts
            await self._send(reminders.payment_reminders(debts, today))
            self._books_version = version

    async def _check_expiry(self, time_ms: int) -> None:
        if time_ms < self._expiry_check_ms:
            return
        await self._send(reminders.token_reminders(self._service.tokens_in_force, time_ms))
        status = await service_status(self._service)
        calls = [(partner, waiting.reason, waiting.window_left_ms) for partner, waiting in status.waiting.items()]
        if status.unassigned_left_ms is not None:
            calls.append(("", "no partner", status.unassigned_left_ms))
        for name, runner in self._service.chains.items():
            if runner.agent is not None and (left_ms := runner.agent.window_left_ms) is not None:
                partner = runner.sole_partner or name
                calls.append((partner, "the chain has not confirmed them", left_ms))
        expiring = [reminder for row in calls for reminder in reminders.expiry_reminders(*row, now_ms())]
        # Old calls also wait briefly after a start or an import, so two checks in a row must find them.
        await self._send(reminder for reminder in expiring if reminder.partner in self._expiring)
        self._expiring = {reminder.partner for reminder in expiring}
        self._expiry_check_ms = time_ms + EXPIRY_INTERVAL_MS

    async def _check_summary(self, time_ms: int) -> None:
        due = self._service.carrier.settings.daily_summary
        today, today_ms = divmod(time_ms, DAY_MS)
        if not due or reminders.summary_key(today) in self._alerts.sent:
            return
        hour, minute = map(int, due.split(":"))
        if today_ms >= (60 * hour + minute) * MINUTE_MS:
            overview = await self._money.overview(wait_s=None)
            if not (overview.problems or overview.updating) or time_ms >= self._started_ms + STARTUP_MS:
                await self._send([reminders.daily_summary(overview, today)])

    async def _send(self, applicable: Iterable[reminders.Reminder]) -> None:
        carrier = self._service.carrier
        for reminder in applicable:
            if reminder.is_new(self._alerts.sent):
                alert = ServiceAlert(
                    text=reminder.text,
                    member=carrier.name,
                    partner=reminder.partner,
                    event=reminder.event,
                    title=reminder.title,
                    url=carrier.page_url + reminder.page,
                )
                await asyncio.to_thread(
                    self._alerts.send, "notification", alert, reminder.key, " ".join(reminder.marks)
                )


@asynccontextmanager
async def sending_notifications(service: CarrierService, money: MoneyKeeper, alarms: AlarmWatch) -> AsyncIterator[None]:
    """Watch for alarms, and run a ``Notifier`` if there is a mail server or a webhook. Raises ConfigError."""
    carrier = service.carrier
    try:
        webhook = read_carrier_webhook(carrier)
    except LedgerError as error:
        # Each chain's settlement reports this too. It must not stop the intake.
        webhook = None
        _log_failure(error)
        service.failed_jobs.fail(WEBHOOK_JOB, error)
    delivery = AlertDelivery(carrier.page_url, service.outbox)
    with closing(AlertSender(carrier.path, webhook, delivery, service.failed_jobs)) as alerts:
        service.alert_counts = alerts.counts
        tasks = [run_in_background(alarms.run(alerts))]
        if webhook is not None or service.outbox is not None:
            tasks.append(run_in_background(Notifier(service, money, alerts).run()))
        try:
            yield
        finally:
            await cancel_tasks(*tasks)


def _log_failure(error: Exception) -> None:
    is_expected = isinstance(error, LedgerError)
    reason = error.sentence() if isinstance(error, LedgerError) else type(error).__name__
    get_log("service").warning("notifications: checking failed", error=reason, exc_info=not is_expected)

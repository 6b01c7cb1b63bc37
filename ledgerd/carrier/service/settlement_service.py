"""The settlement service: finds calls that this carrier and a partner have recorded differently, as blocks get final.

If a node or an agent does not answer, or a partner's message is missing, the service logs that and tries again.

Source: docs/settle/partners.md, "Follow the calls".
"""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from typing import Final

from ledger.errors import LedgerError
from ledger.partner_references import AgreementStarts
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.disk_usage import DiskMonitor
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.process.service_manager import report_ready
from ledgerd.carrier.billing.accounts.alerts import AlertSender, send_difference_alerts
from ledgerd.carrier.billing.accounts.follower import PAUSE_S, AccountFollower
from ledgerd.carrier.billing.accounts.metrics import SettlementMetrics, serve_metrics
from ledgerd.carrier.billing.accounts.periodic_tasks import PeriodicTask, start_tasks
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, ReadPosition
from ledgerd.carrier.billing.legs.damaged_database import is_damage, set_aside
from ledgerd.carrier.billing.statements.files.timestamping import Timestamper
from ledgerd.carrier.billing.statements.issuer_keys import IssuerKeys
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.mediation.trunks.move_gate import MoveGate
from ledgerd.carrier.service.account_api.database_socket import serve_socket
from ledgerd.carrier.service.account_api.page_service import PageService
from ledgerd.carrier.service.comparison_progress import READING_JOB, why_incomplete
from ledgerd.carrier.service.settlement_settings import SettleSettings, open_follower
from ledgerd.carrier.settlement.agreements.reference_key_deletion import delete_requested_reference_keys
from ledgerd.carrier.settlement.jobs.automatic_balances import AutomaticBalances
from ledgerd.carrier.settlement.jobs.call_price_sender import CallPriceSender
from ledgerd.carrier.settlement.jobs.dispute_alerts import send_dispute_alerts
from ledgerd.carrier.settlement.jobs.matching_follower import MatchingFollower
from ledgerd.carrier.settlement.statements.shared_accounts import Accounts, SharedAccounts
from ledgerd.remote import ApiFault, Client

IDLE_POLLS: Final = 6
"""While only a new block can bring work, a paced service makes one in this many requests."""
RETRY_DELAY_S: Final = 2.0
DISPUTE_INTERVAL_S: Final = 30.0
KEYS_INTERVAL_S: Final = 30.0
TERMS_RETRY_S: Final = 30.0
"""Interval at which missing terms of agreements are requested again."""


def retry_until_answered(open_: Callable[[], Accounts]) -> Accounts:
    """Call ``open_`` until a node answers, and return the result. Raises LedgerError if the node refuses."""
    while True:
        try:
            return open_()
        except ApiFault as error:
            if error.status:
                raise
            get_log("ledger-settle").warning("settlement: reading calls failed", error=error.sentence())
            # Its node may be down for long, and the machine's start must not wait for that.
            report_ready()
            time.sleep(RETRY_DELAY_S)


class SettlementControl:
    """Lets another thread stop the service, and read its metrics while it runs."""

    def __init__(self, move_gate: MoveGate | None = None) -> None:
        """move_gate: that of the carrier's service, if calls may move out of this chain's accounts."""
        self.move_gate = move_gate
        self.woken = threading.Event()
        self.stopped = threading.Event()
        self.metrics: SettlementMetrics | None = None
        self.follower: AccountFollower | None = None
        self.pages: PageService | None = None

    @property
    def starts(self) -> AgreementStarts:
        """When each agreement begins; empty while the service does not run."""
        follower = self.follower
        return {} if follower is None else follower.starts

    def stop(self) -> None:
        """Make the service end after its present step."""
        self.stopped.set()
        self.woken.set()
        if (follower := self.follower) is not None:
            follower.tables.awaited.set()


def run_settle(settings: SettleSettings) -> int:
    """Run the service until SIGTERM or SIGINT; return the exit status. Raises LedgerError if it cannot start."""
    control = SettlementControl()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda _number, _frame: control.stop())
    # By default, other users could read DuckDB's files, which show who was called when.
    os.umask(0o077)
    serve_settlement(settings, control)
    return 0


def serve_settlement(settings: SettleSettings, control: SettlementControl) -> None:
    """Run the service in this thread until ``control.stop`` is called. Raises LedgerError if it cannot start."""
    try:
        _serve_database(settings, control)
    except Exception as error:
        if not is_damage(error):
            raise
        set_aside(settings.folder / FILE_NAME, error)
        _serve_database(settings, control)


def _serve_database(settings: SettleSettings, control: SettlementControl) -> None:
    """Run the service until it is stopped, or its database turns out to be damaged."""
    log = get_log("ledger-settle")
    woken = control.woken
    stopped = threading.Event()
    following = open_follower(settings)
    metrics_server = None
    posts = None
    try:
        pages = PageService(
            following.tables,
            settings.settlement,
            settings.folder,
            AgentQueries(settings.agents),
            settings.govern_key,
            accounts=following.accounts,
        )
        posts = AlertSender(settings.folder, settings.webhook, settings.delivery, following.progress.failed_jobs)
        following.progress.alerts = posts.counts
        start_tasks(_periodic_tasks(settings, following, posts), stopped, following.progress.failed_jobs)
        control.metrics = SettlementMetrics(following.tables, following.progress)
        control.follower = following
        control.pages = pages
        if settings.metrics is not None:
            metrics_server = serve_metrics(control.metrics, settings.metrics)
        with serve_socket(
            settings.folder, following.tables, pages, control.move_gate, partial(why_incomplete, following)
        ):
            position = following.tables.read_position()
            log.info(
                "ready",
                member=settings.settlement.member_id,
                height=position.height,
                tables=str(settings.folder / FILE_NAME),
            )
            report_ready()
            if not settings.agents:
                log.warning("no agent configured: calls have no routes and prices", option="--agent")
            for client in settings.settlement.signer.clients if settings.streams_events else ():
                threading.Thread(target=_wake_after_final_blocks, args=(client, woken, stopped), daemon=True).start()
            _follow_chain(following, woken, control.stopped, settings)
    finally:
        stopped.set()
        if posts is not None:
            posts.close()
        if metrics_server is not None:
            metrics_server.shutdown()
            metrics_server.server_close()
        control.metrics = control.follower = control.pages = None
        following.tables.close()
    log.info("stopped")


def _periodic_tasks(
    settings: SettleSettings, following: AccountFollower, alerts: AlertSender
) -> Iterator[PeriodicTask]:
    """Yield everything that the service does at intervals, besides following the chain."""
    following.progress.disk = disk = DiskMonitor(settings.folder)
    yield PeriodicTask(
        "measuring the disk", lambda: disk.measure(now_ms=steady_ms()), 60.0, "settlement: reading calls failed"
    )
    if isinstance(settings.settlement, OwnAccountLog):
        yield from _statement_tasks(settings, settings.settlement, following)
    else:
        assert isinstance(following, MatchingFollower)
        yield from _partner_tasks(settings, settings.settlement, following, alerts)


def _partner_tasks(
    settings: SettleSettings, settlement: SharedAccounts, following: MatchingFollower, alerts: AlertSender
) -> Iterator[PeriodicTask]:
    """Yield the tasks that answer partners, and report their disputes and differences."""
    tables = following.tables
    limit = settings.alert_over
    undisputed_since: int | None = None

    def alert_disputes() -> None:
        nonlocal undisputed_since
        # An empty block cannot open a dispute, but a deadline can pass in it.
        if (height := following.quiet_since) is None or height != undisputed_since:
            undisputed_since = None if send_dispute_alerts(settlement, alerts, following.progress) else height

    def delete_links() -> None:
        # Calls in unread blocks would count as settled, and deleted link keys cannot be restored.
        following.caught_up.wait()
        delete_requested_reference_keys(settlement, tables, following.confirmed_time_ms())

    alerted_at: ReadPosition | None = None

    def alert_differences(over: Decimal) -> None:
        nonlocal alerted_at
        if (position := tables.read_position()) != alerted_at:
            send_difference_alerts(tables, settlement.member_id, over, alerts, now_ms())
            alerted_at = position

    yield PeriodicTask("reading disputes", alert_disputes, DISPUTE_INTERVAL_S, "disputes: reading failed")
    prices = partial(CallPriceSender(settlement, tables).send_after_changes, following.read_call_version)
    yield PeriodicTask("sending price notices", prices, 60.0, "price notices: sending failed")
    yield PeriodicTask("sending confirmations", following.send_confirmations, 5.0, "settlement: reading calls failed")
    yield PeriodicTask(
        "deleting link keys", delete_links, 300.0, "link key deletion: checking partners' requests failed"
    )
    if limit is not None:
        yield PeriodicTask(
            "looking for differences", partial(alert_differences, limit), 5.0, "settlement: reading calls failed"
        )
    if settings.balances is not None:
        balances = AutomaticBalances(
            settlement, tables, alerts, settings.balances, settings.tolerance, now_ms=following.confirmed_time_ms
        )

        def agree_balances() -> None:
            # Before that, the final block's time is unknown.
            following.caught_up.wait()
            balances.process_due_periods()

        yield PeriodicTask("sending and answering balances", agree_balances, 60.0, "balances: checking failed")


def _statement_tasks(
    settings: SettleSettings, settlement: OwnAccountLog, following: AccountFollower
) -> Iterator[PeriodicTask]:
    """Yield the tasks that prepare the proofs of the accounts that are based on our records alone."""
    keys = IssuerKeys(settlement, settings.govern_key)

    def journals() -> dict[str, OwnJournal]:
        partners = following.billing_zones() if following.caught_up.is_set() else ()
        return {partner: settlement.journal_of(partner) for partner in partners}

    yield PeriodicTask(
        "endorsing the keys of statements",
        lambda: keys.endorse_active_keys(list(journals().values())),
        KEYS_INTERVAL_S,
        "settlement: reading calls failed",
    )
    yield PeriodicTask(
        "releasing cached records", settlement.final_records.release_if_unused, 60.0, "settlement: reading calls failed"
    )
    if settings.timestamps is not None:
        following.stamper = stamper = Timestamper(settings.timestamps, following.tables, settlement)
        yield PeriodicTask(
            "requesting time stamps", lambda: stamper.stamp_due(journals()), 2.0, "time stamps: request failed"
        )


def _follow_chain(
    following: AccountFollower, woken: threading.Event, stopped: threading.Event, settings: SettleSettings
) -> None:
    log = get_log("ledger-settle")
    failed_jobs = following.progress.failed_jobs
    waited_s = 0.0
    look_s = settings.look_s
    while not stopped.is_set():
        woken.clear()
        following.tables.awaited.clear()
        if following.tables.damage is not None:
            raise following.tables.damage
        try:
            following.catch_up()
            following.caught_up.set()
            failed_jobs.clear(READING_JOB)
        except LedgerError as error:
            if is_damage(error):
                raise
            log.warning("settlement: reading calls failed", error=error.sentence())
            failed_jobs.fail(READING_JOB, error)
            stopped.wait(RETRY_DELAY_S)
            continue
        if following.is_repricing_due:
            stopped.wait(PAUSE_S)
            continue
        waited_s = 0.0 if waited_s >= TERMS_RETRY_S else waited_s + look_s
        if following.is_incomplete and not waited_s:
            following.reload_terms()
        for _ in range(IDLE_POLLS if settings.is_paced else 1):
            if stopped.is_set() or woken.wait(look_s) or not following.is_idle():
                break
        if settings.is_paced and not stopped.is_set():
            following.tables.awaited.wait(following.pace.delay_s(time.monotonic()))


def _wake_after_final_blocks(client: Client, woken: threading.Event, stopped: threading.Event) -> None:
    """Wake the service after each final block."""
    while not stopped.is_set():
        try:
            for event in client.events():
                if stopped.is_set():
                    return
                if event.get("event") == "final":
                    woken.set()
        except LedgerError:
            # ``_follow_chain`` logs what is wrong with the node.
            pass
        stopped.wait(RETRY_DELAY_S)

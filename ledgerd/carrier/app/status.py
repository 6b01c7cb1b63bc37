"""The state of the service and its chains, for the API, the doctor and Prometheus.

Source: docs/operate/service.md, "The API".
"""

import asyncio
from collections.abc import Iterable, Iterator
from typing import Final, Literal

from msgspec.structs import replace
from prometheus_client import ProcessCollector
from prometheus_client.core import GaugeMetricFamily, Metric

from ledger.errors import LedgerError
from ledger.genesis import chain_id_of
from ledger.util.time_units import MINUTE_MS
from ledgerd.agent.http_api import Metrics as AgentMetrics
from ledgerd.backup.books_gap import read_books_gap
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.failed_jobs import FailedJob
from ledgerd.base.runtime.program_version import program_version
from ledgerd.carrier.app.votes import vote_tasks
from ledgerd.carrier.assurance.reconciliation.service.reconcile import reconcile
from ledgerd.carrier.billing.accounts.metrics import alert_metric
from ledgerd.carrier.billing.books.reminders import token_reminders
from ledgerd.carrier.billing.journal.own_journal import Listing
from ledgerd.carrier.installation.last_run import describe_clock_step
from ledgerd.carrier.installation.reconciliation import Reconciliation, Size
from ledgerd.carrier.installation.service_status import ChainStatus, ServiceStatus, ServiceTask, WaitingStatus
from ledgerd.carrier.mediation.routed_calls.held_calls import AMBIGUOUS
from ledgerd.carrier.mediation.routed_calls.table import HISTORY_MS
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.destinations import chain_of_each_partner, takes_other_calls
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.core.monitoring.node_status import CALL_STUCK_MS
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from p2p.farewells import CHAIN_CLOSED, CHAIN_NOT_RUNNING

_ABSENCES: Final[dict[str, Literal["closed", "not running"]]] = {
    CHAIN_CLOSED: "closed",
    CHAIN_NOT_RUNNING: "not running",
}


async def service_status(service: CarrierService) -> ServiceStatus:
    """Return the state of the service. Raises StoreError."""
    time_ms = now_ms()
    windows_ms = {name: runner.record_window_ms for name, runner in service.chains.items()}
    limits_ms = _limits_of_unassigned_calls(windows_ms.values())
    counts, waiting, deadline_ms = await service.read_router(
        lambda router: (
            router.store.held.counts(),
            router.store.held.waiting(),
            router.store.held.unassigned_deadline_ms(limits_ms, time_ms),
        )
    )
    in_doubt = (
        await service.read_router(lambda router: router.store.held.partners_with_numbers_in_doubt()) if waiting else ()
    )
    carrier = service.carrier
    facts = list(service.chain_facts())
    chains = _all_chains(service)
    chosen = chain_of_each_partner(facts)
    problems = list(service.problems.values())
    if other_calls := carrier.settings.other_calls:
        own = next((each for each in facts if each.name == other_calls and takes_other_calls(each)), None)
        if own is None:
            problems.append(f"{carrier.settings_file}: other_calls must be {carrier.name} or an open shared chain")
        else:
            chosen[carrier.name] = own

    def reason_of(partner: str) -> str:
        chain = chosen.get(partner)
        if chain is None:
            return "no chain"
        is_running = any(each.name == chain.name and each.state == "running" for each in chains)
        if is_running and (keys := service.chains[chain.name].link_keys).held_partners & {partner}:
            return "no link keys" if partner in keys.lost else "catching up"
        if is_running and partner in in_doubt:
            return "number format"
        # A running chain gets all other calls except those that no agreement covers.
        return "no agreement" if is_running and partner != carrier.name else "not running"

    def left_ms(partner: str, end_ms: int) -> int:
        name = chosen[partner].name if partner in chosen else ""
        return _window_left_ms(windows_ms.get(name), time_ms - end_ms)

    need_no_trunk = {*service.trunks.owners, carrier.name, *(each.partners[0] for each in chains if each.is_archived)}
    return ServiceStatus(
        member=carrier.name,
        version=program_version(),
        workers=service.intake.workers.workers(),
        prepared_calls=service.router.examined_by_workers,
        prepared_legs=0 if service.new_legs is None else service.new_legs.priced_by_workers,
        chains=sorted(chains, key=lambda chain: chain.name),
        calls=counts,
        waiting={
            partner: WaitingStatus(calls, max(0, time_ms - end_ms), reason_of(partner), left_ms(partner, end_ms))
            for partner, (calls, end_ms) in sorted(waiting.items())
        },
        without_trunks=sorted(
            name
            for name, chain in chosen.items()
            if name not in need_no_trunk and (not chain.is_shared or name in chain.agreements)
        ),
        problems=problems,
        failed_jobs=_failed_jobs(service),
        tasks=_service_tasks(service, time_ms),
        oldest_call_age_ms=_oldest_call_age_ms(service),
        clock_step=describe_clock_step(),
        routing_damage=service.router.damage,
        has_country=bool(service.platform.energy),
        unassigned_left_ms=None if deadline_ms is None else deadline_ms - time_ms,
        disk=service.disk.usage if service.disk is not None else None,
    )


def _oldest_call_age_ms(service: CarrierService) -> int:
    nodes = [runner.running.node for runner in service.chains.values() if runner.running is not None]
    ages_ms = [node.status().oldest_call_age_ms for node in nodes]
    return max(service.router.oldest_age_ms, service.account_lag.age_ms, *ages_ms)


def _all_chains(service: CarrierService) -> list[ChainStatus]:
    chains = [
        each for name, runner in service.chains.items() if name not in service.closed for each in _with_views(runner)
    ]
    chains += [
        ChainStatus(
            name=name,
            kind="own" if each.is_own_records else _kind(each.is_shared, each.partners),
            partners=sorted(each.partners),
            state="closed",
        )
        for name, each in service.closed.items()
    ]
    return chains


def _window_left_ms(window_ms: int | None, age_ms: int) -> int:
    """Return for how long a call can still be recorded. Without a chain so far, an old one can go to the carrier's."""
    usual_ms = DEFAULT_PARAMETERS.record_window_ms
    return (window_ms or (usual_ms if age_ms < usual_ms else HISTORY_MS)) - age_ms


def _limits_of_unassigned_calls(windows_ms: Iterable[int]) -> set[int]:
    """Return the ages at which to expect the loss of a call that may turn out to belong on any chain."""
    return set(windows_ms) or {HISTORY_MS}


def _service_tasks(service: CarrierService, time_ms: int) -> list[ServiceTask]:
    tasks = [ServiceTask("token", each.title, each.text) for each in token_reminders(service.tokens_in_force, time_ms)]
    if step := describe_clock_step():
        remedy = "The calls are kept. Ask your operator to correct or confirm the clock."
        tasks.append(ServiceTask("stuck", step[0].upper() + step[1:], remedy))
    if service.router.damage:
        remedy = "The calls are kept. Ask your operator to restore the file's directory from a backup."
        tasks.append(ServiceTask("stuck", f"No call can be routed: {service.router.damage}", remedy))
    elif (age_ms := _oldest_call_age_ms(service)) > CALL_STUCK_MS:
        text = f"A call has not reached its account for {age_ms // MINUTE_MS:,} minutes"
        tasks.append(
            ServiceTask("stuck", text, "The calls are kept, but amounts are incomplete. Notify your operator.")
        )
    if service.outbox is not None and (failure := service.outbox.failure):
        remedy = (
            "Ask your operator to correct the mail settings and restart the service, which sends the messages again."
        )
        tasks.append(ServiceTask("mail", f"E-mail could not be sent: {failure}", remedy))
    if (gap := read_books_gap(service.carrier.path)) is not None:
        tasks.append(ServiceTask("restore", gap.text, f"{gap.remedy}."))
    for chain, reason in sorted(service.former.failures.items()):
        text = f"The account on {chain} could not be moved to the carrier's chain: {reason}"
        tasks.append(ServiceTask("upgrade", text, "Its calls are still billed. The move is retried every ten minutes."))
    tasks += vote_tasks(service)
    if service.anchor_task is not None:
        tasks.append(service.anchor_task)
    followers = (runner.settlement.follower for runner in service.chains.values())
    for failure in sorted({each.stamper.failure for each in followers if each and each.stamper} - {""}):
        remedy = "Ask your operator to check the authority's address. The request is repeated every five minutes."
        tasks.append(ServiceTask("stamp", f"Time stamps keep failing: {failure}", remedy))
    return tasks


def _kind(is_shared: bool, partners: Iterable[str]) -> str:
    return "shared" if is_shared else "private" if partners else "own"


def _with_views(runner: ChainRunner) -> Iterator[ChainStatus]:
    """Yield the state of a chain and, for the carrier's chain, that of each partner's view."""
    status = _chain_status(runner)
    if not runner.chain.is_carriers_own:
        yield status
        return
    yield replace(status, partners=[], agreements=[])
    for partner in status.partners:
        listing = runner.listings.get(partner, Listing())
        yield replace(
            status,
            name=runner.chain.name_for(partner),
            view_of=status.name,
            title=listing.title,
            is_archived=listing.standing == "archived",
            partners=[partner],
            agreements=[partner] if partner in status.agreements else [],
            handover_ms=runner.handovers.get(partner),
            dead_letters=0,
            failed_jobs=(),
        )


def _failed_jobs(service: CarrierService) -> tuple[FailedJob, ...]:
    of_mail = () if service.outbox is None else service.outbox.failed_jobs.current()
    return (*service.failed_jobs.current(), *service.former.failed_jobs.current(), *of_mail)


def _chain_status(runner: ChainRunner) -> ChainStatus:
    running = runner.running
    follower = runner.settlement.follower
    status = ChainStatus(
        name=runner.chain.name,
        kind="own" if runner.accounts else _kind(runner.is_shared, runner.partners),
        handover_ms=runner.handovers.get(runner.sole_partner),
        partners=sorted(runner.partners),
        state="running" if running is not None else "failed" if runner.error else "starting",
        chain_id=chain_id_of(runner.genesis).hex() if runner.genesis is not None else "",
        error=runner.error,
        settlement_error=runner.settlement_error if runner.settlement.metrics is None else "",
        failed_jobs=() if follower is None else follower.progress.failed_jobs.current(),
        agreements=runner.agreements,
    )
    if running is not None and running.agent is not None:
        node = running.node.status()
        status.sync = node.sync.state
        status.peers = node.peers
        status.awaits_admission = running.node.identity.member_id is None
        status.final_height = node.final.height
        status.final_age_ms = node.final_age_ms
        status.backlog = running.agent.backlog
        status.dead_letters = running.agent.dead_letter_count
        status.missing_link_keys = sorted(runner.link_keys.lost)
        status.has_second_node = node.has_second_node
        if (transport := running.node.driver.transport) is not None and not runner.is_shared and not node.peers:
            status.partner_absence = _ABSENCES.get(transport.farewells.absence, "")
    return status


async def collect_metrics(service: CarrierService) -> list[Metric]:
    """Return the metrics of the process, the router, and each chain's parts with the label ``chain``."""
    families: dict[str, Metric] = {}

    def add(metrics: Iterable[Metric], **labels: str) -> None:
        for metric in metrics:
            family = families.setdefault(metric.name, Metric(metric.name, metric.documentation, metric.type))
            family.samples += [sample._replace(labels=sample.labels | labels) for sample in metric.samples]

    add(ProcessCollector(registry=None).collect())
    add(service_metrics(await service_status(service)))
    add(reconciliation_metrics(await reconcile(service)))
    add(service.intake.api.metrics.collect())
    add(service.tls.metrics.collect())
    add([alert_metric(service.alert_counts)])
    for name, runner in list(service.chains.items()):
        if runner.api is not None and CONTEXT in runner.api.app:
            own = runner.api.app[CONTEXT].metrics.registry.collect()
            add((metric for metric in own if metric.name.startswith("ledger")), chain=name)
        if runner.agent is not None:
            add(AgentMetrics(runner.agent).collect(), chain=name)
        add(await asyncio.to_thread(_settlement_metrics, runner), chain=name)
    return list(families.values())


def _settlement_metrics(runner: ChainRunner) -> list[Metric]:
    collector = runner.settlement.metrics
    try:
        return [] if collector is None else list(collector.collect())
    except LedgerError:
        # Settlement is stopping, which ledgerd_service_chain_up shows.
        return []


def service_metrics(status: ServiceStatus) -> Iterator[Metric]:
    """Yield the metrics of the service itself."""
    up = GaugeMetricFamily(
        "ledgerd_service_chain_up", "1 if all components of an open chain are running, 0 otherwise.", labels=["chain"]
    )
    for chain in status.chains:
        if chain.state != "closed":
            up.add_metric([chain.name], int(chain.state == "running" and not chain.settlement_error))
    blocked = GaugeMetricFamily(
        "ledgerd_service_chain_blocked",
        "1 while a chain needs its operator, by `reason`: `link_keys`, `partner_closed`, `second_node`; else absent.",
        labels=["chain", "reason"],
    )
    for chain in status.chains:
        reasons = {
            "link_keys": bool(chain.missing_link_keys),
            "partner_closed": chain.partner_absence == "closed",
            "second_node": chain.has_second_node,
        }
        for reason in filter(reasons.get, reasons):
            blocked.add_metric([chain.name, reason], 1)
    calls = GaugeMetricFamily(
        "ledgerd_service_calls",
        'Routed calls, by `state`. See docs/operate/service.md, "Where a call goes".',
        labels=["state"],
    )
    for state, count in status.calls.items():
        if state != AMBIGUOUS:
            calls.add_metric([state], count)
    age = GaugeMetricFamily(
        "ledgerd_service_waiting_age_seconds",
        "Age of the oldest call waiting for delivery to a partner.",
        labels=["partner"],
    )
    left = GaugeMetricFamily(
        "ledgerd_service_window_left_seconds",
        "Time until the oldest call waiting for a partner falls outside the record window; negative if overdue.",
        labels=["partner"],
    )
    for partner, waiting in status.waiting.items():
        age.add_metric([partner], waiting.oldest_age_ms / 1000)
        left.add_metric([partner], waiting.window_left_ms / 1000)
    unassigned = GaugeMetricFamily(
        "ledgerd_service_unassigned_left_seconds",
        ("Time left to assign a trunk before the oldest unassigned call expires; absent if there are no such calls."),
    )
    if status.unassigned_left_ms is not None:
        unassigned.add_metric([], status.unassigned_left_ms / 1000)
    yield from (up, blocked, calls, age, left, unassigned)
    yield GaugeMetricFamily(
        "ledgerd_service_oldest_call_age_seconds",
        "Age of the oldest acknowledged call that is not yet final or in its account, apart from held calls.",
        value=status.oldest_call_age_ms / 1000,
    )
    workers = GaugeMetricFamily(
        "ledgerd_service_worker_up",
        "1 if a worker is connected and can read its topics, 0 otherwise.",
        labels=["worker"],
    )
    for worker in status.workers:
        if worker.state != "invited":
            workers.add_metric([worker.name], int(worker.state == "up"))
    yield workers


def reconciliation_metrics(found: Reconciliation) -> Iterator[Metric]:
    """Yield the answered calls of the last 35 days, by where they are."""
    calls = GaugeMetricFamily(
        "ledgerd_service_reconciled_calls",
        "Answered calls of the last 35 days, by `outcome`: `received`, each outcome of the reconciliation, and "
        "`remainder`, the calls that are not accounted for.",
        labels=["outcome"],
    )
    seconds = GaugeMetricFamily(
        "ledgerd_service_reconciled_seconds", "The duration of these calls.", labels=["outcome"]
    )
    # A surplus on one day must not hide a loss on another.
    lost = sum((day.remainder for day in found.days if day.remainder.calls > 0), Size())
    totals = found.totals() | {"remainder": lost}
    for name, size in totals.items():
        calls.add_metric([name], size.calls)
        seconds.add_metric([name], size.seconds)
    yield from (calls, seconds)

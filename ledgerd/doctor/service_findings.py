"""Examines a carrier's service: its intake, its routes, and every chain.

Source: docs/operate/service.md, "Check it".
"""

from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledger.storage.segments import FROM_PEERS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.uncompiled_rules import UNCOMPILED
from ledgerd.carrier.audit.coverage import find_partners_without_chain
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.installation.last_run import CLOCK_ADVICE
from ledgerd.carrier.installation.service_status import ChainStatus, ServiceStatus, WaitingStatus
from ledgerd.carrier.service.sole_copy import RESTORE_EVERYTHING, is_sole_copy
from ledgerd.carrier.upkeep.standby.link import WAITING_ADVICE, read_standby_link
from ledgerd.client.default_tokens import use_default_tokens
from ledgerd.doctor.certificate_findings import examine_certificates
from ledgerd.doctor.chain_findings import NO_TOLERANCE
from ledgerd.doctor.connection_causes import CONSEQUENCES, STOP_THE_COPY
from ledgerd.doctor.examine import examine
from ledgerd.doctor.file_findings import RESTORE_VAULT, examine_files, examine_owners
from ledgerd.doctor.findings import DoctorFinding, Level, bad, duration_text, good, sort_findings, warn
from ledgerd.doctor.gather import gather
from ledgerd.doctor.job_findings import findings_of_jobs
from ledgerd.doctor.key_findings import examine_protected
from ledgerd.doctor.mail_findings import examine_mail
from ledgerd.doctor.node_findings import CONNECTION_ADVICE, STORE_DAMAGED, check_call_age
from ledgerd.doctor.reconciliation_findings import examine_reconciliation
from ledgerd.doctor.standby_findings import examine_standby
from ledgerd.doctor.time_left import EXPIRY_ADVICE, check_disk, expiry_level, expiry_text
from ledgerd.doctor.worker_findings import findings_of_workers
from ledgerd.remote import ApiFault, Client
from ledgerd.setup.carrier_location import start_command

CONCURRENT_CHAINS_MAX: Final = 8
_NO_CHAIN_ADVICE: Final = (
    "Invite {0} (ledgerctl invite {0}), or assign its trunks to the right partner. If its directory in chains/ was "
    "lost, restore that from a backup instead"
)
_WAITING_ADVICE: Final = {
    "no chain": _NO_CHAIN_ADVICE,
    "not running": "The calls will be delivered as soon as the chain is running again",
    "number format": "Run ledgerctl trunks propose, and set the number format of {0}'s trunk",
    "no agreement": "Propose or accept an agreement with {0} whose first day covers these calls",
    "catching up": "The calls will be delivered as soon as the chain with {0}'s account has a new block",
    "no link keys": "The calls will be delivered as soon as you have recovered the link keys",
}
_STORE_HINTS: Final = ("Restore the data directory from a backup", FROM_PEERS, RESTORE_EVERYTHING)
"""How the hints of a damaged store begin."""


def examine_service(carrier: Carrier, *, timeout_s: float, chain_name: str = "") -> list[DoctorFinding]:
    """Return the findings about a carrier's service. Raises ConfigError.

    chain_name: examine only this chain, and keep each of its good findings instead of one summary.
    """
    of_files = [
        *examine_protected(carrier.path, partial(examine_files, carrier)),
        *(() if chain_name else examine_mail(carrier, timeout_s)),
    ]
    of_files += examine_owners(carrier.path)
    of_files += examine_certificates(carrier)
    of_files += examine_standby(carrier.path, now_ms())
    try:
        token = carrier.read_admin_token()
    except LedgerError:
        return of_files
    return [*of_files, *_examine_running(carrier, token, timeout_s=timeout_s, chain_name=chain_name)]


def _examine_running(carrier: Carrier, token: str, *, timeout_s: float, chain_name: str) -> list[DoctorFinding]:
    client = Client(carrier.api_url, token, timeout_s=timeout_s)
    try:
        status = msgspec.convert(client.get("/v1/chains"), ServiceStatus)
    except (LedgerError, msgspec.ValidationError) as error:
        if isinstance(error, ApiFault) and not error.status:
            todo = _advice_to_start(carrier)
            return [bad("answer", carrier.api_url, "the service is not responding", todo)]
        todo = f"Check that the program at this address is ledgerd serve, running with the directory {carrier.path}"
        return [bad("answer", carrier.api_url, f"unexpected response: {error}", todo)]
    chains = [chain for chain in status.chains if (chain.name == chain_name if chain_name else not chain.view_of)]
    examine_chain = partial(_examine_chain, carrier, timeout_s=timeout_s, is_brief=not chain_name)
    with use_default_tokens({carrier.api_url: token}), ThreadPoolExecutor(CONCURRENT_CHAINS_MAX) as threads:
        of_chains = [finding for findings in threads.map(examine_chain, chains) for finding in findings]
    of_intake = examine(gather([carrier.agent_url], genesis=None, timeout_s=timeout_s))
    # The parts share a disk, so their own figures would promise too many days.
    of_parts = [each for each in (*of_intake, *of_chains) if each.check != "disk" or each.level is not Level.OK]
    # The chains share a process, so one finding stands for all.
    uncompiled = [replace(each, about="service") for each in of_parts if each.what.startswith(UNCOMPILED)][:1]
    of_parts = [each for each in of_parts if not each.what.startswith(UNCOMPILED)] + uncompiled
    of_disk = [check_disk("service", status.disk)] if status.disk is not None else []
    return sort_findings(
        [
            *findings_of_routes(status),
            *_check_partners_have_chains(carrier, status),
            *findings_of_jobs("service", status.failed_jobs),
            *findings_of_workers(status.workers),
            *examine_reconciliation(client, status),
            *_without_repeated_disks([*of_disk, *of_parts]),
        ]
    )


def _advice_to_start(carrier: Carrier) -> str:
    # A damaged link has a finding of its own.
    with suppress(LedgerError):
        if (link := read_standby_link(carrier.path)) is not None:
            if link.is_retired:
                return "It does not start here after a take-over has begun. See docs/operate/availability.md, Take over"
            return f"Start it with {start_command(carrier.path)}. {WAITING_ADVICE}"
    return f"Start it with {start_command(carrier.path)}"


def findings_of_routes(status: ServiceStatus) -> Iterator[DoctorFinding]:
    """Yield the findings about the service's settings, and about calls that reach no chain."""
    open_count = sum(chain.state != "closed" and not chain.view_of for chain in status.chains)
    yield good(
        "answer", "service", f"ledgerd {status.version} for {status.member}, {format_count(open_count, 'chain')}"
    )
    if not open_count:
        yield warn("chain", "service", "there is no open chain", "Run ledgerctl invite PARTNER, or ledgerctl join CODE")
    yield check_call_age("service", status.oldest_call_age_ms, "in its account")
    if status.clock_step:
        yield bad("clock", "service", status.clock_step, CLOCK_ADVICE)
    if status.routing_damage:
        yield bad("files", "service", f"no call can be routed: {status.routing_damage}", RESTORE_VAULT)
    for problem in status.problems:
        yield bad("routing", "settings", problem, "Correct the file; it is not applied until you do")
    for task in status.tasks:
        if task.kind == "token":
            yield warn("token", "service", task.text, task.remedy.removesuffix("."))
        elif task.kind == "upgrade":
            yield warn("chain", "service", task.text, task.remedy.removesuffix("."))
        elif task.kind == "sources":
            yield warn("routing", "sources", task.text, "Run ledgerctl sources list")
        elif task.kind == "anchor":
            yield warn("chain", "service", task.text, "Run ledgerctl books anchor")
        elif task.kind in {"books", "stamp"}:
            yield (bad if task.kind == "books" else warn)("books", "service", task.text, task.remedy.removesuffix("."))
    for partner in status.without_trunks:
        todo = (
            f"Assign one on the service's web page, or with ledgerctl trunks add {partner} TRUNK. If you had "
            "assigned one, restore trunks.toml from a backup, and repeat its later changes"
        )
        yield warn("routing", partner, "no trunk is assigned, so no calls are recorded for this partner", todo)
    for partner, waiting in status.waiting.items():
        yield _check_waiting(partner, waiting)
    if status.unassigned_left_ms is not None and expiry_level(status.unassigned_left_ms) is not Level.OK:
        what = f"the oldest call on an unassigned trunk {expiry_text(status.unassigned_left_ms)}"
        todo = f"Assign each trunk in ledgerctl trunks list to its partner, or to {status.member} if it has no partner"
        yield warn("routing", "calls", what, todo)
    if ambiguous := status.calls.get("ambiguous"):
        what = f"{format_count(ambiguous, 'call')} matched two partners; only the first partner was used"
        todo = "Give each partner's trunk a direction: incoming:FIELD=PATTERN or outgoing:FIELD=PATTERN"
        yield warn("routing", "calls", what, todo)
    counts = ", ".join(f"{count:,} {state}" for state, count in status.calls.items() if count and state != "ambiguous")
    yield good("routing", "calls", counts or "no calls have arrived yet")


def _check_partners_have_chains(carrier: Carrier, status: ServiceStatus) -> Iterator[DoctorFinding]:
    for partner in find_partners_without_chain(carrier.path, carrier.name):
        # Waiting calls have a finding with the same advice.
        if partner not in status.waiting:
            what = "this partner has trunks, but no chain or account"
            yield warn("routing", partner, what, _NO_CHAIN_ADVICE.format(partner))


def _check_waiting(partner: str, waiting: WaitingStatus) -> DoctorFinding:
    what = f"{format_count(waiting.calls, 'call')} waiting ({waiting.reason})"
    what += f"; the oldest ended {duration_text(waiting.oldest_age_ms)} ago"
    what += f" and {expiry_text(waiting.window_left_ms)}"
    todo = _WAITING_ADVICE.get(waiting.reason, "Check the service log").format(partner)
    level = expiry_level(waiting.window_left_ms)
    if level is Level.OK:
        return warn("routing", partner, what, todo)
    return DoctorFinding(level, "routing", partner, what, f"{todo}. See {EXPIRY_ADVICE}")


def _examine_chain(carrier: Carrier, status: ChainStatus, *, timeout_s: float, is_brief: bool) -> list[DoctorFinding]:
    chain = Chain(carrier, status.view_of or status.name)
    about = f"chain {status.name}"
    if status.state == "closed":
        return [good("chain", about, "closed")]
    if status.state == "starting":
        return [warn("chain", about, "the chain is starting", "Run this command again in a minute")]
    if status.state != "running":
        return [_not_running(chain, about, status.error)]
    if status.awaits_admission:
        todo = (
            "Ask the other members to approve the proposal (ledgerctl proposals). The service then "
            "connects automatically"
        )
        return [warn("chain", about, "waiting for admission", todo)]
    urls = [chain.api_url, f"{chain.api_url}/agent"]
    findings = [
        replace(finding, about=about if finding.about in {"chain", "all"} else f"{about}, {_part(finding, chain)}")
        for finding in examine(gather(urls, genesis=chain.read_genesis(), timeout_s=timeout_s))
        # Both members of a private chain are needed by design, and so is the only one of an own chain.
        if not (status.kind in {"private", "own"} and finding.what.endswith(NO_TOLERANCE))
    ]
    if (cause := _cause_of_disconnection(chain, status)) is not None:
        findings = [cause, *(finding for finding in findings if finding.check not in CONSEQUENCES)]
    elif not status.peers and status.kind != "own":
        todo = (
            "Check that the partner's service is running, and that no firewall blocks it. If the partner has moved, "
            f"run ledgerctl address {status.name} HOST:PORT"
        )
        findings = [replace(each, todo=todo) if each.todo in CONNECTION_ADVICE else each for each in findings]
    if any(each.what == STORE_DAMAGED for each in findings) and is_sole_copy(chain):
        findings = [replace(each, todo=RESTORE_EVERYTHING) if each.what == STORE_DAMAGED else each for each in findings]
    findings += [_missing_link_keys(chain, partner) for partner in status.missing_link_keys]
    if status.settlement_error:
        what = f"settlement is not running: {status.settlement_error}"
        findings.append(bad("chain", about, what, "Fix the cause; the service retries automatically"))
    findings += findings_of_jobs(f"{about}, settlement", status.failed_jobs)
    if not is_brief:
        return findings
    summary = f"{status.kind}, {format_count(status.peers, 'peer')}, block {status.final_height:,} is final"
    return [finding for finding in findings if finding.level is not Level.OK] or [good("chain", about, summary)]


def _not_running(chain: Chain, about: str, error: str) -> DoctorFinding:
    """Return the finding about a chain that has failed, without advice that needs peers which it does not have."""
    for hint in _STORE_HINTS:
        if f". {hint}" in error and is_sole_copy(chain):
            return bad("chain", about, f"not running: {error.partition(f'. {hint}')[0]}", RESTORE_EVERYTHING)
    return bad("chain", about, f"not running: {error}", "Fix the cause; the service retries automatically")


def _cause_of_disconnection(chain: Chain, status: ChainStatus) -> DoctorFinding | None:
    """Return why the partner does not stay connected, if that is known."""
    about = f"chain {status.name}"
    partner = ", ".join(status.partners)
    if status.has_second_node:
        what = f"a second node uses this node's key: a copy of {chain.carrier.path} is running elsewhere"
        return bad("chain", about, what, STOP_THE_COPY)
    if status.partner_absence == "closed":
        todo = (
            f"Confirm this with {partner}, then close your side with ledgerctl close FILE --chain {status.name}. "
            "See docs/operate/leaving.md"
        )
        return bad("chain", about, f"{partner} has closed this chain, so no more calls can become final on it", todo)
    if status.partner_absence:
        what = f"the service at {partner}'s address responds, but is not running this chain"
        todo = (
            f"Ask {partner} whether the chain has failed or was closed. If {partner} has moved, run ledgerctl address "
            f"{status.name} HOST:PORT. Your calls are queued meanwhile"
        )
        return bad("chain", about, what, todo)
    return None


def _missing_link_keys(chain: Chain, partner: str) -> DoctorFinding:
    what = f"{chain.links} lacks the link keys of the latest agreement, so calls with {partner} are held"
    todo = (
        f"Restore this file from a backup made after the agreement. Otherwise, ask {partner} to run ledgerctl "
        f"agreement export-keys {chain.carrier.name} FILE, and run ledgerctl agreement import-keys {partner} FILE. "
        "See docs/operate/backup.md, Missing link keys"
    )
    return bad("chain", f"chain {chain.name}", what, todo)


def _part(finding: DoctorFinding, chain: Chain) -> str:
    return "agent" if finding.about.startswith(f"agent {chain.api_url}") else finding.about


def _without_repeated_disks(findings: Iterable[DoctorFinding]) -> Iterator[DoctorFinding]:
    """Yield findings, but the same advice on the disk, which all chains share, only once."""
    seen = set()
    for finding in findings:
        if finding.check != "disk" or (finding.level, finding.todo) not in seen:
            yield finding
        seen.add((finding.level, finding.todo))

"""Runs all checks of a carrier's files, and decides the verdict."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

from ledgerd.audit.unchecked import Unchecked
from ledgerd.carrier.audit.bills.check import check_bills
from ledgerd.carrier.audit.books import (
    Books,
    check_contacts,
    check_periods,
    check_postings,
    check_steps,
    find_unbooked,
    list_balances,
)
from ledgerd.carrier.audit.chains import ChainSummary, ShowProgress
from ledgerd.carrier.audit.checkpoints import Checkpoints, check_batches, check_books
from ledgerd.carrier.audit.context import AuditContext, Report
from ledgerd.carrier.audit.coverage import FindExcessAge, check_coverage
from ledgerd.carrier.audit.evidence import AuditedHistory, BooksHead, Evidence
from ledgerd.carrier.audit.export_signature import check_export
from ledgerd.carrier.audit.figures import list_book_changes
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.manifests import check_rows, open_manifests, read_held_days
from ledgerd.carrier.audit.own_accounts import OwnAccounts, OwnChainAudit, read_accounts
from ledgerd.carrier.audit.shared.chain_audit import SharedChainAudit
from ledgerd.carrier.audit.sources import CarrierFiles, ChainFiles, open_source
from ledgerd.carrier.audit.steps import Closing
from ledgerd.carrier.audit.units import ALL_DAYS, Days, format_amount, format_days, overlaps
from ledgerd.carrier.audit.workspace import Workspace

if TYPE_CHECKING:
    from cryptography.x509 import Certificate


def _no_age_limit(_time_ms: int, _subject: str) -> str:
    return ""


def audit_carrier(
    source: Path,
    period: Days = ALL_DAYS,
    *,
    evidence: Sequence[Path] = (),
    authorities: Sequence[Certificate] = (),
    uses_vault: bool = True,
    jobs: int | None = 1,
    show: ShowProgress = lambda _stage, _done, _total: None,
    find_excess_age: FindExcessAge = _no_age_limit,
) -> Report:
    """Audit a carrier's directory, backup or export.

    Args:
        source: the directory or file.
        period: the days in UTC whose calls are checked. Chains, books and accounts are always checked in full.
        evidence: files that were kept elsewhere.
        authorities: the root certificates of time-stamping authorities.
        uses_vault: compare destinations with the rated numbers, if the source has them.
        jobs: the processes that verify a chain; None for one on each core if it is long.
        show: is called with the progress.
        find_excess_age: judges the last block of each open chain.

    Raises:
        LedgerError, OSError: there is no verdict.
    """
    kept = Evidence(evidence, authorities)
    with open_source(source) as files:
        return audit_files(
            files, period, kept, uses_vault=uses_vault, jobs=jobs, show=show, find_excess_age=find_excess_age
        )


def audit_files(
    files: CarrierFiles,
    period: Days,
    evidence: Evidence,
    *,
    uses_vault: bool,
    jobs: int | None,
    show: ShowProgress,
    find_excess_age: FindExcessAge = _no_age_limit,
) -> Report:
    """Like ``audit_carrier``, for a source that is already open."""
    report = Report(carrier=files.name, source=files.kind, period="" if period == ALL_DAYS else format_days(period))
    context = AuditContext(
        files=files,
        period=period,
        evidence=evidence,
        uses_vault=uses_vault,
        jobs=jobs,
        show=show,
        findings=Findings(),
        report=report,
    )
    _CarrierAudit(context).run()
    check_coverage(context, find_excess_age)
    _conclude(report, context.findings)
    return report


def _conclude(report: Report, findings: Findings) -> None:
    report.problems = findings.problems
    report.problem_counts = dict(findings.problem_counts)
    report.undecided = findings.undecided
    report.counts = dict(findings.counts)
    for what, count in findings.unchecked.items():
        amounts = sorted(findings.unchecked_amounts[what].items())
        named = {currency: format_amount(units) for currency, units in amounts if currency}
        report.not_checked.append(Unchecked(what, count or None, named))
    report.changes.sort()
    report.verdict = "failed" if findings.problems else "undecided" if findings.undecided else "consistent"
    report.ok = report.verdict == "consistent"
    if not report.ok:
        # Evidence confirms only hashes. Whether the files match them is what the other checks decide.
        report.evidence = []


class _CarrierAudit:
    """The order of the checks, and what later ones need of earlier ones."""

    def __init__(self, context: AuditContext) -> None:
        self._context = context
        self._files = context.files
        self._findings = context.findings
        self._books: Books | None = None
        self._checkpoints = Checkpoints()
        self._own = list[OwnAccounts]()
        self._agreed = dict[str, Closing | None]()
        self._own_summary: ChainSummary | None = None

    def run(self) -> None:
        context = self._context
        own_chain = self._files.own_chain
        with context.reporting_damage("books"):
            self._books = Books(self._files, self._findings)
        moved = own_chain.account_folders.keys() if own_chain else set()
        former = {each.single_partner: each for each in self._files.chains if each.single_partner in moved}
        for chain in self._files.chains:
            if chain not in former.values():
                with (
                    context.reporting_damage("chains", chain),
                    closing(Workspace(self._files.scratch, self._findings)) as work,
                ):
                    self._audit_chain(chain, work, {name: each for name, each in former.items() if each.has_blocks})
        with context.reporting_damage("rows"), open_manifests(self._files) as manifests:
            context.report.rows = check_rows(manifests, context.period, self._findings)
            held = read_held_days(manifests) if manifests else []
            context.report.held_calls = sum(calls for day, calls in held if overlaps((day, day), context.period))
            if self._own_summary is not None:
                check_batches(self._checkpoints, manifests, self._own_summary.time_ms, self._findings)
        if self._books is not None:
            with context.reporting_damage("books"):
                self._check_books(self._books)
        if self._files.kind == "export":
            signed = check_export(self._files, context.submit_keys, self._findings)
            context.report.exporter_problems = signed.exporter_problems if signed else None
            context.report.exporter_not_checked = signed.exporter_not_checked if signed else []
        statements = [statement for own in self._own for statement in own.statements]
        history = AuditedHistory(self._files, context.report.chains, self._checkpoints, self._books, statements)
        context.report.evidence = context.evidence.compare(history, self._findings)

    def _audit_chain(self, chain: ChainFiles, work: Workspace, former: dict[str, ChainFiles]) -> None:
        is_alone = chain is self._files.own_chain or bool(chain.single_partner)
        if is_alone:
            self._own.append(read_accounts(self._context, chain))
        if not chain.has_blocks:
            if is_alone:
                self._findings.fail("chains", f"chain {chain.name}", "its blocks are missing")
            else:
                self._findings.withhold_verdict(f"the blocks of chain {chain.name} are missing, as after --no-chain")
        elif is_alone:
            self._audit_own_chain(self._own[-1], work, former if chain is self._files.own_chain else {})
        else:
            shared = SharedChainAudit(self._context, chain, work)
            shared.run()
            self._agreed |= shared.mail.agreed_statements()

    def _audit_own_chain(self, own: OwnAccounts, work: Workspace, former: dict[str, ChainFiles]) -> None:
        chain = own.chain
        is_carriers = own.chain is self._files.own_chain
        users = [self._checkpoints.add] if is_carriers else []
        audit = OwnChainAudit(self._context, own, work, self._books)
        if not own.is_complete:
            self._findings.skip(f"The calls on chain {chain.name}, because the files of an account are damaged")
            summary = self._context.read_chain(chain, *users)
        elif audit.open_database():
            if (summary := audit.read_records(former, *users)) is not None:
                audit.check(summary)
        else:
            self._findings.withhold_verdict(
                f"an earlier release wrote the calls of chain {chain.name}. Run the service once, or on a restored copy"
            )
            summary = self._context.read_chain(chain, *users)
        if is_carriers:
            self._own_summary = summary

    def _check_books(self, books: Books) -> None:
        report = self._context.report
        findings = self._findings
        own_chain = self._files.own_chain
        accounts = {partner: account for own in self._own for partner, account in own.accounts.items()}
        on_own_chain = next((own.accounts for own in self._own if own.chain is own_chain), {})
        check_steps(books, on_own_chain, own_chain.account_folders if own_chain else (), findings)
        check_periods(books, self._files.name, accounts, self._agreed, findings)
        check_postings(books, findings)
        check_bills(books, accounts, findings)
        if own_chain is None or self._own_summary is not None:
            check_books(self._checkpoints, books, self._files, findings)
        check_contacts(books, self._files, findings)
        report.anchoring = self._checkpoints.describe()
        report.books = BooksHead(len(books.hashes), "".join(books.hashes[-1:]))
        unbooked = find_unbooked(books, self._agreed, findings)
        report.balances = list_balances(books, self._files.name, accounts, unbooked, self._context.period[1])
        report.changes += list_book_changes(books, self._context.period)

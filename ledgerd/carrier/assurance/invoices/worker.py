"""The process that checks one supplier's file. It can be ended at any point, and returns all its memory."""

import tempfile
from contextlib import ExitStack, suppress
from dataclasses import replace
from datetime import UTC, date, datetime, time, timedelta
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledger.util.time_units import HOUR_MS
from ledgerd.base.tables.sql import open_duckdb
from ledgerd.carrier.assurance.invoices.signed_amounts import SignedAmount, with_signed_amount
from ledgerd.carrier.assurance.invoices.supplier_fees import SupplierFee, ask_about_excess, with_fees
from ledgerd.carrier.installation.invoice_checks import FileKind
from ledgerd.carrier.service.uploads.job_process import serve_job
from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.doubts import TRAFFIC
from ledgerd.file_checks.invoices.pdf_rows import is_pdf
from ledgerd.file_checks.verdict.assumptions import Assumption, mark_provisional
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.progress import report_progress
from ledgerd.file_checks.web.checked_files import CheckedFiles, Line, check_files
from ledgerd.file_checks.web.column_lists import column_lists, unread_column_lists
from ledgerd.file_checks.web.findings import describe_findings
from ledgerd.file_checks.web.messages import Answer, Outcome, Question, WritePackage
from ledgerd.file_checks.web.wording import page_error
from ledgerd.rating.decks.rate_table import RateTable

CALLS_FILE: Final = "your calls"
RATES_FILE: Final = "agreed rates"
PACKAGE_FILE: Final = "dispute package"
OWN_FILES: Final = (CALLS_FILE, RATES_FILE, f"{RATES_FILE}.terms", PACKAGE_FILE)
_NO_NUMBER: Final = " No invoice number was found for the letter. Enter it in the settings below the findings."
_ROLES: Final = {"invoice": "invoice", "calls": "theirs"}


class Job(msgspec.Struct, frozen=True):
    """A file to check, in a directory that also has ``CALLS_FILE`` and ``RATES_FILE``."""

    file: str
    kind: FileKind | None
    choices: Choices
    letter: WritePackage
    answers: tuple[str, ...] = ()
    finds_days: bool = False
    """Only find the days for which our calls are needed."""
    fees: list[SupplierFee] | None = None
    """None if the books cannot be read."""
    signed: list[SignedAmount] = []
    """The statements that both carriers have signed."""


class JobResult(msgspec.Struct, frozen=True):
    """The findings or the refusal. Amounts are in 10^-4 of the currency."""

    outcome: Outcome
    kind: FileKind | None = None
    days: tuple[date, date] | None = None
    currency: str = ""
    amount_theirs: int = 0
    amount_ours: int = 0
    other_charges: int = 0
    disputed_charges: int = 0
    charges_question: Question | None = None
    """Unlike those in the findings, it does not put the figures for calls in doubt."""
    has_claim: bool = False
    """Whether calls are disputed."""
    span_ms: tuple[int, int] = (0, 0)
    """When the first day begins and the last one ends."""
    is_rounded_up: bool = False
    """The supplier bills by an increment where the account rates per second."""
    has_more_traffic: bool = False
    """The supplier may have calls that the account lacks."""
    is_signed: bool = False
    """Whether ``amount_ours`` is the signed amount, which does not depend on our calls."""


def _check(job: Job, kind: FileKind, stack: ExitStack) -> CheckedFiles:
    # Bare names, so that no message shows a directory of the server.
    files: dict[str, list[Path]] = {
        "ours": [Path(CALLS_FILE)],
        "price": [RateTable(RATES_FILE)],
        _ROLES[kind]: [Path(job.file)],
    }
    return stack.enter_context(check_files(files, job.choices, has_their_period=True))


def find_days(job: Job) -> JobResult:
    """Return the approximate days of a call file; none if the file may be an invoice."""
    import duckdb

    if not is_pdf(Path(job.file)):
        with open_duckdb() as db, tempfile.TemporaryDirectory() as folder, suppress(LedgerError, duckdb.Error):
            file = CallFile(db, "theirs", Path(job.file), Path(folder), job.choices)
            first_ms, last_ms = file.time_range()
            # The lines of an invoice may have dates too, but no times of day.
            if job.kind == "calls" or (last_ms - first_ms) % HOUR_MS:
                first, last = (datetime.fromtimestamp(ms // 1000, UTC).date() for ms in (first_ms, last_ms))
                return JobResult(Outcome(), days=(first, last))
    return JobResult(Outcome())


def run_job(job: Job) -> JobResult:
    """Check the file. Unless the job says what it is, it is a call file only if its calls match ours."""
    kinds: list[FileKind] = [job.kind] if job.kind else ["invoice"] if is_pdf(Path(job.file)) else ["calls", "invoice"]
    readings = dict[FileKind, CheckedFiles]()
    refusals = list[str]()
    with ExitStack() as stack:
        for kind in kinds:
            try:
                readings[kind] = _check(job, kind, stack)
            except LedgerError as error:
                refusals.append(f"As {'an invoice' if kind == 'invoice' else 'a call file'}: {page_error(error)}")
            else:
                if readings[kind].is_same_traffic:
                    return _describe(job, kind, readings[kind])
        if readings:
            return _describe(job, *next(iter(readings.items())))
    columns = unread_column_lists({_ROLES[kind]: [Path(job.file)] for kind in kinds})
    return JobResult(Outcome(refusal=" ".join(reversed(refusals)), files=columns))


def _describe(job: Job, kind: FileKind, checked: CheckedFiles) -> JobResult:
    report_progress("Preparing the results")
    checked = with_signed_amount(_with_confirmations(checked, job.answers), job.signed)
    checked = with_fees(checked, job.fees, job.answers)
    if checked.lacks_period:
        # Unlike an export, an account's calls were not selected for this invoice.
        return JobResult(
            Outcome(refusal="The file states no period. If it is an invoice, enter its first and last day.")
        )
    if checked.days is None:
        return JobResult(Outcome(refusal="There are no answered calls in this period."))
    if checked.is_same_traffic and not checked.open_subjects:
        # The service imports this module too, and has no use for the PDF library.
        from ledgerd.file_checks.web.dispute_package import write_package

        try:
            write_package(checked, job.letter, Path(PACKAGE_FILE))
        except LedgerError as error:
            return JobResult(Outcome(refusal=page_error(error)))
    columns = {role: each for role, each in column_lists(checked.readings).items() if role == _ROLES[kind]}
    findings = describe_findings(checked)
    findings.invoice_number = job.letter.reference.strip() or findings.invoice_number
    if checked.has_invoice and not findings.invoice_number:
        findings.package_note += _NO_NUMBER
    provisional = (assumption for assumption in checked.assumptions if assumption.is_provisional)
    for question, assumption in zip(findings.questions, provisional, strict=True):
        if answer_id := _confirmation_id(assumption):
            question.answers.insert(0, Answer("Confirm as read", job.choices, answer_id))
    first_day, last_day = checked.days
    start, end = (datetime.combine(day, time(), checked.zone) for day in (first_day, last_day + timedelta(days=1)))
    reasons = (reason for line in checked.lines for reason in line.reasons)
    return JobResult(
        outcome=Outcome(findings=findings, files=columns),
        kind=kind,
        days=checked.days,
        currency=checked.currency,
        amount_theirs=checked.amount_theirs,
        amount_ours=checked.amount_ours,
        other_charges=checked.other_charges.total,
        disputed_charges=checked.other_charges.disputed,
        # An answer about how to read the file may change the excess, so those come first.
        charges_question=None if checked.open_subjects else ask_about_excess(checked.other_charges, job.choices),
        has_claim=checked.has_claim,
        is_signed=checked.is_signed,
        has_more_traffic=any(map(_has_more_traffic, checked.lines)),
        span_ms=(int(start.timestamp()) * 1000, int(end.timestamp()) * 1000),
        is_rounded_up=any(reason.kind == "rounding rule" for reason in reasons) and _is_rated_per_second(checked),
    )


def _has_more_traffic(line: Line) -> bool:
    theirs = line.theirs
    ours = line.ours
    if theirs.calls is not None:
        return theirs.calls > (ours.calls or 0)
    return line.differs and (theirs.seconds is None or theirs.seconds > (ours.seconds or 0))


def _is_rated_per_second(checked: CheckedFiles) -> bool:
    return bool(checked.files.first_row("SELECT bool_and(billed = seconds) FROM ours_price WHERE seconds > 0")[0])


def _confirmation_id(assumption: Assumption) -> str:
    """Return the ID with which the user accepts a doubt that no choice settles; empty for any other."""
    guess = assumption.guess
    can_be_accepted = assumption.is_provisional and not guess.confirm and guess.subject != TRAFFIC
    return sha256(guess.reading.encode()).hexdigest()[:16] if can_be_accepted else ""


def _with_confirmations(checked: CheckedFiles, answers: tuple[str, ...]) -> CheckedFiles:
    """Return a check in which the doubts that the user has accepted are only notes."""
    accepted = set(answers) - {""}
    assumptions = [
        assumption._replace(is_provisional=False) if _confirmation_id(assumption) in accepted else assumption
        for assumption in checked.assumptions
    ]
    verdict = checked.report.verdict.removeprefix(mark_provisional("", checked.assumptions))
    report = checked.report._replace(verdict=mark_provisional(verdict, assumptions))
    return replace(checked, assumptions=assumptions, report=report)


if __name__ == "__main__":
    serve_job(Job, lambda job: [find_days(job) if job.finds_days else run_job(job)])

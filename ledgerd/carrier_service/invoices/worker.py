"""The process that checks one supplier's file. It can be ended at any point, and returns all its memory."""

from __future__ import annotations

import os
import shutil
import socket
import sys
import tempfile
from contextlib import ExitStack
from datetime import date
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import ConfigError, LedgerError
from ledgerd.carrier.invoice_checks import FileKind
from ledgerd.file_checks.invoices.pdf_rows import is_pdf
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.checked_files import CheckedFiles, check_files
from ledgerd.file_checks.web.column_lists import column_lists, unread_column_lists
from ledgerd.file_checks.web.findings import describe_findings
from ledgerd.file_checks.web.messages import Outcome, WritePackage
from ledgerd.file_checks.web.wording import page_error
from ledgerd.rating.decks.rate_table import RateTable
from ledgerd.runtime.process_channel import Channel

CALLS_FILE: Final = "your calls"
RATES_FILE: Final = "agreed rates"
PACKAGE_FILE: Final = "dispute package"
OWN_FILES: Final = (CALLS_FILE, RATES_FILE, f"{RATES_FILE}.terms", PACKAGE_FILE)
_ROLES: Final = {"invoice": "invoice", "calls": "theirs"}


class Job(msgspec.Struct, frozen=True):
    """A file to check, in a directory that also has ``CALLS_FILE`` and ``RATES_FILE``."""

    directory: str
    file: str
    kind: FileKind | None
    choices: Choices
    letter: WritePackage


class JobResult(msgspec.Struct, frozen=True):
    """The findings or the refusal. Amounts are in 10^-4 of the currency."""

    outcome: Outcome
    kind: FileKind | None = None
    days: tuple[date, date] | None = None
    currency: str = ""
    amount_theirs: int = 0
    amount_ours: int = 0
    has_claim: bool = False


def _check(job: Job, kind: FileKind, stack: ExitStack) -> CheckedFiles:
    # Bare names, so that no message shows a directory of the server.
    files: dict[str, list[Path]] = {
        "ours": [Path(CALLS_FILE)],
        "price": [RateTable(RATES_FILE)],
        _ROLES[kind]: [Path(job.file)],
    }
    choices = job.choices
    if kind == "calls" and not choices.period:
        with check_files(files, choices) as whole:
            query = "SELECT min(time)::DATE, max(time)::DATE FROM page_call WHERE their_seconds IS NOT NULL"
            first, last = whole.files.first_row(query)
        if first is None:
            raise ConfigError("the file contains no answered calls", where=job.file)
        choices = msgspec.structs.replace(choices, period=f"{first}..{last}")
    return stack.enter_context(check_files(files, choices))


def run_job(job: Job) -> JobResult:
    """Check the file. Unless the job says what it is, it is a call file only if its calls match ours."""
    kinds: list[FileKind] = [job.kind] if job.kind else ["invoice"] if is_pdf(Path(job.file)) else ["calls", "invoice"]
    readings, refusals = dict[FileKind, CheckedFiles](), list[str]()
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
    if checked.lacks_period:
        # Unlike an export, an account's calls were not selected for this invoice.
        return JobResult(
            Outcome(refusal="The file states no period. If it is an invoice, enter its first and last day.")
        )
    if checked.days is None:
        return JobResult(Outcome(refusal="There are no answered calls in this period."))
    if checked.is_same_traffic:
        # The service imports this module too, and has no use for the PDF library.
        from ledgerd.file_checks.web.dispute_package import write_package

        try:
            write_package(checked, job.letter, Path(PACKAGE_FILE))
        except LedgerError as error:
            return JobResult(Outcome(refusal=page_error(error)))
    columns = {role: each for role, each in column_lists(checked.readings).items() if role == _ROLES[kind]}
    outcome = Outcome(findings=describe_findings(checked), files=columns)
    amounts = checked.amount_theirs, checked.amount_ours
    return JobResult(outcome, kind, checked.days, checked.currency, *amounts, checked.has_claim)


def main() -> None:
    """Run the service's job. Delete the files when the service has read them, or is gone."""
    channel = Channel(socket.socket(fileno=sys.stdin.fileno()))
    job = msgspec.json.decode(channel.receive(), type=Job)
    try:
        os.chdir(job.directory)
        tempfile.tempdir = job.directory
        channel.send(msgspec.json.encode(run_job(job)))
        channel.receive()
    except (EOFError, ConnectionError):
        shutil.rmtree(job.directory, ignore_errors=True)


if __name__ == "__main__":
    main()

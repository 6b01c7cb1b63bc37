"""Runs the check of a supplier's file against an account, and stores its result."""

import asyncio
import dataclasses
import secrets
import tempfile
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from hashlib import file_digest
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from ledger.cdr import read_records
from ledger.errors import ConfigError, StoreError
from ledger.record_summary import record_keys
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import NotFound, ServiceDown
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.schemas.types import MemberName
from ledgerd.carrier.assurance.invoices import worker
from ledgerd.carrier.assurance.invoices.account_files import (
    AccountCalls,
    CallTimes,
    CallTotals,
    find_rated_number,
    uploads_in_force,
    write_rates,
)
from ledgerd.carrier.assurance.invoices.answers import (
    answer_deck_questions,
    deck_questions,
    question_earlier_decks,
    save_choices,
    with_saved_choices,
)
from ledgerd.carrier.assurance.invoices.missing_calls import find_gaps, missing_call_questions
from ledgerd.carrier.assurance.invoices.signed_amounts import SignedAmount
from ledgerd.carrier.assurance.invoices.supplier_fees import SupplierFee
from ledgerd.carrier.backoffice.partners.own_rates import OwnRates
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from ledgerd.carrier.billing.accounts.follower import AccountFollower
from ledgerd.carrier.billing.accounts.former_vaults import vaults_of
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.monthly_fees import with_due_fees
from ledgerd.carrier.billing.formats.balance import statement_lines
from ledgerd.carrier.billing.legs.moved_calls import read_moved_keys
from ledgerd.carrier.billing.legs.rereading import find_unapplied
from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.billing.statements.account_books import make_periods
from ledgerd.carrier.billing.statements.account_views import read_history
from ledgerd.carrier.billing.statements.letterhead import read_addresses
from ledgerd.carrier.billing.sums.account_calls import require_calls
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.installation.invoice_checks import FINDINGS, PACKAGE, CheckSummary, FileKind, StoredChecks
from ledgerd.carrier.service.account_api.page_requests import Upload
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.uploads.job_process import ShowProgress, run_in_process
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.controls import page_controls
from ledgerd.file_checks.web.messages import Findings, Outcome, Question, ShortText, WritePackage
from ledgerd.file_checks.web.open_checks import RUN_MINUTES_MAX, choose_file_name
from ledgerd.file_checks.web.wording import page_error
from ledgerd.node.api.views import find_transaction
from ledgerd.rating.currencies import iso_places
from ledgerd.rating.decks.deck_guesses import RATE_UNIT
from ledgerd.rating.decks.rate_table import RateTable
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import EPOCH, format_day, format_period
from ledgerd.records.vault.vault import Vault

SYNC_WAIT_S: Final = 20.0
SCHEDULED_DAYS: Final = 370
"""An invoice's period has calls, so it ends within this many days."""
_RETRY: Final = "Retry in a few seconds"
_NO_LETTER: Final = "There is no dispute letter until the open questions are resolved."
_CALLS_CHANGED: Final = "Your calls in this period changed during the check. Check the file again."
_USUAL_CONTROLS: Final = ("invoice_timezone", "theirs_timezone")


class CheckSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How to check a supplier's invoice or call file."""

    partner: MemberName
    kind: FileKind | None = None
    """By default, this is determined from the file."""
    choices: dict[str, Any] = {}
    """The `choices` of an answer to a question in an earlier result. They override those in the partner's profile, and
    are saved there, apart from the period."""
    answers: tuple[str, ...] = ()
    """The `id` of each chosen answer that has one."""
    invoice_number: ShortText = ""
    """For the letter. By default, it is read from the invoice."""


class CheckRequest(CheckSettings, frozen=True, kw_only=True):
    """A supplier's invoice or call file."""

    file: Upload


class SupplierFile(NamedTuple):
    """The file to check, and where to report progress."""

    name: str
    copy_to: Callable[[Path], object]
    show: ShowProgress


class CheckResult(msgspec.Struct, frozen=True):
    """A check with its findings."""

    check: CheckSummary | None
    """Null if the file was refused; nothing is stored then."""
    outcome: dict[str, Any] | None
    """The `findings` or the `refusal`, formatted for the page. Null without the `private` role, or after an erasure."""


class _Prepared(NamedTuple):
    job: worker.Job
    unknown_numbers: int
    """The number of calls without a called number."""
    agreements: Sequence[PartnerTerms]
    products: Sequence[str]
    account_zone: str
    times: CallTimes
    totals: CallTotals


async def check_file(
    service: CarrierService,
    runner: ChainRunner,
    request: CheckSettings,
    file: SupplierFile,
    *,
    actor: str,
    is_accepted: Callable[[CheckSummary], bool],
) -> CheckResult:
    """Check a file, and store the result unless the file is refused. Raises LedgerError.

    is_accepted: tells whether the books have a check's invoice.
    """
    if (agent := runner.agent) is None:
        raise ServiceDown("this chain is not running", hint=_RETRY)
    erasures = await asyncio.to_thread(_logged_erasures, runner, agent.vault, request.partner)
    profile = PartnerProfile(service.carrier, request.partner)
    store = StoredChecks(runner.chain.settlement)
    new_answers = request.answers
    with tempfile.TemporaryDirectory(prefix="ledgerd-check-") as name:
        folder = Path(name)
        path = folder / choose_file_name(file.name, list(worker.OWN_FILES))
        digest = await asyncio.to_thread(_copy_file, file, path)
        request = _with_earlier_answers(request, await asyncio.to_thread(store.read), digest, is_accepted)
        choices = await asyncio.to_thread(with_saved_choices, profile, request.choices)
        try:
            prepared = await asyncio.to_thread(
                _prepare, runner, request, choices, path, show=file.show, loop=asyncio.get_running_loop()
            )
        except ConfigError as error:
            return await _refuse(runner, request.partner, Outcome(refusal=page_error(error)), choices)
        result = await _run(prepared.job, folder, file.show)
        if (findings := result.outcome.findings) is None:
            return await _refuse(runner, request.partner, result.outcome, choices)
        await asyncio.to_thread(save_choices, profile, choices.checked(), prepared.account_zone)
        findings.questions += await asyncio.to_thread(_ask_about_decks, runner, profile, prepared, result, new_answers)
        findings.questions += await _ask_about_our_calls(service, runner, request, prepared, result)
        _withhold_letter(findings, result)
        if unknown := prepared.unknown_numbers:
            findings.notes.append(
                f"The called number is erased or archived for {format_count(unknown, 'call')} in the account. "
                "These are rated by their prefix, and listed with zeros for the other digits."
            )
        parts = {FINDINGS: msgspec.json.encode(result.outcome)}
        if findings.has_package:
            parts[PACKAGE] = await asyncio.to_thread((folder / worker.PACKAGE_FILE).read_bytes)
    if await asyncio.to_thread(_logged_erasures, runner, agent.vault, request.partner) != erasures:
        raise ServiceDown("personal data was erased during the check", hint="Check the file again")
    check = _summarise(request, result, digest, actor)
    await asyncio.to_thread(store.add, check, parts, read_secret(runner.chain.member_secret))
    return CheckResult(check, _with_controls(result.outcome, choices))


async def _ask_about_our_calls(
    service: CarrierService, runner: ChainRunner, request: CheckSettings, prepared: _Prepared, result: worker.JobResult
) -> list[Question]:
    """Return the reasons why a claim may only come from calls that the account lacks. Raises LedgerError."""
    if (follower := runner.settlement.follower) is None:
        raise ServiceDown("this chain is not running", hint=_RETRY)
    await asyncio.to_thread(require_calls, follower.tables, request.partner, *result.span_ms)
    if not result.has_claim or result.is_signed:
        return []
    questions = await missing_call_questions(
        service,
        runner.chain,
        request.partner,
        result.span_ms,
        gaps=find_gaps(prepared.times, result.span_ms) if result.has_more_traffic else [],
        choices=prepared.job.choices,
        answers=request.answers,
    )
    # Last, so that a call which the check lacked is either in the reconciliation or in these totals.
    totals = await asyncio.to_thread(CallTotals.read, follower.tables, request.partner)
    if totals.differs_from(prepared.totals, result.span_ms):
        questions.append(Question(_CALLS_CHANGED, []))
    return questions


def _withhold_letter(findings: Findings, result: worker.JobResult) -> None:
    """Make the findings provisional if a question is open. One about other charges holds up no claim for calls."""
    is_provisional = bool(findings.questions)
    if result.charges_question is not None:
        findings.questions.append(result.charges_question)
        is_provisional |= not result.has_claim
    if is_provisional and findings.has_package:
        findings.tone = "provisional"
        findings.has_package = False
        findings.package_note = _NO_LETTER


async def _refuse(runner: ChainRunner, partner: str, outcome: Outcome, choices: Choices) -> CheckResult:
    """Return a refusal. It names any dropped days, because the check takes them for days without calls."""
    if (follower := runner.settlement.follower) is not None:
        query = "SELECT max(day) FROM book.dropped_day WHERE partner = ?"
        ((day,),) = await asyncio.to_thread(follower.tables.fetch_rows, query, [partner])
        if day is not None:
            note = f"Billed calls until {format_day(day)} were dropped. Ask your operator if you need them."
            outcome = msgspec.structs.replace(outcome, refusal=f"{outcome.refusal} {note}")
    return CheckResult(None, _with_controls(outcome, choices))


def _copy_file(file: SupplierFile, path: Path) -> str:
    """Write the supplier's file, and return its SHA-256."""
    file.copy_to(path)
    with path.open("rb") as copy:
        return file_digest(copy, "sha256").hexdigest()


def _ask_about_decks(
    runner: ChainRunner, profile: PartnerProfile, prepared: _Prepared, result: worker.JobResult, answers: Sequence[str]
) -> list[Question]:
    """Save the answers about rate decks, and return what is still open. Agreed rates leave nothing open."""
    if runner.accounts is None:
        return []
    uploads = uploads_in_force(prepared.agreements, result.span_ms, prepared.products)
    if result.is_rounded_up:
        question_earlier_decks(profile, uploads)
    answer_deck_questions(profile, answers)
    # In any other unit, the rates would be at least sixty times higher or lower than the invoice's.
    lower, higher = sorted((result.amount_ours, result.amount_theirs))
    settled = [RATE_UNIT] if result.kind == "invoice" and higher < 2 * lower else []
    return list(deck_questions(profile, uploads, prepared.job.choices, prepared.account_zone, settled=settled))


def _with_controls(outcome: Outcome, choices: Choices) -> dict[str, Any]:
    """Return an outcome with the controls that its messages name or that are in use. The page has its own period."""
    text = msgspec.json.encode(outcome).decode()
    fields = {*_USUAL_CONTROLS, *msgspec.to_builtins(choices)}
    controls = [
        control
        for control in page_controls()
        if control.kind != "period"
        and (control.field in fields or f"“{control.label}" in text or f"{control.label}: " in outcome.refusal)
    ]
    return {
        **msgspec.to_builtins(outcome),
        "controls": msgspec.to_builtins(controls),
        "choices": msgspec.to_builtins(choices),
    }


def _logged_erasures(runner: ChainRunner, vault: Vault, partner: str) -> list[object]:
    with vaults_of(runner, vault, partner) as vaults:
        return [searched.erasure.logged_erasures() for searched in vaults]


def _address_letter(runner: ChainRunner, partner: str) -> WritePackage:
    """Return the names and addresses of the dispute letter. Damaged company details do not prevent a check."""
    carrier = runner.chain.carrier
    addresses = {}
    with suppress(StoreError):
        addresses = read_addresses(carrier.path, (carrier.name, partner))
    title = journal.listing.title if (journal := runner.journal_of(partner)) is not None else ""
    address = addresses.get(partner, "")
    supplier = address if address.startswith(title) else f"{title}\n{address}"
    return WritePackage(sender=addresses.get(carrier.name, carrier.name), supplier=supplier or partner)


def _read_fees(runner: ChainRunner, partner: str) -> list[SupplierFee] | None:
    """Return a supplier's booked and scheduled fees. Damaged books do not prevent a check of the calls."""
    try:
        books = BooksFile(runner.chain.carrier.path).read()
    except StoreError:
        return None
    entries = with_due_fees(books, now_ms() // DAY_MS + SCHEDULED_DAYS).entries_in_force
    fees = (entry for entry in entries if (entry.partner, entry.kind, entry.creditor) == (partner, "fee", "partner"))
    return [SupplierFee(fee.currency, fee.periods[0][1], fee.face_amount) for fee in fees]


def _read_signed(follower: AccountFollower, partner: str) -> list[SignedAmount]:
    """Return the statements in force that a partner has signed too."""
    if not follower.settlement.form.needs_approval:
        return []
    history = read_history(follower.settlement, partner, follower.tables)
    statements = (history.find(each.digest) for each in Books(0, statements=history.agreed).in_force)
    return [
        SignedAmount(period.days, period.currency, period.cost, period.revenue)
        for sent in filter(None, statements)
        for period in make_periods(statement_lines(sent.statement, sent.details), sent.days, partner)
    ]


def _with_earlier_answers(
    request: CheckSettings, checks: Sequence[CheckSummary], digest: str, is_accepted: Callable[[CheckSummary], bool]
) -> CheckSettings:
    """Return a request with what was answered when the same file was last checked, if its invoice has been accepted.

    Until then, checking a file again is the way to change an answer.
    """
    same_file = [check for check in checks if (check.partner, check.file_digest) == (request.partner, digest)]
    if not same_file or not is_accepted(earlier := same_file[-1]):
        return request
    period = {"period": earlier.entered_period} if earlier.entered_period else {}
    return msgspec.structs.replace(
        request,
        kind=request.kind or earlier.kind,
        choices=period | request.choices,
        answers=(*(answer for answer in earlier.answers if answer not in request.answers), *request.answers),
        invoice_number=request.invoice_number or earlier.invoice_number,
    )


def _prepare(
    runner: ChainRunner,
    request: CheckSettings,
    choices: Choices,
    path: Path,
    *,
    show: ShowProgress,
    loop: asyncio.AbstractEventLoop,
) -> _Prepared:
    """Write our calls and the rates beside the supplier's file, and return the job."""
    follower = runner.settlement.follower
    running = runner.running
    agent = runner.agent
    partner = request.partner
    if follower is None or running is None or agent is None:
        raise ServiceDown("this chain is not running", hint=_RETRY)
    agreements = _read_current_terms(runner, follower, partner, running.node.engine.final.height)

    async def read_transaction(tx_id: str) -> list[bytes]:
        try:
            return find_transaction(running.node, bytes.fromhex(tx_id))[1].items
        except NotFound:
            return []

    def keys_of(tx_id: str, indexes: Sequence[int]) -> list[bytes]:
        if keys := moved.get(tx_id):
            return [keys[index] for index in indexes]
        if items := asyncio.run_coroutine_threadsafe(read_transaction(tx_id), loop).result():
            return record_keys(runner.chain.carrier.name, read_records([items[index] for index in indexes]))
        return [b""] * len(indexes)

    zone = follower.billing_zones()[partner]
    choices = msgspec.structs.replace(choices, timezone=choices.timezone or zone, memory_mib=0)
    job = worker.Job(
        file=path.name,
        kind=request.kind,
        choices=choices,
        letter=msgspec.structs.replace(_address_letter(runner, partner), reference=request.invoice_number),
        answers=request.answers,
        fees=_read_fees(runner, partner),
        signed=_read_signed(follower, partner),
    )
    folder = path.parent
    period = choices.checked().period
    if not period and request.kind != "invoice" and AccountCalls(follower.tables, partner, "").are_worth_narrowing:
        # A first run only finds the file's days, so that not all calls of a large account have to be written.
        search = msgspec.structs.replace(job, finds_days=True)
        days = asyncio.run_coroutine_threadsafe(_run(search, folder, show), loop).result().days
        period = f"{days[0]}..{days[1]}" if days else ""
    with follower.tables.snapshot() as tables:
        calls = AccountCalls(tables, partner, period)
        rate_by = find_rated_number(agreements, calls)
        write_rates(RateTable(folder / worker.RATES_FILE), agreements, calls.span_ms, calls.products, rate_by=rate_by)
        if rate_by and calls.ported_spans:
            # An answer that was saved with an earlier check must not contradict the account.
            job = msgspec.structs.replace(job, choices=msgspec.structs.replace(choices, rate_by=""))
        moved = read_moved_keys(runner.journal_of(partner), calls.span_ms)
        with vaults_of(runner, agent.vault, partner) as vaults:
            unknown = calls.write(folder / worker.CALLS_FILE, vaults, keys_of, show)
        times = calls.read_times()
        totals = CallTotals.read(tables, partner)
    return _Prepared(
        job, unknown, agreements=agreements, products=calls.products, account_zone=zone, times=times, totals=totals
    )


def _read_current_terms(
    runner: ChainRunner, follower: AccountFollower, partner: str, final_height: int
) -> list[PartnerTerms]:
    """Return a partner's agreements, once its calls are read and priced by them. Raises ServiceDown, ConfigError."""
    if not follower.wait_until_synced(final_height, SYNC_WAIT_S):
        raise ServiceDown("the account's calls are still being read", hint=_RETRY)
    if not (agreements := follower.terms_with(partner)):
        raise ConfigError(f"there is no account with {partner} on this chain")
    if find_unapplied(follower.tables, agreements):
        raise ServiceDown("the account's calls are still being priced again", hint=_RETRY)
    if agreements[-1].schedule is not None:
        schedule = OwnRates(runner.chain.carrier, partner).read_schedule()
        agreements[-1] = dataclasses.replace(agreements[-1], schedule=schedule)
    return agreements


async def _run(job: worker.Job, folder: Path, show: ShowProgress) -> worker.JobResult:
    results = run_in_process(worker.__name__, folder, job, show)
    try:
        async with asyncio.timeout(RUN_MINUTES_MAX * 60), aclosing(results):
            return msgspec.msgpack.decode(await anext(results), type=worker.JobResult)
    except TimeoutError:
        refusal = f"The check was stopped after {RUN_MINUTES_MAX} minutes. Try a shorter period."
    except ServiceDown as error:
        refusal = page_error(error)
    return worker.JobResult(Outcome(refusal=refusal))


def _summarise(request: CheckSettings, result: worker.JobResult, digest: str, actor: str) -> CheckSummary:
    findings = result.outcome.findings
    assert findings is not None
    assert result.kind is not None
    assert result.days is not None
    is_disputed = result.has_claim or result.disputed_charges
    first, last = ((day - EPOCH).days for day in result.days)
    net_total = format_total(result.amount_theirs + result.other_charges, iso_places(result.currency))
    return CheckSummary(
        id=secrets.token_hex(8),
        partner=request.partner,
        kind=result.kind,
        file_digest=digest,
        first_day=result.days[0],
        last_day=result.days[1],
        currency=result.currency,
        amount_theirs=format_total(result.amount_theirs),
        amount_ours=format_total(result.amount_ours),
        difference=format_total(result.amount_theirs - result.amount_ours),
        state="provisional" if not findings.has_package else "disputed" if is_disputed else "clear",
        has_package=findings.has_package,
        checked_by=actor,
        checked_ms=now_ms(),
        period=format_period((first, last)),
        net_total=net_total if result.kind == "invoice" else "",
        disputed_charges=format_total(result.disputed_charges) if result.disputed_charges else "",
        invoice_number=findings.invoice_number if result.kind == "invoice" else "",
        answers=request.answers,
        entered_period=request.choices.get("period") or "",
    )

"""Signs what users confirm on the settlement pages: statements, dispute steps, corrections, notes and rate notices.

Source: docs/operate/settlement-service.md, "In the browser".
"""

import re
import secrets
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.corrections.corrections import RecordChange, read_changes, send_corrections
from ledgerd.carrier.billing.corrections.rerouting import find_rerouting, preview_rerouting, send_rerouting
from ledgerd.carrier.billing.corrections.time_shifts import ShiftRequest, send_shift
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.views import CorrectionView, NoteView, ReroutingView
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.service.account_api.page_errors import NoSuchObject
from ledgerd.carrier.service.account_api.page_requests import Upload, WebPageRequest
from ledgerd.carrier.service.account_api.stated_balances import StatedBalance, send_or_agree_to_statement
from ledgerd.carrier.service.router_client import RouterClient
from ledgerd.carrier.settlement.agreements.rates import NoticeDetails, describe_notice, draft_notice, send_notice
from ledgerd.carrier.settlement.calls.disputed_calls import CallFilter
from ledgerd.carrier.settlement.disputes.disputes import Dispute, answer_dispute, open_dispute
from ledgerd.carrier.settlement.disputes.notes import answer_note, propose_note
from ledgerd.carrier.settlement.statements.shared_accounts import require_shared
from ledgerd.rating.periods import parse_period_days

FINISHED_TASKS_MAX: Final = 64
"""Number of finished tasks whose results are kept."""
RATE_CHANGES_MAX: Final = 1_000
"""Number of changes of a rate notice that a page lists."""


def _change_statement(settlement: AccountLog, tables: DatabaseReader, request: WebPageRequest) -> StatedBalance:
    assert request.balance is not None
    balance = send_or_agree_to_statement(settlement, tables, request.balance, request.actor)
    step = request.balance.step
    partner = request.balance.partner
    period = request.balance.period
    get_log("ledger-settle").info(
        "balance step submitted from explorer", step=step, partner=partner, period=period, actor=request.actor
    )
    return balance


def _change_dispute(settlement: AccountLog, tables: DatabaseReader, request: WebPageRequest) -> Dispute:
    claim = request.claim
    step = request.step
    actor = request.actor
    if claim is not None:
        dispute = open_dispute(
            require_shared(settlement, claim.partner),
            tables,
            claim.partner,
            parse_period_days(claim.period),
            claim.reason,
            CallFilter(claim.outcome, claim.destination, claim.direction),
            amount=claim.amount,
            comment=claim.words,
            records=claim.records,
            actor=actor,
        )
    else:
        assert step is not None
        dispute = answer_dispute(
            require_shared(settlement),
            request.dispute_id,
            step.step,
            amount=step.amount,
            comment=step.words,
            actor=actor,
        )
    get_log("ledger-settle").info(
        "dispute step submitted from explorer", dispute=dispute.id, stage=dispute.stage, actor=actor
    )
    return dispute


def _correct(settlement: AccountLog, tables: DatabaseReader, request: WebPageRequest) -> list[CorrectionView]:
    """Send the corrections of a request, and return them once they are final."""
    correction = request.correction
    assert correction is not None
    if correction.kind == "shift":
        shift = ShiftRequest(correction.shift, correction.since, correction.until)
        partner = correction.partner
        days = request.days
        return send_shift(settlement, tables, partner, days, shift, reason=correction.reason, actor=request.actor)
    changes = [RecordChange(change.record, "", change.seconds) for change in correction.changes]
    if correction.file is not None:
        with uploaded_file(correction.file) as path:
            changes = read_changes(path, correction.kind)
    return send_corrections(
        settlement,
        tables,
        correction.partner,
        request.days,
        changes,
        kind=correction.kind,
        reason=correction.reason,
        actor=request.actor,
    )


def reroute(
    settlement: AccountLog, tables: DatabaseReader, agents: AgentQueries, request: WebPageRequest
) -> ReroutingView:
    """Apply the current trunks to the calls of a period, or only count them."""
    assert request.reroute is not None
    router = RouterClient(settlement)
    found = find_rerouting(
        settlement,
        tables,
        agents.agents,
        request.reroute.partner,
        request.days,
        router=router,
        may_be_empty=request.reroute.may_be_empty,
    )
    if request.reroute.is_preview:
        return preview_rerouting(router, found)
    return send_rerouting(settlement, router, found, reason=request.reroute.reason, actor=request.actor)


def _change_note(settlement: AccountLog, _tables: DatabaseReader, request: WebPageRequest) -> NoteView:
    note = request.note
    step = request.note_step
    actor = request.actor
    if step is not None:
        return answer_note(
            require_shared(settlement, request.partner),
            request.partner,
            request.subject,
            step.step,
            amount=step.amount,
            actor=actor,
        )
    assert note is not None
    return propose_note(
        require_shared(settlement, note.partner),
        note.partner,
        request.days,
        kind=note.kind,
        amount=note.amount,
        comment=note.words,
        currency=note.currency,
        actor=actor,
    )


def _send_rates(log: AccountLog, tables: DatabaseReader, request: WebPageRequest) -> NoticeDetails:
    rates = request.rates
    assert rates is not None
    settlement = require_shared(log, rates.partner)
    with uploaded_file(rates.file) as path:
        draft = draft_notice(
            settlement,
            rates.partner,
            path,
            rates.effective,
            is_complete=rates.is_complete,
            actor=request.actor,
            product=rates.product,
        )
    notice = draft.notice if rates.is_preview else send_notice(settlement, draft)
    return describe_notice(tables, notice, draft.notes, RATE_CHANGES_MAX)


@contextmanager
def uploaded_file(upload: Upload) -> Iterator[Path]:
    """Write an upload to a temporary file. Errors name the user's file, not the temporary one."""
    name = re.sub(r"[^A-Za-z0-9._-]", "_", upload.name)[-100:].lstrip(".") or "upload"
    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder:
        path = Path(folder, name)
        path.write_bytes(upload.data)
        try:
            yield path
        except LedgerError as error:
            for part in ("what", "where", "expected", "actual"):
                setattr(error, part, getattr(error, part).replace(f"{folder}/", ""))
            raise


SIGNERS: Final[dict[str, Callable[[AccountLog, DatabaseReader, WebPageRequest], object]]] = {
    "state": _change_statement,
    "open": _change_dispute,
    "answer": _change_dispute,
    "correct": _correct,
    "note": _change_note,
    "note-step": _change_note,
    "send-rates": _send_rates,
}
"""By ``WebPageRequest.view``: the function that signs, and returns the new state once it is final."""


class SigningQueue:
    """Runs tasks that sign a transaction, one after another.

    A task may take minutes. Clients wait for some time, and can then ask for the result again with the task's id.
    """

    def __init__(self) -> None:
        self._tasks: dict[str, Future[msgspec.Raw]] = {}
        self._lock = threading.Lock()

    def start_task(self, sign: Callable[[], msgspec.Raw]) -> str:
        """Start a task that calls ``sign``, and return its id."""
        task_id = secrets.token_hex(16)
        task = Future[msgspec.Raw]()
        for old in [name for name, known in list(self._tasks.items()) if known.done()][: -FINISHED_TASKS_MAX + 1]:
            self._tasks.pop(old, None)
        self._tasks[task_id] = task

        def run() -> None:
            try:
                # Tasks run one after another, so that pressing a button twice does not sign twice.
                with self._lock:
                    task.set_result(sign())
            except BaseException as error:  # noqa: BLE001 - whoever waits is told
                # Log the error as well, because the client may no longer be waiting.
                get_log("ledger-settle").warning("signing for explorer failed", task=task_id, error=str(error))
                task.set_exception(error)

        # daemon: a service that stops does not wait until transactions are final.
        threading.Thread(target=run, name="signing", daemon=True).start()
        return task_id

    def wait(self, task_id: str, wait_s: float) -> msgspec.Raw | None:
        """Return the result of a task, None if it takes longer. Raises the task's error, and NoSuchObject."""
        task = self._tasks.get(task_id)
        if task is None:
            hint = "Reload the page to see the result"
            raise NoSuchObject("task not found", where="task", hint=hint)
        try:
            return task.result(wait_s)
        except TimeoutError:
            if task.done():
                raise
            return None

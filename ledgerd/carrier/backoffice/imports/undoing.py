"""Undoes imports in the background, in steps that can each be repeated, so that an undo continues after a crash.

1. ``asked``: the file's rows that still wait anywhere are dropped, and the others reach their accounts. The calls that
   another export has in the same form pass to that file. One commit then
   lists its records, makes the router forget its calls, and opens a task for each call that another source had too.
2. ``released``: the listed records are withdrawn, and the CDRs that were doubtful because of them are retried.

Source: docs/connect/import.md, "Undo an import".
"""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from ledger.errors import ConfigError, FieldError, LedgerError, StoreError
from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent, letters_file
from ledgerd.base.http.errors import NotFound
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks, wait_for_event
from ledgerd.carrier.backoffice.imports.import_progress import format_file_id, is_same_file
from ledgerd.carrier.backoffice.imports.running_imports import RunningImports, describe_failure
from ledgerd.carrier.backoffice.imports.undone_records import FoundSide, RecordFinder, follower_of
from ledgerd.carrier.billing.corrections.corrections import RECORDS_MAX, ChangedRecord, send_changed_records
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from ledgerd.carrier.billing.statements.account_log import open_account
from ledgerd.carrier.billing.sums.account_calls import require_calls
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.mediation.duplicates.delivered_calls import WithdrawnSide
from ledgerd.carrier.mediation.duplicates.same_call import DOUBT
from ledgerd.carrier.mediation.duplicates.sightings import Sighting
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.file_log import SourceFile, Undo
from ledgerd.carrier.mediation.sources.file_release import FileRelease, UndoneRecord, forget_joined_parts
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.chain_runner import ChainRunner

POLL_S: Final = 0.5
RETRY_S: Final = 5.0
ARRIVAL_MS_MAX: Final = 60_000
"""How long an undo waits for calls that are on their way to an account, before it reports the delay."""
REASON_FOR_PARTNERS: Final = "An import of call records was undone"
"""A partner that runs ledgerd sees this, because the user's reason may name another."""
_BY_NOTE: Final = "Withdraw the other calls with a correction, and settle these with a note"


class _RefusedError(ConfigError):
    """An import has records that can no longer be withdrawn."""


class Undoer:
    """Undoes one file at a time.

    Attributes:
        refusals: by file, why its last undo was given up before it had changed anything.
    """

    def __init__(self, service: CarrierService, imports: RunningImports) -> None:
        self._service = service
        self._imports = imports
        self._due = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self.refusals: dict[int, LedgerError] = {}

    async def start(self, _app: web.Application) -> None:
        """Continue the undos that have begun, and wait for further ones."""
        self._task = run_in_background(self._run())

    async def stop(self, _app: web.Application) -> None:
        """Stop. The next start continues."""
        await cancel_tasks(self._task)

    async def begin(self, number: int, *, reason: str, actor: str) -> None:
        """Note that a file is to be undone, unless it is being undone. Raises LedgerError."""
        self.refusals.pop(number, None)
        if name := await self._service.read_router(partial(_note_undo, number, reason, actor)):
            self._due.set()
            text = f"Began to undo the import {name}: {reason}"
            await asyncio.to_thread(record_activity, self._service.carrier, "books", text)

    async def _run(self) -> None:
        while True:
            self._due.clear()
            is_delayed = True
            with suppress(StoreError):
                files = await self._service.read_router(lambda router: router.store.sources.files.files())
                is_delayed = not all([await self._attempt(file) for file in files.values() if file.is_undoing])
            await wait_for_event(self._due, RETRY_S if is_delayed else None)

    async def _attempt(self, file: SourceFile) -> bool:
        """Take the remaining steps of an undo; return False if it has to be tried again."""
        service = self._service
        try:
            await _UndoSteps(service, self._imports, file).complete()
        except _RefusedError as error:
            self.refusals[file.number] = error
            await service.read_router(partial(_change_undo, file.number, None))
        except Exception as error:  # noqa: BLE001 - one undo that fails must not end the others
            problem = service.router.store.sources.files.delays[file.number] = describe_failure(error)
            get_log("service").warning("undo delayed", error=problem, exc_info=not isinstance(error, LedgerError))
            return False
        service.router.store.sources.files.delays.pop(file.number, None)
        return True


def _note_undo(number: int, reason: str, actor: str, router: Router) -> str:
    """Return the ID and the name of the file; empty if it is being undone already."""
    sources = router.store.sources
    file = sources.files.files().get(number)
    rows = sources.counts.read_rows(number)
    if file is None and not rows:
        raise NotFound("no such import", where="file_id", actual=format_file_id(number))
    file = file or SourceFile(number=number, source=rows[0].source, changed_ms=0)
    if file.is_undoing:
        return ""
    if file.undo is not None and not rows:
        raise FieldError("this import is already undone", where="file_id", actual=format_file_id(number))
    _, calls, seconds = sources.counts.count_calls(number)
    sources.files.save(
        replace(file, changed_ms=now_ms(), undo=Undo(reason=reason, actor=actor, calls=calls, seconds=seconds))
    )
    return f"{format_file_id(number)} ({file.name})" if file.name else format_file_id(number)


def _change_undo(number: int, undo: Undo | None, router: Router) -> None:
    router.store.sources.files.save(replace(router.store.sources.files.files()[number], changed_ms=now_ms(), undo=undo))


class _UndoSteps:
    """One attempt to complete an undo. Methods raise LedgerError."""

    def __init__(self, service: CarrierService, imports: RunningImports, file: SourceFile) -> None:
        assert file.undo is not None
        self._service = service
        self._imports = imports
        self._file = file
        self._undo = file.undo
        self._withdrawn_copies = list[Sighting]()

    def _release_in(self, router: Router) -> FileRelease:
        return FileRelease(router.vault, router.store.earlier.delivered, router.store.sources, self._file.number)

    async def complete(self) -> None:
        """Take the remaining steps."""
        service = self._service
        if self._undo.step == "asked":
            await self._check_accounts()
            await self._imports.stop(self._file)
            await self._drop_waiting_rows()
            await self._wait_for_arrival(await self._check_accounts())
        # A change of trunks must not pass one of the calls on meanwhile.
        async with service.moves_lock:
            if self._undo.step == "asked":
                async with service.paused_router() as router:
                    await asyncio.to_thread(self._release_in(router).hand_over)
                await asyncio.to_thread(self._list_records, service.router, dict(service.chains))
                async with service.paused_router() as router:
                    await asyncio.to_thread(self._release, router)
            await asyncio.to_thread(self._withdraw, service.router, dict(service.chains))
        await service.read_router(_retry_voided)
        await service.read_router(partial(_change_undo, self._file.number, replace(self._undo, step="done")))

    async def _check_accounts(self) -> set[str]:
        """List the file's CDRs, and return their chains if all their records can be withdrawn."""
        release = await self._service.read_router(self._release_in)
        await asyncio.to_thread(release.begin)
        accounts, span_ms = await asyncio.to_thread(release.describe)
        for chain, partner in sorted(accounts):
            if self._service.router.store.earlier.vaults.is_retired(chain):
                raise _RefusedError(f"some of its calls are on the closed chain {chain}", hint=_BY_NOTE)
            await asyncio.to_thread(_check_account, dict(self._service.chains), chain, partner, span_ms)
        return {chain for chain, _ in accounts}

    async def _drop_waiting_rows(self) -> None:
        """Drop the rows in the order in which they may move on: from the dead letters to the spool, and to the held."""
        service = self._service
        after = 0
        await service.read_router(partial(self._drop_letters, [service.carrier.spool]))
        await service.router.route_received()
        async with service.paused_router() as router:
            await asyncio.to_thread(self._release_in(router).drop_parts, router.parts)
        while True:
            async with service.paused_router() as router:
                after = await asyncio.to_thread(self._release_in(router).drop_held, router.store.held, after, now_ms())
            if not after:
                return

    def _drop_letters(self, spools: Collection[Path], router: Router) -> None:
        release = self._release_in(router)
        for spool in (spool for spool in spools if is_present(letters_file(spool))):
            with closing(DeadLetterQueue(spool)) as letters:
                own = [letter.id for letter in letters if release.has_document(letter.kind, letter.data)]
                letters.add([QueueEvent("dropped", letter_id, now_ms()) for letter_id in own])

    async def _wait_for_arrival(self, chains: Collection[str]) -> None:
        """Wait until the accounts have all that the router has delivered so far."""
        delivered_ms = now_ms()
        for chain in chains:
            follower_of(self._service.chains, chain)
            while True:
                since_ms = (await count_chain(self._service.chains[chain], (0, 0))).pending_since_ms
                if since_ms is None or since_ms > delivered_ms:
                    break
                if now_ms() - delivered_ms > ARRIVAL_MS_MAX:
                    raise StoreError(f"some of its calls have not reached their accounts on the chain {chain} yet")
                await asyncio.sleep(POLL_S)

    def _list_records(self, router: Router, runners: Mapping[str, ChainRunner]) -> None:
        """List the records to withdraw, and end the moves of their calls."""
        release = self._release_in(router)
        keys = router.store.earlier.delivered.keys
        undo = self._undo = replace(self._undo, withdrawn=0, unfound=0)

        def add(sides: list[FoundSide]) -> None:
            records = [side.record for side in sides if side.record and (side.has_moved or not side.is_withdrawn)]
            release.add_records(records)
            undo.withdrawn += sum(bool(side.record) and not side.is_withdrawn for side in sides)
            undo.unfound += sum(side.record is None and side.sighting.cdr.talk_ms > 0 for side in sides)
            _end_moves(router, sides)

        finder = RecordFinder(runners, keys)
        for sightings in release.sightings():
            add(list(finder.find(sightings)))
        listed = list(RecordFinder(runners, keys).find(release.listed_copies()))
        withdrawn = {side.sighting for side in listed if side.is_withdrawn and not side.has_moved}
        self._withdrawn_copies = list(withdrawn)
        add([side for side in listed if side.sighting in withdrawn])

    def _release(self, router: Router) -> None:
        """Take the step from ``asked`` to ``released``, while the router is paused."""
        release = self._release_in(router)
        log = router.store.sources.files
        number = self._file.number
        if release.collect():
            raise StoreError("rows of the file are still arriving")
        runners = list(self._service.chains.values())
        self._drop_letters([router.directory, *(runner.chain.spool for runner in runners)], router)
        if parts := [
            rows.read_ms for rows in router.store.sources.counts.read_rows(number) if rows.fate == "incomplete"
        ]:
            for vault in (router.vault, *(agent.vault for runner in runners if (agent := runner.agent))):
                forget_joined_parts(vault, max(parts) + ARRIVAL_MS_MAX)
        undo = replace(self._undo, step="released")
        file = replace(log.files()[number], is_complete=False, unreadable=0, skipped=0, undo=undo)
        runs = [run.id for run in log.runs() if is_same_file(file, run)]
        with router.vault.transaction() as db:
            release.release(db, self._withdrawn_copies)
            log.write(db, file, ended=runs)
        self._undo = undo
        router.store.copies.save()

    def _withdraw(self, router: Router, runners: Mapping[str, ChainRunner]) -> None:
        release = self._release_in(router)
        for chain, partner in release.accounts():
            records = release.records_in(chain, partner)
            withdraw_records(runners, records, reason=self._undo.reason, actor=self._undo.actor)
            release.finish_account(chain, partner)


def _check_account(runners: Mapping[str, ChainRunner], chain: str, partner: str, span_ms: tuple[int, int]) -> None:
    follower = follower_of(runners, chain)
    with open_account(follower.settlement, follower.tables, partner, wait_s=0) as account:
        if span_ms[0] < account.final_before_day * DAY_MS:
            raise _RefusedError(f"the link keys for some of its calls with {partner} were deleted", hint=_BY_NOTE)
        try:
            require_calls(account.tables, partner, *span_ms)
        except ConfigError as error:
            raise _RefusedError(error.what, hint=error.hint_text) from None


def _end_moves(router: Router, sides: Collection[FoundSide]) -> None:
    """Forget that calls are, or were, on their way from one account to another."""
    records = {side.record for side in sides if side.record}
    moves = router.store.moves.find({record.setup_ms for record in records}).values()
    if ended := [m.key for m in moves if UndoneRecord(m.chain, m.partner, m.call.place, m.call.setup_ms) in records]:
        router.store.moves.save([], ended)
    router.store.earlier.delivered.restore(
        [
            WithdrawnSide(record.setup_ms, -(-side.sighting.cdr.talk_ms // 1000), record.partner)
            for side in sides
            if side.is_withdrawn and (record := side.record)
        ]
    )


def withdraw_records(
    runners: Mapping[str, ChainRunner],
    records: list[UndoneRecord],
    *,
    reason: str,
    actor: str,
    reason_for_partners: str = REASON_FOR_PARTNERS,
) -> None:
    """Withdraw records of one account, except those that an interrupted attempt has withdrawn."""
    log = follower_of(runners, records[0].chain).settlement
    partner = records[0].partner
    amendments = log.read_corrections(partner).amendments()
    withdrawn = {name for name, each in amendments.items() if each.talk_ms == 0 and not each.moved_talk_ms}
    changed = [ChangedRecord(each.place, each.setup_ms, 0) for each in records if (True, each.place) not in withdrawn]
    changed.sort(key=lambda record: record.start_ms)
    reason = reason if log.is_private else reason_for_partners
    for part in batched(changed, RECORDS_MAX, strict=False):
        send_changed_records(log, partner, part, CorrectionKind.WITHDRAW, reason=reason, actor=actor)


def _retry_voided(router: Router) -> None:
    """Retry the possible duplicates whose recorded calls are gone."""
    with closing(DeadLetterQueue(router.directory)) as letters:
        doubtful = (letter for letter in letters if letter.reason.startswith(DOUBT))
        ids = {letter.data: letter.id for letter in doubtful if not letters.is_retry_wanted(letter.id)}
        voided = router.store.earlier.delivered.doubts.voided(ids)
        letters.add([QueueEvent("retry", letter_id, now_ms()) for data, letter_id in ids.items() if data in voided])


UNDOER: Final = web.AppKey("undoer", Undoer)

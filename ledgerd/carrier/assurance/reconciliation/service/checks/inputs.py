"""Checks the imports and the watched files: whether all their rows were read, and whether they were read correctly.

Source: docs/settle/closing.md, "Facts".
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.agent.sources.watched_files import FolderSettings, FollowedFileSettings, parse_file_watch_settings
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.backoffice.imports.checks.charge_figures import describe_figures, value_differences
from ledgerd.carrier.backoffice.imports.checks.later_comparison import compare_accounts_again, compare_waiting_charges
from ledgerd.carrier.backoffice.imports.checks.removed_files import find_removed_files
from ledgerd.carrier.backoffice.imports.checks.unread_files import (
    ROW_BYTES,
    Problem,
    UnreadFile,
    digest_of,
    estimate_rows,
    find_unread_files,
    name_of_input,
)
from ledgerd.carrier.backoffice.imports.source_list import STOPPED, is_resumable
from ledgerd.carrier.billing.findings import NAMES_MAX, Finding, Question, format_minute, list_names, question_id
from ledgerd.carrier.installation.reconciliation import ItemKind, Size
from ledgerd.carrier.mediation.routed_calls.manifests import RowSource
from ledgerd.carrier.mediation.sources.doubts import StoredAccount
from ledgerd.carrier.mediation.sources.dropped_copies import DroppedGroup
from ledgerd.carrier.mediation.sources.file_log import FailedFile, ImportRun, without_numbers
from ledgerd.carrier.mediation.sources.source_counts import HourCount, source_name
from ledgerd.cdr.files.file_summary import CallDoubt, DoubtSubject
from ledgerd.cdr.rows.export_ids import FILE_BITS

_FILE_TEXTS: Final[dict[Problem, str]] = {
    "failed": "{files} in the watched folder '{watch}' could not be read to the end. Each file is in failed/, beside "
    "its reason. Fix the cause and move it back, or import it. If a good copy has since been read under the same name, "
    "delete the one in failed/.",
    "unmatched": "{files} in the watched folder '{watch}' may contain calls, but will not be read. Import each file, "
    "or rename or move it so that it matches the folder's pattern.",
    "empty": "Nothing was found in {files} in the watched folder '{watch}', not even column names, so a transfer may "
    "have failed. Send each file again, then remove the empty one from done/.",
    "stuck": "{files} in the watched folder '{watch}' should have been read by now. Check the permissions, and the "
    "service log.",
}
_DOUBT_TEXTS: Final[dict[DoubtSubject, str]] = {
    "short_numbers": "Answered calls to names or to numbers of up to six digits, such as extensions and short codes, "
    "were skipped in {source}. If a partner is charged for them, add a credit or debit note, or import them with "
    "their full numbers.",
    "ringing": "The durations in {source} seem to include ringing, which is then billed as talk time. If the switch "
    "can export answer times or talk times, undo these files and import them with that column.",
    "talk_time": "Nothing shows whether the durations in {source} include ringing, so they are billed as talk time. "
    "Compare one call with the switch. Confirm if they are talk time, or if ringing is to be billed. Otherwise undo "
    "these files, and import them with answer times or talk times. The value is that of ten seconds for each call.",
    "charges": "The switch's own charges or billed durations in {source} differ from those by your rates. Check the "
    "columns, trunks and rates. The import preview of a file shows both amounts by account and day.",
    "zero_durations": "Many calls in {source} have an answer time, but no duration. They count as answered, so any "
    "minimum duration or connection fee is billed. If they failed, undo these files, and import them with a status "
    "column or with a filter that excludes these rows.",
    "outcomes": "Some rows of {source} have a duration and an unknown status or record type, which differs from that "
    "of other calls. They are billed as answered calls. If they are not, undo these files, and import them with a "
    "filter that excludes these rows.",
    "both_legs": "{source} has both legs of some calls, as an inbound and an outbound row, and names no trunks. Both "
    "rows are billed to the same partner. Undo these files, and import them with a filter for one direction.",
    "uncertain_durations": "Some calls in {source} may be billed too long: a timer ended them without a BYE, or they "
    "are from Kamailio's acc module, which includes ringing unless cdr_start_on_confirmed is 1. If so, undo these "
    "files, and import them with the real durations.",
}


def find_unfinished_imports(facts: Facts) -> Iterator[Finding]:
    """Find the imports that are still running, or have stopped."""
    log = facts.router.store.sources.files
    for run in log.runs():
        is_running = is_resumable(facts.router, run)
        delay = log.delays.get(run.id, "")
        if is_running:
            text = f"The import of {run.name} is waiting, and continues by itself. {delay}"
        else:
            text = f"The import of {run.name} did not finish. {run.problem or STOPPED} Import the file again."
        question = Question(
            id=question_id("import", run.id),
            source=facts.files[run.file].source if run.file in facts.files else "",
            text=text,
            confirm=None if is_running else partial(log.save, ended=[run.id]),
        )
        kind: ItemKind = "waiting" if is_running and not delay else "unfinished_import"
        yield Finding(kind, "", 0, run.began_ms, _size_of_rest(facts, run), question=question)


def _size_of_rest(facts: Facts, run: ImportRun) -> Size:
    stored = facts.router.store.sources.counts.count_calls(run.file) if run.file else HourCount(0, 0, 0)
    if stored.calls and 0 < run.percent < 100:
        left = (100 - run.percent) / run.percent
        return Size(max(round(stored.calls * left), 1), round(stored.seconds * left))
    return facts.size_of_rows(max(run.size * (100 - run.percent) // 100 // ROW_BYTES, 1))


def find_unfinished_undos(facts: Facts) -> Iterator[Finding]:
    """Find the imports that are still being undone."""
    for number, file in facts.files.items():
        if file.undo is not None and file.is_undoing:
            delay = facts.router.store.sources.files.delays.get(number, "")
            text = f"Undoing the import of {facts.name_of(number)} is delayed, and continues by itself. {delay}"
            question = Question(question_id("undo", number), file.source, text)
            size = Size(max(file.undo.calls, 1), file.undo.seconds)
            yield Finding("undoing" if delay else "waiting", "", 0, facts.now_ms, size, question=question)


async def find_unread_watched_files(facts: Facts) -> AsyncIterator[Finding]:
    """Find the files in watched directories whose calls have not all been stored."""
    service = facts.service
    tables = service.platform.watch.items()
    watches = [parse_file_watch_settings(name, table) for name, table in tables if {"directory", "follow"} & set(table)]
    failing = {state.name for state in await facts.read_sources() if state.state == "failing"}
    for finding in await service.read_router(lambda _: list(_about_watches(facts, watches, failing))):
        # A file that failed long ago stops only the periods of its time.
        yield finding._replace(is_task=finding.kind == "waiting" or finding.until_ms > facts.days[0] * DAY_MS)


def _about_watches(
    facts: Facts, watches: Sequence[FolderSettings | FollowedFileSettings], failing: Collection[str]
) -> Iterator[Finding]:
    """failing: the watches that cannot be read."""
    log = facts.router.store.sources.files
    groups = defaultdict[tuple[str, Problem], list[UnreadFile]](list)
    imported = {(file.size, file.digest) for file in facts.files.values() if file.is_complete}
    sizes = {size for size, _ in imported}
    for file in find_unread_files(watches, facts.now_ms):
        is_imported = file.size in sizes and any(digest_of(file).startswith(digest) for _, digest in imported)
        if not (is_imported or log.is_ignored(name_of_input(file))):
            is_stuck = file.problem == "waiting" and file.watch in failing
            groups[file.watch, "stuck" if is_stuck else file.problem].append(file)
    failed = [file for (_, problem), files in groups.items() if problem == "failed" for file in files]
    directories = {each.name: each.directory for each in watches if isinstance(each, FolderSettings)}
    if removed := find_removed_files(log, failed, directories, imported):
        yield from _about_removed(facts, removed)
    for (watch, problem), files in groups.items():
        kind: ItemKind = "waiting" if problem == "waiting" else "unread_files"
        inputs = sorted(map(name_of_input, files))
        text = _describe_files(watch, problem, files)
        question = Question(question_id("files", inputs), "", text, partial(log.ignore, inputs))
        for file in files:
            yield Finding(kind, "", 0, file.modified_ms + 1, facts.size_of_rows(estimate_rows(file)), question=question)


def _about_removed(facts: Facts, files: Sequence[FailedFile]) -> Iterator[Finding]:
    keys = sorted(file.key for file in files)
    question = Question(
        id=question_id("removed", keys),
        source="",
        text=f"{list_names(file.name for file in files)} in a watched folder could not be read. Each file has since "
        "been removed from failed/. Send it again, or import it.",
        confirm=partial(facts.router.store.sources.files.save_failed_files, forgotten=keys),
    )
    for file in files:
        yield Finding("unread_files", "", 0, file.modified_ms + 1, facts.size_of_rows(file.rows), question=question)


def _describe_files(watch: str, problem: Problem, files: Sequence[UnreadFile]) -> str:
    if problem == "waiting":
        return ""
    names = (without_numbers(Path(file.path).name.encode(errors="replace").decode()) for file in files)
    return _FILE_TEXTS[problem].format(watch=watch, files=list_names(names))


def find_skipped_rows(facts: Facts) -> Iterator[Finding]:
    """Find the rows that were too old. Those that an earlier import has recorded are only pointed out."""
    log = facts.router.store.sources.files
    for skipped in log.skipped():
        source = facts.files[skipped.file].source if skipped.file in facts.files else skipped.source
        if source in facts.unrelated_sources:
            continue
        calls = format_count(skipped.calls, "answered call")
        is_file_known = skipped.file in facts.files or not skipped.source
        place = facts.name_of(skipped.file) if is_file_known else facts.title_of(skipped.source)
        is_too_old = skipped.reason == "too_old"
        if is_too_old:
            text = f"{calls} of {place} could not be imported: calls must be less than a year old."
        else:
            text = (
                f"{calls} of {place} could not be imported: an earlier import read the same rows differently, e.g. in "
                "another time zone. If that import was wrong, undo it and import the file again."
            )
        yield Finding(
            kind="skipped_rows",
            partner="",
            from_ms=skipped.from_ms,
            until_ms=skipped.until_ms,
            size=Size(skipped.calls, skipped.seconds),
            stops_closing=is_too_old,
            is_task=False,
            question=Question(question_id("skipped", *skipped), source, text, partial(log.accept_skipped, [skipped])),
        )


def find_misread_calls(facts: Facts) -> Iterator[Finding]:
    """Find the calls whose files may have been read wrongly."""
    if facts.has_start:
        compare_waiting_charges(facts.service, (facts.from_ms, facts.until_ms), facts.router)
        compare_accounts_again(facts.service, facts.partner, facts.router)
    log = facts.router.store.sources.doubts
    accounts = log.read_accounts()
    for (source, subject), doubts in log.read().items():
        if source in facts.unrelated_sources:
            continue
        own = [each for each in accounts if subject == "charges" and each.source == source and each.file in doubts]
        yield from _about_accounts(facts, source, own, doubts)
        # A stored doubt may not say which accounts differ.
        by_file = {file: doubt for file, doubt in doubts.items() if all(each.file != file for each in own)}
        text = _DOUBT_TEXTS[subject].format(source=_name_files(facts, source, by_file))
        text += " A confirmation also applies to later files."
        question = Question(question_id("doubt", source, subject), source, text, partial(log.accept, source, subject))
        for doubt in by_file.values():
            yield Finding(
                kind="skipped_rows" if subject == "short_numbers" else "misread",
                partner="",
                from_ms=doubt.from_ms,
                until_ms=doubt.until_ms,
                size=Size(doubt.calls, doubt.seconds),
                question=question,
            )


def _about_accounts(
    facts: Facts, source: str, accounts: Sequence[StoredAccount], doubts: Mapping[int, CallDoubt]
) -> Iterator[Finding]:
    """Yield the findings about the accounts whose charges differ from a source's, with a question for each partner."""
    log = facts.router.store.sources.doubts
    for partner in sorted({each.account.partner for each in accounts}):
        own = [each for each in accounts if each.account.partner == partner]
        text = _DOUBT_TEXTS["charges"].format(source=_name_files(facts, source, [each.file for each in own]))
        question = Question(
            id=question_id("charges", source, partner),
            source=source,
            text=text + describe_figures(each.account for each in own),
            confirm=partial(log.accept_accounts, own),
            confirm_always=partial(log.accept, source, "charges"),
        )
        for stored, difference in zip(own, value_differences([[each.account] for each in own]), strict=True):
            account = stored.account
            # The span and the size may be stored only for the whole file.
            doubt = doubts[stored.file]
            size = Size(account.differing_calls, account.differing_seconds)
            yield Finding(
                kind="misread",
                partner=partner,
                from_ms=account.from_ms or doubt.from_ms,
                until_ms=account.until_ms or doubt.until_ms,
                size=size if account.until_ms else Size(doubt.calls, doubt.seconds),
                price=difference,
                wording="other_charges" if difference else "",
                question=question,
            )


def _name_files(facts: Facts, source: str, files: Collection[int]) -> str:
    """Name the files that a doubt is about. The title of their source would name other files with the same columns."""
    return list_names(set(map(facts.name_of, files))) if files and all(files) else facts.title_of(source)


def find_dropped_copies(facts: Facts) -> Iterator[Finding]:
    """Find the calls whose CDRs were dropped as duplicates of an import that has been undone."""
    dropped = facts.router.store.sources.dropped
    by_file = defaultdict[int, list[DroppedGroup]](list)
    for group in dropped.read():
        by_file[group.file].append(group)
    for file, groups in by_file.items():
        places = {facts.name_of(group.source) if group.source >> FILE_BITS else "your platform" for group in groups}
        start = format_minute(groups[0].slot_ms)
        end = format_minute(groups[-1].slot_ms + QUARTER_HOUR_MS)
        question = Question(
            id=question_id("dropped", file),
            source=source_name(RowSource(0, file)) if file >> FILE_BITS else "",
            text=f"Undoing the import of {facts.name_of(file)} has withdrawn calls whose CDRs from "
            f"{', '.join(sorted(places)[:NAMES_MAX])} were dropped as duplicates. Import the file again, or send the "
            f"CDRs of {start} to {end} UTC again.",
            confirm=partial(dropped.dismiss, file),
        )
        for group in groups:
            span_ms = group.slot_ms, group.slot_ms + QUARTER_HOUR_MS
            yield Finding("dropped_copies", "", *span_ms, Size(group.calls, group.seconds), question=question)

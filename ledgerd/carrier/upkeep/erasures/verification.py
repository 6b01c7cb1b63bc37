"""Checks that erased data is gone from a vault, and from the spool beside it.

Source: docs/operate/privacy.md, "Verify an erasure".
"""

from dataclasses import dataclass, field

from ledgerd.agent.dead_letters.erasure import ErasureTarget
from ledgerd.agent.sources.call_journal import find_journals
from ledgerd.audit.unchecked import Unchecked
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls
from ledgerd.carrier.upkeep.erasures.stored_cdrs import MIRRORED_CALLS_HINT, StoredCdrs
from ledgerd.carrier.upkeep.erasures.subject_records import SubjectRecords
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.vault.private_parts import LoggedErasure
from ledgerd.records.vault.vault import Vault

REPEAT_SHRED_HINT = "erase again"


@dataclass(slots=True)
class VerificationResult:
    """The results of verifying that erased data is gone.

    Attributes:
        wrong: problems, one sentence each.
        good: successful checks.
        open: what is left for a person to do, one sentence each, such as a place that was not checked.
        not_checked: the backups that were asked for, but could not be searched. Each fails the verification.
    """

    wrong: list[str] = field(default_factory=list)
    good: list[str] = field(default_factory=list)
    open: list[str] = field(default_factory=list)
    not_checked: list[Unchecked] = field(default_factory=list)

    def add(self, place: str, count: int, thing: str, advice: str) -> None:
        """Add the result for one place that was searched for data of deleted records.

        count: how many items with such data were found; more than 0 is a problem. thing: what an item is, such as
        ``key``. advice: what to do about them.
        """
        if count:
            self.wrong.append(f"{place}: {format_count(count, thing)} with erased data; {advice}")
        else:
            self.good.append(f"{place}: no erased data found")


def verify_erasures(
    vault: Vault, letters: StoredCdrs, subject: SubjectRecords | None, target: ErasureTarget
) -> VerificationResult:
    """Check that erased data is gone from a vault and its agent's spool. Raises StoreError.

    subject: what the vault has of an erased person, whom the vault itself no longer knows.
    """
    result = VerificationResult()
    log = vault.erasure.logged_erasures()
    _check_vault(vault, log, result)
    if subject is not None:
        _check_subject(subject, result)
    is_searched = subject is not None and MentionFinder(subject.party).is_searchable
    if not is_searched and (held := sum(one.held for one in log)):
        result.open.append(f"vault: {format_count(held, 'record')} kept until the hold is released")
    if log or subject is not None:
        _check_agent_cdrs(vault, letters, target, result)
    return result


def _check_vault(vault: Vault, log: list[LoggedErasure], result: VerificationResult) -> None:
    for one in vault.erasure_check.remaining_data():
        left = [format_count(one.records, "record")] if one.records else []
        left += [format_count(one.keys, "key")] if one.keys else []
        if left:
            result.wrong.append(f"vault: {' and '.join(left)} with erased data in {one.period}; {REPEAT_SHRED_HINT}")
    if not result.wrong:
        subjects = sum(one.kind == "subject" for one in log)
        gone = f"{format_count(subjects, 'subject')} and {format_count(len(log) - subjects, 'month')}"
        result.good.append(f"vault: fields and keys of {gone} are gone" if log else "vault: nothing has been erased")


def _check_subject(subject: SubjectRecords, result: VerificationResult) -> None:
    vault = subject.vault
    search = subject.search
    if subject.spellings or subject.mentions:
        records = len({key for each in subject.spellings for key, _ in vault.records_of(each)}) + len(subject.mentions)
        result.wrong.append(
            f"vault: found {format_count(records, 'record')} for this subject, possibly from calls made after "
            f"the erasure; {REPEAT_SHRED_HINT}"
        )
    elif MentionFinder(subject.party).is_searchable and not (search.found or subject.trunks):
        result.good.append("vault: no trace of this subject")
    if subject.trunks:
        result.add("seen trunks", subject.trunks, "trunk", REPEAT_SHRED_HINT)
    add_open_points(subject, result)


def add_open_points(subject: SubjectRecords, result: VerificationResult) -> None:
    """Add what an erasure of a subject leaves in a vault, or cannot decide."""
    search = subject.search
    if not MentionFinder(subject.party).is_searchable:
        result.open.append(
            "vault: only callers and callees were compared. Other fields were not searched, because a short number, "
            "an extension or a name occurs in them by chance"
        )
    if search.deferred:
        result.open.append(f"vault: {format_count(search.deferred, 'record')} kept until the hold is released")
    if subject.is_on_hold and (search.other_records or search.spellings.difference(subject.spellings)):
        result.open.append(f"vault: further records are on hold; {REPEAT_SHRED_HINT} after its release")
    if search.national:
        # A platform that is known to be in another country probably means another person.
        (result.open if subject.region else result.wrong).append(
            f"vault: {format_count(search.national, 'record')} with this number in national form, which may be of "
            f"another country; set the platform's region in agent.toml or node.toml, and {REPEAT_SHRED_HINT}"
        )
    if search.unreadable:
        result.open.append(f"vault: {format_count(search.unreadable, 'damaged record')} could not be searched")


def _check_agent_cdrs(vault: Vault, letters: StoredCdrs, target: ErasureTarget, result: VerificationResult) -> None:
    """Search the spool, dead letters and incomplete calls for CDRs of deleted records."""
    result.add(
        "incomplete calls", letters.count_incomplete_calls(target, vault), "document", "they are removed within a day"
    )
    if HeldCalls.exist_in(vault):
        calls = letters.find_held_calls(target, vault)
        result.add("held calls", len(calls.erasable), "call", REPEAT_SHRED_HINT)
        if calls.kept:
            kept = format_count(calls.kept, "call")
            result.open.append(f"held calls: {kept} on a dispute hold; {REPEAT_SHRED_HINT} after its release")
    if letters.spool is None:
        result.open.append(
            "spool, dead letters: not checked because there is no spool next to this vault; specify one with --spool"
        )
        return
    result.add("spool", letters.count_spooled_cdrs(target, includes_built=True), "document", REPEAT_SHRED_HINT)
    if find_journals(letters.spool, vault):
        result.add(
            "mirrored calls", letters.count_mirrored_calls(target, include_ended=True), "call", MIRRORED_CALLS_HINT
        )
    report = letters.find(target)
    result.add("dead letters", len(report.shredded) + letters.count_closed_letters(target), "letter", REPEAT_SHRED_HINT)
    if report.held:
        result.open.append(f"dead letters: {format_count(len(report.held), 'letter')} kept until the hold is released")
    if report.undecided:
        names = ", ".join(report.undecided)
        result.open.append(
            f"dead letters: some are unreadable; inspect them with ledgerctl dead show ID, then drop them: {names}"
        )

"""Reads from the journal and the schedule of an own account all that decides the prices of its calls."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from ledger.partner_references import ReferenceSecret
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount, OwnAccounts
from ledgerd.carrier.billing.journal.own_steps import TermsVersion, in_name_order
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.billing.terms.correction_history import CorrectionHistory, MadeCorrection, MadeShift
from ledgerd.carrier.billing.terms.partner_terms import (
    AppliedShift,
    Assignment,
    PartnerTerms,
    TermsChange,
    start_of_agreement,
)
from ledgerd.rating.schedule.rates import Upload
from ledgerd.rating.schedule.store import Schedule


def read_own_terms(accounts: OwnAccounts, links: Sequence[ReferenceSecret]) -> AgreedTerms:
    """Return the terms of all accounts, as far as their keys are in ``links``. Raises StoreError."""
    terms = list[PartnerTerms]()
    problems = list[str]()
    heights = list[int]()
    unreadable = list[str]()
    reassigned: dict[str, dict[int, list[Assignment]]] = {}
    for partner, account in sorted(accounts.read().items()):
        keys = [link for link in links if link.member_id == partner]
        if (damage := accounts.find_damage(partner)) is not None:
            # One account must not stop the others.
            problems.append(f"account with {partner}: {damage.sentence()}")
            terms += [PartnerTerms(partner, link.number, first_day=link.day) for link in keys]
            unreadable.append(partner)
            continue
        if not (versions := account.journal.terms):
            continue
        if all(link.number != versions[-1].number for link in keys):
            problems.append(
                f"agreement {versions[-1].number} with {partner}: the link keys are missing; restore them from a backup"
            )
        if keys:
            heights += [entry.height for entry in account.journal.entries() if entry.terms]
            account_terms, missing = read_account_terms(account, keys)
            terms += account_terms
            problems += missing
            read_own_corrections(account).add_assignments(reassigned)
    return AgreedTerms(terms, problems, reassigned, min(heights, default=None), unreadable=unreadable)


def read_account_terms(account: OwnAccount, keys: Sequence[ReferenceSecret]) -> tuple[list[PartnerTerms], list[str]]:
    """Return the terms for each of an account's link keys, the latest last, and a sentence for each missing one."""
    recorded = {
        version.number: (version, entry.height) for entry in account.journal.entries() for version in entry.terms
    }
    schedule = account.schedule.read()
    terms = list[PartnerTerms]()
    problems = list[str]()
    for link in sorted(keys, key=lambda link: link.number):
        if link.number in recorded:
            terms.append(_make_partner_terms(account, *recorded[link.number], schedule))
        else:
            problems.append(f"agreement {link.number} with {account.partner}: the step with its terms is missing")
            terms.append(PartnerTerms(account.partner, link.number, first_day=link.day))
    if terms:
        corrections = read_own_corrections(account)
        changes = [*terms[-1].changes, *corrections.changes(), *_schedule_changes(account, schedule)]
        terms[-1] = replace(
            terms[-1], changes=changes, amendments=corrections.amendments(), shifts=_read_shifts(account)
        )
    return terms, problems


def read_own_corrections(account: OwnAccount) -> CorrectionHistory:
    """Return the corrections in an account's journal. Raises StoreError."""
    made = (
        MadeCorrection(recorded.id, account.own, entry.height, entry.time_ms, correction=recorded.correction)
        for entry in account.journal.entries()
        for recorded in entry.corrections
    )
    shifts = (
        MadeShift(
            id=entry.shift.id,
            member=account.own,
            height=entry.height,
            time_ms=entry.time_ms,
            shift=entry.shift.shift,
            state="applied",
            applied_height=entry.height,
            places=entry.shift.places,
        )
        for entry in account.journal.entries()
        if entry.shift is not None
    )
    return CorrectionHistory(account.own, account.partner, made, shifts)


def _read_shifts(account: OwnAccount) -> list[AppliedShift]:
    return [
        AppliedShift(
            is_ours=True,
            from_ms=recorded.shift.from_ms,
            until_ms=recorded.shift.until_ms,
            shift_ms=recorded.shift.minutes * MINUTE_MS,
            height=recorded.last_height,
            confirmed_height=entry.height,
            places=None if recorded.places is None else frozenset(recorded.places),
        )
        for entry in account.journal.entries()
        if (recorded := entry.shift) is not None
    ]


def _make_partner_terms(account: OwnAccount, version: TermsVersion, height: int, schedule: Schedule) -> PartnerTerms:
    terms = version.terms
    billing = version.billing
    ours, theirs = in_name_order(account.own, account.partner, terms.currencies)
    first_day_in_utc = start_of_agreement(terms.first_day, billing) // DAY_MS
    return PartnerTerms(
        partner=account.partner,
        agreement=version.number,
        currency=ours,
        their_currency=theirs,
        first_day=terms.first_day,
        billing=billing,
        rounding=terms.rounding,
        schedule=schedule,
        changes=[TermsChange(version.id.hex(), first_day_in_utc, None, height, is_rate=True, is_in_block=False)],
    )


def _schedule_changes(account: OwnAccount, schedule: Schedule) -> Iterator[TermsChange]:
    later_steps = account.schedule.later_steps(schedule)
    before = {step.number: step for step in schedule.steps[: len(schedule.steps) - len(later_steps)]}
    for position, (height, upload) in enumerate(later_steps):
        key = f"upload {upload.number} at {upload.time_ms}, undone at {upload.undone_ms}"
        rounded_ms = _find_new_rounding(before.get(upload.number, upload), upload)
        if upload.answer is not None or rounded_ms is not None:
            key += f", step {position}"
        before[upload.number] = upload
        # A call that was set up shortly before may have been answered at the new rates.
        first_day = ((upload.from_ms if rounded_ms is None else rounded_ms) - HOUR_MS) // DAY_MS
        yield TermsChange(key, first_day, None, height, is_rate=True, is_in_block=False, is_deck=True)


def _find_new_rounding(before: Upload, after: Upload) -> int | None:
    """Return from when a step rounds the prices of an upload differently; None if it never does."""
    times = after.from_ms, *(time_ms for step in (before, after) for time_ms, _ in step.terms.later_roundings)
    return min((at for at in times if before.terms.rounding_at(at) != after.terms.rounding_at(at)), default=None)

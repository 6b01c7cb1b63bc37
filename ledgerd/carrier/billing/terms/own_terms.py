"""Sets the terms of an account that is based on our records alone. Its rates are in a schedule.

Source: docs/settle/own-records.md, "Add a partner".
"""

import secrets
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from ledger.partner_references import ReferenceSecret, later_secret, secret_on_day
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import clean_actor
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, OwnJournal
from ledgerd.carrier.billing.journal.own_steps import ID_BYTES, OwnTerms, TermsVersion
from ledgerd.carrier.billing.link_keys import LinkKeys
from ledgerd.rating.periods import Calendar, period_of

_SECRET_BYTES: Final = 32


def read_present_terms(journal: OwnJournal) -> OwnTerms:
    """Return the latest terms of an account, with the first day of the whole account. Raises StoreError."""
    versions = journal.terms
    return replace(versions[-1].terms, first_day=min(version.terms.first_day for version in versions))


def read_terms_on(journal: OwnJournal, day: int) -> OwnTerms:
    """Return the terms that apply on a day, or on the account's first if that is later. Raises StoreError."""
    all_terms = [version.terms for version in journal.terms]
    day = max(day, min(terms.first_day for terms in all_terms))
    return next(terms for terms in reversed(all_terms) if terms.first_day <= day)


def find_calendar_start(journal: OwnJournal) -> int:
    """Return the day since which the latest billing cycle and time zone apply. Raises StoreError."""
    latest = journal.terms[-1].terms
    days = sorted({version.terms.first_day for version in journal.terms})
    start = days[-1]
    for day in reversed(days):
        terms = read_terms_on(journal, day)
        if (terms.cycle, terms.zone) != (latest.cycle, latest.zone):
            break
        start = day
    return start


def find_next_period(journal: OwnJournal, time_ms: int) -> int:
    """Return the first day after the running period; the account's first day if that is later. Raises StoreError."""
    days = {version.terms.first_day for version in journal.terms}
    today = Calendar(tuple((day, read_terms_on(journal, day).zone) for day in sorted(days))).day_of(time_ms)
    return min(days) if today < min(days) else period_of(today, read_terms_on(journal, today).cycle)[1] + 1


def find_first_open_day(journal: OwnJournal) -> int:
    """Return the day after the last closed period; the account's first day if there is none. Raises StoreError."""
    following = (closing.statement.period.last_day + 1 for closing in journal.closings)
    return max([read_present_terms(journal).first_day, *following])


def store_terms(
    journal: OwnJournal,
    keys: LinkKeys,
    partner: str,
    terms: OwnTerms,
    *,
    actor: str,
    payment_days: int | None = None,
    rate_steps: int | None = None,
    keeps_calendar: bool = False,
) -> None:
    """Apply terms from their first day on. Raises LedgerError.

    rate_steps: all that count, if that changes. keeps_calendar: each day keeps its billing cycle and time zone.
    """
    with journal.changing():
        earlier = journal.terms
        # The last version that has begun applies, so the terms are stated again for each later day that has one.
        days = sorted({terms.first_day, *(max(terms.first_day, version.terms.first_day) for version in earlier)})
        versions = []
        for number, day in enumerate(days, len(earlier) + 1):
            calendar = read_terms_on(journal, day) if keeps_calendar else terms
            of_day = replace(terms, first_day=day, cycle=calendar.cycle, zone=calendar.zone)
            versions.append(TermsVersion(secrets.token_bytes(ID_BYTES), number, of_day))
        _add_link_keys(keys, partner, versions)
        step = JournalEntry(
            time_ms=now_ms(),
            height=journal.next_height(),
            terms=versions,
            payment_days=payment_days,
            rate_steps=rate_steps or 0,
            has_empty_schedule=rate_steps == 0,
            actor=clean_actor(actor),
        )
        journal.append(step)


def _add_link_keys(keys: LinkKeys, partner: str, versions: Sequence[TermsVersion]) -> None:
    """Store a key for each new version of the terms, in place of any that an interrupted attempt has left."""
    with keys.changing:
        kept = [
            link for link in keys.read_reference_keys() if link.member_id != partner or link.number < versions[0].number
        ]
        days = {version.number: version.terms.first_day for version in versions}
        added = [
            ReferenceSecret(partner, number, day, None, _secret_of_day(kept, partner, day))
            for number, day in days.items()
        ]
        keys.write_reference_keys([*kept, *added])


def _secret_of_day(links: Sequence[ReferenceSecret], partner: str, day: int) -> bytes:
    """Return the secret that a day already has, or else a new one.

    A day keeps its keys, because a record is found to repeat another by hashes that were made with them.
    """
    link = secret_on_day(links, partner, day)
    return secrets.token_bytes(_SECRET_BYTES) if link is None else later_secret(link.secret, day - link.day)

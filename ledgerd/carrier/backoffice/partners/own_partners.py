"""Adds a partner that does not run ledgerd. A running service picks it up.

Its calls are recorded on the carrier's chain, which is created with the first such partner.

Source: docs/settle/own-records.md, "Add a partner".
"""

import dataclasses
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import msgspec

from ledger.codec import MemberId
from ledger.errors import ConfigError
from ledger.storage.durable_files import is_present, locked, sync_directory
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import make_private_directory, read_secret
from ledgerd.carrier.backoffice.partners.rate_drafts import (
    DIRECTIONS,
    DraftRates,
    RatedAccount,
    RateRequest,
    check_answered,
    describe_stored,
    read_drafts,
    remember_answers,
    store_drafts,
)
from ledgerd.carrier.billing.journal.logged_steps import lost_step
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, Listing, OwnJournal
from ledgerd.carrier.billing.journal.own_schedule import OwnSchedule
from ledgerd.carrier.billing.journal.own_steps import OwnTerms, in_name_order
from ledgerd.carrier.billing.link_keys import LinkKeys
from ledgerd.carrier.billing.terms.entered_terms import (
    check_proposal,
    choose_currencies,
    parse_billing_zone,
    parse_first_day,
)
from ledgerd.carrier.billing.terms.own_terms import store_terms
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.installation.directory import Carrier, Chain, find_own_chain
from ledgerd.carrier.installation.own_chains import (
    ACCOUNTS_DIRECTORY,
    OWN_SUFFIX,
    account_folders,
    account_names,
)
from ledgerd.carrier.mediation.trunks.trunks_file import write_trunks
from ledgerd.carrier.service.own_chain import RECORD_WINDOW_MS, ensure_own_chain, is_account_removed
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.periods import format_day
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING
from ledgerd.rating.schedule.store import Schedule


class PartnerSaved(msgspec.Struct, frozen=True):
    """The result of adding a partner or changing its rates."""

    partner: str
    chain: str
    first_day: str
    notes: list[str]
    """Who charges whom, and what to check about how the rate decks were read."""
    uploads: list[int]
    """The numbers by which the decks can be undone."""


def add_partner(
    carrier: Carrier,
    partner: str,
    terms: ProposedTerms,
    request: RateRequest,
    *,
    trunks: Sequence[Trunk],
    payment_days: int,
    actor: str,
    title: str = "",
) -> PartnerSaved:
    """Create a partner's account with its terms, and assign its trunks. Raises LedgerError."""
    terms = _with_defaults(terms)
    with draft_first_rates(carrier, partner, terms, request) as drafts:
        own_terms, priced = _draft_account(carrier.name, partner, terms, drafts)
        check_answered(priced)
        with _new_account(carrier, partner, Listing(title), actor) as (chain, schedule):
            stored = store_drafts(schedule.store, priced, actor)
            if trunks:
                write_trunks(carrier, partner, trunks, keep=True)
            _store_first_terms(chain, schedule, own_terms, payment_days, actor)
            remember_answers(carrier, stored)
    return describe_saved(chain, stored, own_terms.first_day, terms.billing_timezone)


def add_partner_without_rates(
    carrier: Carrier, partner: str, terms: OwnTerms, *, title: str, payment_days: int, actor: str
) -> None:
    """Create a partner's account. Its calls have no price until a deck is uploaded. Raises LedgerError."""
    with _new_account(carrier, partner, Listing(title), actor) as (chain, schedule):
        _store_first_terms(chain, schedule, terms, payment_days, actor)


@contextmanager
def _new_account(carrier: Carrier, partner: str, listing: Listing, actor: str) -> Iterator[tuple[Chain, OwnSchedule]]:
    with locked(carrier.invitations_path):
        check_new_partner(carrier, partner)
        check_title_is_free(read_titles(carrier), partner, listing.title, where=Setting("title", option="NAME"))
        view = ensure_own_chain(carrier).view_of(partner)
        with _opening_account(view, listing, actor) as schedule:
            yield view, schedule


def _store_first_terms(view: Chain, schedule: OwnSchedule, terms: OwnTerms, payment_days: int, actor: str) -> None:
    keys = LinkKeys(view.settlement, read_secret(view.member_secret))
    steps = schedule.count_stored()
    store_terms(schedule.journal, keys, view.partner, terms, actor=actor, payment_days=payment_days, rate_steps=steps)


@contextmanager
def _opening_account(view: Chain, listing: Listing, actor: str) -> Iterator[OwnSchedule]:
    """Yield the empty rates of a new or a removed account, which is listed once the ``with`` block has succeeded."""
    secret = read_secret(view.member_secret)
    own = view.carrier.name
    partner = view.partner
    folder = view.settlement / ACCOUNTS_DIRECTORY / partner
    if is_present(folder):
        schedule = OwnSchedule(OwnJournal(folder, secret), own, partner)
        schedule.undo_all(actor)
        yield schedule
        schedule.journal.append(JournalEntry(now_ms(), listing=listing, actor=actor))
        return
    journal = OwnJournal(folder, secret)
    if journal.find_lost_steps():
        raise lost_step(partner, 1, folder)
    with tempfile.TemporaryDirectory(prefix=".", dir=view.carrier.chains_path) as staging:
        staged = Path(staging, partner)
        make_private_directory(staged)
        schedule = OwnSchedule(OwnJournal(staged, secret), own, partner)
        schedule.journal.create(partner)
        schedule.store.create()
        yield schedule
        if listing != Listing():
            schedule.journal.append(JournalEntry(now_ms(), listing=listing, actor=actor))
        sync_directory(staged)
        staged.rename(folder)
        sync_directory(folder.parent)
    journal.enter_in_log()


def draft_first_rates(
    carrier: Carrier, partner: str, terms: ProposedTerms, request: RateRequest
) -> AbstractContextManager[list[DraftRates]]:
    """Read the decks of a new partner without storing anything. Raises LedgerError."""
    check_new_partner(carrier, partner)
    check_proposal(terms, has_deck=any(request.decks))
    terms = _with_defaults(terms)
    given = request.answers
    rate_zone = str(parse_zone(terms.timezone, Setting("timezone"))) if terms.timezone else terms.billing_timezone
    answers = msgspec.structs.replace(
        given,
        holiday=given.holiday or terms.holidays,
        call_rounding=given.call_rounding or terms.call_rounding,
        deck_timezone=given.deck_timezone or ("" if rate_zone == terms.billing_timezone else rate_zone),
    )
    account = RatedAccount(
        partner=partner,
        schedule=Schedule(Path()),
        zone=terms.billing_timezone,
        rounding=CallRounding(),
        currencies={INCOMING: terms.currency, OUTGOING: terms.their_currency or terms.currency},
    )
    return read_drafts(carrier, account, request._replace(first_day=terms.first_day, answers=answers))


def default_first_day() -> str:
    """Return the day from which an account covers every call that a chain still accepts."""
    return format_day((now_ms() - RECORD_WINDOW_MS) // DAY_MS - 1)


def _with_defaults(terms: ProposedTerms) -> ProposedTerms:
    if terms.timezone:
        parse_zone(terms.timezone, Setting("timezone"))
    first_day = terms.first_day or default_first_day()
    return msgspec.structs.replace(terms, first_day=first_day, billing_timezone=parse_billing_zone(terms))


def _draft_account(
    own: str, partner: str, terms: ProposedTerms, drafts: Sequence[DraftRates]
) -> tuple[OwnTerms, list[DraftRates]]:
    """Return the terms of a new account, and its decks. One that names no currency gets that of the other."""
    stated = {draft.upload.tariff.direction: draft.upload.terms.currency for draft in drafts}
    currencies = choose_currencies(stated.get(INCOMING, ""), stated.get(OUTGOING, ""), terms)
    priced = []
    for draft in drafts:
        currency = currencies[DIRECTIONS.index(draft.upload.tariff.direction)]
        rate_terms = msgspec.structs.replace(draft.upload.terms, currency=currency)
        priced.append(dataclasses.replace(draft, upload=msgspec.structs.replace(draft.upload, terms=rate_terms)))
    roundings = {draft.upload.terms.rounding for draft in drafts}
    rounding = roundings.pop() if len(roundings) == 1 else CallRounding()
    own_terms = OwnTerms(
        first_day=parse_first_day(terms),
        cycle=terms.cycle or "month",
        zone=terms.billing_timezone,
        currencies=in_name_order(own, partner, currencies),
        rounding=rounding,
    )
    return own_terms, priced


def require_own_chain(carrier: Carrier, partner: str) -> Chain:
    """Return the chain of a partner that was added by name. Raises ConfigError."""
    if (chain := find_own_chain(carrier, partner)) is None:
        what = "no partner with this name has an account billed from your own call records"
        raise ConfigError(what, where=Setting("partner", option="NAME"), actual=partner)
    return chain


def check_new_partner(carrier: Carrier, partner: str) -> None:
    """Raise ConfigError unless a partner can be added under this name."""
    _check_name(carrier, partner)
    _check_is_new(carrier, partner)


def read_titles(carrier: Carrier) -> dict[str, str]:
    """Return the display name of each partner that was added by name, and not removed; empty if it has none."""
    chain = carrier.own_chain
    if not is_present(chain.path):
        return {}
    secret = read_secret(chain.member_secret)
    listings = {name: OwnJournal(folder, secret).listing for name, folder in account_folders(chain.settlement).items()}
    return {name: listing.title for name, listing in listings.items() if listing.standing != "removed"}


def check_title_is_free(titles: Mapping[str, str], partner: str, title: str, *, where: Setting) -> None:
    """Raise ConfigError if the pages would show another partner under the same name. titles: see ``read_titles``."""
    shown = title or partner
    for other, other_title in titles.items():
        if other != partner and (other_title or other).casefold() == shown.casefold():
            raise ConfigError(f"the partner {other} already has this name", where=where, actual=shown)


def _check_name(carrier: Carrier, partner: str) -> None:
    where = Setting("partner", option="NAME")
    try:
        msgspec.convert(partner, MemberId)
    except msgspec.ValidationError:
        expected = "1 to 32 lower-case letters, digits or hyphens"
        raise ConfigError("invalid name", where=where, expected=expected, actual=partner) from None
    if partner == carrier.name:
        raise ConfigError("this is your own name", where=where, actual=partner)


def _check_is_new(carrier: Carrier, partner: str) -> None:
    """Raise ConfigError if there is, or was, an account with the partner: both could bill the same call."""
    is_removed = is_account_removed(carrier, partner)
    for chain in carrier.chains():
        if is_removed and partner in account_names(chain.settlement):
            continue
        keys = KeyStore(chain.settlement, read_secret(chain.member_secret))
        # On the carrier's chain, an interrupted attempt may have left keys without an account.
        links = [] if chain.is_carriers_own else keys.read_reference_keys()
        if not chain.is_closed and keys.has_pending_key(partner):
            what = f"you have already offered {partner} an agreement, on the chain {chain.name}"
            raise ConfigError(what, where=Setting("partner", option="NAME"))
        if partner in account_names(chain.settlement) or any(link.member_id == partner for link in links):
            what = f"there is already an account with {partner}, on the chain {chain.name_for(partner)}"
            raise ConfigError(what, where=Setting("partner", option="NAME"))
        if chain.name == partner + OWN_SUFFIX:
            what = f"this name is not available, because there is a chain named {chain.name}"
            raise ConfigError(what, where=Setting("partner", option="NAME"))


def describe_saved(chain: Chain, stored: Sequence[DraftRates], first_day: int, zone: str) -> PartnerSaved:
    """Return what the decks of one request have done."""
    return PartnerSaved(
        partner=stored[0].upload.tariff.partner,
        chain=chain.name,
        first_day=format_day(first_day),
        notes=list(dict.fromkeys(note for draft in stored for note in describe_stored(draft, zone))),
        uploads=[draft.upload.number for draft in stored],
    )

"""Renames, archives and removes a partner that does not run ledgerd, and changes its terms.

Source: docs/settle/own-records.md, "Correct the set-up".
"""

import asyncio
import re
from contextlib import suppress
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import web
from msgspec.structs import replace

from ledger.errors import ConfigError, StoreError
from ledger.texts import Setting
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.fonts import warn_of_missing_font
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.backoffice.partners.own_partners import check_title_is_free, read_titles
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from ledgerd.carrier.backoffice.partners.rate_drafts import DIRECTIONS
from ledgerd.carrier.backoffice.partners.service.rate_review.routes import PARTNER
from ledgerd.carrier.backoffice.payments.money_routes import MONEY
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.records import FeeEnd, MonthlyFee, TermStart
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, Listing
from ledgerd.carrier.billing.journal.own_steps import in_name_order
from ledgerd.carrier.billing.link_keys import LinkKeys
from ledgerd.carrier.billing.statements.account_books import read_payment_term
from ledgerd.carrier.billing.terms.deck_terms import describe_rounding
from ledgerd.carrier.billing.terms.entered_terms import parse_billing_zone
from ledgerd.carrier.billing.terms.own_terms import (
    find_calendar_start,
    find_first_open_day,
    find_next_period,
    read_present_terms,
    read_terms_on,
    store_terms,
)
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.mediation.trunks.trunks_file import delete_trunks, read_declared_trunks, write_trunks
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.rating.decks.increments import CallRounding, parse_rounding_option
from ledgerd.rating.periods import Calendar, Cycle, format_day

TITLE_CHARACTERS_MAX: Final = 60
_CURRENCY_FIELDS: Final = ("currency", "their_currency")


class PartnerSettings(msgspec.Struct, frozen=True):
    """The settings of a partner that does not run ledgerd."""

    partner: str
    title: str
    """The name on the start page and on statements; empty for ``partner``."""
    is_archived: bool
    currency: str
    """In which you charge."""
    their_currency: str
    has_closed_period: bool
    """If so, the currencies are fixed, and the partner cannot be removed."""
    cycle: Cycle
    billing_timezone: str
    calendar_from: str
    """The day from which these two apply."""
    next_period: str
    """The first day of the next period."""
    first_day: str
    """Of the account."""
    first_open_day: str
    """The day after the last closed period; ``first_day`` if none is closed."""
    call_rounding: str
    """Of each call's price in the next period, e.g. `2-up`; empty if the decks differ."""
    payment_days: int | None
    """For the running period; null while the books are damaged."""
    counts_from: TermStart = "period_end"
    """The day from which the payment days count."""
    warnings: list[str] = []
    """Set if no font has the letters of ``title``."""


class PartnerChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings to change. A new currency applies to all rates and calls, whose amounts are not converted."""

    title: Annotated[str, msgspec.Meta(max_length=TITLE_CHARACTERS_MAX)] | None = None
    is_archived: bool | None = None
    currency: str | None = None
    their_currency: str | None = None
    cycle: Cycle | None = None
    billing_timezone: str | None = None
    call_rounding: str | None = None
    """The decimal places of each call's price in both directions, e.g. `2` or `2-up`."""
    calendar_from: Literal["next-period", "first-open-period", "first-day"] = "next-period"
    """When these three take effect. ``first-day`` corrects them for all calls, until a period has been closed."""


class _Partner:
    """One partner's account in a running service. Methods raise LedgerError."""

    def __init__(self, service: CarrierService, name: str) -> None:
        if (running := service.own_account(name)) is None:
            raise NotFound("no partner with this name has an account billed from your own call records", actual=name)
        self._service = service
        self._running = running
        self._name = name
        self._account = running.files

    def read(self) -> PartnerSettings:
        journal = self._account.journal
        ours, theirs = self._read_currencies()
        latest = journal.terms[-1].terms
        next_period = find_next_period(journal, now_ms())
        term = None
        with suppress(StoreError):
            term = read_payment_term(journal, self._name, next_period - 1)
        return PartnerSettings(
            partner=self._name,
            title=journal.listing.title,
            warnings=warn_of_missing_font(journal.listing.title),
            is_archived=journal.listing.standing == "archived",
            currency=ours,
            their_currency=theirs,
            has_closed_period=journal.has_closed_period,
            cycle=latest.cycle,
            billing_timezone=latest.zone,
            calendar_from=format_day(find_calendar_start(journal)),
            next_period=format_day(next_period),
            first_day=format_day(read_present_terms(journal).first_day),
            first_open_day=format_day(find_first_open_day(journal)),
            call_rounding=self._read_rounding(next_period),
            payment_days=None if term is None else term.days,
            counts_from="period_end" if term is None else term.counts_from,
        )

    def _read_rounding(self, day: int) -> str:
        schedule = self._account.schedule.read()
        start_ms = self._start_ms(day)
        uploads = (schedule.rates(tariff).uploads_between(start_ms, start_ms + 1) for tariff in schedule.tariffs())
        roundings = {upload.terms.rounding_at(start_ms) for in_force in uploads for upload in in_force}
        roundings = roundings or {read_present_terms(self._account.journal).rounding}
        return str(roundings.pop()) if len(roundings) == 1 else ""

    def _start_ms(self, day: int) -> int:
        return Calendar(((0, read_terms_on(self._account.journal, day).zone),)).start_ms(day)

    async def change(self, change: PartnerChange, actor: str) -> None:
        async with self._service.handover_lock:
            listing = before = self._account.journal.listing
            if change.title is not None:
                listing = replace(listing, title=parse_title(change.title))
            if listing.title != before.title:
                titles = await asyncio.to_thread(read_titles, self._service.carrier)
                check_title_is_free(titles, self._name, listing.title, where=Setting("title"))
            if change.is_archived is not None:
                listing = replace(listing, standing="archived" if change.is_archived else "active")
            rounding = None if change.call_rounding is None else parse_rounding_option(change.call_rounding)
            day = self._find_start(change)
            await asyncio.to_thread(self._set_calendar, change, day, actor)
            if rounding is not None:
                await asyncio.to_thread(self._set_rounding, rounding, day, actor)
            await asyncio.to_thread(self._set_currencies, change, actor)
            await self._set_listing(listing)
        if listing.title != before.title:
            self._record(f"Renamed the partner to {listing.title or self._name}")
        if listing.standing != before.standing:
            self._record("Archived the partner" if change.is_archived else "Restored the partner from the archive")

    async def remove(self, books: CarrierBooks, actor: str) -> None:
        """Remove a partner with which nothing is owed. Its journal stays, because the chain may have its records."""
        async with self._service.handover_lock:
            self._check_unbooked(books)
            await self._check_no_calls()
            before = self._account.journal.listing
            await self._set_listing(Listing(standing="removed"))
            try:
                # Only now are no more calls delivered.
                await self._check_no_calls()
            except BaseException:
                await self._set_listing(before)
                raise
            await asyncio.to_thread(self._remove_rates_and_trunks, actor)
        self._record("Removed the partner")

    def _check_unbooked(self, books: CarrierBooks) -> None:
        ended = {end.fee_id for end in books.records(FeeEnd)}
        has_fee = any(fee.partner == self._name and fee.id not in ended for fee in books.records(MonthlyFee))
        has_entries = any(entry.partner == self._name for entry in books.entries_in_force)
        if self._account.journal.has_closed_period or has_entries or has_fee:
            what = "cannot remove a partner that has closed periods, payments, notes or fees"
            raise ConfigError(what, hint="Archive the partner instead")
        if len(self._service.accounts_with(self._name)) > 1:
            raise ConfigError(
                "cannot remove a partner that shares a chain with you", hint="Archive this account instead"
            )

    async def _check_no_calls(self) -> None:
        if await self._running.read_last_call(is_answered=True) is not None:
            hint = (
                "Give its trunks to the right partner and apply them to earlier calls, or archive the partner instead"
            )
            raise ConfigError("cannot remove a partner whose account has answered calls", hint=hint)

    def _remove_rates_and_trunks(self, actor: str) -> None:
        carrier = self._service.carrier
        delete_trunks(
            carrier, [name for name, trunk in read_declared_trunks(carrier).items() if trunk.partner == self._name]
        )
        write_trunks(carrier, self._name, [])
        self._account.schedule.undo_all(actor)
        (carrier.profiles_path / f"{self._name}.toml").unlink(missing_ok=True)

    async def _set_listing(self, listing: Listing) -> None:
        step = JournalEntry(now_ms(), listing=listing)
        await self._service.apply_step(self._running, step if listing != self._account.journal.listing else None)

    def _find_start(self, change: PartnerChange) -> int:
        """Return the day from which a change of the terms applies."""
        journal = self._account.journal
        if change.calendar_from == "first-day" and journal.has_closed_period:
            what = "earlier periods cannot be changed, because a period has been closed"
            raise ConfigError(what, where=Setting("calendar_from"))
        is_next = change.calendar_from == "next-period"
        return find_next_period(journal, now_ms()) if is_next else find_first_open_day(journal)

    def _set_rounding(self, rounding: CallRounding, day: int, actor: str) -> None:
        journal = self._account.journal
        schedule = self._account.schedule
        chain = self._running.runner.chain
        with journal.changing():
            schedule.publish()
            PartnerProfile(self._service.carrier, self._name).forget_rounding()
            schedule.store.set_rounding(rounding, self._start_ms(day))
            keys = LinkKeys(chain.settlement, read_secret(chain.member_secret))
            terms = replace(read_present_terms(journal), first_day=day, rounding=rounding)
            store_terms(
                journal, keys, self._name, terms, actor=actor, rate_steps=schedule.count_stored(), keeps_calendar=True
            )
        self._record(f"Changed the rounding: calls are {describe_rounding(rounding)}, from {format_day(day)}")

    def _set_calendar(self, change: PartnerChange, day: int, actor: str) -> None:
        if change.cycle is None and change.billing_timezone is None:
            return
        journal = self._account.journal
        chain = self._running.runner.chain
        with journal.changing():
            present = read_present_terms(journal)
            zone = parse_billing_zone(ProposedTerms(billing_timezone=(change.billing_timezone or present.zone).strip()))
            follows_closing = journal.has_closed_period and day <= find_first_open_day(journal)
            if follows_closing and change.calendar_from != "next-period" and zone != read_terms_on(journal, day).zone:
                # The last closed day would end at another time.
                what = "the time zone can only be changed from the next period, because a period has been closed"
                raise ConfigError(what, where=Setting("billing_timezone"), expected=read_terms_on(journal, day).zone)
            terms = replace(present, first_day=day, cycle=change.cycle or present.cycle, zone=zone)
            if (terms.cycle, terms.zone) == (present.cycle, present.zone) and find_calendar_start(journal) <= day:
                return
            keys = LinkKeys(chain.settlement, read_secret(chain.member_secret))
            store_terms(journal, keys, self._name, terms, actor=actor)
        self._record(f"Changed the billing cycle to {terms.cycle} and the time zone to {zone}, from {format_day(day)}")

    def _set_currencies(self, change: PartnerChange, actor: str) -> None:
        journal = self._account.journal
        schedule = self._account.schedule
        chain = self._running.runner.chain
        with journal.changing():
            before = self._read_currencies()
            asked = (change.currency, change.their_currency)
            given = zip(_CURRENCY_FIELDS, asked, before, strict=True)
            currencies = [present if new is None else parse_currency(new, field) for field, new, present in given]
            if currencies == before:
                return
            if journal.has_closed_period:
                raise ConfigError("the currency cannot be changed, because a period has been closed")
            schedule.publish()
            priced = {each.tariff.direction for each in schedule.read().uploads if each.undone_ms is None}
            named = {direction for direction, new in zip(DIRECTIONS, asked, strict=True) if new is not None}
            had_one_currency = len(set(before)) == 1
            if had_one_currency and len(priced) == 1 and named == priced:
                # The direction without rates got its currency from the other, so it is corrected too.
                currencies = [currencies[DIRECTIONS.index(priced.pop())]] * 2
            for direction, currency in zip(DIRECTIONS, currencies, strict=True):
                schedule.store.set_currency(direction, currency)
            keys = LinkKeys(chain.settlement, read_secret(chain.member_secret))
            terms = replace(
                read_present_terms(journal), currencies=in_name_order(chain.carrier.name, self._name, currencies)
            )
            store_terms(
                journal, keys, self._name, terms, actor=actor, rate_steps=schedule.count_stored(), keeps_calendar=True
            )
        self._record(
            f"Changed the currencies to {currencies[0]} for your charges and {currencies[1]} for the partner's"
        )

    def _read_currencies(self) -> list[str]:
        """Return our currency and the partner's."""
        terms = read_present_terms(self._account.journal)
        return in_name_order(self._service.carrier.name, self._name, terms.currencies)

    def _record(self, text: str) -> None:
        record_activity(self._service.carrier, "books", text, self._name)


def parse_title(text: str) -> str:
    """Return a partner's display name. Raises ConfigError."""
    title = " ".join(text.split())
    if not title.isprintable():
        raise ConfigError("the name contains control characters", where=Setting("title"))
    return title


def parse_currency(text: str, field: str) -> str:
    """Return a currency code in capitals. Raises ConfigError."""
    if not re.fullmatch("[A-Za-z]{3}", text.strip()):
        raise ConfigError("invalid currency", where=Setting(field), expected="three letters, e.g. EUR", actual=text)
    return text.strip().upper()


async def get_partner(request: web.Request) -> PartnerSettings:
    """Return a partner's settings."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    return _Partner(request.app[SERVICE], request.match_info["partner"]).read()


async def post_settings(request: web.Request) -> PartnerSettings:
    """Change a partner's settings."""
    actor = request.app[SERVICE].tokens.require(request, "settle").name
    change = await read_json(request, PartnerChange)
    partner = _Partner(request.app[SERVICE], request.match_info["partner"])
    with as_invalid_input((ConfigError,)):
        await asyncio.shield(partner.change(change, actor))
    return partner.read()


async def post_removal(request: web.Request) -> PartnerSettings:
    """Remove a partner with its trunks and rates, and return the settings that it had."""
    actor = request.app[SERVICE].tokens.require(request, "settle").name
    partner = _Partner(request.app[SERVICE], request.match_info["partner"])
    settings = partner.read()
    with as_invalid_input((ConfigError,)):
        await asyncio.shield(partner.remove(request.app[MONEY].books.read(), actor))
    return settings


PARTNER_SETTINGS_ROUTES: Final = (
    Route(
        "GET",
        "/v1/partners/{partner}/settings",
        get_partner,
        "getPartnerSettings",
        "Get the settings of a partner that does not run ledgerd",
        parameters=[PARTNER],
        roles=["settle-read"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/partners/{partner}/settings",
        post_settings,
        "changePartnerSettings",
        "Rename or archive a partner, or change its terms",
        parameters=[PARTNER],
        body=Content(PartnerChange, example={"title": "Beta Telecom Ltd"}),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/partners/{partner}/removal",
        post_removal,
        "removePartner",
        "Remove a partner that was added by mistake",
        parameters=[PARTNER],
        roles=["settle"],
        errors=[400, 404, 503],
    ),
)

"""Changes, lists and undoes the rates of a partner that does not run ledgerd. A running service picks up each step.

Source: docs/settle/rates.md, "Change the rates".
"""

import re
from collections.abc import Sequence
from contextlib import AbstractContextManager

import msgspec

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.backoffice.partners.own_partners import PartnerSaved, describe_saved, require_own_chain
from ledgerd.carrier.backoffice.partners.rate_drafts import (
    DIRECTIONS,
    DraftRates,
    RatedAccount,
    RateRequest,
    check_answered,
    format_start,
    number_drafts,
    read_drafts,
    remember_answers,
    store_drafts,
)
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.journal.own_schedule import OwnSchedule
from ledgerd.carrier.billing.journal.own_steps import in_name_order
from ledgerd.carrier.billing.link_keys import LinkKeys
from ledgerd.carrier.billing.terms.entered_terms import check_proposal, parse_day
from ledgerd.carrier.billing.terms.own_terms import read_present_terms, store_terms
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.own_chains import (
    account_folders,
)
from ledgerd.rating.decks.deck_choices import RateBy
from ledgerd.rating.periods import format_day
from ledgerd.rating.schedule.rates import Mode, RatingAnswer, Tariff
from ledgerd.rating.schedule.store import Schedule


class RateUpload(msgspec.Struct, frozen=True):
    """A rate deck that was uploaded for a partner."""

    number: int
    direction: str
    """``incoming`` for what you charge, ``outgoing`` for what the partner charges."""
    product: str
    mode: Mode
    from_ms: int
    start: str
    """In the account's time zone: ``from_ms``, or the date of an amendment's first row if that is later."""
    currency: str
    rates: int
    file: str
    """Empty for a deck that release 1.2.0 stored."""
    actor: str
    time_ms: int
    undone_ms: int | None
    undone_by: str


class RateUploads(msgspec.Struct, frozen=True):
    """A partner's uploads, the latest first."""

    partner: str
    uploads: list[RateUpload]
    first_day: str
    """Of the account. A first deck that takes effect on this day prices all its calls."""


class OwnRates:
    """The rates of one such partner. All methods raise LedgerError."""

    def __init__(self, carrier: Carrier, partner: str) -> None:
        self._carrier = carrier
        self._partner = partner
        self._chain = require_own_chain(carrier, partner)
        secret = read_secret(self._chain.member_secret)
        self._journal = OwnJournal(account_folders(self._chain.settlement)[partner], secret)
        self._keys = LinkKeys(self._chain.settlement, secret)
        self._schedule = OwnSchedule(self._journal, carrier.name, partner)

    def draft(self, request: RateRequest) -> AbstractContextManager[list[DraftRates]]:
        """Read decks without storing anything."""
        if self._journal.listing.standing == "removed":
            raise ConfigError("this partner has been removed", actual=self._partner, hint="Add it again")
        if not request.first_day:
            where = Setting("first_day", option="--from")
            raise ConfigError("the day on which the rates take effect is required", where=where, reason="required")
        check_proposal(ProposedTerms(currency=request.answers.currency), has_deck=any(request.decks))
        return read_drafts(self._carrier, self._read_account(), request)

    def save(self, request: RateRequest, drafts: Sequence[DraftRates], *, actor: str) -> PartnerSaved:
        """Store decks that leave no question open. A day before the account's first extends the account."""
        check_answered(drafts)
        first_day = parse_day(request.first_day, Setting("first_day", option="--from"))
        with self._journal.changing():
            self._schedule.publish()
            terms = read_present_terms(self._journal)
            currencies = self._in_name_order(_currencies_after(self._read_account(), drafts))
            changed = msgspec.structs.replace(terms, first_day=min(first_day, terms.first_day), currencies=currencies)
            if changed != terms:
                store_terms(self._journal, self._keys, self._partner, changed, actor=actor, keeps_calendar=True)
            # First, so that no deck is ever in force without its open questions.
            remember_answers(self._carrier, number_drafts(drafts, self._schedule.read()))
            stored = store_drafts(self._schedule.store, drafts, actor)
            self._schedule.publish()
        return describe_saved(self._chain, stored, first_day, terms.zone)

    def undo(self, number: int, *, actor: str) -> RateUploads:
        """Make the rates what they would be without an upload."""
        with self._journal.changing():
            self._schedule.publish()
            self._schedule.store.undo(number, actor=actor, time_ms=now_ms())
            self._schedule.publish()
        return self.list_uploads()

    def set_rate_by(self, rate_by: RateBy, direction: str, product: str, *, actor: str) -> Tariff:
        """Choose the number by which ported calls are rated where a deck does not say; return the tariff.

        direction: may be empty if only one has such decks.
        """
        with self._journal.changing():
            self._schedule.publish()
            tariff = _tariff_to_answer(self._schedule.read(), direction, product)
            self._schedule.store.set_answer(tariff, RatingAnswer(rate_by, actor, now_ms()))
            self._schedule.publish()
        return tariff

    def list_uploads(self) -> RateUploads:
        """Return all uploads, including those that were undone."""
        account = self._read_account()
        uploads = [
            RateUpload(
                number=upload.number,
                direction=upload.tariff.direction,
                product=upload.tariff.product,
                mode=upload.mode,
                from_ms=upload.from_ms,
                start=format_start(account.schedule.listed_start_ms(upload), account.zone),
                currency=upload.terms.currency,
                rates=upload.rates,
                file=upload.file,
                actor=upload.actor,
                time_ms=upload.time_ms,
                undone_ms=upload.undone_ms,
                undone_by=upload.undone_by,
            )
            for upload in reversed(account.schedule.uploads)
        ]
        return RateUploads(self._partner, uploads, format_day(read_present_terms(self._journal).first_day))

    def _in_name_order(self, currencies: list[str]) -> list[str]:
        return in_name_order(self._carrier.name, self._partner, currencies)

    def read_schedule(self) -> Schedule:
        """Return the rates as they are stored now. A running service takes a moment to notice an upload."""
        return self._read_account().schedule

    def zone(self) -> str:
        """Return the account's time zone."""
        return read_present_terms(self._journal).zone

    def _read_account(self) -> RatedAccount:
        schedule = self._schedule.read()
        terms = read_present_terms(self._journal)
        has_statements = self._journal.has_closed_period
        priced = {each.tariff.direction for each in schedule.uploads if each.undone_ms is None or has_statements}
        return RatedAccount(
            partner=self._partner,
            schedule=schedule,
            zone=terms.zone,
            rounding=terms.rounding,
            currencies=dict(zip(DIRECTIONS, self._in_name_order(terms.currencies), strict=True)),
            open_currencies=frozenset(DIRECTIONS) - priced,
        )


def _tariff_to_answer(schedule: Schedule, direction: str, product: str) -> Tariff:
    named = [each for each in schedule.tariffs() if each.product == product and direction in {"", each.direction}]
    if not named:
        raise ConfigError("the partner has no rates for this direction and product", hint="Upload a rate deck first")
    unstated = [
        tariff
        for tariff, rates in zip(named, map(schedule.rates, named), strict=True)
        if any(upload.mode == "replace" and not upload.terms.rate_by for upload in rates.uploads.values())
        or not next(iter(rates.uploads.values())).terms.rate_by
    ]
    if not unstated:
        hint = Text("To override that, upload the deck again with ", Setting("rate_by"))
        raise ConfigError("every rate deck already specifies the number by which it rates calls", hint=hint)
    if len(unstated) > 1:
        what = "the direction is required, because the partner has rates for both"
        raise ConfigError(what, where=Setting("direction"), expected=" or ".join(DIRECTIONS), reason="required")
    return unstated[0]


def _currencies_after(account: RatedAccount, drafts: Sequence[DraftRates]) -> list[str]:
    """Return our currency and the partner's. Only the first deck of a direction can change its currency."""
    currencies = dict(account.currencies)
    for draft in drafts:
        direction = draft.upload.tariff.direction
        currency = draft.upload.terms.currency
        can_change = direction in account.open_currencies and re.fullmatch("[A-Z]{3}", currency)
        if currency != currencies[direction] and not can_change:
            what = "the rate deck is not in the account's currency"
            raise ConfigError(
                what,
                where=draft.upload.file,
                expected=currencies[direction],
                actual=currency,
                hint="Until a period is closed, you can change the currency in the partner's settings",
            )
        currencies[direction] = currency
    return [currencies[direction] for direction in DIRECTIONS]

"""Reads an uploaded deck for the account of a partner that does not run ledgerd, without storing anything.

Source: docs/settle/rates.md, "Change the rates".
"""

import dataclasses
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from types import MappingProxyType
from typing import Final, Literal, NamedTuple, cast
from zoneinfo import ZoneInfo

from msgspec.structs import asdict, replace

from ledger.errors import ConfigError
from ledger.texts import Command, Setting, Text
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.guesses import Guess
from ledgerd.carrier.backoffice.partners.letterheads import warn_of_other_partner
from ledgerd.carrier.backoffice.partners.partner_profiles import UNDECLARED_TERMS, PartnerProfile
from ledgerd.carrier.billing.formats.file_errors import errors_about
from ledgerd.carrier.billing.terms.deck_terms import describe_rounding
from ledgerd.carrier.billing.terms.entered_terms import parse_day
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.rating.decks.deck_choices import BY_LRN, BY_NUMBER, DeckChoices, RateBy
from ledgerd.rating.decks.deck_guesses import LAYOUT_UNIT
from ledgerd.rating.decks.deck_questions import refuse_open_questions
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import describe_conditions
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.decks.workbook.origin_conditions import INVALID_CALLER_RATE
from ledgerd.rating.periods import parse_holiday
from ledgerd.rating.schedule.deck_modes import ModeChoice, choose_mode
from ledgerd.rating.schedule.deck_worker import stage_deck
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Mode, RatingAnswer, Tariff, Upload
from ledgerd.rating.schedule.staging import DeckJob, StagedDeck
from ledgerd.rating.schedule.store import Schedule, ScheduleStore
from ledgerd.rating.schedule.stored_rates import StoredRates

Direction = Literal["incoming", "outgoing"]
DIRECTIONS: Final[tuple[Direction, Direction]] = (INCOMING, OUTGOING)
"""The order of all pairs here: what we charge, and what the partner charges."""
Decks = tuple[Path | None, Path | None]
_FILE_SETTINGS: Final = {INCOMING: Setting("prices"), OUTGOING: Setting("their_prices")}
_ANSWERS: Final = DeckChoices.__struct_fields__
"""The settings that a refusal may recommend."""
_RATED_NUMBERS: Final = {
    BY_LRN: "calls are rated by LRN, or by the dialled number if their CDR has no LRN",
    BY_NUMBER: "calls are rated by the dialled number, even if it is ported",
}


class RateRequest(NamedTuple):
    """One or two decks for a product."""

    first_day: str
    decks: Decks
    product: str = ""
    mode: Mode | None = None
    """None: as the file says."""
    answers: DeckChoices = DeckChoices()
    """How to read the decks. They override those in the partner's profile."""
    settings: Mapping[Direction, DeckChoices] = MappingProxyType({})
    """By direction: answers that take the place of all those in the profile."""
    notice_days: int | None = None
    """The notice period for increases; None: as in the profile."""


class RatedAccount(NamedTuple):
    """What reading a deck needs to know about its account."""

    partner: str
    schedule: Schedule
    zone: str
    rounding: CallRounding
    """For a tariff whose decks have never stated one."""
    currencies: dict[str, str]
    """By direction; empty if the deck decides."""
    open_currencies: frozenset[str] = frozenset()
    """The directions whose currency a deck may still change."""


@dataclass(frozen=True)
class DraftRates:
    """A deck that has been read, with the rates before and after it."""

    upload: Upload
    deck: StagedDeck
    choices: Choices
    before: StoredRates
    mode_question: str
    """If the user has to choose between amending and replacing, the reason."""
    zone: str
    """The account's time zone."""
    notice_days: int
    other_partner: str = ""
    """A warning if the file seems to be for another partner. It does not stop a command."""

    @property
    def after(self) -> StoredRates:
        """The rates as they would be."""
        return self.before.with_deck(self.upload, self.deck.file)


@contextmanager
def read_drafts(carrier: Carrier, account: RatedAccount, request: RateRequest) -> Iterator[list[DraftRates]]:
    """Yield the decks of a request, which can be used until the block ends. Raises LedgerError."""
    if not re.fullmatch("[a-z0-9-]{0,32}", request.product):
        expected = "1 to 32 lower-case letters, digits or hyphens"
        raise ConfigError("invalid product", where=Setting("product"), expected=expected, actual=request.product)
    first_day = parse_day(request.first_day, Setting("first_day", option="--from"))
    answers = {name: value for name, value in asdict(request.answers).items() if value}
    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder:
        drafts = []
        for direction, path in zip(DIRECTIONS, request.decks, strict=True):
            if path is None:
                continue
            tariff = Tariff(account.partner, direction, request.product)
            profile = PartnerProfile(carrier, account.partner)
            settings = request.settings.get(direction)
            saved = Choices(**asdict(settings)) if settings else profile.deck_choices(direction, request.product)
            usual_notice_days = profile.notice_days(direction, request.product)
            choices = add_options(saved, answers).checked()
            before = account.schedule.rates(tariff)
            job = DeckJob(
                path, choices, Path(folder), first_day=first_day, zone=account.zone, is_first=not before.uploads
            )
            with errors_about(_FILE_SETTINGS[direction], _ANSWERS):
                deck = _stage_in_currency(job, account, direction)
            mode, question = ModeChoice(request.mode) if request.mode else choose_mode(before, deck, path.name)
            upload = account.schedule.draft_upload(tariff, mode, deck.file, _terms_of(deck, choices, account, tariff))
            draft = DraftRates(
                upload=replace(upload, file=path.name),
                deck=deck,
                choices=choices,
                before=before,
                mode_question=question,
                zone=account.zone,
                notice_days=usual_notice_days if request.notice_days is None else request.notice_days,
                other_partner=warn_of_other_partner(
                    carrier, account.partner, [note.text for note in deck.price_list.note_readings]
                ),
            )
            drafts.append(draft)
        yield drafts


def _stage_in_currency(job: DeckJob, account: RatedAccount, direction: str) -> StagedDeck:
    """Read a deck in the account's currency or, if that fails and may still change, in its own."""

    def stage(currency: str) -> StagedDeck:
        folder = Path(tempfile.mkdtemp(dir=job.folder))
        return stage_deck(job._replace(choices=replace(job.choices, currency=currency), folder=folder))

    currency = account.currencies[direction]
    try:
        return stage(job.choices.currency or currency)
    except ConfigError as error:
        lacks_currency = error.expected == currency
        if not lacks_currency or direction not in account.open_currencies:
            raise
    return stage("")


def _terms_of(deck: StagedDeck, choices: Choices, account: RatedAccount, tariff: Tariff) -> RateTerms:
    price_list = deck.price_list
    start_ms = deck.file.from_ms
    earlier = account.schedule.rates(tariff).uploads_between(start_ms, start_ms + 1)
    rounding = account.rounding
    later_roundings = list[tuple[int, CallRounding]]()
    if choices.call_rounding or price_list.stated_rounding:
        rounding = price_list.rounding
    elif earlier:
        rounding = earlier[0].terms.rounding_at(start_ms)
        later_roundings = [change for change in earlier[0].terms.later_roundings if change[0] > start_ms]
    holidays = tuple(parse_holiday(day, Setting("holidays", option="--holiday")) for day in choices.holiday)
    conditions = price_list.price_conditions(holidays, account.zone)
    return RateTerms(
        currency=price_list.currency,
        rounding=rounding,
        conditions=conditions,
        rate_by=choices.rate_by or price_list.rate_by,
        later_roundings=tuple(later_roundings),
    )


def can_stay_open(question: Guess) -> bool:
    """Return whether a deck can be stored without the answer, because it is read literally.

    Unless that reading is the default, the question then stops the closing of the deck's calls.
    """
    is_literal_unit = question.confirm == {"rate_unit": "minute"} and question.subject != LAYOUT_UNIT
    return question.subject in UNDECLARED_TERMS or is_literal_unit


def check_answered(drafts: Sequence[DraftRates]) -> None:
    """Raise ConfigError if the user still has to decide something about a deck."""
    for draft in drafts:
        if not all(map(can_stay_open, draft.deck.price_list.questions)):
            with errors_about(_FILE_SETTINGS[draft.upload.tariff.direction], _ANSWERS):
                refuse_open_questions(draft.deck.price_list.questions)
        if draft.mode_question:
            amend = Command("--amend")
            whole = Command("--replace")
            choose = "Choose whether it amends the rates or replaces them"
            hint = Text("Use ", amend, " to keep the other codes, or ", whole, " to close them", otherwise=choose)
            where = Setting("mode", option="--amend or --replace")
            raise ConfigError(draft.mode_question, where=where, hint=hint, reason="required")


def number_drafts(drafts: Sequence[DraftRates], schedule: Schedule) -> list[DraftRates]:
    """Return decks with the numbers that they get if they are the next to be stored."""
    return [
        dataclasses.replace(draft, upload=replace(draft.upload, number=number))
        for number, draft in enumerate(drafts, len(schedule.uploads) + 1)
    ]


def store_drafts(store: ScheduleStore, drafts: Sequence[DraftRates], actor: str) -> list[DraftRates]:
    """Store decks, and return them with the numbers that their uploads were given. Raises StoreError."""
    uploads = store.apply([(_signed_upload(draft, actor), draft.deck.file) for draft in drafts])
    return [dataclasses.replace(draft, upload=upload) for draft, upload in zip(drafts, uploads, strict=True)]


def _signed_upload(draft: DraftRates, actor: str) -> Upload:
    upload = replace(draft.upload, actor=actor, time_ms=now_ms())
    if rate_by := draft.choices.rate_by:
        return replace(upload, answer=RatingAnswer(cast("RateBy", rate_by), actor, upload.time_ms))
    return upload


def remember_answers(carrier: Carrier, stored: Sequence[DraftRates]) -> None:
    """Save in the partner's profile how its decks were read. Raises LedgerError."""
    for draft in stored:
        partner, direction, product = draft.upload.tariff
        # The schedule keeps ``rate_by``, where it does not override what a later deck states.
        choices = replace(draft.choices, currency="", rate_by="")
        guesses = draft.deck.price_list.guesses
        profile = PartnerProfile(carrier, partner)
        profile.save_deck(
            direction, product, choices, guesses=guesses, upload=str(draft.upload.number), notice_days=draft.notice_days
        )


def describe_stored(draft: DraftRates, zone: str) -> Iterator[str]:
    """Yield what an upload has done, and what to check about how its file was read."""
    upload = draft.upload
    price_list = draft.deck.price_list
    partner, direction, product = upload.tariff
    calls = f"{product} calls".lstrip()
    who = f"you charge {partner} for its {calls}" if direction == INCOMING else f"{partner} charges for your {calls}"
    rates = format_count(upload.rates, "amended rate" if upload.mode == "amend" else "rate")
    if upload.rates:
        yield f"From {format_start(upload.effective_ms, zone)}, {who} at {rates} in {upload.terms.currency}."
    else:
        yield "The deck only closes or blocks codes."
    if draft.before.uploads:
        unlisted = "keep their rates" if upload.mode == "amend" else "are closed"
        yield f"This is upload {upload.number}. Codes that it does not list {unlisted}."
    if later := [other.from_ms for other in draft.before.uploads.values() if other.from_ms > upload.from_ms]:
        yield f"The changes from {format_start(later[0], zone)} on stay in place."
    remarks = [draft.other_partner, *price_list.notes, *(guess.statement() for guess in price_list.guesses)]
    if any(question.subject != INVALID_CALLER_RATE for question in price_list.questions):
        remarks.append("if that is wrong, upload the deck again with the correct increment or unit")
    if not all(question.is_default for question in price_list.questions):
        remarks.append(
            "periods with calls at these rates cannot be closed until you answer, or confirm this on the Import page"
        )
    if upload.rates:
        remarks += [price_list.describe_assumed_unit(upload.terms.currency), describe_default_increment(draft)]
    remarks += [f'"{text[:160]}": {effect}' for text, effect in price_list.note_readings if effect]
    remarks += [describe_conditions(upload.terms.conditions), describe_rated_number(draft)]
    if upload.terms.rounding != CallRounding():
        remarks.append(f"calls are {describe_rounding(upload.terms.rounding)}")
    for text in filter(None, (Text(remark).plain() for remark in remarks)):
        yield text if text.startswith(upload.file) else f"{upload.file}: {text}"


def describe_default_increment(draft: DraftRates) -> str:
    """Return which chosen or saved increment applies to the rows that have none; empty if none does."""
    increment = draft.choices.deck_terms().increment
    applies = increment and draft.deck.price_list.uses_default_increment
    return f"rates without an increment are billed {increment}, as specified for this partner" if applies else ""


def describe_rated_number(draft: DraftRates) -> str:
    """Return by which number a deck rates ported calls; empty if nobody has said."""
    return _RATED_NUMBERS.get(draft.after.rate_by(draft.upload.from_ms), "")


def format_start(time_ms: int, zone: str) -> str:
    """Return the day of an instant in an account's time zone, with its time unless that is midnight."""
    return f"{datetime.fromtimestamp(time_ms // 1000, ZoneInfo(zone)):%Y-%m-%d %H:%M}".removesuffix(" 00:00")

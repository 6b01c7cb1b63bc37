"""Finds what a spreadsheet of partners would add, and adds it. Existing partners and trunks are never changed.

Source: docs/settle/own-records.md, "Add partners from a spreadsheet".
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

import msgspec

from ledger.errors import ConfigError, FieldError
from ledger.storage.durable_files import is_present
from ledger.texts import Setting
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.tables.dates import DateOrder
from ledgerd.carrier.backoffice.partners.own_partners import (
    add_partner_without_rates,
    check_new_partner,
    check_title_is_free,
    default_first_day,
    read_titles,
)
from ledgerd.carrier.backoffice.partners.service.partner_sheets.products import find_doubtful_products
from ledgerd.carrier.backoffice.partners.service.partner_sheets.sheet_cells import (
    TRUNK_SETTINGS,
    find_date_order,
    parse_terms,
    parse_trunk_cells,
    short_name_of,
)
from ledgerd.carrier.backoffice.partners.service.partner_sheets.sheet_file import COLUMNS, Sheet, SheetRow
from ledgerd.carrier.backoffice.partners.service.partner_sheets.switch_names import trunks_by_name
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.records import PaymentTerm, TermStart
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.journal.own_steps import OwnTerms, in_name_order
from ledgerd.carrier.billing.terms.entered_terms import parse_day
from ledgerd.carrier.billing.terms.own_terms import read_present_terms
from ledgerd.carrier.installation.contacts import Contact, parse_recipients, read_contacts, save_contacts
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.own_chains import account_folders
from ledgerd.carrier.mediation.trunks.trunks_file import declare_trunks, find_invalid_trunks, read_declared_trunks
from ledgerd.cdr.platforms.leg_direction import OUTGOING
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.cdr.trunks.transfers import unused_name
from ledgerd.cdr.trunks.trunk_lists import SeenTrunk
from ledgerd.rating.decks.increments import CallRounding, parse_rounding_option
from ledgerd.rating.periods import Cycle, format_day

TRUNK_NAME_CHARACTERS_MAX: Final = 60
"""Leaves room for the number of a further trunk."""
_DEFAULT_TERMS: Final = {"cycle": "month", "billing_timezone": "UTC", "payment_days": "30"}


class SheetPartner(msgspec.Struct, frozen=True, kw_only=True):
    """A partner of the spreadsheet, with the terms that it has or would get."""

    partner: str
    title: str
    is_new: bool
    currency: str
    their_currency: str
    cycle: Cycle
    billing_timezone: str
    payment_days: int
    first_day: str
    call_rounding: str
    """For decks that state none."""
    email: str = ""
    postal_address: str = ""
    has_new_details: bool = False
    """Whether it exists, and gets the e-mail or postal address that it lacks."""
    counts_from: TermStart = "period_end"
    """For a new partner, the day from which its payment days count."""


class SheetTrunk(msgspec.Struct, frozen=True):
    """A trunk of the spreadsheet."""

    name: str
    row: int
    is_new: bool
    trunk: TrunkDeclaration


class SheetProblem(msgspec.Struct, frozen=True, order=True):
    """Why a row cannot be used."""

    row: int
    column: str
    text: str


class SheetPlan(msgspec.Struct):
    """What a spreadsheet contains. Nothing is added while it has a problem."""

    partners: list[SheetPartner] = []
    trunks: list[SheetTrunk] = []
    problems: list[SheetProblem] = []
    unused: list[str] = []
    """The columns and sheets that have contents, but are not read."""
    is_applied: bool = False
    warnings: list[SheetProblem] = []
    """The products that may be misspelt. They have to be confirmed."""


def plan_sheet(carrier: Carrier, sheet: Sheet, seen: Sequence[SeenTrunk] = ()) -> SheetPlan:
    """Return what a sheet would add, with the problems of all its rows. Raises LedgerError.

    seen: the trunks of recent calls, which show in which field the switch writes a trunk's name.
    """
    plan = SheetPlan(unused=sheet.unused)
    by_partner = defaultdict[str, list[SheetRow]](list)
    # Like the terms, a short name is needed in only one of a partner's rows.
    named_rows = [row.cells for row in reversed(sheet.rows) if {"partner", "short_name"} <= row.cells.keys()]
    first_named = {cells["partner"].casefold(): cells for cells in named_rows}
    for row in sheet.rows:
        with _noting_problem(plan, row.number):
            named = first_named.get(row.cells.get("partner", "").casefold(), {})
            by_partner[short_name_of({**named, **row.cells})].append(row)
    titles = read_titles(carrier)
    order = find_date_order(row.cells.get("first_day", "") for row in sheet.rows)
    for partner, rows in by_partner.items():
        problems_before = len(plan.problems)
        stated = _read_stated_terms(plan, rows, order)
        if len(plan.problems) == problems_before:
            with _noting_problem(plan, rows[0].number):
                planned = _plan_partner(carrier, partner, stated)
                if planned.is_new:
                    check_title_is_free(titles, partner, planned.title, where=Setting("partner"))
                    titles[partner] = planned.title
                plan.partners.append(planned)
    _plan_trunks(carrier, plan, by_partner, seen)
    plan.partners = [_with_term_start(partner, plan.trunks) for partner in plan.partners]
    products = {each.row: each.trunk for each in plan.trunks if each.is_new}
    column = COLUMNS["product"][0]
    plan.warnings = [SheetProblem(row, column, text) for row, text in find_doubtful_products(carrier, products)]
    plan.problems.sort()
    return plan


def _with_term_start(partner: SheetPartner, trunks: Sequence[SheetTrunk]) -> SheetPartner:
    """Count payment days as the form does: from the closing, unless the partner is only a supplier."""
    directions = {each.trunk.direction for each in trunks if each.trunk.partner == partner.partner}
    counts_from_closing = partner.is_new and directions != {OUTGOING}
    return msgspec.structs.replace(partner, counts_from="closing") if counts_from_closing else partner


def apply_plan(carrier: Carrier, plan: SheetPlan, actor: str) -> None:
    """Add the new partners, and then the new trunks. After a failure, the same sheet adds the rest."""
    for each in plan.partners:
        if each.is_new:
            terms = OwnTerms(
                first_day=parse_day(each.first_day, "first_day"),
                cycle=each.cycle,
                zone=each.billing_timezone,
                currencies=in_name_order(carrier.name, each.partner, [each.currency, each.their_currency]),
                rounding=parse_rounding_option(each.call_rounding),
            )
            add_partner_without_rates(
                carrier, each.partner, terms, title=each.title, payment_days=each.payment_days, actor=actor
            )
    payment_terms = [
        PaymentTerm(
            partner=each.partner,
            days=each.payment_days,
            first_day=0,
            counts_from=each.counts_from,
            actor=actor,
            time_ms=now_ms(),
        )
        for each in plan.partners
        if each.counts_from == "closing"
    ]
    if payment_terms:
        BooksFile(carrier.path).append(lambda _: payment_terms)
    contacts = {
        each.partner: Contact(each.postal_address, parse_recipients(each.email))
        for each in plan.partners
        if (each.is_new or each.has_new_details) and (each.email or each.postal_address)
    }
    if contacts:
        save_contacts(carrier, contacts)
    declare_trunks(carrier, {each.name: each.trunk for each in plan.trunks if each.is_new})
    plan.is_applied = True


@contextmanager
def _noting_problem(plan: SheetPlan, row: int) -> Iterator[None]:
    try:
        yield
    except (ConfigError, FieldError) as error:
        _note_problem(plan, row, error)


def _note_problem(plan: SheetPlan, row: int, error: ConfigError | FieldError) -> None:
    setting = error.setting.name if error.setting else error.where
    plan.problems.append(SheetProblem(row, COLUMNS.get(setting, ("",))[0], error.summary()))


def _read_stated_terms(plan: SheetPlan, rows: Sequence[SheetRow], order: DateOrder) -> dict[str, str]:
    """Return the terms in a partner's rows. Further rows may repeat them, or leave them empty."""
    stated: dict[str, str] = {}
    for row in rows:
        with _noting_problem(plan, row.number):
            for setting, value in parse_terms(row.cells, order).items():
                if stated.setdefault(setting, value).casefold() != value.casefold():
                    what = "an earlier row of this partner has another value"
                    raise ConfigError(what, where=Setting(setting), expected=stated[setting], actual=value)
    return stated


def _plan_partner(carrier: Carrier, partner: str, stated: Mapping[str, str]) -> SheetPartner:
    terms = _read_present_terms(carrier, partner)
    if is_new := terms is None:
        check_new_partner(carrier, partner)
        if not (currency := stated.get("currency") or stated.get("their_currency")):
            raise ConfigError("a currency is required", where=Setting("currency"), expected="e.g. EUR")
        defaults = {"currency": currency, "their_currency": currency, "first_day": default_first_day()}
        terms = {**_DEFAULT_TERMS, **defaults, "call_rounding": str(CallRounding()), **stated}
    contact = read_contacts(carrier).get(partner, Contact())
    details = {"email": ", ".join(contact.email), "postal_address": contact.postal_address}
    added = {setting: stated[setting] for setting, value in details.items() if setting in stated and not value}
    terms = details | terms | added
    for setting, value in stated.items():
        if setting != "partner" and value != terms[setting]:
            what = "the partner already exists with other terms"
            raise ConfigError(what, where=Setting(setting), expected=terms[setting], actual=value)
    title = terms.get("partner", "")
    fields = {**terms, "partner": partner, "title": "" if title == partner else title, "is_new": is_new}
    fields["has_new_details"] = bool(added) and not is_new
    return msgspec.convert(fields, SheetPartner, strict=False)


def _read_present_terms(carrier: Carrier, partner: str) -> dict[str, str] | None:
    """Return a partner's terms as ``parse_terms`` spells them; None if it has no account on the carrier's chain."""
    chain = carrier.own_chain
    if not is_present(chain.path) or (folder := account_folders(chain.settlement).get(partner)) is None:
        return None
    journal = OwnJournal(folder, read_secret(chain.member_secret))
    if journal.listing.standing == "removed":
        return None
    terms = read_present_terms(journal)
    ours, theirs = in_name_order(carrier.name, partner, terms.currencies)
    return {
        "partner": journal.listing.title,
        "currency": ours,
        "their_currency": theirs,
        "cycle": terms.cycle,
        "billing_timezone": terms.zone,
        "payment_days": _DEFAULT_TERMS["payment_days"] if journal.payment_days is None else str(journal.payment_days),
        "first_day": format_day(terms.first_day),
        "call_rounding": str(terms.rounding),
    }


def _plan_trunks(
    carrier: Carrier, plan: SheetPlan, by_partner: Mapping[str, Sequence[SheetRow]], seen: Sequence[SeenTrunk]
) -> None:
    present = read_declared_trunks(carrier)
    rows = [(name, row) for name, own in by_partner.items() for row in own if TRUNK_SETTINGS & row.cells.keys()]
    taken = {*present, *(row.cells.get("name", "") for _, row in rows)}
    planned = dict[str, SheetTrunk]()
    for partner, row in rows:
        with _noting_problem(plan, row.number):
            written = row.cells.get("name", "")
            # A switch's name for a trunk may have characters that ours cannot.
            stated = re.sub(r"[^A-Za-z0-9_-]+", "-", written).strip("-_")[:TRUNK_NAME_CHARACTERS_MAX]
            for place, trunk in enumerate(trunks_by_name(parse_trunk_cells(partner, row.cells), written, seen)):
                same = (name for name, other in present.items() if other == trunk)
                # Calls may have shown the name in another field since an earlier upload of this row.
                is_further = place or (trunk.fields and stated in present and present[stated].partner == partner)
                name = (not is_further and stated) or next(same, "") or unused_name(stated or partner, taken)
                if name in planned:
                    raise ConfigError(f"row {planned[name].row} has the same trunk", where=Setting("name"), actual=name)
                if present.get(name, trunk) != trunk:
                    raise ConfigError("another trunk already has this name", where=Setting("name"), actual=name)
                taken.add(name)
                planned[name] = SheetTrunk(name, row.number, name not in present, trunk)
    invalid = find_invalid_trunks(carrier, {name: each.trunk for name, each in planned.items() if each.is_new})
    for name, error in invalid.items():
        _note_problem(plan, planned[name].row, error)
    plan.trunks = [each for name, each in planned.items() if name not in invalid]

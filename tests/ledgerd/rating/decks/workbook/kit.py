"""Writes workbooks, and prices calls by them both as an account and as a file check does."""

import io
import pickle
import tempfile
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import duckdb
import xlsxwriter

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS
from ledgerd.cdr.possible_callers import checked_caller_prefix
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.price_conditions import condition_name_sql
from ledgerd.rating.decks.price_list import load_price_list
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.decks.sql_rating import price_calls
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.rating.schedule.staging import DeckJob, stage_here
from ledgerd.rating.schedule.store import ScheduleStore

TARIFF = Tariff("beta", "outgoing")
FRANCE, REUNION, UK, USA, JAMAICA = "+33199001234", "+262262161234", "+442079460123", "+12125550142", "+18765550142"
NIGERIA, JAPAN, WITHHELD, TOO_SHORT = "+2348035550142", "+81312345678", "anonymous", "+3312345"


def time_ms(day):
    return round(1000 * datetime.fromisoformat(f"2027-03-{day:02}T00:00Z").timestamp())


class Call(NamedTuple):
    called: str
    caller: str = FRANCE
    day: int = 20
    """In March 2027."""
    seconds: int = 60


def workbook(sheets):
    """Return an Excel file. sheets: by title, the rows, or one text with | between cells and a line for each row."""
    out = io.BytesIO()
    with xlsxwriter.Workbook(out, {"in_memory": True}) as book:
        for title, rows in sheets.items():
            sheet = book.add_worksheet(title)
            cells = [line.strip().split("|") for line in rows.splitlines()] if isinstance(rows, str) else rows
            for number, row in enumerate(cells):
                sheet.write_row(number, 0, row)
    return out.getvalue()


def stage_as_worker(job):
    """Read a deck in this process, but serialise the job and its result or refusal as a worker does."""
    try:
        result = stage_here(pickle.loads(pickle.dumps(job)))
    except LedgerError as error:
        raise pickle.loads(pickle.dumps(error)) from None
    return pickle.loads(pickle.dumps(result))


class Account:
    """The rates that one supplier's workbooks give."""

    def __init__(self, folder):
        self.folder = Path(tempfile.mkdtemp(dir=folder))
        self.store = ScheduleStore(self.folder / "rates.sqlite")
        self.store.create()

    def draft(self, sheets, *answers, mode="replace", day=1):
        """Read a workbook, and return the upload with the deck. answers: the settings of some answers."""
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        self.path = folder / "deck.xlsx"
        self.path.write_bytes(workbook(sheets))
        self.choices = DeckChoices(confirm_note=tuple(key for each in answers for key in each["confirm_note"]))
        schedule = self.store.read()
        job = DeckJob(self.path, self.choices, folder, time_ms(day) // DAY_MS, "UTC", is_first=not schedule.uploads)
        staged = stage_as_worker(job)
        terms = RateTerms("EUR", staged.price_list.rounding, staged.price_list.price_conditions(()))
        return schedule.draft_upload(TARIFF, mode, staged.file, terms), staged

    def upload(self, sheets, *answers, **more):
        """Store a workbook, and return how it was read."""
        upload, staged = self.draft(sheets, *answers, **more)
        self.store.apply([(upload, staged.file)])
        return staged.price_list

    def charges(self, calls):
        """Return the charges in 10^-4 of the currency."""
        pricer = self.store.read().rates(TARIFF).pricer([call.called for call in calls])
        return [
            pricer.price(call.called, checked_caller_prefix(call.caller), time_ms(call.day), 1000 * call.seconds)[0]
            for call in calls
        ]

    def charges_in_file_check(self, calls):
        """Return the charges by the last workbook alone."""
        rows = [
            f"({row}, {call.called}, {time_ms(call.day)}, {1000 * call.seconds}, try_cast('{call.caller}' AS BIGINT))"
            for row, call in enumerate(calls)
        ]
        with duckdb.connect() as db:
            deck = load_price_list(db, self.path, self.path.parent, self.choices)
            columns = "row, number, answer_ms, talk_ms, caller_number"
            db.execute(f"CREATE TABLE ours AS FROM (VALUES {', '.join(rows)}) calls({columns})")
            price_calls(db, "ours", deck, condition_name_sql(db, deck.price_conditions(()), rules=deck.caller_rules))
            return [price for (price,) in db.execute("SELECT price FROM ours_price ORDER BY row").fetchall()]


def cents(folder, sheets, calls, *answers):
    """Return the charges of calls in cents, and the questions."""
    account = Account(folder)
    questions = account.upload(sheets, *answers).questions
    charges = account.charges(calls)
    assert account.charges_in_file_check(calls) == charges
    return [None if charge is None else charge / 100 for charge in charges], questions

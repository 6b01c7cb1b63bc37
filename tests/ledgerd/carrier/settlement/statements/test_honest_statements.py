"""Two honest carriers sign week after week, and are compared with a model. Their services send prices at any time.

For a long run, set LEDGERD_WEEKS to a range of seeds, such as 1-50.
"""

import csv
import os
from dataclasses import dataclass
from datetime import date
from io import StringIO
from random import Random

import pytest

from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.books.double_entry import list_postings
from ledgerd.carrier.billing.corrections.corrections import RecordChange, send_corrections
from ledgerd.carrier.billing.formats.price_lists import PriceRow
from ledgerd.carrier.billing.postings.views import Approval, StatementReview
from ledgerd.carrier.billing.statements.account_views import iter_posted_calls, read_account, review_statement
from ledgerd.carrier.billing.statements.files.statement_files import write_calls_csv
from ledgerd.carrier.billing.statements.statements import send_statement
from ledgerd.carrier.settlement.jobs.call_price_sender import PAUSE_MS, CallPriceSender
from ledgerd.carrier.settlement.statements.approval import agree_to_statement
from ledgerd.rating.periods import Days, format_period
from tests.ledgerd.carrier.billing.postings.model import DAY_MS, Call, Model, Record
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers, Cdr, at

pytestmark = pytest.mark.slow

FIRST_MONDAY = FIRST_DAY + 3
ANY_DIFFERENCE = Approval(force=True)


@dataclass(eq=False)
class WeeklyCall(Call):
    has_two_numbers: bool = False
    has_two_call_ids: bool = False

    @property
    def differs(self) -> bool:
        return super().differs or self.has_two_numbers


def deck(rate: int) -> list[PriceRow]:
    return [PriceRow("44", 0, None, rate * 60 * 10_000, 0, 1, 1, "UK")]


def days_of(week: int) -> Days:
    return FIRST_MONDAY + 7 * week, FIRST_MONDAY + 7 * week + 6


class Weeks:
    """Takes each step with the model and with both carriers."""

    def __init__(self, pair: Carriers) -> None:
        self.pair, self.model, self.step, self.billed = pair, Model([(FIRST_DAY - 1, 100)]), 0, 0
        pair.start(deck(100))
        self.senders = [CallPriceSender(one.client, one.tables) for one in pair.both]
        self.places: dict[tuple[Call, int], str] = {}

    def of(self, side: int) -> tuple:
        one = self.pair.both[side]
        return one.client, one.tables, one.partner

    def call(self, day: int, charger: int, seconds: dict[int, int], **more: bool) -> WeeklyCall:
        call = WeeklyCall(str(len(self.model.calls)), charger, **more)
        self.model.calls.append(call)
        for side, duration in seconds.items():
            self.record(call, side, day * DAY_MS + 900_000 * len(self.model.calls), duration)
        return call

    def record(self, call: WeeklyCall, side: int, start_ms: int, seconds: int) -> None:
        self.step += 1
        call.records[side], call.billed_by = Record(start_ms, seconds, self.step), None
        call_id, called = f"{call.name}/{side * call.has_two_call_ids}", f"+44207{side * call.has_two_numbers}"
        cdr = Cdr(call_id, start_ms, seconds, side == call.charger, f"{called}{call.name:0>6}")
        (self.places[call, side],) = self.pair.both[side].record(cdr)

    def correct(self, call: Call, sides: list[int], seconds: int) -> None:
        for side in (side for side in sides if call.records[side].seconds != seconds):
            self.pair.sync()
            self.step += 1
            call.records[side], call.billed_by = Record(call.records[side].start_ms, seconds, self.step), None
            change, kind = RecordChange(self.places[call, side], seconds=seconds), "correct" if seconds else "withdraw"
            send_corrections(*self.of(side), (call.day, call.day), [change], kind=kind, reason="Traces")

    def backdate(self, rate: int) -> None:
        self.model.rates.append((FIRST_DAY - 1, rate))
        self.pair.agree_terms(deck(rate), FIRST_DAY - 1)

    def send_prices(self, *sides: int) -> None:
        self.pair.chain.now_ms += PAUSE_MS
        self.pair.sync()
        for side in sides:
            self.senders[side].send_new_call_prices()

    def send(self, side: int, days: Days) -> list[str]:
        """Send a statement, and return what stops the partner's signature, apart from known differences."""
        self.pair.sync()
        listed = {each.period: each for each in read_account(*self.of(side)).periods if not each.digest}
        if (period := listed.get(format_period(days))) is not None:
            assert (period.total or period.payments) == review_statement(*self.of(side), days).payments
        send_statement(*self.of(side), days, ANY_DIFFERENCE)
        self.pair.sync()
        return [each.code for each in review_statement(*self.of(1 - side), days).obstacles if each.code != "difference"]

    def sign(self, side: int, days: Days) -> None:
        """Have a period signed. Its statement is out of date if the sender lacked some of the partner's prices."""
        if obstacles := self.send(side, days):
            assert obstacles == ["stale"]
            self.send_prices(1 - side)
            assert self.send(side, days) == []
        agreed = agree_to_statement(*self.of(1 - side), days, ANY_DIFFERENCE)
        self.model.close(range(days[0], days[1] + 1), side, self.step)
        self.billed += sum(-line.amount if line.charged_by else line.amount for line in agreed.details.entries)
        assert self.billed == self.model.total(side, self.model.closed)
        self.pair.sync()
        for reader in (0, 1):
            assert "difference" not in self.exported_kinds(reader, review_statement(*self.of(reader), days))

    def exported_kinds(self, side: int, review: StatementReview) -> set[str]:
        client, tables, _ = self.of(side)
        write_calls_csv(file := StringIO(), review, iter_posted_calls(client, tables, review))
        return {row["kind"] for row in csv.DictReader(StringIO(file.getvalue()))}

    def end_week(self, week: int) -> None:
        self.pair.chain.now_ms = (days_of(week)[1] + 1) * DAY_MS + 7_200_000


@pytest.fixture
def weeks(tmp_path):
    pair = Carriers(tmp_path, at(1))
    yield Weeks(pair)
    pair.close()


def add_random_call(weeks: Weeks, random: Random, week: int) -> None:
    seconds = random.choice([{0: 60, 1: 60}, {0: 50, 1: 51}, {0: 70, 1: 120}, {0: 100}, {1: 200}])
    oddity = random.choice([{}, {}, {"has_two_numbers": True}, {"has_two_call_ids": True}])
    weeks.call(random.randint(*days_of(week)), random.randrange(2), seconds, **oddity)


def change_random_call(weeks: Weeks, random: Random) -> None:
    call = random.choice(weeks.model.calls)
    sides = list(call.records)
    if len(sides) == 1 and random.randrange(2):
        weeks.record(call, 1 - sides[0], call.records[sides[0]].start_ms, random.choice([100, 200]))
    else:
        weeks.correct(call, random.choice([sides, sides, sides[:1]]), random.choice([0, 0, 0, 30]))


def list_seeds() -> range:
    first, _, last = os.environ.get("LEDGERD_WEEKS", "1").partition("-")
    return range(int(first), int(last or first) + 1)


@pytest.mark.parametrize("seed", list_seeds())
def test_an_honest_statement_never_differs_from_its_senders_records(weeks: Weeks, seed: int) -> None:
    random, count = Random(seed), 4 if "LEDGERD_WEEKS" in os.environ else 2
    for week in range(count):
        weeks.end_week(week)
        for period in [week] * 5 + [random.randint(0, week) for _ in range(3)]:
            add_random_call(weeks, random, period)
        weeks.send_prices(*random.sample([0, 1], random.randint(0, 2)))
        for _ in range(random.randint(1, 3)):
            change_random_call(weeks, random)
        if week == count - 1 or not random.randrange(4):
            weeks.backdate(weeks.model.rates[-1][1] - 10)
        weeks.send_prices(*random.sample([0, 1], random.randint(0, 2)))
        weeks.sign(random.randrange(2), days_of(week))


def test_a_withdrawn_call_loses_the_price_that_was_reported_for_it(weeks: Weeks) -> None:
    """The two records have different called numbers, so each carrier has only the other's word for its price."""
    weeks.end_week(0)
    call = weeks.call(days_of(0)[0], 1, {0: 50, 1: 50}, has_two_numbers=True)
    weeks.sign(1, days_of(0))
    weeks.end_week(1)
    weeks.correct(call, [0, 1], 0)
    weeks.call(days_of(1)[0], 0, {0: 60, 1: 60})
    weeks.sign(1, days_of(1))


def test_a_statement_that_lacks_the_new_price_of_a_late_call_is_out_of_date(weeks: Weeks) -> None:
    """Only beta recorded the call. It is in a week that alpha stated, and was billed on beta's next statement."""
    for week, sender in enumerate((0, 1)):
        weeks.end_week(week)
        weeks.call(days_of(0)[week], 1, {1: 100})
        weeks.call(days_of(week)[0], 0, {0: 60, 1: 60})
        weeks.sign(sender, days_of(week))
    weeks.end_week(2)
    weeks.backdate(50)
    assert weeks.send(0, days_of(2)) == ["stale"]


def test_the_journal_has_the_calls_of_a_period_that_spans_two_months_in_their_own(weeks: Weeks, tmp_path) -> None:
    books, january_31 = BooksFile(tmp_path), FIRST_DAY + 30
    weeks.end_week(4)
    for days, seconds in (((january_31, january_31 + 1), 100), ((january_31 + 2, january_31 + 3), 30)):
        weeks.call(january_31, 1, {0: seconds, 1: seconds})
        weeks.call(days[1], 1, {0: 7, 1: 7})
        weeks.sign(0, days)
        books.add_periods(weeks.pair.beta.service.read_money(len(weeks.pair.chain.blocks), 0)[0].billed)
    for month, last_day, cents in ((1, 31, 130), (2, 28, 14)):
        postings = list_postings(books.read(), date(2027, month, 1), date(2027, month, last_day))
        assert 100 * sum(each.credit - each.debit for each in postings if each.account == "revenues:calls") == cents

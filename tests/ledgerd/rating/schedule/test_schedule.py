"""From decks as files to the price of a call, against a model that keeps a table of rates for every day."""

import gzip
import tempfile
from pathlib import Path
from random import Random
from typing import NamedTuple

import duckdb
import pytest
from msgspec.structs import replace

from ledger.errors import ConfigError, InputError, StoreDamaged
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.price_list import load_price_list
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.decks.sql_rating import price_calls
from ledgerd.rating.periods import format_day
from ledgerd.rating.schedule import kept_rates
from ledgerd.rating.schedule.changes import compare_rates
from ledgerd.rating.schedule.database import KeptConnection
from ledgerd.rating.schedule.deck_modes import choose_mode
from ledgerd.rating.schedule.deck_worker import stage_deck
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.rating.schedule.staging import DeckJob, stage_here
from ledgerd.rating.schedule.store import ScheduleStore

DAYS = range(20_800, 20_812)
TARIFF = Tariff("beta", "outgoing")
PREFIXES = ("33", "44", "447", "4477", "447700900123", "49")
NUMBERS = [prefix.ljust(12, "1") for prefix in PREFIXES]
HEADER = "Prefix,Rate (EUR),Increment"


class Deck(NamedTuple):
    mode: str
    day: int
    rows: list
    """Each a prefix, a day, and cents per minute, "closed" or "blocked"."""

    def text(self):
        cells = [
            f"{prefix},{'' if isinstance(value, str) else value / 100},1/1,{format_day(day)},"
            f"{value if isinstance(value, str) else ''}"
            for prefix, day, value in self.rows
        ]
        return "\n".join([f"{HEADER},Effective Date,Status", *cells])


def random_deck(random, day):
    rows = [("1", day, 5)]
    for prefix in random.sample(PREFIXES, random.randint(2, len(PREFIXES))):
        delays = random.choice([[0], [0], [0], [2], [0, 3]])
        rows += [(prefix, day + delay, random.choice([1, 1, 1, 2, 3, "closed", "blocked"])) for delay in delays]
    return Deck(random.choice(["amend", "replace"]), day, rows)


def expected_rates(decks):
    """Return the cents, upload and line for each number and day."""
    tables = {day: {} for day in DAYS}
    for number, deck in sorted(decks.items(), key=lambda item: (item[1].day, item[0])):
        for day in range(deck.day, DAYS.stop):
            if deck.mode == "replace":
                tables[day] = {code: rate for code, rate in tables[day].items() if code in {r[0] for r in deck.rows}}
            for line, (prefix, first_day, value) in enumerate(deck.rows, 2):
                if first_day <= day:
                    tables[day][prefix] = value, number, line
    expected = {}
    for day, table in tables.items():
        for number in NUMBERS:
            codes = [code for code, rate in table.items() if number.startswith(code) and rate[0] != "closed"]
            expected[number, day] = table[max(codes)] if codes else None
    return expected


def actual_rates(rates):
    actual, for_all_days = {}, rates.pricer(NUMBERS)
    for day in DAYS:
        pricer = rates.pricer(NUMBERS, day * DAY_MS, day * DAY_MS + 1)
        for number in NUMBERS:
            units, _ = pricer.price(number, 0, day * DAY_MS, 60_000)
            assert for_all_days.price(number, 0, (day + 1) * DAY_MS - 1, 60_000)[0] == units
            rate, cents = pricer.find(number, 0, day * DAY_MS), "blocked" if units is None else units // 100
            actual[number, day] = rate and (cents, rate.upload, rates.line_of(rate))
    return actual


@pytest.fixture
def store(tmp_path):
    store = ScheduleStore(tmp_path / "rates.sqlite")
    store.create()
    return store


def job_for(store, text, day=DAYS[0], zone="UTC"):
    folder = Path(tempfile.mkdtemp(dir=store.path.parent))
    (folder / "deck.csv").write_bytes(text if isinstance(text, bytes) else text.encode())
    return DeckJob(folder / "deck.csv", DeckChoices(), folder, day, zone)


def draft(store, text, day=DAYS[0], mode="replace", tariff=TARIFF, zone="UTC"):
    deck = stage_here(job_for(store, text, day, zone))
    terms = RateTerms("EUR", deck.price_list.rounding, deck.price_list.price_conditions(()))
    return store.read().draft_upload(tariff, mode, deck.file, terms), deck.file


def prices_in_sql(store, texts, calls):
    """Price calls, each a number, an answer time and a duration, as a file check does."""
    with duckdb.connect() as db:
        deck = load_price_list(db, [job_for(store, text).path for text in texts], store.path.parent)
        values = ", ".join(f"({row}, {', '.join(map(str, call))})" for row, call in enumerate(calls))
        db.execute(f"CREATE TABLE ours AS FROM (VALUES {values}) calls(row, number, answer_ms, talk_ms)")
        price_calls(db, "ours", deck, "")
        return [price for (price,) in db.execute("SELECT price FROM ours_price ORDER BY row").fetchall()]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_any_uploads_corrections_and_undos_give_the_rates_of_the_model(store, seed, monkeypatch):
    monkeypatch.setattr("ledgerd.rating.schedule.deck_files.BATCH_PREFIXES", 3)
    random, decks = Random(seed), {}
    for step in range(12):
        earlier, as_it_was = store.read().rates(TARIFF), expected_rates(decks)
        deck = random_deck(random, random.choice(DAYS[:8]))
        if step == 4:
            store.apply([draft(store, deck.text(), tariff=TARIFF._replace(product="premium"))])
        elif decks and random.random() < 0.3:
            del decks[store.undo(random.choice(list(decks)), actor="", time_ms=1).number]
        else:
            staged = draft(store, deck.text(), deck.day, deck.mode)
            preview = list(earlier.with_deck(*staged).scan())
            decks[store.apply([staged])[0].number] = deck
            assert list(store.read().rates(TARIFF).scan()) == preview
        assert actual_rates(store.read().rates(TARIFF)) == expected_rates(decks)
        assert actual_rates(earlier) == as_it_was


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_file_check_combines_decks_like_the_model(store, seed):
    random = Random(seed)
    decks = {day: random_deck(random, day) for day in DAYS[:8:2]}
    titles = {"amend": "Rate amendment", "replace": "This full rate deck replaces all previous rates"}
    texts = [f"{titles[each.mode]}\n{each.text()}" for each in decks.values()]
    expected = expected_rates(decks)
    prices = prices_in_sql(store, texts, [(number, day * DAY_MS, 60_000) for number, day in expected])
    assert prices == [100 * rate[0] if rate and rate[0] != "blocked" else None for rate in expected.values()]


def test_free_seconds_cost_the_same_as_in_a_file_check(store):
    text = f"{HEADER},Setup fee,Grace period,Included seconds\n33,0.61,30/6,0.02,5,0\n44,0.37,60/60,0.1,0,30"
    store.apply([draft(store, text)])
    calls = [
        (number, DAYS[1] * DAY_MS, ms) for number in NUMBERS[:2] for ms in (0, 4_000, 4_001, 30_000, 30_001, 91_000)
    ]
    pricer = store.read().rates(TARIFF).pricer(NUMBERS)
    prices = [pricer.price(number, 0, *times)[0] for number, *times in calls]
    assert prices == prices_in_sql(store, [text], calls)
    assert (prices[1], prices[9]) == (0, 1_000)


@pytest.mark.parametrize(("rates_max", "read_again"), [(100, set()), (1, {"33", "44", "447"})])
def test_kept_rates_are_read_once_for_each_day_until_there_are_too_many(store, monkeypatch, rates_max, read_again):
    def read_and_note(prefixes, *span_ms):
        found = read(prefixes, *span_ms)
        fetched.update(found)
        return found

    def prices_at(time_ms):
        pricer = kept.pricer(rates, NUMBERS[:3], time_ms, time_ms)
        return [pricer.price(number, 0, time_ms, 60_000)[0] for number in NUMBERS[:3]]

    rows = [("33", DAYS[0], 1), ("44", DAYS[0], 2), ("447", DAYS[0], 3), ("44", DAYS[2], 5)]
    store.apply([draft(store, Deck("replace", DAYS[0], rows).text())])
    monkeypatch.setattr(kept_rates, "RATES_MAX", rates_max)
    rates, kept, fetched = store.read().rates(TARIFF), kept_rates.KeptRates(), set()
    read, rates.read = rates.read, read_and_note
    assert prices_at(DAYS[1] * DAY_MS) == [100, 200, 300]
    fetched.clear()
    assert (prices_at(DAYS[2] * DAY_MS - 1), fetched) == ([100, 200, 300], read_again)
    assert prices_at(DAYS[2] * DAY_MS) == [100, 500, 300]


def test_an_old_price_applies_only_where_the_schedule_has_none(store):
    store.apply([draft(store, f"{HEADER}\n44,0.01,1/1")])
    rows = "".join(f"\n{code},0.02,0.03,1/1,{format_day(DAYS[5])}" for code in (33, 44))
    store.apply([draft(store, f"Prefix,Old Price,New Price,Increment,Effective Date{rows}", DAYS[2])])
    rates = actual_rates(store.read().rates(TARIFF))
    assert [rates[number, DAYS[day]][0] for number in NUMBERS[:2] for day in (4, 5)] == [2, 3, 1, 3]


@pytest.mark.parametrize(
    ("title", "start_ms"),
    [
        ("Rates", DAYS[2] * DAY_MS - 9 * HOUR_MS),
        (f"Effective date: {format_day(DAYS[4])}", DAYS[4] * DAY_MS - 9 * HOUR_MS),
        (f"Effective date: {format_day(DAYS[2])}\nAll times are GMT+12", DAYS[2] * DAY_MS - 12 * HOUR_MS),
    ],
)
def test_a_deck_changes_and_closes_codes_at_the_time_that_it_states(store, title, start_ms):
    store.apply([draft(store, f"{HEADER}\n33,0.01,1/1\n44,0.01,1/1\n49,0.01,1/1")])
    before = store.read().rates(TARIFF)
    after = before.with_deck(*draft(store, f"{title}\n{HEADER}\n44,0.02,1/1\n49,0.01,1/1", DAYS[2], zone="Asia/Tokyo"))
    changes = [(change.prefix, change.kind, change.from_ms) for change in compare_rates(before, after, 0)]
    assert changes == [("33", "removed", start_ms), ("44", "increase", start_ms)]


def codes(first, last, rate="0.01"):
    return "".join(f"\n44{code},{rate},1/1" for code in range(first, last))


def test_a_deck_stores_only_what_it_changes(store):
    store.apply([draft(store, HEADER + codes(1_000, 6_000))])
    size = store.path.stat().st_size
    store.apply([draft(store, HEADER + codes(990, 1_010, "0.02") + codes(1_010, 6_000), DAYS[7])])
    assert store.path.stat().st_size < 1.1 * size
    rates = store.read().rates(TARIFF)
    assert [rates.line_of(*rates.look_up("4459991", DAYS[day] * DAY_MS)) for day in (6, 7)] == [5_001, 5_011]


@pytest.mark.parametrize(
    ("text", "name", "mode", "is_asked"),
    [
        (HEADER + codes(11, 40), "a.csv", "replace", False),
        (HEADER + codes(11, 40), "partial.csv", "replace", True),
        (HEADER + codes(10, 20), "a.csv", "replace", True),
        (f"Rate amendment\n{HEADER}{codes(10, 20)}", "a.csv", "amend", False),
    ],
    ids=["full", "name", "short", "stated"],
)
def test_a_file_that_only_looks_like_an_amendment_is_asked_about(store, text, name, mode, is_asked):
    store.apply([draft(store, HEADER + codes(10, 40))])
    choice = choose_mode(store.read().rates(TARIFF), stage_here(job_for(store, text)), name)
    assert (choice.mode, bool(choice.question)) == (mode, is_asked)


def test_a_changed_digit_on_disk_is_not_billed(store):
    store.apply([draft(store, f"{HEADER}\n44,0.07654321,1/1")])
    store.path.write_bytes(store.path.read_bytes().replace(b"7654321", b"8654321"))
    with pytest.raises(StoreDamaged):
        store.read().rates(TARIFF).pricer(NUMBERS)


@pytest.mark.slow
@pytest.mark.cold_readers
def test_the_worker_returns_a_deck_or_its_refusal_and_keeps_to_its_memory(store, monkeypatch):
    text = HEADER + codes(1_000, 3_000)
    assert stage_deck(job_for(store, text)).file.rates == 2_000
    with pytest.raises(ConfigError, match=r"^\S+deck\.csv, line 2002: invalid price"):
        stage_deck(job_for(store, f"{text}\n49,-0.01,1/1"))
    monkeypatch.setattr("ledgerd.base.runtime.limited_worker.MEMORY_BYTES_MAX", 10**7)
    with pytest.raises(InputError, match="within 10 MB"):
        stage_deck(job_for(store, gzip.compress(text.encode())))


def test_a_kept_connection_notices_new_decks_damage_and_a_replaced_file(store):
    kept = KeptConnection(store.path)

    def price(rates):
        return rates.pricer(["331"]).price("331", 0, DAYS[0] * DAY_MS, 60_000)[0]

    store.apply([draft(store, f"{HEADER}\n33,0.01,1/1")])
    assert price(store.read().rates(TARIFF, kept)) == 100
    store.apply([draft(store, f"{HEADER}\n33,0.02,1/1")])
    rates, intact = store.read().rates(TARIFF, kept), store.path.read_bytes()
    assert price(rates) == 200

    for damage in (lambda: store.path.write_bytes(intact[:100]), store.path.unlink):
        damage()
        with pytest.raises(StoreDamaged):
            price(rates)
        store.path.write_bytes(intact)
        assert price(rates) == 200


@pytest.mark.parametrize("is_from_1_9", [False, True])
def test_an_amendment_applies_from_its_listed_day(store, is_from_1_9):
    """A full deck that starts before an amendment's first row does not cancel it, unless release 1.9 stored that so."""
    store.apply([draft(store, Deck("replace", DAYS[0], [("44", DAYS[0], 1)]).text())])
    upload, file = draft(store, Deck("amend", DAYS[7], [("44", DAYS[7], 2)]).text(), DAYS[1], "amend")
    (amendment,) = store.apply([(replace(upload, from_ms=file.from_ms) if is_from_1_9 else upload, file)])
    store.apply([draft(store, Deck("replace", DAYS[3], [("44", DAYS[3], 3)]).text(), DAYS[3])])
    rates = actual_rates(store.read().rates(TARIFF))
    assert [rates[NUMBERS[1], DAYS[day]][0] for day in (2, 6, 7)] == [1, 3, 3 if is_from_1_9 else 2]
    assert store.read().listed_start_ms(amendment) == DAYS[1 if is_from_1_9 else 7] * DAY_MS

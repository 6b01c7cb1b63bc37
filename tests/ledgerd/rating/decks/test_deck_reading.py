"""From a deck as a supplier writes it to the charge of a call: free text, dates, statuses and forms of codes."""

import pytest
import xlsxwriter

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.rating.decks.deck_database import DECK_ROWS_MAX, deck_database
from ledgerd.rating.decks.deck_guesses import INCREMENT
from ledgerd.rating.decks.price_list import read_deck

HEADER = "Prefix,Destination,Rate (EUR),Increment"
DECK = f"{HEADER}\n44,United Kingdom,0.01,1/1\n447,United Kingdom Mobile,0.06,1/1\n"
BANDS = "Prefix,Peak (EUR),Off-peak (EUR),Increment\n44,0.06,0.01,1/1\n"


@pytest.fixture
def rate(tmp_path):
    """Return the charges of one-minute calls to a UK mobile in December 2026, in cents, and the deck's questions."""

    def rate(decks, *times, answers=None):
        files = []
        for number, deck in enumerate([decks] if isinstance(decks, str) else decks):
            files.append(tmp_path / f"deck{number}.csv")
            files[-1].write_text(deck)
        calls = "".join(f"2026-12-{time}:00Z,60,+447700900123\n" for time in times or ["10T10:00"])
        (tmp_path / "ours.csv").write_text(f"answer,billsec,called\n{calls}")
        with rate_calls(tmp_path / "ours.csv", files, add_options(Choices(), answers or {})) as rated:
            prices = rated.db.execute("SELECT price // 100 FROM ours_price ORDER BY row").fetchall()
            return [price for (price,) in prices], rated.price_list.questions

    return rate


def read(folder, text):
    (folder / "deck.csv").write_text(text, newline="")
    with deck_database(folder) as db:
        deck = read_deck(db, folder / "deck.csv", folder, Choices())
        return deck, db.execute("SELECT line, prefix, action, from_ms FROM deck_row ORDER BY ALL").fetchall()


@pytest.mark.parametrize("time", ["18:30:00", "00:00:00", "12:06", "6:06:01"])
def test_a_time_of_day_in_a_deck_without_names_is_no_increment(tmp_path, time):
    rows = ("33,France,0.03", "336,France Mobile,0.10", "49,Germany,0.02", "4915,Germany Mobile,0.08")
    deck, _ = read(tmp_path, "".join(f"{row},2026-12-01,{time}\n" for row in rows))
    assert INCREMENT in {guess.subject for guess in deck.guesses if not guess.evidence}


def test_sentences_about_billing_do_not_change_the_unit_of_the_rates(rate):
    notes = (
        "Rates are per minute, charged per second",
        "Rates are charged per second",
        "Rates are in EUR with per second billing",
        "Preise in EUR pro Minute bei Abrechnung pro Sekunde",
        "Prices are per min / per second billing",
        "The rates above are for voice calls, with the steps shown (minimum/increment).",
        "Calls to any destination that is not listed cost 90 cents per minute.",
    )
    text = "".join(f'"{note}"\n' for note in notes)
    assert rate(text + DECK) == rate(DECK + text) == ([6], ())


@pytest.mark.slow
def test_a_unit_that_only_a_note_states_is_asked_about_unless_the_figures_confirm_it(rate):
    deck = f"Rates are per second\n{DECK}"
    _, (question,) = rate(deck)
    assert "Rates are per second" in question.reading
    assert rate(deck, answers=question.confirm) == ([360], ())
    assert rate(deck, answers=question.alternatives[0].options) == ([6], ())
    assert rate(f"All rates are in cents\n{DECK.replace('0.0', '')}") == ([6], ())


def test_confirming_a_note_does_not_confirm_next_weeks_note(rate):
    _, (question,) = rate(f"{DECK}A connection fee of EUR 0.02 applies\n")
    assert rate(f"{DECK}A connection fee of EUR 0.05 applies\n", answers=question.confirm)[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "deck",
    [
        "Valid from: 10 December 2026 14:00\nCode,Old Price,New Price,Step\n44,0.01,0.06,1\n33,N/A,0.02,1\n",
        "Code,Current Rate,New Rate EUR/min,Step,Price Valid From\n44,0.01,0.06,1,2026-12-10 14:00\n",
        "Code,Rate,Step,Effective Date,Effective Time\n44,0.01,1,,\n44,0.06,1,10-Dec-2026,14:00:00\n",
        "Code,Rate,Step,Date,At,Time Zone\n44,0.01,1,,,\n44,0.06,1,2026-12-10,7:30 PM,UTC+05:30\n",
        "Time Zone:,GMT+10\n\nCode,Rate,Step,Effective\n44,0.01,1,\n44,0.06,1,2026-12-11\n",
        "Code,Rate,Step,Effective\n44,0.01,1,\n44,0.06,1,2026-12-10 15:00\nAll times are CET\n",
        "Code,Rate,Step,Effective (GMT-5)\n44,0.01,1,\n44,0.06,1,2026-12-10 09:00\n",
        ("Code,Rate,Step\n44,0.01,1\n", "Effective 2026-12-10 14:00 UTC\nCode,Rate,Step\n44,0.06,1\n"),
        ("Code,Rate,Step\n44,0.06,1\n447,0.01,1\n", "Code,Rate,Status,Date\n447,,Closed,2026-12-10 14:00\n"),
        (
            "Code,Rate,Step\n44,0.01,1\n",
            "Increases effective 2026-12-10 14:00\nCode,Rate,Step,Change\n44,0.06,1,Increase\n",
        ),
    ],
)
def test_a_change_takes_effect_at_its_instant_however_it_is_written(rate, deck):
    assert rate(deck, "10T13:59", "10T14:00") == ([1, 6], ())


def test_a_new_price_without_any_date_applies_with_the_rows_fee(rate):
    assert rate("Code,Old Price,New Price,Setup fee,Step\n44,0.01,0.06,0.02,1\n") == ([8], ())


@pytest.mark.parametrize(
    "deck",
    [
        f"Peak: Monday to Friday 07:00-19:00 UTC\n{BANDS}",
        f"{BANDS}Peak hours are 8am to 8pm CET; off-peak 8pm to 8am\n",
        f"{BANDS}Off-peak: 19:00 - 06:59\n",
        BANDS.replace("Peak (EUR)", "Peak (07:00-19:00)"),
    ],
)
def test_stated_peak_hours_apply(rate, deck):
    assert rate(deck, "10T06:59", "10T07:00", "10T18:59", "10T19:00", "12T12:00") == ([1, 6, 6, 1, 1], ())


@pytest.mark.parametrize("start", ["011", "0", "9901", "77#", "1"])
def test_digits_before_the_country_code_are_removed(rate, start):
    assert rate(DECK.replace("\n4", f"\n{start}4")) == ([6], ())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("deck", "answers", "cents"),
    [
        ("Code,Rate,Step\n0113,0.01,1\n07,0.06,1\n", {"country": "GB"}, 6),
        ("Code,Rate,Step\n990133,0.01,1\n990144,0.06,1\n", {"deck_prefix": "9901"}, 6),
        ("Code,Rate,Step,Free Seconds\n44,0.06,1,30\n", {"price_columns": {"included": "Free Seconds"}}, 3),
        ("Effective 12.11.26\nCode,Old Rate,New Rate,Step\n44,0.01,0.06,1\n", {"dates": "month-first"}, 1),
        (BANDS, {"peak_hours": "Mon-Sat 11:00-19:00"}, 1),
        ("Time zone: IST\nCode,Rate,Step,Date\n44,0.06,1,2026-12-10 15:00\n", {"deck_timezone": "Asia/Kolkata"}, 6),
        ("Code,Rate\n447,0.06\n", {"prefix_increment": ("44=120/60",)}, 12),
    ],
)
def test_what_a_deck_leaves_open_is_asked_until_it_is_answered(rate, deck, answers, cents):
    assert len(rate(deck)[1]) == 1
    assert rate(deck, answers=answers) == ([cents], ())


@pytest.mark.parametrize(
    ("note", "increments"),
    [
        ("All calls to Mexico and Niger shall be billed in 60/60", ["60/60", "60/60", "60/60", "1/1"]),
        ("Mexico except Mexico Mobile, Nigeria: 30/6", ["30/6", "1/1", "1/1", "30/6"]),
        ("Billing is 1/1 except Mexico 60/60, Niger 60/1", ["60/60", "60/60", "60/1", "1/1"]),
        ("Billing: 60/1 for Nigeria; 30/6 for Mexico (Mobile)", ["1/1", "30/6", "1/1", "60/1"]),
        ("All calls except Mexico and Niger are billed 60/60", ["1/1"] * 4),
    ],
)
def test_a_note_gives_the_destinations_that_it_names_their_increment_and_is_asked_about(tmp_path, note, increments):
    rows = "52,Mexico,0.01\n521,MEXICO - MOBILE,0.02\n227,Niger,0.3\n234,Nigeria,0.1\n"
    (tmp_path / "deck.csv").write_text(f'Code,Destination,Rate\n{rows}"{note}"\n')
    with deck_database(tmp_path) as db:
        assert read_deck(db, tmp_path / "deck.csv", tmp_path, Choices(increment="1/1")).questions
        query = "SELECT list(minimum_s || '/' || increment_s ORDER BY line) FROM deck_row"
        assert db.execute(query).fetchone() == (increments,)


def test_equal_first_and_next_prices_raise_no_question(rate):
    assert rate("Prefix,Interval 1,Interval N,Price 1,Price N\n44,1,1,0.06,0.06\n33,1,1,0.06,0.06\n") == ([6], ())


def test_one_of_several_products_must_be_selected(rate):
    deck = f"{HEADER}\n144,United Kingdom,0.01,1\n244,United Kingdom,0.06,1\n"
    with pytest.raises(ConfigError, match="--deck-prefix 1 or --deck-prefix 2"):
        rate(deck)
    assert rate(deck, answers={"deck_prefix": "2"}) == ([6], ())


def test_rows_keep_their_number_in_the_file_and_their_action(tmp_path):
    rows = "\n44,UK,0.01,1,\n\n\n53,Cuba,Blocked,,\n33,France,0.02,1,Code removed\n49,A,0.1,1,Deleted\n49,B,0.2,1,New\n"
    deck, read_rows = read(tmp_path, f"Rate amendment\n\n{HEADER},Status\n{rows}".replace("\n", "\r\n"))
    assert read_rows == [(5, "44", "rate", 0), (8, "53", "block", 0), (9, "33", "close", 0), (11, "49", "rate", 0)]
    assert (deck.scope, deck.note_readings) == ("amendment", (("Rate amendment", "the file is an amendment"),))


def test_only_an_explicit_statement_decides_between_amendment_and_full_deck(tmp_path):
    scopes = {"Full A-Z deck": "full", "All other rates remain unchanged": "amendment", "Subject to amendment": ""}
    assert {title: read(tmp_path, f"{title}\n{DECK}")[0].scope for title in scopes} == scopes


def test_dates_may_be_in_any_mix_of_formats_but_not_ambiguous(tmp_path):
    dates = ("10.12.2026", "2026-12-10T00:00:00Z", "10-Dec-2026", "20261210", "46366", "December 10, 2026")
    rows = "".join(f"{code};0.01;{date}\n" for code, date in enumerate(dates, 43))
    assert {row[3] for row in read(tmp_path, f"Code;Rate;Effective\n{rows}")[1]} == {1_796_860_800_000}
    with pytest.raises(ConfigError, match="--dates day-first or --dates month-first"):
        read(tmp_path, "Code,Rate,Effective\n44,0.01,10/12/2026\n")


def test_a_deck_beyond_the_limit_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="too many rows"):
        read(tmp_path, "Code,Rate\n" + "1,1\n" * (DECK_ROWS_MAX + 1))


def test_a_workbook_keeps_its_first_rows_below_a_title_of_several_lines_and_ignores_message_prices(tmp_path):
    sheets = {"SMS": [[code, 0.05] for code in range(30, 50)], "Voice": [[44, 0.01], [33, 0.02], [49, 0.03]]}
    with xlsxwriter.Workbook(tmp_path / "deck.xlsx") as book:
        for title, rows in sheets.items():
            sheet = book.add_worksheet(title)
            for number, row in enumerate([["Standard rates\n\nConfidential"], ["Prefix", "Price"], *rows], 2):
                sheet.write_row(number, 0, row)
    with deck_database(tmp_path) as db:
        read_deck(db, tmp_path / "deck.xlsx", tmp_path, Choices())
        assert db.execute("SELECT line, prefix FROM deck_row ORDER BY 1").fetchall() == [
            (5, "44"),
            (6, "33"),
            (7, "49"),
        ]


@pytest.mark.parametrize(("name", "questions"), [("Ind. rate", 0), ("Other rate", 1), ("Intra", 1)])
def test_a_third_rate_beside_two_jurisdictions_is_never_dropped(tmp_path, name, questions):
    deck, _ = read(tmp_path, f"NPANXX,Inter,Intra,{name},Step\n201200,0.01,0.02,0.03,6\n201201,0.02,0.03,0.04,6\n")
    assert (deck.conditions, len(deck.questions)) == (("interstate", "intrastate", "indeterminate"), questions)


@pytest.mark.parametrize("prices", ["0.08,0.06", "0.06,0.08"])
def test_without_a_header_the_statuses_show_which_price_is_the_new_one(rate, prices):
    deck = f"France,33,0.02,0.02,No Change,2026-01-05,1/1\nUnited Kingdom,44,{prices},Decrease,2026-12-01,1/1\n"
    assert rate(deck) == ([6], ())


@pytest.mark.parametrize(
    "note",
    [
        "The full A-Z is available on our portal",
        "This is not the full A-Z",
        "This is not an amendment",
        "All other terms and conditions remain unchanged",
        "These changes apply to our full price list",
    ],
)
def test_mention_of_another_document_does_not_decide_the_scope(tmp_path, note):
    assert read(tmp_path, f"{note}\n{DECK}")[0].scope == ""


@pytest.mark.parametrize(
    "note",
    [
        "Effective Monday 14th of December 2026",
        "Effective 00:00 GMT on 14 December 2026",
        "Effective 14 December",
        "New rates from 14 December 2026",
        "Effective 14 December 2026 at 6pm GMT",
        "Valid until 20.12.2026",
        "Increases take effect after 7 days",
    ],
)
def test_date_that_is_not_understood_is_a_question(tmp_path, note):
    (question,) = read(tmp_path, f"{note}\n{HEADER},Status\n447,UK,0.06,1/1,Increase\n")[0].questions
    assert note in str(question.statement())


def test_immediate_decreases_do_not_wait_for_the_increases(rate):
    note = "Decreases are effective immediately and increases effective 14 December 2026"
    deck = f"{note}\n{HEADER},Status\n44,UK,0.01,1/1,Decrease\n447,Mobile,0.06,1/1,Increase\n"
    assert rate(deck, "10T10:00", "15T10:00") == ([1, 6], ())


def test_zone_beside_a_date_is_applied_or_asked_about(rate):
    rows = "447,UK,0.01,1/1,2026-11-20,00:00,EST\n447,UK,0.06,1/1,2026-12-20,18:30,EST\n"
    assert rate(f"{HEADER},Date,Time,Zone\n{rows}", "20T23:00", "20T23:31") == ([1, 6], ())
    _, (question,) = rate(f"{HEADER},Effective Date (CST)\n447,UK,0.01,1/1,2026-11-20\n")
    assert "not recognised" in str(question.statement())


@pytest.mark.parametrize(
    ("status", "action", "questions"),
    [
        ("New - blocked", "block", 0),
        ("Code change - deleted", "close", 0),
        ("Block removed", "rate", 1),
        ("New but blocked", "rate", 1),
    ],
)
def test_compound_status_is_understood_or_asked_about(tmp_path, status, action, questions):
    deck, rows = read(tmp_path, f"{HEADER},Status\n44,UK,0.01,1/1,\n447,Mobile,0.06,1/1,{status}\n")
    assert (rows[1][2], len(deck.questions)) == (action, questions)

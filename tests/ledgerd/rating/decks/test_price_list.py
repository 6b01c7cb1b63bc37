"""Reading carriers' rate decks, and pricing calls with them."""

from pathlib import Path

import duckdb
import pytest

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.price_list import load_price_list

DAY = "2026-12-10"


def prices(tmp_path: Path, deck: str, *calls: tuple[str, str, int], currency: str = "") -> list[tuple[int | None, str]]:
    """Return what calls of ``(called, time of answer, seconds)`` cost, in 10^-4, and where they went."""
    folder = Path(tmp_path)
    (folder / "deck.csv").write_text(deck)
    rows = [f"{DAY}T{time}Z,{seconds},{called}" for called, time, seconds in calls]
    (folder / "a.csv").write_text("answer,duration,called\n" + "\n".join(rows) + "\n")
    options = Choices()
    with PricedFiles({"ours": folder / "a.csv"}, folder / "deck.csv", options) as priced:
        return priced.db.execute("SELECT price, coalesce(destination, '') FROM ours_price ORDER BY row").fetchall()


def test_the_longest_prefix_in_force_counts(tmp_path: Path) -> None:
    deck = (
        "prefix,destination,rate,effective from,effective until\n"
        "44,Britain,0.01,2026-01-01,\n"
        "447,Britain mobile,0.02,2026-01-01,2026-12-09\n"  # expired: 44 again
        "4477,Britain mobile 7,0.03,2026-01-01,\n"
        "4477,Britain mobile 7,0.04,2026-12-10T12:00:00Z,\n"
        "4420,London,0.05,2027-01-01,\n"  # not yet
        "39,Italy,0.06,2026-12-10,2026-12-10\n"  # for a whole day
        "34,Spain,0,2026-12-01,2026-12-10T12:00:00Z\n"
    )
    calls = ("+447100000001", "10:00:00", 60), ("+447700000001", "11:59:59", 60), ("+447700000001", "12:00:00", 60)
    others = ("+442071838750", "10:00:00", 60), ("+331000000001", "10:00:00", 60)
    ends = ("+390600000001", "23:59:59", 60), ("+34910000001", "11:59:59", 60), ("+34910000001", "12:00:00", 60)
    assert prices(tmp_path, deck, *calls, *others, *ends) == [
        (100, "Britain"),
        (300, "Britain mobile 7"),
        (400, "Britain mobile 7"),
        (100, "Britain"),
        (None, ""),
        (600, "Italy"),
        (0, "Spain"),
        (None, ""),
    ]


@pytest.mark.parametrize(
    ("terms", "billed"),
    [
        ("increment\n44;0,6000;30/6", {1: 30, 30: 30, 31: 36, 36: 36, 37: 42}),
        ("increment\n44;0,6000;60", {1: 60, 60: 60, 61: 120}),
        ("minimum\n44;0,6000;30", {1: 30, 30: 30, 31: 31}),
        ("minimum\n44;0,6000;1 min", {1: 60, 61: 61}),
        ("minimum\n44;0,6000;30/6", {1: 30, 31: 36}),
    ],
)
def test_minimum_then_increment(terms: str, billed: dict[int, int], tmp_path: Path) -> None:
    """A second costs a cent."""
    found = prices(tmp_path, f"prefix;rate;{terms}\n", *(("+442071838750", "10:00:00", each) for each in billed))
    assert [price for price, _ in found] == [100 * each for each in billed.values()]


@pytest.mark.parametrize(("rate", "price"), [("0.00005", 1), ("0.00004", 0), ("0.00015", 2), ("0.00025", 3)])
def test_prices_are_rounded_half_up(rate: str, price: int, tmp_path: Path) -> None:
    assert prices(tmp_path, f"prefix,rate\n44,{rate}\n", ("+442071838750", "10:00:00", 60)) == [(price, "")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rate", "price"),
    [
        ("0,02 EUR", 200),
        ("Euro 0.02", 200),
        ("2 cents", 200),
        ("2E-2", 200),
        ("1.200,50", 12_005_000),
        ("1,200.50", 12_005_000),
    ],
)
def test_amounts_with_currency_names_and_separators_are_parsed(rate: str, price: int, tmp_path: Path) -> None:
    assert prices(tmp_path, f"prefix;rate;fee\n44;{rate};0.01 EUR\n", ("+442071838750", "10:00:00", 60)) == [
        (price + 100, "")
    ]


@pytest.mark.parametrize(
    "deck",
    [
        'prefix,rate\n"4420, 4421;33",0.01\n',
        "prefix,rate\n4420-4421,0.01\n33,0.01\n",
        "Country Code,Area Code,Destination,Price (EUR)\n44,20,London,0.01\n44,21,Elsewhere,0.01\n33,,France,0.01\n",
        "Country Dial Code,Price\n44,0.01\n33,0.01\n",
        "Preisliste;;\nVorwahl;Zielname;Preis\n+4420;London;0,01 €\n0044 21;;0,01\n33.0;;0,01\n",
    ],
    ids=["several in a cell", "a range", "country and area apart", "only countries", "German"],
)
def test_prefixes_are_read_from_lists_ranges_and_split_columns(deck: str, tmp_path: Path) -> None:
    calls = [(number, "10:00:00", 60) for number in ("+442071838750", "+442171838750", "+33123456789")]
    assert [price for price, _ in prices(tmp_path, deck, *calls)] == [100, 100, 100]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cells", "prefixes"),
    [
        (["4,477", "44", "1"], {"4477", "44", "1"}),
        (["44,770", "44,771", "44", "33"], {"44770", "44771", "44", "33"}),  # 44 is in no list twice
        (["44,079", "33"], {"44079", "33"}),
        (["1,242,357", "4,477"], {"1242357", "4477"}),
        (["351,353", "4477", "44"], {"351", "353", "4477", "44"}),  # 4477 would be 4,477
        (["351,353", "33,49,39", "44"], {"351", "353", "33", "49", "39", "44"}),
        (["0044 20", "+44 7700", "0033"], {"4420", "447700", "33"}),
        (["+4420 +4421"], {"4420", "4421"}),
        (["4 477", "33"], {"4477", "33"}),
        (["351-353", "33"], {"351", "352", "353", "33"}),
    ],
    ids=lambda each: " ".join(each) if isinstance(each, list) else "",
)
def test_comma_in_a_prefix_is_read_as_digit_grouping_or_list_separator(
    cells: list[str], prefixes: set[str], tmp_path: Path
) -> None:
    (tmp_path / "deck.csv").write_text("prefix;rate\n" + "".join(f"{cell};0.01\n" for cell in cells))
    with duckdb.connect() as db:
        load_price_list(db, tmp_path / "deck.csv", tmp_path)
        assert {row[0] for row in db.execute("SELECT prefix FROM price_list").fetchall()} == prefixes


@pytest.mark.parametrize("cells", [["351,353", "44"], ["351,353", "4,477", "4478"]])
def test_ambiguous_prefix_is_refused_with_both_readings(cells: list[str], tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="ambiguous prefix") as caught:
        load(tmp_path, "prefix;rate\n" + "".join(f"{cell};0.01\n" for cell in cells))
    assert caught.value.expected == "351353 for one prefix, or 351;353 for a list"


@pytest.mark.parametrize("fee", ["fee", "Verbindungsgebühr", "Verbindungsgebuehr", "Setup Fee (EUR)", "Price per call"])
def test_fees_by_their_names(fee: str, tmp_path: Path) -> None:
    assert prices(tmp_path, f"prefix;rate;{fee}\n44;0,60;0,02\n", ("+442071838750", "10:00:00", 60)) == [(6_200, "")]


def test_unused_terms_are_pointed_out(tmp_path: Path) -> None:
    (tmp_path / "deck.csv").write_text("prefix;rate;Was;Discount;Level;Step\n44;0.01;UK;5 off;1;1\n33;0.01;FR;0;2;1\n")
    with duckdb.connect() as db:
        (note,) = load_price_list(db, tmp_path / "deck.csv", tmp_path).unapplied
    assert "the values in Discount, such as 5 off, are not applied" in str(note)


def load(tmp_path: Path, text: str, currency: str = "") -> str:
    file = tmp_path / "deck.csv"
    file.write_text(text)
    with duckdb.connect() as db:
        return load_price_list(db, file, tmp_path, DeckChoices(currency=currency)).currency


def test_conflicting_rates_for_a_prefix_are_refused_with_their_lines(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="prefix 44 has two rates") as caught:
        load(tmp_path, "prefix,rate\n44,0.01\n33,0.01\n44,0.02\n")
    assert caught.value.where.endswith("deck.csv, lines 2, 4")
    assert load(tmp_path, "prefix,rate,currency\n44,0.01,EUR\n44,0.01,EUR\n") == "EUR"
    with pytest.raises(ConfigError, match="prefix 44 has two rates"):
        load(tmp_path, "prefix,rate,minimum charge\n44,0.01,0.05\n44,0.01,0.06\n")


@pytest.mark.parametrize("cell", ["free", "n/a", "-0.01", "1O.20", "0.2O5", "0.2S", "0.05 per 6s", "5%"])
def test_invalid_price_is_reported_with_its_line(cell: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="invalid price") as caught:
        load(tmp_path, f"prefix,rate\n44,0.01\n33,{cell}\n")
    assert (caught.value.where[-6:], caught.value.actual) == ("line 3", cell)


@pytest.mark.parametrize("column", ["connection fee", "minimum charge"])
@pytest.mark.parametrize("cell", ["0.O5", "#REF!", "(0.05)", "-0.05"])
def test_unreadable_fee_is_refused_instead_of_counting_as_zero(column: str, cell: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="invalid price") as caught:
        load(tmp_path, f"prefix,rate,{column}\n44,0.01,0.02\n49,0.01,\n33,0.01,{cell}\n")
    assert caught.value.where.endswith(f"column {column}, line 4")


@pytest.mark.parametrize("cell", ["4O7", "4x7", "2O", "l212"])
def test_prefix_with_a_letter_for_a_digit_is_refused(cell: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="invalid prefix") as caught:
        load(tmp_path, f"prefix,rate\n44,0.01\n49,0.01\n{cell},0.02\n")
    assert (caught.value.where[-6:], caught.value.actual) == ("line 4", cell)


def test_invalid_date_is_reported_with_its_line(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="invalid date") as caught:
        load(tmp_path, "prefix,rate,effective\n44,0.01,2026-12-01\n33,0.02,soon\n")
    assert (caught.value.where[-6:], caught.value.actual) == ("line 3", "soon")


@pytest.mark.slow
def test_deck_with_several_currencies_requires_choosing_one(tmp_path: Path) -> None:
    both = "prefix,rate,currency\n44,0.01,EUR\n44,0.012,USD\n"
    with pytest.raises(ConfigError, match="several currencies"):
        load(tmp_path, both)
    assert load(tmp_path, both, "usd") == "USD"
    with pytest.raises(ConfigError, match="the rate deck contains no rates in this currency"):
        load(tmp_path, both, "CHF")
    assert load(tmp_path, "prefix,Rate (GBP)\n44,0.01\n") == "GBP"

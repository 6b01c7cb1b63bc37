"""Names in a file that is not Unicode are read rightly, or the user is shown both spellings."""

import duckdb
import msgspec
import pytest

from ledgerd.cdr.platforms.mapping.export_rows import row_identity
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions, settled_choices
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.price_list import read_deck
from tests.ledgerd.file_checks.exports.kit import at, calls_of

CLEAR = [
    ("Müller", "cp1252"), ("Réunion", "cp1252"), ("Côte d\u2019Ivoire", "cp1252"), ("Łódź Wrocław", "cp1250"),
    ("Žďár šťastný", "cp1250"), ("Україна Київ", "cp1251"), ("Россия моб", "cp1251"), ("東京 モバイル", "cp932"),
    ("Győr", "utf-16-le"), ("Győr", "utf-16-be"),
]  # fmt: skip
AMBIGUOUS = [("Genève", "cp1252"), ("Plzeň", "cp1250"), ("Győr", "cp1250"), ("Київ", "cp1251"), ("中国移动", "gb18030")]


def export(folder, page, *, trunk="beta", caller="+33199001234", remark=""):
    rows = (f"{at(97 * n)},60,{caller},+44207946000{n},{trunk},{remark}\n" for n in range(3))
    (folder / "calls.csv").write_bytes(f"Answer Time,Billsec,Caller,Called,Trunk,Remark\n{''.join(rows)}".encode(page))
    return folder / "calls.csv"


def read(path, **choices):
    with ExportFile(path, Choices(timezone="UTC", **choices)) as file:
        questions = [guess.reading for guess in open_questions(path, file)]
        return {msgspec.json.decode(row.document)["Trunk"] for row in file.rows("imported")}, questions


@pytest.mark.parametrize(("name", "page"), CLEAR)
def test_a_name_with_one_plausible_spelling_raises_no_question(tmp_path, name, page):
    assert read(export(tmp_path, page, trunk=name)) == ({name}, [])


@pytest.mark.parametrize(("name", "page"), AMBIGUOUS)
def test_a_name_is_right_or_among_the_spellings_of_one_question(tmp_path, name, page):
    path = export(tmp_path, page, trunk=name)
    names, questions = read(path)
    assert [f'"{name}"' in question for question in questions] == [True] or (names, questions) == ({name}, [])
    assert read(path, encoding=page) == ({name}, [])
    with ExportFile(path, Choices(timezone="UTC", encoding=page)) as file:
        assert settled_choices(path, file).encoding == page


def test_a_name_that_is_not_used_raises_no_question(tmp_path):
    assert read(export(tmp_path, "cp1250", remark="Plzeň")) == ({"beta"}, [])


def test_the_code_page_changes_no_identity(tmp_path):
    (call, *_) = calls_of(export(tmp_path, "cp1250", caller="Dvořák <101>"), encoding="cp1250")
    times = {"setup_ms": call.setup_ms, "end_ms": call.end_ms}
    assert call.from_tag == row_identity(**times, called="+442079460000", caller="Dvoøák <101>", occurrence=1)


@pytest.mark.parametrize(("page", "questions"), [("", 1), ("cp1250", 0)])
def test_a_deck_asks_about_the_spelling_of_its_destinations(tmp_path, page, questions):
    (tmp_path / "deck.csv").write_bytes("Prefix,Destination,Rate,Increment\n3696,Győr,0.02,1\n".encode("cp1250"))
    with duckdb.connect() as db:
        deck = read_deck(db, tmp_path / "deck.csv", tmp_path, DeckChoices(encoding=page))
        names = db.execute("SELECT destination FROM deck_row").fetchall()
    assert sum('"Gyõr" and not "Győr"' in guess.reading for guess in deck.guesses) == questions
    assert names == [("Gyõr" if questions else "Győr",)]

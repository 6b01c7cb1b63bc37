"""Sheets with the columns of the main rates: they are read, asked about once, or named in the refusal."""

import pytest

from ledger.errors import InputError
from tests.ledgerd.rating.decks.workbook.kit import FRANCE, USA, Account, Call, cents

pytestmark = pytest.mark.slow

HEADER = "Country|Network|Prefix|Rate (EUR)|Connection fee|Initial increment|Recurring increment"
GERMANY, MOBILE = "+4930901820", "4917112345678"


def rates(fixed, mobile, more=""):
    return f"Germany|Germany Fixed|49|{fixed}|0|1|1{more}\nGermany|Germany Mobile|4917|{mobile}|0|1|1{more}"


GENERAL = {"International": f"{HEADER}\n{rates('0.03', '0.30')}\nFrance|France Fixed|33|0.05|0|1|1"}
BY_ORIGIN = {"Origin based": f"{HEADER}|Source prefixes\n{rates('0.01', '0.04', '|33, 34, 49')}"}
LOCAL = f"{HEADER}\n{rates('0.005', '0.02')}"


@pytest.mark.parametrize(
    ("sheets", "expected"),
    [
        (GENERAL | BY_ORIGIN | {"Local": LOCAL}, [4, 30, 2, 5]),
        ({"Local": LOCAL} | GENERAL, [30, 30, 2, 5]),
        (GENERAL | BY_ORIGIN, [4, 30, 4, 5]),
    ],
)
def test_source_prefixes_and_local_rates_apply_to_their_callers(sheets, expected, tmp_path):
    calls = [Call(MOBILE, FRANCE), Call(MOBILE, USA), Call(MOBILE, GERMANY), Call("33142685300", FRANCE)]
    charges, questions = cents(tmp_path, sheets, calls)
    assert charges == expected
    assert sum("sheet Local" in question.reading for question in questions) == ("Local" in sheets)
    assert not [question for question in questions if "not used" in question.reading or "note" in question.reading]


def test_a_local_sheet_with_codes_of_its_own_continues_the_rates(tmp_path):
    sheets = GENERAL | {"Local": f"{HEADER}\nGermany|Berlin|4930|0.01|0|1|1"}
    assert cents(tmp_path, sheets, [Call("4930901820", USA)]) == ([1], ())


def test_an_unused_sheet_of_rates_is_one_question_but_its_notes_are_read(tmp_path):
    rows = f"{HEADER}|Quality\n{rates('0.06', '0.40', '|Gold')}"
    (question,) = Account(tmp_path).upload(GENERAL | {"Premium": rows}).questions
    assert "sheet Premium" in question.reading
    noted = Account(tmp_path).upload(GENERAL | {"Premium": f"A surcharge of 5% applies to all calls\n{rows}"})
    assert sorted("surcharge of 5%" in question.reading for question in noted.questions) == [False, True]


@pytest.mark.parametrize("more", [{}, {"OBR": "Network|Origin|Surcharge\nGermany Mobile|Non-EEA|0.10"}])
def test_conflicting_rates_are_refused_with_their_sheets(more, tmp_path):
    with pytest.raises(InputError, match="prefix 49 has two rates") as caught:
        Account(tmp_path).upload(GENERAL | {"Premium": f"Premium routes\n{LOCAL}"} | more)
    assert caught.value.where.endswith("deck.xlsx, sheet International, line 2; sheet Premium, line 3")
    assert "Delete the sheet" in str(caught.value.hint)


@pytest.mark.parametrize(
    "row", ["Spain|Spain|34|0.O5|0|1|1", "Spain|Spain|3O|0.05|0|1|1", "Spain|Spain|349-341|0.05|0|1|1"]
)
def test_an_invalid_cell_is_refused_with_its_sheet_and_its_line_there(row, tmp_path):
    with pytest.raises(InputError) as caught:
        Account(tmp_path).upload(GENERAL | {"More": f"{HEADER}\nItaly|Italy|39|0.01|0|1|1\n\n{row}"})
    assert "sheet More" in caught.value.where
    assert caught.value.where.endswith("line 4")


def test_a_line_is_found_in_rates_that_name_their_origins(tmp_path):
    header = "Destination|Code|Origin|Rate (EUR)"
    sheets = {
        "A-F": f"{header}\nFrance|33|Zone 1|0.01\nFrance|33||0.02",
        "G-Z": f"{header}\nSpain|34||0.02\nSpain|34|Zone 1|0.O1",
        "Origins": "Origin|Code\nZone 1|44",
    }
    with pytest.raises(InputError, match="sheet G-Z, line 3"):
        Account(tmp_path).upload(sheets)

"""One table of calls as spreadsheets of many countries save it: the calls in it stay the same."""

import csv
import io
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.cdr.platforms.mapping.mapping_file import parse_mapping
from tests.ledgerd.cdr.documents import split_documents

ADAPTER = MappedAdapter(
    parse_mapping(
        "pbx",
        """
[call]
call_id = "id"
caller = "from"
setup = { column = "start", time = "%Y-%m-%d %H:%M:%S" }
duration = "seconds"
talk = "talk"
answered = "state"
[[quality]]
mos = "mos"
""",
        "pbx.toml",
    )
)


class Country(NamedTuple):
    """How a spreadsheet writes there."""

    moment: str
    """As of strftime."""
    decimal: str
    thousands: str


COUNTRIES = {
    "Brazil": Country("%d/%m/%Y %H:%M:%S", ",", "."),
    "Canada": Country("%Y-%m-%d %I:%M:%S %p", ".", ","),
    "Denmark": Country("%d-%m-%Y %H.%M.%S", ",", "."),
    "Finland": Country("%d.%m.%Y %H.%M.%S", ",", "\u00a0"),
    "France": Country("%d/%m/%Y %H:%M:%S", ",", "\u202f"),
    "Germany": Country("%d.%m.%Y %H:%M:%S", ",", "."),
    "Hungary": Country("%Y. %m. %d. %H:%M:%S", ",", "\u00a0"),
    "India": Country("%d-%m-%Y %H:%M:%S", ".", ","),
    "Japan": Country("%Y/%m/%d %H:%M:%S", ".", ","),
    "South Africa": Country("%Y/%m/%d %H:%M:%S", ",", "\u00a0"),
    "Switzerland": Country("%d.%m.%Y %H:%M:%S", ".", "\u2019"),
    "United States": Country("%m/%d/%Y %I:%M:%S %p", ".", ","),
}
FIRST = (datetime(2026, 11, 24, 10, tzinfo=UTC), 65, 60, 4.25)
"""A call late in the month, of which the seconds are no thousands."""
CALLS = st.tuples(
    st.integers(0, 29 * 86_400).map(lambda second: datetime(2026, 11, 1, tzinfo=UTC) + timedelta(seconds=second)),
    st.integers(1, 9_999),
    st.integers(0, 9_999),
    st.integers(100, 450).map(lambda mos: mos / 100),
).map(lambda call: (call[0], call[1], min(call[1:3]), call[3]))


def length_in(country: Country, seconds: int, kind: str) -> str:
    """Return a length as a number, with its thousands apart, or as a part of a day."""
    if kind == "days":
        return f"{seconds / 86_400:.15g}".replace(".", country.decimal)
    return f"{seconds:,}".replace(",", country.thousands) if kind == "thousands" else str(seconds)


@pytest.mark.parametrize("name", COUNTRIES)
@settings(max_examples=30)
@given(st.lists(CALLS, max_size=4), st.sampled_from(["number", "thousands", "days"]))
def test_calls_stay_the_same(name: str, calls: list[tuple[datetime, int, int, float]], kind: str) -> None:
    country = COUNTRIES[name]
    calls = [FIRST, *calls]
    text = io.StringIO()
    table = csv.writer(text, delimiter=";" if country.decimal == "," else ",")
    table.writerow(["id", "start", "seconds", "talk", "from", "state", "mos"])
    for number, (at, seconds, talk, mos) in enumerate(calls):
        lengths = (length_in(country, length, kind) for length in (seconds, talk))
        state, shown = ("ANSWERED", str(mos).replace(".", country.decimal)) if talk else ("BUSY", "")
        table.writerow([f"c{number}", at.strftime(country.moment), *lengths, "+442079460101", state, shown])
    read = [ADAPTER.parse(document) for document in split_documents(ADAPTER, text.getvalue().encode())[0]]
    found = [(call.setup_ms, call.end_ms, call.answer_ms and call.end_ms - call.answer_ms) for call in read]
    starts = [int(call[0].timestamp()) for call in calls]
    assert found == [
        (start * 1000, (start + seconds) * 1000, talk * 1000)
        for start, (_, seconds, talk, _) in zip(starts, calls, strict=True)
    ]
    scores = [call.qualities[0].average.mos_milli for call in read if call.qualities]
    assert scores == [round(mos * 1000) for _, _, talk, mos in calls if talk]

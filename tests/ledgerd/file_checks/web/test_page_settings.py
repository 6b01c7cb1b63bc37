"""The page offers every choice, only valid values, and no option names."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.file_checks.calls.call_columns import CALL_COLUMNS
from ledgerd.file_checks.invoices.column_names import INVOICE_COLUMNS
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.column_lists import FIELDS
from ledgerd.file_checks.web.open_checks import choose_file_name
from ledgerd.file_checks.web.settings import page_settings, settings_in, without_options
from ledgerd.rating.decks.column_names import DECK_COLUMNS
from ledgerd.tables.guesses import option_name


def test_every_choice_has_a_control_and_a_name() -> None:
    controls = {setting.field for setting in page_settings()} | {f"{role}_columns" for role in FIELDS}
    assert set(Choices.__struct_fields__) - controls == {"columns", "memory_mib"}
    assert [field for field in Choices.__struct_fields__ if "--" in without_options(f"use {option_name(field)}")] == []


def test_every_value_in_a_list_is_accepted() -> None:
    for setting in page_settings():
        for value, _ in setting.values:
            choices = Choices(**{setting.field: value}).checked()
            choices.deck_terms()
            assert getattr(choices, setting.field) == value


def test_every_column_list_is_for_a_known_field() -> None:
    known = {"invoice": INVOICE_COLUMNS, "ours": CALL_COLUMNS, "theirs": CALL_COLUMNS, "price": DECK_COLUMNS}
    assert {(role, field) for role in FIELDS for field in FIELDS[role] if field not in known[role].names} == set()


@pytest.mark.parametrize(
    ("message", "sentence"),
    [
        ("--timezone: unknown time zone", "The “Time zone” setting: unknown time zone."),
        (
            "a.csv: ambiguous. Use --dates day-first or --dates month-first",
            "a.csv: ambiguous. Use the “Date order” setting.",
        ),
        ("name it, as --country 44", "Name it in the “Country of national numbers” setting."),
        ("use --ours-columns 'called=B Number' instead", "Use the columns under “Your calls” instead."),
        ("Name the right one: --price-columns rate=NAME", "Name the right one: use the columns under “Rate deck”."),
        ("name it with --theirs", "Name it with the “Supplier's calls” box."),
        ("calls--dates.csv has 3 rows", "calls--dates.csv has 3 rows."),
        ("my calls.csv: no rows", "my calls.csv: no rows."),
    ],
)
def test_option_names_in_messages_are_replaced_by_setting_names(message, sentence) -> None:
    assert without_options(message) == sentence


def test_settings_are_extracted_from_the_options_in_a_message() -> None:
    assert settings_in("use --strip-prefix 44, or --rate-by lrn") == ["strip_prefix", "rate_by"]


@given(
    st.lists(st.one_of(st.text(max_size=300), st.sampled_from(["..", "../a.csv", "a.csv", "A.csv", "~", "a (2).csv"])))
)
def test_uploads_get_distinct_names_within_their_directory(names) -> None:
    taken = []
    for name in names:
        taken.append(choose_file_name(name, taken))
    assert len({name.casefold() for name in taken}) == len(names)
    for name in taken:
        assert Path(name).name == name
        assert name[0] not in ".~"
        assert len(name.encode()) <= 255

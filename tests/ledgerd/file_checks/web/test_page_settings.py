"""The page offers every choice, only valid values, and no option names."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.file_checks.calls.call_columns import CALL_COLUMNS
from ledgerd.file_checks.invoices.column_names import INVOICE_COLUMNS
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.controls import FIELDS, page_controls
from ledgerd.file_checks.web.open_checks import choose_file_name
from ledgerd.file_checks.web.wording import IMPORT_SECTIONS, controls_to_highlight, page_error, page_text
from ledgerd.rating.decks.column_names import DECK_COLUMNS


def test_every_choice_has_a_control_and_a_name() -> None:
    controls = {setting.field for setting in page_controls()} | {f"{role}_columns" for role in FIELDS}
    assert set(Choices.__struct_fields__) - controls == {"columns", "layout", "memory_mib"}
    messages = [page_error(ConfigError("invalid value", where=Setting(field))) for field in Choices.__struct_fields__]
    assert [message for message in messages if "--" in message or "_" in message] == []


def test_every_value_in_a_list_is_accepted() -> None:
    for setting in page_controls():
        for value, _ in setting.values:
            choices = Choices(**{setting.field: value}).checked()
            choices.deck_terms()
            assert getattr(choices, setting.field) == value


def test_the_values_of_each_list_have_distinct_labels() -> None:
    lists = {control.field: dict(control.values) for control in page_controls()}
    assert [field for field, labels in lists.items() if len(set(labels.values())) < len(labels)] == []
    assert (lists["country"]["49"], lists["country"]["44"]) == ("Germany (+49)", "United Kingdom (+44)")
    assert [label for label in lists["country"].values() if not label[0].isalpha()] == []


def test_every_column_list_is_for_a_known_field() -> None:
    known = {"invoice": INVOICE_COLUMNS, "ours": CALL_COLUMNS, "theirs": CALL_COLUMNS, "price": DECK_COLUMNS}
    assert {(role, field) for role in FIELDS for field in FIELDS[role] if field not in known[role].names} == set()


@pytest.mark.parametrize(
    ("message", "sentence"),
    [
        (Text("use ", Setting("dates", "day-first")), "Use “Date order: Day first”."),
        (Text("name it with ", Setting("country")), "Name it with the “Country of national numbers” setting."),
        (Text("use ", Setting("price_columns", key="rate")), "Use the “Rate” list under “Rate deck”."),
        (
            Text("use ", Setting("ours_columns", "B Number", key="called")),
            "Use “Called number: B Number” under “Your calls”.",
        ),
        (
            Text("use ", Setting("price_columns", "none", key="fee")),
            "Use “Connection fee: No such column” under “Rate deck”.",
        ),
        (Text("name it with ", Setting("theirs")), "Name it with the “Supplier's calls” box."),
        (Text("add a font", Text(" with ", Setting("font"))), "Add a font."),
        ("my calls.csv: no rows", "my calls.csv: no rows."),
    ],
)
def test_settings_in_notes_are_named_by_their_controls(message, sentence) -> None:
    assert page_text(message) == sentence


def test_a_refusal_on_the_import_page_names_that_pages_section() -> None:
    error = ConfigError("no called numbers", hint=Text("use ", Setting("columns", key="called")))
    assert page_error(error, IMPORT_SECTIONS).endswith("Use the “Called number” list under “Columns”.")


def test_users_text_that_looks_like_an_option_is_unchanged() -> None:
    error = ConfigError("no row has this value", where=Setting("where"), actual="--country 44")
    assert page_error(error) == "Filter: no row has this value (found --country 44)."
    assert controls_to_highlight(error) == ["where"]


def test_controls_that_a_hint_names_are_highlighted() -> None:
    hint = Text("use ", Setting("strip_prefix", "44"), " or ", Setting("columns", key="lrn"))
    assert controls_to_highlight(ConfigError("no match", hint=hint)) == ["strip_prefix", "ours_columns.lrn"]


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

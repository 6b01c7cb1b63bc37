"""Columns by names in any spelling."""

import pytest

from ledgerd.cdr.platforms.mapping.named_row import NamedRow, column_keys

ROW = NamedRow(
    {
        "Call ID": "17",
        "From\u00a0Number": "+44",
        "Legs": [{"URI": "sip:a"}, None],
        "a.b": 1,
        "A": {"B": 2},
        "null": None,
        "msg": '{"call_id": "1795514400.3", "legs": "[{\\"uri\\": 1.50}]"}',
        "payload": '"{\\"id\\": 7}"',
        "note": "{not JSON",
    }
)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("Call ID", "17"),
        ("callid", "17"),
        ("from number", "+44"),
        ("legs.0.uri", "sip:a"),
        ("legs.1.uri", None),
        ("legs.7", None),
        ("a.b", 1),
        ("msg.callid", "1795514400.3"),
        ("msg.legs.0.uri", "1.50"),
        ("payload.id", 7),
        ("payload", '"{\\"id\\": 7}"'),
        ("note.a", None),
        ("a.c", None),
        ("other", None),
    ],
)
def test_value_by_name_or_path(name, value):
    assert ROW.find(name) == value


def test_null_column_counts_as_present():
    assert (ROW.contains_column("Null"), ROW.contains_column("other"), NamedRow([1]).contains_column("a")) == (
        True,
        False,
        False,
    )


def test_column_keys_ignore_case_spaces_and_bom():
    assert column_keys(["Call ID", "CALLID", "\ufeffcall id"]) == {"callid"}

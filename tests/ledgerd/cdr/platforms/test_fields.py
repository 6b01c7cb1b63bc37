"""Fields by name: the core is strict, and whatever else cannot be read is left out with a note."""

from typing import Any

import pytest

from ledger.errors import EncodingError, FieldError
from ledgerd.cdr.platforms.fields import NOT_TEXT, TEXT_BYTES_MAX, Fields, Values, decode_fields, decode_object


def figured(value: object, **bounds: Any) -> tuple[int | None, list[str]]:
    """Return what is read of a figure, up to 100 unless said otherwise, and what is noted."""
    values = Values({"x": value}, [], "v.")
    return values.optional_number("x", bounds.pop("most", 100), **bounds), values.notes


@pytest.mark.parametrize(
    ("value", "bounds", "expected"),
    [
        (20, {}, 20),
        ("20", {}, 20),
        (" 20 ms", {"unit": "ms"}, 20),
        ("20MS", {"unit": "ms"}, 20),
        ("0.4 %", {"unit": "%", "places": 4, "most": 10**6}, 4000),
        ("4,1", {"places": 3, "most": 5000}, 4100),
        ("4.10", {"places": 3, "most": 5000}, 4100),
        (".5", {"places": 1}, 5),
        ("4.", {}, 4),
        ("+4", {}, 4),
        ("2.5", {}, 3),
        ("0,125", {"places": 3, "most": 5000}, 125),
        ("1.5e-05", {"places": 6}, 15),
        ("-1", {"least": -128}, -1),
        (0, {}, 0),
    ],
)
def test_figure_is_parsed_from_common_notations(value, bounds, expected):
    assert figured(value, **bounds) == (expected, [])


@pytest.mark.parametrize(
    "value",
    [
        None,
        "",
        " ",
        "-",
        "N/A",
        "nan",
        "-NaN",
        "<null>",
        "(null)",
        "null",
        "unknown",
        -1,
        "-1",
        "2147483647",
        "4294967295",
        2**63 - 1,
        2**64 - 1,
    ],
)
def test_placeholder_value_is_read_as_none_without_a_note(value):
    """A platform that has no figure says so in many ways; -1 is one of them, in 32 and 64 bits too."""
    assert figured(value, most=2**63 - 1) == (None, [])
    assert figured(value, most=5) == (None, [])
    assert figured(value, most=2**63 - 1, places=3) == (None, [])


@pytest.mark.parametrize(
    "value", ["x", "20 ms", "101", -2, True, [], {}, "1 2", "1,250", "9" * 400, "1e99", "\u0663", "12:00", "0x12"]
)
def test_invalid_figure_is_dropped_with_a_note(value):
    """The note has the field's name and the bounds, and nothing of the value."""
    assert figured(value) == (None, ["v.x left out: expected 0 to 100"])


def test_note_of_a_scaled_figure_has_the_platforms_units():
    assert figured("173", most=148_000, places=3, unit="ms")[1] == ["v.x left out: expected 0 to 148 ms"]
    assert figured("9", most=4500, least=-500, places=3)[1] == ["v.x left out: expected -0.5 to 4.5"]


@pytest.mark.parametrize(
    ("value", "expected"),
    [("a", "a"), (7, "7"), (True, "true"), (None, ""), ("<null>", ""), ("(null)", ""), ("null", "null"), (1.5, "1.5")],
)
@pytest.mark.parametrize("kind", [Values, Fields])
def test_scalar_values_are_read_as_text(kind, value, expected):
    fields = kind({"x": value}, []) if kind is Values else Fields({"x": value})
    assert (fields.text("x"), fields.notes) == (expected, [])


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (["a"], "text"),
        ({"a": 1}, "text"),
        ("\ud800", "UTF-8"),
        (f"a{NOT_TEXT}", "UTF-8"),
        ("x" * (TEXT_BYTES_MAX + 1), "at most 4096 bytes"),
        ("\u20ac" * (TEXT_BYTES_MAX // 2), "at most 4096 bytes"),
    ],
)
def test_invalid_text_is_skipped_and_noted_once(value, expected):
    """The next of the names has its turn; a field that is asked for twice is noted once."""
    values = Values({"x": value, "y": "b"}, [])
    assert [values.text("x", "y"), values.text("x")] == ["b", ""]
    assert values.notes == [f"x left out: expected {expected}"]


def test_notes_of_nested_objects_are_collected_with_their_paths():
    fields = Fields({"a": {"b": [{"c": "x"}, 7]}, "d": 1, "e": 2, "f": {"g": {}}})
    inner = fields.member("a")
    assert inner is not None
    (item,) = inner.members("b")
    assert (item.optional_number("c", 5), fields.member("d"), fields.members("e"), fields.members("h")) == (
        None,
        None,
        [],
        [],
    )
    assert fields.notes == [
        "a.b[1] left out: expected an object",
        "a.b[0].c left out: expected 0 to 5",
        "d left out: expected an object",
        "e left out: expected a list",
    ]


@pytest.mark.parametrize("value", [None, "", "<null>", [], "x" * 5000, "\ud800"])
def test_missing_or_invalid_required_text_is_rejected(value):
    with pytest.raises(FieldError) as caught:
        Fields({"x": value}, "a").required("x")
    assert caught.value.where == "a.x"


def test_numbers_stay_as_they_were_written():
    """An identifier without quotes keeps its last digit, and one of twenty digits all of them."""
    document = b'{"id": 1795524000.10, "long": 123456789012345678901234567890}'
    assert Values(decode_object(document), []).required("id") == "1795524000.10"
    fields, raw = decode_fields(document)
    assert (fields.required("id"), fields.required("long")) == ("1795524000.10", "123456789012345678901234567890")
    assert raw == document.decode()


@pytest.mark.parametrize("document", [b"", b"{", b"[1]", b"7", b'{"a":"\xff"}'])
def test_document_that_is_not_a_json_object_is_rejected(document):
    for decode in (decode_object, decode_fields):
        with pytest.raises(EncodingError):
            decode(document)


def test_objects_encoded_as_json_strings_are_decoded() -> None:
    """Queues and forms encode once more what they carry."""
    fields = Fields({"stats": '{"frames": 7}', "legs": '["{\\"id\\": 1.50}", {"id": 2}]', "odd": "{7"})
    stats = fields.member("stats")
    assert stats is not None
    assert stats.optional_number("frames", 9) == 7
    assert [leg.text("id") for leg in fields.members("legs")] == ["1.50", "2"]
    assert (fields.member("odd"), fields.notes) == (None, ["odd left out: expected an object"])

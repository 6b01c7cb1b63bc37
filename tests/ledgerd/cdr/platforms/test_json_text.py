"""JSON as it stands in files that people have: what is one document there, and what is none."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.cdr.platforms.json_text import (
    NESTING_MAX,
    TINY_ELEMENTS_MAX,
    JsonFragment,
    find_inner_objects,
    has_object_per_line,
    is_empty_response,
    is_json,
    repair_json_syntax,
    split_json_objects,
)

VALUES = st.recursive(
    st.none() | st.integers() | st.text(st.sampled_from('a{}[]",\\\n é'), max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=6,
)
OBJECTS = st.lists(st.dictionaries(st.text(max_size=3), VALUES, min_size=1, max_size=4), min_size=1, max_size=6)


def texts_in(text: bytes) -> list[bytes]:
    return [element.text for element in split_json_objects(text, by_lines=has_object_per_line(text))]


@pytest.mark.slow
@given(OBJECTS, st.sampled_from([None, 2]), st.sampled_from(["[,]", "\n", "", ",\n"]))
def test_objects_are_found_whatever_stands_in_them(objects: list[object], indent: int | None, between: str) -> None:
    texts = [json.dumps(one, indent=indent) for one in objects]
    text = f"[{','.join(texts)}]" if between == "[,]" else between.join(texts)
    assert texts_in(text.encode()) == [one.encode() for one in texts]


@pytest.mark.parametrize(
    ("text", "elements"),
    [
        (b'{"a":1}\n{"b":2,\n{"c":3}', [b'{"a":1}', b'{"b":2,', b'{"c":3}']),
        (b'{"a":1}{"b":2}\n{"c":3}', [b'{"a":1}', b'{"b":2}', b'{"c":3}']),
        (b'[{"a":1},{"b":2,{"c":3}]', [b'{"a":1}', b'{"b":2', b'{"c":3}']),
        (b'[\n {\n  "a": [\n   {}\n  ]\n },\n {\n  "b" 2\n },\n {\n  "c": 3', None),
        (b'{"cdr": [\n{"a":1},\n{"b":2},\n{"c":', [b'{"a":1}', b'{"b":2}', b'{"c":']),
        (b'{"ok":true,"x":{"cdr":[{"a":1},{"b":2}', [b'{"a":1}', b'{"b":2}']),
    ],
)
def test_malformed_json_is_isolated_as_its_own_element(text: bytes, elements: list[bytes] | None) -> None:
    found = texts_in(text)
    assert found == (elements or [b'{\n  "a": [\n   {}\n  ]\n }', b'{\n  "b" 2\n },', b'{\n  "c": 3'])


def test_code_fences_and_comments_around_json_are_ignored() -> None:
    assert texts_in(b'```json\n# of today\n{"a":1}\n// and\n{"b":2}\n```\n') == [b'{"a":1}', b'{"b":2}']


@pytest.mark.parametrize(
    "text",
    [
        b'\x1e{"a":1}\n\x1e{"a":{"b":2}}\n',
        b'Nov 24 11:28:35 sbc1 kamailio[812]: NOTICE: {"a":1}\nNov 24 11:28:36 sbc1 kamailio[812]: {"a":{"b":2}}\n',
        b'2026-11-24T11:28:35Z INFO cdr {"a":1}\r\n2026-11-24T11:28:36Z INFO cdr {"a":{"b":2}}\r\n',
    ],
)
def test_objects_are_extracted_from_log_lines_and_json_sequences(text: bytes) -> None:
    assert has_object_per_line(text)
    assert [one.text for one in split_json_objects(text, by_lines=True)] == [b'{"a":1}', b'{"a":{"b":2}}']


def test_truncated_object_does_not_affect_the_following_ones() -> None:
    """Asterisk 22 cuts an object off behind 1,024 bytes: the next one may follow in the same line."""
    text = b'{"a":"cut o{"a":1,"b":{"c":2}}\n{"a":3,"b":{"a":4\n{"a":5}\n'
    found = [element.text for element in split_json_objects(text, by_lines=True)]
    assert found == [b'{"a":"cut o', b'{"a":1,"b":{"c":2}}', b'{"a":3,"b":{"a":4', b'{"a":5}']


def test_objects_are_extracted_from_json_strings() -> None:
    """Queues encode once more what they carry."""
    text = json.dumps(['{"a":1}', 'app[1]: {"a":{"b":2}}', "no object", 7]).encode()
    assert texts_in(text) == [b'{"a":1}', b'{"a":{"b":2}}', b'"no object"', b"7"]


@pytest.mark.parametrize("indent", [None, 2])
@pytest.mark.parametrize("rounds", [1, 2, 3])
def test_repeatedly_encoded_call_is_decoded(indent: int | None, rounds: int) -> None:
    """Kafka Connect has the text of a message under ``payload``, and that may have been text already."""
    text = json.dumps(CALL, indent=indent)
    for _ in range(rounds):
        text = json.dumps(text)
    (place,) = find_inner_objects(JsonFragment(b'{"schema":null,"payload":%b}' % text.encode(), 1))
    assert [json.loads(one.text) for one in place.elements] == [CALL]


def test_a_call_in_the_message_of_a_log() -> None:
    line = {"PRIORITY": "5", "MESSAGE": "app[1]: " + json.dumps(CALL)}
    (place,) = find_inner_objects(JsonFragment(json.dumps(line).encode(), 3))
    assert [(json.loads(one.text), one.line) for one in place.elements] == [(CALL, 3)]


def test_fragments_keep_their_source_line_numbers() -> None:
    assert list(split_json_objects(b'[\n{"a":\n1},\n\n{"b":2}]', 7, by_lines=False)) == [
        JsonFragment(b'{"a":\n1}', 8),
        JsonFragment(b'{"b":2}', 11),
    ]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        (b'{"a":[1,2,],}', {"a": [1, 2]}),
        (b'{"a":"x,}","b":1,\n}', {"a": "x,}", "b": 1}),
        (b'{"a":"two\nlines\tand \\"more\\""}', {"a": 'two\nlines\tand "more"'}),
        (b'{"a":NaN,"b":-Infinity,"c":"NaN"}', {"a": None, "b": None, "c": "NaN"}),
        (b'{"a":nan,"b":-inf,"nan":"inf"}', {"a": None, "b": None, "nan": "inf"}),
        (rb'{"a":"C:\dir\u00e9\\"}', {"a": "C:\\diré\\"}),
    ],
)
def test_common_faults_of_hand_built_json_are_tolerated(text: bytes, value: object) -> None:
    """A comma too many, and characters that need an escape: one name would cost the call."""
    assert not is_json(text)
    assert json.loads(repair_json_syntax(text)) == value
    assert texts_in(text) == [repair_json_syntax(text)]


@pytest.mark.parametrize(
    "text", ['{"x":\n{"a":1}\n}', '{"x":[\n{"a":1}\n,{"a":1},\n{"a":2}\n]}', '[{"x":1},\n{"a":1}\n]', '{\n"x":{}\n}']
)
def test_multiline_document_is_not_mistaken_for_json_lines(text: str) -> None:
    assert not has_object_per_line(text.encode())


@given(st.binary(max_size=80) | st.text(st.sampled_from('{}[]",:a1\n '), max_size=80).map(str.encode))
def test_any_bytes_come_to_an_end(text: bytes) -> None:
    for by_lines in (True, False):
        found = list(split_json_objects(text, by_lines=by_lines))
        assert all(element.text for element in found)


CALL = {"id": "a", "at": 10, "who": "x", "whom": "y"}


@pytest.mark.parametrize(
    ("outer", "inner"),
    [
        ({"0": CALL, "2": {**CALL, "id": "b"}}, ["a", "b"]),
        ({"calls": {"k": CALL, "l": {**CALL, "id": "b"}}}, ["a", "b"]),
        (
            {"cdr": "1", "sub_cdr_1": CALL, "sub_cdr_2": {**CALL, "id": "b"}, "main_cdr": {**CALL, "id": "sum"}},
            ["a", "b"],
        ),
        ({"cdr": "1", "main_cdr": {**CALL, "id": "sum"}, "sub_cdr_1": CALL}, ["a"]),
    ],
)
def test_calls_under_separate_keys_are_read_as_a_list(outer: object, inner: list[str]) -> None:
    """A list with gaps, as PHP writes it; and the parts of a call of a Grandstream, whose sum is no call itself."""
    first = find_inner_objects(JsonFragment(json.dumps(outer).encode(), 1))[0]
    assert (first.is_list, [json.loads(one.text)["id"] for one in first.elements]) == (True, inner)


def test_list_under_a_known_key_is_read_as_calls_despite_other_fields() -> None:
    page = {"who": "of the page", "whom": "too", "call_logs": [CALL]}
    assert [len(one.elements) for one in find_inner_objects(JsonFragment(json.dumps(page).encode(), 1))] == [1]
    assert find_inner_objects(JsonFragment(json.dumps({**page, "legs": [CALL], "call_logs": 1}).encode(), 1)) == []


@pytest.mark.parametrize(
    ("text", "is_empty"),
    [
        (b'{"value": []}', True),
        (b'{"@odata.context": "x", "value": [ ]}', True),
        (b'{"from":"2026-11-24","to":"2026-11-25","page_size":30,"total_records":0,"call_logs":[]}', True),
        (b'{"id": "a", "at": "nonsense", "items": []}', False),
        (b'{"value": [{}]}', False),
        (b'{"error": "unauthorized"}', False),
    ],
)
def test_empty_response_yields_no_calls(text: bytes, is_empty: bool) -> None:
    """A program that asks every hour hands in many of them; a call with an empty list is none."""
    assert is_empty_response(JsonFragment(text, 1)) is is_empty


def test_a_line_may_be_an_object_encoded_as_a_string():
    """Kafka Connect's JsonConverter writes a document that is already JSON this way."""
    line = json.dumps(json.dumps({"call_id": "a"})).encode()
    assert has_object_per_line(line)
    assert [one.text for one in split_json_objects(line + b"\n" + line, by_lines=True)] == [b'{"call_id": "a"}'] * 2
    assert not has_object_per_line(b'{\n"inner":\n' + line + b"\n}")


class CountingText(bytes):
    """A text that counts the bytes which searches in it pass over."""

    searched = 0

    def find(self, wanted, start=0, end=None):
        found = super().find(wanted, start, end)
        self.searched += (found if found >= 0 else len(self) if end is None else end) - start
        return found

    def rfind(self, wanted, start=0, end=None):
        found = super().rfind(wanted, start, end)
        self.searched += (len(self) if end is None else end) - max(found, start)
        return found


@pytest.mark.parametrize(("unit", "by_lines"), [(b"{a},", False), (b'{"a":1}', True), (b"1,", True)])
def test_long_line_is_not_searched_again_for_each_element(unit: bytes, by_lines: bool) -> None:
    text = CountingText(unit * 1000)
    assert len(list(split_json_objects(text, by_lines=by_lines))) == 1000
    assert text.searched < 5 * len(text)


def test_lists_that_never_end_are_entered_to_a_limited_depth() -> None:
    (element,) = split_json_objects(b'{"a":[' * 100, by_lines=False)
    assert element.text == b'{"a":[' * (100 - NESTING_MAX)


def test_flood_of_tiny_elements_ends_with_its_line() -> None:
    text = b"1," * (TINY_ELEMENTS_MAX + 3) + b'\n{"a":1}'
    assert list(split_json_objects(text, by_lines=True))[TINY_ELEMENTS_MAX:] == [(b"1,1,1,", 1), (b'{"a":1}', 2)]

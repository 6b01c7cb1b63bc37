"""The lines of key files: read many at a time as one by one, whatever was erased."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger.errors import StoreDamaged
from ledgerd.records.vault import key_lines
from ledgerd.records.vault.key_files import KeyFile
from ledgerd.records.vault.key_lines import (
    DERIVED,
    WRAPPED,
    LineLayout,
    chunks_in,
    encode_wrapped_line,
    layout_of,
    lines_with_keys,
)

SECRET = bytes(range(32))
layouts = pytest.mark.parametrize("layout", [DERIVED, WRAPPED], ids=["derived", "wrapped"])


def subject(number: int) -> bytes:
    """Return a subject."""
    return (number + 1).to_bytes(16)


def line(number: int, layout: LineLayout = WRAPPED) -> bytes:
    """Return a line with a key."""
    return layout.erased.replace(b"0" * 32, subject(number).hex().encode(), 1)


@layouts
@given(numbers=st.lists(st.integers(-1, 9), max_size=20), chunk=st.integers(1, 5), torn=st.integers(0, 179))
def test_chunks_have_all_lines_in_order(tmp_path_factory, layout, numbers, chunk, torn):
    path = tmp_path_factory.mktemp("keys") / "keys-2026-11.jsonl"
    lines = [line(number, layout) for number in numbers]
    path.write_bytes(b"".join(lines) + line(1, layout)[: torn % layout.size])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_lines, "CHUNK_LINES", chunk)
        chunks = list(chunks_in(path))
    assert [line for one in chunks for line in one.lines] == lines
    assert [one for chunk in chunks for one in chunk.subjects] == list(map(subject, numbers))
    assert [one.first for one in chunks] == [at * chunk for at in range(len(chunks))]
    assert line(-1, layout) == layout.erased
    assert list(lines_with_keys(path)) == [line(number, layout) for number in numbers if number >= 0]


def test_erased_and_torn_lines_of_an_older_key_file_are_skipped(tmp_path):
    path = tmp_path / "keys-2026-11.jsonl"
    short = [encode_wrapped_line(subject(1), b""), encode_wrapped_line(b"", b"")]
    path.write_bytes(b"".join([line(0), *short, line(1), line(2)[:40]]))
    assert list(lines_with_keys(path)) == [line(0), line(1)]
    path.write_bytes(line(0) + b"no line\n")
    with pytest.raises(StoreDamaged, match="jsonl:2"):
        list(lines_with_keys(path))


@layouts
def test_a_key_needs_its_whole_line_its_month_and_the_secret(layout):
    keys, _, data = layout.create_keys(SECRET, b"2026-11/", [subject(1)])
    assert layout.read_keys(SECRET, b"2026-11/", [data]) == keys
    assert layout.create_keys(SECRET, b"2026-11/", [subject(1)]).keys != keys
    variable = [at for at, byte in enumerate(layout.erased) if byte == ord("0")]
    damaged = [data[:at] + (b"2" if data[at] == ord("1") else b"1") + data[at + 1 :] for at in variable]
    attempts = [(SECRET, b"2026-11/", text) for text in damaged]
    for secret, month, text in (*attempts, (bytes(32), b"2026-11/", data), (SECRET, b"2026-12/", data)):
        with pytest.raises(ValueError, match="invalid"):
            layout.read_keys(secret, month, [text])


@layouts
def test_layout_is_recognised_although_the_first_pages_are_lost(tmp_path, layout):
    path = tmp_path / "keys-2026-11.jsonl"
    path.write_bytes(bytes(100 * layout.size) + line(1, layout))
    assert layout_of(path) is layout


@layouts
def test_damaged_line_is_reported_with_its_line_number(tmp_path, layout):
    good = [line(number, layout) for number in range(10_000)]
    path = tmp_path / "keys-2026-11.jsonl"
    for wrong in (b"x" + good[0][1:], good[0][:20] + b"\n" + good[0][21:], good[0][:-1], good[0].replace(b"0", b"g")):
        path.write_bytes(b"".join([*good[:7_000], wrong, *good[7_001:]]))
        with pytest.raises(StoreDamaged, match="jsonl:7001"):
            len(KeyFile(tmp_path, "2026-11", SECRET))


steps = st.lists(st.tuples(st.booleans(), st.sets(st.integers(0, 12), max_size=6)), max_size=12)


@settings(deadline=None)
@given(steps=steps, chunk=st.integers(1, 6))
def test_reloaded_file_has_the_same_keys(tmp_path_factory, steps, chunk):
    folder = tmp_path_factory.mktemp("keys")
    file, keys = KeyFile(folder, "2026-11", SECRET), {}
    gone: set[bytes] = set()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_lines, "CHUNK_LINES", chunk)
        for is_made, numbers in steps:
            subjects = set(map(subject, numbers))
            if is_made:
                keys |= file.ensure_keys(subjects)
            else:
                names = {keys.pop(one)[32:] for one in subjects & keys.keys()}
                assert file.erase(names | gone) == len(names)
                gone |= names
            again = KeyFile(folder, "2026-11", SECRET)
            assert len(again) == len(file) == len(keys)
            assert {one: again.key_of(key[32:]) for one, key in keys.items()} == {one: keys[one][:32] for one in keys}
            assert [again.key_of(name) for name in gone] == [None] * len(gone)
            assert {one: again.key_name_of(one) for one in keys} == {one: keys[one][32:] for one in keys}
            assert sorted(again.scan_key_names(keys)) == sorted(key[32:] for key in keys.values())
            assert set(again.names()) == {key[32:] for key in keys.values()}

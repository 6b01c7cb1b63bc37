"""The index on disk finds what a dict would, with bounded work and memory, whatever happens to its files."""

import errno
import os
from pathlib import Path
from random import Random

import pytest

from ledger.errors import StoreFull
from ledgerd.records.vault import hash_index, index_runs
from ledgerd.records.vault.hash_index import HashIndex
from ledgerd.records.vault.index_runs import MARK_BYTES, PAGE_BYTES
from ledgerd.records.vault.scattered_reads import read_each

TAIL = 50


class Items:
    """A list of keys with its index. Deleted keys are empty."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.keys: list[bytes] = []
        self.read = 0
        self.notices: list[str] = []
        self.restart()

    def restart(self) -> None:
        """Forget everything in memory, without closing the index."""
        self.index = HashIndex(self.directory, "test", self, self.notices.append)

    def last_position(self) -> int:
        return len(self.keys)

    def keys_between(self, first: int, last: int) -> list[tuple[int, bytes]]:
        self.read += last + 1 - first
        return [(position, key) for position, key in enumerate(self.keys[first - 1 : last], first) if key]

    def anchor_at(self, position: int) -> bytes:
        return self.keys[position - 1][:4]

    def add(self, keys: list[bytes]) -> None:
        self.index.prepare_to_add()
        self.keys += keys
        self.index.add(keys, len(self.keys))

    def fill(self, count: int, random: Random) -> None:
        for _ in range(count // TAIL):
            self.add([random.randbytes(16) for _ in range(TAIL)])

    def check(self, absent: list[bytes]) -> None:
        expected = [(position, key) for position, key in enumerate(self.keys, 1) if key]
        matches = self.index.find({key for _, key in expected}.union(absent))
        assert all(self.keys[position - 1][-MARK_BYTES:] == key[-MARK_BYTES:] for position, key in matches)
        assert sorted(match for match in matches if self.keys[match[0] - 1] == match[1]) == expected

    def runs(self) -> list[Path]:
        return sorted(path for path in self.directory.iterdir() if path.suffix != ".new")


@pytest.fixture
def items(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(hash_index, "TAIL_POSITIONS_MAX", TAIL)
    monkeypatch.setattr(hash_index, "CLOSING_POSITIONS_MIN", 5)
    monkeypatch.setattr(hash_index, "REBUILD_POSITIONS", 300)
    monkeypatch.setattr(hash_index, "LOOKUP_KEYS_MAX", 500)
    monkeypatch.setattr(hash_index, "MERGED_PER_ADDED", 8)
    monkeypatch.setattr(index_runs, "CHUNK_PAGES", 2)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    made = Items(tmp_path)
    yield made
    made.index.close()


@pytest.mark.parametrize("prefix", [b"", b"\0\0\0\0", b"\x7f\xff\xff\xff", b"\xff\xff\xff\xff"], ids=bytes.hex)
def test_lookups_agree_with_a_dict(items: Items, prefix: bytes) -> None:
    """With a prefix, a third of the marks have the same home page: the first, one in the middle, or the last."""
    random = Random(prefix)

    def new_key() -> bytes:
        if items.keys and random.random() < 0.05:
            return random.choice(items.keys) or random.randbytes(16)
        return (random.randbytes(10) + prefix * (random.random() < 0.3) + random.randbytes(6))[:16]

    for step in range(120):
        action = random.choice(["add"] * 12 + ["erase", "close", "restart"])
        if action == "add":
            items.add([new_key() for _ in range(random.choice([1, 10, 60]))])
        elif action == "erase" and items.keys:
            position = random.choice([len(items.keys), random.randint(1, len(items.keys))])
            items.index.erase([position])
            items.keys[position - 1] = b""
        elif action == "close":
            items.index.close()
        else:
            items.restart()
        if step % 10 == 9:
            items.check([new_key() for _ in range(20)])
    assert items.notices == []


@pytest.mark.slow
def test_work_and_memory_do_not_grow_with_the_index(items: Items, monkeypatch: pytest.MonkeyPatch) -> None:
    random, written, pack = Random(1), [0], index_runs._PagePacker.pack

    def counting_pack(packer, entries, *, is_last):
        written[-1] += len(entries)
        return pack(packer, entries, is_last=is_last)

    monkeypatch.setattr(index_runs._PagePacker, "pack", counting_pack)
    for _ in range(400):
        written.append(0)
        items.fill(TAIL, random)
        assert len(items.index._tail) <= TAIL
        assert len(items.runs()) <= 8
    assert max(written) < len(items.keys) / 10
    assert sum(written) < 20 * len(items.keys)
    items.restart()
    items.check([])
    assert items.read <= TAIL
    items.index.close()
    items.read = 0
    items.check([])
    assert items.read == 0


def test_an_erased_key_leaves_no_trace(items: Items) -> None:
    """The files are the same whichever key was erased, also in the middle of a merge."""
    contents = []
    for erased in (b"\x10" * 16, b"\xe0" * 16):
        random = Random(2)
        items.index.delete()
        items.keys = []
        items.add([erased])
        while len(items.keys) < 1_000 or not list(items.directory.glob("*.new")):
            items.fill(TAIL, random)
        items.index.erase([1])
        contents.append({path.name: path.read_bytes() for path in items.directory.iterdir()})
    assert contents[0] == contents[1]


@pytest.mark.parametrize("harm", ["flip", "zero", "swap", "truncate", "delete"])
@pytest.mark.parametrize("then", ["find", "restart", "merge", "erase"])
def test_a_damaged_run_is_rebuilt(items: Items, harm: str, then: str) -> None:
    random = Random(harm + then)
    items.fill(600, random)
    path = items.runs()[0]
    data = bytearray(path.read_bytes())
    if harm == "flip":
        data[random.randrange(len(data) - PAGE_BYTES)] ^= 1
    elif harm == "zero":
        data[:PAGE_BYTES] = bytes(PAGE_BYTES)
    elif harm == "swap":
        data[: 2 * PAGE_BYTES] = data[PAGE_BYTES : 2 * PAGE_BYTES] + data[:PAGE_BYTES]
    path.write_bytes(data[:PAGE_BYTES] if harm == "truncate" else data)
    if harm == "delete":
        path.unlink()
    if then == "restart":
        items.restart()
    elif then == "merge":
        items.fill(600, random)
    elif then == "erase":
        items.index.erase([1])
        erased, items.keys[0] = items.keys[0], b""
        assert not any(erased[-MARK_BYTES:] in path.read_bytes() for path in items.directory.iterdir())
    items.check([])
    assert len(items.notices) <= 1
    assert items.notices or then != "find"


def test_a_full_disk_refuses_additions_but_not_lookups(items: Items, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_handle: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    items.fill(500, Random(3))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        with pytest.raises(StoreFull):
            items.add([b"k" * 16])
        items.check([b"k" * 16])
        items.index.close()
        items.check([b"k" * 16])
        assert not list(items.directory.glob("*.new"))
    items.fill(500, Random(4))
    items.check([b"k" * 16])


def test_incomplete_blocks_are_read_as_empty(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"aaabbbc")
    with (tmp_path / "file").open("rb") as file:
        assert read_each(file.fileno(), 3, [1, 0, 2, 1, 2**40]) == [b"bbb", b"aaa", b"", b"bbb", b""]
        assert read_each(file.fileno(), 3, []) == []
    with pytest.raises(OSError, match="Bad file descriptor"):
        read_each(-1, 3, [0])


@pytest.mark.parametrize("size", [1, 83, 4_096, 16_384, 32_768, 40_000])
def test_dense_and_scattered_blocks_are_read_in_the_order_given(tmp_path, size):
    random = Random(size)
    data = random.randbytes(400_001)
    (tmp_path / "file").write_bytes(data)
    with (tmp_path / "file").open("rb") as file:
        for count in (1, 2, 30, 500):
            numbers = random.choices(range(450_000 // size), k=count)
            blocks = [data[number * size : (number + 1) * size] for number in numbers]
            assert read_each(file.fileno(), size, numbers) == [each if len(each) == size else b"" for each in blocks]

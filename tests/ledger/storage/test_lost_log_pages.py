"""A page of zeros in LevelDB's log is repaired in the last write, and reported if a later write follows it."""

from contextlib import closing
from pathlib import Path

import pytest

from ledger.errors import StoreDamaged
from ledger.storage.leveldb import LevelStore
from ledger.storage.leveldb_log_repair import BLOCK_BYTES, PAGE_BYTES, has_zeroed_page
from ledger.storage.store import KeySpace, WriteBatch, space_range

SHORT = b"short"
LONG = b"x" * (2 * BLOCK_BYTES + 2 * PAGE_BYTES)
"""Its write has a fragment in each of three blocks of the log."""
PAGE_OFFSETS = [PAGE_BYTES, BLOCK_BYTES, BLOCK_BYTES + PAGE_BYTES, 2 * BLOCK_BYTES, 2 * BLOCK_BYTES + PAGE_BYTES]
"""A page within each of these fragments, and the pages with the headers of the second and the third."""


def write_values(directory: Path, values: list[bytes]) -> Path:
    """Store each value in a write of its own, and return the log."""
    with closing(LevelStore(directory)) as store:
        for number, value in enumerate(values):
            store.write(WriteBatch([(KeySpace.STATE.value + bytes([number]), value)]))
    return max(directory.glob("db/*.log"))


def read_values(directory: Path) -> list[bytes]:
    with closing(LevelStore(directory)) as store:
        return [value for _, value in store.scan(*space_range(KeySpace.STATE))]


def lose_page(log: Path, offset: int, size: int = PAGE_BYTES) -> None:
    with log.open("r+b") as file:
        file.seek(offset)
        file.write(bytes(size))


@pytest.mark.parametrize("offset", PAGE_OFFSETS)
def test_store_opens_without_a_last_write_that_lacks_a_page(tmp_path, offset):
    """Whichever page of the last write a power cut loses, the store opens with all earlier writes."""
    lose_page(write_values(tmp_path, [SHORT, LONG]), offset)
    assert read_values(tmp_path) == [SHORT]


@pytest.mark.parametrize(
    ("values", "offset"),
    [
        *(([SHORT, LONG, LONG, SHORT], offset) for offset in PAGE_OFFSETS),
        pytest.param([SHORT * 100] * 40, PAGE_BYTES, id="later writes in the same block"),
        pytest.param([LONG, LONG], 2 * BLOCK_BYTES, id="last write begins in the same block"),
    ],
)
def test_lost_page_before_a_complete_write_is_damage(tmp_path, values, offset):
    """A write that a complete one follows was acknowledged, so its loss is reported and the log is not cut."""
    log = write_values(tmp_path, values)
    lose_page(log, offset)
    damaged = log.read_bytes()

    assert has_zeroed_page(tmp_path / "db")
    with pytest.raises(StoreDamaged):
        read_values(tmp_path)
    assert damaged == log.read_bytes()


@pytest.mark.parametrize("zeros", [7, 512, PAGE_BYTES])
@pytest.mark.parametrize("number", [1, 20, 61, 62, 63, 80])
def test_zeros_from_the_start_of_an_earlier_write_are_damage(tmp_path, number, zeros):
    """Zeros that replace a header never make the store open without acknowledged writes, in any block of the log."""
    values = [SHORT * 100] * 100
    start = write_values(tmp_path / "trial", values[:number]).stat().st_size
    log = write_values(tmp_path / "store", values)
    lose_page(log, start, zeros)
    damaged = log.read_bytes()

    with pytest.raises(StoreDamaged):
        read_values(tmp_path / "store")
    assert damaged == log.read_bytes()


@pytest.mark.parametrize("last", [SHORT * 2_000, LONG], ids=["one block", "three blocks"])
def test_store_opens_without_a_last_write_that_lacks_its_header(tmp_path, last):
    """If a power cut leaves the page in which the last write begins as it was, all earlier writes are kept."""
    start = write_values(tmp_path / "trial", [SHORT]).stat().st_size
    lose_page(write_values(tmp_path / "store", [SHORT, last]), start, PAGE_BYTES - start)
    assert read_values(tmp_path / "store") == [SHORT]


def test_stored_zeros_are_not_a_lost_page(tmp_path):
    """Pages of zeros with correct checksums are data."""
    values = [bytes(len(LONG)), SHORT]
    write_values(tmp_path, values)
    assert not has_zeroed_page(tmp_path / "db")
    assert values == read_values(tmp_path)


@pytest.mark.parametrize("padding", range(9))
def test_padding_at_the_end_of_a_block_is_not_damage(tmp_path, padding):
    """The zeros that fill a block without room for another fragment do not prevent the repair of a later write."""
    half = b"x" * (BLOCK_BYTES // 2)
    overhead = write_values(tmp_path / "trial", [half]).stat().st_size - len(half)
    acknowledged = [b"x" * (BLOCK_BYTES - overhead - padding), SHORT]
    lose_page(write_values(tmp_path / "store", [*acknowledged, half]), BLOCK_BYTES + PAGE_BYTES)
    assert acknowledged == read_values(tmp_path / "store")

"""A trunk that is named after a person is erased from the settlement database's file."""

from contextlib import closing
from functools import partial
from pathlib import Path

from ledgerd.carrier.billing.legs.call_database import FILE_NAME, CallDatabase
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.legs.trunk_erasure import erase_trunks
from ledgerd.cdr.mentions import MentionFinder

TRUNK, OTHER = "PJSIP/442079460777-*", "PJSIP/442079460100-*"


def test_trunk_is_erased_and_its_calls_and_quality_remain(tmp_path: Path) -> None:
    path, finder = tmp_path / FILE_NAME, MentionFinder("+442079460777")
    with closing(CallDatabase(path, b"1", "alpha", 0)) as tables:
        for number, trunk in enumerate(["", TRUNK, f"{ASSUMED_MARK} {TRUNK}", OTHER], 1):
            for table in ("settled", "record", "known_number"):
                tables.db.execute(f"INSERT INTO book.{table} (start_ms, trunk) VALUES (?, ?)", [number, trunk or None])
            tables.db.execute("INSERT INTO book.quality VALUES (1, 'beta', ?, '', '', ?, 4000, 1)", [trunk, number])
    deletions = []
    erase = partial(erase_trunks, tmp_path, finder, delete_copies=lambda: deletions.append(True))
    assert (erase(is_dry_run=True), deletions) == (1, [])
    assert TRUNK.encode() in path.read_bytes()
    assert [erase(is_dry_run=False) for _ in range(2)] == [1, 0]
    assert deletions == [True]
    assert [(file, TRUNK.encode() in file.read_bytes()) for file in tmp_path.iterdir()] == [(path, False)]
    with closing(CallDatabase(path, b"1", "alpha", 0)) as tables:
        for table in ("settled", "record", "known_number"):
            trunks = tables.fetch_rows(f"SELECT trunk FROM book.{table} ORDER BY start_ms")
            assert trunks == [(None,), (None,), (ASSUMED_MARK,), (OTHER,)]
        assert tables.fetch_rows("SELECT trunk, calls, mos_milli, poor FROM book.quality ORDER BY trunk") == [
            ("", 3, 8000, 2),
            (ASSUMED_MARK, 3, 4000, 1),
            (OTHER, 4, 4000, 1),
        ]


def test_trunk_is_erased_from_a_table_whose_name_needs_quotes(tmp_path: Path) -> None:
    path = tmp_path / FILE_NAME
    with closing(CallDatabase(path, b"1", "alpha", 0)) as tables:
        tables.db.execute('CREATE TABLE book."calls 2026-11" AS SELECT unnest(?) AS trunk', [[TRUNK, OTHER]])
    assert erase_trunks(tmp_path, MentionFinder("+442079460777"), is_dry_run=False, delete_copies=lambda: None) == 1
    with closing(CallDatabase(path, b"1", "alpha", 0)) as tables:
        assert tables.fetch_rows('FROM book."calls 2026-11" ORDER BY trunk') == [(OTHER,), (None,)]

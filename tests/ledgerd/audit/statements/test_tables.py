"""``ledger-verify statement`` keeps the calls of statements on disk."""

import tracemalloc

import pytest
from typer.testing import CliRunner

from ledger.errors import StoreError
from ledgerd.audit.statements import records, tables, verify
from ledgerd.cli.verify.verify import app
from tests.ledgerd.audit.statements.large_statements import make_statement


@pytest.fixture
def check(tmp_path):
    def run(*statements):
        paths = [tmp_path / f"{number}.zip" for number in range(len(statements))]
        for path, data in zip(paths, statements, strict=True):
            path.write_bytes(data)
        words = ["statement", str(paths[-1]), *(f"--earlier={path}" for path in paths[:-1])]
        return CliRunner().invoke(app, words, catch_exceptions=False).output

    return run


@pytest.mark.slow
def test_memory_does_not_grow_with_the_calls_or_rates(check, monkeypatch):
    monkeypatch.setattr(records, "TREE_CHUNK", 16)
    monkeypatch.setattr(verify, "CACHED_RATES", 16)
    first = make_statement([0])
    check(first)
    peaks = []
    for calls in (2_500, 5_000):
        second = make_statement(range(1, calls + 1), after=first)
        tracemalloc.start()
        try:
            assert f"{calls}.00 EUR in favour of alpha" in check(first, second)
            peaks.append(tracemalloc.get_traced_memory()[1])
        finally:
            tracemalloc.stop()
    assert peaks[1] - peaks[0] < 32 * 2_500


def test_only_corrections_may_repeat_the_calls_of_any_earlier_statement(check):
    first = make_statement(range(30))
    second = make_statement(range(25, 60), corrected=range(25, 30), after=first)
    serials = [3, 27, 40, *range(60, 90)]
    assert "should credit: 3\n" in check(
        second, first, make_statement(serials, corrected={3, 27, 40, 70}, after=second)
    )
    assert "billed on two statements" in check(first, second, make_statement(serials, corrected={27, 40}, after=second))


def test_a_full_disk_gives_no_verdict(check, monkeypatch):
    monkeypatch.setattr(tables, "_SCHEMA", tables._SCHEMA + "PRAGMA max_page_count = 1;")
    with pytest.raises(StoreError, match="disk is full"):
        check(make_statement(range(200)))

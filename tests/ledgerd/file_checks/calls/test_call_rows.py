"""The CSV rows that databases and packet captures are exported to."""

from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.calls.database_calls import COLUMN_NAMES
from ledgerd.file_checks.verdict.choices import Choices


def test_exported_columns_are_read_without_a_guess(tmp_path):
    row = "2026-11-10T10:00:00.000Z,2026-11-10T10:00:05.000Z,+442079460900,+442079460101,6.5,answered,a@b"
    (tmp_path / "calls.csv").write_text(f"{','.join(COLUMN_NAMES)}\n{row}\n")
    (tmp_path / "deck.csv").write_text("prefix,rate,increment\n44,0.06,1/1\n")
    with rate_calls(tmp_path / "calls.csv", tmp_path / "deck.csv", Choices()) as files:
        assert {column.column for column in files.readings()[0].columns} == set(COLUMN_NAMES)
        assert (files.totals().amounts["our amount"], files.guesses()) == (70, [])

"""A comparison counts a long call once however each file cuts it, and a call that passes twice as two."""

from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.exports.kit import row, write


def compare(folder, ours, theirs):
    (deck := folder / "deck.csv").write_text("prefix,rate,increment\n44,0.06,1/1\n")
    files = write(folder / "ours.csv", ours), write(folder / "theirs.csv", theirs)
    return Comparison(*files, deck, Choices(timezone="UTC"))


def charged(serial, seconds, number, record):
    return row(serial, seconds=seconds, Sequence=number, Record=record, Charge=f"{seconds / 1000:.3f}")


def test_charges_of_partial_records_add_up_and_a_repeated_one_is_named(tmp_path):
    parts = [charged(0, 1800, 1, "partial"), charged(0, 1800, 2, "partial"), charged(0, 400, 3, "final")]
    ours = [row(0, seconds=4000), row(1, seconds=100)]
    with compare(tmp_path, ours, [*parts, parts[1], charged(1, 100, 1, "final")]) as files:
        assert list(files.differences()) == []
        assert files.totals().amounts["our amount"] == files.charges.total().charge == 41_000
        assert (files.charges.total().wrong, files.charges.uncompared()) == (0, (1, 18_000))
        assert files.reconciliations()[1].part("joined").rows == 3


def test_second_pass_is_a_call_and_a_repeated_row_is_not(tmp_path):
    rows = [row(0), row(0, **{"Orig IP": "192.0.2.9"}), row(1)]
    with compare(tmp_path, rows, [*rows, row(1)]) as files:
        assert [difference.outcome for difference in files.differences()] == ["duplicate_theirs"]
        assert files.totals().amounts["our amount"] == 18_000

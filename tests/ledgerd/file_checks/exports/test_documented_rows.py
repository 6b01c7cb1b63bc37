"""The example rows in docs/settle/call-files.md are read as the page says."""

import re
from pathlib import Path

import pytest

from tests.ledgerd.file_checks.exports.kit import calls_of
from tests.ledgerd.file_checks.exports.test_partial_records import Joiner

PAGE = Path(__file__).parents[4] / "docs/settle/call-files.md"


@pytest.mark.parametrize(("section", "seconds"), [("Columns", [45, 600]), ("Partial records", [4200])])
def test_example_rows_give_their_calls(tmp_path, section, seconds):
    (tmp_path / "calls.csv").write_text(re.search(rf"(?s)### {section}\n.*?```csv\n(.*?)```", PAGE.read_text())[1])
    joined = Joiner().add(calls_of(tmp_path / "calls.csv")).wait()
    assert (joined.seconds, {call.caller for call in joined.calls}) == (seconds, {"+33199001234"})

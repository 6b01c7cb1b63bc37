"""What is checked of exported files."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ledger.errors import ConfigError
from ledgerd.cli.verify.verify_export import ExportComparison


def test_invalid_record_line_gets_a_readable_error(tmp_path: Path) -> None:
    file = tmp_path / "calls.jsonl"
    file.write_text("[1]\n")
    chain: Any = SimpleNamespace(joined_height=0, height=1)
    with ExportComparison(file) as check, pytest.raises(ConfigError, match="cannot be read"):
        check.verdict(chain, None)

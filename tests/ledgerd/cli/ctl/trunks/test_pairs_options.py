"""``ledgerctl pairs`` refuses options that it would have to ignore."""

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["beta", "--day", "today", "--from", "yesterday"], "cannot be combined"),
        (["--only", "differing"], "one member and day"),
        (["beta", "--only", "differing", "--to", "today"], "one member and day"),
    ],
)
def test_options_that_exclude_each_other(words, problem):
    result = CliRunner().invoke(ledgerctl.app, ["pairs", *words])
    assert result.exit_code != 0
    assert problem in f"{result.output} {result.exception}"

"""docs/develop/client.md names every option, method and error."""

import inspect
import re

import pytest

import ledgerd
from ledgerd.client import errors
from tests.kits.project_files import ROOT

PAGE = (ROOT / "docs" / "develop" / "client.md").read_text()


def names_in(heading: str) -> list[str]:
    """Return the names in the first column of the table under a heading."""
    table = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    cells = re.findall(r"^\| (`.*?) \|", table, flags=re.MULTILINE)
    return [name for cell in cells for name in re.findall(r"`(\w+)", cell)]


@pytest.mark.parametrize("client", [ledgerd.Client, ledgerd.AsyncClient])
def test_every_option_and_method(client: type) -> None:
    assert names_in("Options") == list(inspect.signature(client).parameters)
    methods = [name for name, _ in inspect.getmembers(client, inspect.isfunction) if not name.startswith("_")]
    assert sorted(names_in("Methods")) == sorted({*methods} - {"close", "look"})


def test_every_error_class_is_documented() -> None:
    kinds = {name for name in ledgerd.__all__ if isinstance(getattr(errors, name, None), type)}
    assert {*names_in("Errors"), "LedgerdError"} == {*kinds} - {"SubmitResult"}

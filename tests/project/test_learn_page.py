"""The steps of learn.md, typed in their order, print what the page says, and every name in its table exists."""

import contextlib
import io
import re
from importlib import import_module

from tests.kits.project_files import ROOT

PAGE = (ROOT / "docs/develop/learn.md").read_text("utf-8")


def test_the_steps_print_what_the_page_says() -> None:
    names: dict[str, object] = {}
    for code, _, said in re.findall(r"```python\n(.*?)```\n(\n```text\n(.*?)```)?", PAGE, re.DOTALL):
        printed = io.StringIO()
        with contextlib.redirect_stdout(printed):
            exec(code, names)
        assert printed.getvalue() == said


def test_every_name_in_the_table_exists() -> None:
    table = PAGE[PAGE.index("| textbook |") :]
    paths = re.findall(r"`((?:ledger|consensus|ledgerd)\.[\w.]+)`", table)
    paths += [f"ledger.block.{name}" for name in re.findall(r"`((?:Header|Block)\.\w+)`", table)]
    assert len(paths) >= 9
    for path in paths:
        module, names = path, []
        while True:
            try:
                found = import_module(module)
                break
            except ModuleNotFoundError:
                module, _, name = module.rpartition(".")
                names.insert(0, name)
        for name in names:
            found = getattr(found, name)

"""The stores that each release since 1.0.0 creates have today's schemas once today's code has opened them.

The stores that only a carrier's service writes are checked by ``test_upgrades.py`` and ``test_upgrade_in_turn.py``.
"""

import subprocess
import sys

import pytest
from harness.earlier_releases import RELEASES, ROOT, python_of

from tests.kits.schema_kit import check_schemas
from tests.kits.unpacking import install_release

OPEN_STORES = r"""
import importlib, pathlib, re, sys
sources = {path: path.read_text() for path in pathlib.Path("ledgerd").rglob("*.py")}

def find_class(name):  # modules have moved between releases
    (path,) = (path for path, source in sources.items() if re.search(rf"\nclass {name}\b", source))
    module = importlib.import_module(".".join(path.with_suffix("").parts))
    assert path.samefile(module.__file__)
    return getattr(module, name)

directory = pathlib.Path(sys.argv[1])
vault = find_class("Vault")(directory / "vault", bytes(32))
find_class("Outbox")(vault)
find_class("PendingDocuments")(vault)
vault.close()
find_class("TableProgress")(directory / "switch.cdr.sqlite", "cdr").close()
converters = pathlib.Path("ledgerd").glob("**/upgrades/settlement_database.py")
convert = [importlib.import_module(".".join(path.with_suffix("").parts)).convert_database for path in converters]
for chain in ("shared", "own"):
    (directory / chain).mkdir(exist_ok=True)
    calls = find_class("CallDatabase")(directory / chain / "calls.duckdb", bytes(32), "alpha", 0, *convert)
    if chain == "own" and hasattr(calls, "use_legs"):
        calls.use_legs()
    calls.close()
"""
"""Opens or creates the stores with the release in the working directory."""


@pytest.mark.parametrize("release", [name for name in RELEASES if not name.startswith("protocol")])
def test_upgraded_stores_have_the_committed_schemas(release, tmp_path):
    program = install_release(RELEASES[release], tmp_path / "program")
    stores = tmp_path / "stores"
    stores.mkdir()
    subprocess.run([python_of(program), "-c", OPEN_STORES, stores], cwd=program, check=True)
    subprocess.run([sys.executable, "-c", OPEN_STORES, stores], cwd=ROOT, check=True)
    assert check_schemas(stores, release) >= {"vault", "calls-shared", "calls-own", "table-progress"}

"""A program logs its missing C modules at startup."""

from __future__ import annotations

import sys
import tomllib

import pytest
from structlog.testing import capture_logs

from ledgerd.base.runtime import c_modules
from tests.project_files import ROOT


def test_c_module_list_matches_the_build_configuration() -> None:
    built = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["ext-modules"]
    packages = {module["name"]: "libssl-dev" if "crypto" in module.get("libraries", ()) else "" for module in built}
    assert packages == c_modules.C_MODULES


def test_missing_module_is_logged_with_the_packages_it_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in c_modules.C_MODULES:
        monkeypatch.setitem(sys.modules, name, sys)
    with capture_logs() as logs:
        c_modules.log_missing_modules("ledgerd")
    assert logs == []
    # Python then raises ImportError, as for a file that cannot be loaded.
    missing = ["ledger._records"]
    for name in missing:
        monkeypatch.setitem(sys.modules, name, None)
    with capture_logs() as logs:
        c_modules.log_missing_modules("ledgerd")
    assert logs[0]["modules"] == missing
    assert logs[0]["install"].startswith("install GCC 14 or later, the headers of Python, libssl-dev,")

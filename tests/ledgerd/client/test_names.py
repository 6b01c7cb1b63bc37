"""What a program imports from ``ledgerd`` is there, and only when it is asked for."""

import subprocess
import sys
from importlib.metadata import version

import pytest

import ledgerd


def test_every_public_name_of_the_package_resolves() -> None:
    renamed = [name for name in ledgerd.__all__ if getattr(ledgerd, name).__name__ != name]
    assert renamed == []
    assert dir(ledgerd) == sorted(ledgerd.__all__)
    assert ledgerd.__version__ == version("ledgerd")
    with pytest.raises(AttributeError, match="no attribute 'Clinet'"):
        _ = ledgerd.Clinet


def test_cryptography_is_imported_only_for_receipts() -> None:
    program = "import sys; from ledgerd import Client; Client(); print({'aiohttp', 'cryptography'} & set(sys.modules))"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60)
    assert done.stdout == "set()\n"

"""Lets a Python script run without an activated .venv. Any Python 3 must be able to import this module."""

import os
import sys
from importlib.util import find_spec
from pathlib import Path


def restart_in_venv() -> None:
    """Set up .venv and restart the script there, unless it already runs in a virtual environment that has ledgerd."""
    is_virtual = sys.prefix != sys.base_prefix
    if is_virtual and find_spec("ledgerd") is not None:
        return
    setup = Path(__file__).resolve().parents[1] / "_setup.sh"
    commands = '. "$0" && setup dev && exec "$PYTHON" "$@"'
    os.execvp("bash", ["bash", "-c", commands, str(setup), *sys.argv])  # noqa: S606 - as in the shell scripts

"""Loads the conversion of a configuration file only for a file that needs it."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any


def rewrite_keys(file: Path, renamed: Mapping[str, str]) -> dict[str, Any]:
    """Convert the file of a starting node or agent."""
    from ledgerd.setup.config import config_keys

    return config_keys.rewrite_keys(file, renamed)


def translate_keys(file: Path, renamed: Mapping[str, str]) -> dict[str, Any]:
    """Read it for any other command, and leave it unchanged."""
    from ledgerd.setup.config import config_keys

    return config_keys.translate_keys(file, renamed)

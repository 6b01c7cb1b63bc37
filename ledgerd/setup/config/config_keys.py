"""Renames the keys that configuration files had before release 1.0.0. The package runs it on an upgrade.

Source: docs/reference/stored-data.md, "Formats".
"""

import os
import re
import stat
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from ledger.errors import LedgerError
from ledger.storage.durable_files import locked, replacing_file
from ledgerd.base.runtime.toml_tables import toml_text
from ledgerd.base.runtime.toml_writer import update_toml
from ledgerd.setup.config.options import read_toml
from ledgerd.setup.config.renamed_options import RENAMED_AGENT_OPTIONS, RENAMED_NODE_OPTIONS


def translate_keys(file: Path, renamed: Mapping[str, str]) -> dict[str, Any]:
    """Return a file's options by their present names; of two for one option, the later counts. Raises ConfigError."""
    return {renamed.get(name, name): value for name, value in read_toml(file).items()}


def rewrite_keys(file: Path, renamed: Mapping[str, str]) -> dict[str, Any]:
    """Do the same, and store them in the file. A read-only file stays as it is, as does one of another user."""
    with suppress(OSError):
        _rewrite(file.resolve(), renamed)
    return translate_keys(file, renamed)


def _rewrite(file: Path, renamed: Mapping[str, str]) -> None:
    with locked(file.parent):
        status = file.stat()
        stored = read_toml(file)
        is_ours = os.geteuid() in {0, status.st_uid} and status.st_mode & stat.S_IWUSR
        if not is_ours or stored.keys().isdisjoint(renamed):
            return
        text = toml_text(file.read_bytes(), str(file))
        # In place, so that each key keeps its comments. ``update_toml`` corrects whatever this gets wrong.
        for former, present in renamed.items():
            if present not in stored and former in stored:
                text = re.sub(rf"(?m)^([ \t]*){former}(?=[ \t]*=)", rf"\g<1>{present}", text, count=1)
        with replacing_file(file) as new:
            new.write(update_toml(text, translate_keys(file, renamed)).encode())
            os.fchmod(new.fileno(), stat.S_IMODE(status.st_mode))


if __name__ == "__main__":
    # The program reports a file that it cannot read.
    with suppress(LedgerError):
        rewrite_keys(Path(sys.argv[2]), {"node": RENAMED_NODE_OPTIONS, "agent": RENAMED_AGENT_OPTIONS}[sys.argv[1]])

"""Notes beside a node's keys that it has data. The package runs this on an upgrade: its unit cannot write there.

Source: docs/operate/node.md, "Missing data".
"""

import sys
from contextlib import suppress
from pathlib import Path

from ledger.errors import LedgerError
from ledgerd.setup.data_directory import has_note, has_store, write_note
from ledgerd.setup.node_directory import NodeDirectory


def note_existing_data(config_file: Path) -> None:
    """Write the note of a node that has run. Raises ConfigError, OSError."""
    config = NodeDirectory(config_file.parent, config_file.name).located_config
    if not config.dev and has_store(config.data) and not has_note(config, b""):
        write_note(config)


if __name__ == "__main__":
    # The node reports a file that it cannot read.
    with suppress(LedgerError, OSError):
        note_existing_data(Path(sys.argv[1]))

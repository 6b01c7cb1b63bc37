"""Lets the commands on CDRs work in a standalone node's directory as they do in a carrier's.

Source: docs/operate/node.md.
"""

import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from ledgerd.setup.carrier_location import find_plain_node_home, node_home_path

if TYPE_CHECKING:
    from ledgerd.setup.node_directory import NodeDirectory


def open_plain_node(home: Path | None) -> NodeDirectory | None:
    """Return the node's directory, unless there is none or a carrier's comes first. Raises ConfigError."""
    path = find_plain_node_home(home)
    if path is None:
        return None
    from ledgerd.setup.node_directory import NodeDirectory

    return NodeDirectory(path)


def home_option(home: Path) -> str:
    """Return what a printed command needs at its end to find the node in this directory."""
    return "" if home == node_home_path() else f" --home {shlex.quote(str(home))}"

"""Decides whether a command that works on both is meant for a standalone node or for a carrier."""

import os
from pathlib import Path
from typing import Annotated

import typer

from ledgerd.cli.common.carrier_defaults import open_node_directory
from ledgerd.cli.common.options import LOCAL_URL, read_token
from ledgerd.cli.common.plain_node import open_plain_node
from ledgerd.client.submission import TIMEOUT_S
from ledgerd.remote import Client
from ledgerd.setup.carrier_location import home_path, is_in_use, is_initialised

NodeUrl = Annotated[
    str, typer.Option("--url", "--node", help="Address of a standalone node's API. [default: that of your node]")
]


def find_node(home: Path | None, url: str, token_file: str, *, timeout_s: float = TIMEOUT_S) -> Client | None:
    """Return a client of the node that is meant; None if a carrier is. Raises ConfigError."""
    if not url and is_initialised(home_path(home)):
        return None
    token = read_token(os.environ.get("LEDGERCTL_TOKEN", ""), token_file)
    is_home_named = home is not None and is_in_use(home)
    url = url or ("" if is_home_named else next(iter(os.environ.get("LEDGERCTL_URL", "").split()), ""))
    if url:
        node = open_node_directory(home)
        is_own = node is not None and url.rstrip("/") in node.local_urls and not token_file
        return Client(url, node.read_token() if node and is_own else token, timeout_s=timeout_s)
    if (node := open_plain_node(home)) is not None:
        return Client(node.api_url, token if token_file else node.read_token(), timeout_s=timeout_s)
    return Client(LOCAL_URL, token, timeout_s=timeout_s) if token and not is_home_named else None

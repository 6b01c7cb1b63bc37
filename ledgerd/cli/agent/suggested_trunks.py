"""Tells the user of ``connect`` which of the previewed calls seem to be with another member."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.trunk_lists import CallAddresses
from ledgerd.cli.agent.cdr_trial import ConvertedCall
from ledgerd.cli.common.output import print_line
from ledgerd.remote import Client
from ledgerd.setup.node_directory import NodeDirectory

TIMEOUT_S: Final = 3.0


def print_suggested_trunks(node: NodeDirectory, calls: Iterable[ConvertedCall]) -> None:
    """Print the command for each trunk that the running node suggests. If it is not running, its doctor will."""
    sample = [
        CallAddresses.of(CallSides(call.private["addresses"], call.private["raw"]), call.private["callee"])
        for call in calls
    ]
    if not sample:
        return
    with suppress(LedgerError):
        client = Client(node.api_url, node.read_token(), timeout_s=TIMEOUT_S)
        body = msgspec.json.encode({"calls": sample})
        for each in client.post("/v1/pair-trunks/suggestions", body, content_type="application/json")["suggestions"]:
            print_line(f"- trunks: {each['text']}. To compare these calls, run: {each['command']}")

"""``ledgerctl witness``: has independent witnesses cosign the checkpoints of a node's transparency log.

Source: docs/audit/transparency-log.md, "The chain as a transparency log".
"""

import time
from typing import Annotated

import typer

from ledger.errors import LedgerError
from ledgerd.audit.transparency_log.signed_notes import COSIGNATURE, parse_note_key, parse_tree_head
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.options import PrivateQueryOptions, expand_option_classes
from ledgerd.cli.common.output import print_error, print_json, print_line
from ledgerd.remote import Client
from ledgerd.remote.light_source import ApiSource
from ledgerd.remote.witness import WitnessClient, cosign_newest_note

witness_app = command_group("Have witnesses cosign a node's checkpoints.")


@witness_app.command("push")
@expand_option_classes
def push(
    witness: Annotated[
        str, typer.Argument(metavar="WITNESS", help="The witness's base URL for submissions, e.g. https://HOST/PREFIX.")
    ],
    key: Annotated[str, typer.Option("--verifier-key", metavar="VKEY", help="The witness's verifier key.")],
    node: PrivateQueryOptions,
    every: Annotated[
        int, typer.Option(help="Repeat at this interval in seconds, until interrupted; 0 runs once.", min=0)
    ] = 0,
) -> None:
    """Have a witness cosign the node's newest checkpoint, and pass the cosignature to the node.

    A witness only signs checkpoints that extend those it has seen. It must be listed in the node's witnesses option.
    """
    asked = WitnessClient(witness, parse_note_key(key, where="--verifier-key", kinds=[COSIGNATURE]))
    client = node.client()
    source = ApiSource(node.url)
    if not every:
        _push_checkpoint(client, source, asked, as_json=node.as_json)
        return
    try:
        while True:
            try:
                _push_checkpoint(client, source, asked, as_json=node.as_json)
            except LedgerError as error:
                print_error(error)
            time.sleep(every)
    except KeyboardInterrupt:
        return


def _push_checkpoint(client: Client, source: ApiSource, witness: WitnessClient, *, as_json: bool) -> None:
    chain_id = bytes.fromhex(client.get("/v1/head")["chain_id"])
    note, found = cosign_newest_note(client, source, witness, chain_id)
    head = parse_tree_head(note.text)
    if as_json:
        print_json({"height": head.size, "origin": head.origin, "time_s": [one.time_s for one in found]})
    else:
        print_line(f"height {head.size} cosigned by {witness.key.name}")

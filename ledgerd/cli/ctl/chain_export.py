"""``ledgerctl chain-export``: writes a node's whole chain to a file, for an auditor.

Source: docs/audit/audit.md, "Give an auditor the chain".
"""

import shlex
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors
from ledgerd.cli.common.options import NodeAccessOptions, expand_option_classes
from ledgerd.cli.common.output import print_line


@expand_option_classes
def chain_export(
    file: Annotated[Path, typer.Argument(help="The file to create.")],
    node: NodeAccessOptions,
    force: Annotated[bool, typer.Option("--force", help="Replace an existing file.")] = False,
) -> None:
    """Write all final blocks to one file for ledger-verify chain. The node keeps running.

    The file has the records of all members, but no keys and no telephone numbers.

    Example: ledgerctl chain-export chain.export
    """
    if file.exists() and not force:
        raise ConfigError("the file already exists", where=str(file), hint="Choose another name, or add --force")
    client = node.client()
    chain_id = client.get("/v1/head")["chain_id"]
    # A download that breaks off leaves no file.
    with disk_errors(file, names_file=True), TemporaryDirectory(dir=file.parent, prefix=".export-") as folder:
        draft = Path(folder, file.name)
        with client.stream_body("/v1/export", accept="application/octet-stream") as pieces, draft.open("wb") as out:
            out.writelines(pieces)
        draft.replace(file)
    size = f"{file.stat().st_size / 1e6:,.1f} MB"
    print_line(f"{file}: {size}. The auditor confirms the chain's ID with another member, and runs:")
    print_line(f"    ledger-verify chain {shlex.quote(file.name)} --chain-id {chain_id}")

"""``ledgerctl backup`` and ``restore``: copies of the data of a running node or agent."""

from __future__ import annotations

import os
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import store_error_of
from ledgerd.backup.backup import check_backup, restore_backup, write_backup
from ledgerd.runtime.clock import now_ms


def backup(
    directory: Annotated[Path, typer.Argument(help="The data directory of a node, or the spool of an agent.")],
    destination: Annotated[str, typer.Argument(metavar="FILE", help="The file to write; - for standard output.")],
    chain: Annotated[
        bool,
        typer.Option("--chain/--no-chain", help="--no-chain leaves out what a node can fetch from its peers again."),
    ] = True,
    force: Annotated[bool, typer.Option("--force", help="Replace an existing file.")] = False,
) -> None:
    """Back up the data of a node or an agent, private fields included, while it runs or not.

    Example: ledgerctl backup /var/lib/ledgerd node.backup

    Keys, the member's secret and the configuration are not in it: back them up separately.
    """
    if destination == "-":
        kind = write_backup(directory, sys.stdout.buffer, with_chain=chain, now_ms=now_ms())
        typer.echo(f"{kind} {directory}: written, not read back", err=True)
        return
    path = Path(destination)
    if path.exists() and not force:
        raise ConfigError("exists already", where=destination, hint="Choose another name, or --force")
    if not path.parent.is_dir():
        raise ConfigError("no such folder", where=str(path.parent), hint="Make it first")
    draft = path.with_name(f"{path.name}.part")
    try:
        draft.unlink(missing_ok=True)
        draft.touch(mode=0o600)
        with draft.open("wb") as file:
            kind = write_backup(directory, file, with_chain=chain, now_ms=now_ms())
            file.flush()
            os.fsync(file.fileno())
        with draft.open("rb") as file:
            files = check_backup(file, name=str(draft))
        draft.replace(path)
    except OSError as error:
        raise store_error_of(error, error.filename or draft) from error
    finally:
        draft.unlink(missing_ok=True)
    typer.echo(f"{destination}: {kind} {directory}, {files:,} files, {path.stat().st_size / 1e6:,.1f} MB, read back")


def restore(
    source: Annotated[str, typer.Argument(metavar="FILE", help="What ledgerctl backup wrote; - for standard input.")],
    directory: Annotated[Path, typer.Argument(help="A new or empty directory.")],
) -> None:
    """Restore a backup into a new directory.

    Stop the node or agent first, wherever it runs. A producer then signs nothing for an epoch, because it may have
    voted since the backup.
    """
    if source == "-":
        about = restore_backup(sys.stdin.buffer, directory, name="standard input")
    else:
        try:
            with Path(source).open("rb") as file:
                about = restore_backup(file, directory, name=source)
        except OSError as error:
            raise ConfigError(f"cannot be read: {error.strerror}", where=source) from None
    made = datetime.fromtimestamp(about.made_ms // 1000, UTC)
    typer.echo(f"{directory}: {about.kind} as of {made:%Y-%m-%d %H:%M:%S} UTC")

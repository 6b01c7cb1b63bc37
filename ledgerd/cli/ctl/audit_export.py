"""``ledgerctl audit-export``: what an auditor needs, without keys and telephone numbers.

Source: docs/audit/carrier-audit.md, "Export for an auditor".
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from ledger.storage.durable_files import store_error_of
from ledgerd.carrier.location import home_path
from ledgerd.cli.common.carrier_defaults import Home


def audit_export(
    directory: Annotated[Path, typer.Argument(help="The directory to create.")],
    backup: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Export this backup, so that the service can keep running.")
    ] = None,
    home: Home = None,
) -> None:
    """Write the chains, calls, rates, statements and books for ledger-verify carrier.

    The export has no keys and no telephone numbers, but it shows all rates, amounts and partners.

    Example: ledgerctl audit-export for-auditor --backup carrier.backup
    """
    from ledgerd.carrier_audit.export import write_export

    try:
        write_export(backup or home_path(home), directory)
    except OSError as error:
        raise store_error_of(error, error.filename or directory) from error
    megabytes = sum(file.stat().st_size for file in directory.rglob("*") if file.is_file()) / 1e6
    typer.echo(f"{directory}: {megabytes:,.1f} MB. To audit it, run ledger-verify carrier {directory}")

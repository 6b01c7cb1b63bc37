"""``ledgerctl audit-export``: what an auditor needs, without keys and telephone numbers.

Source: docs/audit/carrier-audit.md, "Export for an auditor".
"""

from pathlib import Path
from typing import Annotated

import typer

from ledger.storage.durable_files import disk_errors
from ledgerd.audit.unchecked import Unchecked, name_unchecked
from ledgerd.cli.common.audit_progress import audit_progress
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.setup.carrier_location import find_plain_node_home, home_path, needs_billing_error


def audit_export(
    directory: Annotated[Path, typer.Argument(help="The directory to create.")],
    backup: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Export this backup or snapshot, so that the service can keep running."),
    ] = None,
    vault: Annotated[
        bool, typer.Option("--vault/--no-vault", help="Use --no-vault to skip the audit. The export then says so.")
    ] = True,
    home: Home = None,
) -> None:
    """Write the chains, calls, rates, statements and books for ledger-verify carrier.

    The export has no keys and no telephone numbers, but it shows all rates, amounts and partners. The source is
    audited first, and is not exported if its calls differ from the chain or the vault. For a node without billing, use
    ledgerctl chain-export.

    Example: ledgerctl audit-export for-auditor --backup carrier.backup
    """
    from ledgerd.carrier.audit.export import write_export

    if backup is None and (node_home := find_plain_node_home(home)) is not None:
        raise needs_billing_error(node_home, "To export a node's chain, run: ledgerctl chain-export FILE")
    with disk_errors(directory, names_file=True), audit_progress() as show:
        info = write_export(backup or home_path(home), directory, uses_vault=vault, jobs=None, show=show)
    if count := info.exporter_problems:
        found = f"the audit of the source found {count:,} problem{'s' * (count != 1)}"
        typer.echo(f"warning: {found}. For details, run ledger-verify carrier {backup or home_path(home)}", err=True)
    megabytes = sum(file.stat().st_size for file in directory.rglob("*") if file.is_file()) / 1e6
    limits = name_unchecked(
        info.exporter_not_checked
        if vault
        else [Unchecked("The source's calls, prices and vaults, because of --no-vault")]
    )
    typer.echo(f"{directory}: {megabytes:,.1f} MB{limits}. To audit it, run ledger-verify carrier {directory}")

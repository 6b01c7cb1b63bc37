"""``ledgerctl statement``: the commands for the statement of a period, for both kinds of partner.

Source: docs/settle/balances.md, "Agree on a balance".
"""

from pathlib import Path
from typing import Annotated

import typer

from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cli.carrier.partner import Name
from ledgerd.cli.carrier.partner_days import resolve_partner_days
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import copy_group
from ledgerd.cli.settle import balance

statement_app = copy_group(balance.app)


@statement_app.command()
def export(
    name: Name,
    period: Annotated[str, typer.Argument(metavar="PERIOD", help="A closed period, e.g. 2027-01.")],
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The ZIP file to write.")],
    home: Home = None,
) -> None:
    """Write a closed period's statement for a partner without ledgerd, with every call and the proof.

    A partner that runs ledgerd already has the statement and the calls. For a PDF, use statement show.

    Example: ledgerctl statement export beta 2027-01 statement.zip
    """
    from ledgerd.carrier.backoffice.partners.own_partners import require_own_chain
    from ledgerd.cli.common.output import write_download
    from ledgerd.rating.periods import format_period, parse_period_days
    from ledgerd.remote import Client

    carrier = Carrier.open(home)
    period = format_period(parse_period_days(resolve_partner_days(period, home, name)))
    client = Client(require_own_chain(carrier, name).api_url, carrier.read_admin_token())
    with client.stream_body(f"/v1/settlement/statements/{name}/{period}/proof") as parts:
        write_download(file, parts)
    typer.echo(f"{file}: statement for {name}, {period}")

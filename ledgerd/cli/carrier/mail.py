"""``ledgerctl mail``: tests the carrier's mail server.

Source: docs/operate/alarms.md, "Set up e-mail".
"""

import secrets

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.mail_server import Mail, read_mail_server
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.output import print_line

mail_app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Test e-mail notifications.")


@mail_app.command("test")
def send_test(home: Home = None) -> None:
    """Send a test message to the recipients in carrier.toml. The service need not be running.

    Example: ledgerctl mail test
    """
    carrier = Carrier.open(home)
    if (server := read_mail_server(carrier)) is None:
        hint = "Add a [mail] table; see docs/operate/alarms.md"
        raise ConfigError("no mail server is configured", where=str(carrier.settings_file), hint=hint)
    body = f"This address receives the notifications of {carrier.name}. They link to:\n\n{carrier.page_url}\n"
    mail = Mail(secrets.token_hex(), now_ms(), "Test message", body)
    recipients = server.settings.recipients
    with server.connect() as connection:
        refused = server.send(connection, mail, recipients)
    if accepted := [address for address in recipients if address not in refused]:
        print_line(f"{server.address} accepted a test message for {', '.join(accepted)}.")
    if refused:
        raise ConfigError(
            "; ".join(each.text for each in refused.values()), where=f"{carrier.settings_file}: mail.recipients"
        )

"""``ledgerctl init``: creates a carrier's directory. Source: docs/start/two-carriers.md."""

import shlex
from collections.abc import Mapping
from typing import Annotated, Any

import typer

from ledgerd.base.runtime.keys.passphrases import GOVERNANCE, KEYS
from ledgerd.base.runtime.keys.protected_files import choose_lock
from ledgerd.carrier.installation.creation import create_carrier
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings
from ledgerd.carrier.installation.endpoint import DEFAULT_PORT, default_listen, parse_endpoint
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.energy_assumptions import print_assumptions
from ledgerd.cli.common.listen_port import warn_of_privileged_port
from ledgerd.cli.common.passphrase_options import (
    GovernancePassphraseFile,
    PassphraseFile,
    check_locks,
    choose_directory_lock,
)
from ledgerd.cli.common.site_questions import Country, Region, choose_site
from ledgerd.setup.api_certificate import TLS_HOST_HELP, choose_hosts, describe_certificate
from ledgerd.setup.carrier_location import (
    HOME_VARIABLE,
    PACKAGED_HOME,
    home_path,
    is_packaged_default,
    new_home_path,
    start_command,
)
from ledgerd.setup.config.options import parse_address
from ledgerd.setup.member_file import check_member_name


def init(
    name: Annotated[str, typer.Argument(help="Your carrier's name on its chains, such as alpha.")],
    endpoint: Annotated[
        str,
        typer.Option(
            metavar="HOST[:PORT]",
            help=(
                f"Address that partners connect to; port {DEFAULT_PORT} by default. [default: none, outbound "
                "connections only]"
            ),
        ),
    ] = "",
    listen: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT",
            help="Listen address for partners. [default: the endpoint's port on all interfaces, or 127.0.0.1:9090]",
        ),
    ] = "",
    api: Annotated[str, typer.Option(metavar="HOST:PORT", help="Address of the API and web page.")] = "127.0.0.1:8080",
    agent_listen: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Address to which your platform posts CDRs.")
    ] = "127.0.0.1:8090",
    home: Home = None,
    *,
    country: Country = "",
    region: Region = "",
    tls_host: Annotated[list[str] | None, typer.Option(metavar="NAME", help=TLS_HOST_HELP)] = None,
    encrypt: Annotated[bool, typer.Option("--encrypt", help="Encrypt all keys and secrets with a passphrase.")] = False,
    passphrase_file: PassphraseFile = None,
    governance_passphrase_file: GovernancePassphraseFile = None,
) -> None:
    """Create your carrier's keys, TLS certificate, tokens and configuration in one directory.

    A carrier runs ledgerd serve, and bills its calls. For a node without billing, use ledgerctl node init.

    Example: ledgerctl init alpha --country GB --endpoint ledger.alpha.example
    """
    check_member_name(name, where="NAME")
    endpoint = parse_endpoint(endpoint, where="--endpoint") if endpoint else ""
    listen = listen or default_listen(endpoint)
    for option, address in {"--listen": listen, "--api": api, "--agent-listen": agent_listen}.items():
        parse_address(address, where=option)
    settings = CarrierSettings(name=name, endpoint=endpoint, listen=listen, api=api, agent_listen=agent_listen)
    hosts = choose_hosts(tls_host or (), (parse_address(text, where="--api") for text in (api, agent_listen)))
    energy, region = choose_site(country, region)
    KEYS.use_file(passphrase_file)
    GOVERNANCE.use_file(governance_passphrase_file)
    is_protected = encrypt or passphrase_file is not None
    lock = choose_directory_lock(new_home_path(home)) if is_protected else None
    needs_governance_lock = is_protected or governance_passphrase_file is not None
    governance_lock = choose_lock(new_home_path(home) / "govern.pem") if needs_governance_lock else None
    if lock is not None:
        check_locks(new_home_path(home), lock, governance_lock, KEYS.file)
    hides_service = is_packaged_default(home)
    carrier = create_carrier(
        new_home_path(home),
        settings,
        energy=energy,
        region=region,
        lock=lock,
        governance_lock=governance_lock,
        tls_hosts=hosts,
    )
    _print_next_steps(carrier, energy)
    if hosts:
        typer.echo(f"\n{describe_certificate(carrier.path, hosts)}")
    if hides_service:
        typer.echo(
            f"warning: this machine already has a service in {PACKAGED_HOME}. Your commands and backups now use the "
            f"new carrier instead. If you did not want a second one, delete {carrier.path}.",
            err=True,
        )


def _print_next_steps(carrier: Carrier, energy: Mapping[str, Any]) -> None:
    endpoint = carrier.settings.endpoint
    reach = (
        f"Partners connect to {endpoint}: open that port in your firewall."
        if endpoint
        else (
            "Without --endpoint, this carrier only makes outbound connections, so its partners must send the "
            "invitations."
        )
    )
    typer.echo(
        f"Created the carrier {carrier.name} in {carrier.path}.\n{reach}\n\nTake this file offline once your first "
        f"agreement is signed: {carrier.govern_key}\nIt is your governance key and cannot be recovered. "
        f"You will be told when a command needs it.\n\nWeb page: {carrier.api_url} (sign in with the token "
        f"in {carrier.admin_token})\n"
    )
    warn_of_privileged_port(carrier.settings.listen)
    if energy:
        print_assumptions(energy)
    else:
        typer.echo("Calls have no energy or CO2e until you set your country on that page, before you load any.")
    typer.echo("\nNext, start the service:")
    if carrier.path != home_path():
        typer.echo(f"  export {HOME_VARIABLE}={shlex.quote(str(carrier.path))}")
    typer.echo(f"  {start_command(carrier.path)}")

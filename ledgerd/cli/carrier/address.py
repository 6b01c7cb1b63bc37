"""``ledgerctl address``: shows and changes where the service connects to a partner.

Source: docs/operate/service.md, "Ports".
"""

from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.installation.endpoint import parse_endpoint
from ledgerd.cli.common.carrier_defaults import Home


def address(
    partner: Annotated[str, typer.Argument(help="The partner's name, or the name of a chain.")],
    addresses: Annotated[
        list[str] | None,
        typer.Argument(metavar="[HOST:PORT]...", help="The new addresses. They replace all present ones."),
    ] = None,
    home: Home = None,
) -> None:
    """Show or change the address of a partner. A running service reconnects within seconds.

    Example: ledgerctl address beta ledger.beta.example:9090

    The partner is recognised by its key, so nobody else can take its place at a wrong address.
    """
    chain = _find_chain(Carrier.open(home), partner)
    if addresses:
        peers = [parse_endpoint(text, where="HOST:PORT") for text in addresses]
        with keep_owner(chain.path):
            chain.write_peers(list(dict.fromkeys(peers)))
    typer.echo(f"{chain.name}: {', '.join(chain.read_settings().peers) or 'no address; the partner connects to you'}")


def _find_chain(carrier: Carrier, name: str) -> Chain:
    """Return the open chain with a name, or else the newest open private chain with that partner."""
    chains = [chain for chain in carrier.chains() if not chain.is_closed]
    matches = [chain for chain in chains if chain.name == name] or [
        chain
        for chain in chains
        if not chain.read_settings().shared
        and {member.member_id for member in chain.read_genesis().members} - {carrier.name} == {name}
    ]
    if not matches:
        expected = " | ".join(chain.name for chain in chains)
        raise ConfigError("no open chain has this name or partner", where="PARTNER", expected=expected, actual=name)
    return max(matches, key=lambda chain: chain.read_genesis().genesis_time_ms)

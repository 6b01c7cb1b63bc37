"""Warns of a listen address that a service's user may not use.

Source: docs/operate/service.md, "Ports".
"""

from typing import Final

import typer

from ledgerd.base.runtime.listeners import PRIVILEGED_PORT_ADVICE

_FIRST_UNPRIVILEGED_PORT: Final = 1024


def warn_of_privileged_port(listen: str) -> None:
    """Print a warning if a new configuration listens on a port that the systemd units cannot open."""
    if 0 < int(listen.rpartition(":")[2]) < _FIRST_UNPRIVILEGED_PORT:
        typer.echo(
            f"warning: listen is {listen}, which the systemd unit cannot use. {PRIVILEGED_PORT_ADVICE}.", err=True
        )

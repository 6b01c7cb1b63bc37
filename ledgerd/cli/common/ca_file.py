"""Adds the option ``--ca-file`` to commands: the certificate authorities that they trust.

Source: docs/operate/network.md, "TLS for the API".
"""

import functools
import inspect
import os
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.options import set_parameters, typer_parameters

CaFile = Annotated[
    str,
    typer.Option(
        "--ca-file",
        metavar="FILE",
        envvar="LEDGERCTL_CA_FILE",
        help="Trust only the certificate authorities in this file.",
    ),
]
ADDRESS_PARAMETERS: Final = frozenset({"url", "urls", "node", "path_or_url", "targets"})
"""Names of parameters with the address of a node or agent. Commands that have one get the option."""


def add_ca_file_option(app: typer.Typer) -> None:
    """Add the option ``--ca-file`` to every command of ``app`` that connects to a node or an agent."""
    for info in app.registered_commands:
        if info.callback is not None and ADDRESS_PARAMETERS & inspect.signature(info.callback).parameters.keys():
            info.callback = _with_ca_file(info.callback)
    for group in app.registered_groups:
        if group.typer_instance is not None:
            add_ca_file_option(group.typer_instance)


def _with_ca_file(command: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(command)
    def run(*args: Any, ca_file: str = "", **options: Any) -> None:
        set_trusted_ca(ca_file)
        command(*args, **options)

    option = inspect.Parameter("ca_file", inspect.Parameter.KEYWORD_ONLY, default="", annotation=CaFile)
    return set_parameters(run, [*typer_parameters(command), option])


def set_trusted_ca(ca_file: str) -> None:
    """Make all TLS connections of this process trust only the certificate authorities in a file.

    Raises ConfigError if the file has no certificates. Call it before the first connection.
    """
    if not ca_file:
        return
    import ssl

    try:
        ssl.create_default_context(cafile=Path(ca_file))
    except ssl.SSLError:
        raise ConfigError(
            "no certificates found", where=f"--ca-file {ca_file}", expected="CA certificates in PEM format"
        ) from None
    except OSError as error:
        raise ConfigError(f"cannot be read: {error.strerror}", where=f"--ca-file {ca_file}") from None
    # OpenSSL reads these variables, so they apply to all libraries that use it.
    os.environ["SSL_CERT_FILE"] = ca_file
    os.environ["SSL_CERT_DIR"] = os.devnull

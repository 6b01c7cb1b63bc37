"""``ledgerctl template``: prints a systemd unit, or the configuration of a proxy or of monitoring.

In the source tree, the files in ``ledgerd/templates`` are links into ``docs``. A wheel has their contents.

Source: docs/start/install.md, "Units and configurations".
"""

from pathlib import Path
from typing import Annotated, Final

import typer

from ledger.errors import ConfigError

DIRECTORY: Final = Path(__file__).parents[2] / "templates"


def template(
    name: Annotated[
        str, typer.Argument(help="Template to print. [default: list all templates]", show_default=False)
    ] = "",
) -> None:
    """Print a systemd unit, or a configuration for Kamailio, OpenSIPS, Asterisk, Prometheus, Grafana or Kubernetes.

    Example: ledgerctl template systemd/ledgerd-serve.service
    """
    files = {file.relative_to(DIRECTORY).as_posix(): file for file in sorted(DIRECTORY.glob("*/*"))}
    if not name:
        typer.echo("\n".join(files))
        return
    matches = [known for known, file in files.items() if name in {known, file.name}]
    if len(matches) != 1:
        what = "several templates have this name" if matches else "no such template"
        raise ConfigError(what, where="NAME", expected=" | ".join(matches or files), actual=name)
    typer.echo(files[matches[0]].read_bytes(), nl=False)

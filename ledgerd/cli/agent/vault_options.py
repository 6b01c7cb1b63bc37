"""Options of ``ledgerctl vault``, and how its commands open the vault."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.cdr.numbers import check_region, normalize_party
from ledgerd.cli.common.former_keys import translate_keys
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.config.options import AgentConfig, load_agent_config


@dataclass(frozen=True)
class VaultOptions:
    """The options of every command that opens a vault."""

    vault: Annotated[Path, typer.Option("--vault", envvar="LEDGER_AGENT_VAULT", help="Vault directory.")]
    member_secret: Annotated[
        Path,
        typer.Option("--member-secret", envvar="LEDGER_AGENT_MEMBER_SECRET", help="File containing the member secret."),
    ]

    @contextmanager
    def open(self) -> Iterator[Vault]:
        """Open the vault. Raises ConfigError if there is none, and the errors of ``Vault``."""
        if not is_present(self.vault / "vault.sqlite"):
            hint = "Specify the vault subdirectory of a node's data directory or an agent's spool"
            raise ConfigError("vault not found", where=f"--vault {self.vault}", hint=hint)
        with keep_owner(self.vault):
            vault = Vault(self.vault, read_secret(self.member_secret), partial(typer.echo, err=True))
            try:
                yield vault
            finally:
                vault.close()


RegionOption = Annotated[
    str,
    typer.Option(
        "--region", envvar="LEDGER_AGENT_REGION", help="Country for phone numbers in national format, e.g. GB."
    ),
]


@dataclass(frozen=True)
class AgentOptions:
    """Options that say where a vault's agent keeps its spool, and how it reads CDRs."""

    region: RegionOption = ""
    config: Annotated[
        Path | None,
        typer.Option("--config", help="Agent configuration file (TOML) with the region, spool and platform settings."),
    ] = None
    spool: Annotated[
        Path | None,
        typer.Option(
            "--spool",
            envvar="LEDGER_AGENT_SPOOL",
            help="The agent's spool directory, if the vault is stored elsewhere.",
        ),
    ] = None

    def load(self) -> AgentConfig:
        """Return the agent's configuration from its file and --region, else the defaults. Raises ConfigError."""
        return load_agent_config({"region": self.region or None}, {}, self.config, translate_keys)


def read_party(text: str, region: str) -> str:
    """Return a phone number or URI, normalized as in the vault; ``-`` reads standard input. Raises ConfigError."""
    check_region(region)
    if text == "-":
        # All users of the machine can see the command line.
        text = sys.stdin.readline().strip()
    party = normalize_party(text, region)
    if not party:
        raise ConfigError(
            "a phone number or URI is required",
            where="--subject",
            hint="Use - to read it from standard input",
        )
    return party

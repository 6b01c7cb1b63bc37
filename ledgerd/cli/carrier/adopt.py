"""``ledgerctl adopt``: moves separately run services into a carrier's directory.

Source: docs/operate/upgrade.md, "Move to `ledgerd serve`".
"""

import os
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.setup.carrier_location import HOME_VARIABLE, home_path, new_home_path, start_command

if TYPE_CHECKING:
    from ledgerd.carrier.upgrades.adoption.adopt import Adoption
    from ledgerd.carrier.upgrades.adoption.old_installation import OldInstallation


def adopt(
    config: Annotated[Path, typer.Option(metavar="FILE", help="The node's configuration file.")],
    agent_config: Annotated[
        list[Path] | None, typer.Option(metavar="FILE", help="The agent's configuration file, if it runs separately.")
    ] = None,
    folder: Annotated[
        Path | None, typer.Option(help="The ledger-settle directory. [default: the node's settle_folder]")
    ] = None,
    settle_env: Annotated[
        Path | None, typer.Option(metavar="FILE", help="File with the LEDGER_SETTLE_ variables of ledger-settle run.")
    ] = None,
    key: Annotated[
        Path | None,
        typer.Option(
            "--governance-key",
            metavar="FILE",
            help="Your governance key, to copy into the directory. [default: keep it offline]",
        ),
    ] = None,
    home: Home = None,
) -> None:
    """Move a separately run node, agent and settlement service into a new carrier's directory.

    Example: ledgerctl adopt --config node.toml --agent-config agent.toml --folder ledger-settle

    Stop the three services first. Their data is copied, and they cannot start again once the copy is complete.
    """
    from ledgerd.base.runtime.logs import set_up_logs
    from ledgerd.carrier.upgrades.adoption.adopt import adopt as move_installation
    from ledgerd.carrier.upgrades.adoption.old_installation import read_installation

    if agent_config and len(agent_config) > 1:
        hint = "Keep the services separate; each agent has the phone numbers of its own calls"
        raise ConfigError("only one agent can be adopted", where="--agent-config", hint=hint)
    set_up_logs("warning", "text")
    agent_file = agent_config[0] if agent_config else None
    path = new_home_path(home)
    old = read_installation(config, agent_file, folder=folder, settle_env=settle_env, environment=os.environ)
    if key is None and "agreement_key" in old.settle_options:
        key = Path(old.settle_options["agreement_key"])
    with keep_owner(path):
        result = move_installation(old, path, key)
    carrier = result.chain.carrier
    typer.echo(f"Moved {carrier.name} into {carrier.path}, with the chain {result.chain.name}.")
    for title, lines in (("Unchanged", _unchanged(old, result)), ("To do", _tasks(old, result))):
        typer.echo("\n".join([f"\n{title}:", *(f"- {line}" for line in lines)]))
    typer.echo("\nNext, start the service:")
    if carrier.path != home_path():
        typer.echo(f"  export {HOME_VARIABLE}={shlex.quote(str(carrier.path))}")
    typer.echo(f"  {start_command(carrier.path)}")


def _unchanged(old: OldInstallation, result: Adoption) -> Iterator[str]:
    carrier = result.chain.carrier
    if old.spool is not None:
        yield f"Your platform posts CDRs to {carrier.agent_url}, with the same token."
    yield f"All tokens stay valid, now for both the API and the intake. They are listed in {carrier.tokens}."
    yield "Calls without a partner are recorded too (other_calls in carrier.toml)."
    if not carrier.settings.token_for_reading:
        yield "Reading the API needs no token (token_for_reading in carrier.toml)."
    if result.outside_paths:
        yield f"The service needs access to these paths: {', '.join(map(str, result.outside_paths))}"


def _tasks(old: OldInstallation, result: Adoption) -> Iterator[str]:
    chain = result.chain
    carrier = result.chain.carrier
    node = old.node
    yield (
        f"In programs that use the node's API, including platforms that post to it, replace {carrier.api_url} with "
        f"{chain.api_url}. The agent's record queries are now under {chain.api_url}/agent."
    )
    if node.tls_certificate is None and node.endpoint != "none":
        yield (
            f"The port for peers now uses TLS. Ask the members that connect to you to replace ws:// with wss:// in "
            f"your address ({carrier.settings.endpoint or carrier.settings.listen})."
        )
    if not carrier.settings.endpoint and node.endpoint != "none":
        yield "To invite partners, set endpoint in carrier.toml to the address at which they reach you."
    if old.spool is None:
        yield "No agent was adopted. If you run any, give them the new URL; they keep their own vaults."
    if len(old.agent.nodes) > 1:
        yield "Records are now delivered through this node only. For a standby, see docs/operate/availability.md."
    if node.submit_key is not None and old.agent.submit_key is not None and _differ(node.submit_key, chain.submit_key):
        yield f"The agent's submit key now signs everything. Revoke {node.submit_key} if nothing else uses it."
    if old.settlement is None:
        yield f"No settlement directory was adopted. If you have one, copy it to {chain.settlement} now."
    else:
        yield "Add any options from the command line of ledger-settle run to [settlement] in carrier.toml."
    if "metrics" in old.settle_options:
        yield f"Point Prometheus at {carrier.api_url}/metrics instead of {old.settle_options['metrics']}."
    for name, default in (("log_level", "info"), ("log_format", "auto")):
        for value in sorted({getattr(node, name), getattr(old.agent, name)} - {default}):
            yield f"To keep {name} = {value}, set LEDGERD_{name.upper()}={value} for the service."
    if result.dead_letters:
        yield f"Retry or drop the dead letters ({result.dead_letters}), which can stop a statement's signature."
    if not carrier.govern_key.exists():
        yield f"When a command needs your governance key, use --governance-key or copy it to {carrier.govern_key}."
    for file in result.remaining_keys:
        yield f"Delete {file}, which could not be renamed. Two nodes must never run with this key."
    yield (
        "Disable the old services. Once the new one works, back it up and delete these directories, which erasures "
        f"no longer cover: {', '.join(map(str, old.directories))}"
    )


def _differ(first: Path, second: Path) -> bool:
    from ledgerd.base.runtime.keyfile import read_key

    return first.exists() and read_key(first, is_dev=True).key_id != read_key(second, is_dev=True).key_id

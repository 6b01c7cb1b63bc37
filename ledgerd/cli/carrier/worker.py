"""``ledgerctl worker``: adds, lists and removes workers on other machines.

Source: docs/operate/workers.md.
"""

from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors
from ledgerd.base.kafka.client_properties import read_client_properties
from ledgerd.base.kafka.clients import import_aiokafka
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.endpoint import parse_endpoint
from ledgerd.carrier.mediation.workers.connection import TIMEOUT_S, ask_service
from ledgerd.carrier.mediation.workers.enrolment import (
    invite_worker,
    new_service_link,
    remove_worker,
    write_service_link,
)
from ledgerd.carrier.mediation.workers.messages import Heartbeat, News
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import print_rows
from ledgerd.doctor.findings import Level
from ledgerd.doctor.worker_findings import examine_worker
from ledgerd.remote import Client
from ledgerd.setup.carrier_location import home_path, is_worker, new_home_path, start_command

worker_app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Add or remove workers on other machines.")
Name = Annotated[str, typer.Argument(help="The worker's name, such as its host name.")]


@worker_app.command()
def invite(
    name: Name,
    address: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Where the worker reaches this machine. [default: your endpoint]")
    ] = "",
    with_rates: Annotated[
        bool, typer.Option("--with-rates", help="Send the worker your rates, so that it also prices calls.")
    ] = False,
    home: Home = None,
) -> None:
    """On the service's machine, print the command that sets up a worker.

    Example: ledgerctl worker invite worker-1 --address 10.0.0.5:9090
    """
    from ledgerd.agent.program.agent_sources import cdr_source_settings
    from ledgerd.carrier.service.chain_settings import read_platform

    carrier = Carrier.open(home)
    if not (address := address or carrier.settings.endpoint):
        raise ConfigError("--address is required, because this carrier has no endpoint")
    platform = read_platform(carrier)
    if not any("topic" in table for table in cdr_source_settings(platform).values()):
        hint = "Workers read CDRs from Kafka. Add the topic first; see docs/operate/workers.md"
        raise ConfigError("no Kafka topic is configured", where=str(carrier.agent_config), hint=hint)
    with disk_errors(carrier.path):
        code = invite_worker(carrier, name, parse_endpoint(address, where="--address"), now_ms(), with_rates=with_rates)
    access = "your member secrets and rates" if with_rates else "your member secrets"
    typer.echo(f"Run this on the worker within an hour. Keep it secret: it gives access to {access}.")
    typer.echo(f"\n    ledgerctl worker join {code}{' --kafka-config FILE' if platform.kafka_config else ''}")


@worker_app.command()
def join(
    code: Annotated[str, typer.Argument(help="The code from ledgerctl worker invite.")],
    kafka_config: Annotated[
        Path | None, typer.Option(metavar="FILE", help="This machine's client.properties, for TLS and passwords.")
    ] = None,
    home: Home = None,
) -> None:
    """Make this machine a worker. Rerun it with the same code to change --kafka-config.

    Example: ledgerctl worker join CODE
    """
    path = home_path(home) if is_worker(home_path(home)) else new_home_path(home)
    import_aiokafka()
    read_client_properties(kafka_config)
    with disk_errors(path):
        link = new_service_link(path, code, kafka_config and kafka_config.absolute())
        name = ask_service(link, Heartbeat(is_check=True), News).worker
        write_service_link(path, link)
    for finding in examine_worker(path, TIMEOUT_S):
        if finding.level is not Level.OK:
            raise ConfigError(
                f"{name} has joined, but cannot work: {finding.what}", where=finding.about, hint=finding.todo
            )
    typer.echo(f"This machine is now the worker {name}. Start it with {start_command(path)}.")


@worker_app.command("list")
def list_workers(home: Home = None, as_json: Json = False) -> None:
    """On the service's machine, show the workers and their state.

    Example: ledgerctl worker list
    """
    carrier = Carrier.open(home)
    status = Client(carrier.api_url, carrier.read_admin_token()).get("/v1/chains")
    print_rows(status["workers"], empty="There are no workers on other machines.", as_json=as_json)


@worker_app.command()
def remove(name: Name, home: Home = None) -> None:
    """On the service's machine, revoke a worker's access. Without workers, the service reads the topics itself.

    Example: ledgerctl worker remove worker-1
    """
    carrier = Carrier.open(home)
    with disk_errors(carrier.path):
        remove_worker(carrier, name)
    typer.echo(f"The worker {name} was removed. Revoke its access to Kafka too.")

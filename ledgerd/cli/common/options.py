"""Options that several commands share, and the code that adds them to a command."""

import inspect
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, is_dataclass
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, get_type_hints
from urllib.parse import quote

import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.output import print_json

if TYPE_CHECKING:
    from ledgerd.remote import Client

LOCAL_URL = "http://127.0.0.1:8080"

Url = Annotated[str, typer.Option("--url", "--node", envvar="LEDGERCTL_URL", help="Address of the node's API.")]
Urls = Annotated[
    list[str] | None,
    typer.Option("--url", "--node", help="Node URL, as an alternative to the URLS argument; may be repeated."),
]
Nodes = Annotated[
    list[str] | None,
    typer.Option(
        "--node",
        "--url",
        envvar="LEDGERCTL_URL",
        help=f"Address of a node's API. If repeated, the addresses are tried in order. [default: {LOCAL_URL}]",
    ),
]
Token = Annotated[str, typer.Option("--token", envvar="LEDGERCTL_TOKEN", help="Access token.", show_default=False)]
TokenFile = Annotated[
    str,
    typer.Option(
        "--token-file",
        help="File containing the token. Safer than --token, which is visible to other users of this machine.",
    ),
]
Json = Annotated[bool, typer.Option("--json", help="Print JSON.")]
TrustedGenesis = Annotated[
    Path | None,
    typer.Option(
        "--genesis", metavar="FILE", help="Trusted genesis file. [default: genesis.json in the current directory]"
    ),
]


@dataclass(frozen=True)
class NodeQueryOptions:
    """The options of a command that reads from a node."""

    url: Url = LOCAL_URL
    as_json: Json = False

    def client(self, **options: Any) -> Client:
        """Return a client of the node."""
        from ledgerd.remote import Client

        return Client(self.url, **options)

    def get(self, path: str) -> Any:
        """Return the node's answer; with --json, print it and end the command. Raises ApiFault."""
        return self.return_or_print_json(self.client().get(path))

    def return_or_print_json(self, answer: Any) -> Any:
        """Return an answer; with --json, print it and end the command."""
        if self.as_json:
            print_json(answer)
            raise typer.Exit
        return answer


@dataclass(frozen=True)
class NodeAccessOptions:
    """The options of a command that connects to a node, with an optional access token."""

    url: Url = LOCAL_URL
    token: Token = ""
    token_file: TokenFile = ""

    def client(self, **options: Any) -> Client:
        """Return a client that uses the token. Raises ConfigError."""
        from ledgerd.remote import Client

        return Client(self.url, read_token(self.token, self.token_file), **options)


@dataclass(frozen=True)
class PrivateQueryOptions(NodeAccessOptions, NodeQueryOptions):
    """The options of a command that reads from a node, with an optional token for private data."""


def expand_option_classes(command: Callable[..., None]) -> Callable[..., None]:
    """Return a command with an option for each field of its parameters that are dataclasses.

    The options of a class with the attribute ``HELP_SECTION`` are listed under that title.
    """
    parameters = typer_parameters(command)
    kinds: dict[str, Any] = {each.name: each.annotation for each in parameters if is_dataclass(each.annotation)}
    groups = {name: _options_of(kind) for name, kind in kinds.items()}

    @wraps(command)
    def run(**options: Any) -> None:
        for name, shared in groups.items():
            options[name] = kinds[name](**{each.name: options.pop(each.name) for each in shared})
        command(**options)

    own = [each for each in parameters if each.name not in groups]
    return set_parameters(run, [*own, *(each for shared in groups.values() for each in shared)])


def _options_of(kind: Any) -> list[inspect.Parameter]:
    parameters = typer_parameters(kind)
    if title := getattr(kind, "HELP_SECTION", ""):
        for each in parameters:
            each.annotation.__metadata__[0].rich_help_panel = title
    return parameters


def typer_parameters(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Return the parameters of a function, or the fields of a dataclass, in the form that typer expects."""
    hints = get_type_hints(function, include_extras=True)
    return [
        each.replace(annotation=hints[each.name], kind=inspect.Parameter.KEYWORD_ONLY)
        for each in inspect.signature(function).parameters.values()
    ]


def set_parameters(command: Callable[..., None], parameters: list[inspect.Parameter]) -> Callable[..., None]:
    """Set the parameters from which typer makes a command's options, and return the command."""
    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    command.__annotations__ = {each.name: each.annotation for each in parameters}
    return command


def escape_path_part(text: str) -> str:
    """Return a text, escaped as a part of a URL path."""
    return quote(text, safe="")


def choose_urls(urls: list[str] | None, url_options: list[str] | None) -> list[str]:
    """Return the nodes' URLs: from arguments and --url, else from the environment, else that of the local node."""
    return [*(urls or []), *(url_options or [])] or os.environ.get("LEDGERCTL_URL", "").split() or [LOCAL_URL]


def read_token(token: str, token_file: str) -> str:
    """Return the access token from the option ``--token``, else from the file, else from the environment."""
    if not token_file or (token and token != os.environ.get("LEDGERCTL_TOKEN")):
        return token
    from ledgerd.base.runtime.keyfile import read_token as read_token_file

    return read_token_file(Path(token_file))


def make_clients(nodes: list[str] | None, token: str, token_file: str) -> list[Client]:
    """Return a client for each node. Raises ConfigError."""
    from ledgerd.remote import Client

    text = read_token(token, token_file)
    return [Client(url, text) for url in nodes or [LOCAL_URL]]


def refuse_unused_options(why: str, options: Mapping[str, object]) -> None:
    """Raise ConfigError if one of ``options`` was given, because none of them has an effect here.

    Otherwise a user might believe, for example, that a key was checked although the option was ignored.
    why: the reason, for the message.
    """
    for name, value in options.items():
        if value:
            raise ConfigError(f"this option has no effect: {why}", where=name)


def warn_unused_options(why: str, options: Mapping[str, object]) -> None:
    """Print a warning for each of ``options`` that was given, because none of them has an effect here."""
    for name, value in options.items():
        if value:
            typer.echo(f"{name} has no effect: {why}", err=True)

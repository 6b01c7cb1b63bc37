"""Lets commands work from a carrier's or node's directory, so that no URL, token or key file has to be typed.

The directory is used unless the command line or the environment names a node or settlement files, as scripts written
for a node of its own do. Its token is only ever sent to its own service.

Source: docs/start/two-carriers.md, "Other commands".
"""

import functools
import inspect
import os
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.options import LOCAL_URL, TokenFile, read_token, set_parameters, typer_parameters
from ledgerd.setup.carrier_location import (
    CHAIN_VARIABLE,
    DEFAULT_HOME,
    DEFAULT_NODE_HOME,
    HOME_VARIABLE,
    PACKAGED_HOME,
    find_node_home,
    home_path,
    is_in_use,
    is_initialised,
    is_packaged_default,
    needs_billing_error,
    yields_to_node,
)

if TYPE_CHECKING:
    from ledgerd.carrier.installation.directory import Carrier, Chain
    from ledgerd.setup.node_directory import NodeDirectory

Home = Annotated[
    Path | None,
    typer.Option(
        "--home",
        metavar="DIR",
        envvar=HOME_VARIABLE,
        readable=False,
        help=(
            f"The directory of the carrier or node. [default: {DEFAULT_HOME} or {PACKAGED_HOME}; for a node, "
            f"{DEFAULT_NODE_HOME}]"
        ),
    ),
]
ChainName = Annotated[
    str,
    typer.Option(
        "--chain",
        metavar="NAME",
        envvar=CHAIN_VARIABLE,
        help="Chain in the carrier's directory whose URL, token and keys are used. [default: the only chain]",
    ),
]
SUBMIT_KEY: Final = "submit key"
"""Annotates a parameter ``key`` that takes the submit key, not the governance key."""

_ADDRESSES: Final = ("url", "urls", "node", "path_or_url")
_SETTLEMENT_FILES: Final = {
    "LEDGER_SETTLE_FOLDER": "settlement",
    "LEDGER_SETTLE_SUBMIT_KEY": "submit_key",
    "LEDGER_SETTLE_MEMBER_SECRET": "member_secret",
}
_KEY_VARIABLES: Final = ("LEDGERCTL_KEY", "LEDGER_SETTLE_KEY")


def add_carrier_defaults(app: typer.Typer) -> None:
    """Add ``--home`` and ``--chain`` to every command of ``app`` that works on one chain and lacks them."""
    for info in app.registered_commands:
        if info.callback is not None:
            names = inspect.signature(info.callback).parameters.keys()
            if names & {*_ADDRESSES, "folder"} and not names & {"home", "chain", "context"}:
                info.callback = _with_defaults(info.callback)
    for group in app.registered_groups:
        if group.typer_instance is not None:
            add_carrier_defaults(group.typer_instance)


def open_node_directory(home: Path | None, chain: str = "") -> NodeDirectory | None:
    """Return the directory of a standalone node, if commands work from one. Raises ConfigError.

    chain: the option ``--chain``, which only a carrier's directory can satisfy.
    """
    path = None if chain else find_node_home(home)
    if path is None:
        return None
    from ledgerd.setup.node_directory import NodeDirectory

    return NodeDirectory(path)


def governance_key_of(carrier: Carrier) -> Path:
    """Return the governance key in the carrier's directory. Raises ConfigError if it was taken offline."""
    if not carrier.govern_key.exists():
        hint = "Specify the offline copy with --governance-key FILE"
        raise ConfigError("this command requires the governance key", where=str(carrier.govern_key), hint=hint)
    return carrier.govern_key


class _Command:
    """The parameters of a command that the carrier's directory can supply."""

    def __init__(self, parameters: list[inspect.Parameter]) -> None:
        self.parameters = {parameter.name: parameter for parameter in parameters}
        self.addresses = [name for name in _ADDRESSES if name in self.parameters]
        variables = {name: _variable_of(parameter) for name, parameter in self.parameters.items()}
        self.files = {name: _SETTLEMENT_FILES[each] for name, each in variables.items() if each in _SETTLEMENT_FILES}
        self.has_key = variables.get("key") in _KEY_VARIABLES
        self.takes_submit_key = self.has_key and SUBMIT_KEY in self.parameters["key"].annotation.__metadata__
        # A command that only takes several addresses compares nodes, and the directory has just one.
        self.address = next((name for name in self.addresses if name != "urls"), "")
        supplied = [*self.files, *([self.address] if self.address else []), *(["key"] if self.has_key else [])]
        self.required = [name for name in supplied if self.parameters[name].default is inspect.Parameter.empty]

    def node_defaults(self, node: Chain | NodeDirectory, given: Collection[str]) -> dict[str, Any]:
        """Return the node's address and genesis file, unless they were given."""
        values: dict[str, Any] = {}
        if self.address and not any(name in given for name in self.addresses):
            is_list = self.parameters[self.address].default is None
            values[self.address] = [node.api_url] if is_list else node.api_url
        # A command that signs as a member takes --genesis to mean that there is no node to ask.
        if "genesis" in self.parameters and "as_member" not in self.parameters and "genesis" not in given:
            values["genesis"] = node.genesis_file
        return values

    def defaults(self, chain: Chain, given: Collection[str]) -> dict[str, Any]:
        """Return the values of the parameters that were not given."""
        values: dict[str, Any] = {name: getattr(chain, attribute) for name, attribute in self.files.items()}
        values |= self.node_defaults(chain, given)
        if chain.partner and self.files and "partner" in self.parameters:
            values["partner"] = chain.partner
        if "agent_token_file" in self.parameters:
            values["agent"] = [f"{chain.api_url}/agent"]
        if self.takes_submit_key:
            values["key"] = chain.submit_key
        elif self.has_key and "key" not in given and ("key" in self.required or chain.carrier.govern_key.exists()):
            values["key"] = governance_key_of(chain.carrier)
        return {name: value for name, value in values.items() if name not in given}


def _with_defaults(callback: Callable[..., None]) -> Callable[..., None]:
    command = _Command(typer_parameters(callback))

    @functools.wraps(callback)
    def run(*, context: typer.Context, home: Path | None, chain: str, **options: Any) -> None:
        from ledgerd.client.default_tokens import use_default_tokens

        sources = {name: getattr(context.get_parameter_source(name), "name", "") for name in context.params}
        given = {name for name, source in sources.items() if source in {"COMMANDLINE", "ENVIRONMENT"}}
        is_asked = "COMMANDLINE" in {sources["home"], sources["chain"]}
        # A command that opens a vault runs while the service is stopped.
        names_its_own = bool(given & {*command.addresses, *command.files, "vault"}) or given >= {"genesis", "out"}
        node_tokens = {}
        # The files of settlement say nothing about which node to ask.
        names_a_node = bool(given & set(command.addresses)) or given >= {"genesis", "out"}
        # A node's directory has no settlement, so a command about accounts can only mean the packaged service.
        needs_service = bool(command.files) and not names_its_own and is_packaged_default(home)
        may_use_node = (is_asked or not names_a_node) and not needs_service
        uses_service = is_in_use(home) and (needs_service or not yields_to_node(home))
        if may_use_node and (node := open_node_directory(home, chain)) is not None:
            # A separate settlement service may have its default folder in the working directory.
            lacks_settlement = any(options[name] is None or not Path(options[name]).exists() for name in command.files)
            if not names_its_own and lacks_settlement:
                raise needs_billing_error(node.home)
            options |= command.node_defaults(node, given)
            if command.takes_submit_key and "key" not in given:
                options["key"] = node.located_config.submit_key
            node_tokens = {node.api_url: node.read_token()}
        elif is_asked or (not names_its_own and uses_service):
            partner = (options.get("partner") or options.get("member") or "") if command.files else ""
            options |= command.defaults(choose_chain(home, chain, partner), given)
        for parameter in context.command.params:
            if parameter.name in command.required and options[parameter.name] is None:
                label = (
                    parameter.opts[0]
                    if parameter.param_type_name == "option"
                    else (parameter.metavar or parameter.opts[0])
                )
                context.fail(f"Missing {parameter.param_type_name} '{label}'.")
        token_file = options["token_file"] if "token_file" in command.parameters else options.pop("token_file")
        # Some commands use their token only for private data. With --agent, it is the agent's.
        typed = options["token"] if sources.get("token") == "COMMANDLINE" else ""
        token = "" if "agent" in given else read_token(typed, token_file)
        with use_default_tokens(node_tokens | tokens_for(_urls_in(options, command.addresses), home, token)):
            callback(**options)

    parameters = [
        parameter.replace(default=None) if name in command.required else parameter
        for name, parameter in command.parameters.items()
    ]
    added = {"context": (typer.Context, inspect.Parameter.empty), "home": (Home, None), "chain": (ChainName, "")}
    if "token_file" not in command.parameters:
        added["token_file"] = (TokenFile, "")
    for name, (annotation, default) in added.items():
        parameters.append(
            inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)
        )
    return set_parameters(run, parameters)


def _variable_of(parameter: inspect.Parameter) -> str:
    """Return the environment variable of an option; empty if it has none, or several."""
    variables = (getattr(each, "envvar", None) for each in getattr(parameter.annotation, "__metadata__", ()))
    return next((variable for variable in variables if isinstance(variable, str)), "")


def choose_chain(home: Path | None, name: str, partner: str) -> Chain:
    """Return the named chain, else the one with the partner, else the only one."""
    from ledgerd.carrier.installation.directory import Carrier, find_own_chain
    from ledgerd.carrier.installation.invitations.storage import private_chain_with

    carrier = Carrier.open(home)
    if name or not partner:
        return carrier.chain(name)
    if private := private_chain_with(carrier, partner) or find_own_chain(carrier, partner):
        return private
    shared = [each for each in carrier.chains() if not each.is_closed and each.read_settings().shared]
    closed = [each for each in carrier.chains() if each.is_closed and each.name == partner]
    if closed and not shared:
        hint = "View its balances with ledger-verify archive FILE, or invite the partner to a successor chain"
        raise ConfigError(f"the chain with {partner} is closed", where=str(closed[0].path), hint=hint)
    return shared[0] if len(shared) == 1 else carrier.chain()


def _urls_in(options: Mapping[str, Any], names: Collection[str]) -> list[str]:
    values = [options[name] for name in names if options[name]]
    urls = [url for value in values for url in ([value] if isinstance(value, str) else value)]
    return urls or os.environ.get("LEDGERCTL_URL", "").split() or [LOCAL_URL]


def tokens_for(urls: list[str], home: Path | None, given_token: str) -> dict[str, str]:
    """Return the tokens for requests that have none, by base URL; the first that matches is used."""
    if given_token:
        return dict.fromkeys(urls, given_token)
    tokens = {}
    if token := os.environ.get("LEDGERCTL_TOKEN"):
        tokens = dict.fromkeys(os.environ.get("LEDGERCTL_URL", "").split(), token)
    # The node's directory is not needed for a URL, so a fault in it must not stop the command.
    with suppress(ConfigError):
        if (node := open_node_directory(home)) is not None:
            tokens = tokens | {url: node.read_token() for url in node.local_urls if url not in tokens}
    if any("/chains/" in url for url in urls) and is_initialised(home_path(home)):
        from ledgerd.carrier.installation.directory import Carrier

        carrier = Carrier.open(home)
        tokens[f"{carrier.api_url}/chains"] = carrier.read_admin_token()
    # Without LEDGERCTL_URL, the variable's token is for the default address. No other node may learn it.
    if token and not os.environ.get("LEDGERCTL_URL") and LOCAL_URL in urls:
        tokens.setdefault(LOCAL_URL, token)
    return tokens

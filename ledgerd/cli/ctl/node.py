"""``ledgerctl node``: creates a standalone node, joins it to a chain, and repairs it.

Source: docs/start/join.md; docs/operate/node.md, "Repair the store".
"""

import os
import shlex
from pathlib import Path
from typing import Annotated, Final

import typer

from ledger.errors import ConfigError, config_errors
from ledger.genesis import GENESIS_BYTES_MAX, chain_id_of, genesis_from_json
from ledgerd.backup.installation import has_no_peer, kind_of
from ledgerd.backup.store_reset import reset_store
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keys.passphrases import GOVERNANCE, KEYS
from ledgerd.base.runtime.keys.protected_files import choose_lock, find_marker, is_encrypted_file, lock_for
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.carrier.installation.endpoint import DEFAULT_PORT, default_listen, parse_endpoint
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.energy_assumptions import print_assumptions
from ledgerd.cli.common.listen_port import warn_of_privileged_port
from ledgerd.cli.common.output import print_line, read_file
from ledgerd.cli.common.passphrase_options import (
    GovernancePassphraseFile,
    PassphraseFile,
    check_locks,
    choose_directory_lock,
)
from ledgerd.cli.common.plain_node import home_option
from ledgerd.cli.common.site_questions import Country, Region, choose_site
from ledgerd.cli.ctl.genesis import print_genesis
from ledgerd.setup.api_certificate import KEY_FILE, TLS_HOST_HELP, choose_hosts, describe_certificate
from ledgerd.setup.carrier_location import (
    DEFAULT_NODE_HOME,
    HOME_VARIABLE,
    NODE_CONFIG_FILE,
    PACKAGED_NODE_DATA,
    node_home_path,
)
from ledgerd.setup.config.options import NO_ENDPOINT, parse_address
from ledgerd.setup.data_directory import VAULT, has_store, lacks_vault, permit_creation
from ledgerd.setup.member_file import SUFFIX, MemberFile, check_member_name
from ledgerd.setup.node_creation import NodeSettings, check_new_node, create_node
from ledgerd.setup.node_directory import JoinPlan, NodeDirectory

node_app = command_group("Create a standalone node, join it to a chain, or repair its data.")
NodeHome = Annotated[
    Path | None,
    typer.Option(
        "--home",
        metavar="DIR",
        envvar=HOME_VARIABLE,
        readable=False,
        help=f"The node's directory. [default: {DEFAULT_NODE_HOME}]",
    ),
]
_KEY_HELP: Final = "a file or a hardware token's pkcs11: URI. It is created unless it exists."


@node_app.command()
def init(
    name: Annotated[str, typer.Argument(help="Your name as a member, such as alpha.")],
    *,
    endpoint: Annotated[
        str,
        typer.Option(
            metavar="HOST[:PORT]",
            help=f"Address that peers connect to; port {DEFAULT_PORT} by default. [default: outbound connections only]",
        ),
    ] = "",
    country: Country = "",
    region: Region = "",
    home: NodeHome = None,
    listen: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT",
            help="Listen address for peers. [default: the endpoint's port on all interfaces, or 127.0.0.1:9090]",
        ),
    ] = "",
    api: Annotated[str, typer.Option(metavar="HOST:PORT", help="Address of the API and explorer.")] = "127.0.0.1:8080",
    tls_host: Annotated[list[str] | None, typer.Option(metavar="NAME", help=TLS_HOST_HELP)] = None,
    data: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR", help=f"The data directory. [default: {PACKAGED_NODE_DATA}; with --home, data in it]"
        ),
    ] = None,
    node_key: Annotated[str, typer.Option(metavar="KEY", help=f"The node key: {_KEY_HELP}")] = "",
    submit_key: Annotated[str, typer.Option(metavar="KEY", help=f"The submit key: {_KEY_HELP}")] = "",
    governance_key: Annotated[
        str, typer.Option(metavar="KEY", help=f"The governance key: {_KEY_HELP} [default: govern-NAME.pem]")
    ] = "",
    encrypt: Annotated[bool, typer.Option("--encrypt", help="Encrypt all keys and secrets with a passphrase.")] = False,
    passphrase_file: PassphraseFile = None,
    governance_passphrase_file: GovernancePassphraseFile = None,
) -> None:
    """Create a node's keys, secret, TLS certificate, token and configuration.

    The governance key, and the public file for the other members, are written to the current directory. Existing keys
    are used, and never replaced.

    Example: ledgerctl node init alpha --endpoint ledger.alpha.example --country GB
    """
    check_member_name(name, where="NAME")
    endpoint = parse_endpoint(endpoint, where="--endpoint") if endpoint else ""
    energy, region = choose_site(country, region)
    directory = node_home_path(home)
    node_key_place = _key_place(node_key, directory / "node.pem")
    governance_place = _key_place(governance_key, Path(f"govern-{name}.pem"))
    is_new_file = not is_token_uri(governance_place) and not governance_place.exists()
    # As after a purge, which keeps the keys. The member's governance key is offline, and a new one would not be it.
    has_joined = all(
        is_token_uri(path) or os.access(path, os.F_OK) for path in (directory / "genesis.json", node_key_place)
    )
    keeps_offline_key = has_joined and is_new_file and not governance_key
    settings = NodeSettings(
        name=name,
        home=directory,
        data=(data or (PACKAGED_NODE_DATA if directory == DEFAULT_NODE_HOME else directory / "data")).absolute(),
        endpoint=endpoint,
        listen=parse_address(listen or default_listen(endpoint), where="--listen"),
        api=parse_address(api, where="--api"),
        country=energy.get("grid_zone", ""),
        region=region,
        node_key=node_key_place,
        submit_key=_key_place(submit_key, directory / "submit.pem"),
        governance_key=None if keeps_offline_key else governance_place,
        public_file=Path(name + SUFFIX).absolute(),
        passphrase_file=_if_node_can_read(passphrase_file, directory),
        tls_hosts=choose_hosts(tls_host or (), [parse_address(api, where="--api")]),
    )
    check_new_node(settings)

    KEYS.use_file(passphrase_file)
    GOVERNANCE.use_file(governance_passphrase_file)
    lock = lock_for(directory / "secret")
    if lock is None and (encrypt or passphrase_file is not None):
        lock = choose_directory_lock(directory)
    creates_key = is_new_file and not keeps_offline_key
    needs_governance_lock = creates_key and (lock is not None or governance_passphrase_file is not None)
    # The name selects where the passphrase comes from, whatever the key's file is called.
    governance_lock = choose_lock(Path(f"govern-{name}.pem")) if needs_governance_lock else None
    if lock is not None:
        check_locks(directory, lock, governance_lock, KEYS.file)

    member, kept = create_node(settings, lock=lock, governance_lock=governance_lock)
    _print_created(settings, kept)
    if settings.tls_hosts and directory / KEY_FILE not in kept:
        print_line(describe_certificate(directory, settings.tls_hosts))
    if energy:
        print_assumptions(energy)
    else:
        print_line(f"Calls have no energy or CO2e until you set site_country in {NODE_CONFIG_FILE}.")
    if member is None:
        genesis = shlex.quote(str(directory / "genesis.json"))
        print_line("\nThis node has joined a chain before. Your member keeps its governance key, so none was created.")
        print_line(f"To connect the node again, run:\n  ledgerctl node join {genesis}{home_option(directory)}")
    else:
        _print_what_to_share(settings, member, governance_place, is_second=creates_key and node_key_place in kept)


def _key_place(text: str, default: Path) -> Path:
    return Path(text) if is_token_uri(text) else Path(text or default).absolute()


def _if_node_can_read(file: Path | None, home: Path) -> Path | None:
    """Return a file if it belongs to the user that runs the node. A pipe cannot be read again."""
    if file is None or not file.is_file():
        return None
    user = home.stat().st_uid if home.is_dir() else os.geteuid()
    return file.absolute() if file.stat().st_uid == user else None


def _print_created(settings: NodeSettings, kept: list[Path]) -> None:
    print_line(f"Created the node of {settings.name} in {settings.home}.")
    if kept:
        print_line(f"It uses what already existed: {', '.join(map(str, kept))}.")
    if settings.endpoint:
        print_line(f"Peers connect to {settings.endpoint}: open that port in your firewall.")
    else:
        print_line("Without --endpoint, the node only makes outbound connections.")
    warn_of_privileged_port(str(settings.listen))
    if find_marker(settings.home) is not None:
        if settings.passphrase_file is None:
            print_line(
                "As a service, the node needs its passphrase in the systemd credential ledgerd.passphrase, or in the "
                "file that passphrase_file names. See docs/operate/keys.md."
            )
        if any(path.parent == settings.home and not is_encrypted_file(path) for path in kept):
            print_line(f"To encrypt the existing keys too, run: ledgerctl passphrase {shlex.quote(str(settings.home))}")
    if is_token_uri(settings.node_key) or is_token_uri(settings.submit_key):
        print_line("The node's user needs access to the token and its PIN. See docs/operate/keys.md.")
    print_line("")


def _print_what_to_share(settings: NodeSettings, member: MemberFile, governance_key: Path, *, is_second: bool) -> None:
    """is_second: the governance key is new, but the node key is not."""
    if is_second:
        print_line(
            "\nThe node key existed already. If it belongs to a member, or you have sent a member file with it, keep "
            "using that member's governance key, and delete the two new files below."
        )
    if not is_token_uri(governance_key):
        print_line(f"\nKeep this file offline: {governance_key}")
        print_line("It is your governance key, which signs your votes on members and rules, and cannot be recovered.")
    print_line(f"\nSend this public file to the founder, or to a member of the chain: {settings.public_file}")
    print_line(f"They will ask you by phone for its fingerprint: {member.fingerprint}")
    print_line("\nWhen you have the chain's genesis file, run:")
    print_line(f"  ledgerctl node join genesis.json{home_option(settings.home)}")


@node_app.command()
def join(
    file: Annotated[Path, typer.Argument(help="The chain's genesis file.")],
    *,
    peer: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST[:PORT]", help="A node to connect to besides those in the genesis; may be repeated."),
    ] = None,
    chain_id: Annotated[
        str, typer.Option(metavar="ID", help="The chain's ID, as a member has confirmed it. [default: ask]")
    ] = "",
    home: NodeHome = None,
) -> None:
    """Configure the node for a chain: store its genesis file, and set the peers to connect to.

    Example: ledgerctl node join genesis.json
    """
    directory = node_home_path(home)
    if not (directory / NODE_CONFIG_FILE).is_file():
        hint = "Create one with ledgerctl node init, or run this command as root or as the directory's owner"
        raise ConfigError("no node was found", where=str(directory), hint=hint)
    if file.name.endswith(SUFFIX):
        hint = "Get the chain's genesis file from its founder, who makes it from the member files"
        raise ConfigError("this is a member file, not a genesis file", where=str(file), hint=hint)
    node = NodeDirectory(directory)
    genesis = genesis_from_json(read_file(str(file), bytes_max=GENESIS_BYTES_MAX), where=str(file))
    peers = [url if url.startswith("ws://") else parse_endpoint(url, where="--peer") for url in peer or []]
    KEYS.use_file(node.config.passphrase_file and directory / node.config.passphrase_file)
    plan = node.plan_join(genesis, peers)

    print_genesis(genesis, str(file))
    if plan.member_id is None:
        print_line("\nYour node key is not in this genesis file, so the node will wait until the members admit it.")
        print_line("If you are meant to be a founder, ask for a genesis file that was made from your member file.")
    _confirm_chain(chain_id_of(genesis).hex(), chain_id)
    node.join(plan)
    _print_joined(node, plan)


def _confirm_chain(actual: str, confirmed: str) -> None:
    """Raise ConfigError unless the user confirms the chain's ID."""
    if confirmed:
        if confirmed.strip().lower() != actual:
            hint = "Get the genesis file again, and do not use this one"
            raise ConfigError(
                "the chain's ID differs", where="--chain-id", expected=confirmed, actual=actual, hint=hint
            )
        return
    print_line(f"\nChain ID: {actual}")
    print_line("Call a member that did not send you this file, on a number that you already know.")
    try:
        is_confirmed = typer.confirm("Did they read out the same ID?", default=None)
    except typer.Abort:
        is_confirmed = False
    if not is_confirmed:
        hint = "Nothing was changed. In a script, pass the confirmed ID with --chain-id"
        raise ConfigError("the chain's ID was not confirmed", hint=hint)


def _print_joined(node: NodeDirectory, plan: JoinPlan) -> None:
    role = f"as the founding member {plan.member_id}" if plan.member_id else "with await_admission = true"
    print_line(f"\nConfigured {node.config_file} for {plan.genesis.name}, {role}.")
    print_line(f"Peers: {', '.join(plan.peers) or 'none'}")
    if plan.skipped:
        print_line(f"Left out, because they lack TLS and allow_plaintext is not set: {', '.join(plan.skipped)}")
    if not plan.peers and node.config.endpoint == NO_ENDPOINT and len(plan.genesis.members) > 1:
        print_line("This node has neither peers nor an endpoint. Repeat this command with --peer HOST:PORT.")
    is_packaged = node.home == DEFAULT_NODE_HOME
    start = (
        "systemctl enable --now ledgerd" if is_packaged else f"ledgerd --config {shlex.quote(str(node.config_file))}"
    )
    print_line(f"\nNext, start the node, or restart it if it is running, and check it:\n  {start}")
    print_line(f"  ledgerctl doctor{home_option(node.home)}")


@node_app.command()
def repair(
    data: Annotated[
        Path | None,
        typer.Argument(
            help="The data directory of a carrier's chain, or of a node without node.toml. [default: the node's]"
        ),
    ] = None,
    *,
    new_vault: Annotated[
        bool, typer.Option("--new-vault", help="The vault is lost too: continue without the numbers of earlier calls.")
    ] = False,
    home: NodeHome = None,
) -> None:
    """Let a stopped node fetch the chain from its peers again, after its store was damaged or lost.

    The store is set aside. The vault, the spool and any archive are kept. With --new-vault and an intact store, only
    the vault is replaced.

    Example: ledgerctl node repair
    """
    if data is None:
        node = NodeDirectory(node_home_path(home))
        config = node.located_config
        data = config.data
        with config_errors("cannot read the data directory", str(data)):
            if lacks_vault(config) and not new_vault:
                hint = "Check the path and its volume. If the vault is lost, restore a backup, or add --new-vault"
                raise ConfigError("the directory has no vault", where=str(data), hint=hint)
            if new_vault and not lacks_vault(config):
                raise ConfigError("the vault is not missing", where=str(data), hint="Omit --new-vault")
            if new_vault and has_store(data):
                permit_creation(data, [VAULT], owner_from=node.home)
                print_line("The node creates an empty vault at its next start. Its store is unchanged.")
                return
        genesis = genesis_from_json(read_file(str(node.genesis_file), bytes_max=GENESIS_BYTES_MAX))
        is_only_copy = not config.peers and len(genesis.members) == 1
    else:
        with config_errors("cannot read the data directory", str(data)):
            if kind_of(data) != "node":
                raise ConfigError("this is not the data directory of a node", where=str(data))
            is_only_copy = has_no_peer(data)
    if is_only_copy:
        hint = "Restore a backup. If another node has the chain, add it to peers"
        raise ConfigError("this node has no peer from which to fetch the chain", where=str(data), hint=hint)
    aside = reset_store(data, home=node_home_path(home), now_ms=now_ms(), permits_vault=new_vault)
    if aside is not None:
        print_line(f"Moved the store to {aside}. Delete it once the node is in step again.")
    print_line("Start the node. It fetches the chain from its peers, and does not sign for an epoch.")

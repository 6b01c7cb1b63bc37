"""The carrier's directory: where each file is, and what its two kinds of settings file contain.

::

    carrier.toml          CarrierSettings
    carrier.format        the format number of all this, from the first start on
    govern.pem            governance key, to be taken offline; govern.pub stays
    tls.pem, tls.key      certificate of the port for partners
    link.key              the copy of both that the standby and the workers have pinned
    api-in-use.pem        the certificate that the API presents, if it has TLS; commands trust only this one
    secret                encrypts what the agent keeps before a call is assigned to a chain
    passphrase-check      present if the keys and secrets are encrypted
    tokens.json           hashes of all tokens, for every chain and for the agent
    admin.token           token with every role, for commands on this machine
    platform.token        token with the role cdr, for the telephone platform
    agent.toml, agent/    how the platform is connected; the agent's spool
    agent-copies/         the router's open tasks and decisions, in case its vault is lost
    trunks.toml           how each partner's calls are recognised
    trunks.history        keyed hashes of its present and earlier contents
    profiles/NAME.toml    how each partner's rate decks, invoices and call files are read
    books.log             the steps of all accounts, changes of trunks, agreed periods, entries and payments
    books.head            the hash of its last line
    alarms.json           the traffic alarms of the last 35 days
    alerts.json           which notifications were sent
    alerts-waiting.json   those that the webhook has not accepted yet
    activity.jsonl        who changed access, and who saw numbers
    last-run              empty; its modification time is when the service last ran
    unfinished-closing    present from the start of a closing until its end; the last day that it closes
    outbox.json           e-mail that has not been sent yet
    signed-out.json       the browser sessions that have been ended
    contacts.json         the postal and e-mail addresses of the carrier and its partners
    statement-mails.json  which statements were sent by e-mail
    books.gap             the interval that a restore may have lost, until it is confirmed
    standby.json          how the standby is recognised, and how far it is
    workers.json          how each worker is recognised
    invitations/          invitations that were sent or received and are not complete
    chains/NAME/          see Chain
    chains.list           their names, from their first start on

Source: docs/start/two-carriers.md, "The carrier's directory".
"""

import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec
import tomlkit

from ledger.codec import MemberId
from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, StoreError
from ledger.genesis import Endpoint, Genesis, genesis_from_json, genesis_to_json
from ledger.storage.durable_files import disk_errors, is_present, locked, replace_file, sync_directory
from ledgerd.backup.installation import SETTLEMENT_DATABASE, TRAFFIC_DATABASE
from ledgerd.base.runtime.file_owner import give_to_owner
from ledgerd.base.runtime.keyfile import (
    make_private_directory,
    new_secret,
    read_key,
    read_secret,
    read_small_file,
    read_token,
    write_key,
    write_private,
    write_secret,
)
from ledgerd.base.runtime.toml_tables import toml_text
from ledgerd.base.runtime.toml_writer import update_toml
from ledgerd.carrier.installation.directory_format import read_format
from ledgerd.carrier.installation.endpoint import parse_endpoint
from ledgerd.carrier.installation.own_chains import (
    FORMER_SUFFIX,
    JOURNAL_DIRECTORY,
    MOVED_FILE,
    OWN_SUFFIX,
    account_names,
    read_own_partner,
)
from ledgerd.client.tls import pin_certificate
from ledgerd.setup.carrier_location import (
    HOME_VARIABLE,
    SETTINGS_FILE,
    explain_closed_home,
    find_plain_node_home,
    home_path,
    is_initialised,
    is_standby,
    is_worker,
    needs_billing_error,
)
from ledgerd.setup.config.option_values import convert_table
from ledgerd.setup.config.options import parse_address, read_toml
from ledgerd.setup.founding import parse_public_key
from p2p.addresses import LOOPBACK_OF_WILDCARD

CONTACTS_FILE: Final = "contacts.json"
_FORMATS: Final = {
    "page_url": (r"https?://[^\s/?#]+[^\s?#]*", "a URL such as https://ledger.example.net"),
    "daily_summary": (r"([01][0-9]|2[0-3]):[0-5][0-9]", "a time such as 07:00"),
}


class CarrierSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of ``carrier.toml``."""

    name: MemberId
    """The carrier's member name on all its chains."""
    endpoint: Endpoint = ""
    """Where partners reach ``listen``; empty for a carrier that can only dial out."""
    listen: str = "0.0.0.0:9090"
    """The one TLS port for the peers of all chains and for invitations."""
    api: str = "127.0.0.1:8080"
    agent_listen: str = "127.0.0.1:8090"
    api_tls_certificate: str = ""
    """With ``api_tls_key``, makes ``api`` and ``agent_listen`` serve HTTPS. Relative to the directory."""
    api_tls_key: str = ""
    api_allow_plaintext: bool = False
    """Lets listeners that take tokens use plain HTTP on a network address."""
    token_for_reading: bool = True
    other_calls: str = ""
    """The chain for calls without a partner: a shared one, or ``name`` for a chain of this carrier alone."""
    page_url: str = ""
    """Where users open the web page, for links in notifications; by default, ``api``."""
    daily_summary: str = ""
    """The time of the daily summary in UTC; empty for none."""
    mail: dict[str, Any] = {}
    """The SMTP server for notifications."""
    auth_proxy: dict[str, Any] = {}
    """The reverse proxy for single sign-on."""
    node: dict[str, Any] = {}
    """Further options of node.toml, for the node of every chain."""
    settlement: dict[str, Any] = {}
    """Further options of ``ledger-settle run``, for every chain."""


class ChainSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of ``chain.toml``."""

    shared: bool = False
    """Whether this is a consortium chain, as opposed to the private chain of two carriers."""
    peers: list[Endpoint] = []
    """Addresses to dial; empty if the other members dial this one."""
    await_admission: bool = False
    """Whether this carrier joined after the genesis."""
    node: dict[str, Any] = {}
    """Further options of node.toml; they override the carrier's."""


@dataclass(frozen=True, slots=True)
class ChainKeys:
    """A carrier's secrets for one chain. No two chains share them, so that their records cannot be linked."""

    node: PrivateKey
    submit: PrivateKey
    secret: bytes

    @classmethod
    def generate(cls) -> ChainKeys:
        """Return new random keys."""
        return cls(PrivateKey.generate(), PrivateKey.generate(), new_secret())

    @classmethod
    def read(cls, folder: Path) -> ChainKeys:
        """Read the keys in a folder. Raises ConfigError."""
        node, submit = (read_key(folder / name, is_dev=False) for name in ("node.pem", "submit.pem"))
        return cls(node, submit, read_secret(folder / "secret"))

    def write(self, folder: Path) -> None:
        """Write the keys to new files in a folder. Raises ConfigError."""
        write_key(folder / "node.pem", self.node)
        write_key(folder / "submit.pem", self.submit)
        write_secret(folder / "secret", self.secret)


class Chain:
    """The directory ``chains/NAME``. NAME is local: the partner's name, or the name of a shared chain.

    Attributes:
        partner: set if this is that partner's view of the carrier's chain, which has its own name and the same files.
    """

    def __init__(self, carrier: Carrier, name: str, partner: str = "") -> None:
        self.carrier = carrier
        self.partner = partner
        self.name = partner + OWN_SUFFIX if partner else name
        self.path = carrier.chains_path / name
        self.settings_file = self.path / "chain.toml"
        self.genesis_file = self.path / "genesis.json"
        self.node_key = self.path / "node.pem"
        self.submit_key = self.path / "submit.pem"
        self.member_secret = self.path / "secret"
        self.data = self.path / "data"
        self.spool = self.path / "agent"
        self.settlement = self.path / "settlement"
        self.links = self.settlement / "links"
        self.partner_closed = self.path / "partner-closed"

    @property
    def api_url(self) -> str:
        """The URL of this chain's API, to which ``/v1/...`` is appended."""
        return f"{self.carrier.api_url}/chains/{self.name}"

    @property
    def is_carriers_own(self) -> bool:
        """Whether this is the carrier's chain, which has the accounts of all partners without ledgerd."""
        return self.path.name == self.carrier.name + OWN_SUFFIX

    @property
    def has_single_account(self) -> bool:
        """Whether it has the account of one partner without ledgerd, and no other."""
        return os.access(self.settlement / JOURNAL_DIRECTORY, os.F_OK)

    @property
    def has_moved(self) -> bool:
        """Whether its single account is now on the carrier's chain."""
        if not self.has_single_account:
            return False
        # The file is written after the move, and outlasts the account.
        if os.access(self.settlement / JOURNAL_DIRECTORY / MOVED_FILE, os.F_OK):
            return True
        try:
            return read_own_partner(self.settlement) in account_names(self.carrier.own_chain.settlement)
        except StoreError, ValueError:
            return False

    def as_former(self) -> Chain:
        """Return the chain under the name that it has once its account has moved."""
        former = Chain(self.carrier, self.path.name)
        former.name += FORMER_SUFFIX
        return former

    def view_of(self, partner: str) -> Chain:
        """Return a partner's view of the carrier's chain; any other chain itself."""
        return Chain(self.carrier, self.path.name, partner) if self.is_carriers_own else self

    def name_for(self, partner: str) -> str:
        """Return the name of ``view_of(partner)``."""
        return partner + OWN_SUFFIX if partner and self.is_carriers_own else self.name

    @property
    def is_closed(self) -> bool:
        """Whether this carrier has closed the chain."""
        return is_present(self.data / "closed")

    @property
    def has_run(self) -> bool:
        """Whether the service has started this chain, which then must have its blocks and its vault."""
        return any(map(Path.exists, (self.data, self.spool, self.settlement / SETTLEMENT_DATABASE)))

    def read_genesis(self) -> Genesis:
        """Read the genesis. Raises ConfigError."""
        return genesis_from_json(read_small_file(self.genesis_file, "genesis file"), where=str(self.genesis_file))

    def read_settings(self) -> ChainSettings:
        """Read ``chain.toml``. Raises ConfigError."""
        return _read_settings(self.settings_file, ChainSettings)

    def write_peers(self, peers: list[str]) -> None:
        """Replace the addresses in ``chain.toml``, and keep the rest of it. Raises ConfigError, StoreError."""
        file = self.settings_file
        with disk_errors(file), locked(self.path):
            settings = {**read_toml(file), "peers": peers}
            replace_file(file, update_toml(toml_text(file.read_bytes(), str(file)), settings).encode())


class Carrier:
    """A carrier's directory."""

    def __init__(self, path: Path, settings: CarrierSettings) -> None:
        self.path = path
        self.settings = settings
        self.name = settings.name
        self.settings_file = path / SETTINGS_FILE
        self.govern_key = path / "govern.pem"
        self.govern_public_key = path / "govern.pub"
        self.tls_certificate = path / "tls.pem"
        self.tls_key = path / "tls.key"
        self.workers = path / "workers.json"
        self.link_key = path / "link.key"
        self.api_certificate_in_use = path / "api-in-use.pem"
        self.secret = path / "secret"
        self.tokens = path / "tokens.json"
        self.admin_token = path / "admin.token"
        self.platform_token = path / "platform.token"
        self.agent_config = path / "agent.toml"
        self.spool = path / "agent"
        self.trunks = path / "trunks.toml"
        self.profiles_path = path / "profiles"
        self.books = path / "books.log"
        self.activity = path / "activity.jsonl"
        self.exchange_rates = path / "exchange-rates.json"
        self.metered_energy = path / "metered-energy.json"
        self.traffic = path / TRAFFIC_DATABASE
        self.last_run = path / "last-run"
        self.unfinished_closing = path / "unfinished-closing"
        self.alarms = path / "alarms.json"
        self.outbox = path / "outbox.json"
        self.ended_sessions = path / "signed-out.json"
        self.contacts = path / CONTACTS_FILE
        self.statement_mails = path / "statement-mails.json"
        self.invitations_path = path / "invitations"
        self.chains_path = path / "chains"
        self.own_chain = Chain(self, self.name + OWN_SUFFIX)

    @classmethod
    def open(cls, home: Path | None = None) -> Carrier:
        """Read the directory ``home``, or else the one that the environment names. Raises LedgerError."""
        path = home_path(home)
        if is_standby(path) or is_standby(path.parent):
            raise ConfigError("this machine is a standby", where=str(path), hint="Run the command on the primary")
        if is_worker(path):
            hint = "Run the command on the service's machine"
            raise ConfigError("this machine is a worker", where=str(path), hint=hint)
        if not is_initialised(path) and (node_home := find_plain_node_home(home)) is not None:
            raise needs_billing_error(node_home)
        if not is_initialised(path):
            raise ConfigError(
                ("the carrier's directory does not exist, is not initialised, or is not readable by this user"),
                where=str(path),
                hint=explain_closed_home(home)
                or f"Create it with ledgerctl init, or specify its location with --home or {HOME_VARIABLE}",
            )
        file = path / SETTINGS_FILE
        table = read_toml(file)
        read_format(path)
        if isinstance(endpoint := table.get("endpoint"), str) and endpoint and "://" not in endpoint:
            table["endpoint"] = parse_endpoint(endpoint, where=f"{file}: endpoint")
        settings = convert_table(table, CarrierSettings, where=str(file))
        for name, (pattern, expected) in _FORMATS.items():
            if (value := getattr(settings, name)) and not re.fullmatch(pattern, value):
                where = f"{path / SETTINGS_FILE}: {name}"
                raise ConfigError("invalid value", where=where, expected=expected, actual=value)
        return cls(path, settings)

    @property
    def api_tls_files(self) -> tuple[Path | None, Path | None]:
        """The certificate and the key of the API and the intake, as far as they are set."""
        names = (self.settings.api_tls_certificate, self.settings.api_tls_key)
        certificate, key = (self.path / os.path.expanduser(name) if name else None for name in names)  # noqa: PTH111
        return certificate, key

    def _local_url(self, address_text: str, option: str) -> str:
        """Return the URL of one of the service's addresses, whose certificate this process trusts from now on."""
        address = parse_address(address_text, where=f"{self.settings_file}: {option}")
        host = LOOPBACK_OF_WILDCARD.get(address.host, address.host)
        location = f"[{host}]:{address.port}" if ":" in host else f"{host}:{address.port}"
        if not self.settings.api_tls_certificate:
            return f"http://{location}"
        url = f"https://{location}"
        pin_certificate(url, self.api_certificate_in_use)
        return url

    @property
    def api_url(self) -> str:
        """The URL at which programs on this machine reach the service's API and page."""
        return self._local_url(self.settings.api, "api")

    @property
    def page_url(self) -> str:
        """The URL at which users open the web page, ending with a slash."""
        return f"{(self.settings.page_url or self.api_url).rstrip('/')}/"

    @property
    def agent_url(self) -> str:
        """The URL at which programs on this machine post CDRs."""
        return self._local_url(self.settings.agent_listen, "agent_listen")

    @property
    def has_run(self) -> bool:
        """Whether the service has run in this directory, which then must have its spool and the vault in it."""
        return is_present(self.spool) or any(chain.has_run for chain in self.stored_chains())

    def read_admin_token(self) -> str:
        """Return the token for commands on this machine. Raises ConfigError."""
        return read_token(self.admin_token)

    def read_govern_public_key(self) -> bytes:
        """Return the public half of the governance key. Raises ConfigError."""
        return parse_public_key(str(self.govern_public_key), where=str(self.govern_public_key))

    def chains(self) -> list[Chain]:
        """Return the chains that are in the directory now, closed ones included, ordered by name."""
        return [chain for chain in self.stored_chains() if not chain.has_moved]

    def former_chains(self) -> list[Chain]:
        """Return the chains that ``chains`` omits, because their accounts have moved to the carrier's chain."""
        return [chain.as_former() for chain in self.stored_chains() if chain.has_moved]

    def stored_chains(self) -> list[Chain]:
        """Return all chains, former ones included, under the names of their directories."""
        names = (file.parent.name for file in self.chains_path.glob("*/chain.toml"))
        return [Chain(self, name) for name in sorted(names) if not name.startswith(".")]

    def chain(self, name: str = "") -> Chain:
        """Return the chain or view with a name; without one, the only open chain. Raises ConfigError."""
        chains = self.chains()
        if not chains:
            hint = "Create a chain with ledgerctl invite PARTNER, or join one with ledgerctl join CODE"
            raise ConfigError(f"{self.name} has no chain yet", where=str(self.chains_path), hint=hint)
        views = [self.own_chain.view_of(partner) for partner in account_names(self.own_chain.settlement)]
        if name:
            chains = [*views, *chains, *self.former_chains()]
            found = [each for each in chains if each.name == name][:1]
        else:
            chains = [views[0] if each.is_carriers_own and len(views) == 1 else each for each in chains]
            found = [each for each in chains if not each.is_closed] or chains
        if len(found) != 1:
            what = "no such chain" if name else f"{self.name} has several chains, so --chain is required"
            raise ConfigError(what, where="--chain", expected=" | ".join(each.name for each in chains), actual=name)
        return found[0]

    def add_chain(
        self, name: str, genesis: Genesis, keys: ChainKeys, settings: ChainSettings, settlement: Path | None = None
    ) -> Chain:
        """Create a chain's directory. It appears complete or not at all. Raises ConfigError if it exists.

        settlement: a folder on the same disk that becomes its settlement folder.
        """
        chain = Chain(self, name)
        staging = self.chains_path / f".{name}"
        with locked(self.chains_path):
            if is_present(chain.path):
                raise ConfigError("a chain with this name already exists", where=str(chain.path))
            shutil.rmtree(staging, ignore_errors=True)
            make_private_directory(staging)
            keys.write(staging)
            write_private(staging / chain.genesis_file.name, genesis_to_json(genesis))
            stated = {key: value for key, value in msgspec.to_builtins(settings).items() if value != {}}
            write_private(staging / chain.settings_file.name, tomlkit.dumps(stated).encode())
            if settlement is not None:
                settlement.rename(staging / chain.settlement.name)
            # The service starts the chain as soon as it has its name.
            give_to_owner(self.chains_path)
            sync_directory(staging)
            staging.rename(chain.path)
            sync_directory(self.chains_path)
        return chain


def find_own_chain(carrier: Carrier, partner: str) -> Chain | None:
    """Return a partner's view of the open chain that has its account; None if there is none."""
    if partner in account_names(carrier.own_chain.settlement):
        return carrier.own_chain.view_of(partner)
    chains = (chain for chain in carrier.chains() if not chain.is_closed)
    return next((chain for chain in chains if partner and read_own_partner(chain.settlement) == partner), None)


def _read_settings[S: msgspec.Struct](file: Path, kind: type[S]) -> S:
    return convert_table(read_toml(file), kind, where=str(file))

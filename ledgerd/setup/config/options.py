"""The configuration options of nodes and agents: as flags, in a TOML file, and in the environment.

Flags take precedence over the environment, then the file, then the defaults. The manual's tables are generated from
the help of each option and the docstring below it: run ``./scripts/make-reference`` after a change.

Source: docs/reference/configuration.md, "Options"; of the agent docs/reference/configuration.md, "A separate agent".
"""

import re
from collections.abc import Mapping
from dataclasses import Field, dataclass, fields, replace
from datetime import date
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from ledger.cdr import Leg, Service
from ledger.errors import ConfigError, config_errors
from ledger.number_entries import WarningReason
from ledger.util.time_units import DAY_MS
from ledgerd.base.kafka.topic_address import TopicAddress, is_topic_address, parse_topic_address
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.base.runtime.toml_tables import parse_toml, toml_text
from ledgerd.cdr.databases.address import DatabaseAddress, is_database_address, parse_database_address
from ledgerd.setup.config.option_values import (
    option,
    parse_bool,
    parse_choice,
    parse_choices,
    parse_count,
    parse_country_code,
    parse_duration,
    parse_key_ids,
    parse_list,
    parse_networks,
    parse_path,
    parse_table,
    parse_tables,
    parse_text,
)
from ledgerd.setup.config.renamed_options import (
    RENAMED_AGENT_OPTIONS,
    RENAMED_NODE_OPTIONS,
    ConvertKeys,
    refuse_renamed_keys,
    refuse_renamed_variables,
)

ENVIRONMENT_PREFIX = "LEDGERD_"
AGENT_ENVIRONMENT_PREFIX = "LEDGER_AGENT_"
_PEER = re.compile(r"wss?://[A-Za-z0-9.:\[\]_-]{1,200}")
"""Addresses of peers, as ``ledger.genesis.Endpoint`` allows them."""
NO_ENDPOINT: Final = "none"
"""The ``endpoint`` of a node that can only dial out."""
SPOOL_NAME: Final = "spool"
"""The default spool in a node's data directory."""


@dataclass(frozen=True, slots=True)
class Address:
    """An address to listen on; port 0 means any free port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Return whether the address can only be reached from this machine."""
        return self.host in {"localhost", "::1"} or self.host.startswith("127.")


AGENT_ADDRESS: Final = Address("127.0.0.1", 8090)


def parse_address(value: Any, *, where: str) -> Address:
    """Parse an address such as ``127.0.0.1:9090``. Raises ConfigError."""
    text = parse_text(value, where=where)
    try:
        parts = urlsplit(f"//{text}")
        host = parts.hostname
        port = parts.port
    except ValueError:
        host = port = None
    if not host or port is None or text != text.strip() or "/" in text:
        raise ConfigError("invalid address", where=where, expected="HOST:PORT, e.g. 127.0.0.1:9090", actual=text)
    return Address(host, port)


def _parse_peer(text: str, *, where: str) -> str:
    url = text.removesuffix("/")
    try:
        parts = urlsplit(url)
        is_good = bool(_PEER.fullmatch(url) and parts.hostname and parts.port)
    except ValueError:
        is_good = False
    if not is_good:
        raise ConfigError(
            "invalid peer address", where=where, expected="ws://HOST:PORT or wss://HOST:PORT", actual=text
        )
    return url


def _parse_day(value: Any, *, where: str) -> str:
    try:
        return date.fromisoformat(str(value)).isoformat() if value else ""
    except ValueError:
        raise ConfigError("invalid date", where=where, expected="e.g. 2027-03-01", actual=value) from None


def _parse_peers(value: Any, *, where: str) -> tuple[str, ...]:
    return tuple(_parse_peer(peer, where=where) for peer in parse_list(value, where=where))


def _parse_endpoint(value: Any, *, where: str) -> str:
    """Parse the address at which peers reach this node; empty: that of the option ``--listen``. Raises ConfigError."""
    text = parse_text(value, where=where)
    return text if text in {"", NO_ENDPOINT} else _parse_peer(text, where=where)


def _parse_source(value: Any, *, where: str) -> TopicAddress | DatabaseAddress:
    """Return the address of a Kafka topic or of a database. Raises ConfigError."""
    if is_database_address(value):
        return parse_database_address(value, where=where)
    if not is_topic_address(value):
        expected = "kafka://HOST:PORT/TOPIC, postgresql://USER@HOST/DATABASE or mysql://USER@HOST/DATABASE"
        raise ConfigError("unsupported CDR source", where=where, expected=expected)
    return parse_topic_address(value, where=where)


def _parse_nodes(value: Any, *, where: str) -> tuple[str, ...]:
    """Return addresses of nodes' APIs, at least one. Raises ConfigError."""
    parts = value.split(",") if isinstance(value, str) else value
    if not isinstance(parts, list) or not parts:
        raise ConfigError(
            "at least one node is required", where=where, expected="http://HOST:PORT or a comma-separated list"
        )
    return tuple(_parse_node(part, where) for part in parts)


def _parse_node(value: Any, where: str) -> str:
    if is_topic_address(value):
        hint = "To publish final records to a topic, run the node with --publish-to; see docs/connect/kafka.md"
        raise ConfigError(
            "a Kafka topic cannot be used here", where=where, expected="http://HOST:PORT", actual=value, hint=hint
        )
    text = value.strip() if isinstance(value, str) else ""
    try:
        parts = urlsplit(text)
        _ = parts.port  # raises for one that is no number
        is_good = parts.scheme in {"http", "https"} and bool(parts.hostname) and not parts.query and not parts.fragment
    except ValueError:
        is_good = False
    if not is_good:
        raise ConfigError("invalid node URL", where=where, expected="http://HOST:PORT", actual=value)
    if parts.username is not None:
        raise ConfigError(
            "the URL must not contain credentials",
            where=where,
            hint="Pass the token with --token-file instead",
        )
    return text.rstrip("/")


_WARNINGS = [reason.name.lower().replace("_", "-") for reason in WarningReason]
_LOG_LEVEL = "debug | info | warning | error"
_LOG_FORMAT = "auto | text | json"
SITE_COUNTRY_HELP: Final = "Country of your servers, e.g. DE or US-CA. Without it, calls have no energy or CO2e."
_REGION = (
    "Country for phone numbers in national format, e.g. GB. Without it, only international numbers are recognised."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class IntakeOptions:
    """Where CDRs come from and how their records are built, in a node as in a separate agent."""

    leg: str = option(
        "originating",
        parse_choice(*(leg.name.lower() for leg in Leg)),
        "originating | terminating | transit: the call leg that the proxy handles.",
    )
    """If the proxy handles both legs, your platform's page explains how they are told apart."""
    service: str = option(
        "voice",
        parse_choice(*(service.name.lower() for service in Service)),
        "Service type of calls whose CDRs do not specify one.",
    )
    region: str = option("", parse_country_code, _REGION)
    """Emergency numbers are then not recognised either, and the log and ``ledgerctl doctor`` warn of ``numbers
    in national form``. To find such a call, you must enter the number exactly as the platform wrote it. See
    docs/operate/privacy.md, "Numbers without a country". For calls in progress, a node defaults to the country of your
    numbers if they are all in one country. See docs/operate/numbers.md.
    """
    site_country: str = option("", parse_text, SITE_COUNTRY_HELP)
    """Selects the default assumptions in docs/reference/energy.md, "Set it up". An ``[energy]`` table replaces them."""
    energy: Mapping[str, Any] = option({}, parse_table)
    """Settings for calculating the energy of a call. See docs/reference/configuration.md, "Energy"."""
    sensitive: Mapping[str, Any] = option({}, parse_table)
    """Calls whose caller and callee are never stored. See docs/operate/privacy.md, "Sensitive calls"."""
    sources: Mapping[str, Mapping[str, Any]] = option({}, parse_tables)
    """``[sources.NAME]`` tables: options for each platform's adapter, and ``join_wait_s``."""
    watch: Mapping[str, Mapping[str, Any]] = option({}, parse_tables)
    """``[watch.NAME]`` tables: directories, files, topics and databases to read CDRs from. See
    docs/connect/agent.md, "Watched files".
    """
    from_: TopicAddress | DatabaseAddress | None = option(
        None,
        _parse_source,
        "Where to read CDRs: kafka://HOST:PORT/TOPIC, postgresql://USER@HOST/DATABASE or mysql://...",
    )
    """See docs/connect/kafka.md and docs/connect/databases.md."""
    source: str = option(
        "",
        parse_text,
        ("With --from: the platform that writes CDRs to the topic, or your own mapping for a database table."),
    )
    """Not needed for the databases of supported platforms. See docs/connect/mapping.md."""
    kafka_config: Path | None = option(
        None, parse_path, "The Kafka cluster's client.properties file, for TLS and passwords.", secret=True
    )
    """Used for the topics that are read, and for a node's ``publish_to``. See
    docs/connect/kafka.md, "TLS and passwords".
    """
    radius: Address | None = option(None, parse_address, "HOST:PORT for RADIUS accounting, e.g. 0.0.0.0:1813.")
    """See docs/connect/radius.md."""
    radius_clients: Path | None = option(
        None, parse_path, "With --radius: file with each sender's address and secret.", secret=True
    )
    hep: Address | None = option(None, parse_address, "HOST:PORT where SIP servers mirror their traffic (HEP).")
    """UDP and TCP. See docs/connect/hep.md."""
    hep_senders: tuple[IPv4Network | IPv6Network, ...] = option(
        (), parse_networks, "With --hep: addresses of the SIP servers, e.g. 192.0.2.10,10.0.0.0/8."
    )
    hep_key_file: Path | None = option(
        None, parse_path, "With --hep: file containing the senders' authentication key.", secret=True
    )
    """Packets with this key are accepted from any address."""
    partners: Mapping[str, Mapping[str, Any]] = option({}, parse_tables)
    """``[partners.MEMBER]`` tables: how calls with other carriers are recognised. See
    docs/connect/agent.md, "Calls with partners".
    """
    links: Path | None = option(
        None, parse_path, "Link key file from ledger-settle, used to mark the records of partner calls.", secret=True
    )
    """See docs/connect/agent.md, "Calls with partners"."""
    links_on: str = option(
        "partners",
        parse_choice("partners", "all"),
        "partners | all: whether --links marks only the records of partner calls, or all records.",
    )
    """With ``all``, other members cannot tell which records belong to calls with partners."""
    reserve_mib: int = option(64, parse_count, "Disk space to keep free, in MiB.")
    """If less space is free, the agent rejects CDRs with HTTP 507 and the proxy keeps them."""
    incomplete_call_timeout_s: int = option(86_400, parse_count, "Seconds to wait for the missing parts of a call.")
    """After that, the parts become dead letters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig(IntakeOptions):
    """The configuration of a node. Durations are in milliseconds."""

    genesis: Path | None = option(None, parse_path, "The chain's genesis file. Without it, --dev creates a new chain.")
    """Required except with ``--dev``."""
    data: Path = option(
        Path("ledgerd-data"), parse_path, "The node's data directory. No other program may write to it.", secret=True
    )
    key: Path | None = option(None, parse_path, "PEM file of the node key.", secret=True)
    next_key: Path | None = option(None, parse_path, "PEM file of the key that will replace the node key.", secret=True)
    """See docs/operate/keys.md, "Change a node key"."""
    await_admission: bool = option(
        False, parse_bool, "Start even if the node key is not registered on the chain yet, and wait until it is."
    )
    """See docs/start/join.md, "Join a chain"."""
    create_data_on: str = option(
        "",
        _parse_day,
        "A day in UTC, e.g. 2027-03-01, on which the node may create a store and a vault although it has had data.",
    )
    """See docs/operate/node.md, "Missing data"."""
    initial_sync: str = option(
        "blocks",
        parse_choice("blocks", "snapshot", "backfill"),
        (
            "blocks | snapshot | backfill: how to initialise an empty data directory; backfill starts from a "
            "snapshot, and then fetches the earlier blocks."
        ),
    )
    """See docs/operate/history.md, "Three ways to join"."""
    retention: int | None = option(
        None, parse_duration, "Archive and drop blocks older than this, e.g. 400d.", default_text="keep all"
    )
    """Hours are also accepted, e.g. ``36h``. See docs/operate/archive.md, "Keep a year, archive the rest"."""
    archive: str = option(
        "",
        parse_text,
        "Directory or object store for archived blocks, e.g. s3://bucket.",
        default_text="archive in --data",
    )
    records_table: str = option(
        "on", parse_choice("on", "off"), "on | off: whether to keep the records table, which searches and figures need."
    )
    """See docs/settle/records.md, "A node without the table"."""
    records_retention: int | None = option(
        None,
        parse_duration,
        "Drop partitions older than this from the records table, e.g. 90d.",
        default_text="keep all",
    )
    """See docs/settle/records.md, "Retention"."""
    records_archive: str = option(
        "", parse_text, "Directory or object store for copies of closed partitions, e.g. s3://bucket/calls."
    )
    """See docs/settle/records.md, "Retention"."""
    scrub_interval: int = option(
        30 * DAY_MS, parse_duration, "How often to read and verify all stored data.", default_text="30d"
    )
    """See docs/operate/runbook.md, "The store is damaged"."""
    rebuild: str = option(
        "yes",
        parse_choice("yes", "keep", "no"),
        (
            "yes | keep | no: whether to rebuild a damaged index from peers; keep also saves a copy of the "
            "damaged index."
        ),
    )
    """See docs/operate/runbook.md, "The store is damaged"."""
    listen: Address = option(Address("127.0.0.1", 9090), parse_address, "HOST:PORT to listen on for peers.")
    """Port 0 selects a free port."""
    api: Address = option(Address("127.0.0.1", 8080), parse_address, "HOST:PORT of the API and the explorer.")
    """Port 0 selects a free port."""
    api_tls_certificate: Path | None = option(
        None, parse_path, "PEM certificate with which --api and --agent-listen serve HTTPS.", reloadable=True
    )
    """Intermediate certificates follow it in the file. See docs/operate/network.md, "TLS for the API"."""
    api_tls_key: Path | None = option(
        None, parse_path, "PEM file of that certificate's private key.", secret=True, reloadable=True
    )
    api_allow_plaintext: bool = option(
        False, parse_bool, "Accept tokens and CDRs in plain HTTP on an address that other machines can reach."
    )
    """Use this only over an encrypted tunnel or behind a TLS proxy. See docs/operate/network.md, "TLS for the API"."""
    public_api: Address | None = option(
        None, parse_address, "HOST:PORT of a restricted API that can be exposed to customers and the internet."
    )
    """Port 0 selects a free port and prints it. See docs/operate/network.md, "The address for customers"."""
    trusted_proxies: tuple[IPv4Network | IPv6Network, ...] = option(
        (ip_network("127.0.0.0/8"), ip_network("::1")),
        parse_networks,
        "Reverse proxies in front of --public-api, such as 192.0.2.7,10.0.0.0/8.",
        default_text="this machine",
    )
    """The node trusts their ``X-Forwarded-For`` header for the client's address. The default is
    ``127.0.0.0/8,::1``.
    """
    peers: tuple[str, ...] = option((), _parse_peers, "Peers to connect to (ws://HOST:PORT), separated by commas.")
    """Use ``wss://`` for TLS. The node discovers other peers through them."""
    endpoint: str = option("", _parse_endpoint, "Address that peers should use, if it differs from --listen.")
    """Use ``none`` if peers cannot reach this node. See docs/operate/network.md, "Nodes that can only dial out"."""
    submit_key: Path | None = option(
        None, parse_path, "PEM file of the key that signs records submitted to this node.", secret=True
    )
    """It must have the ``submit`` role."""
    member_secret: Path | None = option(None, parse_path, "File containing the member secret.", secret=True)
    """Used for call commitments and the vault."""
    passphrase_file: Path | None = option(
        None, parse_path, "File containing the passphrase of encrypted keys and secrets.", secret=True
    )
    """By default, a systemd credential or the terminal. See docs/operate/keys.md."""
    tokens: Path | None = option(None, parse_path, "JSON file of API tokens, created with ledgerctl token new.")
    """Without it, all requests that need a token are refused."""
    token_for_reading: bool = option(True, parse_bool, "Require a token to read the chain, except under --dev.")
    """If false, anyone who can reach ``api`` can read all members' records. See docs/reference/api-roles.md."""
    allowed_hosts: tuple[str, ...] = option((), parse_list, "Host names that the API accepts, in addition to loopback.")
    """Ports are ignored."""
    tls_certificate: Path | None = option(
        None, parse_path, "PEM certificate for connections from peers.", reloadable=True
    )
    """Peers then use ``wss://``. It may be self-signed, because the handshake binds it to the node key."""
    tls_key: Path | None = option(
        None, parse_path, "PEM file of the TLS certificate's private key.", secret=True, reloadable=True
    )
    allow_plaintext: bool = option(False, parse_bool, "Allow connections to peers on other machines without TLS.")
    """Use this only over an encrypted tunnel."""
    log_level: str = option("info", parse_choice(*_LOG_LEVEL.split(" | ")), _LOG_LEVEL, reloadable=True)
    log_format: str = option("auto", parse_choice(*_LOG_FORMAT.split(" | ")), _LOG_FORMAT, reloadable=True)
    """``auto`` uses text on a terminal and JSON otherwise."""
    dev: bool = option(False, parse_bool, "Run a single-node development chain, with generated keys and a token.")
    """Also allows the published development keys to be used."""
    calls_api: Address | None = option(
        None, parse_address, "Additional HOST:PORT where proxies announce calls and request verdicts."
    )
    """It is served by a separate process, so it responds even while the node is busy with records. Port 0 selects a
    free port and prints it. See docs/connect/calls.md.
    """
    calls_listen: Address | None = option(
        None, parse_address, "HOST:PORT where other members' nodes report calls.", default_text="a free port"
    )
    """By default, the node uses the host of ``listen`` and a different port at each start. Behind a firewall, choose a
    port and open it. See docs/operate/network.md, "Ports to open".
    """
    refuse_calls: tuple[str, ...] = option(
        (),
        parse_choices("contradicted", "altered", "unknown", *_WARNINGS),
        "Verdicts and warnings that make proxies refuse a call, e.g. contradicted,altered,pumped.",
    )
    """Accepts the verdicts ``contradicted``, ``altered`` and ``unknown`` (docs/develop/api.md, "Call verification")
    and the warning reasons (docs/operate/numbers.md).
    """
    number_status: str = option(
        "",
        parse_text,
        ("CSV file, SQLite database or HTTP URL that lists numbers whose calls always start on your network."),
    )
    """Without it, other carriers never refuse a call from your numbers as forged. See
    docs/operate/numbers.md, "Which numbers can only call through you".
    """
    stir_roots: Path | None = option(
        None, parse_path, "PEM file of the STIR certificate authorities trusted to attest caller numbers."
    )
    """See docs/connect/stir.md, "Calls from other networks"."""
    stir_key: Path | None = option(None, parse_path, "PEM file of the key that signs your calls (STIR).", secret=True)
    """See docs/connect/stir.md, "Calls from other networks"."""
    stir_certificate: str = option("", parse_text, "HTTPS URL from which other networks fetch your STIR certificate.")
    """Required with ``stir_key``."""
    stir_cps_list: Path | None = option(
        None, parse_path, "JSON file that maps called numbers to STIR call placement services."
    )
    """For networks that drop STIR signatures in transit. See docs/connect/stir.md, "Out-of-band signatures"."""
    stir_cps_listen: Address | None = option(
        None, parse_address, "HOST:PORT where other networks post STIR signatures of calls to your numbers."
    )
    """Requires ``stir_roots``, ``tls_certificate`` and ``tls_key``."""
    certificate_keys: tuple[str, ...] = option(
        (), parse_key_ids, "IDs of the submit keys that may sign number certificates."
    )
    """Use the IDs shown by ``ledgerctl key list``. By default, no key may sign them. Use the same value on all your
    nodes. See docs/connect/own-number.md.
    """
    revoked_certificates: Path | None = option(
        None, parse_path, "File that lists revoked number certificates and phone links."
    )
    """Changes apply without a restart. Keep the same list on all your nodes. See
    docs/connect/own-number.md, "Revoke a link".
    """
    phone_url: str = option("", parse_text, "wss://HOST:PORT of your SIP proxy for browser phones.")
    """For example, ``wss://phone.alpha.example/sip``. The node's web pages are allowed to connect to it. See
    docs/connect/phone.md.
    """
    phone_address: str = option("", parse_text, "HOST:PORT at which your SIP proxy accepts calls to browser phones.")
    """Required with ``phone_url``."""
    phone_secret: Path | None = option(
        None, parse_path, "File containing the secret shared by the SIP proxy and the node.", secret=True
    )
    """Phone passwords are derived from it. Required with ``phone_url``; create it with
    ``ledgerctl keygen --secret FILE``.
    """
    agent_spool: Path | None = option(
        None, parse_path, "Directory of the spool and the dead letters.", default_text="spool in --data", secret=True
    )
    """It has CDRs in plain text until their records are built. See docs/connect/agent.md."""
    agent_listen: Address | None = option(
        None,
        parse_address,
        "Additional HOST:PORT that only accepts CDRs, into the spool.",
        default_text="127.0.0.1:8090 with --agent-spool, otherwise none",
    )
    """Port 0 selects a free port and prints it."""
    checkpoint_key: Path | None = option(
        None,
        parse_path,
        "PEM file of the key that signs /checkpoint; create it with ledgerctl keygen --log.",
        secret=True,
    )
    """See docs/audit/transparency-log.md."""
    witnesses: tuple[str, ...] = option((), parse_list, "Verifier keys of witnesses, separated by commas.")
    """``/checkpoint`` shows their cosignatures."""
    publish_to: TopicAddress | None = option(
        None, parse_topic_address, "Kafka topic for final records: kafka://HOST:PORT/TOPIC."
    )
    """Each record is published with its receipt. See docs/connect/kafka.md, "Final records"."""
    publish_records: str = option(
        "own", parse_choice("own", "all"), "own | all: publish only this member's records, or those of all members."
    )
    publish_begin: str = option(
        "start",
        parse_choice("start", "end"),
        "start | end: on the first start, publish or skip records that are already final.",
    )
    publish_fields: str = option("", parse_text, "Private fields to publish, e.g. caller,call_id, or all.")
    settle_folder: Path | None = option(
        None, parse_path, "Data directory of ledger-settle run. The API and the explorer show its results."
    )
    """See docs/operate/settlement-service.md, "In the browser"."""

    @property
    def spool(self) -> Path:
        """The directory of the agent that the node runs if it can sign records."""
        return self.agent_spool or self.data / SPOOL_NAME

    @property
    def agent_address(self) -> Address | None:
        """The agent's own port, if it has one. There is none by default, or the nodes of one machine would collide."""
        return self.agent_listen or (AGENT_ADDRESS if self.agent_spool is not None else None)


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentConfig(IntakeOptions):
    """The configuration of an agent, the service that reads a SIP platform's CDRs and submits records to nodes."""

    listen: Address = option(AGENT_ADDRESS, parse_address, "HOST:PORT where proxies post their CDRs.")
    """Port 0 selects a free port and prints it. Set ``api_tls_certificate`` if the address is reachable from other
    machines.
    """
    api_tls_certificate: Path | None = option(
        None, parse_path, "PEM certificate with which --listen serves HTTPS.", reloadable=True
    )
    """Intermediate certificates follow it in the file. See docs/operate/network.md, "TLS for the API"."""
    api_tls_key: Path | None = option(
        None, parse_path, "PEM file of that certificate's private key.", secret=True, reloadable=True
    )
    api_allow_plaintext: bool = option(
        False, parse_bool, "Accept tokens and CDRs in plain HTTP on an address that other machines can reach."
    )
    """Use this only over an encrypted tunnel or behind a TLS proxy. See docs/operate/network.md, "TLS for the API"."""
    spool: Path = option(
        Path("ledger-agent-spool"),
        parse_path,
        "The agent's spool directory. No other program may write to it.",
        secret=True,
    )
    """It contains personal data, so use mode 0700 and an encrypted disk. Each agent needs its own directory; a second
    agent refuses to start.
    """
    nodes: tuple[str, ...] = option(
        (), _parse_nodes, "API addresses of the nodes (http://HOST:PORT), separated by commas."
    )
    """Required. They are tried in order, starting with the one that responded last."""
    genesis: Path | None = option(None, parse_path, "The chain's genesis file.")
    """Required. The agent applies the chain's rules and record window before it signs."""
    member: str = option("", parse_text, "Member that owns the submit key, if the key is not in the genesis file.")
    """Needed if the key was added to the chain after genesis."""
    submit_key: Path | None = option(None, parse_path, "PEM file of the key that signs records.", secret=True)
    """Required. It must have the ``submit`` role."""
    member_secret: Path | None = option(None, parse_path, "File containing the member secret.", secret=True)
    """Required."""
    passphrase_file: Path | None = option(
        None, parse_path, "File containing the passphrase of encrypted keys and secrets.", secret=True
    )
    """By default, a systemd credential or the terminal. See docs/operate/keys.md."""
    vault: Path | None = option(
        None, parse_path, "Directory in which private fields are stored.", default_text="vault in --spool", secret=True
    )
    """It also contains the records that are not final yet. Back it up, because it holds long-term data."""
    token_file: Path | None = option(
        None, parse_path, "File containing the token used to access the nodes.", secret=True
    )
    ca_file: Path | None = option(None, parse_path, "Trust only these certificate authorities for HTTPS nodes.")
    """A PEM file. By default, the system's certificate authorities are trusted."""
    ingest_tokens: Path | None = option(None, parse_path, "JSON file of the tokens that proxies use to submit CDRs.")
    log_level: str = option("info", parse_choice(*_LOG_LEVEL.split(" | ")), _LOG_LEVEL, reloadable=True)
    log_format: str = option("auto", parse_choice(*_LOG_FORMAT.split(" | ")), _LOG_FORMAT, reloadable=True)
    """``auto`` uses text on a terminal and JSON otherwise. CDR fields are never logged."""


def option_name(name: str) -> str:
    """Return the option's name for a field of the configuration classes: ``from`` for the field ``from_``."""
    return name.rstrip("_")


def option_fields(kind: type[IntakeOptions]) -> list[Field[Any]]:
    """Return the options of a program in the order in which users see them: its own, then those for CDRs."""
    shared = {each.name for each in fields(IntakeOptions)}
    return sorted(fields(kind), key=lambda each: each.name in shared)


OPTIONS: Final = tuple(option_name(each.name) for each in fields(NodeConfig))
"""Names of the options as in the TOML file. A flag has hyphens; an environment variable has capitals and a prefix."""
AGENT_OPTIONS: Final = tuple(option_name(each.name) for each in fields(AgentConfig))
TABLES: Final = frozenset(
    each.name for kind in (NodeConfig, AgentConfig) for each in fields(kind) if not each.metadata["help"]
)
"""Options that only the TOML file can have."""


_PUBLISHED_DEV_KEYS: Final = frozenset({"key", "submit_key", "member_secret"})
"""With ``--dev``, these options may name the published development keys."""


def secret_paths(config: NodeConfig | AgentConfig) -> list[Path]:
    """Return the files and directories in a configuration that other users must not be able to read."""
    public = _PUBLISHED_DEV_KEYS if isinstance(config, NodeConfig) and config.dev else ()
    paths = [
        getattr(config, each.name) for each in fields(config) if each.metadata["secret"] and each.name not in public
    ]
    return [path for path in paths if path is not None]


def load_config(
    flags: Mapping[str, Any],
    environment: Mapping[str, str],
    config_file: Path | None = None,
    convert: ConvertKeys = refuse_renamed_keys,
) -> NodeConfig:
    """Return a node's configuration. Raises ConfigError, which names the option and where it was set."""
    config = _load(NodeConfig, flags, environment, config_file, convert)
    _check_records_table(config)
    return _with_site_energy(config)


def _check_records_table(config: NodeConfig) -> None:
    """Raise ConfigError if the records table is off, but another option needs it."""
    if config.records_table == "on":
        return
    dependent_options = {
        "--calls-api": config.calls_api is not None,
        "--records-archive": bool(config.records_archive),
        "--records-retention": config.records_retention is not None,
    }
    for name, is_set in dependent_options.items():
        if is_set:
            raise ConfigError("requires the records table", where=name, hint="Remove it, or set --records-table on")


def load_agent_config(
    flags: Mapping[str, Any],
    environment: Mapping[str, str],
    config_file: Path | None = None,
    convert: ConvertKeys = refuse_renamed_keys,
) -> AgentConfig:
    """Return an agent's configuration. Raises ConfigError as ``load_config``."""
    return _with_site_energy(_load(AgentConfig, flags, environment, config_file, convert))


def _with_site_energy[Config: ("NodeConfig", "AgentConfig")](config: Config) -> Config:
    if config.energy or not config.site_country:
        return config
    # Imported late: most commands need no energy tables.
    from ledgerd.setup.config.energy_options import energy_in_country

    return replace(config, energy=energy_in_country({}, config.site_country, where="--site-country"))


def _load[Config: ("NodeConfig", "AgentConfig")](
    kind: type[Config],
    flags: Mapping[str, Any],
    environment: Mapping[str, str],
    config_file: Path | None,
    convert: ConvertKeys,
) -> Config:
    parsers: dict[str, Any] = {option_name(each.name): each.metadata["parse"] for each in option_fields(kind)}
    values = {}
    for name, value, where in _given_options(kind, flags, environment, config_file, convert):
        if name not in parsers:
            raise ConfigError("unknown option", where=where, expected=suggest_name(name, parsers))
        if _has_nul(value):
            raise ConfigError("must not contain a NUL character", where=where)
        values[name] = parsers[name](value, where=where)
    return kind(**{each.name: values[name] for each in fields(kind) if (name := option_name(each.name)) in values})


def _given_options[Config: ("NodeConfig", "AgentConfig")](
    kind: type[Config],
    flags: Mapping[str, Any],
    environment: Mapping[str, str],
    config_file: Path | None,
    convert: ConvertKeys,
) -> list[tuple[str, Any, str]]:
    """Return the name, value and origin of each option that is set; later entries take precedence."""
    is_node = kind is NodeConfig
    renamed = RENAMED_NODE_OPTIONS if is_node else RENAMED_AGENT_OPTIONS
    prefix = ENVIRONMENT_PREFIX if is_node else AGENT_ENVIRONMENT_PREFIX
    table = read_toml(config_file) if config_file else {}
    if config_file and (former := {name: renamed[name] for name in table if name in renamed}):
        table = convert(config_file, former)
    given = [(name, value, f"{config_file}: {name}") for name, value in table.items()]
    refuse_renamed_variables(renamed, prefix, environment)
    names = [option_name(each.name) for each in fields(kind)]
    variables = {name: prefix + name.upper() for name in names if name not in TABLES}
    given += [
        (name, environment[variable], variable) for name, variable in variables.items() if variable in environment
    ]
    given += [(name, flags[name], "--" + name.replace("_", "-")) for name in names if flags.get(name) is not None]
    return given


def given_node_options(environment: Mapping[str, str], config_file: Path, convert: ConvertKeys) -> dict[str, Any]:
    """Return the options that are set for a node, unparsed, by their present names. Raises ConfigError."""
    given = _given_options(NodeConfig, {}, environment, config_file, convert)
    return {name: value for name, value, _ in given}


def option_origins[Config: ("NodeConfig", "AgentConfig")](
    kind: type[Config],
    flags: Mapping[str, Any],
    environment: Mapping[str, str],
    config_file: Path | None,
    convert: ConvertKeys = refuse_renamed_keys,
) -> dict[str, str]:
    """Return where each option was set (a flag, a variable or a key in the file), by the option's flag."""
    given = _given_options(kind, flags, environment, config_file, convert)
    return {"--" + name.replace("_", "-"): where for name, _, where in given}


def _has_nul(value: object) -> bool:
    """Return whether a string in a value has a NUL character, which TOML allows, but no path or host name."""
    if isinstance(value, dict):
        return _has_nul([*value, *value.values()])
    return any(map(_has_nul, value)) if isinstance(value, list) else isinstance(value, str) and "\0" in value


def read_toml(path: Path) -> dict[str, Any]:
    """Parse a TOML file, also if an editor saved it as UTF-16. Raises ConfigError."""
    with config_errors("cannot be read", str(path)):
        data = path.read_bytes()
    return parse_toml(toml_text(data, str(path)), str(path))

"""Derives the settings of each chain's node, agent and settlement from the carrier's directory.

Source: docs/operate/service.md, "Settings".
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import fields, replace
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Final, Literal

import msgspec

from ledger.cdr import Leg, Service
from ledger.errors import ConfigError, LedgerError
from ledger.genesis import chain_id_of
from ledger.partner_references import ReferenceSecret
from ledger.state.rule_set_cache import RuleInputs
from ledger.storage.durable_files import is_present
from ledgerd.agent.building.record_builder import genesis_rules
from ledgerd.agent.chain_agent import AgentSettings
from ledgerd.agent.delivery.node_client import LocalNode
from ledgerd.agent.program.ledger_agent import MIB, read_join_timeouts
from ledgerd.base.http.local_api import LocalApi
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.carrier.billing.accounts.alert_texts import AlertDelivery
from ledgerd.carrier.billing.accounts.alerts import Webhook, read_webhook
from ledgerd.carrier.billing.statements.files.timestamping import TimestampAuthority
from ledgerd.carrier.installation.directory import Carrier, Chain, ChainKeys
from ledgerd.carrier.installation.mail_outbox import MailOutbox
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.trunks.trunks_file import read_declared_trunks, read_one_sided_calls, read_trunks
from ledgerd.carrier.service.settlement_settings import SettleSettings
from ledgerd.carrier.settlement.statements.shared_accounts import open_accounts
from ledgerd.cdr.platforms.asterisk_rows_of_call import ADAPTER_NAMES as ASTERISK
from ledgerd.cdr.trunks.assigned import table_of, trunks_in
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.rating.money import format_amount, parse_amount
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.energy.energy_profile import EnergyProfile
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from ledgerd.records.sensitive_calls import parse_sensitive
from ledgerd.records.vault.reference_secrets import read_reference_secrets
from ledgerd.remote import Client
from ledgerd.setup.config.energy_options import parse_energy_profile
from ledgerd.setup.config.option_values import convert_table
from ledgerd.setup.config.options import (
    NO_ENDPOINT,
    OPTIONS,
    AgentConfig,
    IntakeOptions,
    NodeConfig,
    load_agent_config,
    load_config,
    option_name,
    parse_address,
    read_toml,
)
from ledgerd.setup.config.plaintext import check_listeners

SETTLEMENT_POLL_S: Final = 10.0
"""How often settlement asks the node without cause. A final block wakes it at once."""
OWN_NODE_OPTIONS: Final = frozenset({
    "genesis", "data", "key", "submit_key", "member_secret", "listen", "api", "endpoint", "peers", "await_admission",
    "tokens", "tls_certificate", "tls_key", "agent_spool", "agent_listen", "settle_folder", "dev",
    "api_tls_certificate", "api_tls_key", "passphrase_file", "records_table",
    *(option_name(each.name) for each in fields(IntakeOptions) if each.name != "kafka_config"),
})  # fmt: skip
OWN_AGENT_OPTIONS: Final = frozenset({
    "listen", "spool", "nodes", "genesis", "member", "submit_key", "member_secret", "vault", "token_file", "ca_file",
    "ingest_tokens", "links", "api_tls_certificate", "api_tls_key", "api_allow_plaintext", "passphrase_file",
})  # fmt: skip
"""With ``OWN_NODE_OPTIONS``, the options that the service sets itself."""


class SettlementOptions(msgspec.Struct, frozen=True):
    """The table ``[settlement]`` of ``carrier.toml``: options of ``ledger-settle run``."""

    wait: Annotated[int, msgspec.Meta(ge=1, le=86_400)] = 300
    alert_over: str = ""
    webhook_file: str = ""
    webhook_format: Literal["auto", "json", "slack", "teams", "google-chat", "mattermost"] = "auto"
    balances: Literal["", "day", "month", "cycle"] = ""
    tolerance: str = "0.00"
    timestamp_url: str = ""
    keep_days: Annotated[int, msgspec.Meta(ge=0, le=36_500)] = 0


def read_platform(carrier: Carrier) -> AgentConfig:
    """Return how the platform is connected, from ``agent.toml`` and the environment. Raises ConfigError."""
    file = carrier.agent_config if is_present(carrier.agent_config) else None
    if file is not None and (own := read_toml(file).keys() & OWN_AGENT_OPTIONS):
        raise ConfigError(
            "this option is managed by the service and cannot be set",
            where=f"{file}: {min(own)}",
            hint="Remove it from the file",
        )
    return replace(load_agent_config({}, os.environ, file), spool=carrier.spool)


def read_routing(carrier: Carrier, platform: AgentConfig) -> RoutingTable:
    """Return the trunks of all partners, from ``trunks.toml`` and ``agent.toml``. Raises ConfigError."""
    parse_partners(platform.partners)
    trunks = read_trunks(carrier)
    for partner, table in platform.partners.items():
        trunks[partner] = [*trunks.get(partner, []), *trunks_in(table)]
    tables = {partner: table_of(own) for partner, own in trunks.items()}
    leg = Leg[platform.leg.upper()]
    return RoutingTable(
        carrier.name,
        tables,
        keeps_other_calls=bool(carrier.settings.other_calls),
        leg=leg,
        declared=read_declared_trunks(carrier),
        own_chain=carrier.own_chain.name,
        holds_one_sided=read_one_sided_calls(carrier) == "ask",
    )


def node_options(options: Mapping[str, Any], file: Path) -> dict[str, Any]:
    """Return a table ``[node]`` of ``file``. Raises ConfigError if it has an invalid option."""
    for name, value in options.items():
        where = f"{file}: node.{name}"
        if name in OWN_NODE_OPTIONS:
            raise ConfigError(
                "this option is managed by the service and cannot be set",
                where=where,
                hint="See docs/operate/service.md, Settings",
            )
        if name not in OPTIONS:
            raise ConfigError("unknown option", where=where, expected=suggest_name(name, OPTIONS))
        try:
            load_config({name: value}, {})
        except ConfigError as error:
            raise ConfigError.from_error(error, where=where) from None
    return dict(options)


def node_config(chain: Chain, platform: AgentConfig | None = None) -> NodeConfig:
    """Return the configuration of a chain's node. Raises ConfigError."""
    carrier = chain.carrier
    settings = chain.read_settings()
    platform = platform or read_platform(carrier)
    options = node_options(carrier.settings.node, carrier.settings_file) | node_options(
        settings.node, chain.settings_file
    )
    addresses = {"listen": carrier.settings.listen, "api": carrier.settings.api, "peers": settings.peers}
    # The service itself serves the API, so only the process for calls needs the certificate.
    certificate, key = carrier.api_tls_files if "calls_api" in options else (None, None)
    return replace(
        load_config(options | addresses, {}),
        api_tls_certificate=certificate,
        api_tls_key=key,
        api_allow_plaintext=carrier.settings.api_allow_plaintext,
        token_for_reading=carrier.settings.token_for_reading,
        genesis=chain.genesis_file,
        data=chain.data,
        key=chain.node_key,
        submit_key=chain.submit_key,
        member_secret=chain.member_secret,
        await_admission=settings.await_admission,
        endpoint=carrier.settings.endpoint or NO_ENDPOINT,
        tls_certificate=carrier.tls_certificate,
        tls_key=carrier.tls_key,
        agent_spool=chain.spool,
        settle_folder=chain.settlement,
        region=platform.region,
        energy=platform.energy,
        sensitive=platform.sensitive,
    )


def check_carrier_listeners(carrier: Carrier) -> None:
    """Raise ConfigError if the API, the intake or a chain's ``calls_api`` is unprotected."""
    settings = carrier.settings
    file = carrier.settings_file
    texts = {f"{file}: api": settings.api, f"{file}: agent_listen": settings.agent_listen}
    texts[f"{file}: node.calls_api"] = settings.node.get("calls_api", "")
    for chain in carrier.chains():
        # A chain with unreadable settings does not start, and must not stop the others.
        with suppress(LedgerError):
            texts[f"{chain.settings_file}: node.calls_api"] = chain.read_settings().node.get("calls_api", "")
    listeners = {where: parse_address(text, where=where) for where, text in texts.items() if text}
    check_listeners(listeners, is_allowed=bool(settings.api_tls_certificate) or settings.api_allow_plaintext)


def read_links(chain: Chain, secret: bytes) -> tuple[ReferenceSecret, ...]:
    """Return the secrets of a chain's agreements, which its settlement writes. Raises ConfigError, StoreDamaged."""
    return tuple(read_reference_secrets(chain.links, secret))


def agent_settings(
    chain: Chain, platform: AgentConfig, linking: PartnerReferences | None, *, url: str, api: LocalApi
) -> AgentSettings:
    """Return the settings of a chain's agent, which delivers to ``api`` at the path of ``url``. Raises ConfigError."""
    genesis = chain.read_genesis()
    keys = ChainKeys.read(chain.path)
    times = read_join_timeouts(platform.sources, platform.incomplete_call_timeout_s)

    def energy_on(terms: RuleInputs) -> EnergyProfile | None:
        return parse_energy_profile(platform.energy, carbon_basis=terms.carbon_basis, rules=terms.rules)

    return AgentSettings(
        spool=chain.spool,
        nodes=(url,),
        genesis=genesis,
        member_id=chain.carrier.name,
        submit_key=keys.submit,
        profile=CarrierProfile(
            keys.secret,
            leg=Leg[platform.leg.upper()],
            service=Service[platform.service.upper()],
            region=platform.region,
            energy=energy_on(genesis_rules(genesis).terms),
            linking=linking,
            sensitive=parse_sensitive(platform.sensitive, platform.region, linking),
        ),
        energy_on=energy_on,
        vault=chain.data / "vault",
        connection=LocalNode(api),
        reserve_bytes=platform.reserve_mib * MIB,
        sources=platform.sources,
        # The router has already waited for a call's documents, and passes them on together.
        times=replace(
            times,
            wait_ms=dict.fromkeys(ASTERISK, 0) | {name: min(wait_ms, 1) for name, wait_ms in times.wait_ms.items()},
        ),
    )


def settlement_options(carrier: Carrier) -> SettlementOptions:
    """Return the table ``[settlement]``. Raises ConfigError."""
    return convert_table(carrier.settings.settlement, SettlementOptions, where=f"{carrier.settings_file}: settlement")


def read_carrier_webhook(carrier: Carrier) -> Webhook | None:
    """Return the webhook in ``[settlement]``, if there is one. Raises ConfigError."""
    options = settlement_options(carrier)
    return read_webhook(carrier.path / options.webhook_file, options.webhook_format) if options.webhook_file else None


def read_timestamp_authority(carrier: Carrier) -> TimestampAuthority | None:
    """Return the time-stamping authority in ``[settlement]``, if there is one. Raises ConfigError."""
    url = settlement_options(carrier).timestamp_url
    return TimestampAuthority(url, f"{carrier.settings_file}: settlement.timestamp_url") if url else None


def settlement_settings(chain: Chain, node: Client, *, outbox: MailOutbox | None = None) -> SettleSettings:
    """Return the settings of a chain's settlement, which reads from ``node``. Raises ConfigError."""
    carrier = chain.carrier
    keys = ChainKeys.read(chain.path)
    options = settlement_options(carrier)
    where = f"{carrier.settings_file}: settlement"
    signer = TransactionSubmitter(
        [node], keys.submit, chain_id=chain_id_of(chain.read_genesis()), member_id=carrier.name
    )
    limit = options.alert_over and format_amount(parse_amount(options.alert_over, f"{where}.alert_over"))
    return SettleSettings(
        settlement=open_accounts(signer, signer, chain.settlement, keys.secret),
        folder=chain.settlement,
        agents=[node.for_agent()],
        wait_ms=1000 * options.wait,
        alert_over=Decimal(limit) if limit else None,
        webhook=read_carrier_webhook(carrier),
        delivery=AlertDelivery(f"{carrier.page_url}chains/{chain.name}/", outbox),
        balances=options.balances or None,
        tolerance=parse_amount(options.tolerance, f"{where}.tolerance"),
        govern_key=carrier.govern_key,
        keep_days=options.keep_days,
        timestamps=read_timestamp_authority(carrier),
        look_s=SETTLEMENT_POLL_S,
        is_paced=True,
        streams_events=False,
    )

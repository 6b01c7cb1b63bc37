"""The program ``ledger-agent``: starts an agent with its HTTP server and signal handlers.

Source: docs/reference/configuration.md, "A separate agent".
"""

import asyncio
import signal
import ssl
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from ledger.cdr import Leg, Service
from ledger.crypto import key_id_of
from ledger.errors import ConfigError
from ledger.genesis import GENESIS_BYTES_MAX, Genesis, Role, genesis_from_json
from ledger.state.rule_set_cache import RuleInputs
from ledger.storage.durable_files import disk_errors, is_present, is_regular_file, replace_file
from ledgerd.agent.agent import Agent
from ledgerd.agent.building.call_assembly import KEEP_MS, JoinTimeouts
from ledgerd.agent.building.record_builder import genesis_rules
from ledgerd.agent.chain_agent import AgentSettings
from ledgerd.agent.http_api import AgentHttpApi
from ledgerd.agent.program.agent_call_queries import AgentHttpApiWithQueries, FindCalls
from ledgerd.agent.program.agent_sources import (
    ConfiguredSources,
    ReadExport,
    cdr_source_settings,
    default_consumer_group,
)
from ledgerd.agent.program.agent_trunks import TrunkAssignments
from ledgerd.agent.sources.watches import Watches
from ledgerd.backup.files_to_copy import SCRUB_PROGRESS_FILE, BackupParts
from ledgerd.backup.live_backup import serve_backups
from ledgerd.base.http.http_server import HttpServer
from ledgerd.base.http.messages import ROLE
from ledgerd.base.http.server_tls import ApiTls, CertificateMetrics
from ledgerd.base.runtime.disk_usage import size_of, warn_world_readable
from ledgerd.base.runtime.file_owner import guard_data
from ledgerd.base.runtime.keyfile import (
    DEVELOPMENT_NAMES,
    ReloadableFile,
    Token,
    read_key,
    read_secret,
    read_small_file,
    read_token,
    read_tokens,
    with_included_roles,
)
from ledgerd.base.runtime.keys.passphrases import KEYS
from ledgerd.base.runtime.keys.protected_files import unlock_for_service
from ledgerd.base.runtime.keys.token_key import ask_for_pins
from ledgerd.base.runtime.keys.token_metrics import TokenMetrics
from ledgerd.base.runtime.listeners import listen_errors
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.process.file_limit import raise_file_limit
from ledgerd.base.runtime.process.service_manager import report_ready
from ledgerd.base.runtime.python_process import run_main
from ledgerd.base.runtime.scrubber import Scrubber
from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.base.runtime.uncompiled_rules import log_if_uncompiled
from ledgerd.cdr.platforms import radius
from ledgerd.cdr.platforms.cucm import adapter as cucm
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.streaming import logs as streaming_logs
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.energy.energy_profile import EnergyProfile
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from ledgerd.records.sensitive_calls import parse_sensitive
from ledgerd.records.vault.reference_secrets import read_reference_secrets
from ledgerd.records.vault.vault import Vault
from ledgerd.records.vault.vault_check import check_vault
from ledgerd.remote.certificate_errors import explain_no_answer
from ledgerd.setup.config.energy_options import parse_energy_profile
from ledgerd.setup.config.option_values import parse_count
from ledgerd.setup.config.options import Address, AgentConfig, IntakeOptions, secret_paths
from ledgerd.setup.config.plaintext import check_agent_listeners
from ledgerd.setup.config.reloading import ConfigReloader, watch_file

STOP_S: Final = 5.0
"""Time for open requests to end."""
MIB: Final = 1024 * 1024


def run_agent(
    config: AgentConfig, reread: Callable[[], AgentConfig], read_export: ReadExport, find_calls: FindCalls
) -> int:
    """Run an agent until SIGTERM or SIGINT; return the exit status. Raises LedgerError if it cannot start.

    reread: reads the configuration again, after SIGHUP.
    """
    check_agent_listeners(config)
    with guard_data("ledger-agent", config.spool, config.vault):
        KEYS.use_file(config.passphrase_file)
        ask_for_pins(secret_paths(config))
        unlock_for_service(secret_paths(config))
        return run_main(_serve(config, ConfigReloader(config, reread), read_export, find_calls))


async def _serve(
    config: AgentConfig, reloading: ConfigReloader[AgentConfig], read_export: ReadExport, find_calls: FindCalls
) -> int:
    log = get_log("ledger-agent")
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    tls = ApiTls(config.api_tls_certificate, config.api_tls_key)
    async with running_agent(config, read_export, tls, find_calls=find_calls) as (agent, listen):
        reloading.reload_on_sighup(stop.set, lambda fresh: tls.reload(fresh.api_tls_certificate, fresh.api_tls_key))
        log_if_uncompiled("ledger-agent")
        raise_file_limit()
        log.info("ready", listen=f"{tls.scheme}://{listen}")
        # The files of CDR sources were checked when these were opened.
        warn_world_readable(
            path for path in secret_paths(config) if path not in {config.radius_clients, config.hep_key_file}
        )
        # A script that chose port 0 reads the actual address here.
        sys.stdout.write(f"{tls.scheme}://{listen}\n")
        sys.stdout.flush()
        report_ready()
        waiting = [asyncio.create_task(event.wait()) for event in (stop, agent.ended)]
        await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        for task in waiting:
            task.cancel()
        log.info("stopping", reason="signal" if agent.failure is None else "delivery ended")
    if agent.failure is not None:
        # Everything is in the spool: a service manager that starts it again loses nothing.
        log.error("delivery ended", exc_info=agent.failure)
        return 1
    return 0


@asynccontextmanager
async def running_agent(
    config: AgentConfig, read_export: ReadExport | None = None, tls: ApiTls | None = None, *, find_calls: FindCalls
) -> AsyncIterator[tuple[Agent, Address]]:
    """Run an agent with backups and regular checks of its vault while the context is open; yield it and its address.

    tls: given by a caller that reloads the certificate. Raises ConfigError or StoreError.
    """
    token = ReloadableFile(config.token_file, read_token) if config.token_file is not None else None
    settings = _agent_settings(config, (lambda: token.value) if token is not None else str)
    tokens = read_proxy_tokens(config.ingest_tokens, "--ingest-tokens")
    tls = tls or ApiTls(config.api_tls_certificate, config.api_tls_key)
    async with (
        running_intake(
            settings, config, tokens, read_export=read_export, find_calls=find_calls, can_assign_trunks=True
        ) as (agent, http_api),
        listening(http_api, config.listen, "--listen", tls) as address,
    ):
        with serve_backups(BackupParts("agent", settings.spool, None, agent.vault, settings.spool)):
            tasks = [run_in_background(_make_vault_scrubber(agent, settings.spool).run())]
            tasks.append(run_in_background(agent.follow_pair_settings()))
            if token is not None:
                tasks.append(run_in_background(watch_file(token, "token for the nodes", agent.failed_jobs)))
            try:
                yield agent, address
            finally:
                for task in tasks:
                    task.cancel()


def _make_vault_scrubber(agent: Agent, spool: Path) -> Scrubber:
    """Return the task that regularly verifies the vault. The spool needs none: the agent reads it anyway."""
    note = spool / SCRUB_PROGRESS_FILE

    async def keep(row: bytes) -> None:
        with disk_errors(note):
            await run_in_thread(partial(replace_file, note, row))

    kept = note.read_bytes() if is_regular_file(note) else None
    scrubber = Scrubber(
        None,
        {"vault": partial(check_vault, agent.vault)},
        progress=kept,
        save_progress=keep,
        size=partial(size_of, agent.vault.directory),
    )
    agent.vault_damaged = partial(scrubber.count_damaged_places, "vault")
    return scrubber


@asynccontextmanager
async def running_intake(
    settings: AgentSettings,
    options: IntakeOptions,
    tokens: ReloadableFile[list[Token]] | None,
    *,
    vault: Vault | None = None,
    read_export: ReadExport | None,
    find_calls: FindCalls,
    can_assign_trunks: bool,
) -> AsyncIterator[tuple[Agent, AgentHttpApi]]:
    """Run an agent with its CDR sources while the context is open; yield it and the handler of its requests.

    vault: an open vault that the caller closes; by default the agent opens its own. Raises ConfigError or StoreError.
    """
    watched = check_sources(options, read_export)
    agent = Agent(settings, vault)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(agent.stop)
        watches = Watches(watched.open(agent, default_consumer_group(settings.genesis, settings.member_id)))
        stack.push_async_callback(watches.stop)
        await agent.use_stored_pair_settings()
        trunks = None
        if can_assign_trunks:
            trunks = TrunkAssignments(agent, settings.member_id, options.partners, options.links)
            await trunks.start()
            stack.callback(run_in_background(trunks.watch_links()).cancel)
        http_api = AgentHttpApiWithQueries(
            agent, tokens.value if tokens is not None else [], watches.watches, trunks, find_calls
        )
        if tokens is not None:
            reloading = watch_file(tokens, "tokens of proxies", agent.failed_jobs, http_api.set_tokens)
            stack.callback(run_in_background(reloading).cancel)
        agent.start()
        watches.start()
        yield agent, http_api


def check_sources(options: IntakeOptions, read_export: ReadExport | None) -> ConfiguredSources:
    """Return the CDR sources in a configuration, without opening them. Raises ConfigError."""
    return ConfiguredSources(cdr_source_settings(options), Adapters(options.sources), options.kafka_config, read_export)


@asynccontextmanager
async def listening(http_api: AgentHttpApi, address: Address, option: str, tls: ApiTls) -> AsyncIterator[Address]:
    """Serve an agent's own port while the context is open; yield its address. Raises ConfigError."""
    http_api.add_metrics(CertificateMetrics([tls.server]))
    http_api.add_metrics(TokenMetrics())
    server = HttpServer(http_api)
    try:
        yield await start_server(server, address, option, tls.context)
    finally:
        await server.close(STOP_S)


async def start_server(server: HttpServer, address: Address, option: str, tls: ssl.SSLContext | None) -> Address:
    """Listen at ``address``; return it with the actual port. Raises ConfigError that names ``option``."""
    with listen_errors(f"{option} {address}"):
        return Address(address.host, await server.start(address.host, address.port, tls))


def _agent_settings(config: AgentConfig, token: Callable[[], str]) -> AgentSettings:
    if not config.nodes:
        raise ConfigError(
            "at least one node is required",
            where="--nodes",
            hint="Specify a node's API address, e.g. http://127.0.0.1:8080",
        )
    key_file = _required_path(config.submit_key, "--submit-key", "Create a key with: ledgerctl keygen FILE")
    secret_file = _required_path(
        config.member_secret, "--member-secret", "Create a secret with: ledgerctl keygen --secret FILE"
    )
    genesis_file = _required_path(
        config.genesis, "--genesis", "Specify the same genesis.json that the chain's nodes use"
    )
    genesis = genesis_from_json(
        read_small_file(genesis_file, "genesis file", bytes_max=GENESIS_BYTES_MAX), where=str(genesis_file)
    )
    # A development key is not secret, so it is only accepted for a development chain.
    key = read_key(key_file, is_dev=genesis.name in DEVELOPMENT_NAMES)
    secret = read_secret(secret_file)
    return AgentSettings(
        spool=config.spool,
        nodes=config.nodes,
        genesis=genesis,
        member_id=_owner_of_submit_key(config, genesis, key.key_id),
        submit_key=key,
        profile=make_profile(config, secret, genesis_rules(genesis).terms),
        energy_on=partial(energy_on, config),
        vault=config.vault or config.spool / "vault",
        token=token,
        reserve_bytes=config.reserve_mib * MIB,
        sources=config.sources,
        times=read_join_timeouts(config.sources, config.incomplete_call_timeout_s),
        why_not_trusted=explain_no_answer,
    )


def make_profile(options: IntakeOptions, secret: bytes, terms: RuleInputs) -> CarrierProfile:
    """Return the carrier's settings for building records under the rules ``terms``. Raises ConfigError."""
    linking = partner_references_of(options, secret)
    return CarrierProfile(
        secret,
        leg=Leg[options.leg.upper()],
        service=Service[options.service.upper()],
        region=options.region,
        energy=energy_on(options, terms),
        linking=linking,
        sensitive=parse_sensitive(options.sensitive, options.region, linking),
    )


def energy_on(options: IntakeOptions, terms: RuleInputs) -> EnergyProfile | None:
    """Return the carrier's energy settings under the rules ``terms``. Raises ConfigError."""
    return parse_energy_profile(options.energy, carbon_basis=terms.carbon_basis, rules=terms.rules)


def partner_references_of(config: IntakeOptions, secret: bytes) -> PartnerReferences | None:
    """Return the settings for partner references in records; None if records get none. Raises ConfigError."""
    if not config.partners and config.links_on == "partners":
        return None
    partners = parse_partners(config.partners)
    if not partners:
        return PartnerReferences((), (), is_for_all=True)
    file = _required_path(
        config.links,
        "--links",
        "The file is created by ledgerctl agreement accept, on the machine where that command is run",
    )
    links = read_reference_secrets(file, secret)
    missing = sorted({each.member_id for each in partners} - {link.member_id for link in links})
    if missing:
        get_log("ledger-agent").warning(
            "partners without agreement: calls with them have no partner reference",
            partners=missing,
            links=str(file) if is_present(file) else f"{file} does not exist",
        )
    return PartnerReferences(partners, tuple(links), is_for_all=config.links_on == "all")


def read_join_timeouts(
    sources: Mapping[str, Mapping[str, Any]],
    keep_s: int = KEEP_MS // 1000,
) -> JoinTimeouts:
    """Return for how long a CDR waits for other documents of the same call, by platform. Raises ConfigError."""
    tables = [(name, f"sources.{name}", table) for name, table in sources.items()]
    # Each mapping is a separate source with its own table.
    mappings = sources.get("mapped", {})
    tables += [(name, f"sources.mapped.{name}", table) for name, table in mappings.items()]
    # A mapping with the name of a built-in platform does not inherit its default.
    defaults = {
        streaming_logs.NAME: streaming_logs.JOIN_WAIT_S,
        radius.NAME: radius.JOIN_WAIT_S,
        cucm.CDR_NAME: cucm.CMR_WAIT_S,
    }
    waits = {name: wait_s * 1000 for name, wait_s in defaults.items() if name not in mappings}
    waits |= {
        name: parse_count(table["join_wait_s"], where=f"{where}.join_wait_s") * 1000
        for name, where, table in tables
        if isinstance(table, Mapping) and "join_wait_s" in table
    }
    return JoinTimeouts(keep_s * 1000, waits)


def _required_path(path: Path | None, option: str, hint: str) -> Path:
    if path is None:
        raise ConfigError("this option is required to sign records", where=option, hint=hint)
    return path


def _owner_of_submit_key(config: AgentConfig, genesis: Genesis, key_id: bytes) -> str:
    """Return the member that owns the submit key. Raises ConfigError."""
    known = [(one.member_id, key) for one in genesis.members for key in one.keys if key_id_of(key.public_key) == key_id]
    found = known[0][0] if known else ""
    if known and not known[0][1].roles & Role.SUBMIT:
        # The roles of a key never change, so those in the genesis file are still right.
        raise ConfigError(
            "this key is not allowed to sign records",
            where="--submit-key",
            expected="a key with the submit role",
            actual="a key for " + " and ".join(str(role.name).lower() for role in Role if known[0][1].roles & role),
            hint="Use the member's submit key, or create one: ledgerctl keygen FILE, then ledgerctl key add",
        )
    if config.member and found not in {"", config.member}:
        raise ConfigError(
            "the key belongs to a different member", where="--member", expected=found, actual=config.member
        )
    if not (config.member or found):
        raise ConfigError(
            "the submit key is not in the genesis file",
            where="--submit-key",
            actual=key_id,
            hint="If the key was added after genesis, specify its owner with --member",
        )
    return config.member or found


def read_proxy_tokens(path: Path | None, option: str) -> ReloadableFile[list[Token]]:
    """Read the tokens of proxies from the file of ``option``.

    Raises ConfigError without a file, or if no token in it may submit CDRs.
    """
    if path is None:
        raise ConfigError(
            "a tokens file is required",
            where=option,
            hint="Create one with: ledgerctl token new kamailio-1 --role cdr --file FILE",
        )
    tokens = ReloadableFile(path, read_tokens)
    if not any(ROLE in with_included_roles(token.roles) for token in tokens.value):
        raise ConfigError(
            "no token in this file is allowed to submit CDRs",
            where=f"{option} {path}",
            expected=f"a token with the {ROLE} role",
        )
    return tokens

"""``ledgerctl doctor``: examines nodes and agents, and says what to do about each problem.

Source: docs/operate/runbook.md, "Run the doctor".
"""

import os
from collections.abc import Sequence
from dataclasses import asdict, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ledger.errors import ConfigError, LedgerError, StoreDamaged
from ledgerd.base.runtime.clock import now_ms
from ledgerd.cli.common.carrier_defaults import Home, open_node_directory, tokens_for
from ledgerd.cli.common.options import Json, Urls, choose_urls, read_token
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line
from ledgerd.cli.verify.auditor_files import read_genesis
from ledgerd.client.default_tokens import use_default_tokens
from ledgerd.doctor.examine import examine
from ledgerd.doctor.findings import EXIT_STATUS, DoctorFinding, Level, worst_level
from ledgerd.doctor.gather import START_HINT, gather
from ledgerd.doctor.link_findings import check_endpoint
from ledgerd.remote.certificate_errors import explain_certificate_error
from ledgerd.setup.carrier_location import (
    DEFAULT_NODE_HOME,
    NODE_CONFIG_FILE,
    PACKAGED_HOME,
    SETTINGS_FILE,
    explain_closed_home,
    home_path,
    is_in_use,
    is_packaged_default,
    is_standby,
    is_worker,
    yields_to_node,
)

if TYPE_CHECKING:
    from ledgerd.setup.node_directory import NodeDirectory

TIMEOUT_S = 5.0
CHECK_COLUMNS = 11


def doctor(
    urls: Annotated[
        list[str] | None,
        typer.Argument(
            help=(
                "Addresses of the nodes and agents to check and compare. [default: LEDGERCTL_URL, else the "
                "carrier's or node's directory, else http://127.0.0.1:8080]"
            )
        ),
    ] = None,
    url: Urls = None,
    genesis: Annotated[Path | None, typer.Option(help="Trusted genesis file, used to verify final blocks.")] = None,
    timeout: Annotated[float, typer.Option(min=0.1, max=600.0, help="Seconds to wait for each response.")] = TIMEOUT_S,
    quiet: Annotated[bool, typer.Option("--quiet", help="Print only warnings and failures.")] = False,
    as_json: Json = False,
    home: Home = None,
    chain: Annotated[str, typer.Option(metavar="NAME", help="Check only this chain, and show every result.")] = "",
    token_file: Annotated[str, typer.Option(help="File containing a token, for addresses that require one.")] = "",
    keys: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR", help="Also list the unencrypted keys in the directory of a separate node or agent."
        ),
    ] = None,
) -> None:
    """Diagnose problems with nodes and agents, and suggest fixes.

    Example: ledgerctl doctor https://node1:8080 https://node2:8080 https://agent:8090 --token-file token

    Without an address, it examines the service in the carrier's directory and all its chains, or else the node that
    ledgerctl node init created. It changes nothing. The exit status is 0 if all checks pass, 1 if any is BAD, and 3
    if there are only warnings.
    """
    if chain and (urls or url or genesis):
        raise ConfigError("this option cannot be combined with addresses or --genesis", where="--chain")
    names_addresses = bool(urls or url or os.environ.get("LEDGERCTL_URL"))
    node = None if names_addresses else open_node_directory(home, chain)
    if node is not None:
        if genesis is None and not node.genesis_file.exists():
            hint = "Run ledgerctl node join with the chain's genesis file"
            raise ConfigError("the node has not joined a chain yet", where=str(node.home), hint=hint)
        urls = [node.api_url]
        genesis = genesis or node.genesis_file
    is_service = bool(chain) or (
        not names_addresses and genesis is None and is_in_use(home) and not yields_to_node(home)
    )
    if is_service:
        findings = _examine_carrier(home, chain, timeout)
    else:
        trusted = read_genesis(genesis) if genesis is not None else None
        addresses = choose_urls(urls, url)
        with use_default_tokens(tokens_for(addresses, home, read_token("", token_file))):
            answers = gather(addresses, genesis=trusted, timeout_s=timeout)
        findings = [_explain_untrusted_certificate(one) for one in examine(answers)]
        findings += _examine_certificates(addresses)
        if node is not None:
            findings = _with_node_files(findings, node)
            findings += (one for each in answers.nodes for one in check_endpoint(each, node.config.endpoint))
    if not (is_service or names_addresses) and is_packaged_default(home):
        typer.echo(f"Not examined: the service on this machine. For that, add --home {PACKAGED_HOME}", err=True)
    elif not (is_service or names_addresses) and (advice := explain_closed_home(home)):
        typer.echo(f"Not examined: the service on this machine. {advice}", err=True)
    if keys is not None:
        from ledgerd.doctor.key_findings import examine_keys

        findings += examine_keys(keys.absolute())
    level = worst_level(findings)
    shown = [finding for finding in findings if not quiet or finding.level is not Level.OK]
    if as_json:
        print_json({"level": level.value, "findings": [{**asdict(each), "level": each.level.value} for each in shown]})
    else:
        for finding in shown:
            print_line(format_finding(finding))
        print_line(summarize_findings(findings, is_proven=is_service or genesis is not None))
    raise typer.Exit(EXIT_STATUS[level])


def _with_node_files(findings: list[DoctorFinding], node: NodeDirectory) -> list[DoctorFinding]:
    """Return the findings about this machine's node, with those about its files, and with its unit's name."""
    from ledgerd.doctor.file_findings import examine_owners
    from ledgerd.doctor.level_findings import findings_of_site

    if node.home == DEFAULT_NODE_HOME:
        todo = "Start it with systemctl start ledgerd. If it is running, see journalctl -u ledgerd, and restart it"
        findings = [replace(one, todo=todo) if one.todo == START_HINT else one for one in findings]
    config = node.config
    values = [Path(NODE_CONFIG_FILE), *(getattr(config, option.name) for option in fields(config))]
    of_files = list(examine_owners(node.home, {node.home / value for value in values if isinstance(value, Path)}))
    for directory in filter(None, (config.data, config.agent_spool)):
        of_files += examine_owners(node.home / directory)
    return [*findings, *of_files, *findings_of_site(config)]


def _examine_carrier(home: Path | None, chain: str, timeout_s: float) -> list[DoctorFinding]:
    from ledgerd.carrier.installation.directory import Carrier
    from ledgerd.carrier.installation.directory_format import FORMAT_FILE
    from ledgerd.doctor.file_findings import damaged_file, examine_owners
    from ledgerd.doctor.service_findings import examine_service
    from ledgerd.doctor.standby_findings import examine_standby
    from ledgerd.doctor.worker_findings import examine_worker

    if is_worker(home_path(home)):
        return [*examine_worker(home_path(home), timeout_s), *examine_owners(home_path(home))]
    if is_standby(home_path(home)):
        return [*examine_standby(home_path(home), now_ms()), *examine_owners(home_path(home))]
    try:
        carrier = Carrier.open(home)
    except ConfigError as error:
        if not (home_path(home) / "chains").is_dir():
            raise
        file = home_path(home) / SETTINGS_FILE
        return [damaged_file(file, error if file.exists() else ConfigError("the file is missing"))]
    except StoreDamaged as error:
        return [damaged_file(home_path(home) / FORMAT_FILE, error)]
    return examine_service(carrier, timeout_s=timeout_s, chain_name=chain and carrier.chain(chain).name)


def _examine_certificates(urls: Sequence[str]) -> list[DoctorFinding]:
    if not any(url.startswith("https://") for url in urls):
        return []
    from ledgerd.doctor.certificate_findings import examine_certificates_at

    return list(examine_certificates_at(urls))


def _explain_untrusted_certificate(finding: DoctorFinding) -> DoctorFinding:
    """Return a finding, with an explanation if its cause is a server's TLS certificate that is not trusted."""
    error = explain_certificate_error(LedgerError(finding.what, where=finding.about))
    if error.what == finding.what:
        return finding
    whose = f"; it is {error.actual}" if error.actual else ""
    return replace(finding, what=error.what + whose, todo=error.hint)


def format_finding(finding: DoctorFinding) -> str:
    """Return a finding as text: a line, and a second one with what to do."""
    found = escape_unprintable(f"{finding.about}: {finding.what}")
    line = f"{finding.level.name:<5} {finding.check:<{CHECK_COLUMNS}} {found}"
    return f"{line}\n{'':<6}-> {escape_unprintable(finding.todo)}" if finding.todo else line


def summarize_findings(findings: Sequence[DoctorFinding], *, is_proven: bool) -> str:
    """Return the last line: the number of findings of each level.

    is_proven: whether there was a genesis file to check proofs of final blocks; if not, the line says so.
    """
    counts = {level: sum(finding.level is level for finding in findings) for level in Level}
    warnings = "1 warning" if counts[Level.WARN] == 1 else f"{counts[Level.WARN]} warnings"
    text = f"{counts[Level.BAD]} bad, {warnings}, {counts[Level.OK]} ok"
    return text if is_proven else f"{text}; use --genesis FILE to verify proofs too"

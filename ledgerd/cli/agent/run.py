"""``ledger-agent run`` and ``feed``: runs the agent as a service, and sends it CDRs from standard input.

Source: docs/connect/agent.md.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from ledger.errors import ConfigError, LedgerError
from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.keyfile import read_token
from ledgerd.cli.common.ca_file import set_trusted_ca
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.config_options import ConfigFile, add_config_options
from ledgerd.cli.common.extensions import find_calls, read_export
from ledgerd.cli.common.former_keys import rewrite_keys, translate_keys
from ledgerd.cli.common.option_spelling import options_as_given
from ledgerd.cli.common.options import warn_unused_options
from ledgerd.cli.common.output import escape_unprintable, print_line
from ledgerd.cli.common.plain_node import open_plain_node
from ledgerd.remote.certificate_errors import explain_certificate_error
from ledgerd.setup.carrier_location import NODE_TOKEN_FILE, is_in_use
from ledgerd.setup.config.options import AgentConfig, load_agent_config, option_origins

if TYPE_CHECKING:
    from ledgerd.agent.dead_letters.queue import DeadLetterQueue
    from ledgerd.agent.sources.file_feed import FeedResult
    from ledgerd.agent.spool.spool import Spool
    from ledgerd.cdr.platforms.base import Adapter


@add_config_options(AgentConfig)
def run(config: ConfigFile = None, *, flags: dict[str, Any]) -> None:
    """Receive CDRs from proxies, files and topics, and deliver them to nodes.

    Example: ledger-agent run --config agent.toml

    Options can also be set as environment variables, e.g. LEDGER_AGENT_LOG_LEVEL for --log-level.
    """
    options = load_agent_config(flags, os.environ, config, rewrite_keys)
    # Before the imports: aiohttp reads the trusted certificates when it is imported.
    set_trusted_ca(str(options.ca_file or ""))
    from ledgerd.agent.program.ledger_agent import run_agent
    from ledgerd.base.runtime.logs import set_up_logs

    set_up_logs(options.log_level, options.log_format)
    origins = option_origins(AgentConfig, flags, os.environ, config, translate_keys)
    with options_as_given(lambda: origins):
        reread = partial(load_agent_config, flags, os.environ, config, translate_keys)
        raise typer.Exit(run_agent(options, reread, read_export, find_calls))


def feed(
    source: Annotated[
        str, typer.Argument(metavar="NAME", help="Platform that wrote the CDRs, e.g. kamailio or asterisk.")
    ],
    config: Annotated[
        Path | None, typer.Option(help="Agent configuration file (TOML) with the spool and platform settings.")
    ] = None,
    url: Annotated[str, typer.Option("--url", "--node", help="URL of a running agent (http://HOST:PORT).")] = "",
    token_file: Annotated[
        Path | None, typer.Option(help="File containing one of the agent's ingest tokens; used with --url.")
    ] = None,
    spool: Annotated[
        str | None, typer.Option(help="Spool directory of a stopped agent; an alternative to --url.")
    ] = None,
    home: Home = None,
) -> None:
    """Send CDRs from standard input to an agent.

    Example: ledgerctl feed asterisk --url http://127.0.0.1:8090 --token-file token < Master.csv

    Without --url, --spool or --config, the CDRs are sent to your service or node, if there is one.

    The exit status is 0 if the agent stored every CDR. Otherwise the error reports how many were not stored.
    """
    from ledgerd.agent.sources.file_feed import AgentConnection, HttpSink
    from ledgerd.agent.sources.file_feed import feed as feed_all
    from ledgerd.cdr.platforms.registry import Adapters

    if url and spool:
        raise ConfigError("--url and --spool are mutually exclusive", where="--url")
    is_unnamed = not (url or spool or config or "LEDGER_AGENT_SPOOL" in os.environ)
    node = open_plain_node(home) if is_unnamed else None
    if node is not None:
        url = node.api_url
        token_file = token_file or node.home / NODE_TOKEN_FILE
    elif is_unnamed and is_in_use(home):
        from ledgerd.carrier.installation.directory import Carrier

        carrier = Carrier.open(home)
        url = carrier.agent_url
        token_file = token_file or carrier.admin_token
        config = carrier.agent_config if is_present(carrier.agent_config) else None
    if not url:
        warn_unused_options("a token can only be used with --url", {"--token-file": token_file})
    options = load_agent_config({"spool": spool}, os.environ, config, translate_keys)
    by_name = Adapters(options.sources if node is None else node.config.sources).by_name
    if source not in by_name:
        raise ConfigError("unknown platform", where="NAME", expected=", ".join(sorted(by_name)), actual=source)
    adapter = by_name[source]

    def read(size: int) -> bytes:
        return os.read(sys.stdin.fileno(), size)

    if url:
        token = read_token(token_file) if token_file else ""
        with closing(AgentConnection(url, source, token)) as connection:
            outcome = feed_all(adapter, read, HttpSink(adapter, connection))
    else:
        outcome = _feed_spool(adapter, read, options)
    _report_feed(outcome, url)


def _feed_spool(adapter: Adapter, read: Callable[[int], bytes], options: AgentConfig) -> FeedResult:
    """Write CDRs to the spool of a stopped agent. Raises ConfigError if no spool was specified or found."""
    from ledgerd.agent.sources.file_feed import SpoolSink
    from ledgerd.agent.sources.file_feed import feed as feed_all
    from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
    from ledgerd.records.sensitive_calls import parse_sensitive

    if options.spool == AgentConfig().spool and not options.spool.exists():
        # A spool created here would keep the records for an agent that nobody starts.
        raise ConfigError(
            "no agent specified",
            where="--spool",
            expected="--spool DIR, --config FILE, or the --url of a running agent",
            hint="There is no spool in the current directory",
        )
    with _open_spool(options) as (opened, letters):
        sensitive = parse_sensitive(
            options.sensitive, options.region, PartnerReferences(parse_partners(options.partners), ())
        )
        sink = SpoolSink(adapter, opened, letters, now_ms=now_ms, sensitive=sensitive)
        return feed_all(adapter, read, sink)


def _report_feed(outcome: FeedResult, url: str) -> None:
    """Print the result of feeding. Raises LedgerError if some CDRs were not stored."""
    from ledgerd.agent.sources.file_feed import feed_error

    for fault in outcome.faults:
        print(escape_unprintable(f"refused: {fault}"), file=sys.stderr)  # noqa: T201 - for the person who has the file
    error = feed_error(outcome)
    if error is not None:
        told = explain_certificate_error(LedgerError(error.what, where=url))
        # Name the untrusted certificate, and how many CDRs are still to be fed.
        raise (
            error
            if told.what == error.what
            else type(error)(error.what, where=error.where, actual=told.actual, hint=f"{told.hint}. {error.hint}")
        )
    print_line(f"{outcome.kept:,} on disk" + (f", {outcome.left_out:,} left out" if outcome.left_out else ""))


@contextmanager
def _open_spool(options: AgentConfig) -> Iterator[tuple[Spool, DeadLetterQueue]]:
    """Open the spool of a stopped agent, and its dead letters. Raises StoreLocked if the agent runs, or StoreError."""
    from ledgerd.agent.dead_letters.queue import DeadLetterQueue
    from ledgerd.agent.spool.spool import Spool

    with ExitStack() as stack:
        stack.enter_context(keep_owner(options.spool))
        opened = Spool(options.spool, reserve_bytes=options.reserve_mib * 1024 * 1024)
        stack.callback(opened.close)
        letters = DeadLetterQueue(options.spool)
        stack.callback(letters.close)
        yield opened, letters

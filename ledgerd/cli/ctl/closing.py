"""``ledgerctl close`` and ``carry-over``: leave a chain alone, and continue each account on a successor.

Source: docs/operate/leaving.md.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import is_directory, is_present
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.process.user_name import user_name
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.day_names import billing_today, resolve_days
from ledgerd.cli.common.former_keys import translate_keys
from ledgerd.cli.common.options import expand_option_classes, refuse_unused_options

if TYPE_CHECKING:
    from ledgerd.carrier.installation.directory import Carrier, Chain
    from ledgerd.carrier.upkeep.leaving.close import ClosingResult
    from ledgerd.carrier.upkeep.leaving.closed_chain import ChainFiles

RELEASE_S: Final = 60.0
"""Time in which a carrier's service stops a chain that is marked as closed."""
SPARE_WINDOW_DAYS: Final = 30
"""Added to the record window that is suggested for a successor, because founding one takes time."""
WINDOW_DAYS_MAX: Final = 366
RETRY_S: Final = 300.0
HALT_WARNING: Final = (
    "your node stops voting, which halts the chain unless the other producers that are up are a quorum. To leave a "
    "chain that is to go on, withdraw your candidacy and wait for the election first"
)


@dataclass(frozen=True, slots=True)
class ChainOptions:
    """Options that name a chain: one in a carrier's directory, or one with separately run services."""

    home: Home = None
    chain: Annotated[str, typer.Option(metavar="NAME", help="Name of the chain; required if there are several.")] = ""
    config: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Node configuration file, if the services run separately.")
    ] = None
    agent_config: Annotated[
        list[Path] | None,
        typer.Option(metavar="FILE", help="With --config: an agent configuration file; may be repeated."),
    ] = None
    folder: Annotated[Path | None, typer.Option(help="With --config: the ledger-settle directory.")] = None
    submit_key: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="With --config: the submit key, if no configuration file specifies it."),
    ] = None
    member_secret: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="With --config: the member secret, if no configuration file specifies it."),
    ] = None

    def find_files(self, *, is_closed: bool) -> ChainFiles:
        """Return the chain's files. is_closed: which chain to choose if none is named. Raises ConfigError."""
        from ledgerd.carrier.installation.directory import Carrier

        if self.config is not None:
            refuse_unused_options("--config already specifies the chain", {"--chain": self.chain})
            return self._separate_files(self.config)
        separate = {"--agent-config": self.agent_config, "--folder": self.folder, "--submit-key": self.submit_key}
        refuse_unused_options("it requires --config", separate | {"--member-secret": self.member_secret})
        carrier = Carrier.open(self.home)
        closed = [chain.name for chain in carrier.chains() if chain.is_closed and is_closed]
        if len(closed) > 1 and not self.chain:
            raise ConfigError("several chains are closed, so --chain is required", expected=" | ".join(closed))
        return _files_of(carrier.chain(self.chain or "".join(closed)))

    def _separate_files(self, path: Path) -> ChainFiles:
        from ledgerd.carrier.upkeep.leaving.closed_chain import AgentFiles, ChainFiles
        from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
        from ledgerd.setup.config.options import load_agent_config, load_config

        node = load_config({}, {}, path, translate_keys)
        agents = [load_agent_config({}, {}, file, translate_keys) for file in self.agent_config or ()]
        key = next(filter(None, [self.submit_key, node.submit_key, *(one.submit_key for one in agents)]), None)
        secrets = [self.member_secret, node.member_secret, *(one.member_secret for one in agents)]
        secret = next(filter(None, secrets), None)
        folder = self.folder or node.settle_folder
        for option, value in (("--submit-key", key), ("--member-secret", secret), (f"key in {path}", node.key)):
            if value is None:
                raise ConfigError(f"{option} is required")
        if folder is None or not is_directory(folder):
            raise ConfigError("--folder must be the ledger-settle directory", actual=folder or "")
        files = [
            AgentFiles(one.spool, one.vault or one.spool / "vault", PartnerReferences(parse_partners(one.partners), ()))
            for one in agents
        ]
        has_separate_agents = node.agent_spool is None and node.links is None and is_present(folder / "links")
        if not files and has_separate_agents:
            raise ConfigError("--agent-config is required, because the agents may hold records that are not final yet")
        if node.agent_spool is not None or is_directory(node.spool):
            partners = PartnerReferences(parse_partners(node.partners), ())
            files.append(AgentFiles(node.spool, node.data / "vault", partners))
        return ChainFiles(replace(node, submit_key=key, member_secret=secret), folder, files)


def _files_of(chain: Chain) -> ChainFiles:
    from ledgerd.carrier.mediation.routed_calls.table import ChainReferences
    from ledgerd.carrier.service.chain_settings import node_config, read_platform, read_routing
    from ledgerd.carrier.upkeep.leaving.closed_chain import AgentFiles, ChainFiles

    everyone = read_routing(chain.carrier, read_platform(chain.carrier)).references
    agent = AgentFiles(chain.spool, chain.data / "vault", ChainReferences(everyone.partners, (), everyone=everyone))
    return ChainFiles(node_config(chain), chain.settlement, [agent], RELEASE_S)


@expand_option_classes
def close(
    out: Annotated[Path, typer.Argument(metavar="FILE", help="The closing archive to write.")],
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    *,
    at: ChainOptions,
) -> None:
    """End a chain for good, and write an archive that ledger-verify can check.

    Example: ledgerctl close beta.closing --chain beta

    Your node will never sign on this chain again. The chain ends once the remaining producers are no quorum.
    To close a billing period, use ledgerctl books close.
    """
    from ledgerd.backup.files_to_copy import CLOSED_FILE
    from ledgerd.base.runtime.logs import set_up_logs
    from ledgerd.carrier.upgrades.settlement_database import convert_database
    from ledgerd.carrier.upkeep.leaving.close import close_chain
    from ledgerd.setup.config.options import NO_ENDPOINT

    files = at.find_files(is_closed=False)
    is_open = not is_present(files.node.data / CLOSED_FILE)
    if is_open:
        typer.echo(f"Warning: {HALT_WARNING}", err=True)
    if is_open and not yes:
        if not sys.stdin.isatty():
            raise ConfigError("closing a chain cannot be undone, so --yes is required", where=str(files.node.data))
        typer.confirm(f"Close the chain in {files.node.data}? This cannot be undone.", abort=True, err=True)
    set_up_logs("error", "text")
    with keep_owner(files.node.data):
        result = close_chain(files, out, convert_database)
    typer.echo(f"Closed the chain with {', '.join(result.first_open_days)}. Wrote and verified {out}.")
    steps = _next_steps(result, can_invite=files.node.endpoint != NO_ENDPOINT)
    for line in (*result.report.lines(), *(f"Warning: {text}" for text in result.left_behind), *steps):
        typer.echo(line)


def _next_steps(result: ClosingResult, *, can_invite: bool) -> list[str]:
    from ledgerd.carrier.upkeep.leaving.lost_quorum import closers_needed

    if result.for_members is None:
        ((partner, first_day),) = result.first_open_days.items()
        return [
            f"Make a new backup now. To continue with {partner} on a successor chain:",
            *_steps_to_successor(partner, first_day, can_invite=can_invite),
            "  ledgerctl carry-over",
        ]
    lines = [f"Make a new backup now. Send {result.for_members} to the other members; it contains no amounts."]
    if needed := closers_needed(result.report.voting_sets, [result.report.closed_by]):
        lines.append(
            f"Before you can carry over, you need the same file from {format_count(needed, 'other producer')}."
        )
    for partner, first_day in result.first_open_days.items():
        lines.append(f"To continue with {partner} on a successor chain:")
        lines += _steps_to_successor(partner, first_day, can_invite=can_invite)
        lines.append(f"  ledgerctl carry-over --to {partner} --archive FILE ...")
    return lines


def _steps_to_successor(partner: str, first_open_day: int | None, *, can_invite: bool) -> list[str]:
    from ledgerd.rating.periods import format_day

    today = now_ms() // DAY_MS
    # In another time zone, or by the other clock, a call of that day may have begun on the day before in UTC.
    first_day = today if first_open_day is None else first_open_day - 1
    window = min(max(today - first_day + SPARE_WINDOW_DAYS, 35), WINDOW_DAYS_MAX)
    option = f"--record-window-days {window}"
    pairing = (
        f"ledgerctl invite {partner} {option}"
        if can_invite
        else f"ledgerctl join CODE  # you have no endpoint, so ask {partner} to invite you with {option}"
    )
    return [f"  {pairing}", f"  ledgerctl agreement propose {partner} --from {format_day(first_day)} --prices ..."]


@expand_option_classes
def carry_over(
    to: Annotated[
        str, typer.Option(metavar="NAME", help="The successor chain. [default: the open chain with the same partner]")
    ] = "",
    first: Annotated[
        str,
        typer.Option("--from", metavar="DATE", help="Omit calls before this date, e.g. because they have been paid."),
    ] = "",
    accept_partner_periods: Annotated[
        bool, typer.Option("--accept-partner-periods", help="Use the partner's date range if it differs from yours.")
    ] = False,
    archive: Annotated[
        list[Path] | None, typer.Option(metavar="FILE", help="Another member's closing archive; may be repeated.")
    ] = None,
    *,
    at: ChainOptions,
) -> None:
    """Carry a closed chain's unbilled calls and open adjustments over to its successor.

    Example: ledgerctl carry-over --chain beta

    The successor must be running and have an agreement that covers these calls. It is safe to repeat this command.
    On a chain of more than two, run it for each partner's successor, with the archives of the members that have closed.
    """
    import ledgerd
    from ledgerd.backup.files_to_copy import CLOSED_FILE
    from ledgerd.base.runtime.logs import set_up_logs
    from ledgerd.carrier.installation.directory import Carrier
    from ledgerd.carrier.upgrades.settlement_database import convert_database
    from ledgerd.carrier.upkeep.leaving.carry_over import AccountTransfer
    from ledgerd.carrier.upkeep.leaving.closed_chain import open_closed_chain
    from ledgerd.carrier.upkeep.leaving.final_account import open_final_accounts
    from ledgerd.carrier.upkeep.leaving.lost_quorum import check_chain_has_ended
    from ledgerd.cli.settle.agreement import SettlementOptions
    from ledgerd.rating.periods import parse_period_days

    files = at.find_files(is_closed=True)
    carrier = Carrier.open(at.home)
    if not is_present(files.node.data / CLOSED_FILE):
        raise ConfigError("this chain is not closed", where=str(files.node.data), hint="Run ledgerctl close first")
    token = carrier.read_admin_token()
    set_up_logs("error", "text")
    with keep_owner(files.node.data), keep_owner(carrier.path), open_closed_chain(files) as closed:
        longest = check_chain_has_ended(closed, archive or ())
        chain, partner = _find_successor(carrier, to, closed.settlement.member_id, closed.partners)
        first = resolve_days(first, lambda: billing_today(closed.settlement, partner))
        first_day = parse_period_days(first)[0] if first else None
        successor = SettlementOptions(
            chain.submit_key, chain.member_secret, folder=chain.settlement, node=[chain.api_url], token=token
        ).open_shared(partner)
        with (
            open_final_accounts(closed, [partner], convert_database) as (account,),
            ledgerd.Client(chain.api_url, token, retry_s=RETRY_S) as intake,
        ):
            transfer = AccountTransfer(closed, account, successor, intake, user_name(), longest)
            for line in transfer.run(first_day, accept_partner_periods=accept_partner_periods):
                typer.echo(line)


def _find_successor(carrier: Carrier, name: str, member: str, partners: Sequence[str]) -> tuple[Chain, str]:
    """Return the open chain that this member has founded with one of its partners, and that one. Raises ConfigError."""
    fitting = []
    for chain in [carrier.chain(name)] if name else carrier.chains():
        founders = {founder.member_id for founder in chain.read_genesis().members}
        fitting += [(chain, partner) for partner in partners if founders == {member, partner} and not chain.is_closed]
    if len(fitting) > 1:
        names = " | ".join(chain.name for chain, _ in fitting)
        raise ConfigError("several chains match, so --to is required", expected=names)
    if not fitting:
        what = f"there is no open chain between {member} and {' or '.join(partners)}"
        raise ConfigError(
            what, where="--to", actual=name, hint="Create a successor chain with ledgerctl invite and ledgerctl join"
        )
    return fitting[0]

"""``ledgerctl invite``: founds a chain with other carriers, or proposes one as a member. Source: docs/start/join.md."""

import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer

from ledger.errors import ConfigError, LedgerError
from ledger.state_entries import Proposal, ProposalAction
from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.installation.invitations.inviter import Invitation, Inviter
from ledgerd.carrier.installation.invitations.messages import FOUNDER_WEIGHT
from ledgerd.carrier.installation.invitations.storage import private_chain_with
from ledgerd.carrier.mediation.trunks.trunks_file import parse_trunk
from ledgerd.cli.carrier import pairing
from ledgerd.cli.common.carrier_defaults import Home, governance_key_of
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import refuse_unused_options
from ledgerd.cli.ctl.govern import proposal_status_lines
from ledgerd.cli.ctl.signing import Change, SigningOptions, open_signer, sign_and_submit
from ledgerd.remote import ApiFault, Client
from ledgerd.setup.carrier_location import start_command
from ledgerd.setup.founding import DEFAULT_PARAMETERS, member_keys
from ledgerd.setup.member_file import check_member_name

PROPOSAL_DAYS: Final = 7
PROBE_TIMEOUT_S: Final = 5.0


def invite(
    partners: Annotated[list[str], typer.Argument(help="The partner's name, as passed to ledgerctl init.")],
    shared: Annotated[
        str,
        typer.Option(
            metavar="NAME",
            help=(
                "Create a shared chain with this name for all the partners. If it exists, propose the "
                "partner as a member."
            ),
        ),
    ] = "",
    trunk: pairing.Trunks = None,
    valid_hours: Annotated[int, typer.Option(min=1, max=336, help="Hours until the code expires.")] = 48,
    record_window_days: Annotated[
        int | None,
        typer.Option(min=1, max=366, help="Maximum age in days of a call when it is recorded. [default: 35]"),
    ] = None,
    weight: Annotated[
        int | None, typer.Option(min=1, max=10**9, help="Voting weight of a proposed member. [default: 100]")
    ] = None,
    cancel: Annotated[bool, typer.Option("--cancel", help="Cancel the invitation and invalidate its code.")] = False,
    key: pairing.GovernanceKey = None,
    home: Home = None,
) -> None:
    """Print a single-use code that invites a partner to a private chain with you, and wait for the partner.

    You can interrupt the command. Run it again to see the same code and continue.

    Example: ledgerctl invite beta --trunk 203.0.113.0/24
    """
    carrier = pairing.open_as_owner(home)
    trunks = [parse_trunk(text) for text in trunk or []]
    _check_partners(carrier, partners, shared)
    refuse_unused_options(pairing.NO_TRUNKS, {"--trunk": shared and trunk})
    inviter = Inviter(carrier)
    invitation = inviter.find_open(partners, shared, now_ms())
    if cancel:
        if invitation is None or inviter.decline(invitation).outcome != "declined":
            raise ConfigError("there is no open invitation to cancel", where=" ".join(partners))
        typer.echo("The invitation is cancelled.")
        return
    chain = _shared_chain(carrier, shared) if shared else private_chain_with(carrier, partners[0])
    expires_ms = now_ms() + valid_hours * HOUR_MS
    if chain is not None and shared and not _are_founders(chain, partners):
        refuse_unused_options("the chain already exists", {"--record-window-days": record_window_days})
        key = key or governance_key_of(carrier)
        invitation = invitation or _invite_member(inviter, chain, partners, expires_ms)
        invitation = _pair(inviter, invitation)
        _propose(chain, invitation, key, weight or FOUNDER_WEIGHT)
        inviter.mark_proposed(invitation)
        return
    refuse_unused_options("all founders have the same weight", {"--weight": weight})
    if invitation is None and chain is not None:
        typer.echo(f"You already have the chain {chain.name}. To replace it, close it first with ledgerctl close.")
    else:
        window_ms = record_window_days * DAY_MS if record_window_days else DEFAULT_PARAMETERS.record_window_ms
        parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, record_window_ms=window_ms)
        if invitation is not None and record_window_days and invitation.parameters != parameters:
            raise ConfigError("the open invitation has a different record window", hint="Cancel it first with --cancel")
        invitation = invitation or inviter.invite_to_new_chain(
            partners, shared_name=shared, expires_ms=expires_ms, parameters=parameters
        )
        chain = Chain(carrier, _pair(inviter, invitation).chain)
    pairing.finish(chain, "" if shared else partners[0], trunks, key, "ledgerctl invite")


def _check_partners(carrier: Carrier, partners: list[str], shared: str) -> None:
    for name in partners:
        check_member_name(name, where="PARTNERS")
    if len({carrier.name, *partners}) != len(partners) + 1:
        raise ConfigError("partner names must be unique and must differ from your own", where="PARTNERS")
    if shared and not re.fullmatch(r"[a-z0-9][a-z0-9._-]{0,63}", shared):
        expected = "up to 64 lower-case letters, digits, dots, underscores and hyphens"
        raise ConfigError("invalid chain name", where="--shared", expected=expected, actual=shared)
    if len(partners) > 1 and not shared:
        hint = "Invite each partner separately, or use --shared NAME to create a chain that all of them can read"
        raise ConfigError("a private chain has exactly one partner", where="PARTNERS", hint=hint)


def _shared_chain(carrier: Carrier, name: str) -> Chain | None:
    """Return the shared chain with a local name; None if the name is free. Raises ConfigError."""
    chain = next((each for each in carrier.chains() if each.name == name), None)
    if chain is not None and (chain.is_closed or not chain.read_settings().shared):
        what = "this chain is closed" if chain.is_closed else "members cannot be added to a private chain"
        raise ConfigError(what, where=f"--shared {name}", hint="Choose another name to create a new chain")
    return chain


def _are_founders(chain: Chain, partners: list[str]) -> bool:
    """Return whether these are exactly the other founders, as when the command that founded a chain is repeated."""
    return {member.member_id for member in chain.read_genesis().members} == {chain.carrier.name, *partners}


def _invite_member(inviter: Inviter, chain: Chain, partners: list[str], expires_ms: int) -> Invitation:
    if len(partners) != 1:
        raise ConfigError("only one member at a time can be proposed for an existing chain", where="PARTNERS")
    client = Client(chain.api_url, chain.carrier.read_admin_token())
    members = [member["member_id"] for member in client.get("/v1/members")["members"]]
    if partners[0] in members:
        raise ConfigError(f"{partners[0]} is already a member", where=f"--shared {chain.name}")
    return inviter.invite_to_chain(partners[0], chain, members=members, expires_ms=expires_ms)


def _pair(inviter: Inviter, invitation: Invitation) -> Invitation:
    """Print the codes, have the fingerprint confirmed, and return the invitation once everybody has agreed."""
    names = [guest.name for guest in invitation.guests]
    for guest in invitation.guests:
        if guest.identity is None:
            typer.echo(
                f"Send this command to {guest.name}. It can be used once, until "
                f"{format_time(invitation.expires_ms)}:\n\n  ledgerctl join "
                f"{inviter.code_of(invitation, guest).to_text()}\n"
            )
    invitation = _wait(inviter, invitation, lambda current: current.offer is not None, f"{', '.join(names)} to join")
    if not invitation.is_confirmed and invitation.offer is not None:
        for guest in invitation.guests:
            if guest.is_contested:
                warning = f"Warning: two parties have used the code for {guest.name}, so it may have been intercepted."
                typer.echo(warning, err=True)
        if not pairing.confirm_fingerprint(invitation.offer, inviter.carrier.name, names):
            inviter.decline(invitation)
            hint = "Run this command again to get a new code, and send it over a different channel"
            raise LedgerError("the fingerprint was not confirmed, so the invitation is cancelled", hint=hint)
        invitation = inviter.confirm(invitation, now_ms())
    return _wait(inviter, invitation, lambda current: current.is_agreed, f"{', '.join(names)} to confirm")


def _wait(inviter: Inviter, invitation: Invitation, is_done: Callable[[Invitation], bool], event: str) -> Invitation:
    is_announced = False
    while True:
        invitation = inviter.refresh(invitation)
        if (status := invitation.status(now_ms())) in {"declined", "expired"}:
            what = "the invitation has expired" if status == "expired" else "the invitation was declined or cancelled"
            raise LedgerError(what, hint="Run this command again to get a new code")
        if is_done(invitation):
            return invitation
        if not is_announced:
            typer.echo(f"Waiting for {event}. You can press Ctrl-C and run this command again later.")
            _warn_unless_served(inviter.carrier)
            is_announced = True
        time.sleep(pairing.POLL_INTERVAL_S)


def _warn_unless_served(carrier: Carrier) -> None:
    """Print a warning if the service, which answers the partners, does not respond."""
    try:
        Client(carrier.api_url, timeout_s=PROBE_TIMEOUT_S).get("/healthz")
    except ApiFault as error:
        if not error.status:
            typer.echo(
                f"Warning: your service at {carrier.api_url} is not responding. Partners cannot join until you "
                f"start it with {start_command(carrier.path)}.",
                err=True,
            )


def _propose(chain: Chain, invitation: Invitation, key: Path, weight: int) -> None:
    """Propose the guest on the chain, unless an interrupted attempt has done so."""
    assert invitation.offer is not None
    (guest,) = invitation.offer.guests
    options = SigningOptions(key, node=[chain.api_url], token=chain.carrier.read_admin_token())
    signer = open_signer(options)
    node_key = guest.node.hex()
    for entry in signer.get("/v1/proposals")["proposals"]:
        if any(each["public_key"] == node_key for each in entry["proposal"]["keys"]):
            typer.echo("\n".join(proposal_status_lines(signer, entry["proposal_id"], 0)))
            return
    if any(each["public_key"] == node_key for each in signer.get("/v1/keys")["keys"]):
        typer.echo(f"{guest.name} is now a member.")
        return
    keys = member_keys(guest.node, guest.submit, guest.govern)
    proposal = Proposal(ProposalAction.ADMIT, guest.name, weight, keys, 0, now_ms() + PROPOSAL_DAYS * DAY_MS)
    sign_and_submit(signer, Change(Kind.PROPOSE, proposal, proposal_status_lines), options)

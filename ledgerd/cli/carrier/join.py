"""``ledgerctl join``: accepts an invitation. Source: docs/start/join.md."""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Final

import typer

from ledger.errors import LedgerError, PeerError
from ledgerd.carrier.installation.invitations.code import parse_code
from ledgerd.carrier.installation.invitations.connection import InviterUnreachable
from ledgerd.carrier.installation.invitations.guest import Joiner
from ledgerd.carrier.mediation.trunks.trunks_file import parse_trunk
from ledgerd.cli.carrier import pairing
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.options import warn_unused_options

RETRY_TIMEOUT_S: Final = 20.0
"""How long the inviter may be unreachable, as during a restart, before the command gives up."""


def join(
    code: Annotated[
        list[str], typer.Argument(help="Invitation code from ledgerctl invite; spaces and case are ignored.")
    ],
    trunk: pairing.Trunks = None,
    key: pairing.GovernanceKey = None,
    home: Home = None,
) -> None:
    """Join the chain to which a partner has invited you, after comparing a fingerprint by telephone.

    You can interrupt the command. Run it again with the same code to continue. A node without billing joins from a
    genesis file instead, with ledgerctl node join.

    Example: ledgerctl join ledgerd1... --trunk 198.51.100.0/24
    """
    carrier = pairing.open_as_owner(home)
    trunks = [parse_trunk(text) for text in trunk or []]
    joiner = Joiner(carrier, parse_code(" ".join(code)))
    _poll_until(joiner, lambda: joiner.offer is not None, "the other founders to join")
    offer = joiner.offer
    assert offer is not None
    warn_unused_options(pairing.NO_TRUNKS, {"--trunk": offer.kind != "private" and trunk})
    if not joiner.has_accepted:
        if not pairing.confirm_fingerprint(offer, carrier.name, [offer.inviter.name]):
            with suppress(PeerError):
                joiner.decline()
            raise LedgerError("the fingerprint was not confirmed, so you have not joined", hint="Ask for a new code")
        joiner.accept()
    _poll_until(joiner, lambda: joiner.chain is not None, f"{offer.inviter.name} to confirm")
    chain = joiner.chain
    assert chain is not None
    if offer.kind != "admit":
        pairing.finish(chain, offer.inviter.name if offer.kind == "private" else "", trunks, key, "ledgerctl join")
        return
    typer.echo(
        f"{offer.inviter.name} has proposed you as a member of {chain.name}. Your service connects "
        "automatically once members with two thirds of the voting weight have approved. Then open your "
        f"mailbox for offers:\n  ledgerctl agreement mailbox --chain {chain.name}"
    )


def _poll_until(joiner: Joiner, is_done: Callable[[], bool], event: str) -> None:
    """Ask the inviter at least once, unless the chain exists, and then until a condition holds."""
    deadline = time.monotonic() + RETRY_TIMEOUT_S
    is_announced = False
    while True:
        try:
            joiner.poll()
        except InviterUnreachable:
            if time.monotonic() > deadline:
                raise
        else:
            if is_done():
                return
            deadline = time.monotonic() + RETRY_TIMEOUT_S
            if not is_announced:
                typer.echo(f"Waiting for {event}. You can press Ctrl-C and run this command again later.")
                is_announced = True
        time.sleep(pairing.POLL_INTERVAL_S)

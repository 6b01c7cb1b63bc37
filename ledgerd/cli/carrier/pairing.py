"""What ``ledgerctl invite`` and ``join`` share: their options, the confirmation, and the last steps on a new chain."""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final

import typer

from ledger.errors import LedgerError
from ledger.genesis import chain_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.file_owner import check_owner, keep_owner
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.installation.invitations.messages import Offer
from ledgerd.carrier.mediation.trunks.trunks_file import direction_warnings, write_trunks
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cli.common.output import escape_unprintable, print_facts
from ledgerd.remote import ApiFault, Client

POLL_INTERVAL_S: Final = 0.5
START_TIMEOUT_S: Final = 30.0
"""How long the service may take to start a new chain."""

SHARED_CHAIN_NOTICE: Final = """\
This is a shared chain. Every present and future member can read, permanently and for each call that you record on it:
  - its start, answer and end, and so your minutes and answer ratio
  - its codec, voice quality and energy use
  - whether it was an emergency call, because these are labelled
  - whether it was a sensitive call, because these stand out by their round times
Members also see who has agreements and disputes with whom, and can often infer a call's two carriers from its times.
They cannot read phone numbers, Call-IDs, addresses, prices or amounts.
A private chain, which ledgerctl invite creates without --shared, shows your calls to that one partner only.
"""

NO_TRUNKS: Final = "trunks on a shared chain are assigned with ledgerctl trunks add"

Trunks = Annotated[
    list[str] | None,
    typer.Option(
        "--trunk",
        metavar="TRUNK",
        help=(
            "How to identify the partner in your CDRs: an IP address or network, incoming:FIELD=PATTERN or "
            "outgoing:FIELD=PATTERN; may be repeated."
        ),
    ),
]
GovernanceKey = Annotated[
    Path | None,
    typer.Option(
        "--governance-key",
        envvar="LEDGERCTL_KEY",
        help="Governance key file (PEM), if it is not in the carrier's directory.",
    ),
]


def open_as_owner(home: Path | None) -> Carrier:
    """Open the carrier's directory. Raises ConfigError if the service could not read files that this user creates."""
    carrier = Carrier.open(home)
    check_owner(carrier.path)
    return carrier


def confirm_fingerprint(offer: Offer, own_name: str, partners: Sequence[str]) -> bool:
    """Show an offer and return whether the user says that the partners see the same fingerprint."""
    kinds = {"private": "private", "found": "shared, new", "admit": "shared, existing"}
    typer.echo()
    print_facts(
        {
            "chain": f"{offer.genesis.name} ({kinds[offer.kind]})",
            "chain id": chain_id_of(offer.genesis).hex(),
            "record window": format_count(offer.genesis.parameters.record_window_ms // DAY_MS, "day"),
        }
    )
    typer.echo(f"Other members: {', '.join(offer.others(own_name))}\n")
    if offer.kind != "private":
        typer.echo(SHARED_CHAIN_NOTICE)
    names = " and ".join(partners)
    typer.echo(f"Fingerprint: {offer.fingerprint}\n")
    typer.echo(f"Call {names} on a number that you already know, and read the fingerprint to each other.")
    return typer.confirm(f"Did {names} read out the same 24 digits?", default=None)


def finish(chain: Chain, partner: str, trunks: Sequence[Trunk], key: Path | None, again: str) -> None:
    """Assign the trunks and open the mailbox on a chain. Both steps may be repeated.

    Args:
        chain: the new chain.
        partner: the other member of a private chain; empty for a shared one.
        trunks: the partner's trunks.
        key: the governance key, if the user named one.
        again: the command that repeats these steps.
    """
    if trunks and partner:
        with keep_owner(chain.carrier.path):
            write_trunks(chain.carrier, partner, trunks, keep=True)
        for warning in direction_warnings(partner, trunks):
            typer.echo(escape_unprintable(warning), err=True)
    key = key or chain.carrier.govern_key
    if not is_token_uri(key) and not key.exists():
        typer.echo(
            "Partners cannot send you offers until you open your mailbox, which requires the governance "
            f"key:\n  ledgerctl agreement mailbox --chain {chain.name} --governance-key FILE"
        )
        return
    typer.echo("Waiting for the first final block...")
    try:
        _open_mailbox(chain, key)
    except LedgerError as error:
        hint = f"Check that all members are running ledgerd serve, then repeat {again}"
        what = "the chain was created, but your mailbox for offers could not be opened"
        raise LedgerError(what, where=chain.name, actual=error.sentence(), hint=hint) from None
    typer.echo(
        f"The chain {chain.name} is running. Agree on rates at {chain.api_url}/#/settlement/agreements, or with:\n"
        f"  ledgerctl agreement propose {partner or 'PARTNER'} --prices FILE --their-prices FILE\n"
        "--prices is what you charge, and --their-prices what the partner charges you. Either can be omitted."
    )


def _open_mailbox(chain: Chain, key: Path) -> None:
    from ledgerd.cli.settle.agreement import SettlementOptions

    read_key(key, is_dev=False)
    token = chain.carrier.read_admin_token()
    deadline = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            Client(chain.api_url, token).get("/v1/head")
            break
        except ApiFault:
            if time.monotonic() > deadline:
                raise
            time.sleep(POLL_INTERVAL_S)
    options = SettlementOptions(
        chain.submit_key, chain.member_secret, key=key, folder=chain.settlement, node=[chain.api_url], token=token
    )
    with keep_owner(chain.path):
        options.open_shared(signs=True).publish_mailbox_key()

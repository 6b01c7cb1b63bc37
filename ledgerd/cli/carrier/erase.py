"""``ledgerctl erase``: erases a person from a carrier or a standalone node, through its process if that is running.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import os
import sys
from contextlib import suppress
from functools import partial
from typing import Annotated

import msgspec
import typer

from ledger.errors import ConfigError, LedgerError, StoreLocked
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.keys.passphrases import KEYS
from ledgerd.base.runtime.spool_files import lock_spool
from ledgerd.carrier.assurance.traffic.table import delete_database
from ledgerd.carrier.billing.legs.trunk_erasure import erase_trunks
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.chain_settings import read_platform
from ledgerd.carrier.upkeep.erasures.service.prices import keep_prices
from ledgerd.carrier.upkeep.erasures.standalone_node import erase_from_stopped
from ledgerd.carrier.upkeep.erasures.whole_carrier import (
    CarrierErasure,
    ErasureReport,
    ErasureRequest,
    accept_books,
    places_of,
)
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line, print_rows
from ledgerd.cli.common.plain_node import open_plain_node
from ledgerd.node.programs.erasure_socket import request_erasure
from ledgerd.remote import Client
from ledgerd.setup.node_directory import NodeDirectory

TIMEOUT_S = 60.0
_COLUMNS = {
    "records": "records",
    "held_calls": "held calls",
    "waiting_calls": "unbilled calls",
    "invoice_checks": "invoice checks",
    "dead_letters": "dead letters",
    "trunks": "trunks",
    "files": "files",
    "on_hold": "kept by a hold",
}


def erase(
    subject: Annotated[str, typer.Argument(help="Phone number or SIP address; - to read it from standard input.")],
    reason: Annotated[str, typer.Option(help="Required to erase. It is stored, so do not include the number.")] = "",
    is_dry: Annotated[bool, typer.Option("--dry-run", help="Only show what would be erased.")] = False,
    is_check: Annotated[
        bool, typer.Option("--verify", help="Change nothing, and exit with status 0 only if no data is left.")
    ] = False,
    accepts_books: Annotated[
        bool,
        typer.Option("--accept-books", help="Accept, once, that the present books keep any numbers in their texts."),
    ] = False,
    home: Home = None,
    as_json: Json = False,
) -> None:
    """Permanently erase a person from all your chains and pending calls, and verify the result.

    Example: ledgerctl erase +442071838750 --reason "letter of 21 November" --dry-run

    The exit status is 1 if any data remains, also on a standby, or if there was nothing to erase.
    """
    node = open_plain_node(home)
    if accepts_books and node is None:
        carrier = Carrier.open(home)
        with keep_owner(carrier.path):
            accept_books(carrier)
    erase_from = partial(_erase_from_carrier, Carrier.open(home)) if node is None else partial(_erase_from_node, node)
    text = sys.stdin.readline().strip() if subject == "-" else subject
    report = erase_from(ErasureRequest(text, reason, is_dry or is_check))
    if as_json:
        print_json(msgspec.to_builtins(report))
    else:
        _print_report(report)
    if is_check:
        raise typer.Exit(_conclude_check(report, is_quiet=as_json))
    if not report.erased and not report.left:
        # A typing error must not look like an erasure.
        raise ConfigError(
            f"no data found in {format_count(report.searched, 'vault')}",
            where="SUBJECT",
            actual=report.subject,
            hint="Check the number. To confirm an earlier erasure, use --verify",
        )
    if report.left and not is_dry:
        raise typer.Exit(1)


def _erase_from_carrier(carrier: Carrier, request: ErasureRequest) -> ErasureReport:
    from ledgerd.carrier.upgrades.from_1_4.router_tables import convert_stopped_router
    from ledgerd.carrier.upgrades.steps import convert_directory

    # A service has converted the directory whose lock it holds.
    with keep_owner(carrier.path), suppress(StoreLocked):
        if not request.dry_run:
            convert_directory(carrier)
            # The erasure reports a vault that it cannot open.
            with suppress(LedgerError):
                convert_stopped_router(carrier)
    erasure = CarrierErasure.begin(carrier, read_platform(carrier), request, partial(keep_prices, carrier, None))
    with keep_owner(carrier.path):
        if _is_served(carrier):
            return _erase_through_service(carrier, request)
        erase = partial(erase_trunks, delete_copies=partial(delete_database, carrier.traffic))
        erasure.visit_watches()
        for place in places_of(carrier):
            erasure.visit_files(place)
            if place.chain:
                erasure.visit_settlement(place, erase)
        erasure.tell_standby()
        return erasure.finish()


def _erase_from_node(node: NodeDirectory, request: ErasureRequest) -> ErasureReport:
    config = node.located_config
    if config.member_secret is None:
        raise ConfigError("this node has no member secret, and so stores no numbers", where=str(node.config_file))
    # A running node cannot explain what is wrong with a request.
    CarrierErasure.without_billing(config.data, config, request)
    if (report := request_erasure(config.data, msgspec.json.encode(request))) is not None:
        return msgspec.json.decode(report, type=ErasureReport)
    KEYS.use_file(KEYS.file or config.passphrase_file)
    with keep_owner(config.data):
        return erase_from_stopped(config, request)


def _conclude_check(report: ErasureReport, *, is_quiet: bool) -> int:
    """Print the verdict of ``--verify``; return its exit status."""
    is_standby_behind = any(line.startswith("standby: ") for line in report.uncertain)
    is_gone = not (report.erased or report.left or is_standby_behind)
    if not is_quiet:
        vaults = format_count(report.searched, "vault")
        exception = ", except for the above" if report.uncertain else ""
        gone = f"ok   searched {vaults}, their spools and the watched files: nothing is left{exception}"
        print_line(gone if is_gone else "LEFT the erasure is not complete")
    return 0 if is_gone else 1


def _is_served(carrier: Carrier) -> bool:
    """Return whether a service uses this very directory. A restored copy has the same address as the original."""
    try:
        os.close(lock_spool(carrier.spool))
    except StoreLocked:
        return True
    except FileNotFoundError:
        pass
    return False


def _erase_through_service(carrier: Carrier, request: ErasureRequest) -> ErasureReport:
    client = Client(carrier.api_url, carrier.read_admin_token(), timeout_s=TIMEOUT_S)
    progress = client.post("/v1/erasure-requests", msgspec.json.encode(request))
    shown = ""
    while progress["report"] is None:
        if progress["place"] not in {"", shown}:
            typer.echo(f"searching {(shown := progress['place'])}", err=True)
        progress = client.get(f"/v1/erasure-requests/{progress['request_id']}")
    return msgspec.convert(progress["report"], ErasureReport)


def _print_report(report: ErasureReport) -> None:
    subject = escape_unprintable(report.subject)
    vaults = format_count(report.searched, "vault")
    if report.erased:
        print_line(f"{'To be erased' if report.dry_run else 'Erased'} for {subject}:")
        used = [name for name in _COLUMNS if any(getattr(each, name) for each in report.erased)]
        rows = [
            {"place": each.place} | {_COLUMNS[name]: getattr(each, name) for name in used} for each in report.erased
        ]
        print_rows(rows, empty="")
        print_line("")
    for line in report.left:
        print_line(escape_unprintable(f"LEFT {line}"))
    if report.erased and not (report.left or report.dry_run):
        verdict = ", except for the following" if report.uncertain else ": nothing is left to erase"
        print_line(f"ok   verified in {vaults} and their spools{verdict}")
    for line in (*report.uncertain, *report.notes):
        print_line(escape_unprintable(f"?    {line}"))

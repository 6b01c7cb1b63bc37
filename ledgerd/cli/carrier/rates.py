"""``ledgerctl rates``: changes and shows the rates with a partner, whether or not it runs ledgerd.

Source: docs/settle/rates.md.
"""

from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.carrier.installation.own_chains import keeps_own_accounts
from ledgerd.cli.carrier import own_rates
from ledgerd.cli.carrier.deck_upload import UploadOptions, upload_decks
from ledgerd.cli.carrier.partner import Name
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.options import refuse_unused_options
from ledgerd.cli.settle import rates as notices
from ledgerd.cli.settle.agreement import SettlementOptionsWithJson, add_settlement_options
from ledgerd.cli.settle.file_options import DeckOptions

rates_app = command_group("Change, list and look up rates.")


@rates_app.command()
@add_settlement_options
def change(
    partner: Name,
    *,
    first_day: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="DATE",
            help="The day on which the rates take effect, e.g. 2027-02-01 or today. Required unless the partner runs "
            "ledgerd. [default: the earliest that allows increases]",
        ),
    ] = "",
    options: UploadOptions,
    deck: DeckOptions,
    at: SettlementOptionsWithJson,
) -> None:
    """Replace or amend the rates with a partner.

    For a partner without ledgerd, this stores your deck or the partner's. The first day may be in the past.

    A partner that runs ledgerd is sent your deck as a rate notice, which it does not have to accept. Unlisted codes
    keep their rates unless you specify --replace.

    Example: ledgerctl rates change beta --from 2027-02-01 --their-prices february.xlsx

    Example: ledgerctl rates change gamma --prices february.csv --preview
    """
    if keeps_own_accounts(at.folder):
        refuse_unused_options("it only applies to a partner that runs ledgerd", {"--json": at.as_json})
        upload_decks(at.find_home(), partner, first_day, options, deck)
        return
    if options.their_prices is not None:
        hint = f"Ask {partner} for a rate notice, or propose a new agreement"
        raise ConfigError("a partner that runs ledgerd changes its own rates", where="--their-prices", hint=hint)
    if options.prices is None:
        raise ConfigError("--prices is required")
    unused = {
        "--currency": options.currency,
        "--notice-days": options.notice_days is not None,
        "--yes": options.is_confirmed,
        **{f"--{name.replace('_', '-')}": True for name in deck.given()},
    }
    refuse_unused_options("it only applies to a partner without ledgerd", unused)
    notices.send(
        partner,
        at,
        prices=options.prices,
        effective=first_day,
        is_complete=options.is_complete,
        product=options.product,
        is_dry=options.is_preview,
    )


@rates_app.command("list")
@add_settlement_options
def list_(
    at: SettlementOptionsWithJson,
    partner: Annotated[str, typer.Argument(help="Required for a partner without ledgerd. [default: all]")] = "",
) -> None:
    """List the uploaded decks, or the rate notices exchanged with a partner that runs ledgerd, newest first.

    Example: ledgerctl rates list beta
    """
    if not keeps_own_accounts(at.folder):
        notices.list_(at, partner)
    elif partner:
        own_rates.uploads(partner, at.as_json, at.find_home())
    else:
        raise ConfigError("a partner is required", where="PARTNER")


rates_app.command("show")(add_settlement_options(notices.show))
rates_app.command("undo")(own_rates.undo)
rates_app.command("lookup")(own_rates.lookup)
rates_app.command("rate-by")(own_rates.rate_by)

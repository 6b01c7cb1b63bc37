"""``ledgerctl partner``: keeps the account of a partner that does not run ledgerd.

Source: docs/settle/own-records.md.
"""

from typing import Annotated, Any, cast

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.process.user_name import user_name
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.trunks.trunks_file import direction_warnings, parse_trunk
from ledgerd.cli.carrier.deck_upload import Preview, Prices, Product, TheirPrices
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.day_names import resolve_days, today_in
from ledgerd.cli.common.options import expand_option_classes
from ledgerd.cli.common.output import print_line
from ledgerd.cli.settle.file_options import DeckOptions

partner_app = command_group("Add a partner that does not run ledgerd, or resume its account.")
CYCLES = ("month", "half-month", "week", "day")
Name = Annotated[str, typer.Argument(metavar="PARTNER", help="The partner's name, e.g. beta.")]


@partner_app.command()
@expand_option_classes
def add(
    name: Name,
    *,
    deck: DeckOptions,
    trunk: Annotated[
        list[str] | None,
        typer.Option(metavar="TRUNK", help="An address, network or FIELD=PATTERN of the partner; may be repeated."),
    ] = None,
    prices: Prices = None,
    their_prices: TheirPrices = None,
    product: Product = "",
    currency: Annotated[str, typer.Option(metavar="CURRENCY", help="The currency, if the decks do not state it.")] = "",
    their_currency: Annotated[
        str, typer.Option(metavar="CURRENCY", help="The partner's currency, if it differs.")
    ] = "",
    timezone: Annotated[
        str, typer.Option(metavar="ZONE", help="Time zone of billing days and time-of-day rates.")
    ] = "UTC",
    cycle: Annotated[str, typer.Option(metavar="CYCLE", help=f"Billing cycle: {', '.join(CYCLES)}.")] = "month",
    payment_days: Annotated[int, typer.Option(min=0, max=366, help="Days allowed for paying a statement.")] = 30,
    first_day: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="DATE",
            help="The account's first day, e.g. 2027-01-04 or yesterday. [default: a year ago]",
        ),
    ] = "",
    is_preview: Preview = False,
    home: Home = None,
) -> None:
    """Add a partner whose account is based on your records alone. Calls held for its trunks are included.

    Example: ledgerctl partner add beta --trunk 203.0.113.0/24 --prices rates.csv
    """
    from ledgerd.carrier.backoffice.partners.own_partners import add_partner, draft_first_rates
    from ledgerd.carrier.backoffice.partners.rate_drafts import RateRequest
    from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
    from ledgerd.cli.carrier.rate_output import show_previews
    from ledgerd.rating.decks.deck_choices import DeckChoices

    if cycle not in CYCLES:
        raise ConfigError("invalid billing cycle", where="--cycle", expected=" | ".join(CYCLES), actual=cycle)
    carrier = Carrier.open(home)
    trunks = [parse_trunk(text) for text in trunk or ()]
    terms = ProposedTerms(
        first_day=resolve_days(first_day, lambda: today_in(timezone)),
        currency=currency,
        their_currency=their_currency,
        timezone=timezone,
        billing_timezone=timezone,
        cycle=cast("Any", cycle),
    )
    request = RateRequest(terms.first_day, (prices, their_prices), product, answers=DeckChoices(**deck.given()))
    with keep_owner(carrier.path):
        if is_preview:
            with draft_first_rates(carrier, name, terms, request) as drafts:
                show_previews(drafts, None)
            return
        saved = add_partner(carrier, name, terms, request, trunks=trunks, payment_days=payment_days, actor=user_name())
    typer.echo(f"Added {name}. Its account is based on your records alone, on the chain {saved.chain}.")
    for note in (*saved.notes, *direction_warnings(name, trunks)):
        print_line(note)


@partner_app.command(short_help="Continue an account after a declined or expired offer.")
def resume(name: Name, home: Home = None) -> None:
    """Continue by your records alone, after the partner has declined your offer or let it expire.

    Example: ledgerctl partner resume beta
    """
    from ledgerd.carrier.backoffice.partners.own_partners import require_own_chain
    from ledgerd.remote import Client

    carrier = Carrier.open(home)
    require_own_chain(carrier, name)
    client = Client(carrier.api_url, carrier.read_admin_token())
    client.post(f"/v1/partners/{name}/resume", b"{}", content_type="application/json")
    typer.echo(f"The account with {name} continues by your records alone, and includes the calls that were held.")

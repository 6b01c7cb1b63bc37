"""Uploads rate decks to the account of a partner that does not run ledgerd.

Source: docs/settle/rates.md, "Change the rates".
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.process.user_name import user_name
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cli.carrier.partner_days import resolve_partner_days
from ledgerd.cli.common.output import print_line
from ledgerd.cli.settle.file_options import DeckOptions

Prices = Annotated[Path | None, typer.Option(metavar="FILE", help="The rate deck by which you charge the partner.")]
TheirPrices = Annotated[
    Path | None, typer.Option(metavar="FILE", help="The rate deck by which the partner charges you.")
]
Preview = Annotated[bool, typer.Option("--preview", help="Show how the decks are read, and store nothing.")]
Product = Annotated[str, typer.Option(metavar="NAME", help="The product that the decks are for, e.g. premium.")]


@dataclass(frozen=True, slots=True)
class UploadOptions:
    """The decks of a rate change, and how they apply."""

    prices: Prices = None
    their_prices: TheirPrices = None
    product: Product = ""
    currency: Annotated[
        str, typer.Option(metavar="CURRENCY", help="The currency of a direction's first deck, if it does not state it.")
    ] = ""
    is_amendment: Annotated[bool, typer.Option("--amend", help="Keep the rates of unlisted codes.")] = False
    is_complete: Annotated[bool, typer.Option("--replace", help="Close unlisted codes without asking.")] = False
    notice_days: Annotated[
        int | None, typer.Option(min=0, max=366, help="Notice period for increases. [default: as before, or 7]")
    ] = None
    is_preview: Preview = False
    is_confirmed: Annotated[bool, typer.Option("--yes", help="Store the decks even if the result is implausible.")] = (
        False
    )

    def __post_init__(self) -> None:
        if self.is_amendment and self.is_complete:
            raise ConfigError("--amend and --replace are mutually exclusive")


def upload_decks(home: Path | None, name: str, first_day: str, options: UploadOptions, deck: DeckOptions) -> None:
    """Print a preview of the decks, and store them unless only the preview is wanted. Raises LedgerError."""
    from ledgerd.carrier.backoffice.partners.own_rates import OwnRates
    from ledgerd.carrier.backoffice.partners.rate_drafts import RateRequest, check_answered
    from ledgerd.carrier.backoffice.partners.service.rate_review.preview import refuse_implausible
    from ledgerd.cli.carrier.rate_output import show_previews
    from ledgerd.rating.decks.deck_choices import DeckChoices

    carrier = Carrier.open(home)
    first_day = resolve_partner_days(first_day, home, name)
    answers = DeckChoices(**deck.given(currency=options.currency))
    request = RateRequest(
        first_day,
        (options.prices, options.their_prices),
        options.product,
        answers=answers,
        notice_days=options.notice_days,
    )
    if options.is_amendment or options.is_complete:
        request = request._replace(mode="amend" if options.is_amendment else "replace")
    with keep_owner(carrier.path):
        account = OwnRates(carrier, name)
        with account.draft(request) as drafts:
            warnings = show_previews(drafts, carrier)
            if options.is_preview:
                typer.echo("This is a preview. Nothing was stored.")
                return
            check_answered(drafts)
            refuse_implausible([] if options.is_confirmed else warnings)
            saved = account.save(request, drafts, actor=user_name())
    for note in saved.notes:
        print_line(note)

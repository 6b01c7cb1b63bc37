"""``ledgerctl partner``: keeps the account of a partner that does not run ledgerd.

Source: docs/settle/own-records.md.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, cast

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.process.user_name import user_name
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.trunks.trunks_file import direction_warnings, parse_trunk
from ledgerd.cli.carrier.deck_upload import Preview, Prices, Product, TheirPrices, UploadOptions, upload_decks
from ledgerd.cli.carrier.partner_days import resolve_partner_days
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
    from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
    from ledgerd.carrier.partners.own_partners import add_partner, draft_first_rates
    from ledgerd.carrier.partners.rate_drafts import RateRequest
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


@partner_app.command(hidden=True)
@expand_option_classes
def rates(
    name: Name,
    *,
    deck: DeckOptions,
    first_day: Annotated[
        str,
        typer.Option(
            "--from", metavar="DATE", help="The day on which the rates take effect, e.g. 2027-02-01 or today."
        ),
    ],
    options: UploadOptions,
    home: Home = None,
) -> None:
    """Replace or amend rates from a day on, which may be in the past.

    Example: ledgerctl rates change beta --from 2027-02-01 --their-prices february.xlsx
    """
    upload_decks(home, name, first_day, options, deck)


@partner_app.command(hidden=True)
def lookup(
    number: Annotated[str, typer.Argument(metavar="NUMBER", help="A number or prefix with its country code.")],
    day: Annotated[str, typer.Option(metavar="DATE", help="The day in UTC, e.g. 2027-02-01.")] = "today",
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
    home: Home = None,
) -> None:
    """Show a number's rate at every supplier and for every customer. The service must be running.

    Example: ledgerctl rates lookup +442079460123 --day 2027-02-01
    """
    import msgspec

    from ledgerd.carrier.partners.service.rate_review.number_rates import NumberRates
    from ledgerd.cli.carrier.rate_output import print_number_rates
    from ledgerd.cli.common.output import print_json
    from ledgerd.remote import Client

    carrier = Carrier.open(home)
    body = msgspec.json.encode({"number": number, "day": resolve_days(day, lambda: today_in("UTC"))})
    client = Client(carrier.api_url, carrier.read_admin_token())
    result = client.post("/v1/rates/lookup", body, content_type="application/json")
    if as_json:
        print_json(result)
    else:
        print_number_rates(msgspec.convert(result, NumberRates))


@partner_app.command(hidden=True)
def uploads(
    name: Name, as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False, home: Home = None
) -> None:
    """List a partner's rate decks, newest first.

    Example: ledgerctl rates list beta
    """
    import msgspec

    from ledgerd.carrier.partners.own_rates import OwnRates
    from ledgerd.cli.common.output import print_json, print_rows

    carrier = Carrier.open(home)
    with keep_owner(carrier.path):
        listed = OwnRates(carrier, name).list_uploads()
    if as_json:
        print_json(msgspec.to_builtins(listed))
        return
    rows = [
        {
            "upload": upload.number,
            "charged by": "you" if upload.direction == "incoming" else name,
            "product": upload.product,
            "from": upload.start,
            "mode": upload.mode if upload.undone_ms is None else "undone",
            "rates": upload.rates,
            "file": upload.file,
            "user": upload.actor,
        }
        for upload in listed.uploads
    ]
    print_rows(rows, empty="no rate decks")


@partner_app.command(hidden=True)
def undo(
    name: Name,
    upload: Annotated[int, typer.Argument(metavar="UPLOAD", help="Its number, as shown by rates list.")],
    home: Home = None,
) -> None:
    """Undo the upload of a rate deck for a partner without ledgerd. Later uploads stay in place.

    Example: ledgerctl rates undo beta 2
    """
    from ledgerd.carrier.partners.own_rates import OwnRates

    carrier = Carrier.open(home)
    with keep_owner(carrier.path):
        OwnRates(carrier, name).undo(upload, actor=user_name())
    typer.echo(
        f"Undid upload {upload}. Its calls are rerated; for closed periods, the next statement has the difference."
    )


@partner_app.command("rate-by", hidden=True)
def rate_by(
    name: Name,
    number: Annotated[str, typer.Argument(metavar="lrn|number", help="The number that the rates apply to.")],
    direction: Annotated[
        str, typer.Option(help="outgoing for what the partner charges, incoming for what you charge.")
    ] = "",
    product: Product = "",
    home: Home = None,
) -> None:
    """Rate ported calls by their LRN or by the dialled number, where a rate deck does not say.

    Example: ledgerctl rates rate-by beta lrn --direction outgoing
    """
    from ledgerd.carrier.partners.own_rates import OwnRates

    if number not in {"lrn", "number"}:
        raise ConfigError("invalid value", expected="lrn or number", actual=number)
    if direction not in {"", "incoming", "outgoing"}:
        raise ConfigError("invalid direction", where="--direction", expected="incoming or outgoing", actual=direction)
    carrier = Carrier.open(home)
    with keep_owner(carrier.path):
        tariff = OwnRates(carrier, name).set_rate_by(cast("Any", number), direction, product, actor=user_name())
    calls = f"{product} calls {'from' if tariff.direction == 'incoming' else 'to'} {name}".lstrip()
    typer.echo(f"Ported {calls} are now rated by {'LRN' if number == 'lrn' else 'the dialled number'}.")
    typer.echo("For closed periods, the next statement has the difference.")


@partner_app.command(hidden=True)
def statement(
    name: Name,
    period: Annotated[str, typer.Argument(metavar="PERIOD", help="A closed period, e.g. 2027-01.")],
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The ZIP file to write.")],
    home: Home = None,
) -> None:
    """Write a closed period's statement for a partner without ledgerd, with every call and the proof.

    A partner that runs ledgerd already has the statement and the calls. For a PDF, use statement show.

    Example: ledgerctl statement export beta 2027-01 statement.zip
    """
    from ledgerd.carrier.partners.own_partners import require_own_chain
    from ledgerd.cli.common.output import write_download
    from ledgerd.rating.periods import format_period, parse_period_days
    from ledgerd.remote import Client

    carrier = Carrier.open(home)
    period = format_period(parse_period_days(resolve_partner_days(period, home, name)))
    client = Client(require_own_chain(carrier, name).api_url, carrier.read_admin_token())
    with client.stream_body(f"/v1/settlement/statements/{name}/{period}/proof") as parts:
        write_download(file, parts)
    typer.echo(f"{file}: statement for {name}, {period}")


@partner_app.command(short_help="Continue an account after a declined or expired offer.")
def resume(name: Name, home: Home = None) -> None:
    """Continue by your records alone, after the partner has declined your offer or let it expire.

    Example: ledgerctl partner resume beta
    """
    from ledgerd.carrier.partners.own_partners import require_own_chain
    from ledgerd.remote import Client

    carrier = Carrier.open(home)
    require_own_chain(carrier, name)
    client = Client(carrier.api_url, carrier.read_admin_token())
    client.post(f"/v1/partners/{name}/resume", b"{}", content_type="application/json")
    typer.echo(f"The account with {name} continues by your records alone, and includes the calls that were held.")

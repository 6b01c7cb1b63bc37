"""The commands of ``ledgerctl rates`` that use the rates of partners without ledgerd.

Source: docs/settle/rates.md.
"""

from typing import Annotated, Any, cast

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.process.user_name import user_name
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cli.carrier.deck_upload import Product
from ledgerd.cli.carrier.partner import Name
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.day_names import resolve_days, today_in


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

    from ledgerd.carrier.backoffice.partners.service.rate_review.number_rates import NumberRates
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


def uploads(
    name: Name, as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False, home: Home = None
) -> None:
    """List a partner's rate decks, newest first.

    Example: ledgerctl rates list beta
    """
    import msgspec

    from ledgerd.carrier.backoffice.partners.own_rates import OwnRates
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


def undo(
    name: Name,
    upload: Annotated[int, typer.Argument(metavar="UPLOAD", help="Its number, as shown by rates list.")],
    home: Home = None,
) -> None:
    """Undo the upload of a rate deck for a partner without ledgerd. Later uploads stay in place.

    Example: ledgerctl rates undo beta 2
    """
    from ledgerd.carrier.backoffice.partners.own_rates import OwnRates

    carrier = Carrier.open(home)
    with keep_owner(carrier.path):
        OwnRates(carrier, name).undo(upload, actor=user_name())
    typer.echo(
        f"Undid upload {upload}. Its calls are rerated; for closed periods, the next statement has the difference."
    )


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
    from ledgerd.carrier.backoffice.partners.own_rates import OwnRates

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

"""``ledger-settle agreement``: offers, accepts, shows and ends agreements with other carriers.

Source: docs/settle/partners.md, "Agree with a partner".
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, date, datetime
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.file_owner import keep_owner
from ledgerd.cli.common.options import Json, Nodes, Token, TokenFile, expand_option_classes
from ledgerd.cli.settle.billing_options import BillingOptions, describe_billing
from ledgerd.settlement.periods import EPOCH, format_day
from ledgerd.settlement.reading.choices import parse_holiday

if TYPE_CHECKING:
    from collections.abc import Callable

    from ledger.partner_references import ReferenceSecret
    from ledger.state.agreements import Offer
    from ledger.state_entries import AgreementEntry
    from ledgerd.settlement.documents.terms import PriceConditions, PriceListDigest, PriceRow
    from ledgerd.settlement.ledger.settlement_client import Correspondence, ReceivedOffer, SettlementClient

app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Agree with other carriers on how calls are settled.")

Partner = Annotated[str, typer.Argument(help="The other carrier, by its name on the chain.")]
_PRICE_COLUMNS = ("prefix", "destination", "rate", "fee", "minimum", "increment", "valid from", "valid to", "currency")
_CONDITION_COLUMNS = ("price a minute in the minimum", "minimum charge", "calls")
"""Additional columns of a price list (CSV) if the price of a call depends on more than its destination."""


@dataclass(frozen=True, slots=True)
class SettlementOptions:
    """Options for the member's keys, the folder of ledger-settle, and the node."""

    submit_key: Annotated[
        Path, typer.Option(envvar="LEDGER_SETTLE_SUBMIT_KEY", help="PEM file of your submit key: signs messages.")
    ]
    member_secret: Annotated[
        Path, typer.Option(envvar="LEDGER_SETTLE_MEMBER_SECRET", help="File with your member's secret.")
    ]
    key: Annotated[
        Path | None, typer.Option(envvar="LEDGER_SETTLE_KEY", help="PEM file of your govern key: signs agreements.")
    ] = None
    folder: Annotated[
        Path, typer.Option(envvar="LEDGER_SETTLE_FOLDER", help="Where keys, links and messages are stored.")
    ] = Path("ledger-settle")
    node: Nodes = None
    token: Token = ""
    token_file: TokenFile = ""

    def open(self, *, signs: bool = False) -> SettlementClient:
        """Return a client for this member. signs: whether it needs the govern key. Raises ConfigError."""
        from ledger.errors import ConfigError
        from ledgerd.cli.common.options import make_clients
        from ledgerd.remote.governance import TransactionSubmitter
        from ledgerd.runtime.keyfile import read_key, read_secret
        from ledgerd.settlement.ledger.settlement_client import SettlementClient

        if signs and self.key is None:
            raise ConfigError("a govern key has to sign this", where="--key", expected="PEM file of a govern key")
        submit = read_key(self.submit_key, is_dev=True)
        clients = make_clients(self.node, self.token, self.token_file)
        known = clients[0].get("/v1/keys")["keys"]
        member_id = next((each["member_id"] for each in known if each["key_id"] == submit.key_id.hex()), None)
        if member_id is None:
            raise ConfigError("the chain does not know this key", where="--submit-key", actual=submit.key_id)
        # The govern key is usually offline.
        govern = read_key(self.key, is_dev=True) if signs and self.key is not None else submit
        submit_signer = TransactionSubmitter(clients, submit, member_id=member_id)
        govern_signer = TransactionSubmitter(clients, govern, member_id=member_id)
        return SettlementClient(govern_signer, submit_signer, self.folder, read_secret(self.member_secret))


@dataclass(frozen=True, slots=True)
class SettlementOptionsWithJson(SettlementOptions):
    """Options of the commands that can also print JSON."""

    as_json: Json = False


def add_settlement_options(function: Callable[..., None]) -> Callable[..., None]:
    """Return a command with an option for each field of its parameter ``at``.

    Files that root creates in the folder ``at.folder`` get the folder's owner, because the service has to read them.
    """

    @wraps(function)
    def command(*, at: SettlementOptions, **options: Any) -> None:
        with keep_owner(at.folder):
            function(at=at, **options)

    return expand_option_classes(command)


def _add_command(function: Any) -> Any:
    return app.command(function.__name__)(add_settlement_options(function))


@_add_command
def mailbox(at: SettlementOptionsWithJson) -> None:
    """Publish a mailbox, so that others can send you offers. The command propose does so by itself."""
    settlement = at.open(signs=True)
    is_new = settlement.publish_mailbox_key()
    _print_result(
        at,
        {"member_id": settlement.member_id, "is_new": is_new},
        "Your mailbox is open: others can send you offers." if is_new else "Your mailbox is open already.",
    )


@_add_command
def propose(
    member: Partner,
    at: SettlementOptionsWithJson,
    billing: BillingOptions,
    prices: Annotated[Path | None, typer.Option(help="Price list of what you charge: CSV or Excel.")] = None,
    their_prices: Annotated[Path | None, typer.Option(help="Price list of what the other carrier charges you.")] = None,
    currency: Annotated[str, typer.Option(help="Such as EUR, if the price lists do not name it.")] = "",
    first: Annotated[str, typer.Option("--from", metavar="DATE", help="First day. [default: tomorrow, UTC]")] = "",
    talk_tolerance: Annotated[int, typer.Option(help="Seconds of talk that may differ.", min=0, max=60)] = 2,
    clock_tolerance: Annotated[int, typer.Option(help="Seconds that clocks may be apart.", min=0, max=3600)] = 300,
    dispute_days: Annotated[int, typer.Option(help="Days to object to a statement.", min=1, max=365)] = 30,
    answer_days: Annotated[int, typer.Option(help="Days for each answer in a dispute.", min=1, max=366)] = 30,
    unanswered: Annotated[
        Literal["accepted", "dropped"], typer.Option(help="What happens to a claim that is not answered in time.")
    ] = "dropped",
    arbiter: Annotated[str, typer.Option(metavar="KEY", help="Public key of the person who may decide disputes.")] = "",
    valid_days: Annotated[int, typer.Option(help="Days in which the offer can be accepted.", min=1, max=365)] = 14,
    timezone: Annotated[
        str, typer.Option(help="Time zone of prices by the hour. [default: that of the currency's country]")
    ] = "",
    holiday: Annotated[
        list[str] | None, typer.Option(metavar="YYYY-MM-DD", help="A day on which the prices of weekends hold.")
    ] = None,
) -> None:
    """Offer another carrier terms and prices, in messages that only the two of you can read."""
    import secrets

    from ledger.readable_json import to_readable
    from ledger.state_entries import DisputeRules, OverdueOutcome
    from ledgerd.settlement.documents.account_messages import billing_digest
    from ledgerd.settlement.documents.terms import Rounding, Terms, price_list_digest
    from ledgerd.setup.founding import parse_public_key

    first_day = _parse_day(first, "--from") if first else _today() + 1
    holidays = tuple(map(parse_holiday, holiday or ()))
    ours, theirs, money = _read_price_lists(
        prices, their_prices, (currency, billing.their_currency), timezone, holidays
    )
    settlement = at.open(signs=True)
    order = 1 if settlement.member_id < member else -1
    stated = billing.to_terms(money[::order])
    terms = Terms(
        1 if stated is None else 2,
        secrets.token_bytes(32) if stated is None else billing_digest(stated),
        money[::order][0],
        [price_list_digest(*each) if each[0] else None for each in (ours, theirs)][::order],
        talk_tolerance * 1000,
        clock_tolerance * 1000,
        billing.call_places(),
        2,
        Rounding.HALF_UP,
        dispute_days,
    )
    judge = parse_public_key(arbiter, where="--arbiter") if arbiter else None
    rules, decks = (
        DisputeRules(answer_days, OverdueOutcome[unanswered.upper()], judge),
        [one for one in (ours, theirs) if one[0]],
    )
    offer = settlement.offer_agreement(
        member, terms, decks, first_day=first_day, days=valid_days, disputes=rules, billing=stated
    )
    name = offer.terms.hex()[:16]
    _print_result(
        at,
        {"member_id": settlement.member_id, "with": member, "offer": to_readable(offer)},
        f"Offered to {member}: agreement {offer.number} from {format_day(first_day)} on, terms {name}.",
        f"It stands for {valid_days} days. {member} accepts with:",
        f"  ledger-settle agreement accept {settlement.member_id} {name}",
    )


@_add_command
def accept(
    member: Partner,
    terms: Annotated[str, typer.Argument(help="The terms, as show names them: the first 8 digits or more.")],
    at: SettlementOptionsWithJson,
) -> None:
    """Accept another carrier's offer. This records the agreement on the chain."""
    settlement = at.open(signs=True)
    entry = settlement.accept_offer(member, terms)
    _print_result(
        at,
        _entry_to_json(settlement.member_id, member, entry),
        f"Agreement {entry.number} with {member} holds from {format_day(entry.first_day)} on.",
        _describe_link_file(settlement),
    )


@_add_command
def end(member: Partner, at: SettlementOptionsWithJson) -> None:
    """End an agreement today. What was agreed stands for the calls up to then."""
    settlement = at.open(signs=True)
    entry = settlement.end_agreement(member)
    _print_result(
        at,
        _entry_to_json(settlement.member_id, member, entry),
        f"Agreement {entry.number} with {member} ended: {format_day(entry.last_day or 0)} is its last day.",
    )


@_add_command
def show(
    member: Partner,
    at: SettlementOptionsWithJson,
    save: Annotated[Path | None, typer.Option(metavar="DIR", help="Write the price lists there, as CSV.")] = None,
) -> None:
    """Show the agreement with another carrier, and all offers with their terms."""
    from ledgerd.cli.common.output import print_json
    from ledgerd.runtime.count_format import format_count

    settlement = at.open()
    entry = settlement.update_reference_keys_with(member)
    if entry is None:
        settlement.check_member(member)
    mail = settlement.correspondence(member)
    if save is not None:
        _save_prices(save, settlement.member_id, member, mail)
    if at.as_json:
        print_json(_agreement_to_json(settlement.member_id, member, entry, mail))
        return
    typer.echo(_describe_agreement(member, entry))
    if entry is not None and entry.last_day is None:
        typer.echo(_describe_link_file(settlement))
    if said := _reference_key_deletion_days(settlement.member_id, member, mail):
        asked, confirmed = said["asked_before"], said["confirmed_before"]
        has_done = f"{member} has forgotten those before {confirmed}" if confirmed else f"{member} has not confirmed it"
        typer.echo(
            f"You asked {member} to forget links of days before {asked}: {has_done}." if asked else f"{has_done}."
        )
    for found in mail.offers:
        _print_offer(settlement.member_id, member, found, mail, entry)
    if mail.unread:
        unread = format_count(mail.unread, "message")
        typer.echo(f"Cannot be read here: {unread}. The key of the mailbox is not in {at.folder}, or they are damaged.")


@_add_command
def forget(
    before: Annotated[str, typer.Option(metavar="DATE", help="Delete the keys of days before this one.")],
    at: SettlementOptionsWithJson,
    is_dry: Annotated[bool, typer.Option("--dry-run", help="Change nothing; show the consequences.")] = False,
) -> None:
    """Delete the keys of the links of earlier days, and ask partners to do the same. It cannot be undone."""
    import sys

    from ledgerd.runtime.keyfile import read_secret
    from ledgerd.settlement.ledger.key_store import KeyStore
    from ledgerd.settlement.ledger.reference_key_deletion import delete_reference_keys

    key_store = KeyStore(at.folder, read_secret(at.member_secret))
    day = _parse_day(before, "--before")
    links = key_store.read_reference_keys()
    _check_keys_are_unused(links, day, before)
    partners = sorted({link.member_id for link in links})
    costs = _describe_deletion_consequences(at, partners, day)
    for line in costs or (["All calls of these days are settled."] if is_dry else []):
        typer.echo(line, err=True)
    if is_dry:
        return
    if costs and sys.stdin.isatty():
        typer.confirm("Forget these links?", abort=True, err=True)
    delete_reference_keys(key_store, day)
    asked, problems = _request_reference_key_deletion(at, partners, day)
    _print_result(
        at,
        {"before": format_day(day), "links": str(key_store.links), "asked": asked, "not_asked": problems},
        f"Links of days before {format_day(day)} cannot be opened with {key_store.links} any more.",
        "Copy it to your agents, and delete its backups.",
        *(f"{partner} was asked to do the same: agreement show {partner} tells whether it has." for partner in asked),
        *(f"{partner} was not asked, run this again: {why}" for partner, why in problems.items()),
    )


def _check_keys_are_unused(links: list[ReferenceSecret], day: int, before: str) -> None:
    """Raise ConfigError if agents still need the partner-reference keys of days before ``day``."""
    from ledger.errors import ConfigError

    latest = {link.member_id: link for link in sorted(links, key=lambda link: link.number)}
    going_on = sorted(link.member_id for link in latest.values() if link.last_day is None)
    if day > _today() and going_on:
        raise ConfigError(
            "calls from today on need these keys",
            where="--before",
            expected=f"at most {format_day(_today())}, while there is an agreement with {', '.join(going_on)}",
            actual=before,
            hint="ledger-settle agreement end ends an agreement",
        )


def _describe_deletion_consequences(at: SettlementOptionsWithJson, partners: list[str], day: int) -> list[str]:
    """Return sentences on the consequences of deleting the partner-reference keys of days before ``day``."""
    from ledger.errors import LedgerError
    from ledgerd.settlement.ledger.reference_key_deletion import find_unsettled_calls
    from ledgerd.settlement.live.billing_totals import DestinationLine
    from ledgerd.settlement.service.database_socket import DatabaseRequest, request_database

    def read(partner: str, first: int, last: int) -> list[DestinationLine]:
        return request_database(at.folder, DatabaseRequest(partner=partner, days=(first, last))).statement_lines()

    lines = []
    try:
        settlement = at.open() if partners else None
        for partner in partners:
            assert settlement is not None
            for one in find_unsettled_calls(settlement, partner, day, read, today=_today()):
                days = " to ".join(dict.fromkeys(map(format_day, (one.first_day, one.last_day))))
                lines.append(f"Not settled with {partner}: {one.calls:,} calls of {days}.")
    except LedgerError as error:
        lines.append(f"It is not known whether all calls of these days are settled: {error.sentence()}")
    if lines:
        lines.append(
            "You can still agree on their balance. But records that arrive late cannot be matched, you cannot prove to "
            "an arbiter with whom the calls were, and a new database will lack them."
        )
    return lines


def _request_reference_key_deletion(
    at: SettlementOptionsWithJson, partners: list[str], day: int
) -> tuple[list[str], dict[str, str]]:
    """Ask partners to delete their partner-reference keys of days before ``day``, as we do.

    Returns the partners that were asked, and the error for each partner that could not be asked.
    """
    from ledger.errors import LedgerError
    from ledgerd.settlement.ledger.reference_key_deletion import request_reference_key_deletion

    asked, problems = list[str](), dict[str, str]()
    for partner in partners:
        try:
            request_reference_key_deletion(at.open(), partner, day)
            asked.append(partner)
        except LedgerError as error:
            problems[partner] = error.sentence()
    return asked, problems


# -- what is read and shown ----------------------------------------------------------------------------------------


_Prices = tuple["list[PriceRow]", "PriceConditions | None"]


def _read_price_lists(
    prices: Path | None,
    their_prices: Path | None,
    currencies: tuple[str, str],
    timezone: str,
    holidays: tuple[str, ...],
) -> tuple[_Prices, _Prices, list[str]]:
    """Return our prices, the partner's, and the currency of each. currencies: as the user gave them, or empty."""
    from ledger.errors import ConfigError

    if prices is None and their_prices is None:
        raise ConfigError("no prices", where="--prices", expected="a price list, or one with --their-prices")
    ours, first = _read_price_list(prices, currencies[0], timezone, holidays)
    theirs, second = _read_price_list(their_prices, currencies[1] or currencies[0], timezone, holidays)
    found = [
        first or (currencies[0].upper() if currencies[1] else "") or second,
        second or currencies[1].upper() or first,
    ]
    if not all(re.fullmatch(r"[A-Z]{3}", name) for name in found):
        actual = " and ".join(sorted(set(found) - {""})) or "none"
        raise ConfigError("a currency is required", where="--currency", expected="e.g. EUR", actual=actual)
    if found[0] != found[1] and not currencies[1]:
        hint = f"If each of you charges in its own currency, add --their-currency {found[1]}"
        raise ConfigError(
            "the price lists have different currencies", "--currency", actual=" and ".join(found), hint=hint
        )
    return ours, theirs, found


def _read_price_list(path: Path | None, currency: str, timezone: str, holidays: tuple[str, ...]) -> tuple[_Prices, str]:
    """Return the rows, conditions and currency of a price list."""
    import tempfile

    import duckdb

    from ledgerd.cdr.platforms.local_times import parse_zone
    from ledgerd.settlement.documents.terms import conditions_for_terms, price_rows_for_terms
    from ledgerd.settlement.prices.price_conditions import CURRENCY_TIME_ZONES, PriceListConditions, describe_conditions
    from ledgerd.settlement.prices.price_list import load_price_list

    if path is None:
        return ([], None), ""
    zone = str(parse_zone(timezone, "--timezone")) if timezone else ""
    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder, duckdb.connect() as db:
        found = load_price_list(db, path, Path(folder), columns={}, currency=currency)
        given = PriceListConditions(
            found.conditions, found.region, zone or CURRENCY_TIME_ZONES.get(found.currency, "UTC"), holidays
        )
        has_conditions = bool(found.conditions or found.has_more_terms)
        for note in filter(None, [*found.notes, describe_conditions(given)]):
            typer.echo(f"Note on {path}: {note}.", err=True)
        rows = price_rows_for_terms(db, str(path), has_conditions=has_conditions)
        return (rows, conditions_for_terms(given) if has_conditions else None), found.currency


def _save_prices(folder: Path, own: str, other: str, mail: Correspondence) -> None:
    """Write the price lists of all offers as CSV."""
    import csv
    from io import StringIO

    from ledgerd.cli.common.output import write_new_file

    folder.mkdir(parents=True, exist_ok=True)
    for found in mail.offers:
        terms = found.offered.terms
        for name, pin, currency in zip(sorted((own, other)), terms.decks, mail.currencies_of(terms), strict=True):
            rows = mail.prices.get(pin.digest) if pin is not None else None
            if pin is None or rows is None:
                continue
            text = StringIO()
            writer = csv.writer(text)
            more = _CONDITION_COLUMNS if pin.digest in mail.conditions else ()
            writer.writerow([*_PRICE_COLUMNS, *more])
            writer.writerows(_price_cells(row, currency) for row in rows)
            path = folder / f"{name}-{found.offered.offer.terms.hex()[:16]}.csv"
            write_new_file(str(path), text.getvalue().encode(), force=True)
            typer.echo(f"{path}: {len(rows):,} prices")


def _price_cells(row: PriceRow, currency: str) -> list[str]:
    from decimal import Decimal

    from ledgerd.settlement.comparison.report import escape_formula
    from ledgerd.settlement.documents.terms import ConditionalPriceRow
    from ledgerd.settlement.prices.price_conditions import describe_condition

    def moment(time_ms: int | None) -> str:
        return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S") if time_ms else ""

    def amounts(*units: int) -> list[str]:
        return [f"{Decimal(each).scaleb(-8):f}" for each in units]

    more = (
        [*amounts(row.first_rate, row.least), describe_condition(row.condition)]
        if isinstance(row, ConditionalPriceRow)
        else []
    )
    return [
        row.prefix,
        escape_formula(row.destination),
        *amounts(row.rate, row.fee),
        str(row.minimum_s),
        str(row.increment_s),
        moment(row.from_ms),
        moment(row.until_ms),
        currency,
        *more,
    ]


def _print_result(at: SettlementOptionsWithJson, facts: dict[str, Any], *sentences: str) -> None:
    """Print facts as JSON, or as sentences."""
    from ledgerd.cli.common.output import print_json

    if at.as_json:
        print_json(facts)
        return
    for sentence in sentences:
        typer.echo(sentence)


def _describe_link_file(settlement: SettlementClient) -> str:
    links = settlement.key_store.links
    return f"Agents make links with {links}: copy it to them when it has changed, and restart them."


def _describe_agreement(member: str, entry: AgreementEntry | None) -> str:
    if entry is None:
        return f"You have no agreement with {member}."
    until = "" if entry.last_day is None else f", ended on {format_day(entry.last_day)}"
    return (
        f"Agreement {entry.number} with {member} from {format_day(entry.first_day)} on{until}, "
        f"terms {entry.terms.hex()[:16]}."
    )


def _print_offer(
    own: str, member: str, received: ReceivedOffer, mail: Correspondence, entry: AgreementEntry | None
) -> None:
    from ledgerd.cli.common.formatting import format_time
    from ledgerd.cli.common.output import print_facts

    offer, terms = received.offered.offer, received.offered.terms
    rules, billing, currencies = offer.disputes, mail.billing_of(terms), mail.currencies_of(terms)
    each_currency = ", ".join(f"{name} {one}" for name, one in zip(sorted((own, member)), currencies, strict=True))
    rounding = "calls rounded up" if billing is not None and billing.rounding == "up" else "rounded half up"
    by, to = ("you", member) if received.sender == own else (member, "you")
    typer.echo("")
    typer.echo(f"Offered by {by} to {to}, terms {offer.terms.hex()[:16]}{describe_offer_state(offer, entry)}")
    prices = {
        f"{name} charges": _describe_price_list(pin, mail) if pin is not None else "nothing"
        for name, pin in zip(sorted((own, member)), terms.decks, strict=True)
    }
    print_facts(
        {
            "": {
                "agreement": offer.number,
                "from": format_day(offer.first_day),
                "can be accepted until": format_time(offer.expires_ms),
                **prices,
                "currency": terms.currency if len(set(currencies)) == 1 else each_currency,
                **({} if billing is None else describe_billing(billing)),
                "talk may differ by": f"{terms.talk_tolerance_ms / 1000:g} s",
                "clocks may be apart": f"{terms.clock_tolerance_ms / 1000:g} s",
                "decimals of a call, a total": f"{terms.call_places}, {terms.total_places}, {rounding}",
                "to object to a statement": f"{terms.dispute_days} days",
                "to answer in a dispute": f"{rules.answer_days} days, else the claim is {rules.silence.name.lower()}",
                "arbiter": rules.arbiter.hex() if rules.arbiter is not None else "none",
            }
        }
    )


def describe_offer_state(offer: Offer, entry: AgreementEntry | None) -> str:
    """Return the state of an offer, such as accepted or expired; empty if it can still be accepted."""
    if entry is not None and entry.terms == offer.terms:
        return ": agreed"
    if entry is not None and offer.number <= entry.number:
        # The chain names the terms of the last agreement only.
        return ": void, because another was accepted" if offer.number == entry.number else ": before the last agreement"
    return ": expired" if offer.expires_ms <= 1000 * datetime.now(UTC).timestamp() else ""


def _describe_price_list(pin: PriceListDigest, mail: Correspondence) -> str:
    from ledgerd.settlement.documents.terms import conditions_from_terms
    from ledgerd.settlement.prices.price_conditions import describe_conditions

    if pin.digest not in mail.prices:
        return f"by {pin.rows:,} prices, which have not all arrived yet"
    given = mail.conditions.get(pin.digest)
    how = "" if given is None else describe_conditions(conditions_from_terms(given, mail.prices[pin.digest]))
    return f"by {pin.rows:,} prices" + (f"; {how}" if how else "")


def _agreement_to_json(own: str, member: str, entry: AgreementEntry | None, mail: Correspondence) -> dict[str, Any]:
    from ledger.readable_json import to_readable

    return {
        **_entry_to_json(own, member, entry),
        "offers": [
            {"sender": found.sender, "height": found.height, **to_readable(found.offered)}
            | {"billing": to_readable(mail.billing_of(found.offered.terms))}
            for found in mail.offers
        ],
        "price_lists": [digest.hex() for digest in sorted(mail.prices)],
        "unread_letters": mail.unread,
        "forgotten_links": _reference_key_deletion_days(own, member, mail),
    }


def _reference_key_deletion_days(own: str, member: str, mail: Correspondence) -> dict[str, str | None] | None:
    """Return up to which day we and the partner have deleted partner-reference keys; None if neither has deleted any.

    ``asked_before``: we have deleted the keys of all days before this one. ``confirmed_before``: the partner has.
    """
    from ledgerd.settlement.ledger.reference_key_deletion import reference_keys_deleted_before

    asked, confirmed = (reference_keys_deleted_before(mail, name) for name in (own, member))
    shown = [format_day(day) if day else None for day in (asked, confirmed)]
    return {"asked_before": shown[0], "confirmed_before": shown[1]} if asked or confirmed else None


def _entry_to_json(own: str, member: str, entry: AgreementEntry | None) -> dict[str, Any]:
    from ledger.readable_json import to_readable

    return {"member_id": own, "with": member, "agreement": to_readable(entry)}


def _today() -> int:
    return (datetime.now(UTC).date() - EPOCH).days


def _parse_day(text: str, option: str) -> int:
    import msgspec

    from ledger.errors import ConfigError
    from ledger.state_entries import Day

    try:
        return msgspec.convert((date.fromisoformat(text) - EPOCH).days, Day)
    except (ValueError, msgspec.ValidationError):
        expected = "as 2026-12-01, from 1970 to 2099"
        raise ConfigError("not a date", where=option, expected=expected, actual=text) from None

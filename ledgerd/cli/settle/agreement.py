"""``ledgerctl agreement``: offers, accepts, shows and ends agreements with other carriers.

Source: docs/settle/partners.md, "Agree with a partner".
"""

from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.day_names import billing_today, resolve_days, today_in
from ledgerd.cli.common.options import Json, Nodes, Token, TokenFile, expand_option_classes
from ledgerd.cli.settle.billing_options import BillingOptions, describe_billing
from ledgerd.cli.settle.product_options import ProductOptions
from ledgerd.rating.periods import format_day

if TYPE_CHECKING:
    from collections.abc import Callable

    from ledger.partner_references import ReferenceSecret
    from ledger.state_entries import AgreementEntry
    from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
    from ledgerd.carrier.settlement.agreements.proposal import DraftOffer
    from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedOffer
    from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
    from ledgerd.carrier.settlement.statements.shared_accounts import Accounts, SharedAccounts

app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Agree with a partner on rates and terms.")

Partner = Annotated[str, typer.Argument(metavar="PARTNER", help="The other carrier's name on the chain.")]
_STATES = {
    "open": "",
    "void": ": void, because another offer was accepted",
    "earlier": ": predates the latest agreement",
}
"""What ``show`` prints after an offer, where it is not the name of the state."""


@dataclass(frozen=True, slots=True)
class SettlementOptions:
    """Options for the member's keys, the settlement directory, and the node."""

    submit_key: Annotated[
        Path, typer.Option(envvar="LEDGER_SETTLE_SUBMIT_KEY", help="Your submit key file (PEM), used to sign messages.")
    ]
    member_secret: Annotated[
        Path, typer.Option(envvar="LEDGER_SETTLE_MEMBER_SECRET", help="File containing your member secret.")
    ]
    key: Annotated[
        Path | None,
        typer.Option(
            "--governance-key",
            envvar="LEDGER_SETTLE_KEY",
            help="Your governance key file (PEM), used to sign agreements.",
        ),
    ] = None
    folder: Annotated[
        Path,
        typer.Option(envvar="LEDGER_SETTLE_FOLDER", help="Directory in which keys, links and messages are stored."),
    ] = Path("ledger-settle")
    node: Nodes = None
    token: Token = ""
    token_file: TokenFile = ""

    def open(self, *, signs: bool = False) -> Accounts:
        """Return a client for this member. signs: whether it needs the govern key. Raises ConfigError."""
        from ledger.errors import ConfigError
        from ledgerd.base.runtime.keyfile import read_key, read_secret
        from ledgerd.carrier.settlement.statements.shared_accounts import open_accounts
        from ledgerd.cli.common.options import make_clients
        from ledgerd.governance.governance import TransactionSubmitter, wait_for_last_votes

        if signs and self.key is None:
            raise ConfigError(
                "this command requires the governance key", where="--governance-key", hint="Specify the key's PEM file"
            )
        submit = read_key(self.submit_key, is_dev=True)
        clients = make_clients(self.node, self.token, self.token_file)
        known = clients[0].get("/v1/keys")["keys"]
        member_id = next((each["member_id"] for each in known if each["key_id"] == submit.key_id.hex()), None)
        if member_id is None:
            raise ConfigError("this key is not registered on the chain", where="--submit-key", actual=submit.key_id)
        wait_for_last_votes(clients[0])
        # The govern key is usually offline.
        govern = read_key(self.key, is_dev=True) if signs and self.key is not None else submit
        submit_signer = TransactionSubmitter(clients, submit, member_id=member_id)
        govern_signer = TransactionSubmitter(clients, govern, member_id=member_id)
        return open_accounts(govern_signer, submit_signer, self.folder, read_secret(self.member_secret))

    def open_shared(self, partner: str = "", *, signs: bool = False) -> SharedAccounts:
        """Like ``open``, for a step that needs the partner. Raises ConfigError for an own account."""
        from ledgerd.carrier.settlement.statements.shared_accounts import require_shared

        return require_shared(self.open(signs=signs), partner)

    def find_home(self) -> Path:
        """Return the carrier's directory, in which the folder is ``chains/NAME/settlement``. Raises ConfigError."""
        from ledger.errors import ConfigError
        from ledgerd.setup.carrier_location import is_initialised

        home = self.folder.absolute().parent.parent.parent
        if not is_initialised(home):
            hint = "Separate services have no books, and no partners without ledgerd"
            raise ConfigError("this command requires a carrier's directory", where=str(self.folder), hint=hint)
        return home


@dataclass(frozen=True, slots=True)
class SettlementOptionsWithJson(SettlementOptions):
    """Options of the commands that can also print JSON."""

    as_json: Json = False


def add_settlement_options(function: Callable[..., None]) -> Callable[..., None]:
    """Return a command with an option for each field of its parameter ``at``.

    A parameter ``period`` receives dates in place of ``today`` and ``yesterday``.
    Files that root creates in the folder ``at.folder`` get the folder's owner, because the service has to read them.
    """

    @wraps(function)
    def command(*, at: SettlementOptions, **options: Any) -> None:
        with keep_owner(at.folder):
            if "period" in options:
                options["period"] = resolve_days(
                    options["period"], lambda: billing_today(at.open(), options["partner"])
                )
            function(at=at, **options)

    return expand_option_classes(command)


def _add_command(function: Any) -> Any:
    return app.command(function.__name__)(add_settlement_options(function))


@_add_command
def mailbox(at: SettlementOptionsWithJson) -> None:
    """Publish a mailbox, so that others can send you offers. The propose command does this automatically.

    Example: ledgerctl agreement mailbox
    """
    settlement = at.open_shared(signs=True)
    is_new = settlement.publish_mailbox_key()
    _print_result(
        at,
        {"member_id": settlement.member_id, "is_new": is_new},
        "Your mailbox is open: others can send you offers." if is_new else "Your mailbox is already open.",
    )


@_add_command
def propose(
    member: Partner,
    at: SettlementOptionsWithJson,
    decks: ProductOptions,
    billing: BillingOptions,
    currency: Annotated[str, typer.Option(help="Currency, e.g. EUR, if the rate decks do not state it.")] = "",
    first: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="DATE",
            help="First day, e.g. 2027-01-04 or yesterday. [default: that of the oldest held call, else tomorrow]",
        ),
    ] = "",
    talk_tolerance: Annotated[int, typer.Option(help="Tolerance for call durations, in seconds.", min=0, max=60)] = 2,
    clock_tolerance: Annotated[
        int, typer.Option(help="Tolerance for clock differences, in seconds.", min=0, max=3600)
    ] = 300,
    dispute_days: Annotated[int, typer.Option(help="Days to dispute a statement; not enforced.", min=1, max=365)] = 30,
    answer_days: Annotated[int, typer.Option(help="Days allowed for each response in a dispute.", min=1, max=366)] = 30,
    unanswered: Annotated[
        Literal["accepted", "dropped"], typer.Option(help="What happens to a claim that is not answered in time.")
    ] = "dropped",
    arbiter: Annotated[
        str, typer.Option(metavar="KEY", help="Public key of the arbiter who may decide disputes.")
    ] = "",
    valid_days: Annotated[int, typer.Option(help="Days until the offer expires.", min=1, max=365)] = 14,
    timezone: Annotated[
        str, typer.Option(help="Time zone for time-of-day rates. [default: derived from the currency]")
    ] = "",
    holiday: Annotated[
        list[str] | None, typer.Option(metavar="YYYY-MM-DD", help="A day billed at weekend rates.")
    ] = None,
) -> None:
    """Offer terms and rates to another carrier. Only the two of you can read the offer.

    Example: ledgerctl agreement propose beta --prices rates.csv --from yesterday
    """
    from dataclasses import asdict

    from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
    from ledgerd.setup.founding import parse_public_key

    terms = ProposedTerms(
        first_day=resolve_days(first, lambda: today_in(billing.billing_timezone, "billing_timezone")),
        currency=currency,
        talk_tolerance=talk_tolerance,
        clock_tolerance=clock_tolerance,
        dispute_days=dispute_days,
        answer_days=answer_days,
        unanswered=unanswered,
        arbiter=parse_public_key(arbiter, where="--arbiter").hex() if arbiter else "",
        valid_days=valid_days,
        timezone=timezone,
        holidays=tuple(holiday or ()),
        **asdict(billing),
    )
    settlement = at.open_shared(member, signs=True)
    _send_offer(at, settlement, _draft_offer(settlement, member, terms, decks))


def _draft_offer(settlement: SettlementClient, member: str, terms: ProposedTerms, decks: ProductOptions) -> DraftOffer:
    from ledgerd.carrier.settlement.agreements.proposal import draft_offer
    from ledgerd.carrier.settlement.messages.held_calls import oldest_held_ms

    held_since_ms = None if terms.first_day else oldest_held_ms(settlement, member)
    return draft_offer(
        settlement.member_id,
        member,
        terms,
        prices=decks.prices,
        their_prices=decks.their_prices,
        held_since_ms=held_since_ms,
        product_prices=decks.our_products(),
        their_product_prices=decks.their_products(),
    )


def _send_offer(at: SettlementOptionsWithJson, settlement: SettlementClient, draft: DraftOffer) -> None:
    from ledger.readable_json import to_readable
    from ledgerd.carrier.settlement.agreements.proposal import send_offer
    from ledgerd.carrier.settlement.agreements.views import describe_charges, describe_draft, warn_of_backdated_draft

    for note in (*draft.notes, *warn_of_backdated_draft(settlement, draft)):
        typer.echo(f"Note: {note}.", err=True)
    offer = send_offer(settlement, draft)
    member = draft.partner
    name = offer.terms.hex()[:16]
    _print_result(
        at,
        {"member_id": settlement.member_id, "with": member, "offer": to_readable(offer)},
        (f"Offered to {member}: agreement {offer.number} starting {format_day(offer.first_day)}, terms {name}."),
        *describe_charges(describe_draft(settlement, draft)),
        f"The offer is valid for {draft.valid_days} days. {member} can accept it in the browser, or with:",
        f"  ledgerctl agreement accept {settlement.member_id} {name}",
    )


@_add_command
def accept(
    member: Partner,
    terms: Annotated[str, typer.Argument(help="The offer's terms ID, as listed by show; at least the first 8 digits.")],
    at: SettlementOptionsWithJson,
) -> None:
    """Accept another carrier's offer. This records the agreement on the chain.

    Example: ledgerctl agreement accept beta 5d01c2a7
    """
    from ledgerd.carrier.settlement.agreements.views import describe_charges, describe_offer

    settlement = at.open_shared(member, signs=True)
    entry = settlement.accept_offer(member, terms)
    details = describe_offer(settlement, member, entry.terms.hex())
    _print_result(
        at,
        _entry_to_json(settlement.member_id, member, entry),
        f"Agreement {entry.number} with {member} applies from {format_day(entry.first_day)}.",
        *(() if details is None else describe_charges(details)),
        *_describe_link_file(settlement),
    )


@_add_command
def decline(
    member: Partner,
    terms: Annotated[str, typer.Argument(help="The offer's terms ID, as listed by show; at least the first 8 digits.")],
    at: SettlementOptionsWithJson,
    words: Annotated[str, typer.Option("--comment", help="Comment for the partner.")] = "",
) -> None:
    """Decline another carrier's offer, and notify that carrier.

    Example: ledgerctl agreement decline beta 5d01c2a7 --comment "The mobile rates are too high"
    """
    from ledgerd.carrier.settlement.agreements.offers import decline_offer

    settlement = at.open_shared(member)
    digest = decline_offer(settlement, member, terms, comment=words, actor="").hex()
    facts = {"member_id": settlement.member_id, "with": member, "declined": digest}
    _print_result(at, facts, f"Declined the offer from {member}, terms {digest[:16]}.")


@_add_command
def end(member: Partner, at: SettlementOptionsWithJson) -> None:
    """End an agreement today. It still applies to calls up to the end date.

    Example: ledgerctl agreement end beta
    """
    settlement = at.open_shared(member, signs=True)
    entry = settlement.end_agreement(member)
    _print_result(
        at,
        _entry_to_json(settlement.member_id, member, entry),
        f"Agreement {entry.number} with {member} ended; its last day is {format_day(entry.last_day or 0)}.",
    )


@_add_command
def show(
    member: Partner,
    at: SettlementOptionsWithJson,
    save: Annotated[
        Path | None, typer.Option(metavar="DIR", help="Write the rate decks to this directory as CSV.")
    ] = None,
) -> None:
    """Show the agreement with another carrier, and all offers with their terms.

    Example: ledgerctl agreement show beta
    """
    from ledgerd.base.runtime.count_format import format_count
    from ledgerd.carrier.settlement.agreements.offer_history import read_offers
    from ledgerd.carrier.settlement.agreements.views import warn_of_backdated_offer
    from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
    from ledgerd.cli.common.output import print_json

    settlement = at.open()
    if isinstance(settlement, SharedAccounts):
        settlement.update_reference_keys_with(member)
    entry, mail = read_offers(settlement, member)
    if entry is None:
        settlement.check_member(member)
    if save is not None:
        _save_prices(save, settlement.member_id, member, mail)
    if at.as_json:
        print_json(_agreement_to_json(settlement.member_id, member, entry, mail))
        return
    typer.echo(_describe_agreement(member, entry))
    if entry is not None and entry.last_day is None:
        for line in _describe_link_file(settlement):
            typer.echo(line)
    if said := _reference_key_deletion_days(settlement.member_id, member, mail):
        asked = said["asked_before"]
        confirmed = said["confirmed_before"]
        has_done = (
            f"{member} has deleted the link keys for days before {confirmed}"
            if confirmed
            else f"{member} has not confirmed the deletion"
        )
        typer.echo(
            f"You asked {member} to delete the link keys for days before {asked}; {has_done}."
            if asked
            else f"{has_done}."
        )
    for found in mail.offers:
        _print_offer(settlement.member_id, member, found, mail, entry)
        for note in warn_of_backdated_offer(settlement, member, found):
            typer.echo(f"Note: {note}.")
    if mail.unread:
        unread = format_count(mail.unread, "message")
        typer.echo(
            f"{unread} could not be read. Either the mailbox key is not in {at.folder}, or the messages are damaged."
        )


@_add_command
def forget(
    before: Annotated[str, typer.Option(metavar="DATE", help="Delete the keys for days before this date (UTC).")],
    at: SettlementOptionsWithJson,
    is_dry: Annotated[bool, typer.Option("--dry-run", help="Show the consequences without changing anything.")] = False,
) -> None:
    """Delete the link keys for past days, and ask partners to do the same. This cannot be undone.

    Example: ledgerctl agreement forget --before 2026-07-01 --dry-run
    """
    import sys

    from ledgerd.base.runtime.keyfile import read_secret
    from ledgerd.carrier.billing.terms.entered_terms import parse_day
    from ledgerd.carrier.settlement.agreements.reference_key_deletion import delete_reference_keys
    from ledgerd.carrier.settlement.messages.key_store import KeyStore

    key_store = KeyStore(at.folder, read_secret(at.member_secret))
    day = parse_day(resolve_days(before), "--before")
    links = key_store.read_reference_keys()
    _check_keys_are_unused(links, day, before)
    partners = sorted({link.member_id for link in links})
    costs = _describe_deletion_consequences(at, partners, day)
    for line in costs or (["All calls on these days are settled."] if is_dry else []):
        typer.echo(line, err=True)
    if is_dry:
        return
    if costs and sys.stdin.isatty():
        typer.confirm("Delete these link keys?", abort=True, err=True)
    delete_reference_keys(key_store, day)
    asked, problems = _request_reference_key_deletion(at, partners, day)
    _print_result(
        at,
        {"before": format_day(day), "links": str(key_store.links), "asked": asked, "not_asked": problems},
        f"Deleted the link keys for days before {format_day(day)} from {key_store.links}.",
        "Copy this file to your agents, and delete its backups.",
        *(f"{partner} was asked to do the same; check with agreement show {partner}." for partner in asked),
        *(
            f"Could not ask {partner} to do the same, so run this command again: {why}"
            for partner, why in problems.items()
        ),
    )


@app.command("export-keys")
@add_settlement_options
def export_keys(
    member: Partner, file: Annotated[Path, typer.Argument(help="The file to write.")], at: SettlementOptions
) -> None:
    """Write your link keys to a file for a partner that has lost them. Only that partner can decrypt it.

    Example: ledgerctl agreement export-keys beta beta.keys
    """
    from ledgerd.base.runtime.keyfile import write_private
    from ledgerd.carrier.settlement.agreements.key_transfer import export_link_keys

    data, numbers = export_link_keys(at.open_shared(member), member)
    write_private(file, data)
    typer.echo(f"Wrote the link keys of agreement {', '.join(map(str, numbers))} to {file}.")
    typer.echo(f"Send the file to {member}, then delete it.")


@app.command("import-keys")
@add_settlement_options
def import_keys(
    member: Partner, file: Annotated[Path, typer.Argument(help="The partner's file.")], at: SettlementOptions
) -> None:
    """Recover lost link keys from a file that the partner wrote with export-keys.

    Example: ledgerctl agreement import-keys beta alpha.keys
    """
    from ledgerd.base.runtime.keyfile import read_small_file
    from ledgerd.carrier.settlement.agreements.key_transfer import import_link_keys

    numbers = import_link_keys(at.open_shared(member), member, read_small_file(file, "link key file"), where=str(file))
    recovered = f"Recovered the link keys of agreement {', '.join(map(str, numbers))}."
    typer.echo(f"{recovered if numbers else 'You already have these link keys.'} You can now delete {file}.")


def _check_keys_are_unused(links: list[ReferenceSecret], day: int, before: str) -> None:
    """Raise ConfigError if agents still need the partner-reference keys of days before ``day``."""
    from ledger.errors import ConfigError

    latest = {link.member_id: link for link in sorted(links, key=lambda link: link.number)}
    going_on = sorted(link.member_id for link in latest.values() if link.last_day is None)
    if day > today_in() and going_on:
        raise ConfigError(
            "these keys are still needed for current and future calls",
            where="--before",
            expected=f"{format_day(today_in())} or earlier, while there is an agreement with {', '.join(going_on)}",
            actual=before,
            hint="To end an agreement, run ledgerctl agreement end",
        )


def _describe_deletion_consequences(at: SettlementOptionsWithJson, partners: list[str], day: int) -> list[str]:
    """Return sentences on the consequences of deleting the partner-reference keys of days before ``day``."""
    from ledger.errors import LedgerError
    from ledgerd.carrier.billing.sums.billing_totals import DestinationLine
    from ledgerd.carrier.service.account_api.database_socket import DatabaseRequest, request_database
    from ledgerd.carrier.settlement.agreements.reference_key_deletion import find_unsettled_calls

    def read(partner: str, first: int, last: int) -> list[DestinationLine]:
        return request_database(at.folder, DatabaseRequest(partner=partner, days=(first, last))).lines

    lines = []
    try:
        settlement = at.open() if partners else None
        for partner in partners:
            assert settlement is not None
            for one in find_unsettled_calls(settlement, partner, day, read, today=today_in()):
                days = " to ".join(dict.fromkeys(map(format_day, (one.first_day, one.last_day))))
                lines.append(f"Not settled with {partner}: {one.calls:,} calls ({days}).")
    except LedgerError as error:
        lines.append(f"Could not check whether all calls on these days are settled: {error.sentence()}")
    if lines:
        lines.append(
            "You can still agree on the balance for these calls. However, late records cannot be "
            "matched, you cannot prove to an arbiter which partner the calls were with, and a rebuilt "
            "database will not contain them."
        )
    return lines


def _request_reference_key_deletion(
    at: SettlementOptionsWithJson, partners: list[str], day: int
) -> tuple[list[str], dict[str, str]]:
    """Ask partners to delete their partner-reference keys of days before ``day``, as we do.

    Returns the partners that were asked, and the error for each partner that could not be asked.
    """
    from ledger.errors import LedgerError
    from ledgerd.carrier.settlement.agreements.reference_key_deletion import request_reference_key_deletion
    from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts

    asked = list[str]()
    problems = dict[str, str]()
    for partner in partners:
        try:
            # The partner of an own account has no keys.
            if isinstance(settlement := at.open(), SharedAccounts):
                request_reference_key_deletion(settlement, partner, day)
                asked.append(partner)
        except LedgerError as error:
            problems[partner] = error.sentence()
    return asked, problems


# -- what is read and shown ----------------------------------------------------------------------------------------


def _save_prices(folder: Path, own: str, other: str, mail: Correspondence) -> None:
    """Write the rate decks of all offers as CSV."""
    from ledgerd.carrier.settlement.agreements.views import deck_files
    from ledgerd.cli.common.output import write_new_file

    folder.mkdir(parents=True, exist_ok=True)
    for received in mail.offers:
        for name, text in deck_files(own, other, received, mail).items():
            path = folder / f"{name}-{received.offered.offer.terms.hex()[:16]}.csv"
            write_new_file(str(path), text, force=True)
            typer.echo(f"{path}: {len(text.splitlines()) - 1:,} rates")


def _print_result(at: SettlementOptionsWithJson, facts: dict[str, Any], *sentences: str) -> None:
    """Print facts as JSON, or as sentences."""
    from ledgerd.cli.common.output import print_json

    if at.as_json:
        print_json(facts)
        return
    for sentence in sentences:
        typer.echo(sentence)


def _describe_link_file(settlement: Accounts) -> list[str]:
    """Return what to do with the file of partner-reference keys; nothing in a carrier's directory."""
    links = settlement.key_store.links
    if (links.parent.parent / "chain.toml").exists():
        return []
    return [f"Copy {links} to your agents whenever it changes, and restart them."]


def _describe_agreement(member: str, entry: AgreementEntry | None) -> str:
    if entry is None:
        return f"You have no agreement with {member}."
    until = "" if entry.last_day is None else f", ended on {format_day(entry.last_day)}"
    return (
        f"Agreement {entry.number} with {member} from {format_day(entry.first_day)}{until}, terms "
        f"{entry.terms.hex()[:16]}."
    )


def _print_offer(
    own: str, member: str, received: ReceivedOffer, mail: Correspondence, entry: AgreementEntry | None
) -> None:
    from ledgerd.carrier.billing.formats.comments import comment_text
    from ledgerd.carrier.settlement.agreements.offered_decks import offered_decks
    from ledgerd.carrier.settlement.agreements.offers import offer_state
    from ledgerd.cli.common.formatting import format_time
    from ledgerd.cli.common.output import print_facts

    offer = received.offered.offer
    terms = received.offered.terms
    rules = offer.disputes
    billing = mail.billing_of(terms)
    currencies = mail.currencies_of(terms)
    each_currency = ", ".join(f"{name} {one}" for name, one in zip(sorted((own, member)), currencies, strict=True))
    rounding = "calls rounded up" if billing is not None and billing.rounding == "up" else "rounded half up"
    by, to = ("you", member) if received.sender == own else (member, "you")
    typer.echo("")
    state = offer_state(received, entry, mail)
    typer.echo(f"Offered by {by} to {to}, terms {offer.terms.hex()[:16]}{_STATES.get(state, f': {state}')}")
    reasons = [comment_text(step.words) for _, step in mail.steps_on(received) if step.step == "decline"]
    prices = {f"{name} charges": "nothing" for name in sorted((own, member))}
    for deck in offered_decks(own, member, received, mail):
        size = (
            f"{deck.missing:,} rates (not all received yet)"
            if deck.missing
            else f"{sum(1 for _ in deck.rates):,} rates"
        )
        product = f" for {deck.product}" if deck.product else ""
        prices[f"{deck.charged_by} charges{product}"] = f"{size}; {deck.conditions}" if deck.conditions else size
    print_facts(
        {
            "": {
                "agreement": offer.number,
                "from": format_day(offer.first_day),
                "can be accepted until": format_time(offer.expires_ms),
                **prices,
                "currency": terms.currency if len(set(currencies)) == 1 else each_currency,
                **({} if billing is None else describe_billing(billing)),
                "duration tolerance": f"{terms.talk_tolerance_ms / 1000:g} s",
                "clock tolerance": f"{terms.clock_tolerance_ms / 1000:g} s",
                "decimals (call, total)": f"{terms.call_places}, {terms.total_places}, {rounding}",
                "time to object to a statement": f"{terms.dispute_days} days, not enforced",
                "time to answer a dispute": f"{rules.answer_days} days, then the claim is {rules.silence.name.lower()}",
                "arbiter": rules.arbiter.hex() if rules.arbiter is not None else "none",
                **({"declined because": reasons[0]} if reasons and reasons[0] else {}),
            }
        }
    )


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
    from ledgerd.carrier.settlement.agreements.reference_key_deletion import reference_keys_deleted_before

    asked, confirmed = (reference_keys_deleted_before(mail, name) for name in (own, member))
    shown = [format_day(day) if day else None for day in (asked, confirmed)]
    return {"asked_before": shown[0], "confirmed_before": shown[1]} if asked or confirmed else None


def _entry_to_json(own: str, member: str, entry: AgreementEntry | None) -> dict[str, Any]:
    from ledger.readable_json import to_readable

    return {"member_id": own, "with": member, "agreement": to_readable(entry)}

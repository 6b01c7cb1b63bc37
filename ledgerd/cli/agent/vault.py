"""``ledgerctl vault``: shows, discloses and deletes private fields of records, or protects them by a legal hold.

Only one process can open a vault, so stop the node or agent that uses it before these commands.

Source: docs/operate/privacy.md.
"""

import dataclasses
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from ledger.cdr import record_key_of
from ledger.commitment import PRIVATE_FIELDS, PrivateField, check_field
from ledger.errors import ConfigError
from ledgerd.agent.dead_letters.erasure import ErasureTarget, MonthTarget, PartyTarget, RetentionTarget
from ledgerd.agent.sources.erasure.file_erasure import FileErasure
from ledgerd.audit.receipts.receipt_file import read_member_and_record
from ledgerd.audit.receipts.revealed_fields import RevealedField, add_revealed_fields, parse_private_fields
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.installation.last_run import PAUSE_MAX_MS, check_date
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls
from ledgerd.carrier.upkeep.erasures.stored_cdrs import StoredCdrs, UnfinishedCalls
from ledgerd.carrier.upkeep.erasures.subject_records import SubjectRecords
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.cli.agent.vault_dead_letters import (
    describe_dead_letters,
    describe_vault_erasure,
    open_dead_letters,
    print_shredding,
)
from ledgerd.cli.agent.vault_options import AgentOptions, RegionOption, VaultOptions, read_party
from ledgerd.cli.agent.vault_verify import verify_forgotten
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.options import Json, expand_option_classes
from ledgerd.cli.common.output import (
    escape_unprintable,
    print_facts,
    print_json,
    print_line,
    print_rows,
    read_file,
    write_private_file,
)
from ledgerd.client.receipt_file import RECEIPT_BYTES_MAX
from ledgerd.records.vault.dispute_holds import DisputeHold
from ledgerd.records.vault.key_files import end_of_month_ms, month_of
from ledgerd.records.vault.private_parts import LoggedErasure, PrivateView
from ledgerd.records.vault.retention import parse_retention
from ledgerd.records.vault.stored_spellings import stored_spellings
from ledgerd.records.vault.vault import Vault, VaultRow

app = command_group("Show, disclose or delete private fields, or place them on hold. Stop the agent first.")

Key = Annotated[
    str, typer.Argument(metavar="RECORD_KEY", help="Record key (32 hex digits), as shown by the API and vault find.")
]
Reason = Annotated[
    str,
    typer.Option(
        "--reason", help="Reason for the action. It is stored and displayed, so do not include phone numbers."
    ),
]
Who = Annotated[str, typer.Option("--by", help="Name of the person responsible.")]
RECORD_KEY_BYTES = 16
DISCLOSED_BYTES_MAX = 1024 * 1024

app.command("verify")(verify_forgotten)


@app.command()
@expand_option_classes
def show(key: Key, vault: VaultOptions, as_json: Json = False) -> None:
    """Show the private fields of a record, or why they were deleted."""
    with vault.open() as opened:
        record_key, view = _read_private_view(opened, key)
        place = opened.find([record_key])[record_key]
        is_held = opened.erasure.holds.is_held(record_key)
    facts: dict[str, Any] = {"record_key": key, "record": _record_place(place), "held": is_held}
    for name in PRIVATE_FIELDS:
        field = view.fields.get(name)
        facts[name] = _decode_text(field.value) if field is not None else _describe_deletion(view.erased[name])
    print_facts(facts, as_json=as_json)


@app.command()
@expand_option_classes
def disclose(
    key: Key,
    vault: VaultOptions,
    field: Annotated[str, typer.Option("--field", help="Field to disclose, e.g. caller, callee or call_id.")],
    receipt: Annotated[
        Path | None,
        typer.Option(
            "--receipt",
            metavar="FILE",
            help="Add the field to this receipt. With this option, --field also accepts several fields or 'all'.",
        ),
    ] = None,
) -> None:
    """Print one private field with its proof, as JSON for another carrier. The other fields stay hidden.

    With --receipt, the field is added to the record's receipt, which ledger-verify can check against the genesis file.
    """
    if receipt is not None:
        _add_fields_to_receipt(key, vault, field, receipt)
        return
    with vault.open() as opened:
        record_key, view = _read_private_view(opened, key)
        place = opened.find([record_key])[record_key]
    proven, path = view.prove(field)
    document = {
        "record_key": key,
        # The other carrier finds the commitment there.
        "record": _record_place(place),
        "field": field,
        "salt": proven.salt.hex(),
        "value": _decode_text(proven.value),
        # Platforms may report bytes that are not valid text.
        "value_hex": proven.value.hex(),
        "leaf_index": PRIVATE_FIELDS.index(field),
        "leaves": len(PRIVATE_FIELDS),
        "path": [step.hex() for step in path],
    }
    print_json(document)


def _add_fields_to_receipt(key: str, vault: VaultOptions, names: str, file: Path) -> None:
    """Add the private fields ``names`` of the record ``key`` to its receipt in ``file``.

    Raises ConfigError, FieldError, InvalidProof.
    """
    chosen = parse_private_fields(names)
    data = read_file(str(file), bytes_max=RECEIPT_BYTES_MAX)
    of_receipt = record_key_of(*read_member_and_record(data)).hex()
    if of_receipt != key:
        raise ConfigError("the receipt is for a different record", where=str(file), expected=key, actual=of_receipt)
    with vault.open() as opened:
        _, view = _read_private_view(opened, key)
    if names == "all":
        chosen = tuple(name for name in chosen if name in view.fields)
    write_private_file(file, add_revealed_fields(data, [RevealedField(*view.prove(name)) for name in chosen]))
    print_line(f"{file} shows {', '.join(chosen) or 'no fields: all of them were shredded'}")


@app.command("check")
def check_disclosed(
    file: Annotated[str, typer.Argument(metavar="FILE", help="Output of vault disclose; - for standard input.")],
    commitment: Annotated[str, typer.Option("--commitment", help="The record's party_commitment, from the chain.")],
) -> None:
    """Verify a field disclosed by another carrier against the record on the chain. Does not require a vault."""
    try:
        document = msgspec.json.decode(read_file(file, bytes_max=DISCLOSED_BYTES_MAX))
        parts = [document["field"], bytes.fromhex(document["salt"]), bytes.fromhex(document["value_hex"])]
        field = msgspec.convert(parts, PrivateField)
        said = document["value"]
        path = [bytes.fromhex(step) for step in document["path"]]
        root = bytes.fromhex(commitment)
    except msgspec.MsgspecError, KeyError, TypeError, AttributeError, ValueError:
        raise ConfigError("invalid disclosure", where=file, expected="the output of vault disclose") from None
    check_field(field, path, root)
    text = _decode_text(field.value)
    if said != text:
        raise ConfigError(
            "the disclosed text does not match the disclosed bytes", where=file, expected="the output of vault disclose"
        )
    # Somebody else wrote it: no escape sequences for this terminal.
    print_line(f"{field.name} matches the record: {escape_unprintable(text)}")


@app.command()
@expand_option_classes
def find(
    vault: VaultOptions,
    subject: Annotated[str, typer.Option("--subject", help="Phone number or URI; - to read it from standard input.")],
    region: RegionOption = "",
) -> None:
    """List the records of a phone number or URI."""
    party = read_party(subject, region)
    with vault.open() as opened:
        found = [one for each in stored_spellings(opened, party, region) for one in opened.records_of(each)]
    print_rows(
        [{"record_key": key.hex(), "period": period} for key, period in found], empty=_no_records_message(party, region)
    )


@app.command()
@expand_option_classes
def shred(
    vault: VaultOptions,
    agent: AgentOptions,
    reason: Reason,
    subject: Annotated[
        str, typer.Option("--subject", help="Phone number or URI; - to read it from standard input.")
    ] = "",
    period: Annotated[str, typer.Option("--period", help="Month to delete, e.g. 2026-11.")] = "",
    is_dry: Annotated[bool, typer.Option("--dry-run", help="Only show what would be deleted.")] = False,
    as_json: Json = False,
) -> None:
    """Permanently delete the private fields and dead letters of a person or a month.

    Example: ledgerctl vault shred --subject +442071838750 --reason "request 17" --dry-run --vault vault
    --member-secret secret

    Records under a hold are deleted when the hold is released.
    """
    if bool(subject) == bool(period):
        raise ConfigError("exactly one of these options is required", where="--subject or --period")
    config = agent.load()
    party = read_party(subject, config.region) if subject else ""
    if period:
        end_of_month_ms(period)
    target = PartyTarget(party) if party else MonthTarget(period)
    with vault.open() as opened:
        letters = open_dead_letters(opened, vault.vault, agent)
        found = SubjectRecords.find(opened, party, config.region) if party else None
        routed = letters.find_held_calls(target, opened).erasable
        held = [call for call in routed if not call.waits_for]
        # Counted first, because this fails while an agent uses the spool.
        left = UnfinishedCalls(
            spooled_documents=letters.count_spooled_cdrs(target),
            waiting_documents=letters.count_incomplete_calls(target, opened),
            mirrored_calls=letters.count_mirrored_calls(target),
            undelivered_calls=len(routed) - len(held),
        )
        files = FileErasure(MentionFinder(party, config.region), is_dry_run=is_dry)
        files.visit(config.watch)
        has_other_data = held or any(dataclasses.astuple(left)) or files.erased or files.left
        if held and not is_dry:
            HeldCalls(opened).erase(held)
        if found and not (found.exist or has_other_data or _has_letters(letters, target)):
            if not is_dry:
                # The number may be in a dropped dead letter, for example.
                letters.purge(now_ms())
            # A typing error must not look like a deletion.
            hint = "Nothing was deleted. This person's data may have been deleted already"
            raise ConfigError(_no_records_message(party, config.region), where="--subject", hint=hint)
        if is_dry:
            records, on_hold = found.preview() if found else opened.erasure.preview_erasure(period=period)
            kind = "subject" if found else "period"
            done = LoggedErasure(0, kind, period, reason, now_ms(), is_done=False, records=records, held=on_hold)
            report = letters.find(target)
        elif found:
            done = found.erase(reason, now_ms())
            report = letters.shred(target, now_ms())
        else:
            done = opened.erasure.erase_month(period, reason=reason, now_ms=now_ms())
            report = letters.shred(target, now_ms())
    trunks = found.trunks if found else 0
    print_shredding(done, letters, report, left, is_dry=is_dry, as_json=as_json, held_calls=len(held), trunks=trunks)
    if party and config.partners and not as_json:
        print_line(
            "the link keys shared with your partners can still reveal whether a call involved this number; "
            "to delete them, run ledgerctl agreement forget (see docs/operate/privacy.md)"
        )
    _report_files(files, as_json=as_json)


def _report_files(files: FileErasure, *, as_json: bool) -> None:
    """Print what became of the watched files, and end with status 1 if any still has the data."""
    verb = "would be" if files.is_dry_run else "were"
    lines = [
        f"watch {name}: the person's rows {verb} erased from {format_count(count, 'file')}"
        for name, count in files.erased.items()
    ]
    for line in (*lines, *files.notes, *(f"LEFT {line}" for line in files.left)):
        typer.echo(escape_unprintable(line), err=as_json)
    if files.left and not files.is_dry_run:
        raise typer.Exit(1)


def _has_letters(letters: StoredCdrs, target: ErasureTarget) -> bool:
    """Return whether an open dead letter has data of a person."""
    found = letters.find(target)
    return bool(found.shredded or found.held or found.undecided)


@app.command()
@expand_option_classes
def log(vault: VaultOptions, as_json: Json = False) -> None:
    """List all deletions of private data, oldest first, with time, reason and record count."""
    with vault.open() as opened:
        done = opened.erasure.logged_erasures()
    if as_json:
        print_json([dataclasses.asdict(one) for one in done])
    else:
        rows = [
            {
                "when": format_time(one.time_ms),
                "what": f"{one.kind} {one.what}".rstrip(),
                "records": one.records,
                "held": one.held,
                "reason": one.reason,
            }
            for one in done
        ]
        print_rows(rows, empty="nothing has been shredded")


@app.command()
@expand_option_classes
def hold(
    vault: VaultOptions,
    reason: Reason,
    who: Who,
    records: Annotated[list[str] | None, typer.Option("--record", help="Record key; may be repeated.")] = None,
    subjects: Annotated[
        list[str] | None, typer.Option("--subject", help="Phone number or URI; may be repeated.")
    ] = None,
    period: Annotated[str, typer.Option("--period", help="A month, or a range such as 2026-09..2026-11.")] = "",
    region: RegionOption = "",
) -> None:
    """Protect disputed records from deletion until the hold is released."""
    with vault.open() as opened:
        placed = opened.erasure.holds.place(
            reason=reason,
            who=who,
            now_ms=now_ms(),
            records=[_parse_record_key(key) for key in records or ()],
            subjects=[
                party
                for subject in subjects or ()
                for party in stored_spellings(opened, read_party(subject, region), region, is_exact=True)
            ],
            periods=parse_months(period, "--period") if period else (),
        )
    print_line(f"hold {placed.number} is in force")


@app.command()
@expand_option_classes
def holds(vault: VaultOptions, as_json: Json = False) -> None:
    """List all holds, including released ones."""
    with vault.open() as opened:
        placed = opened.erasure.holds.all_holds()
    if as_json:
        print_json([dataclasses.asdict(one) for one in placed])
    else:
        print_rows([_hold_row(one) for one in placed], empty="no holds")


@app.command()
@expand_option_classes
def release(
    number: Annotated[int, typer.Argument(metavar="HOLD", help="Hold number, as shown by vault holds.")],
    vault: VaultOptions,
    agent: AgentOptions,
    who: Who,
) -> None:
    """Release a hold and carry out any deletions that it was blocking."""
    with vault.open() as opened:
        opened.erasure.holds.release(number, who=who, now_ms=now_ms())
        gone = open_dead_letters(opened, vault.vault, agent).shred_after_hold(now_ms())
    print_line(f"hold {number} is released")
    for id_ in gone:
        print_line(f"dead letter {id_} deleted")


@app.command()
@expand_option_classes
def retention(
    vault: VaultOptions,
    agent: AgentOptions,
    days: Annotated[
        int | None,
        typer.Option("--days", help="Days to keep private fields after the end of their month; 0 keeps them forever."),
    ] = None,
    keep: Annotated[
        str,
        typer.Option(
            "--keep",
            help='Retention period: "18 months", "2 years", "bill" (until billed), "6 months, bill" or "forever".',
        ),
    ] = "",
    bill: Annotated[
        str, typer.Option("--billed", help="Months for which billing is final, e.g. 2026-11 or 2026-09..2026-11.")
    ] = "",
    apply: Annotated[
        bool, typer.Option("--apply", help="Delete the months whose retention period has expired.")
    ] = False,
    today: Annotated[
        datetime | None,
        typer.Option(
            metavar="DATE",
            formats=["%Y-%m-%d"],
            help="Today's date, as YYYY-MM-DD. Confirms the clock if the vault has been unused for over a week.",
        ),
    ] = None,
) -> None:
    """Show or set how long private fields and dead letters are kept; with --apply, delete older ones."""
    if keep and days is not None:
        raise ConfigError("conflicting retention options", where="--days", expected="either --days or --keep")
    lines: list[str] = []
    with vault.open() as opened:
        if keep:
            opened.erasure.set_retention(parse_retention(keep, "--keep"))
        elif days is not None:
            opened.erasure.set_retention(parse_retention(f"{days} days", "--days") if days else None)
        if bill:
            opened.erasure.mark_bills_final(parse_months(bill, "--billed"))
        kept = opened.erasure.retention
        time_ms = now_ms()
        due = opened.erasure.expired_months(time_ms)
        done = []
        if kept:
            letters = open_dead_letters(opened, vault.vault, agent)
            target = RetentionTarget(kept, time_ms)
            report = letters.find(target)
            if apply:
                if due or report.shredded:
                    _check_clock(opened, time_ms, today)
                done = opened.erasure.apply_retention(time_ms)
                report = letters.shred(target, time_ms)
            if letters.spool is not None and (report.shredded or report.held):
                lines = describe_dead_letters(letters, report, 0, is_dry=not apply)
    print_line(f"private fields are kept {kept.describe('their', 'for ') if kept else 'forever'}")
    for one in done:
        print_line(describe_vault_erasure(one))
    if not apply:
        print_line(f"due for deletion: {', '.join(due)}" if due else "nothing is due for deletion")
    for line in lines:
        print_line(line)


def _check_clock(vault: Vault, time_ms: int, today: datetime | None) -> None:
    """Raise ConfigError if the clock is far ahead of the chain's last known time, unless ``today`` confirms it."""
    if today is not None:
        check_date(today, time_ms)
        vault.erasure.note_confirmed_time(time_ms)
    confirmed_ms = vault.erasure.confirmed_time_ms
    if confirmed_ms is not None and time_ms - confirmed_ms > PAUSE_MAX_MS:
        raise ConfigError(
            f"nothing was deleted: the clock shows {format_time(time_ms)}, but the latest time that a chain has "
            f"confirmed for this vault is {format_time(confirmed_ms)}",
            where="--apply",
            hint="Correct the clock. If it is right, add --today with today's date",
        )


def parse_months(text: str, option: str) -> list[str]:
    """Return the months in ``2026-09`` or ``2026-09..2026-11``. Raises ConfigError, which names the option."""
    first, dots, last = text.partition("..")
    try:
        next_ms = end_of_month_ms(first)
        end_ms = end_of_month_ms(last if dots else first)
    except ConfigError:
        expected = "a month such as 2026-11, or a range such as 2026-09..2026-11"
        raise ConfigError("invalid month or range", where=option, expected=expected, actual=text) from None
    if next_ms > end_ms:
        raise ConfigError("the range ends before it starts", where=option, actual=text)
    months = [first]
    while next_ms < end_ms:
        months.append(month_of(next_ms))
        next_ms = end_of_month_ms(months[-1])
    return months


def _read_private_view(vault: Vault, key: str) -> tuple[bytes, PrivateView]:
    record_key = _parse_record_key(key)
    view = vault.private_view(record_key)
    if view is None:
        raise ConfigError("the vault has no private fields for this record", where="RECORD_KEY", actual=key)
    return record_key, view


def _parse_record_key(text: str) -> bytes:
    try:
        key = bytes.fromhex(text)
    except ValueError:
        key = b""
    if len(key) != RECORD_KEY_BYTES:
        raise ConfigError("invalid record key", where="RECORD_KEY", expected=f"{2 * RECORD_KEY_BYTES} hex digits")
    return key


def _no_records_message(party: str, region: str) -> str:
    """Return the message for a person without records."""
    text = f"no records found for this subject, normalised as: {party}"
    return text if region else f"{text}. If the platform writes national numbers, specify their country with --region"


def _hold_row(hold: DisputeHold) -> dict[str, Any]:
    until = (
        f"released {format_time(hold.released_ms)} by {hold.released_by}"
        if hold.released_ms is not None
        else "in force"
    )
    return {
        "hold": hold.number,
        "since": format_time(hold.since_ms),
        "who": hold.who,
        "targets": hold.targets,
        "state": until,
        "reason": hold.reason,
    }


def _describe_deletion(shredding: LoggedErasure | None) -> str:
    if shredding is None:
        return "(unreadable: the key is missing, although this vault has no record of shredding it)"
    if shredding.kind == "subject":
        return f"(shredded: {shredding.reason})"
    return f"(shredded on {format_time(shredding.time_ms)[:10]}: {shredding.reason})"


def _record_place(row: VaultRow) -> str | None:
    """Return TXID/INDEX of a record; None if it is not on the ledger yet."""
    return f"{row.tx_id.hex()}/{row.index}" if row.tx_id is not None else None


def _decode_text(value: bytes) -> str:
    return value.decode("utf-8", "backslashreplace")

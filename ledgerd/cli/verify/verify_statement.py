"""``ledger-verify statement``: checks a statement that is based on one carrier's records.

Source: docs/settle/own-statements.md, "The statement".
"""

from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ledger.errors import ConfigError, InvalidProof, LedgerError, StoreError
from ledgerd.audit.unchecked import name_unchecked
from ledgerd.cli.verify.subcommands import GenesisFile, JsonFile
from ledgerd.cli.verify.target_detection import NOT_OK, OK, UNREADABLE, load_genesis
from ledgerd.cli.verify.trust_anchor import check_chain_id, expected_chain_id
from ledgerd.cli.verify.verdict import print_verdict

if TYPE_CHECKING:
    from zipfile import ZipFile

    from cryptography.x509 import Certificate

    from ledgerd.audit.statements.verify import StatementFacts

TimestampCa = Annotated[
    Path | None, typer.Option(metavar="FILE", help="The root certificates of time-stamping authorities (PEM).")
]


def statement(
    file: Annotated[str, typer.Argument(help="The statement's ZIP file.")],
    genesis: GenesisFile = None,
    json_file: JsonFile = None,
    earlier: Annotated[
        list[str] | None,
        typer.Option(metavar="FILE", help="An earlier statement, to check for gaps and double billing. Repeatable."),
    ] = None,
    timestamp_ca: TimestampCa = None,
    signed_only: Annotated[
        bool, typer.Option("--signed-only", help="Reject the format of release 1.2.0, instead of giving no verdict.")
    ] = False,
) -> None:
    """Check the signature, calls, prices and totals of a statement.

    To confirm the issuer, pass an earlier statement, or the chain ID or genesis file from the first one.

    Example: ledger-verify statement february.zip --earlier january.zip
    """
    import msgspec

    from ledgerd.audit.statements.series import check_series
    from ledgerd.audit.statements.verdict import describe_statement, list_unchecked
    from ledgerd.audit.statements.verify import verify_statement

    trusted = load_genesis(None, file, genesis) if genesis else None
    authorities = read_certificates(timestamp_ca) if timestamp_ca else []
    with ExitStack() as stack:
        archives = {name: stack.enter_context(_open_archive(name)) for name in [*(earlier or ()), file]}
        verified = []
        current = file
        try:
            for current in earlier or ():
                verified.append(verify_statement(archives[current], trusted))  # noqa: PERF401 - errors name the file
            current = file
            latest = verify_statement(archives[file], trusted, authorities)
            check_chain_id(latest.facts.chain_id)
            _check_order(latest.facts, [each.facts for each in verified], file)
            series = check_series(latest, verified)
            is_signed = latest.facts.statement is not None
            if signed_only and not is_signed:
                raise InvalidProof("the statement is not signed")
        except StoreError, _WrongOrder:
            # A full disk, or the order of the arguments, says nothing about the statement.
            raise
        except LedgerError as error:
            report = {"ok": False, "file": current, "field": error.where, "what": error.what}
            line = f"NOT OK: {current}: {error.sentence()}"
            raise typer.Exit(print_verdict(NOT_OK, line, report, json_file)) from None
    is_pinned = trusted is not None or bool(expected_chain_id())
    verdict, *details = describe_statement(latest.facts, series, is_pinned=is_pinned)
    unchecked = list_unchecked(latest.facts, series, is_pinned=is_pinned, has_authorities=bool(authorities))
    lines = [verdict + name_unchecked(unchecked), *details]
    report = {"ok": is_signed, "is_signed": is_signed, **msgspec.to_builtins(latest.facts), **series._asdict()}
    # Anyone can write an unsigned statement with any amount.
    status = OK if is_signed else UNREADABLE
    raise typer.Exit(print_verdict(status, "\n  ".join(lines), report | {"not_checked": unchecked}, json_file))


def statement_page(file: Annotated[str, typer.Argument(help="The HTML file to write.")]) -> None:
    """Write a web page that verifies statements offline.

    Example: ledger-verify statement-page verify.html
    """
    from ledgerd.audit.statements.page import render_verifier_page
    from ledgerd.cli.common.output import write_new_file

    write_new_file(file, render_verifier_page(), force=False, is_private=False)
    typer.echo(f"{file}: open it in a browser, and drop a statement on it")


class _WrongOrder(ConfigError):
    """A statement that was given as an earlier one is not."""


def _check_order(latest: StatementFacts, earlier: list[StatementFacts], file: str) -> None:
    for other in earlier:
        if latest.statement is None or other.statement is None or other.chain_id != latest.chain_id:
            continue
        if other.statement.number > latest.statement.number:
            problem = f"statement {other.statement.number} is not earlier than statement {latest.statement.number}"
            raise _WrongOrder(problem, where=file, hint="Pass the latest statement, and the others with --earlier")


def _open_archive(file: str) -> ZipFile:
    from zipfile import ZipFile

    from ledgerd.audit.statements.files import DESTINATIONS_FILE, GENESIS_FILE, PROOF_FILE, STATEMENT_FILE
    from ledgerd.audit.statements.verify import ARCHIVE_ERRORS

    try:
        archive = ZipFile(file)
    except ARCHIVE_ERRORS as error:
        raise ConfigError("cannot read the statement", where=file, actual=str(error)) from None
    # An archive with none of these is another kind of file, and not a damaged statement.
    if {STATEMENT_FILE, GENESIS_FILE, PROOF_FILE, DESTINATIONS_FILE}.isdisjoint(archive.namelist()):
        archive.close()
        raise ConfigError("this file is not a statement", where=file, hint="Pass the ZIP file with the proof")
    return archive


def read_certificates(path: Path) -> list[Certificate]:
    """Return the certificates in a PEM file. Raises ConfigError."""
    from cryptography.x509 import load_pem_x509_certificates

    try:
        return load_pem_x509_certificates(path.read_bytes())
    except OSError as error:
        raise ConfigError(f"cannot read the certificates: {error.strerror}", where=str(path)) from None
    except ValueError:
        raise ConfigError("invalid certificate file", where=str(path), expected="PEM format") from None

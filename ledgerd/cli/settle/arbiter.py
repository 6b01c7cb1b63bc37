"""``ledgerctl arbiter``: verifies the evidence of a dispute, and signs an award.

It needs no node, only the genesis file.

Source: docs/settle/disputes.md, "Ask an arbiter".
"""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

if TYPE_CHECKING:
    from ledgerd.audit.receipts.receipt import ReceiptFacts
    from ledgerd.carrier.settlement.disputes.arbitration import ProvedCall, VerifiedEvidence
    from ledgerd.carrier.settlement.messages.claims import CallSide

SHOWN_MAX: Final = 50


def arbiter(
    file: Annotated[
        Path, typer.Argument(help="Evidence file from one of the carriers, written by ledgerctl dispute evidence.")
    ],
    genesis: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="The chain's genesis file. [default: genesis.json in the current directory]"),
    ] = None,
    award: Annotated[
        str,
        typer.Option(
            metavar="AMOUNT", help="Decide the dispute by crediting this amount to the carrier that opened it."
        ),
    ] = "",
    key: Annotated[
        Path | None,
        typer.Option("--arbiter-key", metavar="FILE", help="With --award: your private key file (PEM)."),
    ] = None,
    words: Annotated[str, typer.Option("--comment", help="Your reasons, which both carriers can read.")] = "",
    out: Annotated[
        Path | None, typer.Option(metavar="FILE", help="File to write the award to. [default: award.json]")
    ] = None,
) -> None:
    """Verify and show the evidence in a dispute. With --award, decide the dispute.

    Example: ledgerctl arbiter evidence.json --award 0.80 --arbiter-key arbiter.pem --comment "Half each"
    """
    from ledger.errors import ConfigError
    from ledgerd.base.runtime.keyfile import read_key
    from ledgerd.carrier.billing.formats.comments import normalize_comment
    from ledgerd.carrier.settlement.disputes.arbitration import (
        decode_evidence,
        encode_award,
        sign_award,
        verify_evidence,
    )
    from ledgerd.carrier.settlement.disputes.evidence import EVIDENCE_BYTES_MAX
    from ledgerd.cli.common.options import warn_unused_options
    from ledgerd.cli.common.output import escape_unprintable, print_line, read_file, write_new_file
    from ledgerd.cli.verify.auditor_files import trusted_genesis
    from ledgerd.rating.money import parse_amount

    if not award:
        warn_unused_options("it only applies with --award", {"--comment": words, "--out": out})
    elif key is None:
        raise ConfigError("a private key is required to sign the award", where="--arbiter-key", expected="a PEM file")
    evidence = decode_evidence(read_file(str(file), bytes_max=EVIDENCE_BYTES_MAX))
    verified = verify_evidence(evidence, trusted_genesis(genesis))
    for line in describe_dispute(verified):
        print_line(escape_unprintable(line))
    if not award:
        return
    assert key is not None
    signed = sign_award(verified, read_key(key, is_dev=True), parse_amount(award), normalize_comment(words))
    place = out or Path("award.json")
    write_new_file(str(place), encode_award(signed), force=False)
    name = verified.dispute.dispute_id.hex()[:8]
    typer.echo(f"Wrote your award to {place}. Send it to both carriers; either can submit it with:")
    typer.echo(f"  ledgerctl dispute submit-award {name} {place.name}")


def describe_dispute(verified: VerifiedEvidence) -> Iterator[str]:
    """Yield the dispute as lines of text."""
    from ledgerd.base.runtime.count_format import format_count
    from ledgerd.carrier.settlement.disputes.disputes import REASONS, reason_name
    from ledgerd.cli.settle.dispute import STEP_WORDS
    from ledgerd.rating.money import format_amount
    from ledgerd.rating.periods import format_day

    dispute = verified.dispute
    claim = verified.claim
    opener = verified.pair[dispute.opened_by]
    other = verified.pair[1 - dispute.opened_by]
    currency = "" if verified.terms is None else f" {verified.terms.currency}"
    yield f"The evidence is valid. Dispute {dispute.dispute_id.hex()[:8]}, opened by {opener} against {other}"
    yield f"Reason: {reason_name(dispute.reason)}, {REASONS[dispute.reason]}"
    if verified.statement is not None:
        period = verified.statement.period
        yield f"Statement from {format_day(period.first_day)} to {format_day(period.last_day)}, UTC"
    yield f"{opener} claims {format_amount(claim.amount)}{currency}{_quote(claim.words)}"
    if verified.offer is not None:
        by = verified.pair[dispute.said_by]
        yield f"{by} last offered {format_amount(verified.offer.amount)}{currency}{_quote(verified.offer.words)}"
    for member, said in verified.said:
        yield f"{member} {STEP_WORDS[said.step.name.lower()]}{_quote(said.words)}"
    yield f"Stage: {dispute.stage.name.lower()}"
    if claim.count:
        yield f"The claim covers {format_count(claim.count, 'call')}; this file has proof of {len(verified.calls):,}:"
    for call in verified.calls[:SHOWN_MAX]:
        yield from _describe_call(verified, call, currency)
    if len(verified.calls) > SHOWN_MAX:
        yield f"  and {len(verified.calls) - SHOWN_MAX:,} more with smaller amounts"


def _describe_call(verified: VerifiedEvidence, proved: ProvedCall, currency: str) -> Iterator[str]:
    call = proved.call
    pair = verified.pair
    who = f"{pair[call.charged_by]} charges {pair[1 - call.charged_by]}"
    yield f"  a call to {call.destination or 'an unnamed destination'}, for which {who}"
    for member, side, receipt in zip(pair, call.sides, proved.receipts, strict=True):
        yield f"    {member}: {_describe_record(side, receipt, currency)}"
    if all(proved.receipts) and not proved.is_one_call:
        yield "    these two records may be from different calls: neither the Call-ID nor the minute matches"
    if proved.in_total:
        stated_by = 0 if verified.statement is None else verified.statement.period.made_by
        yield f"    this amount is included in the total that {pair[stated_by]} stated"


def _describe_record(side: CallSide | None, receipt: ReceiptFacts | None, currency: str) -> str:
    from ledgerd.cli.common.formatting import format_time
    from ledgerd.rating.money import format_amount

    if side is None or receipt is None:
        return "no record"
    record = receipt.record
    talk = f"{side.seconds:,} s" if record.answer_ms else "not answered"
    return (
        f"{talk}, {format_amount(side.amount)}{currency}; "
        f"set up {format_time(record.setup_ms)}, SIP {record.sip_code}, recorded {format_time(receipt.block_ms)}"
    )


def _quote(comment: str) -> str:
    return f': "{comment}"' if comment else ""

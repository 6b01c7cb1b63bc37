"""The signed monthly report: a member's own counts, with proofs of its key, of the counted block and of the votes.

Source: docs/spec/level-report.md.
"""

from typing import Any, Final, Literal, NamedTuple

import msgspec

from ledger import merkle
from ledger.block import BodyItem, Header
from ledger.codec import decode, encode
from ledger.crypto import PrivateKey, hash_of, is_valid_signature
from ledger.errors import EncodingError, InvalidProof
from ledger.genesis import Genesis, Role, chain_id_of
from ledger.readable_json import from_readable, parse_json
from ledger.state.daily_record_digests import CALL_MS_MAX
from ledger.state.decision import SignedDecision
from ledger.state.transition import block_time_ms
from ledger.state_entries import KeyStatus, WrittenRule
from ledger.transaction import Kind, Transaction, tx_id_of
from ledgerd.audit.chain.month_blocks import is_month, month_span_ms
from ledgerd.audit.light.client import check_history, point_of
from ledgerd.base.schemas.levels import LevelResult, LevelResults, MonthResults
from ledgerd.governance.levels.results import level_in, verdict_of
from ledgerd.governance.service_level import Level, levels_in
from ledgerd.remote.state_proofs import verify_state_answer

FORMAT: Final = "ledgerd-report-1"
FILE_BYTES_MAX: Final = 16 << 20


class Report(msgspec.Struct, forbid_unknown_fields=True):
    """What a member signs. Its results are of that member alone."""

    chain_id: str
    member_id: str
    key_id: str
    results: MonthResults


class BlockProof(msgspec.Struct, forbid_unknown_fields=True):
    """A block's header, its path in the history of the final block, and the transaction if it is a decision's."""

    header: dict[str, Any]
    path: list[str]
    transaction: str | None = None


class ReportFile(msgspec.Struct, forbid_unknown_fields=True):
    """A report with its signature and proofs.

    Attributes:
        key_proof: a node's answer to ``/v1/state`` for the key. It includes the proof of the final block.
    """

    format: Literal["ledgerd-report-1"]
    report: Report
    signature: str
    key_proof: dict[str, Any]
    blocks: list[BlockProof]


class CheckedReport(NamedTuple):
    """A report that has been verified offline, and the headers that it proves, by height."""

    report: Report
    headers: dict[int, Header]
    final_height: int


def digest_of(report: Report) -> bytes:
    """Return the hash that the member signs."""
    return hash_of("report", msgspec.json.encode(report, order="sorted"))


def heights_to_prove(results: MonthResults) -> tuple[set[int], set[int]]:
    """Return the heights of the last counted block, unless it is the genesis, and of the votes that a report names."""
    votes = {results.vote_height, *(level.adopted_height for level in results.levels)} if results.levels else set()
    return {results.to_height} - {0}, {height for height in votes if height is not None}


def sign_report(report: Report, key: PrivateKey, key_proof: dict[str, Any], blocks: list[BlockProof]) -> bytes:
    """Return the file of a report."""
    file = ReportFile(FORMAT, report, key.sign(digest_of(report)).hex(), key_proof, blocks)
    return msgspec.json.format(msgspec.json.encode(file), indent=1) + b"\n"


def read_report_file(data: bytes) -> ReportFile:
    """Return the contents of a report's file, unverified. Raises EncodingError."""
    try:
        return msgspec.convert(parse_json(data), ReportFile)
    except msgspec.ValidationError as error:
        raise EncodingError(f"not a monthly report: {error}") from None


def verify_report(file: ReportFile, genesis: Genesis) -> CheckedReport:
    """Verify all that a report proves without the chain. Raises InvalidProof."""
    report = file.report
    _check_equal("chain_id", report.chain_id, chain_id_of(genesis).hex())
    try:
        final = _check_signature(file, genesis)
        headers = {}
        voted = {}
        for proof in file.blocks:
            header = from_readable(proof.header, Header)
            if header != final:
                check_history(point_of(header), final, [bytes.fromhex(node) for node in proof.path])
            headers[header.height] = header
            if proof.transaction is not None:
                voted[header.height] = _levels_voted(header, bytes.fromhex(proof.transaction))
    except (EncodingError, ValueError) as error:
        raise InvalidProof(f"invalid proof: {error}") from None
    times_ms = {height: block_time_ms(genesis, header.slot) for height, header in headers.items()}
    _check_range(report.results, {0: genesis.genesis_time_ms, **times_ms})
    _check_votes(report.results, voted, times_ms)
    _check_equal("members", [figures.member_id for figures in report.results.members], [report.member_id])
    for level in report.results.levels:
        _check_equal(f"{level.name}.members", [result.member_id for result in level.members], [report.member_id])
        _check_arithmetic(report.results, level, level.members[0])
    return CheckedReport(report, headers, final.height)


def _check_signature(file: ReportFile, genesis: Genesis) -> Header:
    """Check that an active submit key of the member has signed; return the final block that proves the key."""
    report = file.report
    proven = verify_state_answer(file.key_proof, genesis, f"key/{report.key_id}")
    key = proven.value
    is_submit_key = key is not None and key.roles & Role.SUBMIT and key.standing is KeyStatus.ACTIVE
    if not is_submit_key or key.member_id != report.member_id:
        raise InvalidProof(f"the key is not an active submit key of {report.member_id}", where="key_id")
    if not is_valid_signature(key.public_key, digest_of(report), bytes.fromhex(file.signature)):
        raise InvalidProof("the report was changed after it was signed", where="signature")
    return proven.header


def _levels_voted(header: Header, raw: bytes) -> list[Level]:
    """Return all levels after the decision in a block, whose only transaction it is."""
    transaction = decode(raw, Transaction)
    envelope = transaction.envelope
    is_in_block = merkle.root_of([encode(BodyItem(tx_id_of(envelope), b""))]) == header.tx_root
    if not is_in_block or envelope.kind is not Kind.AMEND or merkle.root_of(transaction.items) != envelope.items_root:
        raise InvalidProof("the transaction is not the decision of this block", where=f"height {header.height}")
    return levels_in(decode(transaction.items[0], SignedDecision).decision.written or ())


def _check_range(results: MonthResults, times_ms: dict[int, int]) -> None:
    if not is_month(results.month):
        raise InvalidProof("invalid month", where="month", actual=results.month)
    _check_equal("to_time_ms", results.to_time_ms, times_ms.get(results.to_height))
    # The record window of that time is not proven, but no month closes without its longest call.
    if results.is_closed and results.to_time_ms < month_span_ms(results.month)[1] + CALL_MS_MAX:
        raise InvalidProof("the month cannot have been closed at the counted block", where="is_closed")


def _check_votes(results: MonthResults, voted: dict[int, list[Level]], times_ms: dict[int, int]) -> None:
    end_ms = month_span_ms(results.month)[1]
    for vote in heights_to_prove(results)[1]:
        if vote not in voted or vote > results.to_height or times_ms[vote] >= end_ms:
            raise InvalidProof("no decision before the month's end is proven for this block", where=f"height {vote}")
    levels = [level_in(level) for level in results.levels]
    if levels and results.vote_height is not None and levels != voted[results.vote_height]:
        raise InvalidProof("the levels differ from those that the members adopted", where="levels")
    for level, given in zip(levels, results.levels, strict=True):
        height = given.adopted_height
        _check_equal(f"{level.name}.adopted_ms", given.adopted_ms, None if height is None else times_ms[height])
        if height is not None and level not in voted[height]:
            raise InvalidProof("the decision does not contain this level", where=level.name)
        # Without a vote, nothing else has checked the conditions.
        try:
            is_level = levels_in([decode(encode(level.to_rule()), WrittenRule)]) == [level]
        except EncodingError:
            is_level = False
        if not is_level:
            raise InvalidProof("invalid level", where=level.name)


def _check_arithmetic(results: MonthResults, level: LevelResults, result: LevelResult) -> None:
    for name in ("covered", "bad", "unmeasured"):
        _check_equal(f"{level.name}.{name}", getattr(result, name), sum(getattr(day, name) for day in result.days))
    if any(day.bad > day.covered or not day.day.startswith(f"{results.month}-") for day in result.days):
        raise InvalidProof("a day has more bad calls than covered ones, or is not in the month", where=level.name)
    verdict = verdict_of(level.max_ppm, result.covered, result.bad, is_partial=results.is_partial)
    _check_equal(f"{level.name}.verdict", result.verdict, verdict)


def _check_equal(where: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise InvalidProof("the value does not match the rest of the report", where, str(expected), str(actual))

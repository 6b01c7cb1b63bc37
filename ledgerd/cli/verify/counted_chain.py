"""Checks the blocks that ``ledger-verify rule`` and ``report`` count."""

from collections.abc import Callable
from typing import Any, NamedTuple

from ledger.errors import ConfigError, InvalidProof
from ledger.genesis import Genesis
from ledger.state.transition import block_time_ms
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.audit.chain.report import AuditReport
from ledgerd.audit.chain.source import ChainSource
from ledgerd.audit.chain.verify import KnownBlock
from ledgerd.audit.unchecked import Unchecked
from ledgerd.cli.verify.auditor_files import read_earlier_states
from ledgerd.cli.verify.month_reader import MonthReader
from ledgerd.cli.verify.verify_audit import head_time_ms, run_audit
from ledgerd.governance.levels.audit_counter import AuditCounter


class CheckedChain(NamedTuple):
    """The result of checking the blocks that were counted.

    Attributes:
        report: for the JSON file.
        failure: the first difference; empty if there is none.
        note: which blocks were read, if not all.
        time_ms: the time of the chain's last final block.
        unchecked: what the check of the chain has left out.
    """

    report: dict[str, Any]
    failure: str = ""
    note: str = ""
    time_ms: int = 0
    unchecked: tuple[Unchecked, ...] = ()


def audit_and_count(
    source: ChainSource,
    genesis: Genesis,
    since: list[str],
    counter: AuditCounter,
    on_block: Callable[[RawBlock], None] | None = None,
) -> CheckedChain:
    """Audit and count a whole chain. on_block: adds each block to the counter, in place of its own method."""
    known = [KnownBlock(one.height, one.block_id, one.history_root) for one in read_earlier_states(since, genesis)]
    report = run_audit(source, genesis, known, on_block=on_block or counter.add)
    if report.first_difference is not None:
        return CheckedChain(report.to_json(), failure=report.first_difference.sentence())
    _check_complete(report, counter.to_height)
    if counter.read_error is not None:
        raise counter.read_error
    unchecked = report.not_checked()
    if counter.to_height is not None and counter.to_height < report.height:
        unchecked.append(Unchecked(f"The calls in blocks {counter.to_height + 1:,} to {report.height:,}"))
    return CheckedChain(report.to_json(), time_ms=head_time_ms(report, genesis), unchecked=tuple(unchecked))


def count_month_only(url: str, genesis: Genesis, month: str, counter: AuditCounter) -> CheckedChain:
    """Verify and count only the blocks that can contain the calls of a month."""
    try:
        proven = MonthReader(url, genesis).read(month, counter.to_height, counter.add)
    except InvalidProof as error:
        return CheckedChain({"ok": False, "error": error.sentence()}, failure=error.sentence())
    if counter.read_error is not None:
        raise counter.read_error
    later = "No later block can contain" if proven.is_closed else "Later blocks may still add"
    note = (
        f"Checked the hashes and signatures of blocks {proven.first_height:,} to {proven.last.height:,}. "
        f"{later} calls of {month}.\nTaken from the quorum: {'; '.join(proven.assumptions())}."
    )
    unchecked = tuple(map(Unchecked, proven.assumptions()))
    time_ms = block_time_ms(genesis, proven.final.slot)
    return CheckedChain(proven.to_json(), note=note, time_ms=time_ms, unchecked=unchecked)


def _check_complete(report: AuditReport, to_height: int | None) -> None:
    """Raise ConfigError if the audit has not seen every block that is to be counted."""
    if report.joined_height:
        what = f"the node joined from a snapshot, and lacks the calls up to block {report.joined_height:,}"
        raise ConfigError(what, where="CHAIN", hint="Audit a node that has all blocks")
    if to_height is not None and to_height > report.height:
        raise ConfigError(
            "the chain does not have this block", where="--to-height", expected=f"<= {report.height}", actual=to_height
        )

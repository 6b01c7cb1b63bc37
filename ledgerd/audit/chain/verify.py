"""Audits a chain: computes everything in it again from its raw bytes and its genesis.

The audit ends at the first difference.

Source: docs/audit/audit.md.
"""

import gc
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.rows import read_audit_start
from ledger.block import add_totals
from ledger.errors import ConfigError, LedgerError, ProgramTooOld, StoreDamaged, StoreError, WorkInterrupted
from ledger.genesis import Genesis, chain_id_of
from ledger.state.rule_set_cache import RuleInputs, RuleSetCache, compile_rules
from ledger.state.state import genesis_state
from ledger.state.transition import ChainState, block_time_ms
from ledger.state.validation import Rules
from ledgerd.audit.chain.auditor import ChainAuditor, RulesOf, VerifiedBlock
from ledgerd.audit.chain.index_rows import IndexRowChecker
from ledgerd.audit.chain.prechecks import Prechecker
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.audit.chain.read_ahead import Pool, ReadAhead
from ledgerd.audit.chain.report import AuditReport, Difference, Progress, difference_of
from ledgerd.audit.chain.resume import AuditTotals, KnownBlockRow, ResumeFile, SavedAudit
from ledgerd.audit.chain.snapshot_start import start_after_snapshot
from ledgerd.audit.chain.source import ChainSource
from ledgerd.audit.chain.worker_pool import WorkerProcesses

SWITCH_S: Final = 0.0005
"""Python's thread switch interval during an audit. It is shorter than the default, so that reading threads wait less.
"""


@dataclass(frozen=True, slots=True)
class KnownBlock:
    """A block that the user knows from another source, such as an earlier report. The audited chain must contain it.

    Attributes:
        block_id: None if only the blocks before it are known, by ``history_root``.
        history_root: Merkle root of the ids of all blocks before it; None if only ``block_id`` is known.
    """

    height: int
    block_id: bytes | None
    history_root: bytes | None = None


def verify_chain(
    source: ChainSource,
    genesis: Genesis,
    *,
    rules: Rules | RuleSetCache | None = None,
    known: Sequence[KnownBlock] = (),
    on_progress: Callable[[Progress], None] = lambda _progress: None,
    on_block: Callable[[RawBlock], None] = lambda _block: None,
    jobs: int | None = 1,
    pool: Pool | None = None,
    resume: ResumeFile | None = None,
) -> AuditReport:
    """Audit the chain of ``source``; return the verdict.

    rules: the rules for all blocks, or a RuleSetCache, which finds the rules in force at each block; None: a new one.
    known: blocks that the chain must contain. on_progress: called after each block. on_block: called with each block
    before it is checked. jobs: number of processes, including this one; None: one for each core if the chain is long.
    The verdict does not depend on it.
    pool: workers to use instead of processes on this machine. resume: the file to continue from, and to save the
    progress in. Raises StoreError if the source cannot be read, ProgramTooOld or ConfigError if this release does not
    support the chain's rules, ConfigError if ``resume`` does not match, WorkInterrupted if a worker is lost.
    """
    rules_of, compiler = _rule_functions(rules)
    # Refuse a chain whose rules this release does not have before reading it.
    rules_of(genesis_state(genesis))
    if resume is not None and resume.saved is not None:
        _check_can_continue(resume.saved, source, known)
    auditor = ChainAuditor(genesis, rules_of, resume.index() if resume is not None else None)
    run = _AuditRun(
        source=source,
        auditor=auditor,
        report=AuditReport(source.name, chain_id_of(genesis)),
        known=known,
        on_progress=on_progress,
        on_block=on_block,
        resume=resume,
    )
    run.report.head_id = auditor.chain.block_id
    # An audit makes millions of objects without cycles: garbage collection would take a tenth of the time.
    was_collecting = gc.isenabled()
    switch_s = sys.getswitchinterval()
    gc.disable()
    sys.setswitchinterval(SWITCH_S)
    try:
        with WorkerProcesses(genesis) as workers:
            prechecker = Prechecker(genesis, compiler)
            use_threads = source.use_threads if pool is None else None
            ahead = ReadAhead(jobs, pool or workers, prechecker, lambda: auditor.chain.state, use_threads)
            ahead.start()
            run.report.first_difference = run.audit(ahead)
            if run.report.height and run.report.height == auditor.chain.height:
                run.report.head_time_ms = block_time_ms(genesis, auditor.chain.slot)
            if resume is not None and not run.report.ok:
                resume.discard_above(run.report.final_height)
            elif resume is not None:
                resume.drop_obsolete(auditor)
    finally:
        auditor.close()
        sys.setswitchinterval(switch_s)
        if was_collecting:
            gc.enable()
    return run.report


def _rule_functions(rules: Rules | RuleSetCache | None) -> tuple[RulesOf, Callable[[RuleInputs], Rules]]:
    """Return two functions that return the rules for records: from a state of the chain, and from its RuleInputs.

    RuleInputs has only those entries of the state that determine the rules. The second function is for checks in
    advance, because worker processes do not have the whole state.
    """
    if rules is None or isinstance(rules, RuleSetCache):
        return (rules or RuleSetCache()).rules_of, compile_rules
    return lambda _state: rules, lambda _terms: rules


@dataclass(slots=True)
class _AuditRun:
    """An audit in progress."""

    source: ChainSource
    auditor: ChainAuditor
    report: AuditReport
    known: Sequence[KnownBlock]
    on_progress: Callable[[Progress], None]
    on_block: Callable[[RawBlock], None]
    resume: ResumeFile | None

    def audit(self, ahead: ReadAhead) -> Difference | None:
        """Read the source and fill the report; return the first difference, None if the chain is valid."""
        report = self.report
        auditor = self.auditor
        source = self.source
        try:
            source.open(report.chain_id)
            report.lost_transactions = source.lost_transactions
            rows = IndexRowChecker(source.store, source.row_counts) if source.store is not None else None
            difference = _compare_known(self.known, auditor.chain)
            if difference is not None:
                return difference
            if source.head.first_height != 1:
                what = "the chain does not start at the first block"
                return Difference(1, "head", what, "1", str(source.head.first_height))
            difference = self._continue_saved(rows) or self._start_after_snapshot(rows)
            difference = difference or self._check_blocks(ahead, rows) or self._check_end()
            if difference is None:
                report.keys = list(auditor.chain.state.keys.values())
            if difference is None and rows is not None:
                difference = rows.check_end(auditor.final_point(), auditor.chain.state, auditor.founders)
                report.checked_rows = rows.checked
        except LedgerError as error:
            error = source.to_user_error(error)
            # These errors are no verdict on the chain: it could not be read to its end.
            if isinstance(error, WorkInterrupted | ProgramTooOld | ConfigError) or (
                isinstance(error, StoreError) and not isinstance(error, StoreDamaged)
            ):
                raise error from None
            return difference_of(error, report.height + 1)
        finally:
            report.final_height = max(report.final_height, auditor.last.finality.final.height)
        return difference

    def _check_blocks(self, ahead: ReadAhead, rows: IndexRowChecker | None) -> Difference | None:
        """Verify the blocks after the last one in the report; return the first difference or None."""
        report = self.report
        auditor = self.auditor
        source = self.source
        blocks = source.blocks(report.height + 1) if report.height else source.blocks()
        for raw, prechecked in ahead.blocks(blocks):
            self.on_block(raw)
            block = auditor.verify_next(raw, prechecked)
            difference = rows.check_block(block.height, block.tx_ids, block.overlay) if rows is not None else None
            if difference is not None:
                return difference
            difference = _compare_known(self.known, auditor.chain)
            if difference is not None:
                return difference
            _add_to_report(report, block)
            if self.resume is not None and self.resume.is_due():
                self._save(rows)
            self.on_progress(Progress(block.height, source.head.final_height, report.records))
        self._save(rows)
        return None

    def _continue_saved(self, rows: IndexRowChecker | None) -> Difference | None:
        """Continue after the saved progress, if there is any.

        Returns a difference if the source lacks blocks that were verified before, or contradicts a block that the user
        knows; else None.
        """
        saved = self.resume.saved if self.resume is not None else None
        if self.resume is None or saved is None:
            return None
        ends_at = self.source.head.final_height
        if ends_at < saved.point.height:
            expected = f"previously verified block {saved.point.height}:{saved.point.block_id.hex()}"
            return Difference(
                ends_at + 1, "block", "the chain is truncated", expected, f"no blocks above height {ends_at}"
            )
        self.resume.continue_after(self.auditor)
        if rows is not None and saved.rows is not None:
            rows.continue_after(saved.rows)
        report = self.report
        sums = saved.sums
        report.height = saved.point.height
        report.head_id = saved.point.block_id
        for name in AuditTotals.__struct_fields__:
            setattr(report, name, getattr(sums, name))
        report.struck = list(sums.struck)
        # The saved audit may have begun at a snapshot, even if the node has fetched the earlier blocks since.
        report.joined_height = report.height - report.blocks
        return _compare_known(self.known, self.auditor.chain)

    def _start_after_snapshot(self, rows: IndexRowChecker | None) -> Difference | None:
        """If the node joined by a snapshot, begin the audit at the snapshot's block.

        Returns the first difference from what the user knows of the chain, None if there is none. Raises ConfigError or
        LedgerError.
        """
        base = None if self.source.store is None else read_audit_start(self.source.store)
        if self.source.store is None or rows is None or base is None:
            return None
        if self.report.height:
            # The saved audit has passed its first block already.
            return None
        self.report.joined_height = base.proof.header.height
        counts = start_after_snapshot(self.source.store, base, self.auditor)
        rows.continue_after(counts)
        chain = self.auditor.chain
        header = self.auditor.header
        report = self.report
        assert header is not None
        report.height = chain.height
        report.head_id = chain.block_id
        earlier = min((known.height for known in self.known), default=chain.height)
        if 0 < earlier < chain.height:
            raise ConfigError(
                "the node joined from a later snapshot and does not have this block",
                where="--since",
                expected=f"a block at height {chain.height} or above",
                actual=earlier,
                hint="Audit a node that has all blocks",
            )
        for known in self.known:
            if known.height == chain.height and known.history_root not in {None, header.history_root}:
                expected = (known.history_root or b"").hex()
                actual = header.history_root.hex()
                return Difference(
                    chain.height,
                    "history_root",
                    "the history up to this block differs from the trusted history",
                    expected,
                    actual,
                )
        return _compare_known(self.known, chain)

    def _save(self, rows: IndexRowChecker | None) -> None:
        """Save the progress, if a resume file is in use."""
        report = self.report
        if self.resume is None or not report.height:
            return
        sums = AuditTotals(*(getattr(report, name) for name in AuditTotals.__struct_fields__))
        new_rows = [_known_row(known) for known in self.known if known.height <= report.height]
        saved_rows = self.resume.saved.found if self.resume.saved is not None else []
        self.resume.save(
            self.auditor,
            sums,
            [*saved_rows, *(row for row in new_rows if row not in saved_rows)],
            rows.counts() if rows is not None else None,
        )

    def _check_end(self) -> Difference | None:
        """Check that the chain ends where the source says, reaches all known blocks, and that its last block is final.

        Returns the first difference, None if there is none.
        """
        report = self.report
        head = self.source.head
        height = self.report.height
        if height != head.final_height:
            what = "the chain does not end at the height that the source reports"
            field = "block" if self.source.store is None else "height_row"
            return Difference(height + 1, field, what, f"blocks up to height {head.final_height}", f"up to {height}")
        if head.final_id != report.head_id:
            what = "the last block differs from the one that the source reports"
            return Difference(height, "head.final_id", what, report.head_id.hex(), head.final_id.hex())
        for known in sorted(self.known, key=lambda known_: known_.height):
            if known.height > height:
                expected = f"trusted block {known.height}:{known.block_id.hex() if known.block_id else '?'}"
                return Difference(
                    height + 1, "block", "the chain is truncated", expected, f"no blocks above height {height}"
                )
        base = read_audit_start(self.source.store) if self.source.store is not None and not report.blocks else None
        try:
            if base is not None and height == report.joined_height:
                # Its child may be missing, but the snapshot has proven the block final.
                report.head_certificate = base.proof.certificate
            else:
                report.head_certificate = self.auditor.verify_finality(self.source.finality())
            if report.head_certificate is not None:
                report.final = self.auditor.voting_proof(report.head_certificate)
        except StoreError:
            raise
        except LedgerError as error:
            return difference_of(error, height)
        report.final_height = height
        return None


def _check_can_continue(saved: SavedAudit, source: ChainSource, known: Sequence[KnownBlock]) -> None:
    """Raise ConfigError if the saved progress cannot be continued with this source and these known blocks.

    The saved audit must have read the same kind of source. If it has passed the height of a known block, it must have
    looked for that block.
    """
    if (saved.rows is not None) != source.has_rows:
        raise ConfigError(
            "the resume file was created for a different source type",
            where="--resume",
            expected="a data directory" if saved.rows is not None else "an export or a node",
            hint="Run the audit again without --resume, or with a new resume file",
        )
    height = saved.point.height
    for block in known:
        is_last = block.height == height and block.history_root is None
        if block.height <= height and not is_last and _known_row(block) not in saved.found:
            raise ConfigError(
                f"cannot check block {block.height}, because the audit resumes after it",
                where="--resume",
                hint="Run the audit without --resume, or specify only blocks above the saved height",
            )


def _compare_known(known: Sequence[KnownBlock], chain: ChainState) -> Difference | None:
    """Compare the last verified block, and the history before it, with blocks that the user knows.

    Returns the first difference, None if there is none.
    """
    for block in known:
        if block.height == chain.height and block.block_id not in {None, chain.block_id}:
            what = "the block differs from the trusted block at this height"
            field = "block_id"
            if not chain.height:
                what = "the chain id differs from the trusted chain id"
                field = "chain_id"
            return Difference(chain.height, field, what, (block.block_id or b"").hex(), chain.block_id.hex())
        # The history of a block contains the blocks below it.
        if block.height == chain.history.size and block.history_root not in {None, root := chain.history.root()}:
            what = "the history up to this block differs from the trusted history"
            return Difference(block.height, "history_root", what, (block.history_root or b"").hex(), root.hex())
    return None


def _known_row(block: KnownBlock) -> KnownBlockRow:
    return KnownBlockRow(block.height, block.block_id, block.history_root)


def _add_to_report(report: AuditReport, block: VerifiedBlock) -> None:
    report.height = block.height
    report.head_id = block.block_id
    report.blocks += 1
    report.elections += block.is_election
    report.set_changes = block.set_id
    report.struck += block.struck
    report.transactions += len(block.tx_ids)
    report.records += block.totals.records + block.totals.void
    report.void += block.totals.void
    report.totals = add_totals(report.totals, block.totals)

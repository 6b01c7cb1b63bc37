"""``ledger-verify reference``: verifies a chain with the second, independent implementation.

That implementation reads only exported files, so the chain of a data directory or node is exported first.
"""

import io
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, cast

from ledger.errors import ConfigError
from ledgerd.audit.unchecked import Unchecked, name_unchecked
from ledgerd.cli.common.output import read_file
from ledgerd.cli.verify.target_detection import NOT_OK, OK, is_note, is_receipt, load_genesis, open_source
from ledgerd.cli.verify.verdict import NO_AGE_LIMIT, AgeLimit, CheckResult
from ledgerd.cli.verify.verify_audit import show_progress

if TYPE_CHECKING:
    from ledger.genesis import Genesis
    from ledgerd.audit.chain.source import ChainSource
    from ledgerd.audit.reference.chain import Verdict


class ConcatenatedStream:
    """A read-only stream that reads two streams one after the other."""

    def __init__(self, first: BinaryIO, second: BinaryIO) -> None:
        self._first = first
        self._second = second

    def read(self, size: int) -> bytes:
        """Return up to ``size`` bytes, none at the end."""
        return self._first.read(size) or self._second.read(size)


@contextmanager
def export_to_temporary_file(source: ChainSource, genesis: Genesis) -> Iterator[BinaryIO]:
    """Write the export of a chain to a temporary file, as large as the chain, and open it.

    Blocks from a node are also checked by the first implementation, which stops at the first invalid block. Otherwise
    a node could send invalid blocks for ever, and fill the disk. Raises StoreError if the source cannot be read,
    StoreDamaged if it is damaged.
    """
    from ledger.codec import encode
    from ledger.genesis import chain_id_of
    from ledgerd.audit.chain.export import FrameType, export_block, export_finality, make_preamble
    from ledgerd.audit.chain.raw_blocks import FinalBlockRange
    from ledgerd.audit.chain.source import NodeSource
    from ledgerd.audit.chain.verify import verify_chain
    from ledgerd.audit.frames import make_frame

    with tempfile.TemporaryFile(prefix="ledger-verify-") as file:
        if isinstance(source, NodeSource):
            first_height = source.head.first_height
            report = verify_chain(source, genesis, on_block=lambda block: file.writelines(export_block(block)))
            is_whole = report.ok
        else:
            source.open(chain_id_of(genesis))
            first_height = source.head.first_height
            for block in source.blocks():
                file.writelines(export_block(block))
            is_whole = True
        if is_whole:
            file.writelines(export_finality(source.finality()))
        file.seek(0)
        # Read at the end, because the node may have got more final blocks meanwhile.
        head = FinalBlockRange(first_height, source.head.final_height, source.head.final_id)
        carried = source.genesis() or encode(genesis)
        front = [make_frame(FrameType.GENESIS, carried), make_frame(FrameType.HEAD, encode(head))]
        yield cast(
            "BinaryIO", ConcatenatedStream(io.BytesIO(make_preamble() + b"".join(front)), cast("BinaryIO", file))
        )


def verify_by_reference(
    target: str, genesis_file: Path | None, archive: str = "", age_limit: AgeLimit = NO_AGE_LIMIT
) -> CheckResult:
    """Verify any target with the second implementation; return exit status, verdict and report.

    genesis_file: the trusted genesis. archive: the folder with the blocks that a data directory no longer has. Raises
    LedgerError if there is no verdict.
    """
    if is_note(target):
        raise ConfigError(
            "the reference implementation supports chains and receipts, but not signed notes", where=target
        )
    unchecked: list[Unchecked] = []
    if is_receipt(target):
        if age_limit.is_set:
            raise ConfigError("this option only applies to chains", where="--max-age")
        verdict = verify_receipt_by_reference(Path(target), genesis_file)
    else:
        verdict, unchecked = verify_chain_by_reference(target, genesis_file, archive)
    report = {"ok": verdict.ok, "implementation": "reference", "height": verdict.height, "where": verdict.where}
    if not verdict.ok:
        return NOT_OK, verdict.sentence, report | verdict.counts
    result = OK, verdict.sentence + name_unchecked(unchecked), {**report, **verdict.counts, "not_checked": unchecked}
    return age_limit.apply(result, verdict.time_ms)


def verify_chain_by_reference(
    target: str, genesis_file: Path | None, archive: str = ""
) -> tuple[Verdict, list[Unchecked]]:
    """Verify a data directory, an export or a node with the second implementation; also return what it has not seen.

    genesis_file: the trusted genesis. archive: the folder with the blocks that a data directory no longer has. Raises
    LedgerError if there is no verdict.
    """
    from ledger.genesis import GENESIS_BYTES_MAX, genesis_to_json
    from ledgerd.audit.chain.report import Progress, unlisted_transactions
    from ledgerd.audit.chain.source import ExportSource
    from ledgerd.audit.reference.chain import verify_export
    from ledgerd.audit.reference.wire import Unusable

    with closing(open_source(target, archive)) as source, show_progress() as show:
        genesis = load_genesis(source, target, genesis_file)
        # A pipe can be read only once, and load_genesis has read it.
        is_file = genesis_file is not None and genesis_file.is_file()
        trusted = (
            read_file(str(genesis_file), bytes_max=GENESIS_BYTES_MAX)
            if genesis_file and is_file
            else genesis_to_json(genesis)
        )

        def show_height(height: int, last: int, records: int) -> None:
            show(Progress(height, last, records))

        try:
            if isinstance(source, ExportSource) and Path(target).is_file():
                return verify_export(target, trusted, on_block=show_height), []
            with export_to_temporary_file(source, genesis) as file:
                verdict = verify_export(file, trusted, name=target, on_block=show_height)
                return verdict, unlisted_transactions(source.lost_transactions)
        except Unusable as error:
            raise ConfigError(f"the reference implementation reached no verdict: {error}", where=target) from None


def verify_receipt_by_reference(path: Path, genesis_file: Path | None) -> Verdict:
    """Verify a receipt with the second implementation; return the verdict. Raises LedgerError if there is none."""
    from ledger.genesis import genesis_to_json
    from ledgerd.audit.reference.chain import verify_receipt
    from ledgerd.audit.reference.receipts import RECEIPT_BYTES_MAX

    data = read_file(str(path), bytes_max=RECEIPT_BYTES_MAX)
    return verify_receipt(data, genesis_to_json(load_genesis(None, str(path), genesis_file)))

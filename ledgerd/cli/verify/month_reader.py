"""Reads the blocks of one month from a node that is not trusted, for ``ledger-verify rule --month-only``.

The node proves a final block from the genesis. The blocks that are read form a chain whose last block is in that
block's history, so none is replaced or left out. The node's headers only guide the search for the two ends, which are
checked again once they are proven. Duplicate marks and the validity of records are taken from the quorum.

Source: docs/audit/audit.md, "Check a single month".
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from ledger.block import BodyItems, Header, SealedHeader, block_id_of
from ledger.errors import ConfigError, EncodingError, InvalidProof, StoreError
from ledger.genesis import Genesis
from ledger.state.validation import KeyOf
from ledger.state_entries import KeyEntry
from ledgerd.audit.chain.auditor import decode_part
from ledgerd.audit.chain.month_blocks import WINDOW_MS_MAX, MonthBounds
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.audit.chain.report import Progress
from ledgerd.audit.light.client import check_history, point_of
from ledgerd.cli.verify.verify_audit import AuditSpeed, show_progress
from ledgerd.node.core.final_data_checks import is_authentic_body, is_authentic_header, is_authentic_transaction
from ledgerd.remote.api_client import Client
from ledgerd.remote.exported_chain import open_export
from ledgerd.remote.light_source import ApiSource
from ledgerd.remote.state_proofs import ProvenEntry, verify_state_answer

BLOCKS_PER_REQUEST: Final = 20_000
"""A node serves only two exports at a time, so a month is not read in one."""


@dataclass(frozen=True, slots=True)
class ProvenMonth:
    """The blocks that were read for a month.

    Attributes:
        first_height: the first of them.
        last: the header of the last.
        final: the header of the final block that proves them.
        is_closed: no later block can contain a call of the month.
        has_decisions: the members have changed the chain's rules or parameters since genesis.
    """

    first_height: int
    last: Header
    final: Header
    is_closed: bool
    has_decisions: bool

    def to_json(self) -> dict[str, Any]:
        """Return the range and its proof as JSON."""
        return {
            "ok": True,
            "chain_id": self.final.chain_id.hex(),
            "first_height": self.first_height,
            "height": self.last.height,
            "head_id": block_id_of(self.last).hex(),
            "final_height": self.final.height,
            "is_month_closed": self.is_closed,
            "taken_from_quorum": self.assumptions(),
        }

    def assumptions(self) -> list[str]:
        """Return what an audit of the whole chain would check in addition."""
        assumptions = ["which records are duplicates", "that the records are valid", "that their keys were active"]
        if self.has_decisions:
            assumptions.append("that no decision suspended call-shape before the month")
        return assumptions


class MonthReader:
    """Reads and verifies the blocks that can contain a month's calls."""

    def __init__(self, url: str, genesis: Genesis) -> None:
        self._client = Client(url)
        self._light = ApiSource(url)
        self._genesis = genesis

    def read(self, month: str, to_height: int | None, on_block: Callable[[RawBlock], None]) -> ProvenMonth:
        """Pass each block to ``on_block``. They are proven only once this returns.

        to_height: the last block to read. Raises InvalidProof for a false answer, and another LedgerError if the node
        cannot answer.
        """
        bounds, final = self._prove_bounds(month)
        if to_height is not None and to_height > final.height:
            expected = f"<= {final.height}"
            raise ConfigError("the chain does not have this block", "--to-height", expected, to_height)
        end = to_height or final.height
        heights = bounds.find_heights(self._unproven_header, end)
        # The block before the month shows that none of the month's was skipped.
        first_height = max(1, heights.start - 1)
        first, last = self._read_blocks(first_height, heights.stop - 1, on_block)
        if last != final:
            path = None if last.height + 1 >= final.height else self._light.history(last.height, final.height)
            check_history(point_of(last), final, path)
        if first.height > 1 and not bounds.is_too_early(first):
            raise InvalidProof("the node skipped blocks of the month", where=f"height {first.height}")
        is_closed = bounds.is_closed_by(last)
        if last.height < end and not is_closed:
            raise InvalidProof("the node skipped blocks of the month", where=f"height {last.height + 1}")
        has_decisions = bounds.protocol is not None and bounds.protocol.decisions > 0
        return ProvenMonth(first.height, last, final, is_closed=is_closed, has_decisions=has_decisions)

    def _prove_bounds(self, month: str) -> tuple[MonthBounds, Header]:
        """Return the month's bounds, and the header of the final block up to which they apply."""
        parameters = self._prove_entry("parameters")
        protocol = self._prove_entry("protocol")
        decided_height = 0 if protocol.value is None else protocol.value.height
        # The two proofs may be of different blocks, with a decision between them.
        is_current = decided_height <= parameters.header.height <= protocol.header.height
        window_ms = parameters.value.record_window_ms if is_current else WINDOW_MS_MAX
        return MonthBounds(self._genesis, month, protocol.value, window_ms), protocol.header

    def _prove_entry(self, key: str) -> ProvenEntry:
        return verify_state_answer(self._client.get(f"/v1/state?key={key}"), self._genesis, key)

    def _prove_key(self, key_id: bytes) -> KeyEntry | None:
        key: KeyEntry | None = self._prove_entry(f"key/{key_id.hex()}").value
        return key

    def _unproven_header(self, height: int) -> Header | None:
        page = self._light.headers(height, 1)
        return page[0].header if page else None

    def _read_blocks(self, first: int, last: int, on_block: Callable[[RawBlock], None]) -> tuple[Header, Header]:
        """Verify that the blocks form a chain; return the first and the last header."""
        key_of = cache(self._prove_key)
        first_header = parent = None
        records = 0
        with show_progress(AuditSpeed(first - 1)) as show:
            for block in self._download(first, last):
                header = _check_block(block, parent, key_of)
                on_block(block)
                first_header = first_header or header
                parent = header
                records += header.totals.records
                show(Progress(header.height, last, records))
        assert first_header is not None
        assert parent is not None
        return first_header, parent

    def _download(self, first: int, last: int) -> Iterator[RawBlock]:
        """Yield exactly the blocks from ``first`` to ``last``. Raises LedgerError."""
        for begin in range(first, last + 1, BLOCKS_PER_REQUEST):
            end = min(last, begin + BLOCKS_PER_REQUEST - 1)
            # The keys are requested meanwhile, so the download needs a connection of its own.
            with open_export(Client(self._client.url), begin, end) as source:
                blocks = source.blocks()
                for height in range(begin, end + 1):
                    block = next(blocks, None)
                    if block is None or block.height != height:
                        raise StoreError(f"the node did not return block {height:,}", where=self._client.url)
                    yield block


def _check_block(block: RawBlock, parent: Header | None, key_of: KeyOf) -> Header:
    """Check a block's hashes and signatures, and that it follows ``parent``; return its header. Raises InvalidProof."""
    where = f"height {block.height}"
    try:
        sealed = decode_part(block.sealed, SealedHeader, "header")
        body = decode_part(block.body, BodyItems, "body")
    except EncodingError as error:
        raise InvalidProof.from_error(error, where=f"{where}, field {error.where}") from None
    header = sealed.header
    if header.height != block.height or (parent is not None and header.parent_id != block_id_of(parent)):
        raise InvalidProof("the block does not follow the one before it", where=where)
    if not is_authentic_header(sealed, block_id_of(header), key_of):
        raise InvalidProof("invalid producer signature or certificate", where=where)
    if not is_authentic_body(body, header) or len(body) != len(block.transactions):
        raise InvalidProof("the transactions do not match the header", where=where)
    for index, (item, raw) in enumerate(zip(body, block.transactions, strict=True)):
        if raw is None or not is_authentic_transaction(raw, item.tx_id, key_of):
            raise InvalidProof("invalid hash or signature", where=f"{where}, field transactions[{index}]")
    return header

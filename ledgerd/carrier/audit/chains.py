"""Verifies a chain with the chain verifier, and passes on the transactions of each valid block."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from ledger.block import BodyItem, SealedHeader, is_void
from ledger.codec import decode
from ledger.genesis import chain_id_of
from ledger.state.transition import block_time_ms
from ledger.state_entries import KeyEntry
from ledger.transaction import Envelope, Kind
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.audit.chain.report import Progress
from ledgerd.audit.chain.verify import verify_chain
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.sources import ChainFiles
from ledgerd.carrier.audit.steps import Array

LINKED_VERSIONS: Final = (2, 4)
STREAM_VERSION: Final = 3
ShowProgress = Callable[[str, int, int], None]
"""Is called with a stage, how much of it is done, and its size; 0 if that is unknown."""
_ARRAY_16: Final = b"\xdc"


class _Reading(Array, frozen=True, gc=False):
    mos_milli: int


class Quality(Array, frozen=True, gc=False):
    """The beginning of a record's quality."""

    method: int
    band: int
    kind: int
    observer: int
    samples: int
    r_milli: int | None
    one_way_us: int | None
    packets_expected: int
    packets_lost: int
    packets_discarded: int
    loss_events: int
    mean: _Reading


class Energy(Array, frozen=True, gc=False):
    """A record's energy."""

    method: int
    boundary: int
    device_class: int
    device_mj: int
    network_mj: int
    server_mj: int
    pue_milli: int
    grid_zone: str
    intensity_mg_per_kwh: int
    intensity_table: str
    co2_ug: int


class ChainRecord(Array, frozen=True, gc=False):
    """A record of any version. The verifier has checked it, so this reads it without validation."""

    version: int
    service: int
    leg: int
    party_commitment: bytes
    call_commitment: bytes
    setup_ms: int
    answer_ms: int
    end_ms: int
    sip_code: int
    q850_cause: int
    released_by: int
    codec: int
    packets_sent: int
    packets_received: int
    octets_sent: int
    octets_received: int
    quality: Quality | None
    levels: msgspec.Raw
    energy: Energy | None
    link: Any = None
    """In LINKED_VERSIONS, the partner reference."""


_decode_transaction: Final = msgspec.msgpack.Decoder(tuple[Envelope, bytes, list[bytes]]).decode
_decode_records: Final = msgspec.msgpack.Decoder(list[ChainRecord]).decode


class FinalTransaction(NamedTuple):
    """A transaction in a valid block."""

    tx_id: str
    kind: Kind
    sender: str
    items: list[bytes]
    void_bitmap: bytes
    block: FinalBlock

    def records(self) -> Iterator[tuple[int, ChainRecord]]:
        """Yield the records that count, each after its index."""
        records = enumerate(_decode_records(b"".join([_ARRAY_16, len(self.items).to_bytes(2), *self.items])))
        return (pair for pair in records if not is_void(self.void_bitmap, pair[0])) if self.void_bitmap else records


@dataclass(frozen=True)
class FinalBlock:
    """A valid block."""

    chain: ChainFiles
    raw: RawBlock

    @property
    def height(self) -> int:
        """Its height."""
        return self.raw.height

    @cached_property
    def time_ms(self) -> int:
        """Its time, by the clock of its producer."""
        return block_time_ms(self.chain.genesis, decode(self.raw.sealed, SealedHeader).header.slot)

    def transactions(self) -> Iterator[FinalTransaction]:
        """Yield its transactions."""
        for item, raw in zip(decode(self.raw.body, list[BodyItem]), self.raw.transactions, strict=True):
            envelope, _, items = _decode_transaction(raw or b"")
            yield FinalTransaction(item.tx_id.hex(), envelope.kind, envelope.member_id, items, item.void_bitmap, self)


class ChainSummary(msgspec.Struct, frozen=True):
    """A valid chain. A later audit that is given this report checks that the chain still has its last block."""

    name: str
    chain_id: str
    members: list[str]
    height: int
    head_id: str
    time_ms: int
    """Of its last block."""
    records: int


@dataclass
class ChainReader:
    """Reads one chain.

    Attributes:
        on_transaction: are called with each transaction.
        on_block: are called with each block, after its transactions.
        keys: the members' keys at the end of a valid chain, once it is read.
    """

    chain: ChainFiles
    findings: Findings
    show: ShowProgress
    jobs: int | None
    on_transaction: Sequence[Callable[[FinalTransaction], None]]
    on_block: Sequence[Callable[[FinalBlock], None]]
    keys: Sequence[KeyEntry] = ()

    def read(self) -> ChainSummary | None:
        """Return the summary; None if the chain is invalid. Raises LedgerError if it cannot be read."""
        chain = self.chain
        latest = list[FinalBlock]()

        def note_block(raw: RawBlock) -> None:
            latest[:] = [FinalBlock(chain, raw)]

        def use_valid_block(progress: Progress) -> None:
            (block,) = latest
            for transaction in block.transactions() if block.raw.transactions else ():
                for use in self.on_transaction:
                    use(transaction)
            for use_block in self.on_block:
                use_block(block)
            self.show(f"chain {chain.name}", progress.height, progress.final_height)

        with closing(chain.open_blocks()) as source:
            report = verify_chain(
                source, chain.genesis, on_block=note_block, on_progress=use_valid_block, jobs=self.jobs
            )
        if report.first_difference is not None:
            self.findings.fail("chains", f"chain {chain.name}", report.first_difference.sentence())
            return None
        self.keys = report.keys
        if report.joined_height:
            self.findings.skip(f"Blocks of chain {chain.name} before its node joined", report.joined_height)
        self.findings.skip(f"Transactions of chain {chain.name} that its database lacks", report.lost_transactions)
        return ChainSummary(
            name=chain.name,
            chain_id=chain_id_of(chain.genesis).hex(),
            members=[member.member_id for member in chain.genesis.members],
            height=report.height,
            head_id=report.head_id.hex(),
            time_ms=latest[0].time_ms if latest else chain.genesis.genesis_time_ms,
            records=report.records - report.void,
        )

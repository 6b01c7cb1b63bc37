"""Second, independent implementation of the audit: verifies an export from genesis to its final block.

It has one block at a time in memory, and the keys of all records so far, to recognise duplicates.
"""

import contextlib
import gc
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import Any, BinaryIO

from ledgerd.audit.reference.decisions import make_written_rules_check
from ledgerd.audit.reference.hashes import GrowingMerkleTree, is_signature_valid, merkle_root, tagged_hash
from ledgerd.audit.reference.receipts import verify_receipt_facts
from ledgerd.audit.reference.rules import load_tables, make_rules_check, run_vectors
from ledgerd.audit.reference.state import VERSION_NEWEST, State, initial_state, read_genesis
from ledgerd.audit.reference.structs import BODY, CERTIFICATE, HEAD, SEALED_HEADER, TOTALS
from ledgerd.audit.reference.transactions import (
    BlockApplier,
    CheckedTransaction,
    CheckRecord,
    DuplicateFinder,
    check_transaction,
)
from ledgerd.audit.reference.votes import (
    BlockPoint,
    Schedule,
    VotingSet,
    begin_block,
    check_certificate,
    make_schedule,
    put_first_seats,
    required_voting_sets,
    schedule_for,
)
from ledgerd.audit.reference.wire import ZERO32, Refused, Unusable, decode, encode, expect, within

MAGIC = b"ledgerd export\n\0\1"
FRAME_BYTES_MAX = 16 << 20
GENESIS, HEAD_FRAME, SEALED, BODY_FRAME, TRANSACTION, CHILD, CERTIFICATE_FRAME, END = range(1, 9)
TRANSACTIONS_MAX = 65_535


class Damaged(Refused):
    """Raised for a damaged file. ``where`` is the file and the offset."""


@dataclass
class Verdict:
    """The result of verifying a chain or a receipt.

    Attributes:
        height: height of the last block if everything is valid, else of the first invalid block.
        where: the first invalid field; for a damaged file, its name and the offset of the damage.
        sentence: the whole result in one line.
        counts: numbers of valid blocks, transactions, records and so on.
        is_damage: the data cannot be read, rather than being readable but wrong.
        time_ms: the time of a valid chain's last block, or of its genesis if it has none.
    """

    ok: bool
    height: int
    where: str
    sentence: str
    counts: dict[str, int] = field(default_factory=dict)
    is_damage: bool = False
    time_ms: int = 0


# -- exports -------------------------------------------------------------------------------------------------------


class ExportReader:
    """Reads the frames of an export, the typed sections of which the file consists.

    The next frame is always read in advance, as in the main audit, so that both report damage at the same height.
    """

    def __init__(self, file: BinaryIO, name: str) -> None:
        self.file = file
        self.name = name
        self.offset = 0
        preamble = self.read(len(MAGIC))
        if preamble[:-2] != MAGIC[:-2]:
            raise self.damage_error("invalid export", 0)
        if preamble != MAGIC:
            raise Unusable(f"{name}: unsupported export format version")
        self.kind, self.payload = self.read_frame()
        self.genesis = self.payload if self.kind == GENESIS else self.raise_order_error()
        self.kind, self.payload = self.read_frame()
        head = self.payload if self.kind == HEAD_FRAME else self.raise_order_error()
        try:
            self.head = decode(head, HEAD)
        except Refused as error:
            raise self.damage_error(f"HEAD: {error}") from None
        self.kind, self.payload = self.read_frame()

    def damage_error(self, what: str, at: int | None = None) -> Damaged:
        """Return the error for damage at an offset, by default the current one."""
        return Damaged(f"{self.name} at {self.offset if at is None else at}", what)

    def raise_order_error(self) -> bytes:
        """Raise the error for a frame (section of the export) in the wrong place."""
        raise self.damage_error("frames out of order")

    def read(self, size: int) -> bytes:
        """Return the next bytes of the file."""
        pieces = []
        missing = size
        while missing and (piece := self.file.read(missing)):
            pieces.append(piece)
            missing -= len(piece)
        if missing:
            raise self.damage_error("the export is truncated")
        self.offset += size
        return b"".join(pieces)

    def read_frame(self) -> tuple[int, bytes]:
        """Return the type and the contents of the next frame (section of the export)."""
        begin = self.offset
        front = self.read(9)
        kind = front[0]
        length = int.from_bytes(front[1:5])
        checksum = int.from_bytes(front[5:])
        if length > FRAME_BYTES_MAX:
            raise self.damage_error("a frame is too long", begin)
        payload = self.read(length)
        if zlib.crc32(front[:5] + payload) != checksum:
            raise self.damage_error("frame checksum mismatch", begin)
        if not GENESIS <= kind <= END:
            raise self.damage_error("unknown frame type", begin)
        return kind, payload

    def take_payload(self, kind: int) -> bytes | None:
        """Return the current frame's contents and read the next frame; return None if the frame is not of ``kind``."""
        if self.kind != kind:
            return None
        payload = self.payload
        self.kind, self.payload = self.read_frame()
        return payload

    def blocks(self) -> Iterator[tuple[bytes, bytes, list[bytes]]]:
        """Yield header, body and transactions of each block."""
        while (sealed := self.take_payload(SEALED)) is not None:
            if (body := self.take_payload(BODY_FRAME)) is None:
                raise self.damage_error("frames out of order")
            transactions: list[bytes] = []
            while (raw := self.take_payload(TRANSACTION)) is not None:
                transactions.append(raw)
                if len(transactions) > TRANSACTIONS_MAX:
                    raise self.damage_error("too many transactions in a block")
            yield sealed, body, transactions

    def read_end(self) -> tuple[bytes | None, bytes | None]:
        """Return the header of the last block's child, and the votes (certificate) that make the last block final.

        Each is None if the export lacks it.
        """
        child = self.take_payload(CHILD)
        certificate = self.take_payload(CERTIFICATE_FRAME)
        if self.kind != END:
            raise self.damage_error("frames out of order")
        if self.file.read(1):
            raise self.damage_error("unexpected data after the END frame")
        return child, certificate


# -- the chain -----------------------------------------------------------------------------------------------------


class Chain:
    """The state of a chain after its last valid block. Verifies the next blocks."""

    def __init__(self, genesis: Any, check: CheckRecord) -> None:
        self.genesis = genesis
        self.check_record = check
        self.chain_id = tagged_hash("genesis", genesis)
        self.state: State = initial_state(genesis)
        self.terms = rule_terms_of(self.state)
        put_first_seats(self.state, self.chain_id)
        epoch = self.state.entries["epoch",]
        self.schedule: Schedule = make_schedule(epoch.seats, 0, epoch.seed, genesis.parameters.epoch_slots)
        self.height = 0
        self.slot = -1
        self.block_id = self.chain_id
        self.history = GrowingMerkleTree()
        self.history.append(self.chain_id)
        self.justified = self.final = BlockPoint(0, self.chain_id)
        self.last_records_height = 0
        self.links: dict[int, tuple[BlockPoint, BlockPoint, list[VotingSet]]] = {}
        self.sets = required_voting_sets(self.state.entries["voting",])
        self.index = DuplicateFinder()
        self.counts = dict.fromkeys(("blocks", "transactions", "records", "void", "elections", "set_changes"), 0)
        self.struck: list[str] = []

    @property
    def awaits_votes(self) -> bool:
        """Return whether the chain has transactions for which a quorum has not voted yet."""
        return self.last_records_height > self.justified.height

    def add_block(self, raw_sealed: bytes, raw_body: bytes, raws: list[bytes]) -> None:
        """Verify the next block. Raises Refused."""
        self.load_rules()
        sealed = decode(raw_sealed, SEALED_HEADER, "header")
        header = sealed.header
        self.check_header_position(header)
        schedule, election = self.check_slot(header)
        justified, final = self.check_carried_certificate(sealed.certificate)
        body = decode(raw_body, BODY, "body")
        transactions = self.check_transactions(body, raws)
        parent = self.height, self.slot
        begin_block(
            state=self.state,
            schedule=schedule,
            election=election,
            slot=header.slot,
            parent=parent,
            final=final,
            awaits_votes=self.awaits_votes,
        )
        time_ms = self.genesis.genesis_time_ms + header.slot * self.genesis.parameters.slot_ms
        block = BlockApplier(self.state, self.height + 1, time_ms, self.index)
        for index, (item, transaction) in enumerate(zip(body, transactions, strict=True)):
            with within(f"body[{index}]"):
                block.add(transaction, item.void_bitmap)
        block.write_counts()
        totals = block.sums.totals()
        self.check_contents(sealed, body, totals)
        self.check_producer_signature(sealed, schedule)
        # The block is valid: from here on it is the last one.
        self.height = header.height
        self.slot = header.slot
        self.schedule = schedule
        self.block_id = tagged_hash("header", header)
        self.history.append(self.block_id)
        self.links[self.height] = justified, BlockPoint(self.height, self.block_id), self.sets
        self.links = {height: link for height, link in self.links.items() if height > justified.height}
        self.justified = justified
        self.final = final
        self.sets = required_voting_sets(self.state.entries["voting",])
        self.last_records_height = self.height if body else self.last_records_height
        self.struck += election.struck if election else []
        new_counts = 1, len(body), totals.records + totals.void, totals.void, int(election is not None)
        for name, count in zip(self.counts, new_counts, strict=False):
            self.counts[name] += count
        self.counts["set_changes"] = self.sets[0][0]

    def load_rules(self) -> None:
        """Load new rules if members decided on them in the last block. Raises Unusable."""
        version = self.state.protocol.version
        terms = rule_terms_of(self.state)
        if version > VERSION_NEWEST:
            raise Unusable(
                f"the chain uses protocol version {version} from height {self.height}; supported versions "
                f"are 1 to {VERSION_NEWEST}"
            )
        if terms != self.terms:
            self.check_record = compile_record_check(*terms)
            self.terms = terms

    def check_header_position(self, header: Any) -> None:
        """Check a header's chain id, height, parent and rules: they must be those of the next block."""
        expect("chain_id", header.chain_id, self.chain_id)
        expect("height", header.height, self.height + 1)
        expect("parent_id", header.parent_id, self.block_id)
        pin, _, written = rule_terms_of(self.state)
        expect("rule_set", header.rule_set, tagged_hash("rules", [pin, written] if written else pin))

    def check_slot(self, header: Any) -> tuple[Schedule, Any]:
        """Check a header's slot and producer; return the schedule of that slot.

        Also return the result of the election if the block begins an epoch, else None.
        """
        if header.slot <= self.slot:
            raise Refused("slot", f"must be above the parent's slot {self.slot}")
        schedule, election = schedule_for(
            self.state, self.schedule, header.slot, self.slot, self.final, self.awaits_votes
        )
        expect("producer_key_id", header.producer_key_id, schedule.owner(header.slot).key_id)
        return schedule, election

    def check_carried_certificate(self, certificate: Any) -> tuple[BlockPoint, BlockPoint]:
        """Check the votes in a header; return the last block for which a quorum voted, and the last final block."""
        if certificate is None:
            return self.justified, self.final
        with within("certificate"):
            if certificate.t_height not in self.links:
                raise Refused("t_height", "the target must be an ancestor block above the last certified block")
            source, target, sets = self.links[certificate.t_height]
            expect("t_id", certificate.t_id, target.block_id)
            expect("s_height", certificate.s_height, source.height)
            expect("s_id", certificate.s_id, source.block_id)
            check_certificate(certificate, sets, self.chain_id)
        return target, source if target.height == source.height + 1 else self.final

    def check_transactions(self, body: list[Any], raws: list[bytes]) -> list[CheckedTransaction]:
        """Check each transaction of a block on its own, with the state of the chain before the block."""
        expect("transactions", len(raws), len(body))
        checked = []
        for index, (item, raw) in enumerate(zip(body, raws, strict=True)):
            with within(f"transactions[{index}]"):
                checked.append(check_transaction(raw, self.state, self.chain_id, self.check_record))
                expect("tx_id", checked[-1].tx_id, item.tx_id)
        return checked

    def check_contents(self, sealed: Any, body: list[Any], totals: Any) -> None:
        """Check every header field that follows from the block's contents."""
        header = sealed.header
        expect("version", header.version, self.state.protocol.version)
        expect("tx_count", header.tx_count, len(body))
        expect("tx_root", header.tx_root, merkle_root([encode(item) for item in body]))
        for name in TOTALS.fields:
            expect(f"totals.{name}", getattr(header.totals, name), getattr(totals, name))
        expect("state_root", header.state_root, self.state.root)
        expect("history_root", header.history_root, self.history.root())
        expect("qc_hash", header.qc_hash, qc_hash_of(sealed.certificate))

    def check_producer_signature(self, sealed: Any, schedule: Schedule) -> None:
        """Check that the producer of the block's slot signed the header."""
        owner = schedule.owner(sealed.header.slot)
        if not is_signature_valid(owner.public_key, tagged_hash("header", sealed.header), sealed.signature):
            raise Refused("signature", f"the block id was not signed by {owner.member_id}")

    def check_end(self, head: Any, raw_child: bytes | None, raw_certificate: bytes | None) -> None:
        """Check that the export ends where it says, and that its last block is final."""
        if head.final_height != self.height:
            raise Refused("block", f"expected blocks up to height {head.final_height}", self.height + 1)
        expect("head.final_id", head.final_id, self.block_id)
        if not self.height:
            return
        if raw_child is None or raw_certificate is None:
            raise Refused("finality", "the last block has no finality proof")
        certificate = decode(raw_certificate, CERTIFICATE, "final_certificate")
        child = decode(raw_child, SEALED_HEADER, "child")
        with within("child"):
            self.check_header_position(child.header)
            schedule, _ = self.check_slot(child.header)
            justified, _ = self.check_carried_certificate(child.certificate)
            expect("qc_hash", child.header.qc_hash, qc_hash_of(child.certificate))
            self.check_producer_signature(child, schedule)
        with within("final_certificate"):
            expect("s_height", certificate.s_height, self.height)
            expect("s_id", certificate.s_id, self.block_id)
            expect("t_height", certificate.t_height, child.header.height)
            expect("t_id", certificate.t_id, tagged_hash("header", child.header))
        expect("child.certificate.t_id", justified.block_id, self.block_id)
        with within("final_certificate"):
            check_certificate(certificate, self.sets, self.chain_id)


def qc_hash_of(certificate: Any) -> bytes:
    """Return a header's field ``qc_hash``: the hash of the certificate (votes) in the header, zeros without one."""
    return ZERO32 if certificate is None else sha256(encode(certificate)).digest()


# -- verdicts ------------------------------------------------------------------------------------------------------


def make_record_check(genesis: Any) -> CheckRecord:
    """Return a function that checks records by the genesis rules, after running their test vectors. Raises Unusable."""
    return compile_record_check(genesis.rules, genesis.parameters.carbon_basis)


def compile_record_check(pin: Any, carbon_basis: str, written: list[Any] | None = None) -> CheckRecord:
    """Return a function that checks records by the chain's rules.

    pin: the versions of the released rules and tables. written: rules that members have written themselves.
    """
    tables = load_tables(pin, carbon_basis)
    run_vectors(pin)
    check_pinned = make_rules_check(pin, tables)
    check_written = make_written_rules_check(written or [])

    def check(record: Any) -> None:
        check_pinned(record)
        check_written(record)

    return check if written else check_pinned


def rule_terms_of(state: State) -> tuple[Any, str, list[Any]]:
    """Return what determines the rules for records: released rules and tables, ``carbon_basis``, and written rules."""
    written = state.get("written")
    return state.entries["rules",], state.parameters.carbon_basis, written.rules if written else []


def begin_chain(export: ExportReader, genesis: Any, rules: CheckRecord | None) -> Chain:
    """Return the chain at height 0. Raises Refused, Unusable."""
    if export.genesis != encode(genesis):
        raise Refused("genesis", "the export's genesis differs from the specified genesis file", 0)
    chain = Chain(genesis, rules or make_record_check(genesis))
    if export.head.first_height != 1:
        raise Refused("head", "the chain does not start at the first block", 1)
    return chain


@contextlib.contextmanager
def without_garbage_collection() -> Iterator[None]:
    """Switch off Python's garbage collector, which would take a tenth of the time."""
    was_searching = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_searching:
            gc.enable()


@without_garbage_collection()
def verify_export(
    target: str | Path | BinaryIO,
    genesis_json: bytes,
    *,
    name: str = "",
    rules: CheckRecord | None = None,
    on_block: Callable[[int, int, int], None] = lambda _height, _last, _records: None,
) -> Verdict:
    """Return the verdict on an export.

    target: a path or a stream. name: for messages. rules: the result of ``make_record_check``, if known. on_block:
    called after each block with its height, the height of the export's last block, and the number of records so far.
    Raises Unusable if there is no verdict, OSError.
    """
    if isinstance(target, str | Path):
        with Path(target).open("rb") as file:
            return verify_export(file, genesis_json, name=name or str(target), rules=rules, on_block=on_block)
    chain: Chain | None = None
    try:
        export = ExportReader(target, name or "export")
        chain = begin_chain(export, read_genesis(genesis_json), rules)
        for sealed, body, transactions in export.blocks():
            chain.add_block(sealed, body, transactions)
            on_block(chain.height, export.head.final_height, chain.counts["records"])
        child, certificate = export.read_end()
        try:
            chain.check_end(export.head, child, certificate)
        except Refused as error:
            raise Refused(error.where, error.what, error.height or chain.height) from None
    except Refused as error:
        height = error.height if error.height is not None else chain.height + 1 if chain else 0
        counts = chain.counts if chain else {}
        if isinstance(error, Damaged):
            sentence = f"NOT OK: damaged store at height {height}, {error}"
            return Verdict(False, height, error.where, sentence, counts, is_damage=True)
        return Verdict(False, height, error.where, f"NOT OK: height {height}, field {error}", counts)
    return Verdict(True, chain.height, "", verdict_sentence(chain), chain.counts, time_ms=last_time_ms(chain))


def verify_receipt(data: bytes, genesis_json: bytes) -> Verdict:
    """Return the verdict on a receipt. Raises Unusable for an invalid genesis."""
    try:
        proven = verify_receipt_facts(data, genesis_json)
    except Refused as error:
        return Verdict(False, 0, error.where, f"NOT OK: receipt, field {error}")
    return Verdict(True, proven.receipt.height, "", proven.sentence())


def last_time_ms(chain: Chain) -> int:
    """Return the time of a chain's last block; that of its genesis if it has none."""
    return int(chain.genesis.genesis_time_ms + max(chain.slot, 0) * chain.genesis.parameters.slot_ms)


def verdict_sentence(chain: Chain) -> str:
    """Return the verdict on a valid chain in one line."""
    counts = chain.counts
    parts = [f"{counts['blocks']:,} blocks, {counts['records']:,} records ({counts['void']:,} void)"]
    for count, singular, plural in (
        (counts["elections"], "election", "elections"),
        (counts["set_changes"], "voting set change", "voting set changes"),
    ):
        parts += [f"{count:,} {singular if count == 1 else plural}"] if count else []
    parts += [f"struck: {' '.join(chain.struck)}"] if chain.struck else []
    if chain.height:
        time_ms = last_time_ms(chain)
        parts.append(f"last block dated {datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}")
    return "OK: " + ", ".join([*parts, f"final at height {chain.height} id {chain.block_id.hex()}"])

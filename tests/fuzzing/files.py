"""Fuzz targets for files and streams that may be untrusted or corrupt.

Checksums are recomputed after each mutation, as a forger would.
"""

import io
import json
import struct
import tarfile
import zlib
from collections.abc import Iterator
from compression import zstd
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from consensus.voting_set_proof import VotingProof
from ledger.codec import encode
from ledger.errors import ConfigError, EncodingError, InvalidProof, LedgerError, StoreDamaged, StoreError, StoreVersion
from ledger.genesis import chain_id_of, genesis_from_json
from ledger.state_entries import VotingEntry
from ledger.storage.leveldb_log_repair import cut_unfinished_write
from ledger.storage.segments import Segments, bodies_at
from ledgerd.agent.spool import frames
from ledgerd.agent.spool.frames import decode_frames, encode_frames, find_next_frame, is_interrupted_write
from ledgerd.audit.archive import archive_file
from ledgerd.audit.archive.archive_file import ArchivedBlock, ArchiveProof, ArchiveReader, FrameType, Span
from ledgerd.audit.chain.export import ExportReader, export_block, export_finality, make_preamble
from ledgerd.audit.chain.export import FrameType as ExportFrame
from ledgerd.audit.chain.raw_blocks import FinalBlockRange, RawBlock, RawFinality
from ledgerd.audit.frames import make_frame
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.audit.reference import state as reference
from ledgerd.audit.reference.hashes import tagged_hash
from ledgerd.audit.reference.receipts import verify_receipt_facts
from ledgerd.audit.reference.wire import Refused, Unusable
from ledgerd.audit.transparency_log.signed_notes import parse_note, parse_tree_head
from ledgerd.audit.transparency_log.tiles import parse_tile
from ledgerd.backup.backup_file import FORMAT, BackupInfo, BackupReader, BackupWriter
from ledgerd.base.tables.table_file import open_table
from ledgerd.carrier.settlement.disputes.arbitration import decode_award, encode_award
from ledgerd.carrier.settlement.messages.claims import Award, SignedAward
from ledgerd.client import genesis as client
from ledgerd.client.errors import InvalidReceipt, WrongArgument
from ledgerd.client.receipt import check_receipt
from ledgerd.file_checks.calls.call_columns import CALL_COLUMNS
from ledgerd.file_checks.invoices.billing_period import Period, find_periods
from ledgerd.file_checks.invoices.document import read_document
from ledgerd.file_checks.invoices.electronic.documents import ElectronicInvoiceFile, read_electronic_documents
from ledgerd.file_checks.invoices.invoice_file import InvoiceFile
from ledgerd.file_checks.invoices.invoice_number import find_invoice_number
from ledgerd.file_checks.invoices.totals import reconcile
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.records.vault.key_lines import DERIVED, WRAPPED_BYTES, chunks_in, encode_wrapped_line
from ledgerd.records.vault.old_rows.compression import decompress
from tests.fuzzing.target import Target
from tests.ledger.ledger_samples import GENESIS
from tests.ledger.storage.kit import IDS, place_of
from tests.ledgerd.agent.spool.kit import DOCUMENTS, START
from tests.ledgerd.audit.transparency_log.kit import CHECKPOINT, EXAMPLE
from tests.ledgerd.carrier.upkeep.leaving import test_verification as closing_archives
from tests.ledgerd.file_checks.calls.file_forms import FORMS, PLAIN
from tests.ledgerd.file_checks.invoices.electronic.documents import cii, ubl
from tests.ledgerd.records.vault.kit import WHOLE_CDR
from tests.p2p.message_vectors import IDS as BLOCK_IDS
from tests.p2p.message_vectors import example_block

RECEIPTS: Final = json.loads((Path(__file__).parents[1] / "vectors" / "receipts.json").read_text())
BLOCK: Final = example_block()
AWARD: Final = SignedAward(Award(1, bytes(32), bytes(32), bytes(32), 7, "half of it"), bytes(64))
DAMAGED: Final = (StoreDamaged, StoreVersion)


@contextmanager
def folder_with(name: str, data: bytes) -> Iterator[Path]:
    """Give a folder with one file."""
    with TemporaryDirectory() as folder:
        (Path(folder) / name).write_bytes(data)
        yield Path(folder)


# -- what a node has on its disk ---------------------------------------------------------------------------------------


@cache
def segment_files() -> list[bytes]:
    """Return a segment with bodies of which some are compressed."""
    with TemporaryDirectory() as folder:
        files = Segments(Path(folder))
        files.append(list(zip(IDS, (b"", b"one", bytes(range(200)) * 20, b"x" * 5_000), strict=False)))
        files.close()
        return [files.path(0).read_bytes()]


COMPRESSED_PART = "0128b52ffd232404076b0c61000092a46e616d65a576616c7565"


def check_segment(data: bytes) -> None:
    """Find the bodies in a segment, and read them."""
    head, checked, data = struct.Struct(">4sII32s"), struct.Struct(">I32s"), bytearray(data)
    at = 0
    while at + head.size <= len(data):
        magic, length, _, tx_id = head.unpack_from(data, at)
        body = data[at + head.size : at + head.size + length]
        head.pack_into(data, at, magic, length, zlib.crc32(body, zlib.crc32(checked.pack(length, tx_id))), tx_id)
        at += head.size + length
    with folder_with("00000000.seg", data) as folder:
        files = Segments(folder, is_read_only=True)
        places = [place_of(*one) for one in files.scan_body_pointers(0)]
        if places:
            bodies_at(files.path(0), places)
        list(files.body_pointers(0, len(data)))
        list(files.check(0, len(data)))


def check_log(data: bytes) -> None:
    """Look for an unfinished write at the end of LevelDB's log."""
    with folder_with("000003.log", data) as folder:
        cut_unfinished_write(folder)


def check_spool(data: bytes) -> None:
    """Read the documents of a spool with correct checksums, and look for the next document as after damage."""
    data, at = bytearray(data), 0
    while at + frames.HEADER_BYTES <= len(data):
        length = int.from_bytes(data[at + 20 : at + 24])
        end = at + frames.HEADER_BYTES
        data[at + 25 : at + 29] = zlib.crc32(data[end : end + length]).to_bytes(4)
        data[at + 29 : end] = zlib.crc32(data[at : at + 29], START.offset + at).to_bytes(4)
        at = end + length
    whole = bytes(data)
    decode_frames(whole, START, 1_000, 1 << 20, 0)
    find_next_frame(whole, START.offset)
    is_interrupted_write(whole, START.offset)


def check_keys(data: bytes) -> None:
    """Read the lines of a vault's key file."""
    with folder_with("keys-2026-11.jsonl", data) as folder:
        found = list(chunks_in(folder / "keys-2026-11.jsonl"))
    lines = b"".join(line for chunk in found for line in chunk.lines)
    assert data.startswith(lines)


def check_packed(data: bytes) -> None:
    """Unpack a private part, and pack any."""
    assert decompress(data) == data or data[:1] < b"\x80"


# -- what auditors are given -------------------------------------------------------------------------------------------


def with_checksums(data: bytes, begin: int) -> bytes:
    """Return an archive or export whose frames, from ``begin`` on, have the checksums of their payloads."""
    head, checked, forged, at = struct.Struct(">BII"), struct.Struct(">BI"), bytearray(data), begin
    while at + head.size <= len(forged):
        kind, length, _ = head.unpack_from(forged, at)
        payload = forged[at + head.size : at + head.size + length]
        head.pack_into(forged, at, kind, length, zlib.crc32(payload, zlib.crc32(checked.pack(kind, length))))
        at += head.size + length
    return bytes(forged)


def archive_of(blocks: bytes, proof: bytes) -> bytes:
    """Return an archive with these parts, however little they are what belongs there."""
    begin = archive_file.MAGIC + archive_file.ARCHIVE_VERSION.to_bytes(2)
    span = make_frame(FrameType.SPAN, encode(Span(bytes(32), 1, 2)))  # type: ignore[arg-type]
    places = [archive_file.ChunkOffset(1, len(begin + span))]
    packed = make_frame(FrameType.BLOCKS, zstd.compress(blocks))  # type: ignore[arg-type]
    proven = make_frame(FrameType.PROOF, zstd.compress(proof))  # type: ignore[arg-type]
    at = len(begin + span + packed)
    ends = struct.pack(">QQ", at, at + len(proven))
    behind = make_frame(FrameType.INDEX, encode(places)) + make_frame(FrameType.END, ends)  # type: ignore[arg-type]
    return begin + span + packed + proven + behind


def archived() -> tuple[bytes, bytes]:
    """Return good parts of an archive."""
    certificate = BLOCK.sealed.certificate
    assert certificate is not None
    final = VotingProof(BLOCK.sealed.header, VotingEntry(0, [], None), BLOCK_IDS, certificate)
    blocks = [ArchivedBlock(encode(BLOCK.sealed), encode(BLOCK.body), [b"\x90"])] * 2
    return encode(blocks), encode(ArchiveProof(BLOCK_IDS, final, [], []))


def read_archive(data: bytes) -> None:
    """Read all of an archive, whose checksums hold."""
    reader = ArchiveReader(io.BytesIO(data), name="archive")
    reader.proof()
    list(reader.verify_checksums())
    reader.chunk_heights(reader.span.first_height)
    list(reader.blocks())


def exports() -> list[bytes]:
    """Return an export of one block."""
    block = RawBlock(1, None, encode(BLOCK.sealed), encode(BLOCK.body), [b"\x90"])
    begin = make_frame(ExportFrame.GENESIS, encode(GENESIS)) + make_frame(
        ExportFrame.HEAD, encode(FinalBlockRange(1, 1, bytes(32)))
    )
    return [make_preamble() + begin + b"".join([*export_block(block), *export_finality(RawFinality(b"a", b"b"))])]


def check_export(data: bytes) -> None:
    """Read an export to its end."""
    list(ExportReader(io.BytesIO(with_checksums(data, len(make_preamble()))), name="export").blocks())


def check_receipts(data: bytes) -> None:
    """Verify a receipt with each of the three programs: all find the same."""
    genesis_json = RECEIPTS["genesis"]["audit-test"].encode()
    found = []
    for verify, refused in (
        (lambda: verify_receipt(data, GENESIS_OF_RECEIPTS), LedgerError),
        (lambda: verify_receipt_facts(data, genesis_json), Refused),
        (lambda: check_receipt(data, genesis_json), InvalidReceipt),
    ):
        try:
            verify()
            found.append(True)
        except refused:
            found.append(False)
    assert len(set(found)) == 1, found


def check_genesis(data: bytes) -> None:
    """Read the file that a chain begins with, with both implementations and with the client."""
    found = []
    for read, refused in (
        (lambda: chain_id_of(genesis_from_json(data)), ConfigError),
        (lambda: tagged_hash("genesis", reference.read_genesis(data)), Unusable),
    ):
        try:
            found.append(read())
        except refused:
            found.append(None)
    assert found[0] == found[1]
    try:
        chain_id = client.read_genesis(data).chain_id
    except WrongArgument:
        chain_id = b""
    # It checks less: the chain that it is told of next is another one then.
    assert found[0] in {None, chain_id}


def check_award(data: bytes) -> None:
    """Read what an arbiter has decided."""
    decode_award(data)


def check_note(data: bytes) -> None:
    """Read a signed note, and the tree head in it."""
    note = parse_note(data)
    assert note.to_bytes() == data
    parse_tree_head(note.text)


# -- what operators and partners are given -----------------------------------------------------------------------------


def backups() -> list[bytes]:
    """Return a small backup."""
    file = io.BytesIO()
    writer = BackupWriter(file, BackupInfo(FORMAT, "node", 1, with_chain=True))
    writer.add("vault/keys-2026-11.jsonl", b"{}\n")
    writer.finish()
    return [file.getvalue().rstrip(b"\0") + bytes(1024)]


def check_backup(data: bytes) -> None:
    """Read a backup to its end."""
    forged = bytearray(data)
    for at in range(0, len(forged) - tarfile.BLOCKSIZE + 1, tarfile.BLOCKSIZE):
        block = bytes(forged[at : at + tarfile.BLOCKSIZE])
        if block[257:262] == b"ustar":
            forged[at + 148 : at + 156] = b"%06o\0 " % tarfile.calc_chksums(block)[0]
    for member in BackupReader(io.BytesIO(forged), name="backup").members():
        list(member.read_pieces())


def check_closing_archive(data: bytes) -> None:
    """Verify a closing archive. Only the one that was signed is accepted."""
    closing_archives.verify(data)
    assert data == closing_archives.archive()


def check_sheet(data: bytes) -> None:
    """Find the table in a partner's file of calls."""
    with folder_with("calls.csv", data) as folder:
        open_table(folder / "calls.csv", CALL_COLUMNS, folder)


INVOICE: Final = b"""Period: 1-30 Nov 2026 (GMT-5)
Destination,Calls,Minutes,Rate,Amount (EUR)
Germany,,,,
Mobile,12,0:44:31,0.1100,4.90
SMS France,,310,0.09,"1,027.90"
Total,,,,1032.80
"""


def check_electronic_invoice(data: bytes) -> None:
    """Read an electronic invoice. If its totals add up, so do its lines."""
    with folder_with("invoice.xml", data) as folder:
        documents = read_electronic_documents(folder / "invoice.xml")
    if documents is not None:
        invoice = ElectronicInvoiceFile(documents, Choices())
        *charges, total = invoice.read_lines()
        if not any(documents.invoices[0].wrong_totals()):
            assert abs(sum(line.amount for line in charges) - total.amount) <= len(charges)


def check_invoice_lines(data: bytes) -> None:
    """Read the lines and the period of a supplier's invoice, and account for each line."""
    with folder_with("invoice.csv", data) as folder:
        document = read_document(folder / "invoice.csv")
    assert len(find_invoice_number(document)) <= 45
    invoice = InvoiceFile(document, Choices(), Period.from_option("2026-11"))
    lines = invoice.read_lines()
    assert sum(part.lines for part in reconcile(lines).parts) == len(lines)
    assert all(stated.period.start < stated.period.end for stated in find_periods(invoice.text_lines()))


GENESIS_OF_RECEIPTS: Final = genesis_from_json(RECEIPTS["genesis"]["audit-test"].encode())

TARGETS: Final = (
    Target("segment", segment_files, check_segment, (StoreError,)),
    Target("leveldb-log", lambda: [b"\x2c\x8d\xf0\x10\x03\x00\x01abc" + bytes(5_000)], check_log),
    Target("spool", lambda: [encode_frames(DOCUMENTS[:8], START, 7)[0]], check_spool),
    Target(
        "vault-keys",
        lambda: [
            encode_wrapped_line(bytes(16), bytes(WRAPPED_BYTES)) * 3 + encode_wrapped_line(b"", b""),
            DERIVED.erased * 3,
        ],
        check_keys,
        (StoreDamaged,),
    ),
    Target(
        "vault-packed",
        lambda: [
            bytes.fromhex(COMPRESSED_PART),
            bytes.fromhex(WHOLE_CDR["packed"]),
        ],
        check_packed,
        (ValueError,),
    ),
    Target("archive", lambda: [archive_of(*archived())], lambda data: read_archive(with_checksums(data, 18)), DAMAGED),
    Target(
        "archive-blocks", lambda: [archived()[0]], lambda data: read_archive(archive_of(data, archived()[1])), DAMAGED
    ),
    Target(
        "archive-proof", lambda: [archived()[1]], lambda data: read_archive(archive_of(archived()[0], data)), DAMAGED
    ),
    Target("export", exports, check_export, DAMAGED),
    Target("receipt", lambda: [one["file"].encode() for one in RECEIPTS["receipts"][:3]], check_receipts),
    Target("genesis", lambda: [text.encode() for text in RECEIPTS["genesis"].values()], check_genesis),
    Target("invoice", lambda: [INVOICE], check_invoice_lines, (ConfigError,)),
    Target("electronic-invoice", lambda: [ubl().encode(), cii().encode()], check_electronic_invoice, (ConfigError,)),
    Target("award", lambda: [encode_award(AWARD)], check_award, (ConfigError,)),
    Target("signed-note", lambda: [EXAMPLE.encode(), CHECKPOINT.encode()], check_note, (EncodingError,)),
    Target(
        "tile",
        lambda: [b"tile/0/x001/234", b"tile/data/000.p/7"],
        lambda data: parse_tile(data.decode("latin-1")),
        (LedgerError,),
    ),
    Target("closing-archive", lambda: [closing_archives.archive()], check_closing_archive, (*DAMAGED, InvalidProof)),
    Target("backup", backups, check_backup, DAMAGED),
    Target("partners-calls", lambda: [form(PLAIN) for form in FORMS.values()], check_sheet, (ConfigError,)),
)

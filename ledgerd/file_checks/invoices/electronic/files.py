"""Finds an electronic invoice in a file: XML on its own, in a Peppol envelope, or attached to a PDF."""

import re
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from ledger.errors import InputError
from ledgerd.file_checks.invoices.electronic.cii import CII_ROOT, read_cii
from ledgerd.file_checks.invoices.electronic.contents import ElectronicInvoice
from ledgerd.file_checks.invoices.electronic.elements import Field, parse_xml
from ledgerd.file_checks.invoices.electronic.ubl import UBL_ROOTS, read_ubl
from ledgerd.file_checks.invoices.pdf_rows import is_pdf

XML_BYTES_MAX: Final = 32 << 20
"""About 30,000 lines. The parsed document takes up to ten times its size in memory."""
HEAD_BYTES: Final = 64 << 10
"""The root element begins within this many bytes, after any comments."""
ATTACHMENT_NODES_MAX: Final = 1_000
_NAMESPACE: Final = re.compile(
    r"urn:oasis:names:specification:ubl:schema:xsd:(?:Invoice|CreditNote)-2|"
    r"urn:un:unece:uncefact:data:standard:CrossIndustryInvoice:"
)


def read_electronic_invoice(file: Path) -> ElectronicInvoice | None:
    """Return the electronic invoice in a file; None if it has none with lines. Raises InputError and OSError."""
    if is_pdf(file):
        data = _find_attached_invoice(file)
        attached = None if data is None else _read_xml(data, str(file))
        # The profiles MINIMUM and BASIC WL have totals only, so the printed page is the invoice.
        return attached if attached is not None and attached.items else None
    with file.open("rb") as stream:
        head = stream.read(HEAD_BYTES)
        if not _is_invoice(head):
            return None
        invoice = _read_xml(head + stream.read(XML_BYTES_MAX), str(file))
    if not invoice.items:
        raise InputError(
            "the invoice contains no lines", where=str(file), hint="Ask the supplier for an itemised invoice"
        )
    return invoice


def _is_invoice(data: bytes) -> bool:
    encoding = "utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig"
    head = data[:HEAD_BYTES].decode(encoding, errors="replace")
    return head.lstrip().startswith("<") and _NAMESPACE.search(head) is not None


def _read_xml(data: bytes, name: str) -> ElectronicInvoice:
    if len(data) > XML_BYTES_MAX:
        raise InputError("the invoice's XML is too large", where=name, expected=f"at most {XML_BYTES_MAX >> 20} MiB")
    root = parse_xml(data, name).element
    for element in root if root.tag == "StandardBusinessDocument" else [root]:
        if element.tag in UBL_ROOTS:
            return read_ubl(Field(element, name))
        if element.tag == CII_ROOT:
            return read_cii(Field(element, name))
    raise InputError("unsupported XML document", where=name, expected="a UBL or CII invoice", actual=root.tag)


def _find_attached_invoice(file: Path) -> bytes | None:
    """Return the XML invoice that is attached to a PDF; None if there is none."""
    import pdfplumber

    try:
        with pdfplumber.open(file) as pdf:
            contents = (_decode(stream) for stream in _attached_streams(pdf.doc.catalog))
            return next(filter(_is_invoice, contents), None)
    except Exception:  # noqa: BLE001 - the library raises anything for a damaged file; reading its pages reports that
        return None


def _attached_streams(catalog: dict[str, Any]) -> Iterator[Any]:
    """Yield the streams in the name tree of embedded files. Source: ISO 32000-1, 7.9.6 and 7.11.4."""
    from pdfplumber.utils.pdfinternals import resolve

    nodes = [resolve(catalog.get("Names", {})).get("EmbeddedFiles", {})]
    for _ in range(ATTACHMENT_NODES_MAX):
        if not nodes:
            return
        node = resolve(nodes.pop(0))
        nodes += resolve(node.get("Kids", []))
        for specification in resolve(node.get("Names", []))[1::2]:
            embedded = resolve(resolve(specification).get("EF", {}))
            if stream := embedded.get("F") or embedded.get("UF"):
                yield resolve(stream)


def _decode(stream: Any) -> bytes:
    """Return the data of a stream. The usual compression is undone only as far as the limit."""
    filters = [name.name for name, _ in stream.get_filters()]
    if filters == ["FlateDecode"] and not stream.decipher and not stream.get("DecodeParms"):
        return zlib.decompressobj().decompress(stream.get_rawdata(), XML_BYTES_MAX + 1)
    return bytes(stream.get_data())

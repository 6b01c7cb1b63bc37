"""Files and posts, split into documents as the agent splits them."""

import io

from ledgerd.base.tables.encodings import decode_file
from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.platforms.base import Adapter, check_document_count
from ledgerd.cdr.platforms.table_format import TableFormat
from ledgerd.cdr.platforms.table_header import open_table


def split_documents(adapter: Adapter, body: bytes) -> tuple[list[bytes], bool]:
    """Return the documents in a post, and whether there may be several; raise the fault of the first damaged one."""
    if adapter.is_plain:
        return adapter.split(body)
    found = [one for chunk in read_documents(adapter, io.BytesIO(body).read) for one in chunk.found]
    check_document_count(len(found))
    for one in found:
        if one.fault is not None:
            raise one.fault
    return [one.document for one in found], True


def split_rows(table: TableFormat, body: bytes) -> list[bytes]:
    """Return the documents in a table."""
    text = decode_file(body)
    opened = open_table(table, text)
    return [one.document for one in opened.sheet.read_part(text[opened.start :], opened.line, is_end=True).found]

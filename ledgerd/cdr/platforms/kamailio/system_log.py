"""Reads the lines that the acc module of Kamailio or OpenSIPS writes to the system log, among those of other programs.

Each becomes the document that ``acc_json`` would have written.

Source: docs/connect/kamailio.md, "Without changing the proxy".
"""

import re
from typing import Final

from ledgerd.base.tables.encodings import decode_lenient
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX, Adapter, FoundDocument, NonCallRow, ParsedTextPart
from ledgerd.cdr.platforms.row_documents import encode_row

# The text must follow the program's or the function's name, because other lines may quote what a caller has sent.
_ACCOUNTING: Final = re.compile(
    rb"(?:^|\d\]:? |acc_log_request\(\): |(?:kamailio|opensips): )"
    rb"ACC: (?:transaction answered|call missed|call ended|request accounted): ((?:timestamp|created)=.*)"
)
_LOG_LINE: Final = re.compile(
    rb"\s*(?:(?:\w{3} [ \d]\d |\d{4}-\d\d-\d\dT)\d\d:\d\d:\d\d\S* (?:\S+ [^\s:,;]+: |\[\d+\] )|\d+\(\d+\) [A-Z]+: )"
)
"""How a line begins in syslog, in the journal, and on a proxy's standard error."""
_JSON_NAMES: Final = {
    "timestamp": "time",
    "call_start_time": "time",
    "created": "setup_time",
    "call_id": "callid",
    "code": "sip_code",
    "reason": "sip_reason",
}


def is_system_log(begin: bytes) -> bool:
    """Return whether the beginning of a text is that of a log, even if it has no calls yet."""
    if begin.lstrip().startswith((b"{", b"[")):
        return False
    lines = begin.splitlines()
    return any(map(_LOG_LINE.match, lines[:5])) or any(map(_ACCOUNTING.search, lines))


class SystemLogReader:
    """Finds the accounting lines in a log."""

    def __init__(self, adapter: Adapter) -> None:
        self._adapter = adapter

    def read_part(self, text: bytes, line: int, *, is_end: bool) -> ParsedTextPart:
        """Return the documents in the complete lines of ``text``; ``line`` is the number of the first."""
        size = text.rfind(b"\n") + 1
        if is_end or (not size and len(text) > DOCUMENT_BYTES_MAX):
            size = len(text)
        rows = text[:size].removesuffix(b"\n").split(b"\n") if size else []
        found = []
        left_out = []
        documents = []
        for number, row in enumerate(rows, line):
            if b"ACC: " in row and (match := _ACCOUNTING.search(row)):
                document = _document_of(decode_lenient(match[1].rstrip()))
                documents.append(document)
                if why := self._adapter.skip_reason(document):
                    left_out.append(NonCallRow(number, why))
                else:
                    found.append(FoundDocument(document, None, number))
        # The other lines are none of the agent's business, so they are not posted.
        body = b"[%b]" % b",".join(documents)
        return ParsedTextPart(found, left_out, size, len(rows), body)


def _document_of(pairs: str) -> bytes:
    fields: dict[str, str] = {}
    # A URI's parameters look like further fields, so the first field with each name counts.
    for pair in pairs.split(";"):
        name, _, value = pair.partition("=")
        fields.setdefault(_JSON_NAMES.get(name, name), value)
    return encode_row({name: value for name, value in fields.items() if value and value != "<null>"})

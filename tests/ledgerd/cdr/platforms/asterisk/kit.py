"""Samples and helpers that several test files share."""

from pathlib import Path

from ledgerd.cdr.platforms.asterisk.adapter import make_asterisk
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from tests.ledgerd.cdr.documents import split_documents

FIXTURES = Path(__file__).parents[3] / "fixtures" / "asterisk"
MASTER = (FIXTURES / "Master.csv").read_bytes()
LINES = (FIXTURES / "cdr.jsonl").read_bytes()
CUSTOM_COLUMNS = [
    *("clid", "src", "dst", "dcontext", "channel", "dstchannel", "lastapp", "lastdata", "start", "answer", "end"),
    *("duration", "billsec", "disposition", "amaflags", "accountcode", "uniqueid", "userfield", "sequence"),
    *("sip_call_id", "sip_from_tag", "sip_to_tag", "hangupcause", "codec", "quality"),
]
CSV = make_asterisk({})


def calls(body: bytes, adapter=CSV) -> list[SourceCall]:
    """Return the calls in a file."""
    return [adapter.parse(document) for document in split_documents(adapter, body)[0]]

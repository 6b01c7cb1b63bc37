"""Samples and helpers that several test files share."""

import gzip
import json
from pathlib import Path

from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.agent.sources.file_feed import SpoolSink
from ledgerd.agent.spool.spool import Spool
from ledgerd.cdr.platforms.registry import Adapters

KAMAILIO = Adapters().by_name["kamailio"]


class Disk:
    """A spool and its dead letters."""

    def __init__(self, directory: Path) -> None:
        self.spool = Spool(directory, reserve_bytes=0)
        self.dead = DeadLetterQueue(directory)
        self.sink = SpoolSink(KAMAILIO, self.spool, self.dead, now_ms=lambda: 7)

    def documents(self) -> list[bytes]:
        return [frame.document for frame in self.spool.read(self.spool.cursor, count_max=1000).frames]


PLACE = "cdrs, partition 3, offset 118"


def cdr(name: str = "a") -> dict[str, str]:
    return {
        "call_id": name, "from_tag": "1", "start_time": "1795231128.1", "end_time": "1795231130.2", "sip_code": "200",
    }  # fmt: skip


ONE, TWO = json.dumps(cdr("a")).encode(), json.dumps(cdr("b")).encode()
FORMS = {
    "an object": (ONE, 1),
    "an array": (b"[" + ONE + b", " + TWO + b"]", 2),
    "lines": (ONE + b"\n" + TWO + b"\n", 2),
    "with a byte order mark": (b"\xef\xbb\xbf" + ONE, 1),
    "UTF-16": (json.dumps(cdr("é"), ensure_ascii=False).encode("utf-16"), 1),
    "UTF-16 without a mark": (ONE.decode().encode("utf-16-be"), 1),
    "of a serializer with a schema registry": (b"\0\0\0\0\x07" + ONE, 1),
    "packed": (gzip.compress(ONE + b"\n" + TWO), 2),
    "deleted": (None, 0),
    "empty": (b"", 0),
    "an empty list": (b"[]", 0),
}

"""The agent's HTTP API without a socket."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from ledger.errors import LedgerError, StoreError
from ledgerd.agent.http_api import AgentHttpApi
from ledgerd.agent.sources.spooler import Spooler
from ledgerd.base.http.messages import Head, Reply
from ledgerd.cdr.platforms.registry import Adapters

CDR = b'{"call_id":"c","from_tag":"f","start_time":"10","end_time":"11","from":"sip:a@x.test","to":"sip:b@x.test"}'
BAD = b'{"call_id":"c","from_tag":"f","start_time":"10"}'


@dataclass
class Token:
    text: str
    roles: list[str]
    ends_ms: int = 0

    @property
    def sha256(self) -> str:
        return sha256(self.text.encode()).hexdigest()


@dataclass
class Writer:
    """A spool writer that fails as told, and answers at once."""

    failure: Exception | None = None
    is_full: bool = False
    written: list[tuple[int, bytes]] = field(default_factory=list)

    def put(self, documents: list[tuple[int, bytes]], done: Callable[[Exception | None], None], _: object) -> None:
        if self.is_full:
            raise StoreError("too slow")
        if self.failure is None:
            self.written += documents
        done(self.failure)

    async def append(self, documents: list[tuple[int, bytes]], _: object) -> None:
        if self.failure is not None:
            raise self.failure
        self.written += documents


class Desk:
    """An agent's application over a writer of its own."""

    def __init__(self, options: dict[str, Any] | None = None) -> None:
        self.writer = Writer()
        self.dead: list[tuple[int, bytes]] = []
        self.has_room = True
        intake = Spooler(
            cast("Any", self.writer),
            add_dead_letters=self._add_dead_letters,
            has_room=lambda: self.has_room,
            where=Path("spool"),
        )
        agent = SimpleNamespace(adapters=Adapters(options or {}), intake=intake)
        self.intake = intake
        self.app = AgentHttpApi(cast("Any", agent), [Token("good", ["submit"]), Token("reader", ["private"])])

    async def _add_dead_letters(self, kind: int, dead: list[tuple[bytes, str]]) -> None:
        self.dead += [(kind, document) for document, _ in dead]

    async def ask(self, body: bytes, path: str = "/v1/ingest/kamailio", **changes: str) -> tuple[Reply, Any]:
        headers = {b"authorization": b"Bearer good", b"content-type": b"application/json"}
        method = changes.pop("method", "POST")
        headers.update({name.replace("_", "-").encode(): value.encode() for name, value in changes.items()})
        replies: list[Reply] = []
        address, _, query = path.partition("?")
        head = Head(method, address.encode(), headers, query.encode())
        try:
            self.app.check_head(head)
        except LedgerError as error:
            replies.append(self.app.reply_to(error))
        else:
            self.app.handle(head, body, replies.append)
            await self.intake.close()
        (reply,) = replies
        return reply, json.loads(reply.body)

"""Pairs responses with their requests, hop by hop (RFC 3261, 17).

A transaction is identified by CSeq, top Via branch and the address that the request went to. A response from any other
address therefore never lands in it, but in a transaction without a request, which ``routes`` judges later. Copies may
arrive repeatedly and in any order; the earliest time counts.
"""

from typing import Final

import msgspec

from ledgerd.cdr.sip.messages import BRANCH_BYTES, Audio, Endpoint, Envelope, Message, decode_text, read_audio
from ledgerd.cdr.sip.timeline import pauses_audio

ANSWERS_MAX: Final = 4
"""The maximum number of 2xx responses to one request, each from another branch of a fork."""
PHRASE_MAX: Final = 80


class Response(msgspec.Struct, array_like=True, gc=False):
    """A final response."""

    code: int
    time_ms: int
    tag: str
    phrase: str = ""
    reason: str = ""
    """The Reason header (RFC 3326)."""
    audio: Audio | None = None
    session_s: int = 0
    """The session interval (RFC 4028); 0 if there is no timer."""


class Parties(msgspec.Struct, array_like=True, gc=False, frozen=True):
    """What an INVITE says about caller and callee."""

    shown: str
    """The URI in From, which a telephone can choose freely."""
    callee: str
    """The URI in To."""
    asserted: str = ""
    """The URI in P-Asserted-Identity, or in a header that takes its place."""
    headers: tuple[tuple[str, str], ...] = ()
    """Headers about privacy, forwarding and transfer."""


class Transaction(msgspec.Struct, array_like=True, gc=False):
    """A request on one hop, and the responses that came back from where it went."""

    cseq: int
    via: bytes
    client: Endpoint
    server: Endpoint
    from_server: bool
    """The client is one of the carrier's own servers."""
    to_server: bool
    time_ms: int
    """The time of the request; if that was not seen, of the first response."""
    has_request: bool = False
    responses: int = 0
    failure: Response | None = None
    answers: tuple[Response, ...] = ()
    reason: str = ""
    """The request's Reason header."""
    uri: str = ""
    """The Request-URI. This and the following fields are only set for an INVITE."""
    parties: Parties | None = None
    offer: Audio | None = None
    early_audio: Audio | None = None
    """The audio stream in a provisional response."""
    is_paused: bool = False
    """The offer or the answer does not ask for audio in both directions."""
    progress_ms: int = 0
    """The time of the first response other than 100; 0 if there was none."""
    is_recording: bool = False
    """The INVITE sets up a recording session. If it was not seen, a response says so."""

    @property
    def branch(self) -> bytes:
        """Return the checksum of the top Via branch."""
        return self.via[:BRANCH_BYTES]

    @property
    def is_open(self) -> bool:
        """Return whether no final response was seen."""
        return self.failure is None and not self.answers

    @property
    def post_dial_ms(self) -> int | None:
        """Return the time from the request to the first response other than 100; None unless both were seen."""
        return max(self.progress_ms - self.time_ms, 0) if self.has_request and self.progress_ms else None

    def answer_with(self, tag: str) -> Response | None:
        """Return the 2xx response with this To tag."""
        for answer in self.answers:
            if answer.tag == tag:
                return answer
        return None

    def add_request(self, message: Message, envelope: Envelope) -> bool:
        """Add a copy of the request; return whether it is the one that describes the transaction."""
        if self.has_request and envelope.time_ms >= self.time_ms:
            return False
        self.has_request = True
        self.time_ms = envelope.time_ms
        self.via = message.via
        self.client = envelope.source
        self.server = envelope.destination
        self.from_server = envelope.from_server
        self.reason = message.text(b"reason")
        return True

    def add_response(self, message: Message, time_ms: int) -> None:
        """Add a copy of a response."""
        self.responses += 1
        if not self.has_request:
            self.time_ms = min(self.time_ms, time_ms)
        if message.code > 100:
            self.progress_ms = min(self.progress_ms or time_ms, time_ms)
        if message.code < 200:
            self.early_audio = (read_audio(message.body) if message.body else None) or self.early_audio
            return
        known = self.failure if message.code >= 300 else self.answer_with(message.to_tag)
        if known is not None and known.time_ms <= time_ms:
            return
        phrase = decode_text(message.uri, PHRASE_MAX)
        response = Response(message.code, time_ms, message.to_tag, phrase, message.text(b"reason"))
        if message.code >= 300:
            self.failure = response
        elif known is not None:
            known.time_ms = time_ms
        elif len(self.answers) < ANSWERS_MAX:
            if message.body:
                response.audio = read_audio(message.body)
                self.is_paused |= pauses_audio(message.body)
            response.session_s = session_interval_s(message)
            self.answers += (response,)


def find_or_add(transactions: list[Transaction], message: Message, envelope: Envelope, limit: int) -> Transaction:
    """Return the transaction of a message. If a new one exceeds ``limit``, the least significant one is removed."""
    client = envelope.source
    server = envelope.destination
    from_server = envelope.from_server
    to_server = envelope.to_server
    if message.code:
        client, server, from_server, to_server = server, client, to_server, from_server
    branch = message.via[:BRANCH_BYTES]
    for known in transactions:
        if (
            known.cseq == message.cseq
            and known.via.startswith(branch)
            and known.server.address == server.address
            # If client and server share an address, only the port shows that a client answers its own request.
            and (server != known.client or server == known.server)
        ):
            return known
    if len(transactions) >= limit:
        del transactions[min(range(len(transactions)), key=lambda index: _significance(transactions[index], index))]
    transactions.append(
        Transaction(
            cseq=message.cseq,
            via=message.via,
            client=client,
            server=server,
            from_server=from_server,
            to_server=to_server,
            time_ms=envelope.time_ms,
        )
    )
    return transactions[-1]


def session_interval_s(message: Message) -> int:
    """Return the seconds in a Session-Expires header; 0 if there is none."""
    seconds = message.headers.get(b"session-expires", b"").partition(b";")[0].strip()
    return int(seconds) if seconds.isdigit() and len(seconds) < 7 else 0


def _significance(transaction: Transaction, index: int) -> tuple[bool, bool, bool, int]:
    """Rank a transaction, so that a flood of refused or invented ones cannot displace the one that is billed."""
    is_answered = bool(transaction.answers) and (transaction.has_request or transaction.to_server)
    return is_answered, transaction.failure is None, transaction.has_request, -index if transaction.is_open else index

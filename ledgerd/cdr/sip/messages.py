"""Parses the headers of a SIP message that identify the call and its progress (RFC 3261).

Bytes that are not UTF-8 are replaced, so that the call still gets a record. Every value has a maximum length.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from ipaddress import ip_address
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

VERSION: Final = b"SIP/2.0"
HEADERS_MAX: Final = 200
"""The maximum number of header lines that are read."""
VALUE_MAX: Final = 2_000
"""The maximum length of a header value in a CDR."""
NAME_MAX: Final = 256
"""The maximum length of a Call-ID, tag, URI or reason."""
VIAS_MAX: Final = 70
"""The maximum number of Via headers that are read; the usual value of Max-Forwards."""
BRANCH_BYTES: Final = 4
"""The size of a branch's checksum. Branches are only compared within one leg."""

_COMPACT_NAMES: Final = {
    b"v": b"via", b"f": b"from", b"t": b"to", b"i": b"call-id", b"x": b"session-expires", b"b": b"referred-by",
    b"r": b"refer-to", b"m": b"contact",
}  # fmt: skip
_READ: Final = frozenset({
    b"via", b"from", b"to", b"call-id", b"cseq", b"reason", b"p-asserted-identity", b"privacy", b"diversion",
    b"history-info", b"referred-by", b"refer-to", b"replaces", b"session-expires", b"session-id", b"x-cid",
    b"p-charging-vector", b"remote-party-id", b"p-preferred-identity", b"contact", b"require",
})  # fmt: skip
_LINES_MAX: Final = 20_000
"""The maximum number of cached header lines, because a sender can invent any number."""
_LINE_BYTES_MAX: Final = 256

_FOLDED: Final = re.compile(rb"\r?\n[ \t]+")
_INDENTED: Final = re.compile(rb"\n[ \t]")
_CODES: Final = {b"%d" % code: code for code in range(100, 700)}
_TAG: Final = re.compile(rb";[ \t]*tag[ \t]*=[ \t]*([^;,\s>]+)", re.IGNORECASE)
_BRANCH: Final = re.compile(rb";[ \t]*branch[ \t]*=[ \t]*([^;,\s]+)", re.IGNORECASE)
_IN_BRACKETS: Final = re.compile(rb'(?:"(?:[^"\\]|\\.)*+"|[^"<])*+<([^>]*)>', re.DOTALL)
_ADDRESS: Final = re.compile(rb'(?:"(?:[^"\\]|\\.)*+"?|<[^<>]*+>|[^,])++', re.DOTALL)
_CALLED_PARTY: Final = re.compile(rb";[ \t]*party[ \t]*=[ \t]*called", re.IGNORECASE)
_NUMBER: Final = re.compile(r"(?:sips?|tel):(?:\+|%2B)?([0-9][0-9().-]{2,})(?:[@;]|$)", re.IGNORECASE)
_HANDSET: Final = re.compile(
    r"sips?:(?:(?:001|[2-7][0-9]{2}|901|999)[0-9]{12}[@;]|\[|[0-9]{1,3}(?:\.[0-9]{1,3}){3}(?::[0-9]+)?(?:;[^@]*)?$)",
    re.IGNORECASE,
)
"""A URI with an IP address but no user, or with a user that has the form of an IMSI (ITU-T E.212)."""
_NO_SEPARATORS: Final = str.maketrans("", "", "().-")
_MEDIA: Final = re.compile(rb"^m=audio ([0-9]{1,5}) [^ \r\n]+ ([0-9]{1,3})", re.MULTILINE)
_FAX: Final = re.compile(rb"^m=image ([1-9][0-9]{0,4}) ", re.MULTILINE)
_SIPREC: Final = re.compile(rb"(?:^|[\s,])siprec(?:$|[\s,])", re.IGNORECASE)
_RECORDING_TAG: Final = re.compile(rb";[ \t]*\+sip\.sr[cs](?:$|[\s;,=>])", re.IGNORECASE)
_HOST: Final = re.compile(rb"^c=IN IP[46] ([^ \r\n/]{1,64})", re.MULTILINE)
_RTPMAP: Final = re.compile(rb"^a=rtpmap:([0-9]{1,3}) ([^\s/]{1,32}/[0-9]{1,6})", re.MULTILINE)
_DYNAMIC_CODEC: Final = re.compile(
    rb"\na=rtpmap:(9[6-9]|1[0-2][0-9]) (?!(?i:telephone-event|CN)/)([^\s/]{1,32}/(?!90000)[0-9]{1,6})"
)
"""An audio codec with a dynamic payload type."""
_CODECS: Final = {b"0": "PCMU/8000", b"3": "GSM/8000", b"4": "G723/8000", b"8": "PCMA/8000", b"9": "G722/8000",
                  b"18": "G729/8000"}  # fmt: skip
"""Names of payload types that need no rtpmap (RFC 3551, table 4)."""


class Endpoint(NamedTuple):
    """An address, as in an IP header, and a port."""

    address: bytes
    port: int

    def host(self) -> str:
        """Return the address as text; empty if there is none."""
        if len(self.address) == 4:
            return ".".join(map(str, self.address))
        return str(ip_address(self.address)) if len(self.address) == 16 else ""


class Envelope(msgspec.Struct, gc=False):
    """Where and when a message was seen."""

    source: Endpoint
    destination: Endpoint
    time_ms: int
    """The time by the clock of the host that captured the message."""
    from_server: bool
    """The source is one of the carrier's own servers, so what it sends can be trusted."""
    to_server: bool
    correlation: bytes = b""
    """The correlation id that the capturing host attached."""


class Message(msgspec.Struct, gc=False):
    """A request or a response."""

    method: str
    """The method; in a response, that of its request."""
    code: int
    """The status code; 0 for a request."""
    uri: bytes
    """The Request-URI; in a response, the reason phrase."""
    call_id: str
    from_tag: str
    to_tag: str
    """Empty in a request that begins a dialog."""
    cseq: int
    via: bytes
    """The checksums of all Via branches, topmost first. A forwarded request's value ends with the original's."""
    headers: dict[bytes, bytes]
    """The values of known headers by lower-case name. Repeated headers are joined with commas."""
    body: bytes

    def text(self, name: bytes, limit: int = NAME_MAX) -> str:
        """Return at most ``limit`` bytes of a header; empty if the message lacks it."""
        return decode_text(self.headers.get(name, b""), limit)

    def address(self, name: bytes) -> str:
        """Return the first URI in a header; empty if there is none."""
        return decode_text(_uri_of(self.headers.get(name, b"")))

    def asserted_identity(self) -> str:
        """Return the URI in P-Asserted-Identity; of two, the one with a telephone number (RFC 3325, 9.1)."""
        header = self.headers.get(b"p-asserted-identity", b"")[:VALUE_MAX]
        uris = [decode_text(_uri_of(address)) for address in _ADDRESS.findall(header)]
        # A number with a country code ranks above other digits, such as an IMSI or an account number.
        return max(uris, key=lambda uri: 1 + (":+" in uri) if number_in(uri) else 0, default="")

    def is_for_recording(self) -> bool:
        """Return whether an INVITE, or its response, sets up a recording session (SIPREC; RFC 7866, 6.1 and 9)."""
        return (
            _SIPREC.search(self.headers.get(b"require", b"")) is not None
            or _RECORDING_TAG.search(self.headers.get(b"contact", b"")) is not None
            or b"application/rs-metadata" in self.body
        )

    def claimed_number(self) -> str:
        """Return the caller's URI in Remote-Party-ID or P-Preferred-Identity; empty if it has no telephone number."""
        for name in (b"remote-party-id", b"p-preferred-identity"):
            for address in _ADDRESS.findall(self.headers.get(name, b"")[:VALUE_MAX]):
                uri = decode_text(_uri_of(address))
                # FreeSWITCH sends zeros if it has no caller ID.
                if number_in(uri).strip("0") and not _CALLED_PARTY.search(address, address.rfind(b">") + 1):
                    return uri
        return ""


class Audio(NamedTuple):
    """Where one side wants to receive audio, and the first codec that it offers (RFC 8866)."""

    host: str
    port: int
    codec: str
    """The codec as in SDP, ``PCMA/8000``; empty if unknown."""


_Header = tuple[bytes, bytes, Any]
"""A header's name and value, and the result of its function in ``_PARSERS``, if it has one."""


class _HeaderLines(dict[bytes, _Header | None]):
    """Parses header lines, and caches them, because the messages of a call repeat most. None: a line is ignored."""

    def __init__(self, names: frozenset[bytes]) -> None:
        super().__init__()
        self._names = names

    def __missing__(self, line: bytes) -> _Header | None:
        spelling, _, value = line.partition(b":")
        name = spelling.strip().lower()
        header = None
        name = _COMPACT_NAMES.get(name, name)
        if name in self._names:
            value = value.strip()
            parse = _PARSERS.get(name)
            header = name, value, parse(value) if parse else None
        if len(line) <= _LINE_BYTES_MAX:
            if len(self) >= _LINES_MAX:
                self.clear()
            self[line] = header
        return header


class MessageParser:
    """Parses messages."""

    def __init__(self, extra_headers: Iterable[bytes] = ()) -> None:
        """extra_headers: lower-case names of headers to read besides the usual ones."""
        self._header_of = _HeaderLines(_READ | set(extra_headers)).__getitem__

    def parse(self, data: bytes) -> Message | None:
        """Return the message in ``data``; None if it is not a SIP message."""
        head, separator, body = data.lstrip(b"\r\n").partition(b"\r\n\r\n")
        if not separator and b"\r\n" not in head:
            head, _, body = head.partition(b"\n\n")
        if _INDENTED.search(head):
            head = _FOLDED.sub(b" ", head)
        lines = head.splitlines()
        headers: dict[bytes, bytes] = {}
        parsed: dict[bytes, Any] = {}
        for name, value, result in filter(None, map(self._header_of, lines[1:HEADERS_MAX])):
            if name not in headers:
                headers[name] = value
                parsed[name] = result
            else:
                headers[name] += b" , " + value
                if name == b"via":
                    parsed[name] += result
        call_id = parsed.get(b"call-id")
        sequence = parsed.get(b"cseq")
        if not call_id or sequence is None:
            return None
        first, _, rest = lines[0].partition(b" ")
        second, _, third = rest.partition(b" ")
        if first == VERSION:
            method = sequence[1]
            code = _CODES.get(second)
            uri = third
        else:
            # A server acts on the request line, whatever CSeq says.
            method = first[:16].decode("ascii", "replace")
            code = 0 if third.strip() == VERSION else None
            uri = second
        if code is None:
            return None
        # Programs older than RFC 3261 send no branch.
        via = parsed.get(b"via", b"")[: VIAS_MAX * BRANCH_BYTES] or bytes(BRANCH_BYTES)
        from_tag = parsed.get(b"from", "")
        to_tag = parsed.get(b"to", "")
        return Message(
            method=method,
            code=code,
            uri=uri,
            call_id=call_id,
            from_tag=from_tag,
            to_tag=to_tag,
            cseq=sequence[0],
            via=via,
            headers=headers,
            body=body,
        )


def branch_checksum(branch: bytes) -> bytes:
    """Return the form in which a Via branch is stored."""
    return crc32(branch).to_bytes(BRANCH_BYTES)


def digest(data: bytes) -> int:
    """Return a 56-bit hash that is the same in every process."""
    return int.from_bytes(blake2b(data, digest_size=7).digest())


def decode_text(value: bytes, limit: int = NAME_MAX) -> str:
    """Return the first ``limit`` bytes of a value as text."""
    return value[:limit].decode("utf-8", "replace")


def number_in(uri: str) -> str:
    """Return the digits of the telephone number in a URI; empty if it has none."""
    match = _NUMBER.match(uri)
    return match[1].translate(_NO_SEPARATORS) if match else ""


def is_handset_address(uri: str) -> bool:
    """Return whether a URI is the contact that a mobile phone has registered, whose digits are no telephone number."""
    return _HANDSET.match(uri) is not None


def last_number_uri(uris: Sequence[str]) -> str:
    """Return the last of a call's Request-URIs, or an earlier one with a number if the last is a handset's address."""
    if not uris or not is_handset_address(uris[-1]):
        return uris[-1] if uris else ""
    return next((uri for uri in reversed(uris) if number_in(uri) and not is_handset_address(uri)), uris[-1])


def read_audio(body: bytes) -> Audio | None:
    """Return the first audio stream of an SDP body that is not refused, or else the first; None if it has none."""
    media = _MEDIA.search(body)
    if media is None:
        return None
    if media[1] == b"0":
        media = next((other for other in _MEDIA.finditer(body, media.end()) if other[1] != b"0"), media)
    host, end = _host_and_end(body, media.end())
    name = dict(_RTPMAP.findall(body, media.end(), end)).get(media[2])
    codec = name.decode("ascii", "replace") if name else _CODECS.get(media[2], "")
    return Audio(host, int(media[1]), codec)


def read_fax_stream(body: bytes) -> Audio | None:
    """Return the T.38 stream of an SDP body, without a codec; None if it has none."""
    media = _FAX.search(body) if b"m=image" in body else None
    return Audio(_host_and_end(body, media.end())[0], int(media[1]), "") if media else None


def _host_and_end(body: bytes, begin: int) -> tuple[str, int]:
    """Return the host of the SDP stream that is described from ``begin`` on, and where its description ends."""
    # A stream may have an address of its own, between its line and the next stream. Otherwise the session's applies.
    next_media = body.find(b"\nm=", begin)
    end = next_media if next_media >= 0 else len(body)
    host = _HOST.search(body, begin, end) or _HOST.search(body)
    return host[1].decode("ascii", "replace") if host else "", end


def read_payload_types(body: bytes) -> list[tuple[int, str]]:
    """Return the dynamic payload types of the audio codecs in an SDP body, each with its codec."""
    return [(int(number), name.decode("ascii", "replace")) for number, name in _DYNAMIC_CODEC.findall(body)]


def _identifier(value: bytes) -> str:
    """Return a Call-ID or tag. The end of a long one is replaced by a hash, so that it remains unique."""
    if len(value) > NAME_MAX:
        value = b"%s~%014x" % (value[: NAME_MAX - 15], digest(value))
    return value.decode("utf-8", "replace")


def _uri_of(address: bytes) -> bytes:
    """Return the URI of an address such as ``"Bob" <sip:bob@example.org>;tag=a``."""
    match = _IN_BRACKETS.match(address)
    return match[1].strip() if match else address.partition(b";")[0].partition(b",")[0].strip()


def _tag_of(address: bytes) -> str:
    """Return the tag parameter of a From or To header."""
    match = _TAG.search(address, address.rfind(b">") + 1)
    return _identifier(match[1]) if match else ""


def _branches_of(via: bytes) -> bytes:
    return b"".join([branch_checksum(branch) for branch in _BRANCH.findall(via)[:VIAS_MAX]])


def _call_id_of(value: bytes) -> str:
    return _identifier(value.split()[0]) if value else ""


def _sequence_of(cseq: bytes) -> tuple[int, str] | None:
    """Return the number and the method in a CSeq header; None if it is invalid."""
    words = cseq.replace(b",", b" ").split()
    if len(words) < 2 or not words[0].isdigit():
        return None
    return int(words[0].lstrip(b"0")[:10] or b"0") & 0xFFFFFFFF, words[1][:16].decode("ascii", "replace")


_PARSERS: Final[dict[bytes, Callable[[bytes], object]]] = {
    b"via": _branches_of, b"call-id": _call_id_of, b"cseq": _sequence_of, b"from": _tag_of, b"to": _tag_of,
}  # fmt: skip

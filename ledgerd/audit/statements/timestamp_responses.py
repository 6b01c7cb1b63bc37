"""Decodes the responses of RFC 3161 time-stamping authorities.

The library requires DER, in which the elements of a set are sorted. Many authorities list their certificates in the
order of the chain instead, which CMS allows (RFC 5652, section 5.1). No signature covers that order. Some, such as
DigiCert in 2018, also leave the signed attributes unsorted, and sign them in that order.
"""

from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

if TYPE_CHECKING:
    from rfc3161_client import TimeStampResponse

_SIGNED_DATA_PATH: Final = (0, 1, 1, 0)
"""The index at each level: TimeStampResp, its token, the token's content, SignedData."""
_SET_TAGS: Final = frozenset({0x31, 0xA0, 0xA1})
"""In SignedData: the digest algorithms and signers, the certificates, and the revocation lists."""
_SIGNED_ATTRIBUTES_TAG: Final = 0xA0
_LONG_LENGTH: Final = 0x80


class _Element(NamedTuple):
    """The offsets of an ASN.1 value."""

    start: int
    content: int
    end: int


class _SentResponse:
    """A decoded response whose signature is verified on the bytes that the authority sent."""

    def __init__(self, decoded: TimeStampResponse, token: bytes) -> None:
        self._decoded = decoded
        self._token = token

    def __getattr__(self, name: str) -> Any:
        return getattr(self._decoded, name)

    def time_stamp_token(self) -> bytes:
        return self._token


def decode_response(response: bytes) -> TimeStampResponse:
    """Return a response, whatever the order of its certificates and signed attributes. Raises ValueError."""
    from rfc3161_client import decode_timestamp_response

    decoded = decode_timestamp_response(_with_sorted_sets(response))
    token = b"".join(response[each.start : each.end] for each in _descend(response, _SIGNED_DATA_PATH[:1])[1:2])
    return cast("TimeStampResponse", _SentResponse(decoded, token))


def _descend(data: bytes, path: tuple[int, ...]) -> list[_Element]:
    """Return the values within the one at a path; none if there is no such value."""
    elements = _children(data, _Element(0, 0, len(data)))
    for index in path:
        elements = _children(data, elements[index]) if index < len(elements) else []
    return elements


def _with_sorted_sets(data: bytes) -> bytes:
    """Sort the signed attributes, and the sets within SignedData. Anything else is left for the library to judge."""
    fields = _descend(data, _SIGNED_DATA_PATH)
    result = bytearray(data)
    signers = _children(data, fields[-1]) if fields else []
    sets = [each for one in signers for each in _children(data, one) if data[each.start] == _SIGNED_ATTRIBUTES_TAG]
    for field in (*sets, *(each for each in fields if data[each.start] in _SET_TAGS)):
        if members := _children(data, field):
            result[field.content : field.end] = b"".join(sorted(result[each.start : each.end] for each in members))
    return bytes(result)


def _children(data: bytes, parent: _Element) -> list[_Element]:
    """Return the values within another; none unless they fill it exactly."""
    found = list[_Element]()
    start = parent.content
    while start + 2 <= parent.end:
        length = data[start + 1]
        content = start + 2
        if length >= _LONG_LENGTH:
            content += length - _LONG_LENGTH
            length = int.from_bytes(data[start + 2 : content], "big")
        found.append(_Element(start, content, content + length))
        start = content + length
    return found if start == parent.end else []

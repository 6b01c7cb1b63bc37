"""Decodes the responses of RFC 3161 time-stamping authorities.

The library requires DER, in which the elements of a set are sorted. Many authorities list their certificates in the
order of the chain instead, which CMS allows (RFC 5652, section 5.1). No signature covers that order.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from rfc3161_client import TimeStampResponse

_SIGNED_DATA_PATH: Final = (0, 1, 1, 0)
"""The index at each level: TimeStampResp, its token, the token's content, SignedData."""
_SET_TAGS: Final = frozenset({0x31, 0xA0, 0xA1})
"""In SignedData: the digest algorithms and signers, the certificates, and the revocation lists."""
_LONG_LENGTH: Final = 0x80


class _Element(NamedTuple):
    """The offsets of an ASN.1 value."""

    start: int
    content: int
    end: int


def decode_response(response: bytes) -> TimeStampResponse:
    """Return a response, whatever the order of its certificates. Raises ValueError."""
    from rfc3161_client import decode_timestamp_response

    return decode_timestamp_response(_with_sorted_sets(response))


def _with_sorted_sets(data: bytes) -> bytes:
    """Sort the sets directly within SignedData. Anything else, such as a refusal, is left for the library to judge."""
    elements = _children(data, _Element(0, 0, len(data)))
    for index in _SIGNED_DATA_PATH:
        elements = _children(data, elements[index]) if index < len(elements) else []
    result = bytearray(data)
    for field in elements:
        if data[field.start] in _SET_TAGS and (members := _children(data, field)):
            result[field.content : field.end] = b"".join(sorted(data[each.start : each.end] for each in members))
    return bytes(result)


def _children(data: bytes, parent: _Element) -> list[_Element]:
    """Return the values within another; none unless they fill it exactly."""
    found, start = list[_Element](), parent.content
    while start + 2 <= parent.end:
        length, content = data[start + 1], start + 2
        if length >= _LONG_LENGTH:
            content += length - _LONG_LENGTH
            length = int.from_bytes(data[start + 2 : content], "big")
        found.append(_Element(start, content, content + length))
        start = content + length
    return found if start == parent.end else []

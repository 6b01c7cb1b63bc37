"""Samples and helpers that several test files share."""

from ledgerd.cdr.platforms.freeswitch.encodings import URL_UNSAFE


def url_encoded(data: bytes, *, twice: bool) -> bytes:
    """Return what FreeSWITCH makes of ``data``; unless ``twice``, what looks encoded is left as it is."""
    parts = []
    for at, byte in enumerate(data):
        following = data[at + 1 : at + 3]
        is_escape = byte == 0x25 and len(following) == 2 and all(digit in b"0123456789ABCDEF" for digit in following)
        is_plain = 0x20 < byte < 0x7F and chr(byte) not in URL_UNSAFE and byte != 0x25
        parts.append(bytes([byte]) if is_plain or (is_escape and not twice) else b"%%%02X" % byte)
    return b"".join(parts)

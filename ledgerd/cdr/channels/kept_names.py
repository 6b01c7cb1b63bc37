"""What the document of a sensitive call keeps of an Asterisk row's channels, whose names may contain its parties."""

import re
from typing import Final

FIELD: Final = b'"kept_channels":'
_KEPT: Final = re.compile(r',"kept_channels":"([\w/;>-]+)"', re.ASCII)
_COUNTED_NAME: Final = re.compile(r"(\w+)/.*(-[0-9a-f]{8}(?:;[12])?)", re.ASCII)
"""Asterisk ends most names with a counter, which tells the channels of one technology apart."""
_NUMBER_OR_SYMBOL: Final = re.compile(r"[0-9]{3,}(?=.*-)|[^\w/;-]", re.ASCII)


def anonymous_name(channel: str) -> str:
    """Return a channel's name without its party: ``PJSIP/-0000002a`` for ``PJSIP/201-0000002a``.

    A name without a counter, such as ``DAHDI/i1/5550143-2a``, only loses its numbers.
    """
    counted = _COUNTED_NAME.fullmatch(channel)
    return f"{counted[1]}/{counted[2]}" if counted else _NUMBER_OR_SYMBOL.sub("", channel)


def as_kept_channels(channel: str, other: str) -> str:
    """Return the value of the field for a row's two channels."""
    return f"{anonymous_name(channel)}>{anonymous_name(other)}"


def read_kept_channels(document: str) -> tuple[str, str]:
    """Return the anonymous names of a sensitive row's two channels; empty if the document has none."""
    channel, _, other = (kept[1] if (kept := _KEPT.search(document)) else "").partition(">")
    return channel, other


def without_kept_channels(document: str) -> str:
    """Return a document as release 1.9 wrote it, so that it is recognised if it is sent again."""
    return _KEPT.sub("", document) if document.startswith('{"sensitive_call":') else document

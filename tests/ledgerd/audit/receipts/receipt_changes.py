"""Changes each field of a receipt in turn."""

import copy
import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from typing import Any

import pytest

from ledger.errors import InvalidProof
from ledger.genesis import Genesis
from ledgerd.audit.receipts.receipt import verify_receipt

PACKED = {"item_path", "tx_path", "void_bitmap", "header", "history_path", "set_changes", "final", "path"}
"""Fields in base64."""


def leaves(value: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yield the path of every scalar, list and object in a document."""
    if path:
        yield path
    if isinstance(value, dict):
        for name, child in value.items():
            yield from leaves(child, (*path, name))
    elif isinstance(value, list):
        for index, child in enumerate(value):
            yield from leaves(child, (*path, index))


def others(value: Any, name: str = "") -> list[Any]:
    """Return other values to put in place of one, of the same type where there is one."""
    if isinstance(value, bool | int):
        return [value + 1, -1, None, "1"]
    if isinstance(value, str) and name in PACKED:
        data = b64decode(value)
        flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(0, len(data), 7)]
        lengths = [data[:-32], data[:-1], data + bytes(32), data + bytes(1)]
        made = [b64encode(one).decode() for one in (*flipped, *lengths)]
        return [one for one in {*made, value + "=", value + "\n"} if one != value] + [5]
    if isinstance(value, str):
        flipped_text = (
            f"{int(value[0], 16) ^ 1:x}{value[1:]}" if value[:1] and value[0] in "0123456789abcdef" else value + "x"
        )
        return [flipped_text, *([""] if value else []), None, 5]
    if value is None:
        return [0, "00", {}]
    if isinstance(value, list):
        return [value[:-1] if value else ["AA=="], [*value, "AA=="], None, {}]
    return [None, {}, []]


def changed(document: dict[str, Any], path: tuple[Any, ...], value: Any) -> bytes:
    made = copy.deepcopy(document)
    here: Any = made
    for step in path[:-1]:
        here = here[step]
    here[path[-1]] = value
    return json.dumps(made).encode()


def refused(data: bytes, genesis: Genesis) -> str:
    with pytest.raises(InvalidProof) as caught:
        verify_receipt(data, genesis)
    assert caught.value.where != ""
    return caught.value.where


def check_every_field(document: dict[str, Any], genesis: Genesis) -> int:
    tried = 0
    for path in leaves(document):
        here: Any = document
        for step in path:
            here = here[step]
        name = next(step for step in reversed(path) if isinstance(step, str))
        for value in others(here, name):
            refused(changed(document, path, value), genesis)
            tried += 1
    return tried


LONGEST_NAMES = [f"carrier-{number:02}-{'x' * 21}" for number in range(42)]

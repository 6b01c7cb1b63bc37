"""Notices that ``trunks.toml`` was replaced with an older copy, which would send calls to a trunk's former partner.

The file ``trunks.history`` has a keyed hash of each trunk that there ever was, and of each whole set of them. If one
that was changed or removed comes back other than by a command, no period can be closed until a person confirms it.

Source: docs/operate/runbook.md, "A file is damaged".
"""

import hmac
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from ledger.storage.durable_files import disk_errors, read_if_present, replace_file
from ledgerd.backup.books_gap import open_books_gap
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keys.protected_files import plain_contents
from ledgerd.carrier.installation.directory import Carrier

HISTORY_FILE: Final = "trunks.history"
_HASH_BYTES: Final = 8


class _History(msgspec.Struct, frozen=True):
    present: set[str] = set()
    retired: dict[str, int] = {}
    """When each other hash ceased to apply."""


def note_trunks(carrier: Carrier, document: Mapping[str, Any], *, is_command: bool) -> None:
    """Add the contents of ``trunks.toml`` to its history. Needs the directory's lock; raises StoreError.

    is_command: a command has just written them, so whatever has come back is intended.
    """
    file = carrier.path / HISTORY_FILE
    secret = plain_contents(carrier.secret, read_if_present(carrier.secret) or b"")
    time_ms = now_ms()
    history = _read_history(carrier)
    present = {hmac.digest(secret, part, "sha256")[:_HASH_BYTES].hex() for part in _parts_of(document)}
    if present == history.present:
        return
    returned_ms = [history.retired[each] for each in present & history.retired.keys()]
    retired = history.retired | dict.fromkeys(history.present, time_ms)
    with disk_errors(file):
        if returned_ms and not is_command:
            open_books_gap(carrier.path, min(returned_ms), time_ms, is_of_trunks=True)
        retired = {each: retired_ms for each, retired_ms in retired.items() if each not in present}
        replace_file(file, msgspec.json.encode(_History(present, retired)))


def had_trunks(carrier: Carrier) -> bool:
    """Return whether there were trunks when the file was last noted."""
    # One hash is that of the whole set, even if it is empty.
    return len(_read_history(carrier).present) > 1


def _read_history(carrier: Carrier) -> _History:
    try:
        return msgspec.json.decode(read_if_present(carrier.path / HISTORY_FILE) or b"{}", type=_History)
    except msgspec.DecodeError, UnicodeDecodeError:
        return _History()


def _parts_of(document: Mapping[str, Any]) -> Iterator[bytes]:
    """Yield all trunks together, and then each table. The latter still show an older copy that was edited."""
    sections = {name: tables for name, tables in document.items() if tables and isinstance(tables, Mapping)}
    yield b"trunks/" + msgspec.json.encode(sections, order="sorted")
    for section, tables in sections.items():
        yield from (b"trunk/" + msgspec.json.encode([section, *table], order="sorted") for table in tables.items())

"""Which fields of a document an adapter looks for: each has to be in the platform's page."""

from collections.abc import Mapping
from typing import Any

import pytest

from ledgerd.cdr.platforms.fields import Values


class _Noting(dict[str, Any]):
    """Notes each name that is asked for, whether it is there or not."""

    def __init__(self, values: Mapping[str, Any], found: set[str], prefix: str) -> None:
        super().__init__(values)
        self._found, self._prefix = found, prefix

    def get(self, name: str, default: Any = None) -> Any:
        self._found.add(self._prefix + name)
        return super().get(name, default)


def note_fields(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Return the set that gets the path of every field that ``Values`` are asked for from now on."""
    found: set[str] = set()
    begin = Values.__init__

    def noting(own: Values, values: Mapping[str, Any], notes: list[str], prefix: str = "") -> None:
        begin(own, _Noting(values, found, prefix), notes, prefix)

    monkeypatch.setattr(Values, "__init__", noting)
    return found

"""Gives a destination one name, however the decks capitalise and punctuate it. The first spelling is kept."""

import re
import unicodedata
from collections.abc import Iterable
from threading import Lock


def _key_of(name: str) -> tuple[str, ...]:
    # Digits stay together, because "Zone 1-2" is not "Zone 12".
    parts = re.findall(r"[0-9]+|.", name.lower(), re.DOTALL)
    return tuple(part for part in parts if unicodedata.category(part[0])[0] not in "PZ") or (name,)


class Spellings:
    """The names that legs have had. Any thread can use it."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._lock = Lock()
        self._by_key: dict[tuple[str, ...], list[str]] = {}
        self._shown: dict[str, str] = {}
        self.add(names)

    def add(self, names: Iterable[str]) -> dict[str, str]:
        """Note some names, the preferred ones first. Return how each is shown, if that differs."""
        with self._lock:
            respelt = {}
            for name in names:
                if name not in self._shown:
                    variants = self._by_key.setdefault(_key_of(name), [])
                    variants.append(name)
                    self._shown[name] = variants[0]
                if self._shown[name] != name:
                    respelt[name] = self._shown[name]
            return respelt

    def names(self) -> list[str]:
        """Return all names in the order in which they were added."""
        with self._lock:
            return list(self._shown)

    def variants(self, name: str) -> list[str]:
        """Return the known spellings of a name, beginning with the one that is shown."""
        with self._lock:
            return list(self._by_key.get(_key_of(name), [name]))

    def find(self, text: str) -> list[str]:
        """Return how the name that a text spells is shown; if there is none, the names that contain the text."""
        key = _key_of(text)
        with self._lock:
            if key in self._by_key:
                return self._by_key[key][:1]
            return [variants[0] for other, variants in self._by_key.items() if "".join(key) in "".join(other)]

"""Copies settings to a worker.

Adapters are sent, and not their options, because a mapping file may have changed since it was read.
"""

import copyreg
import io
import pickle
from collections.abc import Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import IO, Any

from ledgerd.cdr.platforms.base import Adapter


class _Pickler(pickle.Pickler):
    """A pickler that also supports the read-only mappings in adapter settings."""

    def __init__(self, file: IO[bytes]) -> None:
        super().__init__(file)
        self.dispatch_table = {
            **copyreg.dispatch_table,
            MappingProxyType: lambda found: (_restore_read_only, (dict(found),)),
        }


def _restore_read_only(found: dict[Any, Any]) -> Mapping[Any, Any]:
    return MappingProxyType(found)


def serialize_settings(settings: object) -> bytes:
    """Serialize settings that have only ``portable_adapters``."""
    output = io.BytesIO()
    _Pickler(output).dump(settings)
    return output.getvalue()


def deserialize_settings(data: bytes | memoryview) -> Any:
    """Reverse ``serialize_settings``. The data can run any code, so it must come from the worker's own service."""
    return pickle.loads(data)  # noqa: S301 - from the parent process, or over TLS with a pinned key


def portable_adapters(adapters: Mapping[int, Adapter]) -> dict[int, Adapter]:
    """Return the adapters that can be serialized. Workers do not process the documents of the others."""
    portable = {}
    for kind, adapter in adapters.items():
        with suppress(pickle.PicklingError, AttributeError, TypeError):
            serialize_settings(adapter)
            portable[kind] = adapter
    return portable

"""Reads the private fields of a vault's latest calls, from which trunks are suggested."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ledgerd.records.vault.vault import Vault

SAMPLE_CALLS: Final = 2_000


class RecentCall(NamedTuple):
    """A recorded call's private fields, by name."""

    fields: Mapping[str, bytes]

    @property
    def address(self) -> str:
        """Its ``SourceCall.source_address``."""
        return self._text("addresses")

    @property
    def raw(self) -> str:
        """Its CDR."""
        return self._text("raw")

    @property
    def callee(self) -> str:
        """The called party."""
        return self._text("callee")

    def _text(self, name: str) -> str:
        return self.fields.get(name, b"").decode("utf-8", "replace")


def read_recent_calls(vault: Vault) -> list[RecentCall]:
    """Return the latest calls. Blocks; raises StoreError."""
    keys = [record.record_key for record in vault.records_before(None, SAMPLE_CALLS)]
    return [RecentCall(fields) for _, fields in vault.routes_and_values(keys).values()]

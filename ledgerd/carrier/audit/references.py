"""Opens the partner references of records, with the keys in a settlement directory's file ``links``."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.cdr import record_keys_of_calls
from ledger.errors import ConfigError, StoreDamaged
from ledger.partner_references import (
    TAG_BYTES,
    ReferenceSecret,
    decrypt_references,
    hash_called_numbers,
    reference_tags,
)
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.audit.chains import LINKED_VERSIONS, ChainRecord
from ledgerd.carrier.audit.sources import ChainFiles
from ledgerd.records.partners.account_tags import ACCOUNT_TAG_BYTES
from ledgerd.records.partners.day_keys import key_of_day
from ledgerd.records.vault.reference_secrets import read_links_file, read_reference_secrets

_TOKEN_BYTES: Final = 8


class LinkDays(msgspec.Struct, frozen=True):
    """A line of ``links`` without its secret, which is all that an export has."""

    member_id: str
    number: int
    day: int


class Reference(NamedTuple):
    """The contents of a partner reference."""

    call_key: int | None
    number_key: int | None
    origin: int
    announced_key: int


class References:
    """The link keys of one chain.

    Attributes:
        days: from which day each key opens references, by partner and number of the terms.
        has_keys: False in an export, because the keys would allow testing guesses of telephone numbers.
    """

    def __init__(self, chain: ChainFiles) -> None:
        """Raises StoreDamaged."""
        path = chain.settlement / "links"
        self._links = defaultdict[str, list[ReferenceSecret]](list)
        self.has_keys = chain.secret is not None
        try:
            lines = msgspec.json.Decoder(LinkDays).decode_lines(read_links_file(path))
            for link in [] if chain.secret is None else read_reference_secrets(path, chain.secret):
                self._links[link.member_id].append(link)
        except ValueError, ConfigError:
            raise StoreDamaged("the link keys were changed or are damaged", where=str(path)) from None
        self.days = {(line.member_id, line.number): line.day for line in lines}

    def names_number(self, sender: str, partner: str, record: ChainRecord, called: bytes) -> bool:
        """Return whether the reference of a record has the hash of a called number."""
        day = record.setup_ms // DAY_MS
        minute = record.setup_ms // MINUTE_MS
        keys = [key_of_day(link, day) for link in self._links[partner] if link.day <= day + 1]
        hashes = {int.from_bytes(hash_called_numbers(key, [called], [minute], _TOKEN_BYTES)[0]) >> 1 for key in keys}
        opened = self.open(sender, partner, [record] if record.version in LINKED_VERSIONS else [])
        return any(reference.number_key in hashes for _, reference in opened)

    def open(self, sender: str, partner: str, records: Sequence[ChainRecord]) -> Iterator[tuple[int, Reference]]:
        """Yield the position and the contents of those of some references that were made for a partner."""
        keys = record_keys_of_calls(sender, [(record.call_commitment, record.leg) for record in records])
        by_day = defaultdict[int, dict[int, bytes]](dict)
        for position, record in enumerate(records):
            by_day[record.setup_ms // DAY_MS][position] = keys[position] + record.setup_ms.to_bytes(8)
        for day, names in by_day.items():
            for link in reversed(self._links[partner]):
                if link.day > day + 1 or not names:
                    continue
                key = key_of_day(link, day)
                tags = zip(names, reference_tags(key, list(names.values())), strict=True)
                opened = [at for at, tag in tags if tag.endswith(records[at].link[ACCOUNT_TAG_BYTES:TAG_BYTES])]
                contents = decrypt_references(
                    key, [names.pop(at) for at in opened], [records[at].link for at in opened]
                )
                for at, (call, announced, number, origin) in zip(opened, contents, strict=True):
                    yield at, Reference(call >> 1 or None, number >> 1 or None, origin, announced >> 1)

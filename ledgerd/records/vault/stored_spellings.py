"""Finds parties whose numbers the vault has in national form, because no region was configured when they were stored.

Such a number is stored as the platform wrote it, ``sip:02071838750@192.0.2.7``. The vault contains only keyed hashes of
parties, so the exact text is needed to find one. Therefore each form of the number is tried with each host that occurs
in the vault's calls.
"""

import re
from typing import Final

from ledger.errors import StoreError
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.cdr.numbers import national_forms
from ledgerd.records.vault.vault import NumberedRecord, Vault
from ledgerd.records.vault.vault_files import MonthRange

SAMPLE_PLACES: Final = 20
SAMPLE_RECORDS: Final = 20
"""Number of records read at each of SAMPLE_PLACES positions in the vault, to find the hosts after national numbers."""
HOSTS_MAX: Final = 100
"""Maximum number of hosts that are tried after a number in national form."""

_AT_HOST: Final = re.compile(rb"sip:[0-9][0-9().-]{6,}(@.+)")


def stored_spellings(vault: Vault, party: str, region: str, *, is_exact: bool = False) -> list[str]:
    """Return each spelling of a party's number that occurs in the vault, or only ``party`` itself if none does.

    party: normalized by ``cdr.numbers``. region: the country of the platforms. Without it, an international
    number is not searched for in national form, because another country may have the same national number.
    is_exact: read the whole key files instead of their indexes, as for an erasure.
    """
    spellings = _possible_spellings(vault, party, region)
    return [spelling for spelling in spellings if vault.erasure.has_data_of(spelling, is_exact=is_exact)] or [party]


def calls_of_party(vault: Vault, party: str, region: str, months: MonthRange) -> list[NumberedRecord]:
    """Return the records of a party in these months, under all its spellings and either reading; the latest first."""
    spellings = _possible_spellings(vault, party, region)
    finder = MentionFinder(party, region)
    by_party = vault.calls_of_each([*spellings, *filter(None, [finder.other_reading])], months)
    calls = {record.number: record for spelling in spellings for record in by_party[spelling]}
    for record in by_party[finder.other_reading] if finder.other_reading else ():
        view = vault.private_view(record.record_key, record.number)
        raw = view.fields.get("raw") if view is not None else None
        if finder.is_other_reading(finder.other_reading.encode(), raw.value if raw else b""):
            calls[record.number] = record
    return [calls[number] for number in sorted(calls, reverse=True)]


def _possible_spellings(vault: Vault, party: str, region: str) -> list[str]:
    forms = national_forms(party, region)
    hosts = ["", *_hosts_in(vault)] if forms else []
    spellings = (party, *(f"sip:{form}{host}" if host else form for form in forms for host in hosts))
    return list(dict.fromkeys(spellings))


def _hosts_in(vault: Vault) -> list[str]:
    """Return the hosts that occur after numbers in national form, from a sample of the vault's records."""
    hosts: dict[str, None] = {}
    newest = vault.records_before(None, 1)
    last = newest[0].number if newest else 0
    for sample in range(SAMPLE_PLACES, 0, -1):
        for record in vault.records_before(last * sample // SAMPLE_PLACES + 1, SAMPLE_RECORDS):
            try:
                view = vault.private_view(record.record_key, record.number)
            except StoreError:
                # A damaged record must not prevent the search.
                continue
            for side in ("caller", "callee"):
                field = view.fields.get(side) if view is not None else None
                host = _AT_HOST.fullmatch(field.value) if field is not None else None
                if host:
                    hosts[host[1].decode("utf-8", "surrogateescape")] = None
    return list(hosts)[:HOSTS_MAX]

"""Finds and erases all records of a person in a vault, and the trunks that are named after the person.

The vault's indexes lead only to records whose caller or callee was read correctly. So every record is also searched.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from dataclasses import dataclass, replace

from ledgerd.carrier.mediation.trunks.seen_trunks import SeenTrunks
from ledgerd.carrier.upkeep.erasures.routed_trunks import erase_routed_trunks, find_routed_trunks
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.vault.erasure_search import MentionSearch
from ledgerd.records.vault.private_parts import LoggedErasure
from ledgerd.records.vault.stored_spellings import stored_spellings
from ledgerd.records.vault.vault import Vault


@dataclass(frozen=True, slots=True)
class SubjectRecords:
    """What a vault has of a person."""

    vault: Vault
    party: str
    region: str
    spellings: list[str]
    """The callers and callees in the vault that are this person."""
    search: MentionSearch
    trunks: int
    """The trunks named after the person. One that calls were routed by is usually among the seen ones too."""
    is_on_hold: bool
    """Whether a dispute hold names the person, and so protects the records that only mention the person too."""

    @classmethod
    def find(cls, vault: Vault, party: str, region: str, earlier: MentionSearch | None = None) -> SubjectRecords:
        """Search a vault. earlier: a search whose findings, and newer records, are all to read. Raises StoreError."""
        finder = MentionFinder(party, region)
        erasure = vault.erasure
        search = vault.erasure_check.find_mentions(finder, earlier)
        known = stored_spellings(vault, party, region, is_exact=True)
        is_on_hold = not erasure.holds.active_targets().subjects.isdisjoint(map(erasure.party_hash, known))
        found = dict.fromkeys([*known, *(() if is_on_hold else sorted(search.spellings))])
        trunks = len(SeenTrunks(vault).names_with(finder)) if SeenTrunks.exist_in(vault) else 0
        trunks = max(trunks, len(find_routed_trunks(vault, finder)))
        spellings = [each for each in found if erasure.has_data_of(each)]
        return cls(
            vault=vault,
            party=party,
            region=region,
            spellings=spellings,
            search=search,
            trunks=trunks,
            is_on_hold=is_on_hold,
        )

    @property
    def mentions(self) -> list[int]:
        """The records to erase of which the person is neither caller nor callee."""
        return [] if self.is_on_hold else self.search.other_records

    @property
    def exist(self) -> bool:
        """Whether there is anything to erase."""
        return bool(self.spellings or self.mentions or self.trunks)

    @property
    def kept(self) -> int:
        """The number of records that are known to remain because of a hold."""
        search = self.search
        return len(search.found) - search.national - search.unreadable if self.is_on_hold else search.deferred

    def preview(self) -> tuple[int, int]:
        """Return how many records would be erased now, and how many more after the release of a hold."""
        counts = [self.vault.erasure.preview_erasure(party=each) for each in self.spellings]
        counts.append(self.vault.erasure.preview_erasure(mentions=self.mentions))
        held = sum(later for _, later in counts) + self.search.deferred
        return sum(now for now, _ in counts), max(held, self.kept)

    def erase(self, reason: str, now_ms: int) -> LoggedErasure:
        """Erase it all, durably; return the sum of the log's entries. Raises ConfigError, StoreError."""
        if self.trunks:
            # First, because an erasure ends by emptying the write-ahead log.
            finder = MentionFinder(self.party, self.region)
            erase_routed_trunks(self.vault, find_routed_trunks(self.vault, finder))
            if SeenTrunks.exist_in(self.vault):
                seen = SeenTrunks(self.vault)
                seen.delete(seen.names_with(finder))
        erasure = self.vault.erasure
        first, *others = self.spellings or [self.party]
        done = [erasure.erase_party(first, reason=reason, now_ms=now_ms, mentions=self.mentions)]
        done += [erasure.erase_party(each, reason=reason, now_ms=now_ms) for each in others]
        return replace(done[0], records=sum(one.records for one in done), held=sum(one.held for one in done))

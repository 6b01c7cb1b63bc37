"""Finds calls in the vaults of chains: those which the router never saw, and those of closed chains.

Source: docs/operate/duplicates.md.
"""

from collections.abc import Callable, Iterable, Mapping

from ledger.errors import LedgerError
from ledgerd.carrier.mediation.duplicates.call_ends import CallEnds, has_same_trunks
from ledgerd.carrier.mediation.duplicates.chain_vaults import ChainVaults, RecordedSide
from ledgerd.carrier.mediation.duplicates.fingerprints import FingerprintKeys, make_fingerprints
from ledgerd.carrier.mediation.duplicates.same_call import Doubt, is_copy
from ledgerd.carrier.mediation.routed_calls.examination import ReadCall
from ledgerd.carrier.mediation.routed_calls.fingerprint import Fingerprint
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.records.made_up_tags import with_tag_of
from ledgerd.records.partners.call_routes import CallRoute

Recover = Callable[[bytes, Callable[[SourceCall], bool]], object | None]
"""As ``CdrRecovery.recover``."""


class VaultSearch:
    """The searches of one step, whose calls are given by their index. Methods block.

    Attributes:
        searched: the calls that were looked up.
        recorded: the routes of each call's records.
        doubts: about the calls that may be ones whose CDRs were erased.
        undecided: the calls that may be in a vault which could not be searched.
        unreadable: why that was so, by chain.
    """

    def __init__(self, vaults: ChainVaults, recover: Recover, keys: FingerprintKeys, ends: CallEnds) -> None:
        self._vaults = vaults
        self._recover = recover
        self._keys = keys
        self._ends = ends
        self.searched: set[int] = set()
        self.recorded: dict[int, list[CallRoute]] = {}
        self.doubts: dict[int, Doubt] = {}
        self.undecided: set[int] = set()
        self.unreadable: dict[str, str] = {}

    def search(self, chain: str, table: RoutingTable, calls: Mapping[int, tuple[ReadCall, Fingerprint]]) -> None:
        """Look calls up in the vault of a chain."""
        self.searched.update(calls)
        try:
            records = self._vaults.find(chain, table, [read.call for read, _ in calls.values()])
        except LedgerError as error:
            self.unreadable[chain] = error.sentence()
            self.undecided.update(calls)
            return
        for (index, (read, cdr)), sides in zip(calls.items(), records, strict=True):
            for side in sides:
                if side.routes and (not side.other_cdr or self._is_copy_of_record(read, cdr, side)):
                    self.recorded.setdefault(index, []).extend(side.routes)
            ends = zip((route.partner for route in read.route.routes), read.route.directions, strict=True)
            if (doubt := self._vaults.erased.find_doubt(cdr, ends)) is not None:
                self.doubts[index] = doubt

    def _is_copy_of_record(self, read: ReadCall, cdr: Fingerprint, side: RecordedSide) -> bool:
        def partners(routes: Iterable[CallRoute]) -> set[tuple[str, str]]:
            return {(route.partner, self._ends.direction_of(route, read.call)) for route in routes}

        def is_same(recorded: SourceCall) -> bool:
            (earlier,) = make_fingerprints(self._keys, [with_tag_of(recorded, read.call)], [trunks_of_call(recorded)])
            has_side = partners(side.routes) <= partners(read.route.routes)
            return is_copy(cdr, earlier) and (has_side or has_same_trunks(read, cdr, earlier))

        return self._recover(side.other_cdr, is_same) is not None

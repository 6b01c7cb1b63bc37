"""Reads the rated numbers of calls from a copy of the vault, and from the files in which erasures keep their digits."""

import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from ledger import merkle
from ledger.cdr import record_keys_of_calls
from ledger.commitment import PRIVATE_FIELDS
from ledger.errors import LedgerError, StoreDamaged
from ledger.storage.durable_files import is_regular_file
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.chains import ChainRecord
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.record_rows import ABSENT, ERASED, FORGED, PROVEN, RecordRow
from ledgerd.carrier.audit.references import References
from ledgerd.carrier.audit.sources import ChainFiles
from ledgerd.cdr.ported_numbers import read_lrn_at
from ledgerd.records.partners.call_routes import CallRoute, decode_routes
from ledgerd.records.partners.route_marks import mark_lrn
from ledgerd.records.vault.private_parts import PrivateView, leaf_hashes_of
from ledgerd.records.vault.vault import Vault


class VaultReader:
    """Opens a copy of a chain's vault, because opening a vault may complete an erasure or convert its format."""

    def __init__(self, chain: ChainFiles, copy: Path, references: References, findings: Findings) -> None:
        """Raises LedgerError, OSError."""
        assert chain.secret is not None
        self._name = f"chains/{chain.name}/data/vault"
        self._copy = copy
        self._findings = findings
        self._references = references
        copy.mkdir()
        for file in chain.vault.iterdir():
            if is_regular_file(file):
                shutil.copyfile(file, copy / file.name)
        self._vault = Vault(copy, chain.secret)

    def close(self) -> None:
        """Delete the copy."""
        self._vault.close()
        shutil.rmtree(self._copy, ignore_errors=True)

    def describe(self, sender: str, pairs: Sequence[tuple[RecordRow, ChainRecord]]) -> None:
        """Add the route and the rated number to the row of each record."""
        keys = record_keys_of_calls(sender, [(record.call_commitment, record.leg) for _, record in pairs])
        try:
            routes, views = self._vault.routes_and_views(keys)
            routes_by_text = {text: decode_routes(text) for text in {"", *routes.values()}}
            for key, (row, record) in zip(keys, pairs, strict=True):
                stored_routes = routes_by_text[routes.get(key, "")]
                route = next((each for each in stored_routes if each.partner == row.partner), None)
                if route is not None:
                    row.direction = route.direction(record.leg)
                    row.product = route.product
                    row.has_other_lrn = row.lrn_mark not in {None, mark_lrn(route.lrn_at)} or None
                view = views.get(key)
                _add_number(row, record, view, route)
                # A CDR that is resent after the vault was restored gets new salts, but its first record counts.
                callee = view.fields["callee"].value if view and row.in_vault == FORGED else None
                if callee is not None and self._references.names_number(sender, row.partner, record, callee):
                    row.in_vault = PROVEN
        except (LedgerError, ValueError) as error:
            reason = error.what if isinstance(error, LedgerError) else str(error)
            self._findings.fail("legs", self._name, f"cannot read the call of record {pairs[0][0].place}: {reason}")


def _add_number(row: RecordRow, record: ChainRecord, view: PrivateView | None, route: CallRoute | None) -> None:
    if view is None or view.is_lost("callee"):
        row.in_vault = ABSENT
        return
    if route is not None and route.lrn_at is not None:
        cdr = view.fields.get("raw")
        row.lrn = read_lrn_at(cdr.value, route.lrn_at).removeprefix("+") if cdr else ""
    if (callee := view.fields.get("callee")) is None or view.leaves is None:
        row.in_vault = ERASED
        return
    is_leaf = not view.erased or leaf_hashes_of([callee])[0] == view.leaves[PRIVATE_FIELDS.index("callee")]
    row.in_vault = PROVEN if is_leaf and merkle.root(view.leaves) == record.party_commitment else FORGED
    rated = route.renumbering.apply(callee.value) if route and route.renumbering else callee.value
    row.number = rated[1:].decode("utf-8", "replace") if rated.startswith(b"+") else ""
    row.is_renumbered = rated != callee.value or None


class KeptNumber(msgspec.Struct, gc=False):
    """The first digits that a call had when its number was erased."""

    partner: str
    place: str
    dialled: str
    lrn: str | None


class _Kept(NamedTuple):
    known: list[Any]
    ported: tuple[str, str] | None


def read_kept_numbers(account: Account) -> Iterator[KeptNumber]:
    """Yield what erasures have kept in an account. Raises StoreDamaged."""
    kept = dict[str, _Kept]()
    for name in account.names("erased-calls-"):
        try:
            kept |= msgspec.msgpack.decode(account.read(name), type=dict[str, _Kept])
        except ValueError as error:
            raise StoreDamaged("the file cannot be read", where=str(account.path / name), actual=str(error)) from None
    for place, (known, ported) in kept.items():
        dialled, lrn = ported or (str(known[0]), None)
        yield KeptNumber(account.partner, place, dialled, lrn)

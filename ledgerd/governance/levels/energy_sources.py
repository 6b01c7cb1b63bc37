"""Says in words how energy and CO2e were estimated, for readers of a report.

Source: docs/reference/energy.md.
"""

from collections.abc import Iterable
from typing import Final

from ledger.genesis import Genesis
from ledger.models.carbon import carbon_basis_of

BASIS_SCOPES: Final = {
    "lifecycle": "the full life cycle of power plants and their fuel",
    "direct": "direct emissions from power plants only",
}
"""The emissions that each carbon basis counts, in words."""
METHOD: Final = (
    "Energy and CO2e are estimates, not measurements. A call's energy is the assumed power of one end device, the "
    "network and the member's servers, times its duration, plus a share for its traffic. Its CO2e is that energy times "
    "the yearly average of the grid. The grid and the assumptions are the member's own claim."
)
_PUBLISHERS: Final = {
    "ember-us": "Ember, US electricity data",
    "ember": "Ember, processed by Our World in Data",
    "egrid": "US EPA, eGRID",
    "desnz": "UK DESNZ, factors for company reporting",
}
"""By the ID of a table, without its year."""


def describe_tables(table_ids: Iterable[str]) -> list[str]:
    """Return a sentence on each carbon basis of some tables, with their sources. Other tables are ignored."""
    table_ids = sorted(set(table_ids))
    sentences = []
    for basis, scope in BASIS_SCOPES.items():
        named = [
            f"{name} ({_PUBLISHERS[name.rpartition('-')[0]]})" for name in table_ids if carbon_basis_of(name) == basis
        ]
        if named:
            sentences.append(f"Carbon basis: {basis}, which counts {scope}. Source: {'; '.join(named)}.")
    return sentences


def describe_without_records(genesis: Genesis) -> list[str]:
    """Return what the genesis says about the estimates, if a node cannot list the assumptions of the records."""
    tables = describe_tables(table.table_id for table in genesis.rules.tables)
    return [METHOD, "Each record states its own assumptions, which the node could not list for this report.", *tables]

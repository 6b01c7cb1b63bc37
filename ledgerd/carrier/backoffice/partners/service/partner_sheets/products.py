"""Finds the products in a spreadsheet of partners that may be misspelt, so that their calls would have no price.

Source: docs/settle/own-records.md, "Add partners from a spreadsheet".
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.journal.own_schedule import OwnSchedule
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.own_chains import account_folders
from ledgerd.carrier.mediation.trunks.trunks_file import read_declared_trunks
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.rating.schedule.rates import Tariff

SIMILARITY_MIN: Final = 0.75
"""Reached by a name of four letters with one mistake."""
LETTERS_MIN: Final = 4
"""Shorter names, such as cli, resemble too many others."""


def find_doubtful_products(carrier: Carrier, trunks: Mapping[int, TrunkDeclaration]) -> Iterator[tuple[int, str]]:
    """Yield the rows to check, each with the reason. trunks: the new ones, by row. Raises LedgerError."""
    named = {row: trunk for row, trunk in trunks.items() if trunk.product}
    if not named:
        return
    tariffs = list(_read_tariffs(carrier))
    known = {each.product for each in tariffs} | {each.product for each in read_declared_trunks(carrier).values()}
    # Of two similar new names, the more frequent or else the earlier one is taken to be right.
    ranked = [name for name, _ in Counter(trunk.product for trunk in named.values()).most_common()]
    for row, trunk in sorted(named.items()):
        own = (each for each in tariffs if each.partner == trunk.partner and trunk.direction in {"", each.direction})
        priced = sorted({each.product for each in own})
        product = trunk.product
        others = [*sorted(known), *ranked[: ranked.index(product)]]
        if product not in known and (similar := _find_similar(product, others)):
            yield row, f"the product “{product}” may be a misspelling of “{similar}”"
        elif priced and product not in priced:
            names = " and ".join(f"“{name}”" if name else "the default product" for name in priced)
            yield row, f"{trunk.partner} has no rates for “{product}”, only for {names}"


def _find_similar(product: str, others: Iterable[str]) -> str:
    """Names that differ only in their digits, such as gold-1 and gold-2, are taken to be different products."""
    candidates = [
        other
        for other in others
        if len(other) >= LETTERS_MIN and re.sub("[0-9]", "", other) != re.sub("[0-9]", "", product)
    ]
    matches = get_close_matches(product, candidates, n=1, cutoff=SIMILARITY_MIN)
    return matches[0] if matches and len(product) >= LETTERS_MIN else ""


def _read_tariffs(carrier: Carrier) -> Iterator[Tariff]:
    chain = carrier.own_chain
    for partner, folder in account_folders(chain.settlement).items() if is_present(chain.path) else ():
        journal = OwnJournal(folder, read_secret(chain.member_secret))
        yield from OwnSchedule(journal, carrier.name, partner).read().tariffs()

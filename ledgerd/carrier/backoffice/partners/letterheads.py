"""Notices when the text around a rate deck names another partner, so that the deck may be in the wrong account.

Source: docs/settle/rates.md, "Preview a deck".
"""

import re
from collections.abc import Sequence

from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.own_chains import account_folders


def warn_of_other_partner(carrier: Carrier, partner: str, sentences: Sequence[str]) -> str:
    """Return a warning if the sentences of a deck name another partner, but not its own. Raises StoreError."""
    if not sentences:
        return ""
    text = _words(" . ".join(sentences))
    titles = {partner: ""} | _read_titles(carrier)
    named = [name for name, title in titles.items() if _words(name) in text or (title and _words(title) in text)]
    if not named or partner in named:
        return ""
    return f"the deck names {titles[named[0]] or named[0]}, but is for the account of {titles[partner] or partner}"


def _words(text: str) -> str:
    """Return the words of a text in lower case, each between spaces."""
    return " ".join(["", *re.findall(r"[^\W_]+", text.casefold()), ""])


def _read_titles(carrier: Carrier) -> dict[str, str]:
    """Return the display name of each partner without ledgerd; empty if it has none."""
    chain = carrier.own_chain
    listings = {
        name: OwnJournal(folder, read_secret(chain.member_secret)).listing
        for name, folder in account_folders(chain.settlement).items()
    }
    return {name: listing.title for name, listing in listings.items() if listing.standing != "removed"}

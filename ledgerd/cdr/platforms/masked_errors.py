"""Masks values in the errors of adapters, because any field may contain private data.

Errors are sent back to the sender of a document and written to logs. If the columns of a file are shifted, a phone
number may be where a time is expected. Errors therefore only show the form of a value, with 0 for each digit and x for
each letter. The value itself is in the document, which only the dead letters contain.

Source: docs/operate/privacy.md, "Where data is stored".
"""

import re
from typing import Final

from ledger.errors import EncodingError
from ledgerd.base.tables.cell_values import mask_text

_OWN_WORDS: Final = re.compile(
    r"""-?[0-9]{1,6} | [0-9]+\ (?:bytes|characters|octets|ms)   # measured or computed, not quoted
    | [0-9]{1,5}(?:\.[0-9]{1,3})?\ s
    | [0-9]{1,4}\ columns\ for\ [0-9]{1,4}\ names (?::\ several\ calls\ in\ one\ line)?
    | no\ such\ field | no\ hex\ or\ base64 | type\ [0-9]+,\ length\ [0-9]+ | a\ warning
    | none | nothing | neither | null | true | false | empty | an\ empty\ string | simplified
    | str | int | float | bool | list | dict | None | NoneType
    | ['"A-Za-z :,(){}\[\]-]* (?:\((?:byte|char)\ [0-9]+\)|:\ line\ [0-9]+,\ column\ [0-9]+)
    | Input\ data\ was\ truncated | Invalid\ UTF-8\ encoded\ string
    | unexpected\ end\ of\ data | '.'\ expected\ after\ '"'
    | Expected\ `[\w\ |]*`,\ got\ `\w*`(?:\ -\ at\ `[$\[\]0-9.]*`)?""",
    re.ASCII | re.VERBOSE,
)
"""Matches descriptions that come from adapters and parsers, and therefore quote no part of a document."""
_POSSIBLY_PRIVATE: Final = re.compile(r"[0-9]{5}|@", re.ASCII)
"""Matches names that may be private, such as a telephone number that is used as a key. No platform's field has such a
name."""


def mask_values[E: EncodingError](error: E) -> E:
    """Return an error of the same type that quotes no value of a document."""
    where = error.where
    actual = error.actual
    if not _OWN_WORDS.fullmatch(actual):
        actual = mask_text(actual)
    if _POSSIBLY_PRIVATE.search(where):
        where = mask_text(where)
    return type(error).from_error(error, where=where, actual=actual)

"""Tells telephone numbers from the dates, amounts and document numbers in a text that a user has typed."""

import re
from typing import Final

_TELEPHONE_WORDS: Final = r"(?:tel|phone|mobile|mob|fax|sips?|cli|ani|dnis|did|msisdn|call|caller|from|to)"
NOT_TELEPHONE_NUMBERS: Final = re.compile(
    rf"""
    \b(?:19|20)\d\d-[01]\d-[0-3]\d(?:[ T][0-2]\d(?=:))?(?!\d)                       # 2027-01-04 09:12
    | (?<![\d+./-])[0-3]?\d([./])[0-3]?\d\1(?:19|20)\d\d(?![./-]?\d)                 # 04.01.2027
    | (?<![\d+./-])(?:[1-9]\d{{0,6}}|(?<=,)\d{{3}})\.\d{{2,4}}(?=\ ?(?-i:[A-Z]{{3}})\b)  # 12345.67 EUR
    | \b(?:ticket|case|incident|invoice|order|ref|reference|note|tt|po)\b\.?         # ticket no. 20270104
      (?:\ (?:no|nr|number|id)\b\.?)?[ :#]*\d+(?:[/-]\d+)*
    | \#\d+(?:[/-]\d+)*                                                             # #20270104
    | \b(?!{_TELEPHONE_WORDS}[\d_/-])[a-z]{{2,10}}[_/-]?\d+(?:[/-]\d+)*              # INC0012345, TT-2027-001234
    """,
    re.VERBOSE | re.IGNORECASE,
)
_ANY_NUMBER: Final = re.compile(
    rf"""{NOT_TELEPHONE_NUMBERS.pattern}
    | \b(?:(?:19|20)\d\d[/-][01]\d|[01]?\d/(?:19|20)\d\d)\b                          # 2027-01, 01/2027
    | \b[0-3]?\d\.[01]?\d\.(?:\d\d)?(?![.\d])                                        # 4.1., 04.01.27
    | \b\d{{1,3}}(?:\.\d{{1,3}}){{3}}(?![.\d])                                       # 192.0.2.1
    | \A[1-9](?:[/-]?\d){{,9}}\Z                                                     # only a document's number
    | (?P<telephone> \+\(?\d(?:[\s()./\u2010-\u2015-]{{,3}}\d){{6,}} | \d(?:[\s()./\u2010-\u2015-]{{,2}}\d){{8,}} )
    """,
    re.VERBOSE | re.IGNORECASE,
)


def mask_telephone_numbers(text: str) -> str:
    """Return a text with only the last two digits of each telephone number: seven digits after a plus, or else nine."""

    def mask(match: re.Match[str]) -> str:
        return re.sub(r"\d(?=(?:\D*\d){2})", "*", match[0]) if match["telephone"] else match[0]

    return _ANY_NUMBER.sub(mask, text)

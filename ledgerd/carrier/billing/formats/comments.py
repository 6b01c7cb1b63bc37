"""Prepares users' comments for messages, which must not contain telephone numbers.

Receivers refuse a comment with seven digits in a row. Ticket and invoice numbers, dates and amounts often have more,
so their digits are grouped with an invisible character, which ``comment_text`` removes again.

Source: docs/settle/disputes.md, "Open a dispute".
"""

import re
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.runtime.typed_numbers import NOT_TELEPHONE_NUMBERS

COMMENT_CHARACTERS_MAX: Final = 500
Comment = Annotated[
    str,
    Meta(
        pattern=r"^(?![\s\S]*\d([ ().\/+-]*\d){6})[^\x00-\x09\x0b-\x1f\x7f]{0,500}\Z",
        max_length=COMMENT_CHARACTERS_MAX,
        description="at most 500 characters, without a telephone number",
    ),
]

_JOINER: Final = "\u2060"
_LONG_NUMBER: Final = re.compile(r"\d(?:[ ()./+-]*\d){6,}")
_SIX_DIGITS: Final = re.compile(r"(?:\d\D*){5}\d(?=\D*\d)")
WORDS: Final = Setting("words")


def normalize_comment(text: str, where: Setting = WORDS) -> str:
    """Return a comment as it is sent. Raises ConfigError if it is too long or may contain a telephone number."""
    typed = comment_text(text).replace("\r\n", "\n").replace("\t", " ").strip()
    too_long = ConfigError(
        "the comment is too long", where=where, expected=f"at most {COMMENT_CHARACTERS_MAX} characters"
    )
    if len(typed) > COMMENT_CHARACTERS_MAX:
        raise too_long
    words = NOT_TELEPHONE_NUMBERS.sub(_group_digits, typed)
    if len(words) > COMMENT_CHARACTERS_MAX:
        raise too_long
    if _LONG_NUMBER.search(words):
        hint = 'Remove it. Write a ticket or invoice number as "ticket 20270104" or "#20270104"'
        raise ConfigError("the comment must not contain a telephone number", where=where, hint=hint)
    try:
        return msgspec.convert(words, Comment)
    except msgspec.ValidationError:
        raise ConfigError("the comment must not contain control characters", where=where) from None


def comment_text(words: str) -> str:
    """Return a received comment as its author typed it."""
    return words.replace(_JOINER, "")


def _group_digits(match: re.Match[str]) -> str:
    """Break up the digits of a number, and separate them from digits that follow it."""
    is_followed = re.match(r"[ ()./+-]*\d", match.string[match.end() :])
    return _SIX_DIGITS.sub(rf"\g<0>{_JOINER}", match[0]) + (_JOINER if is_followed else "")

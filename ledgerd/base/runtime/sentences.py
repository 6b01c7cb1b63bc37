"""Splits texts that are written for people."""

import re
from typing import Final

_SENTENCE_END: Final = re.compile(r"(?<!\be\.g)(?<!\bi\.e)\. ")


def split_first_sentence(text: str) -> tuple[str, str]:
    """Return the first sentence of a text and the others, both without a final full stop. "e.g." ends no sentence."""
    first, *others = _SENTENCE_END.split(text.removesuffix("."), maxsplit=1)
    return first, "".join(others)

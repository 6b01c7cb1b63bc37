"""Tokens that a command sends with requests for which it was given none, each only below one address."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

_tokens: dict[str, str] = {}


@contextmanager
def use_default_tokens(tokens: Mapping[str, str]) -> Iterator[None]:
    """Make blocking clients in all threads use ``tokens``, by base URL, while the context is open."""
    outer = dict(_tokens)
    _tokens.update({url.rstrip("/") + "/": token for url, token in tokens.items()})
    try:
        yield
    finally:
        _tokens.clear()
        _tokens.update(outer)


def default_token_for(url: str) -> str:
    """Return the token for a base URL; empty if there is none."""
    return next((token for prefix, token in _tokens.items() if f"{url}/".startswith(prefix)), "")

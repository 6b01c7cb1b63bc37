"""Remembers the results of pure functions that tests call again and again. Load it before the code under test."""

from functools import cache, lru_cache, wraps

import typer.testing

from ledger import crypto

SIGNATURES_MAX = 20_000

_verify = crypto.is_valid_signature
_verify_once = lru_cache(SIGNATURES_MAX)(_verify)


@wraps(_verify)
def _is_valid_signature(public_key: bytes, digest: bytes, signature: bytes) -> bool:
    is_hashable = type(public_key) is type(digest) is type(signature) is bytes
    return (_verify_once if is_hashable else _verify)(public_key, digest, signature)


# All nodes and auditors of a test verify the same votes.
crypto.is_valid_signature = _is_valid_signature
# For each invocation, typer derives all commands of a program from their annotations.
typer.testing._get_command = cache(typer.testing._get_command)

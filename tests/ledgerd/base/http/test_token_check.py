"""Whose requests are let in: a token that was good a moment ago is looked at all the same."""

from dataclasses import dataclass, field
from hashlib import sha256

import pytest

from ledgerd.base.http import messages
from ledgerd.base.http.messages import Forbidden, TokenCheck, Unauthorized


@dataclass
class Token:
    text: bytes
    roles: list[str] = field(default_factory=lambda: ["submit"])
    ends_ms: int = 0

    @property
    def sha256(self) -> str:
        return sha256(self.text).hexdigest()


def test_a_token_that_was_taken_back_is_refused_at_once() -> None:
    tokens = TokenCheck([Token(b"one"), Token(b"two")])
    for _ in range(2):
        tokens.check(b"Bearer one")
        tokens.check(b"Bearer two")
    tokens.set_tokens([Token(b"two")])
    tokens.check(b"Bearer two")
    with pytest.raises(Unauthorized, match="invalid token"):
        tokens.check(b"Bearer one")
    tokens.set_tokens([Token(b"two", ["read"])])
    with pytest.raises(Forbidden):
        tokens.check(b"Bearer two")


def test_a_token_that_has_ended_is_refused_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [4_000_000]
    monkeypatch.setattr("time.time_ns", lambda: clock[0])
    tokens = TokenCheck([Token(b"one", ends_ms=5)])
    for _ in range(2):
        tokens.check(b"Bearer one")
    clock[0] = 5_000_000
    for _ in range(2):
        with pytest.raises(Unauthorized, match="expired"):
            tokens.check(b"Bearer one")


def test_token_is_accepted_in_every_header_form_with_a_bounded_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(messages, "CACHED_TOKENS_MAX", 1)
    tokens = TokenCheck([Token(b"one")])
    for authorization in (b"Bearer one", b"bearer  one", b"Basic OnR3bw==", b"Basic Om9uZQ==") * 2:
        if authorization == b"Basic OnR3bw==":
            with pytest.raises(Unauthorized):
                tokens.check(authorization)
        else:
            tokens.check(authorization)
    assert len(tokens._tokens[1]) == 1

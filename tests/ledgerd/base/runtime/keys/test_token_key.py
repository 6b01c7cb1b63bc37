"""Keys in a token sign validly, and a slow or missing token costs signatures, but little time."""

import asyncio
import json
import threading
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest

from ledger.crypto import is_valid_signature
from ledger.errors import ConfigError, SignerUnavailable
from ledgerd.agent.delivery.outbox import NO_DOCUMENT, Outbox, Signer
from ledgerd.agent.direct_records import DirectRecord, DirectRecorder
from ledgerd.base.runtime.keyfile import key_for_process, key_from_process, read_key
from ledgerd.base.runtime.keys import token_key
from ledgerd.base.runtime.keys.token_metrics import TokenMetrics
from ledgerd.base.runtime.keys.token_uri import parse_token_uri
from ledgerd.records.vault.vault import Vault, VaultEntry
from tests.integration.api_node import make_genesis
from tests.kits.token_kit import needs_softhsm
from tests.kits.waiting import until

DIGEST = sha256(b"message").digest()


@pytest.fixture
def key(token, monkeypatch):
    monkeypatch.setattr(token_key, "PROBE_INTERVAL_S", 0.02)
    # A busy machine must not look like a slow token.
    monkeypatch.setattr(token_key, "LOOP_DEADLINE_S", 2.0)
    return token_key.open_token_key(token.uri("node"), create=True)


def test_uri_is_decoded():
    uri = parse_token_uri("pkcs11:token=A%3Bb;id=%00%FF;type=private?pin-source=file:/run/pin&module-path=/lib/m.so")
    assert (uri.token, uri.label, uri.object_id) == ((("token", "A;b"),), None, b"\x00\xff")
    assert (uri.module, uri.pin_file) == ("/lib/m.so", Path("/run/pin"))


@pytest.mark.parametrize(
    ("uri", "message"),
    [
        ("pkcs11:object=a?module-path=m&pin-value=246810", "pin-value is not allowed"),
        ("pkcs11:object=a;pin-value=246810", "pin-value is not allowed"),
        ("pkcs11:object=a", "module-path is required"),
        ("pkcs11:token=a?module-path=m", "object or id is required"),
        ("pkcs11:objekt=a?module-path=m", "unsupported attribute"),
        ("pkcs11:object=a;object=b?module-path=m", "given twice"),
    ],
)
def test_invalid_uri_is_refused_without_showing_a_pin(phrases, uri, message):
    refusal = phrases.refusal("keygen", uri)
    assert message in refusal
    assert "246810" not in refusal


@needs_softhsm
def test_created_key_signs_with_low_s_and_cannot_be_replaced(phrases, token):
    created = json.loads(phrases.output("keygen", token.uri("node"), "--json"))
    assert json.loads(phrases.output("key", "show", token.uri("node"), "--json")) == created
    assert "already exists" in phrases.refusal("keygen", token.uri("node"))
    assert "no such private key" in phrases.refusal("key", "show", token.uri("other"))
    key = read_key(Path(token.uri("node")), is_dev=False)
    copy = key_from_process(key_for_process(key))
    signatures = {signer.sign(DIGEST) for signer in (key, copy) for _ in range(16)}
    assert len(signatures) == 32
    assert all(is_valid_signature(bytes.fromhex(created["public_key"]), DIGEST, raw) for raw in signatures)
    assert key.derive_secret(DIGEST) == copy.derive_secret(DIGEST) != key.derive_secret(bytes(32))


@needs_softhsm
def test_wrong_pin_is_refused(token):
    token.pin.write_text("111111\n")
    with pytest.raises(ConfigError, match="refused the PIN"):
        token_key.open_token_key(token.uri("node"), create=True)


def up_metric(key):
    (value,) = (
        sample.value for sample in next(TokenMetrics().collect()).samples if sample.labels["key"] == key.uri.name
    )
    return value


@needs_softhsm
async def test_removed_token_signs_again_when_it_returns(token, key):
    with token.removed():
        with pytest.raises(SignerUnavailable):
            key.sign(DIGEST)
        await until(lambda: key.problem == "the token was not found")
        assert up_metric(key) == 0
    await until(lambda: not key.problem)
    assert is_valid_signature(key.public_key, DIGEST, key.sign(DIGEST))
    assert up_metric(key) == 1


@needs_softhsm
async def test_token_that_hangs_is_waited_for_only_once(key, monkeypatch):
    released = threading.Event()
    sign = key._module.sign
    digests = []

    def hang(uri, pin, digest):
        digests.append(digest)
        released.wait()
        return sign(uri, pin, digest)

    monkeypatch.setattr(key._module, "sign", hang)
    monkeypatch.setattr(token_key, "LOOP_DEADLINE_S", 0.2)
    try:
        for _ in range(1000):
            with pytest.raises(SignerUnavailable, match="has not responded"):
                key.sign(DIGEST)
    finally:
        released.set()
    await until(lambda: not key.problem)
    assert digests.count(DIGEST) <= 1
    assert key.failures == 1000


@needs_softhsm
async def test_records_are_refused_and_not_stored_while_the_token_is_away(token, key, tmp_path):
    with closing(Vault(tmp_path / "vault", bytes(32))) as vault:
        outbox = Outbox(vault)
        signer = Signer(key, member_id="alpha", chain_id=bytes(32), parameters=make_genesis().parameters)
        recorder = DirectRecorder(outbox, signer, set(), lambda _count: None)
        record = DirectRecord(b"\x90", VaultEntry(bytes(16), 1, bytes(32), None), NO_DOCUMENT, may_be_signed=True)
        with token.removed(), pytest.raises(SignerUnavailable):
            await asyncio.to_thread(recorder.commit, [record], 1)
        assert (outbox.records, vault.find([bytes(16)])) == (0, {})
        await until(lambda: not key.problem)
        (placement,), raws = await asyncio.to_thread(recorder.commit, [record], 1)
        assert (placement.is_new, list(raws), outbox.records) == (True, [placement.tx_id], 1)

"""Batch hashing and encryption give the results of the libraries for each value."""

import hmac
from hashlib import sha256

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from ledger import batch_crypto, merkle
from ledger.commitment import PRIVATE_FIELDS, field_leaf, make_private_part, party_commitments

VALUES = st.lists(st.binary(max_size=200), max_size=20)
KEY = bytes(range(32))


@given(prefix=st.binary(max_size=150), values=VALUES, size=st.integers(0, 32))
def test_hashes_are_those_of_the_standard_library(prefix: bytes, values: list[bytes], size: int) -> None:
    expected = [sha256(prefix + value).digest()[:size] for value in values]
    assert batch_crypto.sha256_each(prefix, values, size) == expected


@given(prefix=st.binary(max_size=150), values=VALUES, size=st.integers(0, 32))
def test_keyed_hashes_are_those_of_the_standard_library(prefix: bytes, values: list[bytes], size: int) -> None:
    expected = [hmac.digest(KEY, prefix + value, "sha256")[:size] for value in values]
    assert batch_crypto.hmac_each(KEY, prefix, values, size) == expected


@given(values=VALUES, bound=st.binary(max_size=60))
def test_encrypted_data_decrypts_with_its_own_nonce_and_bound(values: list[bytes], bound: bytes) -> None:
    keys = [KEY] * len(values)
    nonces, bounds = bytes(range(12 * len(values))), [bound + b"%d" % number for number in range(len(values))]
    sealed = batch_crypto.seal_each(KEY, nonces, values, bounds)
    opened = [AESGCM(key).decrypt(one[:12], one[12:], own) for key, one, own in zip(keys, sealed, bounds, strict=True)]
    assert opened == values
    assert b"".join(one[:12] for one in sealed) == nonces
    assert batch_crypto.unseal_each(keys, sealed, bounds) == values


@pytest.mark.parametrize("value", [b"", b"+4930123456"])
def test_only_authentic_values_are_decrypted(value):
    sealed = bytes(12) + AESGCM(KEY).encrypt(bytes(12), value, b"bound")
    wrong = [(KEY[::-1], sealed, b"bound"), (KEY, sealed, b""), (KEY, sealed + b"0", b"bound")]
    for at, byte in enumerate(sealed):
        wrong += [(KEY, sealed[:at], b"bound"), (KEY, sealed[:at] + bytes([byte ^ 1]) + sealed[at + 1 :], b"bound")]
    for key, changed, bound in wrong:
        opened = batch_crypto.unseal_each([KEY, key, KEY], [sealed, changed, sealed], [b"bound", bound, b"bound"])
        assert opened == [value, None, value]


@given(
    keys=st.sets(st.binary(min_size=16, max_size=16) | st.integers(0, 300).map(lambda n: n.to_bytes(16)), max_size=99)
)
def test_rows_of_keys_are_in_order(keys: set[bytes]) -> None:
    assert batch_crypto.sorted_row(keys) == b"".join(sorted(keys))


@pytest.mark.parametrize("sizes", [[], [0], [255, 256, 65_535, 65_536, 1]])
def test_commitments_of_many_records_are_the_roots_of_their_fields(sizes: list[int]) -> None:
    salts = [[sha256(f"{name}{size}".encode()).digest() for name in PRIVATE_FIELDS] for size in sizes]
    texts = [{name: name for name in PRIVATE_FIELDS} | {"raw": "x" * size} for size in sizes]
    parts = list(map(make_private_part, texts, salts, strict=True))
    values = [[field.value for field in part.fields] for part in parts]
    expected = [merkle.root_of(map(field_leaf, part.fields)) for part in parts]
    assert party_commitments(values, list(zip(*salts, strict=True))) == expected

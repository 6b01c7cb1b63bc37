"""Batch hashing and encryption give the same results in C and in Python."""

from __future__ import annotations

import hmac
from hashlib import sha256

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from ledger import batch_crypto
from ledger.commitment import (
    PRIVATE_FIELDS,
    SALTS_BYTES,
    encode_private_parts,
    encode_private_parts_in_python,
    make_private_part,
    party_commitment,
)

VALUES = st.lists(st.binary(max_size=200), max_size=20)
KEY = bytes(range(32))
needs_native = pytest.mark.skipif(not batch_crypto.IS_NATIVE, reason="no C compiler, or no headers of OpenSSL")


@given(prefix=st.binary(max_size=150), values=VALUES, size=st.integers(0, 32))
def test_hashes_are_those_of_the_standard_library(prefix: bytes, values: list[bytes], size: int) -> None:
    expected = [sha256(prefix + value).digest()[:size] for value in values]
    assert batch_crypto.sha256_each(prefix, values, size) == expected
    assert batch_crypto.sha256_in_python(prefix, values, size) == expected


@given(prefix=st.binary(max_size=150), values=VALUES, size=st.integers(0, 32))
def test_keyed_hashes_are_those_of_the_standard_library(prefix: bytes, values: list[bytes], size: int) -> None:
    expected = [hmac.digest(KEY, prefix + value, "sha256")[:size] for value in values]
    assert batch_crypto.hmac_each(KEY, prefix, values, size) == expected
    assert batch_crypto.hmac_in_python(KEY, prefix, values, size) == expected


def test_large_batches_are_hashed_alike():
    values = [b"%d" % number for number in range(2_000)]
    assert batch_crypto.hmac_each(KEY, b"", values, 32) == [hmac.digest(KEY, value, "sha256") for value in values]


@given(values=VALUES, bound=st.binary(max_size=60))
def test_encrypted_data_decrypts_with_its_own_key(values: list[bytes], bound: bytes) -> None:
    keys = [sha256(b"%d" % number).digest() for number in range(len(values))]
    nonces, bounds = bytes(range(12)) * len(values), [bound + b"%d" % number for number in range(len(values))]
    sealed = batch_crypto.seal_each(keys, nonces, values, bounds)
    assert sealed == batch_crypto.encrypt_in_python(keys, nonces, values, bounds)
    opened = [AESGCM(key).decrypt(one[:12], one[12:], own) for key, one, own in zip(keys, sealed, bounds, strict=True)]
    assert opened == values
    assert batch_crypto.unseal_each(keys, sealed, bounds) == values
    assert batch_crypto.decrypt_in_python(keys, sealed, bounds) == values


@pytest.mark.parametrize("unseal", [batch_crypto.unseal_each, batch_crypto.decrypt_in_python])
@pytest.mark.parametrize("value", [b"", b"+4930123456"])
def test_only_authentic_values_are_decrypted(unseal, value):
    sealed = bytes(12) + AESGCM(KEY).encrypt(bytes(12), value, b"bound")
    wrong = [(KEY[::-1], sealed, b"bound"), (KEY, sealed, b""), (KEY, sealed + b"0", b"bound")]
    for at, byte in enumerate(sealed):
        wrong += [(KEY, sealed[:at], b"bound"), (KEY, sealed[:at] + bytes([byte ^ 1]) + sealed[at + 1 :], b"bound")]
    for key, changed, bound in wrong:
        assert unseal([KEY, key, KEY], [sealed, changed, sealed], [b"bound", bound, b"bound"]) == [value, None, value]


@given(
    keys=st.sets(st.binary(min_size=16, max_size=16) | st.integers(0, 300).map(lambda n: n.to_bytes(16)), max_size=99)
)
def test_rows_of_keys_are_in_order(keys: set[bytes]) -> None:
    assert batch_crypto.sorted_row(keys) == batch_crypto.sorted_row_in_python(keys) == b"".join(sorted(keys))


@pytest.mark.skipif(
    batch_crypto.sorted_row is batch_crypto.sorted_row_in_python, reason="no native module, or an older one"
)
@pytest.mark.parametrize(("key", "error"), [(b"short", ValueError), (bytes(17), ValueError), ("text", TypeError)])
def test_c_module_refuses_an_invalid_record_key(key: bytes, error: type[Exception]) -> None:
    with pytest.raises(error):
        batch_crypto.sorted_row({bytes(16), key})


@given(keys=st.sets(st.binary(max_size=20), max_size=99), size=st.integers(1, 300))
def test_both_implementations_mark_the_same_cells(keys: set[bytes], size: int) -> None:
    cells, expected, masks = bytearray(size), bytearray(size), bytes(range(256))
    batch_crypto.mark_cells(cells, masks, keys)
    batch_crypto.mark_cells_in_python(expected, masks, keys)
    assert cells == expected


@pytest.mark.skipif(
    batch_crypto.mark_cells is batch_crypto.mark_cells_in_python, reason="no native module, or an older one"
)
def test_c_module_refuses_an_invalid_filter_or_key() -> None:
    for cells, masks in ((bytearray(), bytes(256)), (bytearray(1), bytes(255))):
        with pytest.raises(ValueError, match="at least one cell"):
            batch_crypto.mark_cells(cells, masks, [b"key"])
    with pytest.raises(TypeError, match="unhashable"):
        batch_crypto.mark_cells(bytearray(1), bytes(256), [b"key", []])  # type: ignore[list-item]


@given(
    records=st.lists(
        st.lists(st.binary(max_size=300), min_size=len(PRIVATE_FIELDS), max_size=len(PRIVATE_FIELDS)), max_size=5
    )
)
def test_private_parts_are_encoded_alike(records: list[list[bytes]]) -> None:
    salts = sha256(b"salt").digest() * len(PRIVATE_FIELDS) * len(records)
    assert encode_private_parts(records, salts) == encode_private_parts_in_python(records, salts)


@pytest.mark.parametrize("size", [0, 255, 256, 65_535, 65_536])
def test_both_encoders_compute_the_commitment_for_any_field_length(size: int) -> None:
    salts = [bytes([number]) * 32 for number in range(len(PRIVATE_FIELDS))]
    part = make_private_part({"caller": "+442071838750", "raw": "x" * size}, salts)
    values = [field.value for field in part.fields]
    for encode in (encode_private_parts, encode_private_parts_in_python):
        assert encode([values], b"".join(salts))[0][-1] == party_commitment(part)


@needs_native
def test_c_module_refuses_inconsistent_arguments() -> None:
    from ledger import _native

    with pytest.raises(ValueError, match="32 bytes"):
        _native.hmac_each(b"short", b"", [], 32)
    with pytest.raises(ValueError, match="length of a hash"):
        _native.sha256_each(b"", [b"x"], 33)
    with pytest.raises(TypeError):
        _native.sha256_each(b"", ["text"], 32)  # type: ignore[list-item]
    with pytest.raises(ValueError, match="as many keys"):
        _native.seal_each([KEY], bytes(11), [b"x"], [b""])
    with pytest.raises(ValueError, match="a key has 32 bytes"):
        _native.seal_each([b"short"], bytes(12), [b"x"], [b""])
    with pytest.raises(ValueError, match="a key has 32 bytes"):
        _native.unseal_each([KEY, b"short"], [bytes(28)] * 2, [b""] * 2)
    with pytest.raises(ValueError, match="the same length"):
        _native.unseal_each([KEY], [], [b""])
    with pytest.raises(ValueError, match="a salt"):
        _native.private_parts([b"a", b"b", b"c"], b"", [[b"", b"", b""]], bytes(SALTS_BYTES))
    with pytest.raises(ValueError, match="3 values"):
        _native.private_parts([b"a", b"b", b"c"], b"", [[b"", b""]], bytes(96))

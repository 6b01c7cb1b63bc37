"""Fields of forms, as programs escape them."""

from urllib.parse import quote, quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import FieldError
from ledgerd.base.http.messages import parse_form

KNOWN = frozenset({"caller", "callee", "call_id"})


def in_small_letters(text: str) -> str:
    """Escape as Kamailio does."""
    return "".join(
        one if one.isalnum() and one.isascii() else "".join(f"%{byte:02x}" for byte in one.encode()) for one in text
    )


@given(
    st.dictionaries(
        st.sampled_from(sorted(KNOWN)), st.text(st.characters(exclude_categories=["Cs"])) | st.text("+%@:&=2b ")
    ),
    st.sampled_from([quote, quote_plus, in_small_letters]),
)
def test_escaped_fields_are_decoded(fields, escape) -> None:
    form = "&".join(f"{name}={escape(value)}" for name, value in fields.items())
    assert parse_form(form.encode(), KNOWN) == fields


@pytest.mark.parametrize(
    ("form", "where"), [(b"callr=1", "callr"), (b"caller=1&caller=2", "caller"), (b"=", ""), (b"a%2Bb", "a+b")]
)
def test_unknown_or_duplicate_field_is_refused(form: bytes, where: str) -> None:
    with pytest.raises(FieldError) as caught:
        parse_form(form, KNOWN)
    assert caught.value.where == where

"""Which role of a token includes others: tokens made for an earlier release go on doing what they did."""

import pytest

from ledgerd.base.runtime.keyfile import ROLES, with_included_roles


@pytest.mark.parametrize(
    ("role", "included"),
    [
        ("submit", {"cdr", "transactions", "calls", "registrations"}),
        ("settle", {"settle-read", "read"}),
        ("settle-read", {"read"}),
        ("private", {"read"}),
    ],
)
def test_the_roles_of_earlier_releases_include_the_narrow_ones(role: str, included: set[str]) -> None:
    assert with_included_roles([role]) == {role, *included}


@pytest.mark.parametrize("role", sorted(set(ROLES) - {"submit", "settle", "settle-read", "private"}))
def test_a_narrow_role_includes_no_other(role: str) -> None:
    assert with_included_roles([role]) == {role}


def test_a_token_may_have_several_roles() -> None:
    assert with_included_roles(["cdr", "private"]) == {"cdr", "private", "read"}

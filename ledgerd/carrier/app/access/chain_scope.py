"""Limits a token to some of a service's chains. The holder of a ``transactions`` token may be another carrier.

Source: docs/operate/security.md, "Token roles".
"""

from collections.abc import Collection

from ledgerd.base.http.access import Bearer
from ledgerd.base.http.errors import Forbidden
from ledgerd.base.runtime.keyfile import ADMIN_ROLES, CHAIN_ROLES, with_included_roles
from ledgerd.carrier.service.chain_runner import ChainRunner


def limit_to_scope(user: Bearer, chains: Collection[str], runner: ChainRunner | None, *, is_for_chain: bool) -> Bearer:
    """Return a user with only the roles that apply to a request. Raises Forbidden if none applies to its chain.

    chains: those that the token names. runner: the chain of the request, if that is open.
    """
    if chains:
        is_in_scope = runner is not None and runner.chain.name in chains
    else:
        is_limited = "transactions" in user.roles and not user.roles.issuperset(ADMIN_ROLES)
        is_in_scope = not is_limited or (runner is not None and runner.is_shared)
    if is_in_scope:
        return user
    # A role for people includes reading on every chain.
    roles = with_included_roles(user.roles - {*CHAIN_ROLES, "submit"})
    if is_for_chain and not roles:
        hint = "Ask the operator for a token that names this chain"
        raise Forbidden("the token is not valid for this chain", where="Authorization", hint=hint)
    return user._replace(roles=roles)

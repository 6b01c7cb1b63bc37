"""``ledgerctl token``: manages access tokens of nodes and agents.

Running programs check their token file every second, so changes need no restart.

Source: docs/operate/keys.md, "Tokens".
"""

from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.clock import now_ms, parse_time_ms
from ledgerd.base.runtime.keyfile import (
    CHAIN_ROLES,
    EDITED_BYTES_MAX,
    ROLES,
    Token,
    edit_tokens,
    new_token,
    read_tokens,
    with_former_reading,
)
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.cli.common.carrier_defaults import Home, open_node_directory
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import print_json, print_line, print_rows
from ledgerd.setup.carrier_location import is_in_use

token_app = command_group("Manage the access tokens of a node or agent.")
File = Annotated[
    Path | None,
    typer.Option("--file", help="Tokens file of a node or agent. [default: the one in the carrier's directory]"),
]
Name = Annotated[str, typer.Argument(help="Name of the token, as shown by token list.")]
WHEN = "2027-03-31 (00:00 UTC), or 2027-03-31T18:00:00"
_ROLES = "\n".join(f"  {role:14} {allows}" for role, allows in ROLES.items())
NEW_HELP = f"""Create a token and print it once; the file stores only its SHA-256 hash. It takes effect within a second.

Example: ledgerctl token new kamailio-1 --role cdr --file tokens.json

Give each system its own token, with the narrowest role that it needs:

\b
{_ROLES}
"""


@token_app.command("new", help=NEW_HELP)
def new(
    name: Annotated[str, typer.Argument(help="Name of the system that will use the token, e.g. kamailio-1.")],
    role: Annotated[list[str], typer.Option(help="One of the roles above; may be repeated.")],
    file: File = None,
    chain: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Limit the roles transactions and read to this chain of your service; may be repeated. "
            "[default: the shared chains for a token with transactions, and otherwise all]",
        ),
    ] = None,
    until: Annotated[str, typer.Option(help=f"Expiry time: {WHEN}. [default: never]")] = "",
    home: Home = None,
) -> None:
    """Create a token and print it."""
    roles = list(dict.fromkeys(role))
    for one in roles:
        if one not in ROLES:
            raise ConfigError("unknown role", where="--role", expected=" | ".join(ROLES), actual=one)
    ends_ms = _parse_expiry_time(until, "--until") if until else 0
    chains = _check_chains(chain, roles, file, home) if chain else []
    file = _tokens_file(file, home)
    with edit_tokens(file) as tokens:
        if any(token.name == name for token in tokens):
            raise ConfigError(
                "a token with this name already exists", where=f"{file}: {name}", hint="Choose another name"
            )
        text, token = new_token(name, roles, ends_ms, chains)
        tokens.append(token)
    print_line(text)


@token_app.command("list")
def list_tokens(file: File = None, as_json: Json = False, home: Home = None) -> None:
    """List the names, roles and expiry times of all tokens. The tokens themselves cannot be shown.

    Example: ledgerctl token list
    """
    tokens = read_tokens(_tokens_file(file, home), bytes_max=EDITED_BYTES_MAX)
    if file is None and open_node_directory(home) is not None:
        tokens = with_former_reading(tokens)
    if as_json:
        facts = [
            {"name": one.name, "roles": one.roles, "ends_ms": one.ends_ms or None} | _named_chains(one)
            for one in tokens
        ]
        print_json(
            {"tokens": [{**fact, "has_ended": _has_ended(one)} for fact, one in zip(facts, tokens, strict=True)]}
        )
        return
    rows = [
        {
            "name": one.name,
            "roles": one.roles,
            **({"chains": one.chains} if any(token.chains for token in tokens) else {}),
            "ends": (format_time(one.ends_ms) if one.ends_ms else "never") + (" (expired)" if _has_ended(one) else ""),
        }
        for one in tokens
    ]
    print_rows(rows, empty="no tokens: all requests that need one are refused")


@token_app.command("expire")
def expire(
    name: Name,
    when: Annotated[str, typer.Argument(metavar="WHEN", help=f"Expiry time: {WHEN}, or never.")],
    file: File = None,
    home: Home = None,
) -> None:
    """Set when a token expires. The change takes effect within a second.

    Example: ledgerctl token expire kamailio-1 2027-03-31
    """
    ends_ms = 0 if when == "never" else _parse_expiry_time(when, "WHEN")
    file = _tokens_file(file, home)
    with edit_tokens(file) as tokens:
        place = _find_token(tokens, name, file)
        tokens[place] = msgspec.structs.replace(tokens[place], ends_ms=ends_ms)
    print_line(f"{name} expires {format_time(ends_ms)}" if ends_ms else f"{name} never expires")


@token_app.command("revoke")
def revoke(name: Name, file: File = None, home: Home = None) -> None:
    """Revoke a token. This takes effect within a second and cannot be undone.

    Example: ledgerctl token revoke kamailio-1
    """
    file = _tokens_file(file, home)
    with edit_tokens(file) as tokens:
        del tokens[_find_token(tokens, name, file)]
    print_line(f"{name} is revoked")


def _named_chains(token: Token) -> dict[str, Any]:
    return {"chains": token.chains} if token.chains else {}


def _check_chains(names: list[str], roles: list[str], file: Path | None, home: Path | None) -> list[str]:
    """Return the chains for a new token. Raises ConfigError if it would not really be limited to them."""
    from ledgerd.carrier.installation.directory import Carrier

    if others := sorted(set(roles) - CHAIN_ROLES):
        hint = "Create a separate token for it"
        raise ConfigError(f"the role {others[0]} cannot be limited to a chain", where="--chain", hint=hint)
    if file is not None or open_node_directory(home) is not None:
        raise ConfigError(
            "only a carrier's directory has several chains", where="--chain", hint="Omit --chain or --file"
        )
    carrier = Carrier.open(home)
    for name in names:
        if carrier.chain(name).partner:
            raise ConfigError(f"{name} is an account on the chain {carrier.own_chain.name}", where="--chain")
    return list(dict.fromkeys(names))


def _tokens_file(file: Path | None, home: Path | None) -> Path:
    """Return the named file, or else that of the carrier's or node's directory."""
    if file is not None:
        return file
    if (node := open_node_directory(home)) is not None and node.config.tokens is not None:
        return node.home / node.config.tokens
    if not is_in_use(home):
        raise typer.BadParameter(
            "this option is required unless --home names a carrier or a node", param_hint="'--file'"
        )
    from ledgerd.carrier.installation.directory import Carrier

    return Carrier.open(home).tokens


def _has_ended(token: Token) -> bool:
    return 0 < token.ends_ms <= now_ms()


def _find_token(tokens: list[Token], name: str, file: Path) -> int:
    """Return the index of the token with a name. Raises ConfigError, with the most similar name, if there is none."""
    names = [token.name for token in tokens]
    if name not in names:
        expected = suggest_name(name, names) if names else ""
        raise ConfigError("no such token", where=f"{file}: {name}", expected=expected)
    return names.index(name)


def _parse_expiry_time(text: str, where: str) -> int:
    """Return an expiry time in UTC milliseconds. Raises ConfigError if it is invalid or past."""
    try:
        ends_ms = parse_time_ms(text)
    except ValueError, OverflowError:
        raise ConfigError("invalid time", where=where, expected=WHEN, actual=text) from None
    if ends_ms <= now_ms():
        hint = "To revoke a token immediately: ledgerctl token revoke NAME --file FILE"
        raise ConfigError("the time is in the past", where=where, actual=text, hint=hint)
    return ends_ms

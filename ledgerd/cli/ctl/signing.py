"""Commands that sign a transaction: their common options, and how the transaction is signed and submitted."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Annotated, Any, ClassVar, Final

import typer

from ledger.codec import Wire, encode
from ledger.errors import ConfigError
from ledger.genesis import GENESIS_BYTES_MAX, VERSION_NEWEST, chain_id_of, genesis_from_json
from ledger.readable_json import to_readable
from ledger.state.protocol_versions import read_payload
from ledger.transaction import Kind, Transaction, tx_id_of
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.cli.common.carrier_defaults import SUBMIT_KEY
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import (
    Json,
    Nodes,
    Token,
    TokenFile,
    expand_option_classes,
    make_clients,
    set_parameters,
    typer_parameters,
    warn_unused_options,
)
from ledgerd.cli.common.output import print_facts, print_json, read_file, write_new_file
from ledgerd.cli.ctl.halt_check import check_transaction, warn_unchecked
from ledgerd.governance.governance import (
    ENDED_STATES,
    TransactionProgress,
    TransactionSubmitter,
    not_final_error,
    wait_until_final,
)
from ledgerd.remote import Client

VALID_MINUTES: Final = 10
VALID_MINUTES_MAX: Final = 24 * 60
WAITS: Final = ("final", "stored")
USUAL_WAIT_S: Final = 10
"""If a transaction is not final after this time, the command says whose votes are missing."""

KeyFile = Annotated[
    Path,
    typer.Option(
        "--governance-key",
        envvar="LEDGERCTL_KEY",
        help="PEM file of the governance key to sign with.",
        readable=False,
    ),
]
SubmitKeyFile = Annotated[
    Path,
    typer.Option(
        "--submit-key", envvar="LEDGERCTL_KEY", help="PEM file of the submit key to sign with.", readable=False
    ),
    SUBMIT_KEY,
]
MemberName = Annotated[
    str, typer.Option("--member", help="Member that the key belongs to. [default: looked up on the node]")
]
GenesisFile = Annotated[
    Path | None,
    typer.Option("--genesis", metavar="FILE", help="The chain's genesis file, for signing offline.", readable=False),
]
Out = Annotated[
    str, typer.Option(metavar="FILE", help="Write the signed transaction to this file instead of submitting it.")
]
DryRun = Annotated[
    bool, typer.Option("--dry-run", help="Show what would be signed, without signing or sending anything.")
]
ValidMinutes = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=VALID_MINUTES_MAX,
        help="Minutes until the transaction expires. [default: 10; with --out, the maximum of 1440]",
    ),
]
Wait = Annotated[str, typer.Option(help="final | stored: wait until the transaction reaches this status.")]
Timeout = Annotated[int, typer.Option(help="Seconds to wait.", min=1)]


@dataclass(frozen=True, slots=True)
class Change:
    """A transaction to be signed by a command.

    Attributes:
        payload: the payload, or a function that returns it after asking a node.
        effect: called once the transaction is final, with its id and height; returns text that says what has changed.
    """

    kind: Kind
    payload: Wire | Callable[[TransactionSubmitter], Wire]
    effect: Callable[[TransactionSubmitter, str, int], list[str]]


@dataclass(frozen=True, slots=True)
class SigningOptions:
    """The options of a command that signs a transaction with a govern key."""

    role: ClassVar[str] = "govern"
    """The role of the key that signs."""

    key: KeyFile
    node: Nodes = None
    token: Token = ""
    token_file: TokenFile = ""
    as_member: MemberName = ""
    genesis: GenesisFile = None
    out: Out = ""
    is_dry_run: DryRun = False
    valid_minutes: ValidMinutes = None
    wait: Wait = "final"
    timeout: Timeout = 120
    is_forced: Annotated[
        bool,
        typer.Option("--force", help="Go ahead even if the change would halt the chain; with --out, replace the file."),
    ] = False
    as_json: Json = False


@dataclass(frozen=True, slots=True)
class SubmitKeyOptions(SigningOptions):
    """The options of a command that signs a transaction with a submit key."""

    role: ClassVar[str] = "submit"

    key: SubmitKeyFile
    is_forced: Annotated[bool, typer.Option("--force", help="Replace the file given with --out.")] = False


@dataclass(frozen=True, slots=True)
class GovernanceOptions:
    """The options of a command about upgrades and rules."""

    node: Nodes = None
    token: Token = ""
    token_file: TokenFile = ""
    as_json: Json = False

    def client(self) -> Client:
        """Return a client for the first node. Raises ConfigError."""
        return make_clients(self.node, self.token, self.token_file)[0]

    def signer(self, key: Path) -> TransactionSubmitter:
        """Return the client that signs with a govern key. Raises ConfigError."""
        return open_signer(SigningOptions(key, self.node, self.token, self.token_file))


def signing_command(make: Callable[..., Change], kind: type[SigningOptions] = SigningOptions) -> Callable[..., None]:
    """Return a command that signs and submits the change returned by ``make``, and prints its effect.

    make: takes the command's own arguments; its docstring is the command's help. kind: the options that are added.
    """

    @wraps(make)
    def run(*, signing: SigningOptions, **options: Any) -> None:
        sign_and_submit(open_signer(signing), make(**options), signing)

    own = typer_parameters(make)
    signing = inspect.Parameter("signing", inspect.Parameter.KEYWORD_ONLY, annotation=kind)
    return expand_option_classes(set_parameters(run, [*own, signing]))


def open_signer(options: SigningOptions) -> TransactionSubmitter:
    """Return a client that signs and submits transactions with these options. Raises ConfigError."""
    if options.wait not in WAITS:
        raise ConfigError("invalid status", where="--wait", expected=" | ".join(WAITS), actual=options.wait)
    if options.is_dry_run:
        warn_unused_options("nothing is signed with --dry-run", {"--out": options.out})
    chain_id = None
    if options.genesis is not None:
        data = read_file(str(options.genesis), bytes_max=GENESIS_BYTES_MAX)
        chain_id = chain_id_of(genesis_from_json(data, where=str(options.genesis)))
        if options.out and not options.as_member:
            raise ConfigError("this option is required when signing without a node", where="--member")
    clients = make_clients(options.node, options.token, options.token_file)
    # Development keys, which everybody knows, are accepted: only development chains have them.
    key = read_key(options.key, is_dev=True)
    member_id = options.as_member or None
    return TransactionSubmitter(clients, key, chain_id=chain_id, member_id=member_id, role=options.role)


def sign_and_submit(signer: TransactionSubmitter, change: Change, options: SigningOptions) -> None:
    """Sign a change and submit it, or only show it, or write it to a file. Raises LedgerError if it is refused."""
    payload = change.payload(signer) if callable(change.payload) else change.payload
    if options.is_dry_run:
        print_payload(signer, change.kind, payload, as_json=options.as_json)
        return
    is_offline = options.genesis is not None and bool(options.out)
    if not is_offline:
        # A file changes nothing yet, and is checked again when it is submitted.
        check_transaction(
            signer.get,
            change.kind,
            payload,
            member_id=signer.member_id,
            is_forced=options.is_forced,
            only_warns=bool(options.out),
        )
    minutes = options.valid_minutes or (VALID_MINUTES_MAX if options.out else VALID_MINUTES)
    transaction = signer.sign(change.kind, payload, lifetime_ms=minutes * 60_000)
    if options.out:
        write_new_file(options.out, encode(transaction), force=options.is_forced)
        print_file_and_expiry(transaction, options)
        if is_offline:
            warn_unchecked(payload)
        return
    result = submit_and_follow(signer, transaction, options)
    if result["state"] == "final":
        result["effect"] = change.effect(signer, result["tx_id"], result["height"])
    if options.as_json:
        print_json(result)
    else:
        for line in result.get("effect", []):
            typer.echo(line)


def submit_and_follow(
    signer: TransactionSubmitter, transaction: Transaction, options: SigningOptions
) -> dict[str, Any]:
    """Submit a transaction and wait for the status given by --wait; return its status."""
    tx_id = tx_id_of(transaction.envelope).hex()
    client = signer.submit(encode(transaction))
    if not options.as_json:
        typer.echo(f"{transaction.envelope.kind.name.lower()} {tx_id} stored by {client.url}")
    if options.wait == "stored":
        return {"tx_id": tx_id, "state": "stored", "height": None}
    followed = wait_and_explain(client, tx_id, timeout_s=options.timeout)
    if followed.state != "final":
        raise not_final_error(followed, tx_id, format_time(transaction.envelope.expires_ms))
    if not options.as_json:
        typer.echo(f"final at height {followed.height}")
    # The node that reported the transaction as final is asked first about its effect.
    signer.clients = [client, *(other for other in signer.clients if other is not client)]
    return {"tx_id": tx_id, "state": followed.state, "height": followed.height}


def wait_and_explain(client: Client, tx_id: str, *, timeout_s: int) -> TransactionProgress:
    """Wait until a transaction is final; if that takes unusually long, say whose votes are missing."""
    progress = wait_until_final(client, tx_id, timeout_s=min(timeout_s, USUAL_WAIT_S))
    if progress.state in ENDED_STATES or timeout_s <= USUAL_WAIT_S:
        return progress
    if progress.missing_votes:
        typer.echo(f"Still waiting. {progress.missing_votes}", err=True)
    return wait_until_final(client, tx_id, timeout_s=timeout_s - USUAL_WAIT_S)


def print_payload(signer: TransactionSubmitter, kind: Kind, payload: Wire, *, as_json: bool) -> None:
    """Print the payload that would be signed."""
    item = encode(payload)
    read_payload(kind, [item], signer.chain_id, version=VERSION_NEWEST)
    document = {
        "kind": kind.name.lower(),
        "chain_id": signer.chain_id.hex(),
        "member_id": signer.member_id,
        "key_id": signer.key.key_id.hex(),
        "payload": to_readable(payload),
        "item": item.hex(),
    }
    if as_json:
        print_json(document)
        return
    print_facts({name: value for name, value in document.items() if name not in {"payload", "item"}})
    typer.echo("payload")
    print_json(document["payload"])


def print_file_and_expiry(transaction: Transaction, options: SigningOptions) -> None:
    """Print the path of the signed transaction, and when it expires."""
    envelope = transaction.envelope
    tx_id = tx_id_of(envelope).hex()
    if options.as_json:
        print_json({"tx_id": tx_id, "file": options.out, "expires_ms": envelope.expires_ms})
        return
    typer.echo(f"{options.out}: {envelope.kind.name.lower()} {tx_id}, valid until {format_time(envelope.expires_ms)}")
    typer.echo(f"Submit it with: ledgerctl submit-transaction {options.out}")

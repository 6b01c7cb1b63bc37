"""``ledgerctl candidate``, ``delegate``, ``propose`` and ``approve``: change the members and producers of a chain.

Source: docs/operate/members.md, "Sign a change".
"""

import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from consensus.votes import faults_tolerated
from ledger.codec import Wire, decode, encode
from ledger.crypto import hash_of, key_id_of
from ledger.errors import ConfigError, EncodingError, LedgerError
from ledger.genesis import VERSION_NEWEST, Candidate, MemberKey
from ledger.readable_json import from_readable
from ledger.state.governance_payloads import Approval, CandidateChange, DelegationPart, Delegations
from ledger.state.protocol_versions import read_payload
from ledger.state_entries import Proposal, ProposalAction
from ledger.transaction import TRANSACTION_BYTES_MAX, Kind, Transaction
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import (
    Json,
    Nodes,
    Token,
    TokenFile,
    expand_option_classes,
    make_clients,
    refuse_unused_options,
)
from ledgerd.cli.common.output import print_json, print_line, read_file
from ledgerd.cli.ctl.halt_check import Force, check_transaction
from ledgerd.cli.ctl.rules.upgrade import approve_open_decision
from ledgerd.cli.ctl.signing import (
    Change,
    SigningOptions,
    Timeout,
    Wait,
    open_signer,
    sign_and_submit,
    signing_command,
    wait_and_explain,
)
from ledgerd.governance.decision_text import describe_keys, describe_proposal
from ledgerd.governance.governance import TransactionSubmitter, get_from_any, not_final_error, submit_to_any
from ledgerd.governance.quorum import member_weights, missing_approval_lines
from ledgerd.setup.founding import member_keys, parse_public_key
from ledgerd.setup.member_file import SUFFIX, MemberFile, names_member_file, read_member_file

candidate_app = command_group("Stand for election as a block producer, or withdraw.")
propose_app = command_group("Propose a new member, a weight, or another change.")

MemberArgument = Annotated[str, typer.Argument(help="The member's name.")]
Days = Annotated[int, typer.Option("--days", min=1, max=30, help="Days that the proposal stays open for approval.")]


@candidate_app.command()
@signing_command
def stand(
    node_key: Annotated[str, typer.Option(help="The node key: a key file or a hex key ID.")],
    endpoint: Annotated[
        str, typer.Option(help="Address that peers connect to: ws://HOST:PORT or wss://HOST:PORT.")
    ] = "",
    zone: Annotated[str, typer.Option(help="Electricity grid zone, e.g. GB or US-CA.")] = "",
) -> Change:
    """Stand for election as a block producer, or change your candidate key, endpoint or zone."""
    candidate = validate_payload(Candidate(parse_key_id(node_key), endpoint, zone))
    return Change(Kind.CANDIDATE, CandidateChange(candidate), _describe_effect_at_election("is a candidate for a seat"))


@candidate_app.command()
@signing_command
def withdraw() -> Change:
    """Withdraw your candidacy."""
    return Change(
        Kind.CANDIDATE,
        CandidateChange(None),
        _describe_effect_at_election("is no longer a candidate, but keeps any seat that it holds for now"),
    )


@signing_command
def delegate(
    parts: Annotated[list[str] | None, typer.Argument(help="CANDIDATE=WEIGHT for each candidate.")] = None,
    none: Annotated[bool, typer.Option("--none", help="Remove all delegations.")] = False,
) -> Change:
    """Split this member's weight among candidates. This replaces earlier delegations."""
    if bool(parts) == none:
        raise ConfigError("specify either candidates or --none", where="PARTS", expected="e.g. alpha=60 beta=40")
    weights: dict[str, int] = {}
    for text in parts or []:
        name, _, weight = text.partition("=")
        if not name or name in weights or not (weight.isascii() and weight.isdigit() and 0 < int(weight) <= 10**9):
            raise ConfigError(
                "invalid delegation", where="PARTS", expected="one CANDIDATE=WEIGHT per candidate", actual=text
            )
        weights[name] = int(weight)
    payload = validate_payload(Delegations([DelegationPart(name, weights[name]) for name in sorted(weights)]))
    said = ", ".join(f"{name} {weight}" for name, weight in sorted(weights.items())) or "no candidate"
    effect = _describe_effect_at_election(f"delegates to {said}")
    return Change(Kind.DELEGATE, payload, effect)


def _describe_effect_at_election(action: str) -> Any:
    def effect(signer: TransactionSubmitter, _tx_id: str, height: int) -> list[str]:
        return [
            (
                f"As of height {height}, {signer.member_id} {action}. This takes effect at the next election, "
                f"{next_election(signer)}"
            )
        ]

    return effect


@propose_app.command()
@signing_command
def admit(
    member: Annotated[
        str,
        typer.Argument(help="The member file from ledgerctl node init; or, with --new-node-key, the member's name."),
    ],
    weight: Annotated[int, typer.Option(min=1, max=10**9, help="Voting weight.")],
    node_key: Annotated[
        str, typer.Option("--new-node-key", help="The new member's node key: a .pub or PEM file, or hex.")
    ] = "",
    submit_key: Annotated[
        str,
        typer.Option("--new-submit-key", help="The new member's submit key. [default: the node key]"),
    ] = "",
    govern_key: Annotated[
        str,
        typer.Option("--new-governance-key", help="The new member's governance key. [default: the node key]"),
    ] = "",
    days: Days = 7,
) -> Change:
    """Propose a new member.

    Example: ledgerctl propose admit epsilon.member.json --weight 80 --governance-key govern.pem
    """
    if names_member_file(member):
        key_options = {"--new-node-key": node_key, "--new-submit-key": submit_key, "--new-governance-key": govern_key}
        refuse_unused_options("the member file has the keys", key_options)
        file = read_member_file(member)
        _print_fingerprint(file)
        return _propose(ProposalAction.ADMIT, days, member=file.member, weight=weight, keys=member_keys(*file.keys))
    if not node_key:
        raise typer.BadParameter(f"specify a member file, e.g. {member}{SUFFIX}, or add --new-node-key")
    keys = member_keys(
        parse_public_key(node_key, where="--new-node-key"),
        parse_public_key(submit_key, where="--new-submit-key") if submit_key else None,
        parse_public_key(govern_key, where="--new-governance-key") if govern_key else None,
    )
    return _propose(ProposalAction.ADMIT, days, member=member, weight=weight, keys=keys)


@propose_app.command("weight")
@signing_command
def weight(
    member: MemberArgument,
    weight: Annotated[int, typer.Argument(min=1, max=10**9, help="The member's new voting weight.")],
    days: Days = 7,
) -> Change:
    """Propose a new voting weight for a member."""
    return _propose(ProposalAction.REWEIGH, days, member=member, weight=weight)


@propose_app.command()
@signing_command
def remove(member: MemberArgument, days: Days = 7) -> Change:
    """Propose removing a member, with its keys, candidacy and delegations."""
    return _propose(ProposalAction.REMOVE, days, member=member)


@propose_app.command()
@signing_command
def readmit(member: MemberArgument, days: Days = 7) -> Change:
    """Propose readmitting a member that was ejected for double signing."""
    return _propose(ProposalAction.READMIT, days, member=member)


@propose_app.command()
@signing_command
def seats(
    count: Annotated[int, typer.Argument(min=1, max=21, help="Maximum number of seats.")], days: Days = 7
) -> Change:
    """Propose a new number of seats. With fewer than four, one failure stops finality."""
    tolerated = faults_tolerated(count)
    bears = format_count(tolerated, "failure") if tolerated else "no failures"
    typer.echo(f"With {format_count(count, 'seat')} the chain tolerates {bears}", err=True)
    return _propose(ProposalAction.SEATS, days, seats=count)


@propose_app.command()
@signing_command
def allowance(
    megabytes: Annotated[int, typer.Argument(min=10, max=10**9, help="Megabytes per day.")],
    member: Annotated[str, typer.Argument(help="Member name. [default: all members without their own allowance]")] = "",
    days: Days = 7,
) -> Change:
    """Propose a daily limit on how much data a member may add to the chain."""
    return _propose(ProposalAction.ALLOWANCE, days, member=member or None, weight=megabytes)


@expand_option_classes
def approve(
    proposal: Annotated[str, typer.Argument(help="ID from ledgerctl proposals, or a unique prefix of it.")],
    member_file: Annotated[
        str,
        typer.Option(metavar="FILE", help="Approve an admission only if it has the name and keys in this member file."),
    ] = "",
    *,
    signing: SigningOptions,
) -> None:
    """Approve a proposal, rule, level or upgrade. It is adopted once members with two thirds of the weight approve.

    Example: ledgerctl approve 3f21c0 --governance-key govern.pem
    """
    signer = open_signer(signing)
    is_offline = signing.genesis is not None and bool(signing.out or signing.is_dry_run) and len(proposal) == 64
    decision_ids = [] if is_offline else [one["decision_id"] for one in signer.get("/v1/decisions")["decisions"]]
    vote_id = find_proposal(signer, proposal.lower(), decision_ids)
    if member_file:
        _check_admission(signer, vote_id.hex(), member_file)
    if vote_id.hex() not in decision_ids:
        if not is_offline and not signing.as_json:
            _show_proposal(signer, vote_id.hex())
        sign_and_submit(signer, _approval(vote_id), signing)
        return
    if signing.out and not signing.is_dry_run:
        raise ConfigError("the approval of a rule or an upgrade cannot be written to a file", where="--out")
    approve_open_decision(
        signer, vote_id.hex(), as_json=signing.as_json, is_dry_run=signing.is_dry_run, is_forced=signing.is_forced
    )


def _check_admission(signer: TransactionSubmitter, vote_id: str, path: str) -> None:
    """Print the fingerprint of a member file. Raises ConfigError unless the vote admits exactly its name and keys."""
    file = read_member_file(path)
    proposals = {entry["proposal_id"]: entry["proposal"] for entry in signer.get("/v1/proposals")["proposals"]}
    proposal = from_readable(proposals[vote_id], Proposal) if vote_id in proposals else None
    if proposal is None or proposal.action is not ProposalAction.ADMIT:
        raise ConfigError("this vote is not an open proposal to admit a member", where="--member-file", actual=vote_id)
    hint = f"Do not approve it. Ask the proposer and {file.member} which file is the right one"
    if proposal.member_id != file.member:
        raise ConfigError("the proposal admits another member", path, file.member, proposal.member_id, hint)
    if set(proposal.keys) != set(member_keys(*file.keys)):
        raise ConfigError("the proposal has other keys or roles than the member file", where=path, hint=hint)
    typer.echo("The proposal has the name and the keys in the member file", err=True)
    _print_fingerprint(file)


def _print_fingerprint(file: MemberFile) -> None:
    typer.echo(f"Fingerprint of {file.member}, to compare with it by phone: {file.fingerprint}", err=True)


def _approval(proposal_id: bytes) -> Change:
    def effect(signer: TransactionSubmitter, _tx_id: str, height: int) -> list[str]:
        return proposal_status_lines(signer, proposal_id.hex(), height)

    return Change(Kind.APPROVE, Approval(proposal_id), effect)


def _show_proposal(signer: TransactionSubmitter, proposal_id: str) -> None:
    """Print what an open proposal changes, with the keys that it admits."""
    for entry in signer.get("/v1/proposals")["proposals"]:
        if entry["proposal_id"] == proposal_id:
            print_line(f"changes  {describe_proposal(entry['proposal'])}")
            for line in describe_keys(entry["proposal"]):
                print_line(f"admits   {line}")


def _propose(
    action: ProposalAction,
    days: int,
    *,
    member: str | None = None,
    weight: int = 0,
    keys: list[MemberKey] | None = None,
    seats: int = 0,
) -> Change:
    # 30 s less than the maximum, because block time may be behind this clock.
    lifetime_ms = min(days * DAY_MS, 30 * DAY_MS - 30_000)
    expires_ms = time.time_ns() // 1_000_000 + lifetime_ms
    proposal = Proposal(action, member, weight, keys or [], seats, expires_ms)
    return Change(Kind.PROPOSE, validate_payload(proposal), proposal_status_lines)


def proposal_status_lines(signer: TransactionSubmitter, proposal_id: str, height: int) -> list[str]:
    """Return text that says whether a proposal has taken effect or which approvals are missing."""
    entry = next((p for p in signer.get("/v1/proposals")["proposals"] if p["proposal_id"] == proposal_id), None)
    if entry is None:
        return [
            f"Applied at height {height}",
            f"Changes to weights or seats take effect at the next election, {next_election(signer)}",
        ]
    weight = f"with a total weight of {entry['weight']} ({entry['weight_needed']} needed)"
    expires = format_time(entry["proposal"]["expires_ms"])
    return [
        f"Open until {expires}: approved by {', '.join(entry['approvals'])}, {weight}",
        *missing_approval_lines(member_weights(signer.get("/v1/members")), entry["approvals"]),
        f"Other members can approve it with: ledgerctl approve {proposal_id}",
    ]


def find_proposal(signer: TransactionSubmitter, text: str, decision_ids: Sequence[str] = ()) -> bytes:
    """Return the id of the open proposal or decision whose id begins with ``text``. Raises ConfigError."""
    if len(text) == 64 and not set(text) - set("0123456789abcdef"):
        return bytes.fromhex(text)
    ids = [p["proposal_id"] for p in signer.get("/v1/proposals")["proposals"]]
    ids += decision_ids
    found = [one for one in ids if text and one.startswith(text)]
    if len(found) != 1:
        raise ConfigError(
            "no such open proposal" if not found else "ambiguous proposal id",
            where="PROPOSAL",
            expected=", ".join(found or ids) or "the ID of an open proposal",
            actual=text,
        )
    return bytes.fromhex(found[0])


def next_election(signer: TransactionSubmitter) -> str:
    """Return when the next election is, in words."""
    view = signer.get("/v1/producers")
    seconds = max(0, view["next_epoch_ms"] // 1000 - time.time_ns() // 1_000_000_000)
    begin = format_time(view["next_epoch_ms"])
    return f"in the first block from slot {view['next_epoch_slot']} onwards ({begin}, in {seconds} s)"


def parse_key_id(text: str) -> bytes:
    """Return the id of a key given by id, public key or file. Raises ConfigError."""
    if len(text) == 40 and not set(text) - set("0123456789abcdef"):
        return bytes.fromhex(text)
    return key_id_of(parse_public_key(text, where="KEY"))


def validate_payload(payload: Any) -> Any:
    """Return a payload unchanged if its values are within the bounds that nodes check. Raises EncodingError."""
    return decode(encode(payload), type(payload))


def _read_member_change(transaction: Transaction) -> Wire | None:
    """Return the payload of a transaction without records; None for any other, or one that the node will refuse."""
    envelope = transaction.envelope
    if envelope.kind is Kind.RECORDS:
        return None
    try:
        return read_payload(envelope.kind, transaction.items, envelope.chain_id, version=VERSION_NEWEST)
    except LedgerError:
        return None


def submit_transaction(
    file: Annotated[Path, typer.Argument(help="Transaction file written with --out.")],
    node: Nodes = None,
    token: Token = "",
    token_file: TokenFile = "",
    wait: Wait = "final",
    timeout: Timeout = 120,
    is_forced: Force = False,
    as_json: Json = False,
) -> None:
    """Submit a transaction that was signed elsewhere, and wait until it is final."""
    raw = read_file(str(file), bytes_max=TRANSACTION_BYTES_MAX)
    try:
        transaction = decode(raw, Transaction)
    except EncodingError as error:
        raise ConfigError(
            f"invalid signed transaction: {error.what}",
            where=str(file),
            expected="a file written by ledgerctl with --out; for records, use ledgerctl submit",
        ) from None
    envelope = transaction.envelope
    tx_id = hash_of("tx", envelope).hex()
    clients = make_clients(node, token, token_file)
    if (payload := _read_member_change(transaction)) is not None:
        get = partial(get_from_any, clients)
        check_transaction(get, envelope.kind, payload, member_id=envelope.member_id, is_forced=is_forced)
    client = submit_to_any(clients, raw)
    state = "stored"
    height = None
    if wait != "stored":
        followed = wait_and_explain(client, tx_id, timeout_s=timeout)
        if followed.state != "final":
            raise not_final_error(followed, tx_id, format_time(envelope.expires_ms))
        state = followed.state
        height = followed.height
    if as_json:
        print_json({"tx_id": tx_id, "state": state, "height": height})
    else:
        where = f"final at height {height}" if height is not None else f"stored by {client.url}"
        typer.echo(f"{envelope.kind.name.lower()} {tx_id} from {envelope.member_id}: {where}")

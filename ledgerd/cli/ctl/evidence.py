"""``ledgerctl evidence``: who was ejected for double signing, with the two signed messages side by side."""

from typing import Annotated, Any

import typer

from ledger.block import block_id_of
from ledger.codec import encode
from ledger.errors import LedgerError
from ledger.genesis import VERSION_NEWEST
from ledger.readable_json import from_readable
from ledger.state.governance_payloads import Evidence, read_payload
from ledger.transaction import Kind
from ledgerd.cli.common.options import NodeQueryOptions, escape_path_part, expand_option_classes
from ledgerd.cli.common.output import print_columns, print_error, print_facts, print_json, print_line

STATES = {
    "final": "final in block {block_height}",
    "included": "in block {block_height}, not final yet",
    "pending": "submitted, not in a block yet",
    "kept": "found by this node, not submitted yet",
}


@expand_option_classes
def evidence(
    node: NodeQueryOptions,
    member: Annotated[str | None, typer.Argument(help="Show the evidence against this member only.")] = None,
) -> None:
    """Show members that have been or will be ejected for double signing, with the two signed messages that prove it.

    Both signatures are verified locally. The exit status is 1 if either is invalid.
    """
    answer = node.client().get("/v1/evidence" + (f"?member={escape_path_part(member)}" if member else ""))
    if node.as_json:
        print_json(answer)
    elif not answer["evidence"]:
        print_line(f"no evidence against {member}" if member else "no evidence: no member has been ejected")
    failed = 0
    for number, case in enumerate(answer["evidence"]):
        if number and not node.as_json:
            print_line("")
        failed += not _print_evidence(case, bytes.fromhex(answer["chain_id"]), is_silent=node.as_json)
    if failed:
        raise typer.Exit(1)


def _print_evidence(case: dict[str, Any], chain_id: bytes, *, is_silent: bool) -> bool:
    """Print the evidence against one member, unless ``is_silent``; return whether both signatures are valid."""
    try:
        found = from_readable(case["evidence"], Evidence)
        read_payload(Kind.EVIDENCE, [encode(found)], chain_id, version=VERSION_NEWEST)
    except LedgerError as error:
        print_error(error)
        return False
    if is_silent:
        return True
    print_line(f"{case['member_id']}: {found.fault}, {STATES[case['state']].format(**case)}{_describe_accuser(case)}")
    print_facts({"key_id": case["key_id"], "public_key": found.public_key.hex()})
    print_line("")
    print_columns(_message_columns(found))
    print_line(f"\nBoth signatures are valid for this key. {explain_evidence(found, case['member_id'])}")
    return True


def _describe_accuser(case: dict[str, Any]) -> str:
    standing = ", removed from the schedule" if case["is_out"] else ""
    return (f", submitted by {case['accuser']} in transaction {case['tx_id']}" if case["tx_id"] else "") + standing


def _message_columns(evidence: Evidence) -> dict[str, dict[str, Any]]:
    """Return the two signed messages as table columns."""
    columns: dict[str, dict[str, Any]] = {}
    for title, vote in zip(("first vote", "second vote"), evidence.votes, strict=False):
        columns[title] = {
            "from height": vote.s_height,
            "from block": vote.s_id.hex(),
            "to height": vote.t_height,
            "to block": vote.t_id.hex(),
            "signature": _shorten_signature(vote.signature),
        }
    for title, signed in zip(("first block", "second block"), evidence.headers, strict=False):
        header = signed.header
        columns[title] = {
            "slot": header.slot,
            "height": header.height,
            "id": block_id_of(header).hex(),
            "parent": header.parent_id.hex(),
            "transactions": header.tx_count,
            "tx_root": header.tx_root.hex(),
            "signature": _shorten_signature(signed.signature),
        }
    return columns


def _shorten_signature(signature: bytes) -> str:
    """Return the first and last bytes of a signature."""
    return f"{signature[:8].hex()}...{signature[-8:].hex()}"


def explain_evidence(evidence: Evidence, member_id: str) -> str:
    """Return a sentence that explains what the two signed messages prove."""
    if evidence.headers:
        return (
            f"{member_id} sealed two blocks in slot {evidence.headers[0].header.slot}; an honest producer "
            "seals only one."
        )
    low, high = sorted(evidence.votes, key=lambda vote: vote.t_height)
    if low.t_height == high.t_height:
        return (
            f"{member_id} voted twice for height {low.t_height}; an honest producer votes only once per "
            "height, and finality depends on that."
        )
    return (
        f"{member_id} cast a vote for heights {high.s_height} to {high.t_height} that surrounds its own vote for "
        f"heights {low.s_height} to {low.t_height}; an honest producer never casts one vote that surrounds "
        "another, and finality depends on that."
    )

"""The checks of ``ledger-verify`` that need no blocks: proofs from nodes, and signed notes.

Source: docs/audit/light-client.md, "Check consistency", "Comparing nodes"; docs/audit/transparency-log.md.
"""

import itertools
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ledger.errors import ConfigError, InvalidProof
from ledgerd.audit.unchecked import Unchecked, name_unchecked
from ledgerd.cli.verify.auditor_files import read_earlier_states, trusted_genesis, write_checkpoint
from ledgerd.cli.verify.target_detection import load_genesis, open_source
from ledgerd.cli.verify.trust_anchor import expected_chain_id, note_genesis
from ledgerd.cli.verify.verdict import NO_AGE_LIMIT, AgeLimit, CheckResult

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ledger.genesis import Genesis
    from ledgerd.audit.light.client import LightClient, LightSource
    from ledgerd.audit.light.follow import ConflictingHistories, Follower
    from ledgerd.audit.light.seen_states import SeenState

OK = 0
NOT_OK = 1
NOTHING = 2

_OTHER_NODES: Final = Unchecked("Any other node, as the same one was named each time")
_BLOCKS: Final = Unchecked("The contents of blocks; only proofs were requested")


def _genesis_for(urls: Sequence[str], genesis_file: Path | None) -> Genesis:
    """Return the auditor's genesis file, or the first node's genesis if ``--chain-id`` confirms it."""
    if genesis_file is None and expected_chain_id():
        with closing(open_source(urls[0], may_skip_blocks=True)) as source:
            return load_genesis(source, urls[0], None)
    genesis = trusted_genesis(genesis_file, urls)
    note_genesis(genesis, is_named=True)
    return genesis


# -- since the last time -----------------------------------------------------------------------------------------------


def verify_consistency(
    url: str, genesis_file: Path | None, since: Sequence[str], save: Path | None, age_limit: AgeLimit = NO_AGE_LIMIT
) -> CheckResult:
    """Check by proofs that a node's chain extends the state seen earlier; return the verdict."""
    from ledgerd.remote.light_source import ApiSource

    genesis = _genesis_for([url], genesis_file)
    return check_consistency(ApiSource(url), genesis, read_earlier_states(since, genesis), save, age_limit)


def check_consistency(
    source: LightSource,
    genesis: Genesis,
    seen: Sequence[SeenState],
    save: Path | None,
    age_limit: AgeLimit = NO_AGE_LIMIT,
) -> CheckResult:
    """Check that a node's chain extends the states seen earlier, and save a new checkpoint."""
    from ledger.genesis import chain_id_of
    from ledgerd.audit.light.seen_states import check_chain_extends

    report: dict[str, Any] = {"ok": False, "source": source.name, "chain_id": chain_id_of(genesis).hex()}
    report["since"] = [{"seen": one.name, "height": one.height} for one in seen]
    try:
        client = check_chain_extends(genesis, source, seen)
    except InvalidProof as error:
        return NOT_OK, _describe_false_answer(source.name, error), report | _error_to_json(error)
    write_checkpoint(save, client.checkpoint())
    point = client.point
    report |= {"ok": True, "height": point.height, "head_id": point.block_id.hex(), "set_id": client.trusted.set_id}
    heights = ", ".join(f"{one.height:,}" for one in seen)
    extension = f"the chain extends the history seen at height {heights}; " if seen else ""
    line = f"OK: {extension}{_describe_final_block(client, genesis)}"
    time_ms = _final_time_ms(client, genesis)
    return age_limit.apply((OK, line, report | _coverage(time_ms)), time_ms)


def _coverage(time_ms: int, *unchecked: Unchecked) -> dict[str, Any]:
    from msgspec import to_builtins

    return {"head_time_ms": time_ms, "not_checked": to_builtins([_BLOCKS, *unchecked])}


def _final_time_ms(client: LightClient, genesis: Genesis) -> int:
    from ledger.state.transition import block_time_ms

    return block_time_ms(genesis, client.final.header.slot if client.final is not None else 0)


def _describe_final_block(client: LightClient, genesis: Genesis) -> str:
    from ledgerd.audit.chain.report import format_time

    voters = ", ".join(producer.member_id for producer in client.trusted.producers)
    point = client.point
    return (
        f"final at height {point.height} id {point.block_id.hex()}; "
        f"dated {format_time(_final_time_ms(client, genesis))}; checked proofs only, not blocks; "
        f"voting set {client.trusted.set_id}: {voters}"
    )


# -- comparing ---------------------------------------------------------------------------------------------------------


def compare_urls(urls: Sequence[str], genesis_file: Path | None, age_limit: AgeLimit = NO_AGE_LIMIT) -> CheckResult:
    """Check that nodes have the same history; if not, report where they differ, and who signed both histories."""
    from ledgerd.remote.light_source import ApiSource

    if len(urls) < 2:
        raise ConfigError("nothing to compare", where="--compare", expected="the addresses of two or more nodes")
    return compare([ApiSource(url) for url in urls], _genesis_for(urls, genesis_file), age_limit)


def compare(sources: Sequence[LightSource], genesis: Genesis, age_limit: AgeLimit = NO_AGE_LIMIT) -> CheckResult:
    """Verify the final block of each node, and check that all nodes have the same history.

    The nodes are sorted by height, and each is compared with the next higher one.
    """
    from ledger.genesis import chain_id_of
    from ledgerd.audit.light.client import LightClient
    from ledgerd.audit.light.follow import Follower
    from ledgerd.remote import ApiFault

    report: dict[str, Any] = {"ok": False, "chain_id": chain_id_of(genesis).hex(), "nodes": []}
    followers: list[Follower] = []
    silent: list[str] = []
    for source in sources:
        follower = Follower(LightClient(genesis), source)
        node: dict[str, Any] = {"source": source.name}
        report["nodes"].append(node)
        try:
            follower.catch_up()
        except InvalidProof as error:
            return NOT_OK, _describe_false_answer(source.name, error), report | _error_to_json(error)
        except ApiFault as error:
            node["what"] = error.what
            silent.append(f"{source.name}: {error.what}" + (f". {error.hint}" if error.hint else ""))
            continue
        point = follower.client.point
        node |= {"height": point.height, "head_id": point.block_id.hex(), "set_id": follower.client.trusted.set_id}
        followers.append(follower)
    followers.sort(key=lambda each: each.client.point.height)
    try:
        found = _compare_neighbours(followers)
    except ApiFault as error:
        silent.append(error.what)
        found = None
    if found is not None:
        return NOT_OK, found[0], report | found[1]
    if silent:
        return NOTHING, "\n".join(silent), report
    heights = ", ".join(f"{one.source.name} {one.client.point.height:,}" for one in followers)
    lowest = followers[0]
    highest = followers[-1].client
    others = [_OTHER_NODES] if len({source.name for source in sources}) == 1 else []
    line = f"OK: one history ({heights}); {_describe_final_block(highest, genesis)}{name_unchecked(others)}"
    report |= {"ok": True, **_coverage(_final_time_ms(highest, genesis), *others)}
    subject = f"the last final block of {lowest.source.name}"
    return age_limit.apply((OK, line, report), _final_time_ms(lowest.client, genesis), subject)


def _compare_neighbours(followers: Sequence[Follower]) -> tuple[str, dict[str, Any]] | None:
    """Return the first contradiction between two nodes, as text and as JSON; None if there is none.

    Each node is compared with the next one. followers: sorted by height.
    """
    for lower, higher in itertools.pairwise(followers):
        try:
            lower.check_history_in(higher)
        except InvalidProof as error:
            return _describe_false_answer(f"{lower.source.name} and {higher.source.name}", error), _error_to_json(error)
    return None


# -- false answers -----------------------------------------------------------------------------------------------------


def _describe_false_answer(name: str, error: InvalidProof) -> str:
    from ledgerd.audit.light.follow import ConflictingHistories

    line = f"NOT OK: {name}: {error}"
    if not isinstance(error, ConflictingHistories):
        return line
    kept = "Use --json FILE to save the evidence: headers, proofs, and each producer's two conflicting votes."
    return "\n".join([line, *_describe_fork(error), describe_accused(error), kept])


def _describe_fork(error: ConflictingHistories) -> list[str]:
    from ledgerd.audit.light.client import point_of

    fork = error.conflict.fork
    if fork is None:
        return []
    ids = " and ".join(point_of(side.header).block_id.hex() for side in fork.sides)
    return [f"The histories diverge at height {fork.height}: {ids}."]


def describe_accused(error: ConflictingHistories) -> str:
    """Return a sentence on which producers signed two conflicting histories."""
    conflict = error.conflict
    names = [each.producer.member_id for each in conflict.accused]
    if not names:
        return "No producer was found to have cast conflicting votes. To investigate, fetch both nodes' block headers."
    who = f"Producers proven to have voted for both histories: {', '.join(names)}."
    if len(names) > conflict.tolerated:
        return (
            f"{who} The number of faulty producers ({len(names)}) exceeds what the chain tolerates "
            f"({conflict.tolerated})."
        )
    return f"{who} At least {conflict.tolerated + 1} must have done so, but the others' votes are not available."


def _error_to_json(error: InvalidProof) -> dict[str, Any]:
    from ledgerd.audit.light.follow import ConflictingHistories

    facts: dict[str, Any] = {"where": error.where, "what": error.what}
    facts |= {"expected": error.expected, "actual": error.actual}
    if isinstance(error, ConflictingHistories):
        facts["conflict"] = error.conflict.to_json()
    return facts


# -- notes -------------------------------------------------------------------------------------------------------------


def verify_note(
    data: bytes, genesis: Genesis, *, name: str, keys: Sequence[str] = (), since: Sequence[str] = ()
) -> CheckResult:
    """Check the signatures of a transparency log's note, and that a quorum made its block final.

    keys: verifier keys, each of which must have signed. since: files with checkpoints, which contain the voting set.
    """
    from ledger.errors import BadSignature, EncodingError
    from ledger.genesis import chain_id_of
    from ledgerd.audit.light.seen_states import check_note, check_same_block, read_seen_state
    from ledgerd.audit.transparency_log.signed_notes import parse_note_key

    wanted = [parse_note_key(text, where="--verifier-key") for text in keys]
    seen = read_earlier_states(since, genesis)
    checkpoints = [one.checkpoint for one in seen if one.checkpoint is not None]
    if len(checkpoints) < len(seen):
        raise ConfigError(
            "a signed note can only be checked against a checkpoint",
            where="--since",
            expected="a file written with --save-checkpoint",
            hint=(
                "To check a node against a block you saw earlier, run: ledger-verify consistency "
                "http://HOST:PORT --since SEEN"
            ),
        )
    report: dict[str, Any] = {"ok": False, "source": name, "chain_id": chain_id_of(genesis).hex()}
    try:
        found = check_note(data, genesis, keys=wanted, checkpoints=checkpoints)
        check_same_block(read_seen_state(data, genesis, where=name), seen)
    except (InvalidProof, BadSignature, EncodingError) as error:
        facts = {"where": error.where, "what": error.what, "expected": error.expected, "actual": error.actual}
        return NOT_OK, f"NOT OK: {error.sentence()}", report | facts
    report |= {"height": found.head.size, "history_root": found.head.root.hex(), "set_id": found.set_id}
    report["signed_by"] = [{"key": one.key.to_text(), "time_s": one.time_s} for one in found.signed]
    by = [_describe_signature(one.key.name, one.time_s) for one in found.signed]
    if found.set_id is not None:
        by.insert(0, f"final by voting set {found.set_id}")
    if not by:
        raise ConfigError(
            "nothing in the note can be verified" + (f": {found.unproven}" if found.unproven else ""),
            where=name,
            hint="Specify the log's verifier key with --verifier-key, or a checkpoint of its voting set with --since",
        )
    line = f"OK: block {found.head.size:,}, history root {found.head.root.hex()}; {'; '.join(by)}"
    if found.unproven:
        line += f" ({found.unproven})"
        report["not_checked"] = [Unchecked(f"That the block is final; {found.unproven}")]
    return OK, line, report | {"ok": True}


def _describe_signature(name: str, time_s: int | None) -> str:
    from datetime import UTC, datetime

    if time_s is None:
        return f"signed by {name}"
    try:
        when = datetime.fromtimestamp(time_s, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    except OverflowError, ValueError, OSError:
        when = f"{time_s} s"
    return f"witnessed by {name} at {when}"

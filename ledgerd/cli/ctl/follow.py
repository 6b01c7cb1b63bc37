"""``ledgerctl follow`` and ``prove``: show final blocks and entries of the state, proven without trusting a node.

Source: docs/audit/light-client.md, "Following a chain".
"""

import itertools
import json
import time
from pathlib import Path
from typing import Annotated, Any

import typer

from ledger.errors import ConfigError, InvalidProof
from ledger.readable_json import to_readable
from ledgerd.audit.light.client import LightClient, point_of
from ledgerd.audit.light.follow import ChainEvent, ConflictingHistories, FinalHeader, Follower, SkippedHeaders
from ledgerd.cli.common.formatting import describe_event
from ledgerd.cli.common.options import (
    NodeQueryOptions,
    TrustedGenesis,
    Urls,
    choose_urls,
    escape_path_part,
    expand_option_classes,
)
from ledgerd.cli.common.output import print_facts, print_line
from ledgerd.cli.verify.auditor_files import read_checkpoint, trusted_genesis, write_checkpoint
from ledgerd.cli.verify.verify_light import describe_accused
from ledgerd.remote import ApiFault
from ledgerd.remote.light_source import ApiSource
from ledgerd.remote.state_proofs import verify_state_answer

NOT_OK = 1
NO_ANSWER = 3
POLL_S_MIN = 0.2
POLL_S_MAX = 10.0


def follow(
    urls: Annotated[
        list[str] | None,
        typer.Argument(
            help=(
                "API addresses of the nodes to follow and compare. [default: LEDGERCTL_URL, else http://127.0.0.1:8080]"
            )
        ),
    ] = None,
    url: Urls = None,
    genesis: Annotated[
        Path | None, typer.Option(help="Trusted genesis file. [default: genesis.json in the current directory]")
    ] = None,
    checkpoint: Annotated[
        Path | None, typer.Option(help="Checkpoint file to resume from and update; created if missing.")
    ] = None,
    once: Annotated[bool, typer.Option("--once", help="Verify all blocks up to now, then exit.")] = False,
    headers: Annotated[
        bool, typer.Option("--headers", help="Check every header instead of using proofs to skip ahead.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object per line.")] = False,
) -> None:
    """Print each block once it is proven final, trusting only the genesis file.

    Exits with status 1 at the first invalid response, and explains what is wrong. With --once, the exit status is 3 if
    a node does not respond or is behind the checkpoint.
    """
    asked = choose_urls(urls, url)
    trusted = trusted_genesis(genesis, asked)
    resumed = read_checkpoint(checkpoint)
    followers = []
    for one in asked:
        try:
            client = LightClient(trusted, resumed)
        except InvalidProof as error:
            raise ConfigError(
                f"invalid checkpoint for this chain: {error}",
                where=str(checkpoint),
                hint="Choose another file; this one will not be overwritten",
            ) from None
        followers.append(Follower(client, ApiSource(one), all_headers=headers))
    watch = NodeComparison(followers, as_json=as_json)
    watch.print_begin()
    wait_s = min(max(trusted.parameters.slot_ms / 1000, POLL_S_MIN), POLL_S_MAX)
    try:
        while watch.poll_all():
            write_checkpoint(checkpoint, watch.highest_follower.client.checkpoint())
            if once:
                raise typer.Exit(watch.print_end())
            time.sleep(wait_s)
    except KeyboardInterrupt:
        return
    raise typer.Exit(NOT_OK)


@expand_option_classes
def prove(
    entry: Annotated[
        str, typer.Argument(help="Entry type, e.g. member, key, candidate, delegation, proposal, struck or voting.")
    ],
    node: NodeQueryOptions,
    names: Annotated[list[str] | None, typer.Argument(help="The entry's key: a name, a hex ID, or two names.")] = None,
    genesis: TrustedGenesis = None,
) -> None:
    """Show an entry in the chain's final state, or prove that it does not exist, without trusting a node.

    Example: ledgerctl prove member alpha --genesis genesis.json
    """
    trusted = trusted_genesis(genesis, [node.url])
    url = node.url
    key = "/".join([entry, *(names or [])])
    answer = node.client(timeout_s=60).get(f"/v1/state?key={escape_path_part(key)}")
    try:
        proved = verify_state_answer(answer, trusted, key)
    except InvalidProof as error:
        raise InvalidProof.from_error(error, what=f"{url} returned an invalid proof: {error.what}") from None
    header = proved.header
    value = to_readable(proved.value)
    node.return_or_print_json(
        {"key": key, "value": value, "height": header.height, "state_root": header.state_root.hex()}
    )
    if value is None:
        typer.echo(f"{key} does not exist.")
    else:
        print_facts(value if isinstance(value, dict) else {key: value})
    typer.echo(
        f"\nProven against the state root of block {header.height}, which is final. Voting set changes "
        f"verified since genesis: {proved.set_changes}."
    )


class NodeComparison:
    """Follows the chains of several nodes, and checks that they are the same chain."""

    def __init__(self, followers: list[Follower], *, as_json: bool) -> None:
        self._followers = followers
        self._as_json = as_json
        self._shown_height = followers[0].client.point.height
        self._shown_set = followers[0].client.trusted.set_id
        self._compared: dict[tuple[int, int], tuple[object, object]] = {}
        self.silent: dict[str, str] = {}

    @property
    def highest_follower(self) -> Follower:
        """Return the follower of the node with the highest final block."""
        return max(self._followers, key=lambda each: each.client.point.height)

    def poll_all(self) -> bool:
        """Ask every node once, and print new blocks; return False if a node gave a false answer."""
        for follower in self._followers:
            try:
                self._poll_node(follower)
            except InvalidProof as error:
                self._print_false_answer(follower.source.name, error)
                return False
        ranked = sorted(self._followers, key=lambda each: each.client.point.height)
        for lower, higher in itertools.pairwise(ranked):
            try:
                self._compare(lower, higher)
            except InvalidProof as error:
                self._print_false_answer(f"{lower.source.name} and {higher.source.name}", error)
                return False
        return True

    def _poll_node(self, follower: Follower) -> None:
        name = follower.source.name
        try:
            for news in follower.poll():
                self._print_chain_event(follower, news)
        except ApiFault as error:
            if name not in self.silent:
                typer.echo(f"{name}: {error.what}", err=True)
            self.silent[name] = error.what
            return
        self.silent.pop(name, None)

    def _compare(self, lower: Follower, higher: Follower) -> None:
        points = lower.client.point, higher.client.point
        pair = self._followers.index(lower), self._followers.index(higher)
        if self._compared.get(pair) == points:
            return
        try:
            lower.check_history_in(higher)
        except ApiFault as error:
            self.silent[higher.source.name] = error.what
            return
        self._compared[pair] = points

    # -- output ----------------------------------------------------------------------------------------------------

    def _print_event(self, line: str, event: dict[str, Any]) -> None:
        print_line(json.dumps(event) if self._as_json else line)

    def print_begin(self) -> None:
        """Print the height from which blocks are followed."""
        client = self._followers[0].client
        begin = "genesis" if client.final is None else f"height {client.point.height}, from the checkpoint"
        typer.echo(f"chain {client.chain_id.hex()}, from {begin}", err=True)

    def _print_chain_event(self, follower: Follower, news: ChainEvent) -> None:
        """Print the newly proven blocks of a node, unless another node already proved them."""
        if isinstance(news, FinalHeader):
            header = news.header
            if header.height <= self._shown_height:
                return
            self._shown_height = header.height
            event = {
                "event": "final",
                "height": header.height,
                "slot": header.slot,
                "id": point_of(header).block_id.hex(),
                "producer": follower.client.member_of(header.producer_key_id) or header.producer_key_id.hex(),
                "transactions": header.tx_count,
                "totals": to_readable(header.totals),
            }
            self._print_event(f"{describe_event(event)}  by {event['producer']}", event)
        elif isinstance(news, SkippedHeaders):
            if news.last > self._shown_height:
                text = (
                    f"final  heights {news.first:,} to {news.last:,}, verified through a later block; "
                    "use --headers to list them"
                )
                self._print_event(text, {"event": "crossed", "first": news.first, "last": news.last})
        elif news.new.set_id > self._shown_set:
            self._shown_set = news.new.set_id
            old, new = ([p.member_id for p in one.producers] for one in (news.old, news.new))
            changes = [f"+{name}" for name in new if name not in old] + [f"-{name}" for name in old if name not in new]
            what = " ".join(changes) or "keys changed"
            text = f"voters set {news.new.set_id} takes over at height {news.height}: {what}; {len(new)} voting"
            producers = to_readable(list(news.new.producers))
            event = {"event": "voters", "height": news.height, "set_id": news.new.set_id, "producers": producers}
            self._print_event(text, event)

    def _print_false_answer(self, name: str, error: InvalidProof) -> None:
        event: dict[str, Any] = {"event": "not-ok", "source": name, "where": error.where, "what": error.what}
        event |= {"expected": error.expected, "actual": error.actual}
        text = f"NOT OK: {name}: {error}"
        if isinstance(error, ConflictingHistories):
            event["conflict"] = error.conflict.to_json()
            text = f"{text}\n{describe_accused(error)}\n{json.dumps(event['conflict'], indent=2)}"
        self._print_event(text, event)

    def print_end(self) -> int:
        """Print how far the chain was verified; return the exit status."""
        client = self.highest_follower.client
        behind = [each.source.name for each in self._followers if each.is_behind]
        for name in behind:
            typer.echo(f"{name}: behind height {client.point.height}, so this node was not verified", err=True)
        agree = len(self._followers) - len(self.silent) - len(behind)
        if not agree:
            return NO_ANSWER
        voters = ", ".join(p.member_id for p in client.trusted.producers)
        text = (
            f"OK: final at height {client.point.height} id {client.point.block_id.hex()}; "
            f"voting set {client.trusted.set_id}: {voters}"
        )
        asked = len(self._followers)
        text += f"; {agree} of {asked} nodes agree" if asked > 1 else ""
        event = {"event": "ok", "height": client.point.height, "id": client.point.block_id.hex()}
        self._print_event(text, event | {"set_id": client.trusted.set_id, "sources": agree})
        return NO_ANSWER if self.silent or behind else 0

"""``ledgerctl trunks`` on a standalone node, which keeps its trunks itself and is reached through its API.

Source: docs/operate/pairs.md, "Add a trunk".
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from ledger.errors import ConfigError
from ledgerd.base.schemas.pairs import PairAdvice
from ledgerd.carrier.mediation.trunks.trunks_file import format_trunk, parse_trunk
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD, is_same_network
from ledgerd.cdr.trunks.transfers import unused_name
from ledgerd.cli.common.output import print_json, print_line, print_rows
from ledgerd.cli.ctl.trunks.output import describe_conditions, print_seen
from ledgerd.cli.ctl.trunks.pairs import print_advice
from ledgerd.records.partners.pair_linker import PairTrunk
from ledgerd.remote import Client

PATH: Final = "/v1/pair-trunks"


def list_node_trunks(client: Client, *, as_json: bool) -> None:
    """Print the trunks, what is missing for each partner, and what recent calls show."""
    answer = client.get(PATH)
    if as_json:
        print_json(answer)
        return
    _print_trunks(_trunks_in(answer))
    print_advice([PairAdvice(**each) for advice in answer["advice"].values() for each in advice])
    print_line("")
    print_seen(answer["seen"])
    for suggestion in answer["suggestions"]:
        print_line(f"{suggestion['text']}. To compare these calls, run: {suggestion['command']}")


def assign_on_node(client: Client, partner: str, texts: Sequence[str], *, changes_call_ids: bool) -> None:
    """Add a trunk for each address or pattern. One that the partner has already keeps its name."""
    present = _trunks_in(client.get(PATH))
    added = dict[str, PairTrunk]()
    for wanted in map(parse_trunk, texts):
        known = [
            name for name, trunk in (present | added).items() if trunk.partner == partner and _is_just(trunk, wanted)
        ]
        name = known[0] if known else unused_name(partner, present | added)
        added[name] = msgspec.structs.replace(_declare(partner, wanted), changes_call_ids=changes_call_ids)
    _print_result(_change(client, add=added, remove=sorted(added.keys() & present.keys())), partner)


def declare_on_node(client: Client, name: str, trunk: PairTrunk, *, may_replace: bool, is_preview: bool) -> None:
    """Add a named trunk, or show what it would match."""
    is_replacing = (may_replace or is_preview) and name in client.get(PATH)["trunks"]
    result = _change(client, add={name: trunk}, remove=[name] if is_replacing else [], is_preview=is_preview)
    if is_preview:
        print_line(f"The trunk matches {result['matched']:,} of {result['examined']:,} recent calls.")
        print_advice(msgspec.convert(result["advice"], list[PairAdvice]))
        print_line("Nothing was saved.")
    else:
        _print_result(result, trunk.partner)


def remove_on_node(client: Client, partner: str, texts: Sequence[str]) -> None:
    """Remove a partner's trunks, given by name, address or pattern; all of them by default. Raises ConfigError."""
    own = {name: trunk for name, trunk in _trunks_in(client.get(PATH)).items() if trunk.partner == partner}
    if not own:
        raise ConfigError("no trunks are assigned to this partner", where="PARTNER", actual=partner)
    unwanted = set[str]() if texts else set(own)
    for text in texts:
        is_name = text in own or not any(sign in text for sign in ".:=")
        named = {text} & own.keys() if is_name else {name for name in own if _is_just(own[name], parse_trunk(text))}
        if not named:
            what = f"this trunk is not assigned to {partner}"
            raise ConfigError(what, where="TRUNKS", expected=" | ".join(own), actual=text)
        unwanted |= named
    result = _change(client, remove=sorted(unwanted))
    _print_trunks(_trunks_in(result))
    print_line("Records that were made so far keep their links.")


def _declare(partner: str, trunk: Trunk) -> PairTrunk:
    if trunk.field == ADDRESS_FIELD:
        return PairTrunk(partner=partner, address=[trunk.value])
    if not trunk.direction:
        hint = f"Write incoming:{format_trunk(trunk)} for calls from {partner}, or outgoing:… for calls to it"
        raise ConfigError("the field's name does not show a direction", where="TRUNKS", actual=trunk.field, hint=hint)
    return PairTrunk(partner=partner, direction=trunk.direction, fields={trunk.field: trunk.value})


def _is_just(trunk: PairTrunk, wanted: Trunk) -> bool:
    """Return whether a trunk has no other condition than an address or a pattern."""
    plain = PairTrunk(partner=trunk.partner, changes_call_ids=trunk.changes_call_ids)
    if wanted.field == ADDRESS_FIELD:
        has_address = len(trunk.address) == 1 and is_same_network(trunk.address[0], wanted.value)
        return has_address and msgspec.structs.replace(trunk, address=[]) == plain
    return trunk == msgspec.structs.replace(plain, direction=wanted.direction, fields={wanted.field: wanted.value})


def _change(client: Client, **change: object) -> dict[str, Any]:
    result: dict[str, Any] = client.post(PATH, msgspec.json.encode(change), content_type="application/json")
    return result


def _trunks_in(answer: Mapping[str, Any]) -> dict[str, PairTrunk]:
    return msgspec.convert(answer["trunks"], dict[str, PairTrunk])


def _print_result(result: Mapping[str, Any], partner: str) -> None:
    trunks = {name: trunk for name, trunk in _trunks_in(result).items() if trunk.partner == partner}
    _print_trunks(trunks)
    if result["examined"] and not result["matched"]:
        print_line(
            f"It matches none of your {result['examined']:,} latest calls. To see theirs, run: ledgerctl trunks list"
        )
    if any(trunk.changes_call_ids for trunk in trunks.values()):
        print_line(
            f"Links now have one byte of a hash of the called number. {partner} can test a guessed number against it "
            "for ever, even after an erasure."
        )
    advice = msgspec.convert(result["advice"], list[PairAdvice])
    print_advice(advice)
    if partner == result["member_id"]:
        print_line(f"{partner} is your own member, so these calls are not compared with anyone.")
    elif not advice:
        print_line(f"The trunk applies to new CDRs. To compare their records, run: ledgerctl pairs {partner}")


def _print_trunks(trunks: Mapping[str, PairTrunk]) -> None:
    rows = [
        {
            "trunk": name,
            "partner": trunk.partner,
            "direction": trunk.direction or "both",
            "conditions": describe_conditions(trunk),
            "Call-IDs": "changed" if trunk.changes_call_ids else "kept",
        }
        for name, trunk in trunks.items()
    ]
    print_rows(rows, empty="no trunks are assigned")

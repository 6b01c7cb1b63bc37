"""Creates, finds and signs decisions on the rules of a chain.

Source: docs/operate/members.md, "Change the rules".
"""

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, get_type_hints

from msgspec import Meta

from ledger.codec import decode, encode
from ledger.errors import ConfigError, LedgerError
from ledger.genesis import VERSION_NEWEST, VERSION_SHARED, Parameters
from ledger.readable_json import from_readable
from ledger.rules.ruleset import default_rule_set_pin
from ledger.rules.written_rule_compiler import HAS_SINCE, uses_has
from ledger.state.decision import Decision, KeySignature, check_decision, decision_id_of, withdrawal_digest
from ledger.state_entries import WrittenRule
from ledger.util.time_units import DAY_MS
from ledgerd.governance.decision_changes import ChainRules, decision_of
from ledgerd.governance.governance import TransactionSubmitter, send_to_any
from ledgerd.governance.service_level import CAP_SUFFIX, level_of, levels_in
from p2p.messages import DecisionConsents, Decisions

RULES: Final = ("keep", "newest")
UNCHANGEABLE_PARAMETERS: Final = ("slot_ms", "epoch_slots")
"""Parameters that no decision can change, because the time of every block depends on them."""
GENESIS_OPTIONS: Final = {
    "record_window_days": ("record_window_ms", DAY_MS),
    "block_records": ("block_records_max", 1),
    "block_mib": ("block_bytes_max", 1 << 20),
    "member_share": ("member_share_milli", 1),
    "producers": ("producer_count", 1),
}
"""The options of ``ledgerctl genesis new`` that differ from a parameter's name, each with its parameter and unit."""


class RuleChangeRequest(NamedTuple):
    """The change of rules that a member requests."""

    version: int
    """Version of the protocol; 0: the newest that a shared chain or the ``written`` rules need."""
    rules: str
    """``keep``: the chain keeps its rule set; ``newest``: it gets the newest one that this program knows."""
    parameters: tuple[str, ...]
    """The parameters of the chain to change, each as NAME=VALUE."""
    after_ms: int
    """Time from now until the change may take effect."""
    open_ms: int
    """The length of the period, after ``after_ms``, in which the change may take effect."""
    written: tuple[WrittenRule, ...] = ()
    """Rules to add or replace."""
    dropped: tuple[str, ...] = ()
    """Names of written rules to end."""
    dropped_levels: tuple[str, ...] = ()
    """Names of service levels to end."""


def make_decision(state: dict[str, Any], request: RuleChangeRequest, merged: Sequence[Decision] = ()) -> Decision:
    """Return the decision that makes the requested changes. Raises ConfigError.

    state: the node's answer to ``/v1/decisions``. merged: open decisions whose changes it makes too, unless the request
    overrides them. It takes effect no earlier than any of them could.
    """
    if request.version > VERSION_NEWEST:
        expected = f"at most {VERSION_NEWEST}"
        hint = "Upgrade ledgerd to use a later protocol version"
        raise ConfigError(
            "unsupported protocol version", where="--version", expected=expected, actual=request.version, hint=hint
        )
    if request.rules not in RULES:
        raise ConfigError("invalid choice", where="--rules", expected=" | ".join(RULES), actual=request.rules)
    present = ChainRules.in_force(state)
    base = _merge(present, merged)
    parameters = _change_parameters(base.parameters, request.parameters)
    if parameters.carbon_basis != base.parameters.carbon_basis and request.rules != "newest":
        what = "changing the carbon basis requires rules with matching emission factors"
        raise ConfigError(what, where="--set carbon_basis", hint="Add --rules newest")
    version = request.version or max(HAS_SINCE if uses_has(request.written) else VERSION_SHARED, base.version)
    pin = default_rule_set_pin(parameters.carbon_basis, version) if request.rules == "newest" else base.pin
    written = _change_written_rules(base.written, request)
    if (version, parameters, pin, written) == present:
        raise ConfigError(
            "the decision contains no changes", where="--version, --rules, --set", hint="Specify at least one change"
        )
    epoch_ms = parameters.epoch_slots * parameters.slot_ms
    first_epoch = max([state["epoch"] + -(-request.after_ms // epoch_ms), *(other.first_epoch for other in merged)])
    decision = Decision(
        number=state["protocol"]["decisions"] + 1,
        version=version,
        parameters=None if parameters == present.parameters else parameters,
        rules=None if pin == present.pin else pin,
        first_epoch=first_epoch,
        last_epoch=first_epoch + max(1, request.open_ms // epoch_ms),
        written=None if written == present.written else written,
    )
    check_decision(decision)
    return decode(encode(decision), Decision)


def written_rules_of(state: dict[str, Any]) -> list[WrittenRule]:
    """Return the written rules in force; ``state``: the node's answer to ``/v1/decisions``."""
    return [from_readable(rule, WrittenRule) for rule in state["written"]]


def _merge(present: ChainRules, decisions: Sequence[Decision]) -> ChainRules:
    """Return the rules after the changes of all these decisions. Raises ConfigError if they contradict each other."""
    rules = present
    for decision in decisions:
        rules = rules.changed(present.changes_of(decision))
    is_overridden = any(rules.changed(present.changes_of(decision)) != rules for decision in decisions)
    level_names = [level.name for level in map(level_of, rules.written) if level is not None]
    if is_overridden or (len(decisions) > 1 and len(level_names) > len(set(level_names))):
        what = "these decisions change the same rule, level or parameter in different ways"
        raise ConfigError(what, where="--with", hint="Include only one of them, and add --anyway")
    return rules


def _change_written_rules(present: list[WrittenRule], request: RuleChangeRequest) -> list[WrittenRule]:
    """Return all written rules after the requested change. Raises ConfigError."""
    rules = {rule.name: rule for rule in present}
    level_names = {rule.name: level.name for rule in present if (level := level_of(rule))}
    for name in request.dropped:
        if rules.pop(name, None) is None:
            known = ", ".join(rule.name for rule in present if rule.name not in level_names)
            hint = "" if known else "The chain has no written rules"
            hint = "This is a service level: use ledgerctl level drop" if name in level_names.values() else hint
            raise ConfigError("unknown rule", where="NAME", expected=known, actual=name, hint=hint)
    for name in request.dropped_levels:
        if name not in level_names.values():
            known = ", ".join(level_names.values())
            hint = "" if known else "The chain has no service levels"
            raise ConfigError("unknown level", where="NAME", expected=known, actual=name, hint=hint)
    # A level's limit is part of its rule's name, so a new limit would not replace the old one by itself.
    ended = {*request.dropped_levels, *(level.name for level in levels_in(request.written))}
    ended |= {name + CAP_SUFFIX for name in ended}
    rules = {name: rule for name, rule in rules.items() if level_names.get(name) not in ended}
    rules |= {rule.name: rule for rule in request.written}
    return [rule for _, rule in sorted(rules.items())]


def _change_parameters(parameters: Parameters, changes: tuple[str, ...]) -> Parameters:
    """Return the chain's parameters after the requested changes. Raises ConfigError."""
    values: dict[str, Any] = {name: getattr(parameters, name) for name in Parameters.__struct_fields__}
    for text in changes:
        typed, equals, value = text.partition("=")
        spelled = typed.replace("-", "_")
        name, unit = GENESIS_OPTIONS.get(spelled, (spelled, 1))
        if not equals:
            raise ConfigError("a value is required", where="--set", expected="NAME=VALUE", actual=text)
        if name not in values:
            expected = ", ".join(sorted({*values, *GENESIS_OPTIONS} - set(UNCHANGEABLE_PARAMETERS)))
            raise ConfigError("unknown parameter", where="--set", expected=expected, actual=text)
        if name in UNCHANGEABLE_PARAMETERS:
            raise ConfigError("slot and epoch lengths cannot be changed", where=f"--set {name}")
        if isinstance(values[name], int):
            if not re.fullmatch(r"-?[0-9]{1,18}", value, re.ASCII):
                raise ConfigError("must be an integer", where=f"--set {typed}", actual=value)
            values[name] = int(value) * unit
            if name != spelled:
                _check_range(name, values[name], unit, where=f"--set {typed}")
        else:
            values[name] = value
    try:
        return decode(encode(Parameters(**values)), Parameters)
    except LedgerError as error:
        raise ConfigError(error.what, where=f"--set {error.where}", expected=error.expected) from None


def _check_range(name: str, value: int, unit: int, *, where: str) -> None:
    """Raise ConfigError if a parameter is out of range; the message has the limits in the unit that was typed."""
    bounds: Meta = get_type_hints(Parameters, include_extras=True)[name].__metadata__[0]
    assert bounds.ge is not None
    assert bounds.le is not None
    if not bounds.ge <= value <= bounds.le:
        expected = f"{-(-bounds.ge // unit)} to {bounds.le // unit}"
        raise ConfigError("out of range", where=where, expected=expected, actual=value // unit)


def find_decision(state: dict[str, Any], id_prefix: str) -> Decision:
    """Return the open decision whose id begins with ``id_prefix``. Raises ConfigError."""
    ids = [one["decision_id"] for one in state["decisions"]]
    found = [one for one in state["decisions"] if one["decision_id"].startswith(id_prefix.lower())]
    if len(found) != 1:
        what = "no open decision has this id" if not found else "the id prefix matches several open decisions"
        hint = "" if ids else "There are no open decisions"
        raise ConfigError(what, where="ID", expected=", ".join(ids), actual=id_prefix, hint=hint)
    return decision_of(found[0])


def submit_signature(signer: TransactionSubmitter, decision: Decision, *, is_withdrawal: bool = False) -> str:
    """Sign a decision, or withdraw the signature, and submit the transaction; return the decision's id.

    Raises ApiFault, and ConfigError if this member has withdrawn its signature before, which cannot be undone.
    """
    decision_id = decision_id_of(signer.chain_id, decision)
    digest = withdrawal_digest(decision_id) if is_withdrawal else decision_id
    signed = [KeySignature(signer.key.key_id, signer.key.sign(digest))]
    wanted = DecisionConsents(decision, [] if is_withdrawal else signed, signed if is_withdrawal else [], 0)
    body = encode(Decisions([wanted]))
    told = send_to_any(
        signer.clients, lambda client: client.post("/v1/decisions", body, content_type="application/msgpack")
    )
    known = {one["decision_id"]: one["wanted_by"] for one in told.get("/v1/decisions")["decisions"]}
    if not is_withdrawal and signer.member_id not in known.get(decision_id.hex(), [signer.member_id]):
        raise ConfigError(
            "this approval was withdrawn and cannot be reinstated",
            where="ID",
            hint="After the next election, propose the decision again and approve the new one",
        )
    return decision_id.hex()

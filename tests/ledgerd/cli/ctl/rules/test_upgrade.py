"""``ledgerctl upgrade``: what a member wishes becomes a decision, and is found again by the beginning of its id."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.codec import INT_MAX, encode
from ledger.errors import ConfigError, FieldError
from ledger.genesis import VERSION_NEWEST, VERSION_SHARED, Genesis, RuleParameter, RuleSetPin
from ledger.readable_json import to_readable
from ledger.rules.ruleset import default_rule_set_pin
from ledger.state.decision import Decision, KeySignature, decision_id_of, withdrawal_digest
from ledger.state_entries import RuleEffect, WrittenRule
from ledgerd.cli.common.options import read_token
from ledgerd.cli.ctl.rules.upgrade import _decision_lines, _version_lines
from ledgerd.governance.decision_text import describe_changes
from ledgerd.governance.decisions import RuleChangeRequest, find_decision, make_decision, submit_signature
from ledgerd.node.simulator.sim_chain import SimChain, govern_key
from ledgerd.remote.api_client import ApiFault

WORLD = SimChain(4)
DAY_MS = 86_400_000
NOTHING = RuleChangeRequest(0, "keep", (), 0, DAY_MS)


def state_of(genesis: Genesis = WORLD.genesis, *, version: int = 1, decisions: int = 0) -> dict[str, Any]:
    """Return what ``/v1/decisions`` says."""
    return {
        "protocol": {"version": version, "decisions": decisions, "height": 0},
        "epoch": 40,
        "parameters": to_readable(genesis.parameters),
        "rules": to_readable(genesis.rules),
        "written": [],
        "weight": 400,
        "decisions": [],
    }


def test_decision_defaults_to_the_newest_version_and_current_epoch() -> None:
    """Epochs are ten seconds here."""
    assert make_decision(state_of(), NOTHING) == Decision(1, VERSION_SHARED, None, None, 40, 40 + 8_640)
    later = NOTHING._replace(after_ms=15_000, open_ms=10_000)
    assert make_decision(state_of(), later) == Decision(1, VERSION_SHARED, None, None, 42, 43)


def test_decision_includes_the_requested_rules_and_parameters() -> None:
    wish = RuleChangeRequest(0, "newest", ("heartbeat_slots=60", "carbon_basis=direct"), 0, DAY_MS)
    decision = make_decision(state_of(version=2, decisions=3), wish)
    assert decision.parameters is not None
    assert (decision.number, decision.parameters.heartbeat_slots, decision.parameters.carbon_basis) == (4, 60, "direct")
    assert decision.rules == default_rule_set_pin("direct", VERSION_NEWEST)


@pytest.mark.parametrize(
    ("wish", "where"),
    [
        (NOTHING, "--version, --rules, --set"),
        (NOTHING._replace(version=VERSION_NEWEST + 1), "--version"),
        (NOTHING._replace(rules="old"), "--rules"),
        (NOTHING._replace(parameters=("heartbeat",)), "--set"),
        (NOTHING._replace(parameters=("hart=1",)), "--set"),
        (NOTHING._replace(parameters=("heartbeat_slots=0",)), "--set heartbeat_slots"),
        (NOTHING._replace(parameters=("heartbeat_slots=-1",)), "--set heartbeat_slots"),
        (NOTHING._replace(parameters=("heartbeat_slots=2m",)), "--set heartbeat_slots"),
        (NOTHING._replace(parameters=("slot_ms=900",)), "--set slot_ms"),
        (NOTHING._replace(parameters=("epoch_slots=7",)), "--set epoch_slots"),
        (NOTHING._replace(parameters=("carbon_basis=direct",)), "--set carbon_basis"),
    ],
)
def test_invalid_upgrade_request_is_rejected(wish: RuleChangeRequest, where: str) -> None:
    with pytest.raises(ConfigError) as caught:
        make_decision(state_of(version=VERSION_NEWEST), wish)
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("heartbeat_slots", "--set: a value is required (expected NAME=VALUE, found heartbeat_slots)"),
        ("record_window_days=367", "--set record_window_days: out of range (expected 1 to 366, found 367)"),
        ("block-mib=0", "--set block-mib: out of range (expected 1 to 256, found 0)"),
        ("heartbeat_slots=2m", "--set heartbeat_slots: must be an integer (found 2m)"),
        ("heartbeat_slots=-1", "--set heartbeat_slots: Expected int >= 1"),
    ],
)
def test_invalid_parameter_error_states_the_expected_value(text: str, sentence: str) -> None:
    with pytest.raises(ConfigError) as caught:
        make_decision(state_of(version=VERSION_NEWEST), NOTHING._replace(parameters=(text,)))
    assert caught.value.sentence() == sentence


def test_parameters_can_be_set_by_the_names_of_the_genesis_options() -> None:
    changes = ("record_window_days=60", "block-records=5", "block_mib=2", "member_share=500", "producers=7")
    parameters = make_decision(state_of(), NOTHING._replace(parameters=changes)).parameters
    assert parameters is not None
    assert (parameters.record_window_ms, parameters.block_records_max) == (60 * DAY_MS, 5)
    assert (parameters.block_bytes_max, parameters.member_share_milli, parameters.producer_count) == (2 << 20, 500, 7)


def test_written_rules_can_be_added_replaced_and_dropped() -> None:
    short, long = (
        WrittenRule("short", RuleEffect.FLAG, "end_ms < 9"),
        WrittenRule("long", RuleEffect.FLAG, "end_ms > 9"),
    )
    state = {**state_of(version=VERSION_NEWEST), "written": [to_readable(short)]}
    assert make_decision(state, NOTHING._replace(written=(long,))).written == [long, short]
    other = WrittenRule("short", RuleEffect.REFUSE, "end_ms < 8")
    assert make_decision(state, NOTHING._replace(written=(other,))).written == [other]
    assert make_decision(state, NOTHING._replace(dropped=("short",))).written == []
    with pytest.raises(ConfigError, match="unknown rule"):
        make_decision(state, NOTHING._replace(dropped=("long",)))
    with pytest.raises(ConfigError, match="contains no changes"):
        make_decision(state, NOTHING._replace(written=(short,)))


def test_only_a_rule_with_has_raises_the_version_beyond_that_of_shared_chains() -> None:
    state = state_of(version=VERSION_SHARED)
    plain = WrittenRule("low", RuleEffect.FLAG, "quality.mean.mos_milli < 3_600")
    assert make_decision(state, NOTHING._replace(written=(plain,))).version == 3
    request = NOTHING._replace(written=(replace(plain, text="not has(quality.mean.mos_milli)"),))
    decision = make_decision(state, request)
    assert decision.version == 5
    assert describe_changes(to_readable(decision), state)[0] == "protocol version 5 instead of 3"
    with pytest.raises(FieldError, match="requires protocol version 5"):
        make_decision(state, request._replace(version=4))


def shown(decision: Decision, name: str) -> dict[str, Any]:
    return {"decision_id": name, "encoded": encode(decision).hex()}


def test_a_decision_is_found_by_the_beginning_of_its_id() -> None:
    first, second = Decision(1, 2, None, None, 0, 9), Decision(1, 2, None, None, 0, 8)
    state = {**state_of(), "decisions": [shown(first, "ab12"), shown(second, "ab34")]}
    assert find_decision(state, "AB3") == second
    with pytest.raises(ConfigError, match="several open decisions"):
        find_decision(state, "ab")
    with pytest.raises(ConfigError, match="no open decision"):
        find_decision(state, "cd")


class Desk:
    """A govern key at a node that notes what it is given."""

    def __init__(self) -> None:
        self.chain_id, self.key, self.clients = WORLD.chain_id, govern_key(1), [self]
        self.posted: list[tuple[str, bytes]] = []
        self.member_id, self.known = "alpha", list[dict[str, Any]]()

    def post(self, path: str, body: bytes, *, content_type: str) -> None:
        assert content_type == "application/msgpack"
        self.posted.append((path, body))

    def get(self, _path: str) -> dict[str, Any]:
        return {"decisions": self.known}


def test_consent_and_withdrawal_are_signed_and_posted() -> None:
    signer: Any = Desk()
    decision = Decision(1, 2, None, None, 0, 9)
    decision_id = decision_id_of(WORLD.chain_id, decision)
    assert submit_signature(signer, decision) == decision_id.hex()
    submit_signature(signer, decision, is_withdrawal=True)
    consent = KeySignature(signer.key.key_id, signer.key.sign(decision_id))
    withdrawal = KeySignature(signer.key.key_id, signer.key.sign(withdrawal_digest(decision_id)))
    wanted = [[[decision, [consent], [], 0]]], [[[decision, [], [withdrawal], 0]]]
    assert signer.posted == [("/v1/decisions", encode(one)) for one in wanted]


def test_a_consent_that_is_not_counted() -> None:
    signer: Any = Desk()
    decision = Decision(1, 2, None, None, 0, 9)
    signer.known = [{"decision_id": decision_id_of(WORLD.chain_id, decision).hex(), "wanted_by": ["beta"]}]
    submit_signature(signer, decision, is_withdrawal=True)
    with pytest.raises(ConfigError, match="was withdrawn"):
        submit_signature(signer, decision)
    signer.known[0]["wanted_by"].append("alpha")
    submit_signature(signer, decision)


def test_signature_goes_to_the_next_node_if_the_first_is_down() -> None:
    class Down:
        def post(self, *_: object, **__: object) -> None:
            raise ApiFault("no answer", status=0, where="http://127.0.0.1:1")

    signer: Any = Desk()
    signer.clients = [Down(), signer]
    submit_signature(signer, Decision(1, 2, None, None, 0, 9))
    assert len(signer.posted) == 1


def test_status_shows_the_protocol_version_and_rules_in_force() -> None:
    written = [
        WrittenRule("long", RuleEffect.REFUSE, "end_ms > 9"),
        WrittenRule("short", RuleEffect.FLAG, "end_ms < 9"),
    ]
    state = {**state_of(version=2, decisions=3), "written": [to_readable(rule) for rule in written]}
    assert _version_lines(state) == [
        "protocol version 2; decisions applied: 3",
        "rule long: a call is refused if end_ms > 9",
        "rule short: a call is flagged if end_ms < 9",
    ]


def test_open_decision_shows_changes_approvals_and_readiness() -> None:
    parameters = replace(WORLD.genesis.parameters, heartbeat_slots=77)
    one = {
        "decision_id": "5d01",
        "decision": to_readable(Decision(1, 2, parameters, None, 41, 50)),
        "wanted_by": ["alpha", "beta"],
        "weight": 200,
        "able": ["alpha"],
        "not_able": ["beta", "gamma"],
        "waits_for": "consents",
    }
    state = state_of() | {"at": {"slot": 405, "time_ms": 1_795_514_400_000}}
    weights = {"alpha": 100, "beta": 100, "gamma": 200}
    assert _decision_lines(one, state, weights)[1:] == [
        "decision 5d01",
        "  changes       protocol version 2 instead of 1",
        f"  changes       heartbeat_slots 77 instead of {WORLD.genesis.parameters.heartbeat_slots}",
        "  takes effect  between 2026-11-24 10:00:05 UTC and 2026-11-24 10:01:45 UTC; waiting for consents",
        "  approved by   alpha, beta: weight 200 of 400, 267 needed",
        "  waiting for   gamma",
        "  ready         alpha",
        "  not ready     beta, gamma",
    ]
    one["decision"] = to_readable(Decision(1, 2, None, None, 41, INT_MAX))
    assert " and 9999-12-31 23:59:59 UTC; waiting" in _decision_lines(one, state, weights)[3]


def test_signer_sees_the_change_to_each_rule() -> None:
    old, same = WrittenRule("old", RuleEffect.FLAG, "end_ms < 9"), WrittenRule("same", RuleEffect.FLAG, "end_ms > 9")
    state = state_of(version=2) | {"written": [to_readable(old), to_readable(same)]}

    def changes(**parts: Any) -> list[str]:
        decision = replace(Decision(1, 2, None, None, 0, 9), **parts)
        return describe_changes(to_readable(decision), state)

    longer = replace(old, text="end_ms < 99")
    added = WrittenRule("added", RuleEffect.REFUSE, "end_ms < 8")
    assert changes(written=[added, longer, same]) == [
        "rule old: a call is flagged if end_ms < 99",
        "rule added: a call is refused if end_ms < 8",
    ]
    assert changes(written=[old]) == ["rule same: removed"]
    assert changes(written=[old, same]) == ["no change from the rules in force"]
    pin = default_rule_set_pin("lifecycle")
    state["rules"] = to_readable(pin)
    module, table = pin.modules[0], pin.tables[0]
    other = replace(module, version=9, parameters=[RuleParameter("packet_slack", 5)])
    wanted = RuleSetPin([other, *pin.modules[2:]], [replace(table, sha256=bytes(32)), *pin.tables[2:]])
    assert changes(rules=wanted) == [
        f"module {module.module}: version 9 with packet_slack 5 instead of version {module.version}",
        f"module {pin.modules[1].module}: none instead of version {pin.modules[1].version}",
        f"table {table.table_id}: changed",
        f"table {pin.tables[1].table_id}: removed",
    ]
    added_table = replace(table, table_id="a-later-one")
    assert changes(rules=replace(pin, tables=[*pin.tables, added_table])) == ["table a-later-one: added"]


def test_token_file_takes_precedence_over_the_environment(tmp_path: Path, monkeypatch: Any) -> None:
    (tmp_path / "token").write_text("lt_file\n")
    monkeypatch.setenv("LEDGERCTL_TOKEN", "lt_environment")
    assert read_token("lt_environment", str(tmp_path / "token")) == "lt_file"
    assert read_token("lt_environment", "") == "lt_environment"
    assert read_token("lt_option", str(tmp_path / "token")) == "lt_option"

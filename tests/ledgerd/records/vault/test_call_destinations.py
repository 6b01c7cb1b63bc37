"""Where calls went, as an agent tells it: by prefix and tokens, and never by the whole number."""

import json
from pathlib import Path

import pytest

from ledger.cdr import read_record, record_key_of
from ledger.errors import FieldError
from ledger.partner_references import ReferencedCall, compute_reference_tokens
from ledger.rules.ruleset import RuleSet
from ledger.util.time_units import MINUTE_MS
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import ChainRules, RecordBuilder
from ledgerd.agent.spool.frames import Frame
from ledgerd.carrier.mediation.routed_calls.table import ChainReferences
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.call_destinations import find_destinations, find_parties, parse_query
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.agent.agent_kit import GENESIS, NOW_MS, SECRET, cdr
from tests.ledgerd.cdr.kit import linking

TO = "sip:+33123456789@example.net"


def question(**changed: object) -> bytes:
    asked = {"member_id": "bora", "calls": [], "digits": 7, "from_ms": -60_000, "until_ms": 120_000}
    return json.dumps({**asked, **changed}).encode()


def keep_calls(vault: Vault, own: PartnerReferences, *documents: bytes) -> list[tuple[str, int]]:
    """Have an agent record calls; return key and setup of each."""
    rules = RuleSet(GENESIS.rules, carbon_basis="lifecycle", version=2)
    profile = CarrierProfile(SECRET, linking=own)
    maker = RecordBuilder(
        adapters=Adapters().by_kind,
        profile=profile,
        chain=ChainRules(rules, GENESIS.parameters),
        member_id="alba",
        times=JoinTimeouts(),
    )
    frames = [Frame(n, NOW_MS, int(DocumentKind.KAMAILIO), one) for n, one in enumerate(documents, 1)]
    made = [one for one in maker.build_all(frames, NOW_MS) if isinstance(one, BuiltRecord)]
    vault.store([one.entry for one in made])
    records = [read_record(one.data) for one in made]
    return [(record_key_of("alba", record).hex(), record.setup_ms) for record in records]


def test_destination_is_returned_as_a_prefix_and_tokens(tmp_path: Path) -> None:
    own = linking("bora", {"address": "192.0.2.1", "gateway": "bora-*"})
    vault = Vault(tmp_path / "vault", SECRET)
    calls = keep_calls(vault, own, cdr(1, to=TO, src_ip="192.0.2.1"), cdr(2, to=TO, gateway="bora-1"))
    body = question(calls=[*calls, ("00" * 16, NOW_MS)])
    answer = find_destinations(vault, own, parse_query(body))
    first, second, unknown = answer.calls
    assert unknown is None
    assert first is not None
    assert second is not None
    assert (first.source, second.source) == ("partner", "")
    assert (first.trunk, second.trunk) == ("192.0.2.1", "bora-*")
    assert first.number == second.number

    setup_ms = calls[0][1]
    number = vault.private_view(bytes.fromhex(calls[0][0])).fields["callee"].value.decode()  # type: ignore[union-attr]
    assert number.startswith("+" + first.prefix)
    assert len(first.prefix) == 7
    assert first.first_minute == (setup_ms - 60_000) // MINUTE_MS
    # What the partner's record has, whose clock is a minute ahead.
    link = own.links[0]
    (later,) = compute_reference_tokens(
        link.key_of(setup_ms // 86_400_000), [ReferencedCall(setup_ms + 60_000, "", number)]
    )
    minutes = [first.minutes[at : at + 16] for at in range(0, len(first.minutes), 16)]
    assert len(minutes) == 4
    assert minutes.index(later.number[:8].hex()) == 2
    longest = find_destinations(vault, own, parse_query(question(calls=calls[:1], digits=10))).calls[0]
    assert longest is not None
    assert len(longest.prefix) <= len(number) - 1 - 4
    (exact,) = find_destinations(vault, own, parse_query(question(calls=calls[:1], digits=10, is_exact=True))).calls
    assert (exact.prefix, exact.shown) == (number[1:11], len(longest.prefix))
    vault.close()


def test_callee_and_call_id_are_found_by_record_key(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", SECRET)
    ((key, _),) = keep_calls(vault, linking("bora", {"address": "192.0.2.1"}), cdr(1, to=TO, call_id="a@b"))
    parties, unknown = (find_parties(vault, json.dumps({"record_key": each}).encode()) for each in (key, "00" * 16))
    assert (parties.callee, parties.call_id, unknown) == ("+33123456789", "a@b", None)
    with pytest.raises(FieldError):
        find_parties(vault, b'{"record_key": "xy"}')
    vault.close()


@pytest.mark.parametrize(
    "changed",
    [{"digits": 16}, {"calls": [["xy", 1]]}, {"from_ms": 1, "until_ms": 0}, {"calls": "all"}, {"number": "1"}],
    ids=["long prefix", "no key", "backwards", "all", "number"],
)
def test_invalid_query_is_refused(changed: dict[str, object]) -> None:
    with pytest.raises(FieldError):
        parse_query(question(**changed))


@pytest.mark.parametrize("is_of_1_1_0", [False, True], ids=["routed", "stored by release 1.1.0"])
def test_a_call_keeps_its_route_when_its_trunk_is_removed_or_its_number_erased(tmp_path, is_of_1_1_0) -> None:
    before, after = (linking("bora", {"address": address}) for address in ("192.0.2.0/28", "192.0.2.99"))
    vault = Vault(tmp_path / "vault", SECRET)
    calls = keep_calls(vault, before, cdr(1, to=TO, src_ip="192.0.2.1"), cdr(2, src_ip="10.0.0.5", dst_ip="192.0.2.1"))

    def routes(trunks, **more):
        found = find_destinations(vault, trunks, parse_query(question(calls=calls, **more))).calls
        return [(one.source, one.trunk, one.is_unassigned) for one in found]

    expected = [("partner", "192.0.2.0/28", False), ("", "192.0.2.0/28", False)]
    if is_of_1_1_0:
        vault.store_routes({bytes.fromhex(key): "" for key, _ in calls})
        assert routes(after) == [("", "", True)] * 2
        expected[0] = ("partner", "", False)
        assert routes(after, settled={calls[0][0]: "incoming"}) == [expected[0], ("", "", True)]
        assert routes(before) == expected
    vault.erasure.erase_party("+33123456789", reason="asked", now_ms=calls[0][1])
    assert routes(after) == routes(ChainReferences((), after.links, everyone=after, sole_partner="bora")) == expected
    assert routes(after, recognise=True) == [("", "", True)] * 2
    vault.close()


@pytest.mark.parametrize("change", ["none", "party erased", "month erased", "discarded", "replaced", "rerouted"])
def test_callees_in_memory_follow_changes_in_the_database(tmp_path, change) -> None:
    own, vault = linking("bora", {"address": "192.0.2.1"}), Vault(tmp_path / "vault", SECRET)
    assert vault.routes_and_callees([]) == ({}, {})
    numbers: list[str | None] = [f"+3312345678{n}" for n in range(3)]
    calls = [keep_calls(vault, own, cdr(n, to=f"sip:{to}@b", src_ip="192.0.2.1"))[0] for n, to in enumerate(numbers)]
    keys = [bytes.fromhex(key) for key, _ in calls]
    assert len(vault.routes_and_callees(keys)[1]) == 3
    match change:
        case "party erased":
            vault.erasure.erase_party(numbers[0], reason="asked", now_ms=NOW_MS)
            numbers[0] = None
        case "month erased":
            vault.erasure.erase_month(month_of(calls[0][1]), reason="old", now_ms=NOW_MS)
            numbers = [None] * 3
        case "discarded":
            with vault.transaction(discarded=keys[:1]):
                numbers[0] = None
        case "replaced":
            keep_calls(vault, own, cdr(0, to="sip:+33199999999@b", src_ip="10.0.0.1"))
            numbers[0] = "+33199999999"
        case "rerouted":
            vault.store_routes({keys[0]: '[["cora"]]'})
    expected = vault.routes_of(keys), {key: to.encode() for key, to in zip(keys, numbers, strict=True) if to}
    assert vault.routes_and_callees(keys) == expected
    vault.close()

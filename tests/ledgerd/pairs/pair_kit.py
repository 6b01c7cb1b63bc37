"""Members that record CDRs with their pair links, and compare them, without nodes."""

import json
from itertools import batched, count

from harness.interconnect_calls import NETWORKS

from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.pair_links import direction_keys, pair_key_of
from ledger.rules.ruleset import RuleSet
from ledger.transaction import make_transaction, tx_id_of
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import AwaitedRecord, ChainRules, RecordBuilder
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.pairs.call_records import PairKeys, read_member_records
from ledgerd.pairs.comparison import MemberCalls, compare_calls
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.pair_linker import PairTrunk
from ledgerd.records.sensitive_calls import SensitiveCallDetector
from ledgerd.records.vault.pair_settings import PairSettings, Period
from tests.ledgerd.agent.agent_kit import GENESIS

CHAIN_ID = bytes(range(32))
START_MS = (GENESIS.genesis_time_ms // DAY_MS + 2) * DAY_MS - 150_000
"""Shortly before midnight, so that calls cross an hour and a day."""
NOW_MS = START_MS + 3 * HOUR_MS
SIGNING_KEY = PrivateKey.from_seed(b"submit")
_positions = count(0, 1_000)


class Member:
    def __init__(self, name, trunks=None, *, changes_call_ids=False, version=2, **profile):
        """trunks: by default, one for each other member."""
        self.name = name
        self.secret = name.encode().ljust(32)
        self.key = pair_key_of(self.secret, CHAIN_ID)
        self.periods = [Period(START_MS - HOUR_MS)]
        self.agreements = ()
        self.records = []
        if trunks is None:
            trunks = {
                other: PairTrunk(partner=other, address=[network], changes_call_ids=changes_call_ids)
                for other, network in NETWORKS.items()
                if other != name
            }
        keys = {other: [pair_key_of(other.encode().ljust(32), CHAIN_ID).public_key] for other in NETWORKS}
        linker = PairSettings(trunks, keys).make_linker(name, self.secret, CHAIN_ID)
        sensitive = SensitiveCallDetector(linking=profile.get("linking"), pair_linker=linker)
        self.builder = RecordBuilder(
            adapters=Adapters().by_kind,
            profile=CarrierProfile(self.secret, pair_linker=linker, sensitive=sensitive, **profile),
            chain=ChainRules(RuleSet(GENESIS.rules, carbon_basis="lifecycle", version=version), GENESIS.parameters),
            member_id=name,
            times=JoinTimeouts(),
        )

    def build(self, cdrs) -> list[BuiltRecord]:
        documents = [json.dumps(cdr).encode() for cdr in cdrs]
        results = self.builder.build_for_sender(documents, now_ms=NOW_MS, horizon_ms=0)
        assert all(isinstance(result, AwaitedRecord | None) for result in results), results
        return [result.built for result in results if result]

    def record(self, cdrs, signed_ms=NOW_MS - 2 * HOUR_MS):
        for group in batched(cdrs, 400, strict=False):
            items = [each.data for built in self.build(group) for each in (built, built.onward) if each]
            if items:
                transaction = make_transaction(
                    items,
                    key=SIGNING_KEY,
                    member_id=self.name,
                    chain_id=CHAIN_ID,
                    created_ms=signed_ms,
                    expires_ms=signed_ms + HOUR_MS,
                )
                tx_id = tx_id_of(transaction.envelope)
                self.records += read_member_records(
                    encode(transaction), tx_id, next(_positions), range(len(items)), None
                )
        return self

    def keys_with(self, other):
        keys = direction_keys(self.key, other.key.public_key, CHAIN_ID, (self.name, other.name))
        return PairKeys(self.name, other.name, [keys], self.agreements)

    def compare(self, other, now_ms=NOW_MS):
        """Return the compared calls, which must be the same for both members."""
        members = {each.name: MemberCalls(each.records, each.periods) for each in (self, other)}
        calls = compare_calls(members, self.keys_with(other), now_ms)
        assert calls == compare_calls(dict(reversed(members.items())), other.keys_with(self), now_ms)
        return calls

"""Builds records from Kamailio CDRs."""

from ledger.cdr import DeviceClass, EnergyBoundary, EnergyMethod, Leg, Service
from ledger.rules.ruleset import RuleSet
from ledgerd.agent.building.build_results import BuildResult
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import ChainRules, RecordBuilder
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.builder import CarrierProfile, EnergyProfile
from tests.ledgerd.agent.agent_kit import GENESIS, MEMBER, SECRET
from tests.ledgerd.cdr.kit import linking

ENERGY = EnergyProfile(
    DeviceClass.PHONE,
    2_000,
    EnergyMethod.POWER_ATTRIBUTED,
    EnergyBoundary.CORE_ACCESS_CPE,
    150,
    1_400,
    "GB",
    "ember-2026",
)
PROFILES = (
    CarrierProfile(SECRET),
    CarrierProfile(SECRET, leg=Leg.TERMINATING, service=Service.VIDEO, energy=ENERGY, region="GB"),
    CarrierProfile(SECRET, leg=Leg.TRANSIT),
    CarrierProfile(SECRET, linking=linking("bora", {"address": ["192.0.2.0/25"]})),
    CarrierProfile(SECRET, linking=linking("bora", {"address": ["192.0.2.0/25"]}, is_for_all=True)),
)
RULES = RuleSet(GENESIS.rules, carbon_basis="lifecycle", version=2)


def make_builder(profile: CarrierProfile) -> RecordBuilder:
    chain = ChainRules(RULES, GENESIS.parameters)
    return RecordBuilder(
        adapters=Adapters().by_kind, profile=profile, chain=chain, member_id=MEMBER, times=JoinTimeouts()
    )


def made(maker: RecordBuilder, documents: list[bytes], now_ms: int) -> list[BuildResult]:
    return maker.build_all([Frame(1, now_ms, int(DocumentKind.KAMAILIO), document) for document in documents], now_ms)

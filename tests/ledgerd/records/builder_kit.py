"""Keys, profiles and recorded calls from which tests build records."""

import json
from pathlib import Path

from hypothesis import strategies as st

from ledger.cdr import DeviceClass, EnergyBoundary, EnergyMethod, Observer
from ledger.models.tables import INTENSITY_MG_PER_KWH
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQuality, SourceQualityReading
from ledgerd.records.builder import EnergyProfile

FIXTURES = Path(__file__).parents[1] / "fixtures"
RUN = json.loads((FIXTURES / "sip-lab-run.json").read_text())
KEY = bytes(range(32))
SALTS = [bytes([n]) * 32 for n in range(7)]


def energy_profile(**changes: object) -> EnergyProfile:
    """Return a desk phone on a fixed line in Austria."""
    usual = {
        "device_class": DeviceClass.PHONE,
        "device_mw": 2_000,
        "network_method": EnergyMethod.POWER_MARGINAL,
        "boundary": EnergyBoundary.CORE_ACCESS_CPE,
        "server_mw": 500,
        "pue_milli": 1_400,
        "grid_zone": ZONE[1],
        "intensity_table": ZONE[0],
    }
    return EnergyProfile(**{**usual, **changes})


ZONE = min(key for key in INTENSITY_MG_PER_KWH if key[1] == "AT")
"""A table that has Austria, and Austria."""


def recorded(kind: str, index: int = 0) -> SourceCall:
    """Return the index-th recorded call of a kind."""
    kinds = {call["call_id"]: call["kind"] for call in RUN["calls"]}
    return parse_cdr([cdr for cdr in RUN["cdrs"] if kinds[cdr["call_id"]] == kind][index])


READINGS = st.builds(
    SourceQualityReading,
    mos_milli=st.integers(10, 50).map(lambda tenths: tenths * 100),
    rtt_us=st.integers(0, 2**32 - 1) | st.none(),
    jitter_us=st.integers(0, 4_294_967).map(lambda ms: ms * 1000) | st.none(),
    loss_ppm=st.integers(0, 100).map(lambda percent: percent * 10_000) | st.none(),
    at_ms=st.integers(0, 10**8) | st.none(),
)
QUALITIES = st.builds(
    SourceQuality,
    observer=st.sampled_from([Observer.BOTH, Observer.CALLER, Observer.CALLEE]),
    samples=st.integers(0, 100) | st.none(),
    average=READINGS,
    lowest=READINGS | st.none(),
    highest=READINGS | st.none(),
)

"""Second, independent implementation of the audit: the rules of records.

Tables and conformance vectors are read from the files of the project and compared with the hashes in the genesis.

Source: docs/spec/rules.md.
"""

import csv
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from ledgerd.audit.reference.hashes import tagged_hash
from ledgerd.audit.reference.limits import check_limits, count_call_streams
from ledgerd.audit.reference.quality import Codec, QualityTables, check_quality, divide_rounded
from ledgerd.audit.reference.streaming_sessions import check_streaming_session
from ledgerd.audit.reference.structs import CALL_RECORD, ENERGY
from ledgerd.audit.reference.wire import Refused, Unusable

DATA = Path(__file__).resolve().parent.parent.parent.parent / "ledger"
"""The folder with ``models/tables`` and ``rules/vectors``."""


@dataclass(frozen=True)
class PinnedTables:
    """The tables that the rules read. The chain names them with their hashes, so that all nodes use the same ones.

    Attributes:
        quality: properties of codecs (``codecs-1``), and how much delay impairs a call (``g107-idd-2015``).
        factors: energy use of networks (``network-1``) by (method, boundary): mW for a line, mWh for each GB, nJ for
            each bit.
        intensities: mg of CO2e for each kWh by grid zone, for each table of carbon intensities.
    """

    quality: QualityTables
    factors: Mapping[tuple[int, int], tuple[int, int, int]]
    intensities: Mapping[str, Mapping[str, int]]


def make_rules_check(pin: Any, tables: PinnedTables) -> Callable[[Any], None]:
    """Return a function that checks a record with all rules in ``pin``, and raises Refused for the first violation.

    pin: the chain's list of rule modules and tables, with versions and hashes.
    """
    modules = [(MODULES[name, version], changed) for name, version, _vectors, changed in pin.modules]
    checks = [(module.check, {**module.defaults, **dict(changed)}) for module, changed in modules]

    def check(record: Any) -> None:
        for check_module, parameters in checks:
            check_module(record, parameters, tables)

    return check


# -- call-shape --------------------------------------------------------------------------------------------------------


def _check_shape(call: Any, parameters: Mapping[str, int], tables: PinnedTables) -> None:
    setup_ms = call.setup_ms
    answer_ms = call.answer_ms
    end_ms = call.end_ms
    if end_ms < setup_ms:
        raise Refused("end_ms", "call-shape/end-before-setup")
    if answer_ms and answer_ms < setup_ms:
        raise Refused("answer_ms", "call-shape/answer-before-setup")
    if answer_ms > end_ms:
        raise Refused("answer_ms", "call-shape/answer-after-end")
    codec = tables.quality.codecs.get(call.codec)
    if codec is None:
        raise Refused("codec", "call-shape/unknown-codec")
    if codec.packet_us:
        packets = -(-1_000 * (end_ms - setup_ms) // codec.packet_us)
        drift = divide_rounded(packets * parameters["clock_drift_ppm"], 1_000_000)
        if call.packets_sent > count_call_streams(call)[0] * (packets + parameters["packet_slack"] + drift):
            raise Refused("packets_sent", "call-shape/too-many-packets")


# -- energy ------------------------------------------------------------------------------------------------------------

AVERAGE_KWH_GB = 1
METERED = 4
DEVICE_MW = {
    0: (0, 0),
    1: (500, 10_000),
    2: (500, 3_000),
    3: (50_000, 100_000),
    4: (100_000, 450_000),
    5: (500, 12_950),
    6: (17_000, 1_200_000),
    7: (5_000, 10_000),
}
"""Least and greatest power in mW by device class; the last two classes occur only in records of streams."""


def _check_energy(call: Any, parameters: Mapping[str, int], tables: PinnedTables) -> None:
    if call.energy is None:
        return
    method, boundary, device, device_mj, network, server_mj, pue, zone, intensity, table, co2_ug = call.energy
    setup_ms = call.setup_ms
    answer_ms = call.answer_ms
    end_ms = call.end_ms
    talk_ms = end_ms - answer_ms if answer_ms else 0
    total_mj = device_mj + network + divide_rounded(server_mj * pue, 1_000)
    if talk_ms and device and not total_mj:
        raise Refused("energy.device_mj", "energy/none")
    least_mw, greatest_mw = DEVICE_MW[device]
    if not least_mw * talk_ms // 1_000 <= device_mj <= -(-greatest_mw * (end_ms - setup_ms) // 1_000):
        raise Refused("energy.device_mj", "energy/device")
    if method != METERED:
        factor = tables.factors.get((method, boundary))
        if factor is None:
            raise Refused("energy.boundary", "energy/boundary")
        if network != network_mj(method, factor, call.octets_sent + call.octets_received, talk_ms):
            raise Refused("energy.network_mj", "energy/network")
    if not 1_000 <= pue <= parameters["pue_milli_max"]:
        raise Refused("energy.pue_milli", "energy/pue")
    zones = tables.intensities.get(table)
    if zones is None:
        raise Refused("energy.intensity_table", "energy/table")
    if zone not in zones:
        raise Refused("energy.grid_zone", "energy/zone")
    if intensity != zones[zone]:
        raise Refused("energy.intensity_mg_per_kwh", "energy/intensity")
    if co2_ug != divide_rounded(total_mj * intensity, 3_600_000):
        raise Refused("energy.co2_ug", "energy/co2")


def network_mj(method: int, factor: tuple[int, int, int], octets: int, talk_ms: int) -> int:
    """Return the energy in mJ that the network used for a call; ``factor``: base_mw, mwh_per_gb, nj_per_bit."""
    base_mw, mwh_per_gb, nj_per_bit = factor
    if method == AVERAGE_KWH_GB:
        return divide_rounded(octets * mwh_per_gb * 3_600, 10**9)
    return divide_rounded(8 * nj_per_bit * octets + 1_000 * base_mw * talk_ms, 10**6)


# -- levels ------------------------------------------------------------------------------------------------------------


def _check_levels(call: Any, parameters: Mapping[str, int], _tables: PinnedTables) -> None:
    levels = call.levels
    if levels is None:
        return
    if levels.rerl_db == 127:
        raise Refused("levels.rerl_db", "levels/unavailable")
    for name, level in (("signal_dbm0", levels.signal_dbm0), ("noise_dbm0", levels.noise_dbm0)):
        if level is not None and level > parameters["level_max_dbm0"]:
            raise Refused(f"levels.{name}", "levels/level")
    longest_ms = call.end_ms - call.setup_ms + parameters["duration_slack_ms"]
    for name, period in (("burst_ms", levels.burst_ms), ("gap_ms", levels.gap_ms)):
        if period is not None and period > longest_ms:
            raise Refused(f"levels.{name}", "levels/period")
    burst_ms = levels.burst_ms
    burst = levels.burst_density
    gap = levels.gap_density
    if burst_ms is not None and burst is not None and bool(burst_ms) != bool(burst):
        raise Refused("levels.burst_density", "levels/burst")
    if burst and gap is not None and gap > burst:
        raise Refused("levels.gap_density", "levels/density")
    usual_ms = levels.jitter_buffer_ms
    greatest_ms = levels.jitter_buffer_max_ms
    if usual_ms is not None and greatest_ms is not None and usual_ms > greatest_ms:
        raise Refused("levels.jitter_buffer_ms", "levels/buffer")


# -- limits ------------------------------------------------------------------------------------------------------------


def _check_limits(call: Any, parameters: Mapping[str, int], tables: PinnedTables) -> None:
    check_limits(call, parameters, tables.quality)


# -- voice-quality -----------------------------------------------------------------------------------------------------


def _check_voice(call: Any, parameters: Mapping[str, int], tables: PinnedTables) -> None:
    check_quality(call, parameters, tables.quality)


# -- streaming ---------------------------------------------------------------------------------------------------------


def _check_streaming(call: Any, parameters: Mapping[str, int], _tables: PinnedTables) -> None:
    check_streaming_session(call, parameters)


# -- modules -----------------------------------------------------------------------------------------------------------


class RuleModule(NamedTuple):
    """One version of a rule module: the tables that it needs, its default parameters, and its check of a record."""

    tables: tuple[str, ...]
    defaults: Mapping[str, int]
    check: Callable[[Any, Mapping[str, int], PinnedTables], None]


VOICE_DEFAULTS = {
    "reading_slack_ms": 1_000,
    "rtpengine_step_milli": 100,
    "mos_of_r_slack_milli": 153,
    "freeswitch_slack_milli": 10,
    "loss_slack_ppm": 10_000,
}
LIMITS_DEFAULTS = {
    "time_spare_ms": 1_000,
    "delay_ms_max": 10_000,
    "mos_spare_milli": 100,
    "freeswitch_spare_milli": 200,
    "mean_spare_milli": 400,
    "server_mw_max": 2_300_000,
}
MODULES = {
    ("call-shape", 1): RuleModule(("codecs-1",), {"packet_slack": 2, "clock_drift_ppm": 200}, _check_shape),
    ("energy", 1): RuleModule(("network-1",), {"pue_milli_max": 3_000}, _check_energy),
    ("levels", 1): RuleModule((), {"level_max_dbm0": 6, "duration_slack_ms": 1_000}, _check_levels),
    ("limits", 1): RuleModule(("codecs-1", "g107-idd-2015", "network-1"), LIMITS_DEFAULTS, _check_limits),
    ("streaming", 1): RuleModule((), {"time_slack_ms": 1_000, "mos_slack_milli": 100}, _check_streaming),
    ("voice-quality", 1): RuleModule(("codecs-1", "g107-idd-2015"), VOICE_DEFAULTS, _check_voice),
}

# -- tables ------------------------------------------------------------------------------------------------------------

NONE = "none"
LIFECYCLE = "lifecycle"
DIRECT = "direct"
CARBON = {
    "ember-2026": (LIFECYCLE, "grid_ember.csv"),
    "ember-us-2026": (LIFECYCLE, "grid_ember_us.csv"),
    "egrid-2023": (DIRECT, "grid_egrid.csv"),
    "desnz-2014": (DIRECT, "grid_desnz.csv"),
    "desnz-2023": (DIRECT, "grid_desnz.csv"),
    "desnz-2024": (DIRECT, "grid_desnz.csv"),
    "desnz-2025": (DIRECT, "grid_desnz.csv"),
}
"""Basis and file of each table of carbon intensity."""
CODEC_COLUMNS = (
    *("row", "name", "concealment", "packet_us", "ie_milli", "bpl_milli", "payload_octets", "clock_hz", "band"),
    "grade",
)
CODEC_TEXTS = {"name", "concealment", "band", "grade"}

Row = tuple[Any, ...]


def load_tables(pin: Any, carbon_basis: str, *, data: Path = DATA) -> PinnedTables:
    """Return the tables that a chain's rules read, after comparing their files with the hashes in ``pin``.

    carbon_basis: ``lifecycle`` or ``direct``. Raises Unusable if a pinned module, parameter, vector or table is
    unknown.
    """
    pinned = {}
    for table_id, table_hash in pin.tables:
        basis, columns, rows = _read_table(table_id, data)
        if basis not in {NONE, carbon_basis}:
            raise Unusable(f"table {table_id} uses the {basis} carbon basis, but the chain uses {carbon_basis}")
        if tagged_hash("table", [table_id, basis, list(columns), [list(row) for row in rows]]) != table_hash:
            raise Unusable(f"table {table_id} differs from the version that the chain uses")
        pinned[table_id] = rows
    for name, version, vectors_sha256, changed in pin.modules:
        module = MODULES.get((name, version))
        if module is None or not {key for key, _value in changed} <= set(module.defaults):
            raise Unusable(f"rule module {name} version {version} is unknown or has an unknown parameter")
        if not set(module.tables) <= set(pinned):
            raise Unusable(f"rule module {name} reads a table that is not pinned")
        if sha256(_read_vectors(name, version, data)).digest() != vectors_sha256:
            raise Unusable(
                f"rule module {name} in this release differs from the one that the chain uses. "
                "Install the ledgerd release that this chain's rules require"
            )
    return _make_tables(pinned)


def _make_tables(rows_of: Mapping[str, list[Any]]) -> PinnedTables:
    """Return the rule tables, made from the rows of their files."""
    codecs = {row[0]: Codec(row[3], row[4], row[5], row[8], row[9], row[6]) for row in rows_of.get("codecs-1", [])}
    factors = {(row[0], row[1]): (row[2], row[3], row[4]) for row in rows_of.get("network-1", [])}
    idd_milli = [row[1] for row in rows_of.get("g107-idd-2015", [])]
    intensities = {table_id: dict(rows) for table_id, rows in rows_of.items() if table_id in CARBON}
    return PinnedTables(QualityTables(codecs, idd_milli), factors, intensities)


def _read_table(table_id: str, data: Path) -> tuple[str, tuple[str, ...], list[Any]]:
    """Return a table's basis, its columns, and its rows, sorted by their first two values.

    The basis of carbon intensities is ``lifecycle`` or ``direct``, that of other tables ``none``.
    """
    folder = data / "models" / "tables"
    columns: tuple[str, ...]
    rows: list[Row]
    if table_id == "codecs-1":
        columns = CODEC_COLUMNS
        basis = NONE
        rows = [
            tuple(row[key] if key in CODEC_TEXTS else int(row[key]) if row[key] else None for key in columns)
            for row in _read_csv(folder / "codecs.csv")
        ]
    elif table_id == "g107-idd-2015":
        columns = ("ta_ms", "idd_milli")
        basis = NONE
        rows = [(int(row["ta_ms"]), int(row["idd_milli"])) for row in _read_csv(folder / "g107_idd.csv")]
    elif table_id == "network-1":
        columns = ("method", "boundary", "base_mw", "mwh_per_gb", "nj_per_bit")
        basis = NONE
        rows = [
            (*(ENERGY.fields[key].from_json(row[key]) for key in columns[:2]), *(int(row[key]) for key in columns[2:]))
            for row in _read_csv(folder / "network_factors.csv")
        ]
    elif table_id in CARBON:
        columns = ("zone", "mg_per_kwh")
        basis, name = CARBON[table_id]
        rows = [(row["zone"], int(row["mg_per_kwh"])) for row in _read_csv(folder / name) if row["table"] == table_id]
    else:
        raise Unusable(f"unknown table {table_id}")
    return basis, columns, sorted(rows, key=lambda row: row[:2])


def _read_csv(path: Path) -> list[dict[str, str]]:
    with path.open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


# -- conformance vectors -----------------------------------------------------------------------------------------------


def run_vectors(pin: Any, *, data: Path = DATA) -> int:
    """Run the published test cases of all rule modules that a chain uses; return their number.

    Raises Unusable if this implementation decides a case differently.
    """
    cases = 0
    for name, version, _vectors, _parameters in pin.modules:
        module = MODULES[name, version]
        vectors = json.loads(_read_vectors(name, version, data))
        table_ids = [*module.tables, *vectors["carbon_tables"]]
        tables = _make_tables({table_id: _read_table(table_id, data)[2] for table_id in table_ids})
        for case in vectors["cases"]:
            call = CALL_RECORD.from_json(_with_changes(vectors["base"], case["set"]))
            violated = _violated_rule(module, call, tables)
            if violated != case["expected"]:
                raise Unusable(f"{name}, {case['name']}: {violated or 'holds'}, not {case['expected'] or 'holds'}")
            cases += 1
    return cases


def _violated_rule(module: RuleModule, call: Any, tables: PinnedTables) -> str | None:
    try:
        module.check(call, module.defaults, tables)
    except Refused as refused:
        return refused.what
    return None


def _with_changes(base: dict[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of ``base`` with some values replaced, given by dotted paths."""
    changed: dict[str, Any] = json.loads(json.dumps(base))
    for path, value in changes.items():
        *parents, last = path.split(".")
        parent = changed
        for name in parents:
            parent = parent[name]
        parent[last] = value
    return changed


def _read_vectors(module: str, version: int, data: Path) -> bytes:
    return (data / "rules" / "vectors" / f"{module}-{version}.json").read_bytes()

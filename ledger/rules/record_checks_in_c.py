"""Checks ordinary call records with the C module ``ledger._records``, which does not block other threads.

The C module returns the summary of a transaction that it finds valid, and nothing for any other. Then
``ledger.state.validation`` checks the transaction in Python, and gives the reason if it is invalid. The rules in Python
are the definition: the C module must never accept a record that they refuse. Rules that members wrote are applied in
Python afterwards, to only the fields that they name.

Source: docs/adr/0035.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from functools import cache
from types import MappingProxyType, NoneType
from typing import Annotated, Any, Final, NamedTuple, get_args, get_origin, get_type_hints

from msgspec import Meta, msgpack

from ledger import merkle
from ledger.cdr import (
    AudioBand,
    CallRecord,
    DeviceClass,
    EnergyBoundary,
    EnergyMethod,
    MosKind,
    Observer,
    QualityMethod,
    Service,
)
from ledger.codec import Wire, decode_noncanonical, encode
from ledger.crypto import tagged_preimage
from ledger.models import (
    emodel,
    emodel_wide,
    energy,
    freeswitch_mos,
    media_limits,
    mos_scales,
    rtpengine10_mos,
    rtpengine13_mos,
    simplified_mos,
)
from ledger.models.tables import CODECS, INTENSITY_MG_PER_KWH, load_delay_impairments
from ledger.rules import levels, limits, mos_limits
from ledger.rules.mos_method_rules import EMODELS
from ledger.rules.written_rule_compiler import compile_for_encoded_records
from ledger.state_entries import WrittenRule
from ledger.transaction import Transaction

try:
    from ledger import _records
except ImportError:
    IS_NATIVE = False
else:
    # A module built from an older source is not used.
    IS_NATIVE = hasattr(_records, "employ")

MODULES: Final = MappingProxyType(
    {
        ("call-shape", 1): "has_call_shape",
        ("energy", 1): "has_energy",
        ("levels", 1): "has_levels",
        ("limits", 1): "has_limits",
        ("voice-quality", 1): "has_voice_quality",
    }
)
"""The rule modules that the C module implements, each with the name of its switch there."""
STREAM_MODULES: Final = frozenset({("streaming", 1)})
"""Rule modules only about streaming sessions, whose records are always checked in Python."""
PARAMETER_MAX: Final = 10**9
"""Greatest parameter for the C module, so that products stay below 128 bits."""
_decode_items: Final = msgpack.Decoder(list[bytes]).decode


class Plan(NamedTuple):
    """The rules of a chain, compiled for the functions of this module.

    Attributes:
        native: the rule modules.
        is_refused: tells whether a written rule refuses one of some encoded records; None without such rules.
    """

    native: _records.Plan
    is_refused: Callable[[Sequence[bytes]], bool] | None


def compile_rules_for_c(
    modules: Mapping[tuple[str, int], Mapping[str, int]],
    carbon_tables: Iterable[str],
    *,
    version: int,
    refusals: Sequence[WrittenRule] = (),
) -> Plan | None:
    """Compile the rules of a chain for the C module; return None if it cannot apply them.

    modules: parameters of the modules in force, by name and version. carbon_tables: ids of the chain's carbon tables.
    version: of the protocol. refusals: the written rules that refuse records.
    """
    modules = {key: own for key, own in modules.items() if key not in STREAM_MODULES}
    parameters = {name: value for own in modules.values() for name, value in own.items()}
    if not IS_NATIVE or not modules.keys() <= MODULES.keys() or max(parameters.values(), default=0) > PARAMETER_MAX:
        return None
    if modules and ("call-shape", 1) not in modules:
        # The C module relies on call times that are in order.
        return None
    constants = dict.fromkeys(_PARAMETERS, 0) | _constants() | parameters | {"version": version}
    constants |= {name: int(module in modules) for module, name in MODULES.items()}
    pinned = frozenset(carbon_tables) if ("energy", 1) in modules else {table for table, _ in INTENSITY_MG_PER_KWH}
    zones = [(table, zone, mg) for (table, zone), mg in INTENSITY_MG_PER_KWH.items() if table in pinned]
    try:
        native = _records.new_plan({name: [value] for name, value in constants.items()}, _tables_for_c(), zones)
    except ValueError:
        # The C module was built from an older source, which lacks one of them.
        return None
    return Plan(native, compile_for_encoded_records(refusals) if refusals else None)


def split_transaction(raw: bytes) -> tuple[bytes, bytes, int, int] | None:
    """Return the encoded envelope, the signature, and offset and number of the items; None if only Python can read it.

    This needs the C module: call it only if the chain's rules have a ``RuleSet.plan``.
    """
    return _records.open_transaction(raw)


def check_records_in_c(
    plan: Plan, raw: bytes, begin: int, count: int, *, root: bytes, key_prefix: bytes
) -> _records.Summary | None:
    """Check the records of a transaction, and return their summary; None if one is invalid or only Python can check it.

    begin: offset of the first record in ``raw``. root: the Merkle root that the records must have.
    key_prefix: the result of ``ledger.cdr.record_key_prefix``, from which the record keys are computed.
    """
    summary = _records.summary(plan.native, raw, begin, count, root, key_prefix)
    return None if summary is None or _is_refused(plan, raw, begin, count) else summary


def _is_refused(plan: Plan, raw: bytes, begin: int, count: int) -> bool:
    """Return whether a written rule refuses one of the records from ``begin`` on, which the C module found valid."""
    return plan.is_refused is not None and plan.is_refused(_decode_items(b"\xdd" + count.to_bytes(4) + raw[begin:]))


def check_short_transactions(plan: Plan, raws: list[bytes]) -> list[_records.Looked | None]:
    """Check several short transactions of call records in C.

    Return for each the encoded envelope, the signature, the tx id, the number of records and their summary.

    None stands for a transaction that is invalid, or that only Python can check.
    """
    if not hasattr(_records, "summaries"):
        # Built from an older source.
        return [None] * len(raws)
    results = _records.summaries(plan.native, raws, tagged_preimage("tx", b""), tagged_preimage("record", b"\x93"))
    if plan.is_refused is None:
        return results
    return [
        None if result is None or plan.is_refused(decode_noncanonical(raw, Transaction).items) else result
        for raw, result in zip(raws, results, strict=True)
    ]


def find_transaction_ids(raws: Sequence[bytes]) -> list[bytes | None]:
    """Return the id of each encoded transaction; None for one that only Python can decode."""
    if not IS_NATIVE or not hasattr(_records, "ids"):
        return [None] * len(raws)
    return _records.ids([*raws], tagged_preimage("tx", b""))


def encode_csv_rows(
    plan: Plan,
    names: tuple[tuple[bytes, ...], ...],
    raws: list[bytes | None],
    ids: list[bytes],
    bitmaps: list[bytes],
    *,
    begin: int,
    position: int,
) -> tuple[bytes, int, int]:
    """Encode the records of final transactions as lines of CSV, with the columns of the node's table of records.

    Begins with the transaction at index ``begin``, and stops at the first one that only Python can read. Returns the
    CSV rows, the index at which it stopped, and the number that the next row has in the table.

    names: for each column with an enumeration, the names by value. bitmaps: mark the duplicate records of each
    transaction. position: the number that the first row has in the table.
    """
    if not hasattr(_records, "rows"):
        # Built from an older source.
        return b"", begin, position
    return _records.rows(plan.native, names, raws, ids, bitmaps, begin, position)


def start_record_check(
    plan: Plan, raw: bytes, begin: int, count: int, *, root: bytes, key_prefix: bytes
) -> Callable[[], _records.Summary | None]:
    """Start to check the records of a transaction in a worker thread; return a function that waits for their summary.

    If no worker has begun by the time that the returned function is called, that function checks the records itself.
    Arguments: see ``check_records_in_c``.
    """
    running = _records.begin(plan.native, raw, begin, count, root, key_prefix)

    def finish() -> _records.Summary | None:
        summary = _records.finish(running)
        return None if summary is None or _is_refused(plan, raw, begin, count) else summary

    return finish


def start_workers(count: int) -> int:
    """Start worker threads until there are at least ``count``; return how many there are, 0 without the C module."""
    return _records.employ(count) if IS_NATIVE else 0


def accepts_record(plan: Plan, record: bytes) -> bool:
    """Return whether the C module finds one encoded record valid; False also if only Python can check the record."""
    raw = encode([record])[1:]
    return check_records_in_c(plan, raw, 0, 1, root=merkle.leaf_hash(record), key_prefix=b"") is not None


_PARAMETERS: Final = (
    "packet_slack",
    "clock_drift_ppm",
    "pue_milli_max",
    "level_max_dbm0",
    "duration_slack_ms",
    "reading_slack_ms",
    "rtpengine_step_milli",
    "mos_of_r_slack_milli",
    "freeswitch_slack_milli",
    "loss_slack_ppm",
    "time_spare_ms",
    "delay_ms_max",
    "mos_spare_milli",
    "freeswitch_spare_milli",
    "mean_spare_milli",
    "server_mw_max",
)


def _constants() -> dict[str, int]:
    return {
        "g107": QualityMethod.G107,
        "rtpengine_10": QualityMethod.RTPENGINE_10,
        "rtpengine_13": QualityMethod.RTPENGINE_13,
        "freeswitch": QualityMethod.FREESWITCH,
        "rfc3611": QualityMethod.RFC3611,
        "measured": QualityMethod.MEASURED,
        "simplified": QualityMethod.SIMPLIFIED,
        "simplified_r0_milli": simplified_mos.R0_MILLI,
        "narrowband": AudioBand.NARROWBAND,
        "fullband": AudioBand.FULLBAND,
        "caller": Observer.CALLER,
        "callee": Observer.CALLEE,
        "no_device": DeviceClass.NONE,
        "metered": EnergyMethod.METERED,
        "emergency": Service.EMERGENCY,
        "pue_milli_min": energy.PUE_MILLI_MIN,
        "unavailable": levels.UNAVAILABLE,
        "echo_loss_db_max": limits.ECHO_LOSS_DB_MAX,
        "conversational": MosKind.CQ,
        "latest_cost_milli": mos_limits.LATEST_COST_MILLI,
        "packets_per_ms_max": media_limits.PACKETS_PER_MS_MAX,
        "packet_octets_max": media_limits.PACKET_OCTETS_MAX,
        "r0_milli": emodel.R0_MILLI,
        "ie_milli_max": emodel.IE_MILLI_MAX,
        "one_way_us_max": emodel.ONE_WAY_US_MAX,
        "r_milli_max": emodel.R_MILLI_MAX,
        "freeswitch_mos_max": freeswitch_mos.MOS_MILLI_MAX,
        "rtpengine_10_mos_max": rtpengine10_mos.MOS_MILLI_MAX,
        "rtpengine_13_mos_max": rtpengine13_mos.MOS_MILLI_MAX,
        "rtpengine_13_fullband_mos_max": rtpengine13_mos.FULLBAND_MOS_MILLI_MAX,
        "fullband_r0_milli": emodel_wide.FULLBAND.r0_milli,
        "fullband_idd_percent": emodel_wide.FULLBAND.idd_percent,
        "fullband_r_percent": emodel_wide.FULLBAND.r_percent,
    }


@cache
def _tables_for_c() -> dict[str, list[int]]:
    """Return the tables for the C module by name, each as a list of integers.

    A table with a value for each member of an enumeration also has one for 0, which may be no member.
    """
    bounds = list(integer_fields_of(CallRecord))
    if tuple(name for name, _ in bounds) != _records.FIELDS:
        raise ValueError("the C extension's record fields do not match CallRecord")
    idd_milli = list(load_delay_impairments())
    assert idd_milli == sorted(idd_milli), "the impairment must not decrease with delay"
    g107 = EMODELS[0]
    codecs = [
        (
            *(row, codec.packet_us, *g107.impairments.get(row, (0, 0)), g107.ceilings_milli.get(row, 0)),
            media_limits.PAYLOAD_OCTETS_MAX[row],
        )
        for row, codec in CODECS.items()
    ]
    network = [0] * 3 * CLASSES * CLASSES
    for (method, boundary), factor in energy.NETWORK_COEFFICIENTS.items():
        place = 3 * (CLASSES * method + boundary)
        network[place : place + 3] = factor
    return {
        "bounds": [number for _, bound in bounds for number in bound],
        "codecs": [number for codec in codecs for number in codec],
        "mos_max": [0, *(mos_scales.MOS_MILLI_MAX[band] for band in AudioBand)],
        "r_percent": [100, *(mos_scales.R_PERCENT[band] for band in AudioBand)],
        "metered_max": [0, 0, *(number for boundary in EnergyBoundary for number in energy.METERED_MAX[boundary])],
        "r_max": [0, *(mos_scales.R_MILLI_MAX[band] for band in AudioBand)],
        "power_mw": [number for device in DeviceClass for number in energy.DEVICE_POWER_MW[device]],
        "network": network,
        "idd_milli": idd_milli,
        "fullband_ie_milli": [
            emodel_wide.ie_eff_milli(
                emodel_wide.FULLBAND, rtpengine13_mos.OPUS_IE_MILLI, rtpengine13_mos.OPUS_BPL_MILLI, percent, 100
            )
            for percent in range(101)
        ],
        "tenths_q": list(rtpengine10_mos.STEPS_Q),
    }


CLASSES: Final = 16
"""Greater than each value of the enumerations in a record; tables for the C module have this many places for each."""


def integer_fields_of(kind: type[Wire], path: str = "") -> Iterator[tuple[str, tuple[int, int, int]]]:
    """Yield each integer field of a type: its path, its minimum and maximum, and whether it may be null."""
    hints = get_type_hints(kind, include_extras=True)
    for name in kind.__struct_fields__:
        options: tuple[Any, ...] = get_args(hints[name])
        is_nullable = NoneType in options
        hint = options[0] if is_nullable else hints[name]
        if isinstance(hint, type) and issubclass(hint, Wire):
            yield from integer_fields_of(hint, f"{path}{name}.")
        elif isinstance(hint, type) and issubclass(hint, IntEnum):
            assert len(hint) == max(hint) - min(hint) + 1, f"{hint.__name__} has a gap"
            yield path + name, (int(min(hint)), int(max(hint)), is_nullable)
        elif get_origin(hint) is Annotated and get_args(hint)[0] is int:
            metas = [meta for meta in get_args(hint)[1:] if isinstance(meta, Meta)]
            least = max(int(meta.ge) for meta in metas if meta.ge is not None)
            most = min(int(meta.le) for meta in metas if meta.le is not None)
            yield path + name, (least, most, is_nullable)

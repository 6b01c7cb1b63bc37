"""Describes a call in words and everyday units, as its page in the explorer does.

Source: docs/reference/quality.md.
"""

from collections.abc import Mapping
from typing import Any, Final

from ledger.models.rounding import divide_half_up
from ledgerd.cli.common.formatting import format_energy, format_mos, format_time, mos_of_record

ALL_LOST_PPM: Final = 1_000_000
ONE_WAY_PPM: Final = 950_000
_SIDES: Final = {"caller": "the caller", "callee": "the callee", "both": "both sides"}


def summarise_call(record: Mapping[str, Any]) -> dict[str, str]:
    """Return the times, the outcome, the quality and the energy of a record, as the API gives it."""
    answer_ms = record["answer_ms"]
    ringing = _seconds(answer_ms - record["setup_ms"])
    outcome = f"answered, {_seconds(record['end_ms'] - answer_ms)} of talk" if answer_ms else "not answered"
    codes = [f"SIP {record['sip_code']}"] if record["sip_code"] else []
    codes += [f"Q.850 cause {record['q850_cause']}"] if record["q850_cause"] else []
    return {
        "set up": format_time(record["setup_ms"]),
        "answered": f"{format_time(answer_ms)}, after {ringing}" if answer_ms else "never",
        "ended": format_time(record["end_ms"]),
        "outcome": outcome + (f" ({', '.join(codes)})" if codes else ""),
        "released by": record["released_by"],
        **describe_quality(record),
        "energy": describe_energy(record["energy"]),
    }


def describe_quality(record: Mapping[str, Any]) -> dict[str, str]:
    """Return the MOS of a record and, for a call, its cause and the side that heard it."""
    rating = mos_of_record(record)
    if rating is None:
        return {"MOS": "not measured"}
    method, mos_milli = rating
    quality = record["quality"]
    if quality is None:
        return {"MOS": f"{format_mos(mos_milli)} ({method})"}
    facts = {
        "MOS": f"{format_mos(mos_milli)} ({quality['kind'].upper()}, {quality['band']}, {method})",
        "cause": "; ".join(filter(None, [_describe_fault(quality), _network_figures(quality["mean"])])),
        "heard by": _SIDES.get(quality["observer"], f"not known (measured by: {quality['observer']})"),
    }
    if (worst := quality["worst"]) is not None:
        moment = f"{_seconds(worst['at_ms'])} after setup"
        facts["worst moment"] = f"MOS {format_mos(worst['mos_milli'])}, {moment}: {_network_figures(worst)}"
    return facts


def describe_energy(energy: Mapping[str, Any] | None) -> str:
    """Return the energy and the CO2e of a record."""
    if energy is None:
        return "not recorded"
    server_mj = divide_half_up(energy["server_mj"] * energy["pue_milli"], 1_000)
    return ", ".join(format_energy({**energy, "server_mj": server_mj}))


def _describe_fault(quality: Mapping[str, Any]) -> str:
    worst = quality["worst"]
    if worst is None or worst["loss_ppm"] != ALL_LOST_PPM:
        return ""
    if quality["mean"]["loss_ppm"] >= ONE_WAY_PPM and quality["observer"] != "both":
        return f"one-way audio: none was seen to reach {_SIDES.get(quality['observer'], 'one side')}"
    return f"dead air: the audio stopped {_seconds(worst['at_ms'])} after setup"


def _network_figures(reading: Mapping[str, int]) -> str:
    # A record has zeros for the figures that its CDR lacks.
    if not (reading["loss_ppm"] or reading["jitter_us"] or reading["rtt_us"]):
        return "no loss, jitter or delay was reported"
    round_trip = f"{reading['rtt_us'] / 1_000:g} ms" if reading["rtt_us"] else "not measured"
    return (
        f"loss {reading['loss_ppm'] / 10_000:g} %, jitter {reading['jitter_us'] / 1_000:g} ms, round trip {round_trip}"
    )


def _seconds(duration_ms: int) -> str:
    return f"{max(duration_ms, 0) / 1_000:,.1f} s"

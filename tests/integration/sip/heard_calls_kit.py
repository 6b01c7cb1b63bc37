"""Generates calls of known quality, and judges their records."""

import asyncio
import random
import re
import secrets
import subprocess
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path

from ledger.cdr import CallRecord, QualityMethod
from ledger.models.tables import CODECS as CODEC_ROWS
from ledgerd.cli.agent.cdr_trial import ConvertedCall, TrialResult
from tests.integration.proxy_kit import Place

# isort: split
from siplab.programs import program
from siplab.scripted_audio import CODECS, AudioScript, Span
from siplab.scripted_calls import CallScript, HeardCall, place_baresip_call, place_call

FAIR_MILLI = 3_600
GOOD_PERCENT_MAX = 1
BAD_PERCENT_MIN = 12
CALL_GAP_S = 0.1
STOPS_WITH_RTCP = "audio stops, but RTCP continues"
ONE_WAY_BEYOND_RELAY = "one-way audio beyond the relay"


def generate_calls(seed: int) -> dict[str, CallScript]:
    """Return a call of each kind, by name. The seed draws the codec, the affected side, the losses and the times."""
    chance = random.Random(seed)
    talk_s = 22 if seed == 1 else chance.choice((30, 40))
    report_s = 2.5 if seed == 1 else chance.choice((2.5, 5))

    def call(one: AudioScript | None = None, other: AudioScript | None = None, **options: object) -> CallScript:
        sides = [one or AudioScript(), other or AudioScript()]
        chance.shuffle(sides)
        drawn = CallScript(
            *sides,
            codec=chance.choice(CODECS),
            talk_s=talk_s,
            report_s=report_s,
            is_muxed=chance.random() < 0.25,
            is_ended_by_callee=chance.random() < 0.5,
        )
        return replace(drawn, **options)

    def loss(*percents: float) -> AudioScript:
        return AudioScript(**{chance.choice(("loss_before_percent", "loss_after_percent")): chance.choice(percents)})

    def any_loss() -> AudioScript:
        return loss(0.5, 14, 20)

    early_s = chance.uniform(4, 5)
    # rtpengine has a MOS only after two reports from each side.
    reported_s = 2.6 * report_s
    late_s = 0.8 * talk_s
    slight = loss(0.5, 1)
    no_audio = AudioScript(loss_before_percent=100)
    keys = AudioScript(keys=Span(talk_s - 4))
    # A phone behind NAT that begins to talk a little later, so that the relay's first 15 packets miss it.
    behind_nat = AudioScript(is_behind_nat=True, silent=Span(0, 0.3))
    return {
        "clean": call(),
        "slight loss": call(slight, slight),
        "loss before the relay": call(AudioScript(loss_before_percent=chance.choice((12.5, 15, 25)))),
        "loss after the relay": call(AudioScript(loss_after_percent=chance.choice((12.5, 15, 25)))),
        "heavy loss": call(loss(30, 40, 60)),
        "outage": call(AudioScript(outage=Span(early_s, early_s + talk_s / 3))),
        "audio stops": call(AudioScript(outage=Span(early_s))),
        "one-way audio": call(no_audio, is_muxed=False),
        "new source": call(AudioScript(new_source_s=late_s)),
        "loss, then a new listener": call(
            AudioScript(loss_after_percent=25, lossy=Span(0, late_s), new_source_s=late_s)
        ),
        "loss, then a new speaker": call(
            AudioScript(loss_before_percent=25, lossy=Span(0, late_s), new_source_s=late_s)
        ),
        "loss, then two new sources": call(
            AudioScript(loss_after_percent=25, lossy=Span(0, late_s), new_source_s=late_s),
            AudioScript(new_source_s=late_s),
        ),
        "hold and resume": call(hold=Span(early_s, talk_s / 2), hold_mode=chance.choice(("sendonly", "inactive"))),
        "ends on hold": call(hold=Span(reported_s), hold_mode="sendonly"),
        "ends on hold by address": call(hold=Span(reported_s), hold_mode="0.0.0.0"),
        "silence suppression": call(AudioScript(suppresses_silence=True), AudioScript(suppresses_silence=True)),
        "mute or voicemail": call(AudioScript(silent=Span(reported_s))),
        "fax": call(fax_s=reported_s, codec=CODECS[0]),
        "fork": call(is_forked=True),
        "fork with loss": call(loss(14, 20), is_forked=True),
        "video first": call(any_loss(), video="first"),
        "video second": call(any_loss(), video="second"),
        "video declined": call(any_loss(), video="declined"),
        "late offer": call(any_loss(), is_late_offer=True),
        STOPS_WITH_RTCP: call(AudioScript(loss_before_percent=100, lossy=Span(early_s))),
        ONE_WAY_BEYOND_RELAY: call(AudioScript(loss_after_percent=100)),
        "key presses": call(keys),
        "key presses beside the audio": call(replace(keys, has_audio_during_keys=True)),
        "key presses to a silent menu": call(keys, AudioScript(silent=Span(reported_s))),
        "key presses with slight loss": call(replace(keys, loss_after_percent=1)),
        "key presses with loss": call(replace(keys, loss_after_percent=20)),
        "key presses into dead air": call(
            AudioScript(keys=Span(early_s, early_s + 3)), AudioScript(outage=Span(early_s))
        ),
        "NAT": call(behind_nat),
        "NAT with loss": call(behind_nat, loss(14, 20)),
        "first audio line refused": call(offers_srtp=True),
        "first audio line refused, with loss": call(loss(14, 20), offers_srtp=True),
        "first audio line refused, one-way": call(no_audio, offers_srtp=True, is_muxed=False),
        "baresip": call(is_from_baresip=True, codec=CODECS[0], is_muxed=False),
    }


def own_places() -> tuple[Place, Place]:
    """Return loopback addresses for callers and callees, which no other test uses."""
    network = f"127.{100 + secrets.randbelow(100)}.{secrets.randbelow(256)}"
    return Place(f"{network}.1"), Place(f"{network}.2")


async def place_calls(
    proxy: tuple[str, int], places: tuple[Place, Place], scripts: Mapping[str, CallScript], folder: Path
) -> dict[str, HeardCall]:
    """Make all calls at about the same time. folder: for the files of baresip."""

    async def place_later(index: int, script: CallScript) -> HeardCall:
        await asyncio.sleep(index * CALL_GAP_S)
        if script.is_from_baresip:
            return await place_baresip_call(proxy, places, script, folder)
        return await place_call(proxy, places, script)

    heard = await asyncio.gather(*(place_later(index, script) for index, script in enumerate(scripts.values())))
    return dict(zip(scripts, heard, strict=True))


def rtpengine_release() -> tuple[int, int]:
    version = subprocess.run([program("rtpengine"), "--version"], capture_output=True, text=True, check=False)
    major, minor = re.search(r"(\d+)\.(\d+)", version.stdout + version.stderr).groups()
    return int(major), int(minor)


def records_by_call_id(results: Iterable[TrialResult]) -> dict[str, CallRecord]:
    return {result.private["call_id"]: result.record for result in results if isinstance(result, ConvertedCall)}


def find_faults(
    records: Mapping[str, CallRecord],
    scripts: Mapping[str, CallScript],
    heard: Mapping[str, HeardCall],
) -> dict[str, str]:
    """Return what is wrong with each call's record, by the name of the call."""
    faults = {name: _find_fault(records.get(heard[name].call_id), scripts[name], heard[name]) for name in scripts}
    return {name: fault for name, fault in faults.items() if fault}


def without_relay_limits(faults: Mapping[str, str]) -> dict[str, str]:
    """Leave out the faults in docs/reference/quality.md, "Limits of the relay"."""
    unseen = {STOPS_WITH_RTCP, ONE_WAY_BEYOND_RELAY}
    faults = {name: fault for name, fault in faults.items() if not (name in unseen and "MOS" in fault)}
    may_lack_mos = {"fork", "fork with loss"} if rtpengine_release() < (11, 0) else set()
    return {name: fault for name, fault in faults.items() if not (name in may_lack_mos and fault.startswith("no MOS"))}


def relay_method() -> QualityMethod:
    return QualityMethod.RTPENGINE_13 if rtpengine_release() >= (13, 1) else QualityMethod.RTPENGINE_10


def _find_fault(record: CallRecord | None, script: CallScript, heard: HeardCall) -> str:
    """Return what is wrong with a call's record; empty if nothing is."""
    if record is None:
        return "no record"
    codec = CODEC_ROWS[record.codec].name
    if not codec.upper().startswith(script.codec.name.upper()):
        return f"codec {codec} instead of {script.codec.name}"
    missed_percent = max(heard.caller_missed_percent, heard.callee_missed_percent)
    assert not GOOD_PERCENT_MAX < round(missed_percent, 1) < BAD_PERCENT_MIN, (script, heard)
    if record.quality is None:
        return f"no MOS for {missed_percent:.1f} % loss"
    mos_milli = record.quality.mean.mos_milli
    if (mos_milli < FAIR_MILLI) != (missed_percent >= BAD_PERCENT_MIN):
        return f"MOS {mos_milli / 1000} for {missed_percent:.1f} % loss"
    return ""

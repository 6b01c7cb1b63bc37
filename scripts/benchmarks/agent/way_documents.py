"""CDRs of every platform, for the whole way: one made-up stretch of traffic, written down as each platform does.

About half of the calls are answered, most of these have quality where the platform measures any, and the numbers are
those of many subscribers.
"""

import csv
import io
import struct
import time
from collections.abc import Callable, Sequence
from random import Random
from typing import Final, NamedTuple

import msgspec
from demos.day import documents as day_documents
from harness.synthetic_records import Traffic, generate_records

from ledger.cdr import CallRecord, ReleasedBy
from ledger.util.time_units import HOUR_MS

SUBSCRIBERS: Final = 250_000
"""Who calls, and who is called, in the busiest hour."""
SPREAD_MS: Final = HOUR_MS
"""The calls end within an hour, which is over when they are posted."""
AGE_MS: Final = 4 * SPREAD_MS
SEED: Final = 13

_encode = msgspec.json.Encoder().encode
_DAY_PLATFORMS: Final = {"kamailio": 0, "freeswitch": 1, "asterisk-json": 2}


class Platform(NamedTuple):
    """How a platform hands in its CDRs."""

    name: str
    """The last part of the path that it posts to."""
    media_type: str
    join: Callable[[Sequence[bytes]], bytes]
    """Makes one body of many documents."""


def _array(documents: Sequence[bytes]) -> bytes:
    return b"[" + b",".join(documents) + b"]"


def _lines(documents: Sequence[bytes]) -> bytes:
    return b"\n".join(documents) + b"\n"


def _cucm_file(documents: Sequence[bytes]) -> bytes:
    return _row(_CUCM_COLUMNS) + b"\n" + _row(["INTEGER"] * len(_CUCM_COLUMNS)) + b"\n" + _lines(documents)


PLATFORMS: Final = (
    Platform("kamailio", "application/json", _array),
    Platform("freeswitch", "application/json", _array),
    Platform("opensips", "application/json", _array),
    Platform("asterisk", "text/csv", _lines),
    Platform("asterisk-json", "application/json", _array),
    Platform("cucm-cdr", "text/csv", _cucm_file),
    Platform("3cx", "text/csv", _lines),
)

SOURCES: Final = """
[sources.asterisk]
timezone = "UTC"
[sources.cucm-cdr]
join_wait_s = 0
[sources.mapped.3cx]
preset = "3cx"
timezone = "UTC"
"""
"""What the agent's configuration says of them."""


def make_documents(platform: str, count: int) -> list[bytes]:
    """Return ``count`` CDRs, each of a call of its own, that ended some hours ago."""
    start_ms = time.time_ns() // 1_000_000 - AGE_MS
    records = generate_records(Traffic(SEED, start_ms, calls_per_hour=count))
    chance = Random(SEED)  # noqa: S311 - made-up traffic, no secret
    return [_document(platform, next(records), number, chance) for number in range(count)]


def _document(platform: str, record: CallRecord, number: int, chance: Random) -> bytes:
    call_id = f"{chance.getrandbits(64):016x}-{number}@sbc.example"
    # Behind +883 2 and +883 3 these are numbers of nobody.
    caller, callee = (f"+883{side}{chance.randrange(SUBSCRIBERS):08d}" for side in (2, 3))
    if platform in _DAY_PLATFORMS:
        write = day_documents.WRITERS[_DAY_PLATFORMS[platform]]
        return write(record, call_id, chance, (caller, callee)).body
    return _WRITERS[platform](record, call_id, caller, callee)


# -- what a proxy mirrors ------------------------------------------------------------------------------------------

_MESSAGES: Final = (
    ("INVITE sip:{callee}@carrier.example SIP/2.0", "near", "1 INVITE", ""),
    ("SIP/2.0 100 Trying", "near", "1 INVITE", ""),
    ("INVITE sip:{callee}@192.0.2.9 SIP/2.0", "out", "1 INVITE", ""),
    ("SIP/2.0 180 Ringing", "out", "1 INVITE", "b"),
    ("SIP/2.0 180 Ringing", "near", "1 INVITE", "b"),
    ("SIP/2.0 200 OK", "out", "1 INVITE", "b"),
    ("SIP/2.0 200 OK", "near", "1 INVITE", "b"),
    ("ACK sip:{callee}@192.0.2.9 SIP/2.0", "ack", "1 ACK", "b"),
    ("ACK sip:{callee}@192.0.2.9 SIP/2.0", "ack2", "1 ACK", "b"),
    ("BYE sip:{callee}@192.0.2.9 SIP/2.0", "bye", "2 BYE", "b"),
    ("BYE sip:{callee}@192.0.2.9 SIP/2.0", "bye2", "2 BYE", "b"),
    ("SIP/2.0 200 OK", "bye2", "2 BYE", "b"),
    ("SIP/2.0 200 OK", "bye", "2 BYE", "b"),
)
"""Of a call: first line, transaction, CSeq, and the callee's tag."""
MESSAGES_PER_CALL: Final = len(_MESSAGES)
_SDP: Final = (
    "v=0\r\no=- 1 1 IN IP4 192.0.2.8\r\ns=-\r\nc=IN IP4 192.0.2.{host}\r\nt=0 0\r\nm=audio {port} RTP/AVP 8 0 101\r\n"
)


def make_hep_packets(calls: int) -> list[bytes]:
    """Return the HEP packets of ``calls`` calls through a proxy, a hundred calls at a time."""
    now_ms = time.time_ns() // 1_000_000 - SPREAD_MS
    packets = []
    for first in range(0, calls, 100):
        for step, message in enumerate(_MESSAGES):
            packets += [
                _hep_packet(message, number, now_ms + 10 * first + 1000 * step)
                for number in range(first, min(first + 100, calls))
            ]
    return packets


def sip_messages(number: int, caller: bytes, proxy: bytes, callee: bytes) -> list[tuple[bytes, bytes, bytes]]:
    """Return source address, destination address and text of each SIP message of a call through a proxy."""
    return [_sip_message(message, number, (caller, proxy, callee)) for message in _MESSAGES]


def _sip_message(
    message: tuple[str, str, str, str], number: int, addresses: tuple[bytes, bytes, bytes]
) -> tuple[bytes, bytes, bytes]:
    start, transaction, cseq, to_tag = message
    caller, callee = (f"+883{side}{number % SUBSCRIBERS:08d}" for side in (2, 3))
    call_id = f"{number}-{SEED}@sbc.example"
    sdp = _SDP.format(host=9 if start.startswith("SIP/") else 7, port=20_000 + 2 * (number % 20_000))
    body = sdp if cseq == "1 INVITE" and "100" not in start and "180" not in start else ""
    lines = [
        start.format(callee=callee),
        f"Via: SIP/2.0/UDP 192.0.2.8:5060;branch=z9hG4bK{number}{transaction};rport",
        *([f"Via: SIP/2.0/UDP 192.0.2.7:5060;branch=z9hG4bK{number}near"] if "near" not in transaction else []),
        "Record-Route: <sip:192.0.2.8;lr;ftag=a>",
        f"From: <sip:{caller}@carrier.example>;tag=a{number}",
        f"To: <sip:{callee}@carrier.example>{f';tag=b{number}' if to_tag else ''}",
        f"Call-ID: {call_id}",
        f"CSeq: {cseq}",
        "Max-Forwards: 70",
        "Contact: <sip:192.0.2.7:5060>",
        "User-Agent: carrier 1.0",
        "Allow: INVITE, ACK, BYE, CANCEL, OPTIONS, UPDATE",
        f"Content-Length: {len(body)}",
    ]
    caller_ip, proxy_ip, callee_ip = addresses
    hop = (proxy_ip, callee_ip) if transaction in {"out", "ack2", "bye2"} else (caller_ip, proxy_ip)
    source, destination = hop[::-1] if start.startswith("SIP/") else hop
    return source, destination, ("\r\n".join(lines) + "\r\n\r\n" + body).encode()


def _hep_packet(message: tuple[str, str, str, str], number: int, time_ms: int) -> bytes:
    # The proxy is the sender itself, on loopback.
    addresses = bytes([192, 0, 2, 7]), bytes([127, 0, 0, 1]), bytes([192, 0, 2, 9])
    source, destination, text = _sip_message(message, number, addresses)
    values = {
        1: b"\2",
        2: b"\x11",
        3: source,
        4: destination,
        7: struct.pack(">H", 5060),
        8: struct.pack(">H", 5060),
        9: struct.pack(">I", time_ms // 1000),
        10: struct.pack(">I", time_ms % 1000 * 1000),
        11: b"\1",
        12: struct.pack(">I", 1),
        17: f"{number}-{SEED}@sbc.example".encode(),
        15: text,
    }
    chunks = b"".join(struct.pack(">HHH", 0, kind, len(value) + 6) + value for kind, value in values.items())
    return b"HEP3" + struct.pack(">H", len(chunks) + 6) + chunks


# -- what the platforms write --------------------------------------------------------------------------------------


def _opensips(record: CallRecord, call_id: str, caller: str, callee: str) -> bytes:
    """Return an ``E_ACC_CDR`` event, or ``E_ACC_MISSED_EVENT`` where nobody answered."""
    is_answered = record.answer_ms > 0
    from_tag, to_tag = call_id[:10], call_id[4:14]
    event: dict[str, object] = {
        "method": "INVITE",
        "from_tag": from_tag,
        "to_tag": to_tag,
        "callid": call_id,
        "sip_code": str(record.sip_code),
        "sip_reason": "OK" if is_answered else "Failed",
        "time": (record.answer_ms or record.end_ms) // 1000,
        "from": f"sip:{caller}@carrier.example",
        "to": f"sip:{callee}@carrier.example",
        "src_ip": "192.0.2.17",
        "cseq": "103",
        "bye_from": {ReleasedBy.CALLER: from_tag, ReleasedBy.CALLEE: to_tag}.get(record.released_by),
        "reason": f'Q.850;cause={record.q850_cause};text="made up"',
        "codec": "PCMA/8000" if is_answered else None,
        "setuptime": ((record.answer_ms or record.end_ms) - record.setup_ms) // 1000,
        "created": record.setup_ms // 1000,
    }
    if is_answered:
        talk_ms = record.end_ms - record.answer_ms
        event |= {"duration": -(-talk_ms // 1000), "ms_duration": talk_ms}
        event |= {"mos_avg": "43", "mos_min": "41", "mos_min_at": "0", "mos_max": "44", "mos_max_at": "0"}
        event |= {"jitter_avg": "2", "rtt_avg": "24184", "loss_avg": "0"}
        event |= {} if event["bye_from"] else {"last_seen": str(record.end_ms // 1000)}
    name = "E_ACC_CDR" if is_answered else "E_ACC_MISSED_EVENT"
    return _encode({"jsonrpc": "2.0", "method": name, "params": event})


_DISPOSITIONS: Final = {200: "ANSWERED", 486: "BUSY", 480: "NO ANSWER", 487: "NO ANSWER"}


def _asterisk(record: CallRecord, call_id: str, caller: str, callee: str) -> bytes:
    """Return a row of ``Master.csv``."""
    start, answer, end = (_clock(time_ms, "-") for time_ms in (record.setup_ms, record.answer_ms, record.end_ms))
    durations = (
        (record.end_ms - begun_ms) // 1000 if begun_ms else 0 for begun_ms in (record.setup_ms, record.answer_ms)
    )
    # Each call has channels of its own.
    channels = f"PJSIP/carrier-a-{call_id[:8]}", f"PJSIP/carrier-b-{call_id[8:16]}"
    disposition = _DISPOSITIONS.get(record.sip_code, "FAILED")
    row = ["", caller, callee, "from-trunk", f'"" <{caller}>', *channels, "Dial", f"PJSIP/{callee}@carrier-b,60"]
    return _row([*row, start, answer, end, *durations, disposition, "DOCUMENTATION", call_id, "", "", call_id, 41])


_CUCM_COLUMNS: Final = (
    *("cdrRecordType", "globalCallID_callManagerId", "globalCallID_callId", "origLegCallIdentifier"),
    *("dateTimeOrigination", "origIpAddr", "callingPartyNumber", "origCause_value", "origMediaCap_payloadCapability"),
    *("destLegIdentifier", "destIpAddr", "originalCalledPartyNumber", "finalCalledPartyNumber", "destCause_value"),
    *(
        "destMediaCap_payloadCapability",
        "dateTimeConnect",
        "dateTimeDisconnect",
        "pkid",
        "duration",
        "globalCallId_ClusterID",
    ),
)


def _cucm(record: CallRecord, call_id: str, caller: str, callee: str) -> bytes:
    """Return a row of a CDR file; Cisco's own has a hundred columns more, most of them empty."""
    number = int(call_id.partition("-")[2].partition("@")[0]) + 1
    start_s, answer_s, end_s = (time_ms // 1000 for time_ms in (record.setup_ms, record.answer_ms, record.end_ms))
    talk_s = end_s - answer_s if answer_s else 0
    legs = 2 * number + 1, 2 * number + 2
    row = [1, 1, number, legs[0], start_s, 285_212_864, caller, record.q850_cause, 4, legs[1], 301_990_080, callee]
    return _row([*row, callee, 0, 4, answer_s, end_s, call_id, talk_s, "StandAloneCluster"])


def _three_cx(record: CallRecord, call_id: str, caller: str, callee: str) -> bytes:
    """Return a line of 3CX's log, which quotes nothing."""
    start, answer, end = (_clock(time_ms, "/") for time_ms in (record.setup_ms, record.answer_ms, record.end_ms))
    call, _, _ = call_id.partition("@")
    fields = [
        f"Call {call[17:]}",
        call,
        "",
        start,
        answer,
        end,
        "TerminatedBySrc",
        caller,
        "Ext.960",
        "10021",
        "960",
        callee,
    ]
    return ",".join([*fields, "", "", "", "", "", "", "", f"Chain: {caller};Ext.960;"]).encode()


_WRITERS: Final = {"opensips": _opensips, "asterisk": _asterisk, "cucm-cdr": _cucm, "3cx": _three_cx}


def _clock(time_ms: int, separator: str) -> str:
    if not time_ms:
        return ""
    return time.strftime(f"%Y{separator}%m{separator}%d %H:%M:%S", time.gmtime(time_ms // 1000))


def _row(values: Sequence[object]) -> bytes:
    output = io.StringIO()
    csv.writer(output, quoting=csv.QUOTE_NONNUMERIC, lineterminator="").writerow(values)
    return output.getvalue().encode()

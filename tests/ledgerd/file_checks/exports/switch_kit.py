"""Writes the same transit calls as each switch does, by the positions and names in its public field list."""

import csv
import io
import random
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

CUSTOMER, FIRST, SUPPLIER = "192.0.2.10", "203.0.113.40", "203.0.113.50"
TRUNKS = {CUSTOMER: "FROM_GAMMA", FIRST: "TO_DELTA", SUPPLIER: "TO_BETA"}
POST_DIAL_MS = 2_000
Q850 = {200: 16, 486: 17, 503: 41}


class Row(NamedTuple):
    """An attempt to reach a supplier."""

    serial: int
    setup: datetime
    ring_ms: int
    talk_ms: int
    code: int
    supplier: str

    @property
    def answer(self):
        return self.setup + timedelta(milliseconds=self.ring_ms) if self.talk_ms else None

    @property
    def end(self):
        return self.setup + timedelta(milliseconds=self.ring_ms + self.talk_ms)

    @property
    def is_last(self):
        return self.code != 503

    @property
    def seconds(self):
        return -(-self.talk_ms // 1000)

    @property
    def caller(self):
        return f"1212555{100 + self.serial:04}"

    @property
    def called(self):
        return f"44207946{7 * self.serial:04}"

    @property
    def sent(self):
        return f"9901#{self.called}"

    @property
    def call_id(self):
        return f"call-{self.serial:08}@example.com"

    @property
    def post_dial_ms(self):
        return POST_DIAL_MS if self.is_last else 0


def model(first=datetime(2026, 11, 5, 8, 0, 7, tzinfo=UTC), count=20):
    """Return calls of which every other one fails over, and every fifth is busy."""
    draw, rows = random.Random(1), []
    for serial in range(count):
        setup = first + timedelta(seconds=701 * serial)
        if serial % 2:
            rows.append(Row(serial, setup, 1_000, 0, 503, FIRST))
        talk_ms = 1000 * draw.randrange(20, 600) if serial % 5 else 0
        rows.append(Row(serial, setup, 1000 * draw.randrange(5, 18), talk_ms, 200 if talk_ms else 486, SUPPLIER))
    return rows


def as_csv(rows, **form):
    out = io.StringIO()
    rows = [list(rows[0]), *(row.values() for row in rows)] if isinstance(rows[0], dict) else rows
    csv.writer(out, lineterminator="\n", **form).writerows(rows)
    return out.getvalue()


def at_positions(width, cells):
    return [cells.get(position, "") for position in range(1, width + 1)]


def ribbon(rows):
    lines = [["Sonus Networks", " Inc.00000000FF6000005300015200000000000000000128V09.02.01R000"]]
    for row in rows:
        start = {
            2: "SBC1",
            3: f"0x00010001{row.serial:08X}",
            5: "GMT",
            6: f"{row.setup:%m/%d/%Y}",
            7: f"{row.setup:%T}.0",
        }
        start |= {8: 5, 9: row.post_dial_ms // 10}
        day, clock, signalling = f"{row.end:%m/%d/%Y}", f"{row.end:%T}.0", f"SIP,{row.call_id},from,to"
        route, trunk, packets = f"SBC1:{TRUNKS[row.supplier]}", TRUNKS[row.supplier], row.talk_ms // 1000
        if row.talk_ms:
            stop = {1: "STOP", 10: row.ring_ms // 10, 11: day, 12: clock, 14: row.talk_ms // 10, 15: 16, 20: row.caller}
            stop |= {21: row.sent, 31: route, 33: row.supplier, 34: TRUNKS[CUSTOMER], 42: 49 * packets, 52: signalling}
            stop |= {60: row.called, 65: packets, 68: trunk, 126: CUSTOMER, 226: 80}
            lines += [at_positions(170, start | {1: kind}) for kind in ("START", "INTERMEDIATE")]
            lines += [at_positions(39, start | {1: kind}) for kind in ("EVENT", "RECORDING")]
            lines.append(at_positions(235, start | stop))
        else:
            failed = {1: "ATTEMPT", 10: clock, 12: Q850[row.code], 17: row.caller, 18: row.sent, 28: route}
            failed |= {30: row.supplier, 31: TRUNKS[CUSTOMER], 45: signalling, 53: row.called, 58: trunk, 105: day}
            lines.append(at_positions(185, start | failed | {116: CUSTOMER, 146: int(row.is_last)}))
    return as_csv(lines)


def oracle(rows, width=175):
    def time(moment):
        return f"{moment:%T}.000 UTC {moment:%b %d %Y}".upper() if moment else "00:00:00.000 UTC JAN 01 1970"

    lines = ["7,192.0.2.1,0"]
    for row in rows:
        caller, called = f'""DOE, JOHN"<sip:{row.caller}@{CUSTOMER}>;tag=1"', f'"<sip:{row.called}@192.0.2.1>;tag=2"'
        cells = {1: 2, 2: "192.0.2.1", 4: f'"{row.call_id}"', 5: f'"{row.call_id}"', 10: caller, 11: called}
        cells |= {13: row.seconds, 14: f'"{time(row.setup)}"', 15: f'"{time(row.answer)}"', 16: f'"{time(row.end)}"'}
        cells |= {22: TRUNKS[row.supplier], 23: TRUNKS[CUSTOMER], 41: row.seconds, 45: 49 * row.seconds, 47: 402}
        later = {120: row.post_dial_ms, 121: f'"sip:{row.called}@192.0.2.1"', 128: f"{CUSTOMER}:5060", 135: row.code}
        later |= {130: f"{row.supplier}:5060", 136: f'"sip:{row.sent}@{row.supplier}"'.replace("#", "%23")}
        cells |= {position + width - 175: cell for position, cell in later.items()}
        lines += [f'1,192.0.2.1,0,"{row.call_id}"'] * bool(row.talk_ms)
        lines.append(",".join(map(str, at_positions(width, cells))))
    return "\n".join(lines) + "\n"


def sansay(rows, minutes_west=lambda _row: ""):
    lines = []
    for number, row in enumerate(rows):
        behind = timedelta(minutes=minutes_west(row) or 0)
        moments = {7: row.setup, 8: row.answer, 9: row.end}
        times = {at: (moment - behind).ctime() if moment else "NA" for at, moment in moments.items()}
        times[10] = minutes_west(row)
        cells = {1: f"{number:09}", 2: "V1.10", 3: "R", 4: "WithMedia", 5: f"181-{row.serial}", 12: row.code}
        cells |= {14: TRUNKS[CUSTOMER], 16: row.caller, 17: CUSTOMER, 18: row.called, 20: row.call_id}
        cells |= {26: 49 * row.seconds, 30: row.seconds, 31: 40, 32: 5, 33: TRUNKS[row.supplier], 37: row.sent}
        cells |= {38: row.supplier, 52: "IF"[row.is_last], 54: row.seconds, 55: row.post_dial_ms // 1000}
        lines.append(at_positions(60, times | cells | {57: row.talk_ms}))
    return as_csv([*lines, ["000000099", "V1.10", "A", "1"]], delimiter=";")


def vos3000(rows):
    return as_csv([
        {"callere164": row.caller, "calleee164": row.called, "calleeaccesse164": row.called, "callerip": CUSTOMER,
         "callergatewayid": TRUNKS[CUSTOMER], "callertogatewaye164": row.caller, "calleeip": row.supplier,
         "calleegatewayid": TRUNKS[row.supplier], "calleetogatewaye164": row.sent,
         "starttime": int(row.setup.timestamp()) * 1000, "stoptime": int(row.end.timestamp()) * 1000,
         "callerpdd": row.post_dial_ms, "holdtime": row.seconds, "feetime": -(-row.seconds // 60) * 60,
         "fee": f"{-(-row.seconds // 60) * 0.12:.4f}", "agentfeetime": row.seconds,
         "agentfee": f"{row.seconds * 0.001:.4f}", "callercallid": row.call_id,
         "endreason": -7 if row.talk_ms else row.code}
        for row in rows
    ])  # fmt: skip


def yeti(rows):
    return as_csv([
        {"time_start": f"{row.setup:%F %T}+00", "time_connect": f"{row.answer:%F %T}+00" if row.answer else "",
         "time_end": f"{row.end:%F %T}+00", "duration": row.seconds, "success": "ft"[bool(row.talk_ms)],
         "src_prefix_in": row.caller, "dst_prefix_in": row.called, "dst_prefix_out": row.sent,
         "dst_prefix_routing": row.called, "auth_orig_ip": CUSTOMER, "sign_orig_ip": "192.0.2.200",
         "sign_term_ip": row.supplier, "customer_auth_name": TRUNKS[CUSTOMER], "term_gw": TRUNKS[row.supplier],
         "orig_call_id": row.call_id, "is_last_cdr": "ft"[row.is_last], "lega_disconnect_code": row.code,
         "legb_disconnect_code": row.code, "pdd": row.post_dial_ms / 1000, "routing_delay": 0.013}
        for row in rows
    ])  # fmt: skip


def mvts(rows):
    return as_csv([
        {"cdr_id": f"2026110500000{number:05}", "cdr_date": f"{row.end:%F %T}", "in_ani": row.caller,
         "in_dnis": row.called, "out_dnis": row.sent, "bill_dnis": row.called,
         "remote_src_sig_address": f"{CUSTOMER}:5060", "remote_dst_sig_address": f"{row.supplier}:5060",
         "in_leg_call_id": row.call_id, "src_name": TRUNKS[CUSTOMER], "dst_name": TRUNKS[row.supplier],
         "elapsed_time": row.talk_ms or "", "setup_time": f"{row.setup:%F %T}",
         "connect_time": f"{row.answer:%F %T}" if row.answer else "", "disconnect_time": f"{row.end:%F %T}",
         "pdd": row.post_dial_ms, "last_cdr": int(row.is_last), "disconnect_code_string": f"SIP, {row.code} - Reason"}
        for number, row in enumerate(rows)
    ], delimiter=";", quoting=csv.QUOTE_ALL)  # fmt: skip


WRITERS = {writer.__name__: writer for writer in (mvts, oracle, ribbon, sansay, vos3000, yeti)}

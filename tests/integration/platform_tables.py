"""Tables of calls as platforms make them, each with the same few calls: columns and types after the platforms' own SQL.

All have an answered call of 61 seconds from CALLER to CALLEE, begun at ANSWER_S or some seconds before, and a busy one.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

CALLER, CALLEE = "+442079460101", "+12125550142"
DAY: Final = datetime.now(UTC).replace(hour=12, minute=0, second=5, microsecond=0) - timedelta(days=2)
ANSWER_S: Final = int(DAY.timestamp())
VIENNA: Final = ZoneInfo("Europe/Vienna")


def local(seconds: int = 0) -> str:
    """Return a time of Vienna without its zone, so long after the answer."""
    return (DAY + timedelta(seconds=seconds)).astimezone(VIENNA).strftime("%Y-%m-%d %H:%M:%S")


def utc(seconds: int = 0) -> str:
    """Return the same in UTC."""
    return (DAY + timedelta(seconds=seconds)).strftime("%Y-%m-%d %H:%M:%S")


@dataclass(frozen=True)
class PlatformTable:
    """The tables of one platform in one kind of database."""

    name: str
    platform: str
    """As the program calls it."""
    source: str
    sql: tuple[str, ...]
    timezone: str = ""
    is_postgresql: bool = False
    """Otherwise for MySQL and MariaDB."""


_TRANSACTION = """method VARCHAR(16) NOT NULL DEFAULT '', from_tag VARCHAR(64) NOT NULL DEFAULT '',
    to_tag VARCHAR(64) NOT NULL DEFAULT '', callid VARCHAR(255) NOT NULL DEFAULT '', sip_code VARCHAR(3) NOT NULL,
    sip_reason VARCHAR(128) NOT NULL DEFAULT ''"""
_EXTRA = ", ".join(
    f"{name} VARCHAR(128) NOT NULL DEFAULT ''"
    for name in ("src_user", "src_domain", "src_ip", "dst_ouser", "dst_user", "dst_domain")
)
_PARTIES = f"'{CALLER}', 'a.example', '192.0.2.7', '{CALLEE}', '00{CALLEE[1:]}', 'gw.example'"


def _kamailio(number: str, time: str) -> tuple[str, ...]:
    names = "method, from_tag, to_tag, callid, sip_code, sip_reason, time"
    names += ", src_user, src_domain, src_ip, dst_ouser, dst_user, dst_domain"
    columns = f"id {number}, {_TRANSACTION}, time {time} NOT NULL, {_EXTRA}, cdr_id INT NOT NULL DEFAULT 0"
    return (
        f"CREATE TABLE acc ({columns})",
        f"CREATE TABLE missed_calls ({columns})",
        f"INSERT INTO acc ({names}) VALUES ('INVITE', 'f1', 't1', 'one@a', '200', 'OK', '{local()}', {_PARTIES})",
        f"INSERT INTO acc ({names}) VALUES ('BYE', 'f1', 't1', 'one@a', '200', 'OK', '{local(61)}', {_PARTIES})",
        f"""INSERT INTO missed_calls ({names}) VALUES
            ('INVITE', 'f2', 't2', 'two@a', '486', 'Busy', '{local(9)}', {_PARTIES})""",
    )


def _opensips() -> tuple[str, ...]:
    lengths = "duration INT UNSIGNED NOT NULL DEFAULT 0, ms_duration INT UNSIGNED NOT NULL DEFAULT 0,"
    made = "setuptime INT UNSIGNED NOT NULL DEFAULT 0, created DATETIME DEFAULT NULL"
    number = "id INT UNSIGNED AUTO_INCREMENT PRIMARY KEY"
    extra = "caller VARCHAR(128) NOT NULL DEFAULT '', callee VARCHAR(128) NOT NULL DEFAULT ''"
    names = "method, from_tag, to_tag, callid, sip_code, sip_reason, time, setuptime, created, caller, callee"
    parties = f"'sip:{CALLER}@a.example', 'sip:{CALLEE}@gw.example'"
    return (
        f"CREATE TABLE acc ({number}, {_TRANSACTION}, time DATETIME NOT NULL, {lengths} {made}, {extra})",
        f"CREATE TABLE missed_calls ({number}, {_TRANSACTION}, time DATETIME NOT NULL, {made}, {extra})",
        f"""INSERT INTO acc ({names}, duration, ms_duration) VALUES
            ('INVITE', 'f1', 't1', 'one@a', '200', 'OK', '{local()}', 5, '{local(-5)}', {parties}, 61, 60800)""",
        f"""INSERT INTO missed_calls ({names}) VALUES
            ('INVITE', 'f2', 't2', 'two@a', '486', 'Busy', '{local(9)}', 9, '{local()}', {parties})""",
    )


def _cdr(time: str) -> tuple[str, ...]:
    """FreePBX's cdr module 16.0: the call rings a group of two Local channels, and each half of them has a row."""
    texts = "clid src dst dcontext channel dstchannel lastapp lastdata disposition accountcode uniqueid userfield"
    columns = ", ".join(f"{name} VARCHAR(80) NOT NULL DEFAULT ''" for name in (*texts.split(), "linkedid"))
    names = "calldate, src, dst, lastapp, channel, dstchannel, duration, billsec, disposition, uniqueid, linkedid"
    start, first = f"'{local(-5)}', '{CALLER}', '{CALLEE}', 'Dial'", f"{ANSWER_S - 5}.17"
    return (
        f"""CREATE TABLE cdr (calldate {time} NOT NULL, {columns}, duration INT NOT NULL DEFAULT 0,
            billsec INT NOT NULL DEFAULT 0, amaflags INT NOT NULL DEFAULT 0)""",
        "CREATE INDEX calldate ON cdr (calldate)",
        f"""INSERT INTO cdr ({names}) VALUES
            ({start}, 'PJSIP/gw-01', 'Local/1@phones-01;1', 66, 61, 'ANSWERED', '{first}', '{first}'),
            ({start}, 'PJSIP/gw-01', 'Local/2@phones-02;1', 5, 0, 'NO ANSWER', '{first}', '{first}'),
            ({start}, 'Local/1@phones-01;2', 'PJSIP/1-02', 66, 61, 'ANSWERED', '{ANSWER_S - 5}.19', '{first}'),
            ({start}, 'Local/2@phones-02;2', 'PJSIP/2-03', 5, 0, 'NO ANSWER', '{ANSWER_S - 5}.21', '{first}'),
            ('{local()}', '{CALLER}', '{CALLEE}', 'Dial', 'PJSIP/101-04', 'PJSIP/gw-05', 9, 0, 'BUSY',
                '{ANSWER_S}.24', '{ANSWER_S}.24')""",
    )


def _fusionpbx(kinds: tuple[str, str, str], mduration: int) -> tuple[str, ...]:
    """FusionPBX 5.6, xml_cdr.php: mduration is billmsec; before October 2023 it included the ringing.

    The call has further rows for a leg b, two telephones of a ring group, and a queue's agent.
    """
    uuid, moment, json = kinds
    texts = "caller_id_number caller_destination destination_number hangup_cause sip_hangup_disposition read_codec"
    numbers = (
        "start_epoch answer_epoch end_epoch duration mduration billsec billmsec hangup_cause_q850 rtp_audio_in_mos"
    )
    columns = [f"{name} VARCHAR(80)" for name in texts.split()] + [f"{name} NUMERIC(20,2)" for name in numbers.split()]
    names = "xml_cdr_uuid, leg, originating_leg_uuid, cc_side, hangup_cause, answer_epoch, end_epoch, mduration"
    names += ", billmsec, hangup_cause_q850, start_stamp, start_epoch, caller_id_number, destination_number, json"
    prefix = "8d0c1e7a-5f63-4a3b-9c1b-00000000000"
    answered = f"'NORMAL_CLEARING', {ANSWER_S}, {ANSWER_S + 61}, {mduration}, 61000, 16"
    rows = (
        f"'a', NULL, 'member', {answered}",
        f"'a', NULL, NULL, 'USER_BUSY', 0, {ANSWER_S + 4}, 0, 0, 17",
        f"'b', NULL, NULL, {answered}",
        f"'a', '{prefix}0', NULL, {answered}",
        f"'a', '{prefix}0', NULL, 'LOSE_RACE', 0, {ANSWER_S}, 0, 0, 26",
        f"'a', NULL, 'agent', {answered}",
    )
    same = f"'{utc(-5)}', {ANSWER_S - 5}, '{CALLER}', '{CALLEE}', '{{}}'"
    return (
        f"""CREATE TABLE v_xml_cdr (xml_cdr_uuid {uuid} PRIMARY KEY, start_stamp {moment}, leg CHAR(1),
            originating_leg_uuid {uuid}, cc_side VARCHAR(80), {", ".join(columns)}, json {json})""",
        "CREATE INDEX index_start_stamp ON v_xml_cdr (start_stamp)",
        *(f"INSERT INTO v_xml_cdr ({names}) VALUES ('{prefix}{n}', {row}, {same})" for n, row in enumerate(rows)),
    )


def _cgrates(number: str, time: str, usage: str, at: tuple[str, str], runs: tuple[str, str]) -> tuple[str, ...]:
    """CGRateS 0.11, create_cdrs_tables.sql: a row for each charging run; the first run has a supplier's account."""
    texts = "cgrid run_id origin_host source origin_id tor request_type tenant category account subject destination"
    columns = ", ".join(f"{name} VARCHAR(128) NOT NULL DEFAULT ''" for name in texts.split())
    names = f"cgrid, origin_id, run_id, account, tor, destination, setup_time, answer_time, {usage}, cost"
    setup, answer = at
    row = f"'*voice', '{CALLEE}', '{setup}'"
    return (
        f"""CREATE TABLE cdrs (id {number}, {columns}, setup_time {time} NOT NULL, answer_time {time} NULL,
            {usage} BIGINT NOT NULL, cost DECIMAL(20,4) NOT NULL)""",
        f"""INSERT INTO cdrs ({names}) VALUES
            ('aa', 'one', '{runs[0]}', 'supplier-1', {row}, '{answer}', 61000000000, 0.08),
            ('aa', 'one', '{runs[1]}', '{CALLER}', {row}, '{answer}', 61000000000, 0.12),
            ('ab', 'two', '{runs[1]}', '{CALLER}', {row}, NULL, 0, 0)""",
    )


def _a2billing() -> tuple[str, ...]:
    """A2Billing 2.3, Class.RateEngine.php: 61 s are billed as 120, and starttime is stoptime minus that.

    The row with sipiax 7 charges for the incoming leg of the same call.
    """
    names = "sessionid, uniqueid, starttime, stoptime, sessiontime, real_sessiontime, sipiax, terminatecauseid"
    stop, parties = f"FROM_UNIXTIME({ANSWER_S + 61})", f"'{CALLEE}', '{CALLER}'"
    return (
        """CREATE TABLE cc_call (id BIGINT AUTO_INCREMENT PRIMARY KEY, sessionid VARCHAR(40) NOT NULL,
            uniqueid VARCHAR(30) NOT NULL, card_id BIGINT NOT NULL DEFAULT 0, starttime TIMESTAMP NOT NULL DEFAULT
            CURRENT_TIMESTAMP, stoptime TIMESTAMP NULL, sessiontime INT, calledstation VARCHAR(100) NOT NULL,
            sessionbill FLOAT, src VARCHAR(40) NOT NULL, terminatecauseid INT DEFAULT 1, sipiax INT DEFAULT 0,
            real_sessiontime INT, KEY (starttime))""",
        "SET time_zone = '+03:00'",
        f"""INSERT INTO cc_call ({names}, calledstation, src) VALUES
            ('SIP/a-1', '{ANSWER_S - 5}.17', FROM_UNIXTIME({ANSWER_S - 59}), {stop}, 120, 61, 2, 1, {parties}),
            ('SIP/a-1', '{ANSWER_S - 5}.17', FROM_UNIXTIME({ANSWER_S - 5}), {stop}, 66, 66, 7, 1, {parties}),
            ('SIP/a-2', '{ANSWER_S}.18', {stop}, {stop}, 0, 0, 0, 2, {parties})""",
    )


def _astpp() -> tuple[str, ...]:
    """ASTPP 6.0, astpp.cdr.php: a DID call has a second row, whose id ends with the call type and the account."""
    names = "uniqueid, accountid, callerid, callednum, billseconds, disposition, callstart, end_stamp"
    parties = f"'Alice <{CALLER}>', '{CALLEE}'"
    answered = f"{parties}, 61, 'NORMAL_CLEARING [16]', '{utc()}', '{utc(61)}'"
    return (
        """CREATE TABLE cdrs (uniqueid VARCHAR(60) NOT NULL DEFAULT '', accountid INT DEFAULT 0,
            callerid VARCHAR(120) NOT NULL, callednum VARCHAR(30) NOT NULL, billseconds SMALLINT NOT NULL DEFAULT 0,
            callerip VARCHAR(15) NOT NULL DEFAULT '', disposition VARCHAR(45) NOT NULL, callstart DATETIME NOT NULL,
            reseller_id INT NOT NULL DEFAULT 0, debit DECIMAL(20,6) NOT NULL DEFAULT 0, end_stamp DATETIME NOT NULL,
            KEY cdr_index (callstart, reseller_id))""",
        f"""INSERT INTO cdrs ({names}) VALUES ('5f63-4a3b', 7, {answered}), ('5f63-4a3bDID_9', 9, {answered}),
            ('5f63-4a3c', 7, {parties}, 0, 'USER_BUSY [17]', '{utc()}', '{utc()}')""",
    )


def _siremis() -> tuple[str, ...]:
    return (
        """CREATE TABLE cdrs (cdr_id BIGINT AUTO_INCREMENT PRIMARY KEY, src_username VARCHAR(64) NOT NULL, src_domain
            VARCHAR(128) NOT NULL DEFAULT '', dst_username VARCHAR(64) NOT NULL, dst_ousername VARCHAR(64) NOT NULL,
            call_start_time DATETIME NOT NULL, duration INT UNSIGNED NOT NULL, sip_call_id VARCHAR(128) NOT NULL,
            sip_from_tag VARCHAR(128) NOT NULL, sip_to_tag VARCHAR(128) NOT NULL, cost INT NOT NULL DEFAULT 0)""",
        f"""INSERT INTO cdrs (src_username, dst_username, dst_ousername, call_start_time, duration, sip_call_id,
            sip_from_tag, sip_to_tag) VALUES ('{CALLER}', '0012', '{CALLEE}', '{local()}', 61, 'one@a', 'f1', 't1')""",
    )


_AUTO, _SERIAL = "INT UNSIGNED AUTO_INCREMENT PRIMARY KEY", "SERIAL PRIMARY KEY"
_ZONE = "Europe/Vienna"
TABLES: Final = (
    PlatformTable("kamailio", "Kamailio", "kamailio-acc", _kamailio(_AUTO, "DATETIME"), _ZONE),
    PlatformTable("kamailio_pg", "Kamailio", "kamailio-acc", _kamailio(_SERIAL, "TIMESTAMP"), _ZONE, True),
    PlatformTable("siremis", "Kamailio", "kamailio-cdrs", _siremis(), _ZONE),
    PlatformTable("opensips", "OpenSIPS", "opensips", _opensips(), _ZONE),
    PlatformTable("freepbx", "FreePBX, Issabel or Asterisk", "freepbx", _cdr("DATETIME")),
    PlatformTable("asterisk_pg", "FreePBX, Issabel or Asterisk", "freepbx", _cdr("TIMESTAMP"), _ZONE, True),
    PlatformTable("fusionpbx", "FusionPBX", "fusionpbx", _fusionpbx(("CHAR(36)", "TIMESTAMP NULL", "TEXT"), 66_000)),
    PlatformTable(
        "fusionpbx_pg", "FusionPBX", "fusionpbx", _fusionpbx(("UUID", "TIMESTAMPTZ", "JSONB"), 61_000), "", True
    ),
    PlatformTable(
        "cgrates",
        "CGRateS",
        "cgrates",
        _cgrates(_AUTO, "DATETIME", "`usage`", (local(-5), local()), ("*raw", "*default")),
        _ZONE,
    ),
    PlatformTable(
        "cgrates_pg",
        "CGRateS",
        "cgrates",
        _cgrates(_SERIAL, "TIMESTAMPTZ", "usage", (f"{utc(-5)}+00", f"{utc()}+00"), ("supplier", "customer")),
        "",
        True,
    ),
    PlatformTable("a2billing", "A2Billing", "a2billing", _a2billing()),
    PlatformTable("astpp", "ASTPP", "astpp", _astpp(), _ZONE),
)

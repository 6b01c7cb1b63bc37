"""The names that platforms give the columns of call files, and the layouts of those that write no header."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from ledgerd.base.tables.column_names import ColumnVocabulary, name_patterns, parse_column_names
from ledgerd.cdr.platforms.table_format import ASTERISK

MATCHING_ROWS_SHARE: Final = 0.8
"""Share of the first rows that must have the format of a platform."""
_TIME: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2} [0-9]{2}:[0-9]{2}:[0-9]{2}")
_COUNT: Final = re.compile(r"[0-9]+")


class _CdrFormat(NamedTuple):
    """The columns in the CDRs of a platform."""

    columns: tuple[str, ...]
    least: int
    """Number of columns that every row has."""


_ASTERISK: Final = _CdrFormat(ASTERISK.columns, ASTERISK.columns.index("uniqueid"))
_FREESWITCH: Final = _CdrFormat(
    (
        *("caller_id_name", "caller_id_number", "destination_number", "context", "start", "answer", "end", "duration"),
        *("billsec", "hangup_cause", "uuid", "bleg_uuid", "accountcode", "read_codec", "write_codec"),
    ),
    10,
)
"""The columns of FreeSWITCH's default template."""


def guess_cdr_columns(rows: Sequence[Sequence[str]]) -> tuple[str, ...]:
    """Return the column names if the rows were written by Asterisk or FreeSWITCH, otherwise an empty tuple."""
    from ledgerd.cdr.platforms.asterisk.adapter import asterisk_column_names

    for known in (_ASTERISK, _FREESWITCH):
        if rows and sum(_matches_format(row, known) for row in rows) >= MATCHING_ROWS_SHARE * len(rows):
            widest = max(rows, key=len)
            return asterisk_column_names(widest) if known is _ASTERISK else known.columns[: len(widest)]
    return ()


def _matches_format(cells: Sequence[str], cdr_format: _CdrFormat) -> bool:
    if not cdr_format.least <= len(cells) <= len(cdr_format.columns):
        return False
    row = dict(zip(cdr_format.columns, cells, strict=False))
    return (
        bool(_TIME.fullmatch(row["start"]) and _TIME.fullmatch(row["end"]))
        and (not row["answer"] or bool(_TIME.fullmatch(row["answer"])))
        and bool(_COUNT.fullmatch(row["duration"]) and _COUNT.fullmatch(row["billsec"]))
    )


# Words in column names that exclude a field, although other words of the name fit.
_NO_NUMBER: Final = (
    r"\w*name|country|code|city|state|type|\w*ip|host|domain|network|location|\w*zone|rate|price|cost|amount|trunk|"
    r"gateway|group|date|time|duration|id|currency|reason|cause|hangup|leg|mos|lata|ocn|lrn|tier|operator|carrier"
)
_NO_MOMENT: Final = (
    r"created|updated|deleted|modified|inserted|exported|duration|\w*sec|\w*seconds|\w*zone|reason|cause|code|type|"
    r"number|invoice|billed|by|to answer|party|id|in call|fee|cost|price|charge|rate|amount"
)
QUALITY_WORDS: Final = (
    r"(?:min|max|avg|[ab])?mos(?:[lc]q\w?|min|max|avg)?[0-9]*|r ?factor|quality|score|\w*jitter\w*|\w*loss|lost|"
    r"\w*packets?|rtt|rtcp|round ?trip|latency|mult[0-9]+"
)
"""Words in the names of voice quality figures. Beside them, ``min`` is a minimum, and ``msec`` the unit of a delay."""
_NO_TALK: Final = (
    r"ring\w*|wait\w*|pdd|post dial|delay|queue|ivr|to answer|progress\w*|answersec|hold duration|mute|setup|price|"
    rf"cost|rate|minimum|increment|{QUALITY_WORDS}"
)


CALL_COLUMNS: Final = ColumnVocabulary(
    "call records",
    parse_column_names(
        """
        start: start starttime callstart callstarttime startdatetime startdate setup setuptime setupdatetime
            begin begintime initiated invitetime calldate calldatetime datetime datetimeutc datetimegmt
            timestamp eventtime callbegin seizuretime date startzeit beginn anrufbeginn datum debut heuredebut
            fecha inicio time callingtime origtime 起始时间 开始时间 времяначала началозвонка датаивремя дата origintime
            datetimeorigination h323setuptime startstamp
        start_time: timeofday starttimeofday calltime uhrzeit zeit heure hora time starttime begintime setuptime
        answer: answer answertime answered answerdatetime answeredtime connect connecttime connectdatetime
            connected connectedtime conversationstart talkstart pickup pickuptime datetimeconnect
            h323connecttime angenommen verbunden billingstart chargestart answerstamp
        end: end endtime enddatetime endtimestamp callend callendtime disconnect disconnecttime disconnected
            disconnectdatetime hangup hanguptime release releasetime released stop stoptime finish finished
            terminated clearingtime datetimedisconnect h323disconnecttime 终止时间 结束时间 времяокончания окончание
            ende endzeit anrufende fin heurefin endstamp
        talk: talk talktime talkseconds billsec billseconds billedseconds billabletime billableduration
            conversationtime conversationduration connectduration connectedduration answeredduration realseconds
            actualduration durationincall incallduration holdtime talkduration callseconds durationsec
            durationsecs durationseconds durations duration callduration calllength length seconds sec secs
            sessiontime acctsessiontime elapsed minutes mins min durationmin durationmins durationminutes talkms
            talkmsec billmsec durationms durationmsec durationmillis durationmilliseconds calldurationms
            milliseconds callminutes callmins callsecs usage dauer gespraechsdauer gesprachsdauer duree duracion
            dauersek dauersekunden dauerinsekunden 通话时长 длительность продолжительность gespraechsdauersek durata
            billduration billedduration billingduration chargedduration chargeableduration accountedseconds
            feetime connectedtime billtime
        called: called callednumber callednumbers callednum callednr calledto callee calleenumber calledparty
            calledpartynumber calledstationid b bnumber bnum bnr bparty bpartynumber destinationnumber
            destnumber dstnumber dst dest dialed dialled dialednumber dialednumbers diallednumber dialeddigits
            dnis cld ddi to tonumber tophone terminatingnumber calledstation calleee164 dstusername recipient
            finalcalledpartynumber originalcalledpartynumber phonenumber telephonenumber number zielrufnummer
            zielnummer ziel angerufene numeroappele appele numerodestino destino destination bnummer brufnummer
            bteilnehmer numerob 被叫号码 被叫 вызываемыйномер номерб кому numerollamado numerochiamato
        caller: caller callernumber callerid calleridnumber callingnumber callingparty callingpartynumber
            callingstationid calling a anumber anum anr aparty apartynumber ani src cli clid cln from fromnumber
            fromphone origin originatingnumber originnumber source sourcenumber srcnumber callere164 srcusername
            rufnummer anrufer appelant origen anummer arufnummer ateilnehmer numeroa numeroappelant 主叫号码 主叫
            вызывающийномер номера откого numeroorigen numerochiamante calledfrom
        call_id: callid sipcallid callidentifier callidsip id callref callreference sessionid acctsessionid
            uniqueid globalcallid globalcallidcallid correlationid incomingcallid legid uuid
        status: sipcode sipstatus sipresponse sipresponsecode sipstatuscode statuscode responsecode releasecode
            finalcode resultcode code status disposition callstatus result state callresult releasecause
            disconnectcause hangupcause terminationcause cause causecode q850cause endreason answered success
        direction: direction calldirection richtung sens direccion direzione richting kierunek направление calltype type
        cause:
        customer: customer_address: supplier: supplier_address:
        incoming_called: outgoing_called: outgoing_caller: outgoing_call_id:
        sip_code: q850_cause: post_dial: outgoing_sip_code: outgoing_q850_cause: outgoing_post_dial:
        mos: r_factor: loss: packets_received: packets_lost: delay: jitter:
        outgoing_mos: outgoing_r_factor: outgoing_loss: outgoing_packets_received: outgoing_packets_lost:
        outgoing_delay: outgoing_jitter:
        supplier_charge: supplier_billed:
        part_number:
        part_flag:
        last_attempt:
        timezone:
        lrn: lrn calledlrn dstlrn destinationlrn termlrn lrnnumber routingnumber locationroutingnumber rn
        trunk: trunk trunkname trunkgroup trunkid idtrunk outtrunk carrier supplier vendor provider gateway terminator
            route dstchannel dstgwgroupid lieferant anbieter fournisseur proveedor troncal транк
        account: account accountcode accountname accountid konto compte cuenta dcontext context
        charge: charge charged callcharge totalcharge amount totalamount cost callcost totalcost debit callprice
            sessionbill sellcost customerprice betrag kosten entgelt gebuehr montant cout importe coste costo importo
            стоимость сумма 费用 price preis prix precio prezzo
        billed: billedduration billingduration billduration billedseconds billedsec billedtime chargedduration
            chargeableduration accountedseconds ratedduration roundedduration feetime billedminutes
        rate: rate rateperminute priceperminute baseprice
        currency: currency priceunit currencycode
        """
    ),
    (("called",), ("start", "answer", "end"), ("end", "talk")),
    {
        "start": name_patterns(
            "start|begin|began|setup|initiat|originat|invite|seiz|attempt|date|time|timestamp", _NO_MOMENT
        ),
        "answer": name_patterns(r"answer|connect|pick ?up|accept|establish", _NO_MOMENT),
        "end": name_patterns(r"end\b|ended|ending|stop|finish|disconnect|hang ?up|releas|terminated", _NO_MOMENT),
        "talk": name_patterns(
            r"\w*duration|\w*seconds|\w*secs?\b|\w*msec|usage|talk|elapsed|\w*minutes|mins?\b|hold ?time|length",
            _NO_TALK,
        ),
        "called": name_patterns(
            r"called|callee|dial|dnis|dnid|dst|dest|cld|to\b|recipient|term(?:inating)?\b|b num|b party",
            f"{_NO_NUMBER}|from",
        ),
        "caller": name_patterns(r"caller|calling|ani\b|cli|src|source|from|orig|a num|a party", _NO_NUMBER),
        "lrn": name_patterns(r"lrn\b", r"orig\w*|src|source|ani|caller|calling|dip|cost|ocn|lata|state|prefix"),
        "trunk": name_patterns(
            r"trunk|gateway|carrier|supplier|vendor",
            r"in|inbound|incoming|ingress|orig\w*|src|source|caller|cost|rate|price|duration|prefix|call",
        ),
        "charge": name_patterns(
            r"(?:charged?|cost|amount|debit)\b",
            r"rate|per|min|minute|unit|duration|time|seconds|info|details|source|cent(?:er|re)|type|id|code|number|"
            r"tax|vat|connect\w*|setup|buy",
        ),
        "call_id": name_patterns("call ?id|call uuid|sip call id|session id"),
        "cause": name_patterns(r"\w*cause|\w*reason|(?:hang ?up|releas|disconnect|terminat|q ?850)\w* code"),
    },
    name_columns=guess_cdr_columns,
    by_content=True,
)

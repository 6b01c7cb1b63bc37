"""Reads the words with which call files state a call's outcome and direction, in the usual languages."""

import re
from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.column_names import split_column_name
from ledgerd.file_checks.verdict.reconciliation import INBOUND, INTERNAL

if TYPE_CHECKING:
    from ledgerd.file_checks.calls.column_contents import Column

OUTBOUND: Final = "outbound"
_DIRECTIONS: Final = {
    INBOUND: r"i|in|inc|incoming.*|inbound.*|received|terminating|.*[_ -]in|.*[_ -]inbound|eingehend.*|ankommend"
    r"|entrante?|entrada|in entrata|inkomend|przychodz.*|входящ.*|呼入"
    r"|(?-i:.*[a-z]In(?:bound|coming)?)|(?:byot|dr_)in.*",
    OUTBOUND: r"o|out|outgoing.*|outbound.*|dial+ed|originating|trunking-terminating|.*[_ -]out|.*[_ -]outbound"
    r"|ausgehend.*|abgehend|sortant|saliente|salida|sa[ií]da|uscente|in uscita|uitgaand|wychodz.*|исходящ.*|呼出"
    r"|(?-i:.*[a-z]Out(?:bound|going)?)|(?:byot|dr_)out.*",
    INTERNAL: r"internal|intern[eoa]?|внутренн.*",
}
AMBIGUOUS_DIRECTION: Final = re.compile("terminating|originating", re.IGNORECASE)
"""A mobile network terminates inbound calls, a wholesale carrier outbound ones."""
INBOUND_CONTEXT: Final = re.compile(r"from-(?:pstn|trunk|did|ext).*|ext-did.*|public|.*(?:incoming|inbound).*")
"""Dial plan contexts in which a PBX receives calls, but a transit switch all of them."""
_SIP_CODE: Final = re.compile(r"([1-6][0-9]{2})(?: \D*)?")
SIP_CODES_BELOW_400: Final = frozenset({100, 180, 181, 182, 183, 199, 200, 202, 204, 300, 301, 302, 305, 380})
"""The last response to an abandoned call may be a provisional one."""
_SIP_FAILURE: Final = r"[4-6][0-9]{2}(?: \D*)?"
_SIP_LOST_DIALOG: Final = "('408', '481')"
"""These responses may also end an answered call."""
_Q850_FAILURE: Final = r"[1-3]|1[7-9]|2[0-278]|3[48]|4[127]"
"""The causes for a wrong number, a busy or absent user, a rejection and congestion."""
_Q850_NO_ANSWER: Final = r"[13]|1[7-9]|2[0-28]|34"
_SIP_NO_ANSWER: Final = r"40[34]|48[0467]|60[034]"
"""Unlike a network failure or a timeout, these do not end a call that is under way."""
_Q850_NAME: Final = re.compile(r"850|isdn|isup|cause", re.IGNORECASE)
_YES_OR_NO: Final = re.compile(r"yes|no|true|false|[ytnf]|ja|nein", re.IGNORECASE)
_ANSWERED_FLAG: Final = re.compile(r"answer|success|connected", re.IGNORECASE)
_ANSWERED: Final = (
    r"answer(?:ed)?|connected|beantwortet|angenommen|verbunden|r[ée]pondu|contestad[ao]|atendida|risposta|beantwoord"
    r"|отвечен\pL*"
)
_ANSWERED_WORDS: Final = _ANSWERED.replace(r"\pL", r"\w")
_SUCCESS: Final = re.compile(f"{_ANSWERED_WORDS}|ok|success|successful|completed|normal", re.IGNORECASE)
_NOT_ANSWERED: Final = (
    r"no.?ans|unans|busy|fail|cancel|reject|missed|congest|not |error|abandon|besetzt|nicht |keine |verpasst|occup|"
    r"non |sans |manqu|ocupad|no contest|sin resp|não |perdid|bezet|niet |занят|нет |не |пропущ"
)
_FAILED_ATTEMPT: Final = re.compile(
    r"no ?answer(?: from user)?|(?:un|not )answered|no (?:user )?respon(?:se|ding)|"
    r"(?:user )?busy(?: here| everywhere)?|"
    r"(?:originator |caller )?cancel(?:l?ed)?|(?:call )?(?:rejected|declined?|failed|missed|abandoned)|"
    r"(?:normal circuit |switch |switching equipment )?congest(?:ion|ed)|chanunavail|subscriber absent|"
    r"un(?:allocated|assigned)(?: unassigned)? number|no route(?: to)?(?: destination| transit net\w*)?|"
    r"invalid number(?: format)?|number changed|destination out of order|user not registered|lose race|"
    r"no circuit(?: channel)? available|(?:outgoing |incoming )?call barred|request terminated|"
    r"temporarily unavailable|not found|besetzt|keine antwort|nicht (?:beantwortet|angenommen|erreicht)|abgebrochen|"
    r"occupé|occupato|ocupado|(?:sans|pas de|non) r[ée]ponse|non r[ée]pondu|no contesta(?:d[ao])?|sin respuesta|"
    r"nessuna risposta|não atendida|bezet|geen antwoord|занято?|нет ответа"
)
"""The causes with which an attempt ends before it is answered, as whole words."""
_CAUSE_AFFIXES: Final = re.compile(r"^(?:ast cause|cause|sip|q ?850) | ?\b[0-9]+\b ?")
_CAUSE_NAME: Final = re.compile(r"850|isdn|isup|cause|reason", re.IGNORECASE)
_NORMAL_END: Final = re.compile(r"normal (?:call )?clearing|normal unspecified")
TIMED_OUT: Final = r"^44$|\b(?:102|0x66)\b|time.?out|timed.?out|timer.?expir|rtp.?conn\w*.broken"
"""How platforms say that a timer ended an answered call: the Q.850 cause, 44 for Asterisk's ``rtp_timeout``,
``RECOVERY_ON_TIMER_EXPIRE`` and ``MEDIA_TIMEOUT`` of FreeSWITCH, ``Lifetime Timeout`` of OpenSIPS, ``Idle-Timeout`` in
RADIUS, and AudioCodes' ``RTP_CONN_BROKEN``.
"""


def direction_of(text: str) -> str:
    """Return INBOUND, OUTBOUND or INTERNAL for a cell, or an empty string."""
    return next((name for name, words in _DIRECTIONS.items() if re.fullmatch(words, text, re.IGNORECASE)), "")


def direction_sql(column: Column) -> str:
    """Return the SQL for ``direction_of``, with null for an unknown direction."""
    cases = (
        f"WHEN regexp_full_match(trim({column.sql}), '{words}', 'i') THEN '{name}'"
        for name, words in _DIRECTIONS.items()
    )
    return f"CASE {' '.join(cases)} END"


def is_success(cell: str) -> bool:
    """Return whether a status says that a call was answered."""
    return _SUCCESS.fullmatch(cell) is not None


def is_failure(cell: str) -> bool:
    """Return whether a status says in words that a call was not answered."""
    return re.search(_NOT_ANSWERED, cell, re.IGNORECASE) is not None


def names_failed_attempt(cell: str, column_name: str) -> bool:
    """Return whether a whole cell is a cause such as ``USER_BUSY``. A bare code is one only under a name for causes."""
    if cell.isdecimal():
        is_failure_code = re.fullmatch(f"{_Q850_NO_ANSWER}|{_SIP_NO_ANSWER}", cell)
        return bool(is_failure_code and _CAUSE_NAME.search(column_name))
    return _FAILED_ATTEMPT.fullmatch(_cause_words(cell)) is not None


def has_causes(column: Column) -> bool:
    """Return whether a column's name or its first cells show that it says how calls ended."""
    if _CAUSE_NAME.search(column.name):
        return True
    words = (_cause_words(cell) for cell in column.values if not cell.isdecimal())
    return any(_FAILED_ATTEMPT.fullmatch(text) or _NORMAL_END.fullmatch(text) for text in words)


def confirms_answers(column: Column) -> bool:
    """Return whether a status column says outright that calls were answered."""
    return any(re.fullmatch(rf"{_ANSWERED_WORDS}|200(?: \D*)?", cell, re.IGNORECASE) for cell in column.values)


def _cause_words(cell: str) -> str:
    return _CAUSE_AFFIXES.sub("", split_column_name(cell)).strip()


def has_answer_status(column: Column, *, is_named: bool, is_given: bool = False) -> bool:
    """Return whether a column says which calls were answered. is_named: its name suggests a status."""
    return bool(is_answered_sql(column, is_named=is_named, is_given=is_given))


def has_zero_for_success(column: Column) -> bool:
    """Return whether a column has SIP codes for failed calls and 0 for the others, as Sippy writes."""
    codes = column.values - {"0"}
    return "0" in column.values and any(map(_is_sip_failure, codes)) and all(map(_is_error_code, codes))


def _is_sip_failure(cell: str) -> bool:
    return re.fullmatch(_SIP_FAILURE, cell) is not None


def _is_error_code(cell: str) -> bool:
    """A switch's own errors are negative."""
    return _is_sip_failure(cell) or (cell.startswith("-") and cell[1:].isdecimal())


def has_failure_sql(column: Column) -> str:
    """Return SQL that says whether a status or a cause is one that failed calls have."""
    codes = f"{_SIP_FAILURE}|{_Q850_FAILURE}" if _Q850_NAME.search(column.name) else _SIP_FAILURE
    return f"regexp_matches(trim({column.sql}), '^(?:{codes})$|{_NOT_ANSWERED}', 'i')"


def is_answered_sql(column: Column, *, is_named: bool = True, is_given: bool = True) -> str:
    """Return SQL that says whether a call was answered, or is null; empty if the column does not show it.

    is_given: the column is known to be the status, so it counts even if no call was answered.
    """
    text = f"trim({column.sql})"
    has_zero = is_named and has_zero_for_success(column)
    if not has_zero and column.mostly(_SIP_CODE.fullmatch):
        codes = [int(match[1]) for cell in column.filled if (match := _SIP_CODE.fullmatch(cell))]
        # Dial codes and extensions have three digits too, but are not 200 or a failure.
        is_sip = all(code in SIP_CODES_BELOW_400 or code >= 400 for code in codes) and (200 in codes or is_named)
        is_sip = is_sip and (200 in codes or is_given or "sip" in column.name.lower())
        code = text if 200 in codes else f"nullif({text}, '0')"
        return f"try_cast(left({code}, 3) AS INTEGER) BETWEEN 200 AND 299" if is_sip else ""
    is_flag = column.values <= {"0", "1"} and _ANSWERED_FLAG.search(column.name)
    if is_named and column.filled and (is_flag or column.mostly(_YES_OR_NO.fullmatch)):
        return f"CASE WHEN {text} <> '' THEN lower({text}[1]) IN ('y', 't', 'j', '1') END"
    if not (is_given or has_zero or any(map(_SUCCESS.fullmatch, column.values))):
        return ""
    if not (is_named or any(map(is_failure, column.values))):
        return ""
    return f"""CASE WHEN regexp_matches({text}, '{_NOT_ANSWERED}', 'i') THEN FALSE
        WHEN regexp_full_match({text}, '{_SIP_FAILURE}') AND left({text}, 3) NOT IN {_SIP_LOST_DIALOG} THEN FALSE
        WHEN regexp_full_match({text}, '{_ANSWERED}', 'i') THEN TRUE END"""

"""What a CDR cannot show about its duration, and the answers that a person gives once for its platform.

An answer is written into the CDR as a field. Adapters therefore need no settings for it, a later answer changes no
earlier call, and the record's private fields show how its duration was decided.

Source: docs/connect/agent.md, "Questions".
"""

import re
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from ledger.errors import ConfigError, FieldError
from ledgerd.cdr.platforms.parsed_calls import PartRole, SourceCall, SourcePart

LAST_SIGN: Final = "last-sign"
FULL: Final = "full"
TALK: Final = "talk"
RINGING: Final = "ringing"
LAST_SEEN_FIELD: Final = "last_seen"
"""When the proxy last knew that a call without a BYE was going on, in seconds since 1970."""
ALIVE_MS: Final = 2_000
"""A call that was seen this shortly before its end was ended on purpose."""
MEDIA_TIMEOUT: Final = "MEDIA_TIMEOUT"
"""FreeSWITCH's cause for a call without a BYE."""
LOST_CALL: Final = "lost-call"
"""The ``SourceCall.question`` of a proxy's report about a call that it has no record of. It has no standing answer."""
STARTED_FIELD: Final = "proxy_started"
RESTART_REACH_MS: Final = 12 * 3_600_000
"""How long after a restart an unknown call is blamed on it: the default timeout of a dialog."""


class Question(NamedTuple):
    """Something that only a person knows about a platform's CDRs."""

    name: str
    field: str
    """Has the answer in a CDR."""
    platforms: tuple[str, ...]
    doubt: str
    answers: Mapping[str, str]
    """The meaning of each answer."""
    cautious_answer: str
    """For a sensitive call, whose CDR must not be kept while it waits."""

    def describe_commands(self, platform: str) -> str:
        """Return the commands that answer this question."""
        first, second = (
            f"ledgerctl sources answer {platform} {answer} ({meaning})" for answer, meaning in self.answers.items()
        )
        return f"Run {first}, or {second}"


TIMED_OUT: Final = Question(
    name="timed-out",
    field="ledger_timed_out",
    platforms=("kamailio", "opensips", "freeswitch"),
    doubt="a timer ended the call without a BYE, so it may have ended much earlier",
    answers={LAST_SIGN: "such calls end at their last sign of life", FULL: "such calls are billed in full"},
    cautious_answer=LAST_SIGN,
)
DURATION: Final = Question(
    name="duration",
    field="ledger_duration",
    platforms=("kamailio",),
    doubt="the duration includes ringing unless the acc module's cdr_start_on_confirmed is 1",
    answers={TALK: "cdr_start_on_confirmed is 1", RINGING: "it is 0 or not set, so such CDRs are rejected"},
    cautious_answer=TALK,
)
QUESTIONS: Final = {question.name: question for question in (TIMED_OUT, DURATION)}

_FIELDS_BEGIN: Final = re.compile(rb'"(?:params|variables)"\s*:\s*\{')
_ANSWER_FIELDS: Final = "|".join(question.field for question in QUESTIONS.values())
_ANSWER: Final = re.compile(rf'"(?:{_ANSWER_FIELDS})":"[a-z-]+",|<({_ANSWER_FIELDS})>[a-z-]+</\1>')
_XML_FIELDS_BEGIN: Final = b"<variables>"


def platform_to_ask(source: str) -> str:
    """Return the platform of a source with a question. FreeSWITCH's XML and its mapped tables share its answer."""
    return source if source in TIMED_OUT.platforms else "freeswitch"


def with_answer(document: bytes, question: Question, answer: str) -> bytes:
    """Return a CDR in JSON, or in FreeSWITCH's XML, with an answer among its fields."""
    if document.lstrip().startswith(b"<"):
        element = f"<{question.field}>{answer}</{question.field}>".encode()
        return document.replace(_XML_FIELDS_BEGIN, _XML_FIELDS_BEGIN + element, 1)
    nested = _FIELDS_BEGIN.search(document)
    start = nested.end() if nested else document.index(b"{") + 1
    return document[:start] + f'"{question.field}":"{answer}",'.encode() + document[start:]


def without_answer(raw: str) -> str:
    """Return a CDR as its platform sent it, so that it is recognised whichever answer applies when it comes again."""
    return _ANSWER.sub("", raw) if "ledger_" in raw else raw


def end_without_bye(answer_ms: int, end_ms: int, last_seen_ms: int, answer: str) -> tuple[int, str]:
    """Return the end of a call that a timer ended, and the name of its open question, if it has one."""
    if end_ms - max(answer_ms, last_seen_ms) <= ALIVE_MS or answer == FULL:
        return end_ms, ""
    if answer == LAST_SIGN:
        return max(answer_ms, last_seen_ms), ""
    return end_ms, TIMED_OUT.name


def ringing_error() -> FieldError:
    """Return why a CDR is rejected once its duration is known to include ringing."""
    hint = "Set the acc module's cdr_start_on_confirmed to 1, and then run: ledgerctl sources answer kamailio talk"
    return FieldError("the duration includes ringing", where="duration", hint=hint)


def ringing_in_configuration(where: str) -> ConfigError:
    """Return why a Kamailio whose durations include ringing cannot be connected."""
    hint = 'Add this line, and restart Kamailio: modparam("acc", "cdr_start_on_confirmed", 1)'
    return ConfigError("the durations of its CDRs include ringing", where=where, hint=hint)


def read_lost_call(platform: str, text: Callable[[str], str], raw: str) -> SourcePart | None:
    """Return the call in a proxy's report of an unknown answer or BYE; None if the report is incomplete.

    Its setup is the latest time at which it can have begun: the proxy's start or, long after that, the report.
    """
    started, seen = (text(name).partition(".")[0] for name in (STARTED_FIELD, "end_time"))
    call_id = text("call_id") or text("callid")
    if not (call_id and all(re.fullmatch("[12][0-9]{9}", time) for time in (started, seen))):
        return None
    started_ms = 1000 * int(started)
    seen_ms = 1000 * int(seen)
    call = SourceCall(
        platform=platform,
        call_id=call_id,
        from_tag=text("from_tag"),
        caller=text("from"),
        callee=text("to"),
        source_address=text("src_ip"),
        setup_ms=started_ms if 0 <= seen_ms - started_ms <= RESTART_REACH_MS else seen_ms,
        end_ms=seen_ms,
        raw=raw,
        question=LOST_CALL,
    )
    return SourcePart(
        platform=platform, join=("call-id", call_id), role=PartRole.END, call=call, qualities=(), levels=None, raw=raw
    )

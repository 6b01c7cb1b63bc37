"""CDRs that wait for a person's answer, and reports of calls that a proxy has lost.

They wait among the dead letters, so that they are backed up, erased and counted against a closing like any other CDR
that has no record. Their senders are told that they were stored. They leave by themselves: a CDR once its platform has
an answer, and both once the call turns out to be recorded.

Source: docs/connect/agent.md, "Questions".
"""

from collections import Counter, deque
from collections.abc import Callable, Mapping
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ledger.errors import LedgerError
from ledger.storage.durable_files import disk_errors, replace_file
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import LEGS, Source, SourceCall
from ledgerd.cdr.platforms.questions import LOST_CALL, QUESTIONS, TIMED_OUT, platform_to_ask, with_answer
from ledgerd.records.sensitive_calls import SensitiveCallDetector

WAITING: Final = "waiting for an answer"
LOST: Final = "the proxy has no record of this call, as after a restart"
"""With WAITING, how the reasons of these letters begin."""
SEARCH_PAUSES_MS: Final = (*(1_000 << step for step in range(10)), 600_000)
"""The times between the searches for a letter's call. The last one is repeated."""
REPEATED_SEARCHES_MAX: Final = 50
"""The most letters whose calls one review searches for again."""

IsNeedless = Callable[[SourceCall], bool]
"""Returns whether a waiting call is recorded already or, if it was lost, concerns nobody. Blocks; raises StoreError."""


class Waiting(LedgerError):
    """A valid document that cannot be recorded yet."""


def is_waiting(letter: QueueEvent) -> bool:
    """Return whether a dead letter is one of these."""
    return not letter.slip and letter.reason.startswith((WAITING, LOST))


def call_in(source: Source | None) -> SourceCall | None:
    """Return the call of a document, or of a part."""
    return source if source is None or isinstance(source, SourceCall) else source.call


def waiting_for(call: SourceCall) -> Waiting:
    """Return the fault that keeps a call with an open question waiting."""
    question = QUESTIONS[call.question]
    return Waiting(f"{WAITING}: {question.doubt}", hint=question.describe_commands(platform_to_ask(call.platform)))


class Answers:
    """The standing answers of a spool, by platform and question. Commands change the file while the agent runs."""

    def __init__(self, spool: Path) -> None:
        self._path = spool / "answers.json"

    def read(self) -> dict[str, dict[str, str]]:
        """Return all answers. If the file is damaged, the questions are asked again."""
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=dict[str, dict[str, str]])
        except OSError, ValueError, msgspec.DecodeError:
            return {}

    def find(self, adapter: Adapter, question: str) -> str:
        """Return a stored answer, or else the one in the adapter's options; empty if there is none."""
        answer = self.read().get(platform_to_ask(adapter.name), {}).get(question) or adapter.answers.get(question, "")
        return answer if question in QUESTIONS and answer in QUESTIONS[question].answers else ""

    def add(self, platform: str, question: str, answer: str) -> None:
        """Store an answer, which replaces an earlier one. Raises StoreError."""
        answers = self.read()
        answers.setdefault(platform, {})[question] = answer
        with disk_errors(self._path):
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(self._path, msgspec.json.encode(answers))

    def apply(self, adapter: Adapter, one: FoundDocument, sensitive: SensitiveCallDetector) -> FoundDocument:
        """Return a valid document with the answer that it needs, or else with ``Waiting`` as its fault."""
        if one.fault is not None or (one.source is None and not adapter.may_have_question(one.document)):
            return one
        try:
            source = one.source or adapter.parse(one.document)
            call = call_in(source)
            if call is None or not call.question:
                return one
            if call.question == LOST_CALL:
                hint = "To bill it, look up its times in the partner's records and submit a complete CDR"
                return one._replace(fault=Waiting(LOST, hint=hint))
            question = QUESTIONS[call.question]
            answer = self.find(adapter, question.name)
            if not answer and sensitive.may_occur_in(one.document) and sensitive.is_sensitive(source):
                answer = question.cautious_answer
            if not answer:
                # A leg has to meet the other one first: see ``make_joined_legs_wait``.
                return one if call.group.startswith(LEGS) else one._replace(fault=waiting_for(call))
            document = with_answer(one.document, question, answer)
            one = FoundDocument(document, line=one.line)
            return one._replace(source=adapter.parse(document))
        except LedgerError as error:
            return one._replace(fault=error)


class OpenQuestion(msgspec.Struct, frozen=True):
    """A question for which CDRs are waiting."""

    platform: str
    question: str
    cdrs: int


class _Asked(NamedTuple):
    """The question for which a letter waits."""

    adapter: Adapter
    question: str


class WaitingCdrs:
    """Releases the waiting letters of a queue. Only the queue's thread may call ``review``.

    Attributes:
        is_needless: see ``IsNeedless``.
        open_questions: as of the last review.
    """

    def __init__(self, letters: DeadLetterQueue, answers: Answers, adapters: Mapping[int, Adapter]) -> None:
        self.is_needless: IsNeedless = lambda _call: False
        self.open_questions: list[OpenQuestion] = []
        self._letters = letters
        self._answers = answers
        self._adapters = adapters
        self._known: dict[str, _Asked | None] = {}
        self._searches = [deque[tuple[int, str]]() for _ in SEARCH_PAUSES_MS]
        """For each pause, the letters that are taking it, and when it ends."""
        self._reviewed: tuple[int, object] | None = None
        """The queue's revision and the answers at the last look at all letters."""

    def review(self, now_ms: int) -> None:
        """Drop the letters that are needless, and mark those that have an answer for retry. Raises StoreError.

        Unless the letters or the answers have changed, this takes the same time for any number of letters.
        """
        state = self._letters.revision, self._answers.read()
        new = self._examine_new_letters() if state != self._reviewed else []
        needless = [id_ for id_ in self._take_due(new, now_ms) if self._has_become_needless(id_)]
        self._letters.add([QueueEvent("dropped", id_, now_ms) for id_ in needless])
        if needless or state != self._reviewed:
            self._apply_answers(now_ms)
        self._reviewed = state

    def _examine_new_letters(self) -> list[str]:
        """Forget the closed letters, and return the new ones that wait."""
        known = self._known
        shared = cache(_Asked)

        def examine(id_: str) -> _Asked | None:
            letter = self._letters.get(id_)
            call = read_waiting_call(letter, self._adapters)
            return None if call is None else shared(self._adapters[letter.kind], call.question)

        self._known = {id_: known[id_] if id_ in known else examine(id_) for id_ in self._letters.ids()}
        return [id_ for id_, asked in self._known.items() if asked is not None and id_ not in known]

    def _take_due(self, new: list[str], now_ms: int) -> list[str]:
        """Return the letters whose calls are searched for now, and plan their next search."""
        # A call's own CDR may still be on its way, so the search is repeated, first for the newest letters.
        due = [(id_, 0) for id_ in new]
        for step, waiting in enumerate(self._searches):
            while waiting and waiting[0][0] <= now_ms and len(due) < len(new) + REPEATED_SEARCHES_MAX:
                _, id_ = waiting.popleft()
                if id_ in self._letters:
                    due.append((id_, min(step + 1, len(SEARCH_PAUSES_MS) - 1)))
        ends_ms = [now_ms + pause_ms for pause_ms in SEARCH_PAUSES_MS]
        for id_, step in due:
            self._searches[step].append((ends_ms[step], id_))
        return [id_ for id_, _ in due]

    def _has_become_needless(self, id_: str) -> bool:
        if self._letters.is_retry_wanted(id_):
            return False
        call = read_waiting_call(self._letters.get(id_), self._adapters)
        return call is not None and self.is_needless(call)

    def _apply_answers(self, now_ms: int) -> None:
        find_answer = cache(self._answers.find)
        answered = []
        counts = Counter[tuple[str, str]]()
        for id_, asked in self._known.items():
            is_undecided = id_ in self._letters and not self._letters.is_retry_wanted(id_)
            if asked is None or asked.question not in QUESTIONS or not is_undecided:
                continue
            if find_answer(*asked):
                answered.append(QueueEvent("retry", id_, now_ms))
            else:
                counts[platform_to_ask(asked.adapter.name), asked.question] += 1
        self._letters.add(answered)
        self.open_questions = [OpenQuestion(*key, count) for key, count in counts.items()]


def read_waiting_call(letter: QueueEvent, adapters: Mapping[int, Adapter]) -> SourceCall | None:
    """Return the call of a waiting letter; None for any other letter, and if its document was not kept."""
    if not is_waiting(letter) or letter.kind not in adapters:
        return None
    try:
        call = call_in(adapters[letter.kind].parse(letter.data))
    except LedgerError:
        return None
    is_for_other_leg = call is not None and call.group.startswith(LEGS) and not call.question
    return msgspec.structs.replace(call, question=TIMED_OUT.name) if call and is_for_other_leg else call

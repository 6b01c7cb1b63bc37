"""The agent's HTTP API: receives CDRs, and serves health and metrics. Its ingest routes work like a node's.

Source: docs/connect/agent.md, "HTTP responses".
"""

import secrets
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final, get_args

import msgspec
import structlog
from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from ledger.errors import FieldError, LedgerError
from ledgerd.agent.agent_service import AgentService
from ledgerd.agent.sources.source_states import StateName, read_state
from ledgerd.agent.sources.spooler import IntakeResult
from ledgerd.agent.sources.watches import Watch, WatchCounters
from ledgerd.agent.spool_service import SpoolService
from ledgerd.base.http import errors
from ledgerd.base.http.errors import ApiError, Internal, SomeRecordsRefused, TooLarge, UnsupportedMediaType, status_of
from ledgerd.base.http.messages import Head, KnownToken, Reply, TokenCheck, parse_form
from ledgerd.base.runtime.histogram import LATENCY_BUCKETS_S, Histogram
from ledgerd.base.runtime.logs import log_refusal
from ledgerd.base.runtime.program_version import program_version
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.cdr.invalid_record_limit import too_many_invalid_error
from ledgerd.cdr.platforms.base import ANY_TYPES, BODY_BYTES_MAX

RETRY_AFTER_S: Final = 5
"""How long senders are asked to wait while the disk is full."""
INGEST_PATH: Final = "/v1/ingest/"
"""The path of the ingest routes, which an adapter's name follows."""
INGEST_PARAMETERS: Final = ("uuid",)
"""Query parameters that are ignored. FreeSWITCH's mod_xml_cdr and mod_json_cdr send the call's id in them, which the
document also has."""
RESULTS_MAX: Final = 1000
"""The most CDRs of a post for which the reply lists each result. For longer posts it only lists rejected ones."""

CHARSETS: Final = frozenset(
    {
        "utf-8", "utf8", "us-ascii", "ascii", "utf-16", "utf-16le", "utf-16be", "unicode",
        "iso-8859-1", "latin1", "latin-1", "windows-1252", "cp1252",
    }
)  # fmt: skip

GZIP_TYPES: Final = frozenset({"application/gzip", "application/x-gzip"})
"""Content-Types of gzip files, which every ingest route accepts. The agent decompresses them."""

_HINTS: Final[Mapping[str, str]] = {
    "multipart/form-data": "Send the file as the request body, not as a form: curl --data-binary @FILE",
    "application/zip": "Decompress the file first",
    "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet": "Save the sheet as CSV",
}

PYTHON: Final = ".".join(map(str, sys.version_info[:3]))


def _not_found(what: str, *, where: str, expected: str) -> ApiError:
    """Return the error for a path or parameter that does not exist."""
    error = ApiError(what, where=where, expected=expected)
    error.status = HTTPStatus.NOT_FOUND
    return error


def _wrong_method(head: Head, expected: str) -> ApiError:
    """Return the error for a path that does not support the request's method."""
    error = ApiError("method not allowed", where="method", expected=expected, actual=head.method)
    error.status = HTTPStatus.METHOD_NOT_ALLOWED
    return error


class StatusPages:
    """Answers the requests for an agent's health and metrics.

    Attributes:
        metrics: the agent's metrics, without those of the process.
        answer_s: duration of posts, from the last byte received to the answer, in seconds.
    """

    def __init__(self, agent: AgentService, watches: Sequence[Watch] = ()) -> None:
        self._agent = agent
        self._watches = watches
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        self.answer_s = Histogram(LATENCY_BUCKETS_S)
        self.metrics = Metrics(agent, watches, self.answer_s)
        self._registry.register(self.metrics)

    def health(self) -> Reply:
        """Return the reply to ``GET /healthz``."""
        agent = self._agent
        is_well = agent.has_room and agent.failure is None
        health: dict[str, Any] = {
            "status": "ok" if is_well else "full" if agent.failure is None else "failed",
            "backlog": agent.backlog,
            "oldest_age_ms": agent.oldest_age_ms,
            "dead_letters": agent.dead_letter_count,
            "nodes_failing": sum(failures > 0 for failures in agent.failure_counts.values()),
            "unread_numbers": agent.build_counters.unread_numbers,
            "disk_free_bytes": agent.disk_free_bytes,
            "version": program_version(),
        }
        if questions := agent.open_questions:
            health["open_questions"] = questions
        if disks := agent.disks:
            health["disks"] = disks
        if (left_ms := agent.window_left_ms) is not None:
            health["window_left_ms"] = left_ms
        if (gap := read_gap(agent.directory)) is not None:
            health["resend"] = gap
        if failed_jobs := agent.failed_jobs.current():
            health["failed_jobs"] = failed_jobs
        if in_doubt := agent.sources_in_doubt:
            health["sources_in_doubt"] = in_doubt
        if self._watches:
            health["watches"] = {watch.name: _watch_status(watch.counters) for watch in self._watches}
            health["watch_states"] = list(map(read_state, self._watches))
        return Reply(200 if is_well else 503, msgspec.json.encode(health))

    def add_metrics(self, collector: Collector) -> None:
        """Add further metrics to those of ``GET /metrics``."""
        self._registry.register(collector)

    def metrics_page(self) -> Reply:
        """Return the reply to ``GET /metrics``."""
        return Reply(200, generate_latest(self._registry), b"text/plain; version=0.0.4; charset=utf-8")


class AgentHttpApi(StatusPages):
    """Handles the requests to an agent. A request that sends CDRs needs one of ``tokens``, with the role ``cdr``."""

    body_bytes_max: Final = BODY_BYTES_MAX

    def __init__(self, agent: SpoolService, tokens: Sequence[KnownToken], watches: Sequence[Watch] = ()) -> None:
        super().__init__(agent, watches)
        self._intake = agent.intake
        self._adapters = {f"{INGEST_PATH}{name}".encode(): adapter for name, adapter in agent.adapters.by_name.items()}
        self._types = {path: adapter.accepted_types() for path, adapter in self._adapters.items()}
        self._token_check = TokenCheck(tokens)
        self._pages = {
            b"/healthz": self.health,
            b"/livez": lambda: Reply(200, b'{"status":"ok"}'),
            # An agent is healthy as long as it can store CDRs.
            b"/readyz": self.health,
            b"/metrics": self.metrics_page,
        }

    def set_tokens(self, tokens: Sequence[KnownToken]) -> None:
        """Replace the accepted tokens."""
        self._token_check.set_tokens(tokens)

    def check_head(self, head: Head) -> None:
        """Check path, method, token and content type of a request before its body is read; raise if one is wrong."""
        adapter = self._adapters.get(head.path)
        if adapter is not None:
            if head.method != "POST":
                raise _wrong_method(head, "POST")
            self._token_check.check(head.headers.get(b"authorization", b""))
            if head.query:
                _check_ingest_query(head.query)
            check_content_type(self._types[head.path], head.headers)
        elif head.path not in self._pages:
            paths = ", ".join(path.decode() for path in [*self._adapters, *self._pages])
            raise _not_found("not found", where="path", expected=paths)
        elif head.method not in {"GET", "HEAD"}:
            raise _wrong_method(head, "GET")
        elif head.headers.get(b"content-length", b"0") != b"0" or b"transfer-encoding" in head.headers:
            # These paths need no token, and must not take memory that is needed for CDRs.
            raise TooLarge("this endpoint does not accept a body", where="body", expected="0 bytes")

    def handle(self, head: Head, body: bytes, answer: Callable[[Reply], None], client: str = "") -> None:
        """Answer a request whose head passed ``check_head``."""
        try:
            adapter = self._adapters.get(head.path)
            if adapter is None:
                answer(self._pages[head.path]())
                return
            began_s = time.perf_counter()

            def tell(result: IntakeResult | Exception) -> None:
                answer(self._reply_to_result(result))
                self.answer_s.observe(time.perf_counter() - began_s)

            self._intake.post(adapter, body, tell, client)
        except Exception as error:  # noqa: BLE001 - the last line of defence; logged under an id
            answer(internal_error_reply(error))

    def reply_to(self, error: LedgerError) -> Reply:
        """Return the reply that reports an error, see ``problem_reply``, and log the error."""
        log_refusal("agent", "request refused", error)
        return problem_reply(error)

    def _reply_to_result(self, result: IntakeResult | Exception) -> Reply:
        """Return the reply to a post, whose result may be an error."""
        if isinstance(result, LedgerError):
            return self.reply_to(result)
        if isinstance(result, Exception):
            return internal_error_reply(result)
        return reply_to_post(result)


def _sip_metrics(watches: Sequence[Watch]) -> Iterator[Metric]:
    """Yield what became of the SIP messages in mirrored traffic, and how many of their records are in doubt."""
    messages = CounterMetricFamily(
        "ledger_agent_watch_sip_messages",
        "Mirrored SIP messages, by `watch` and `outcome`: `in_calls`, `outside_calls`, `unmatched`, "
        '`late`, `flooded`. See docs/connect/hep.md, "Every message is counted".',
        labels=["watch", "outcome"],
    )
    doubts = CounterMetricFamily(
        "ledger_agent_watch_sip_doubts",
        "Records from mirrored SIP that may be wrong, by `watch` and `kind`: `uncertain`, `guessed_ends`, "
        '`late_byes`, `twins`. See docs/connect/hep.md, "Every message is counted".',
        labels=["watch", "kind"],
    )
    for watch in watches:
        if watch.counters.sip is not None:
            counts = asdict(watch.counters.sip)
            for outcome in ("in_calls", "outside_calls", "unmatched", "late", "flooded"):
                messages.add_metric([watch.name, outcome], counts[outcome])
            for kind in ("uncertain", "guessed_ends", "late_byes", "twins"):
                doubts.add_metric([watch.name, kind], counts[kind])
    yield from (messages, doubts)


def _watch_status(counters: WatchCounters) -> dict[str, Any]:
    """Return the status of a watched source of CDRs as JSON; for a Kafka topic, with the number of partitions."""
    found: dict[str, Any] = {"waiting": counters.waiting, "unit": counters.waiting_unit, "error": counters.error}
    if counters.packets is not None:
        found["packets"] = asdict(counters.packets)
    if counters.sip is not None:
        found["sip"] = asdict(counters.sip)
    if counters.tables:
        found["tables"] = {name: asdict(result) for name, result in counters.tables.items()}
    return found if counters.partitions is None else {**found, "partitions": counters.partitions}


def _check_ingest_query(query: bytes) -> None:
    """Raise an error with status 404, not 400, for unknown query parameters.

    Proxies drop a CDR after status 400, but keep it after 404 until the operator has corrected the URL.
    """
    try:
        parse_form(query, INGEST_PARAMETERS)
    except FieldError as error:
        raise _not_found(error.what, where=error.where, expected=error.expected) from None


class Metrics:
    """The agent's metrics in the format of Prometheus."""

    def __init__(self, agent: AgentService, watches: Sequence[Watch] = (), answer_s: Histogram | None = None) -> None:
        """``answer_s`` has how long answers to posts took, in seconds."""
        self._agent = agent
        self._watches = watches
        self._answer_s = answer_s or Histogram(LATENCY_BUCKETS_S)

    def collect(self) -> Iterator[Metric]:
        """Return the current metrics."""
        agent = self._agent
        counters = self._agent.counters
        yield InfoMetricFamily(
            "ledger_agent_build",
            "Always 1; the labels identify the running program.",
            {"version": program_version(), "python": PYTHON},
        )
        counts = (
            ("spooled", "CDRs written to disk.", agent.intake_counters.spooled),
            ("built", "Records built and signed.", agent.build_counters.built),
            (
                "warned",
                (
                    "Records built with a value omitted because it contradicts the rest of the CDR, such "
                    'as a MOS above the codec\'s maximum. Set `log_level = "debug"` to see which value.'
                ),
                agent.build_counters.warned,
            ),
            ("known", "Duplicate CDRs received after their record was built.", agent.build_counters.known),
            ("stored", "Records that a node has stored on disk.", agent.delivery_counters.stored),
            ("final", "Records that are final on the chain.", agent.delivery_counters.final),
            (
                "void",
                "Records that are final but void because the call was already on the chain.",
                agent.delivery_counters.void,
            ),
            (
                "resigned",
                "Records signed again because their transaction expired or contained a rejected record.",
                agent.delivery_counters.resigned,
            ),
            (
                "refused",
                "CDRs rejected because the disk was full or too slow; the sender keeps them.",
                agent.intake_counters.refused,
            ),
            ("retried", "Dead letters that were retried.", counters.retried),
        )
        for name, text, count in counts:
            yield CounterMetricFamily(f"ledger_agent_{name}_records", text, value=count)
        dead = CounterMetricFamily(
            "ledger_agent_dead_records",
            "Records that became dead letters, by `stage`: `intake`, `building`, `delivery`, `spool`.",
            labels=["stage"],
        )
        for stage, count in counters.dead_letters.items():
            dead.add_metric([stage], count)
        yield dead
        flagged = CounterMetricFamily(
            "ledger_agent_flagged_records",
            'Suspicious records, by `flag`. See docs/spec/rules.md, "Flags".',
            labels=["flag"],
        )
        for flag, count in agent.build_counters.flagged.items():
            flagged.add_metric([flag], count)
        yield flagged
        yield from self._state_metrics()
        left = GaugeMetricFamily(
            "ledger_agent_window_left_seconds",
            (
                "Seconds until the oldest pending call (by end time) falls outside the chain's record window. "
                "Negative if it is already outside, and absent if no calls are pending."
            ),
        )
        if (left_ms := agent.window_left_ms) is not None:
            left.add_metric([], left_ms / 1000)
        yield left

    def _state_metrics(self) -> Iterator[Metric]:
        agent = self._agent
        gauges = (
            ("backlog_records", "Documents and records that are not final yet.", agent.backlog),
            (
                "waiting_documents",
                "Documents in the backlog that are waiting for the rest of their call.",
                agent.unjoined_document_count,
            ),
            (
                "oldest_age_seconds",
                "Age in seconds of the oldest document or record that is not final.",
                agent.oldest_age_ms / 1000,
            ),
            ("dead_letters", "Dead letters that need operator action.", agent.dead_letter_count),
            ("disk_free_bytes", "Free space on the spool's disk, in bytes.", agent.disk_free_bytes),
            ("has_room", "0 while the disk is nearly full and CDRs are rejected, otherwise 1.", int(agent.has_room)),
            (
                "sources_in_doubt",
                (
                    "Number of sources in which the timestamps and durations of most calls are "
                    'inconsistent. See docs/connect/agent.md, "Times and durations that disagree".'
                ),
                len(agent.sources_in_doubt),
            ),
            (
                "vault_damaged",
                'Unreadable entries in the agent\'s vault. See docs/operate/runbook.md, "The store is damaged".',
                agent.vault_damaged(),
            ),
        )
        for name, text, value in gauges:
            yield GaugeMetricFamily(f"ledger_agent_{name}", text, value=value)
        failing = GaugeMetricFamily("ledger_agent_node_failures", "Consecutive failures, by `node`.", labels=["node"])
        for node, failures in agent.failure_counts.items():
            failing.add_metric([node], failures)
        yield failing
        yield HistogramMetricFamily(
            "ledger_agent_ingest_duration_seconds",
            (
                "Time from receiving a complete POST to responding, including the sync to disk. Excludes "
                "requests rejected for their token, content type or path. Buckets from 1 ms to 5 s."
            ),
            buckets=self._answer_s.buckets(),
            sum_value=self._answer_s.sum,
        )
        if self._watches:
            yield from self._watch_metrics()

    def _watch_metrics(self) -> Iterator[Metric]:
        files = CounterMetricFamily(
            "ledger_agent_watch_files",
            (
                "Files processed, by `watch` and `outcome`: `done`, `failed`. For a followed file, "
                "`failed` counts rotations that removed unread rows. For a topic, it counts how often "
                "unread messages were lost, with or without workers."
            ),
            labels=["watch", "outcome"],
        )
        documents = CounterMetricFamily(
            "ledger_agent_watch_records",
            "Records read from files, topics and databases, by `watch` and `outcome`: `spooled`, `dead`.",
            labels=["watch", "outcome"],
        )
        waiting = {
            unit: GaugeMetricFamily(f"ledger_agent_watch_waiting_{unit}", text, labels=["watch"])
            for unit, text in (
                ("files", "Unread files in a watched directory, by `watch`."),
                ("bytes", "Unread bytes in a followed file, by `watch`."),
                (
                    "messages",
                    ("Unread messages in this agent's partitions of a topic, by `watch`. See docs/connect/kafka.md."),
                ),
                (
                    "rows",
                    ("Unread database rows, by `watch`, capped at 100,000. See docs/connect/databases.md."),
                ),
                ("calls", "Calls in progress in mirrored traffic, by `watch`. See docs/connect/hep.md."),
            )
        }
        partitions = GaugeMetricFamily(
            "ledger_agent_watch_partitions", "Topic partitions assigned to this agent, by `watch`.", labels=["watch"]
        )
        failing = GaugeMetricFamily(
            "ledger_agent_watch_failing",
            "1 while a `watch` cannot be read, otherwise 0. See the log for the reason.",
            labels=["watch"],
        )
        states = GaugeMetricFamily(
            "ledger_agent_watch_state",
            "1 for the present `state` of each `watch`, and 0 for the others: `current`, `behind`, `failing`, `gap`. "
            'See docs/operate/sources.md, "States".',
            labels=["watch", "state"],
        )
        packets = CounterMetricFamily(
            "ledger_agent_watch_packets",
            (
                "Mirrored and RADIUS packets, by `watch` and `outcome`: `read`, `lost`, `refused`, "
                '`invalid`, `flooded`. See docs/connect/hep.md, "3. Make one call" and '
                'docs/connect/radius.md, "Five minutes".'
            ),
            labels=["watch", "outcome"],
        )
        for watch in self._watches:
            counters = watch.counters
            files.add_metric([watch.name, "done"], counters.done)
            files.add_metric([watch.name, "failed"], counters.failed)
            documents.add_metric([watch.name, "spooled"], counters.documents)
            documents.add_metric([watch.name, "dead"], counters.refused)
            waiting[counters.waiting_unit].add_metric([watch.name], counters.waiting)
            state = read_state(watch).state
            failing.add_metric([watch.name], int(state == "failing"))
            for name in get_args(StateName):
                states.add_metric([watch.name, name], int(state == name))
            if counters.partitions is not None:
                partitions.add_metric([watch.name], counters.partitions)
            for outcome, count in asdict(counters.packets).items() if counters.packets is not None else ():
                packets.add_metric([watch.name, outcome], count)
        yield from (files, documents, *waiting.values(), partitions, packets, failing, states)
        yield from _sip_metrics(self._watches)


def check_content_type(types: frozenset[str], headers: Mapping[bytes, bytes]) -> None:
    """Raise UnsupportedMediaType if a body has none of the ``types``, or an unsupported Content-Encoding."""
    content_type = headers.get(b"content-type", b"")
    media_type, charset = parse_content_type(content_type)
    is_known = media_type in types or media_type in GZIP_TYPES
    if not is_known or charset not in CHARSETS:
        expected = "charset=utf-8" if is_known else " | ".join(sorted(types - ANY_TYPES))
        raise UnsupportedMediaType(
            "unsupported content type",
            where="Content-Type",
            expected=expected,
            actual=content_type.decode("latin-1"),
            hint=_HINTS.get(media_type, ""),
        )
    if headers.get(b"content-encoding", b"identity").lower() != b"identity":
        hint = "Remove this header and send the file unchanged, even if it is compressed"
        raise UnsupportedMediaType(
            "content encodings are not supported", where="Content-Encoding", expected="identity", hint=hint
        )


@lru_cache(256)
def parse_content_type(content_type: bytes) -> tuple[str, str]:
    """Return media type and charset of a Content-Type header in lower case; the default charset is ``utf-8``."""
    media_type, *parameters = content_type.decode("latin-1").lower().split(";")
    charset = "utf-8"
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        if name.strip() == "charset":
            charset = value.strip().strip('"')
    return media_type.strip(), charset


def reply_to_post(result: IntakeResult) -> Reply:
    """Return the reply to a post whose CDRs were stored in the spool or as dead letters, as far as it was read."""
    count = result.kept + result.refused
    if not result.refused:
        if 0 < count <= RESULTS_MAX and not result.left_out:
            body = success_body(count if result.is_array else 0)
            if result.warnings:
                body = msgspec.json.encode(msgspec.json.decode(body) | _warning_members(result))
            return Reply(202, body)
        return Reply(202, msgspec.json.encode(_result_counts(result)))
    for refusal in result.refusals:
        log_refusal("agent", "record refused", refusal.fault)
    error = result.refusals[0].fault
    if not result.is_array:
        return problem_reply(error)
    if result.is_stopped:
        error = too_many_invalid_error(TooLarge, valid=result.kept, invalid=result.refused)
    elif count > 1:
        others = "the rest were stored" if result.kept else "none were stored"
        error = SomeRecordsRefused(
            f"{result.refused:,} of {count:,} records were rejected and became dead letters; {others}",
            hint="List them with: ledgerctl dead list. It is safe to resend everything: no call is counted twice",
        )
    return problem_reply(error, **_result_counts(result))


def _result_counts(result: IntakeResult) -> dict[str, Any]:
    """Return the numbers of stored and rejected CDRs of a post, and the reason for each rejected one.

    For a post of up to RESULTS_MAX CDRs, the result of each CDR is included.
    """
    refused = [
        {"entry": entry, **({"line": line} if line else {}), **problem_of(fault)}
        for entry, line, fault in result.refusals
    ]
    counts: dict[str, Any] = {"kept": result.kept, "refused_count": result.refused, "refused": refused}
    if result.left_out:
        counts["left_out"] = result.left_out
    count = result.kept + result.refused
    if count <= RESULTS_MAX:
        faults = {refusal.entry: refusal.fault for refusal in result.refusals}
        counts["results"] = [_document_result(faults.get(entry)) for entry in range(1, count + 1)]
    return counts | _warning_members(result)


def _warning_members(result: IntakeResult) -> dict[str, Any]:
    warnings = [{"entry": entry, "detail": text} for entry, text in result.warnings]
    return {"warnings": warnings} if warnings else {}


@lru_cache(64)
def success_body(count: int) -> bytes:
    """Return the body of the reply to a post whose documents were all stored.

    count: the number of documents in an array; 0 for a single document.
    """
    return msgspec.json.encode({"results": [_document_result(None)] * count} if count else _document_result(None))


def _document_result(fault: LedgerError | None) -> dict[str, Any]:
    """Return the result of one document as JSON."""
    if fault is None:
        return {"status": 202, "outcome": "spooled"}
    return {"status": status_of(fault), "outcome": "refused", "problem": problem_of(fault)}


def problem_of(error: LedgerError) -> dict[str, Any]:
    """Return the RFC 9457 problem document of an error, with the standard title of its HTTP status."""
    return {**msgspec.to_builtins(errors.problem_of(error)), "title": HTTPStatus(status_of(error)).phrase}


def problem_reply(error: LedgerError, **more: Any) -> Reply:
    """Return the HTTP reply that reports an error; ``more`` are further members of the problem document."""
    document = {**problem_of(error), **more}
    headers = []
    if document["status"] in {503, 507}:
        headers.append((b"Retry-After", b"%d" % RETRY_AFTER_S))
    if document["status"] == 401:
        headers.append((b"WWW-Authenticate", b'Bearer realm="ledger-agent"'))
    if document["status"] == HTTPStatus.METHOD_NOT_ALLOWED:
        headers.append((b"Allow", error.expected.encode()))
    return Reply(document["status"], msgspec.json.encode(document), b"application/problem+json", headers)


def internal_error_reply(error: Exception) -> Reply:
    """Return the reply to a request that failed because of an internal error, and log the error."""
    fault_id = secrets.token_hex(8)
    structlog.get_logger().error("request failed", part="agent", fault_id=fault_id, exc_info=error)
    hint = f"Search the agent's log for fault_id {fault_id}"
    return problem_reply(Internal("internal error", hint=hint), fault_id=fault_id)

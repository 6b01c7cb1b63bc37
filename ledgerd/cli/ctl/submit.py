"""``ledgerctl submit``: submits records, and prints the result of each."""

import io
import json
from codecs import BOM_UTF8
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Any, Final

import msgspec
import typer

from ledger.errors import ConfigError, EncodingError
from ledgerd.cli.common.options import PrivateQueryOptions, expand_option_classes
from ledgerd.cli.common.output import print_json, print_line, read_file
from ledgerd.remote import SubmitResult, problem_message

SUBMIT_BYTES_MAX: Final = 1024 * 1024 * 1024
WAIT_STATES: Final = ("stored", "accepted", "included", "final")


@expand_option_classes
def submit(
    file: Annotated[
        str, typer.Argument(help="JSON file with one record, an array, or one record per line; - for standard input.")
    ],
    node: PrivateQueryOptions,
    kamailio: Annotated[
        bool, typer.Option("--kamailio", help="The file contains CDRs from Kamailio's acc_json module.")
    ] = False,
    wait: Annotated[
        str, typer.Option(help="stored | accepted | included | final: wait until all records reach this status.")
    ] = "stored",
    timeout: Annotated[int, typer.Option(help="Seconds to wait.", min=1)] = 60,
) -> None:
    """Submit call records. A record is on the node's disk once it is reported as stored.

    A record is a bare CallRecord, or {"record": ..., "private": ...}. It is safe to submit a record again.
    The exit status is 1 if a record was refused, or did not reach the --wait status in time.

    Example: ledgerctl submit records.json --wait final
    """
    if wait not in WAIT_STATES:
        raise ConfigError("invalid record status", where="--wait", expected=" | ".join(WAIT_STATES), actual=wait)
    data = read_file(file, bytes_max=SUBMIT_BYTES_MAX)

    for document in parse_documents(data, where=file):
        # Check the whole file before submitting any of it. It is parsed twice, because the result needs much memory.
        if not kamailio:
            refuse_kamailio(document)
    client = node.client()
    path = "/v1/ingest/kamailio" if kamailio else "/v1/records"
    outcomes: Counter[str] = Counter()
    transactions: dict[str, SubmitResult] = {}
    shown: list[SubmitResult] = []
    for number, result in enumerate(client.submit_each(parse_documents(data, where=file), path=path), 1):
        outcomes[result.outcome] += 1
        if result.is_kept and result.outcome != "skipped":
            transactions.setdefault(result.tx_id, result)
        if node.as_json:
            shown.append(result)
        else:
            print_line(describe_result(number, result))
    states: dict[str, str] = {}
    if wait != "stored":
        reached = client.wait_for_all(transactions.values(), wait, timeout_s=timeout)
        states = dict(zip(transactions, reached, strict=True))
    if node.as_json:
        print_json([_result_to_json(one, states) for one in shown])
    if not print_summary(outcomes, states, wait):
        raise typer.Exit(1)


def parse_documents(data: bytes, *, where: str) -> Iterator[Any]:
    """Yield the JSON documents in a file: a single one, an array, or one on each line. Raises EncodingError."""
    count = 0
    for document in _parse_single_json(data) or _parse_lines(data, where):
        count += 1
        yield document
    if not count:
        raise EncodingError("no records", where=where, expected="at least one")


def _parse_single_json(data: bytes) -> Iterable[Any]:
    """Return the JSON documents of a file that is an array or a single document; none for any other file."""
    try:
        return map(json.loads, map(bytes, msgspec.json.decode(data, type=list[msgspec.Raw])))
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        pass
    try:
        value = json.loads(data)
    except ValueError, RecursionError:
        return ()
    return value if isinstance(value, list) else () if value is None else (value,)


def _parse_lines(data: bytes, where: str) -> Iterator[Any]:
    for number, line in enumerate(io.BytesIO(data), 1):
        if not line.strip():
            continue
        try:
            yield json.loads(line)
        except (ValueError, RecursionError) as error:
            if _is_table(data):
                hint = "For a table of calls, run ledgerctl connect FILE, or with billing ledgerctl sources import FILE"
                raise EncodingError("expected JSON, got CSV or a workbook", where=where, hint=hint) from None
            reason = "nested too deeply" if isinstance(error, RecursionError) else error
            raise EncodingError(
                f"invalid JSON: {reason}",
                where=f"{where}, line {number}",
                expected="an object, an array, or one object per line",
            ) from None


def _is_table(data: bytes) -> bool:
    start = data[:4096].removeprefix(BOM_UTF8).lstrip()
    has_separator = any(separator in start for separator in b",;\t|")
    return start.startswith(b"PK") or (has_separator and not start.startswith((b"{", b"[")))


def refuse_kamailio(document: Any) -> None:
    """Raise ConfigError for a CDR of Kamailio, which needs the option ``--kamailio``."""
    if isinstance(document, dict) and {"call_id", "start_time"} <= document.keys():
        raise ConfigError("expected a record, got a Kamailio CDR", where="FILE", hint="Use --kamailio")


def describe_result(number: int, result: SubmitResult) -> str:
    """Return the result for a record as a line: its place on the ledger, or why it was refused."""
    problem = result.problem
    if problem is None:
        text = f"{number} {result.outcome}" + f" {result.tx_id}/{result.index}" * bool(result.tx_id)
    else:
        names = {"rule": "rule", "expected": "expected", "actual": "found"}
        facts = [f"{names[name]} {problem[name]}" for name in names if name in problem]
        text = f"{number} refused {problem.get('field', '')}: {problem_message(problem)}"
        text += f" ({', '.join(facts)})" if facts else ""
        text += f". {problem['hint']}" if problem.get("hint") else ""
    return text + "".join(f"; {warning}" for warning in result.warnings)


def _result_to_json(result: SubmitResult, states: dict[str, str]) -> dict[str, Any]:
    document: dict[str, Any] = {"outcome": result.outcome}
    if result.problem is not None:
        return {**document, "problem": result.problem}
    document |= {"tx_id": result.tx_id, "index": result.index, "warnings": list(result.warnings)}
    return {**document, "state": states[result.tx_id]} if result.tx_id in states else document


def print_summary(outcomes: Mapping[str, int], states: dict[str, str], wanted_status: str) -> bool:
    """Print on standard error how many records have each status; return whether all have the wanted one."""
    names = ("stored", "already stored", "skipped", "refused")
    text = ", ".join(f"{outcomes[name]} {name}" for name in names if outcomes.get(name))
    late = [state for state in states.values() if WAIT_STATES.index(wanted_status) > _status_rank(state)]
    if states:
        counts = {state: list(states.values()).count(state) for state in dict.fromkeys(states.values())}
        text += "; transactions: " + ", ".join(f"{count} {state}" for state, count in counts.items())
    if late:
        text += (
            f"; some transactions did not reach the status '{wanted_status}' in time. Submit them again to check "
            "their status; duplicates are not counted twice"
        )
    typer.echo(text, err=True)
    return not outcomes.get("refused") and not late


def _status_rank(state: str) -> int:
    """Return a status as a number, for comparisons. The status ``void``, of duplicates, is as good as final."""
    return 3 if state == "void" else WAIT_STATES.index(state) if state in WAIT_STATES else -1

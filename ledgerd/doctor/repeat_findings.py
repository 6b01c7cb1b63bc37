"""Reports the calls that count twice, because two nodes or agents of a member have recorded them."""

from collections.abc import Iterator

from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_count
from ledgerd.doctor.answers import Answers
from ledgerd.doctor.findings import DoctorFinding, warn


def findings_of_repeats(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield a warning for each node that has found such calls of its member."""
    for node in answers.nodes:
        if (result := node.counted_twice) is not None and result.calls:
            what = (
                f"{format_count(len(result.calls), 'call')} counted twice since {format_time(result.from_ms)}, with "
                f"different setup times, e.g. as {' and '.join(result.calls[0].records)}"
            )
            todo = (
                "Send all CDRs of a call to the same node or agent. Records cannot be withdrawn; "
                "GET /v1/records/counted-twice lists them"
            )
            yield warn("agent", node.name, what, todo)

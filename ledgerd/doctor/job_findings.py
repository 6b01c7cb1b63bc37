"""Reports the background jobs whose last attempt failed.

Source: docs/operate/runbook.md, "A background job fails".
"""

from collections.abc import Iterable, Iterator
from typing import Final

from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.failed_jobs import FailedJob
from ledgerd.doctor.findings import DoctorFinding, warn

_ADVICE: Final = "Fix the cause; the job is retried automatically. See docs/operate/runbook.md, A background job fails"


def findings_of_jobs(about: str, jobs: Iterable[FailedJob]) -> Iterator[DoctorFinding]:
    """Yield a warning for each job."""
    for failed in jobs:
        what = f"{failed.job} has been failing since {format_time(failed.since_ms)}: {failed.error.removesuffix('.')}"
        yield warn("jobs", about, what, _ADVICE)

"""Keeps the last error of each background job until the job succeeds again, for the status and the doctor.

Source: docs/operate/runbook.md, "A background job fails".
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ledger.errors import ConfigError, LedgerError
from ledgerd.base.runtime.clock import now_ms


@dataclass(frozen=True, slots=True)
class FailedJob:
    """A background job whose last attempt failed.

    Attributes:
        job: what it does, e.g. ``deleting expired data``.
        error: why the last attempt failed.
        since_ms: when the first of the consecutive attempts failed.
    """

    job: str
    error: str
    since_ms: int


class FailedJobs:
    """The failed jobs of a node, an agent or a service. Each job is run by one thread, and any thread may list them."""

    def __init__(self) -> None:
        self._by_job: dict[str, FailedJob] = {}

    def current(self) -> tuple[FailedJob, ...]:
        """Return the jobs that have not succeeded since they failed."""
        return tuple(self._by_job.copy().values())

    def fail(self, job: str, error: LedgerError | str) -> None:
        """Note that an attempt has failed."""
        earlier = self._by_job.get(job)
        self._by_job[job] = FailedJob(job, _describe(error), now_ms() if earlier is None else earlier.since_ms)

    def clear(self, job: str) -> None:
        """Note that an attempt has succeeded, or that the job is no longer needed."""
        self._by_job.pop(job, None)

    @contextmanager
    def attempt(
        self, job: str, kind: type[LedgerError], log: Callable[..., object], event: str, **fields: str
    ) -> Iterator[None]:
        """Run the ``with`` block as an attempt of a job. An error of this kind is logged and kept, but not raised."""
        try:
            yield
        except kind as error:
            log(event, **fields, error=error.sentence())
            self.fail(job, error)
        else:
            self.clear(job)


def _describe(error: LedgerError | str) -> str:
    if isinstance(error, ConfigError):
        # Its other parts may quote a file of tokens, and anyone may be able to read the status.
        return ": ".join(filter(None, (str(error.where), error.what)))
    return error if isinstance(error, str) else error.sentence()

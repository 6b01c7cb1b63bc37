"""Runs the checks of an audit on a Dask cluster. All workers need the same release of the program.

Source: docs/audit/audit.md, "Across machines".
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from importlib.metadata import PackageNotFoundError, version
from queue import Empty, SimpleQueue
from typing import Any, Final, NamedTuple

from ledger.codec import decode_noncanonical, encode
from ledger.errors import ConfigError, WorkInterrupted
from ledger.genesis import Genesis
from ledger.state.rule_set_cache import compile_rules
from ledgerd.audit.chain.prechecks import ChainUpdate, Prechecker, PrecheckResult, PrecheckTask
from ledgerd.audit.chain.read_ahead import Pool, PrecheckBatch

BATCHES_PER_THREAD_MAX: Final = 8
"""Maximum number of batches sent to the cluster and not yet answered, for each of its threads.

Several are needed so that a thread has work while answers and new batches are on the network."""
CONNECT_S: Final = 10.0
CONNECTION_CHECK_S: Final = 5.0
"""While no result arrives, the connection to the scheduler and the number of workers are checked at this interval."""
FIRST_WORKER_WAIT_S: Final = 600.0
"""Time that a cluster has to start its first worker. Nothing is lost by giving up then, unlike later in the audit."""
FIRST_WORKER_CHECK_S: Final = 0.5
VOTING_SETS_SENT_MAX: Final = 16
"""Number of voting sets, the newest ones, whose keys workers receive. This process checks votes of older sets."""
INSTALL_HINT: Final = "pip install '.[dask]'"


class _FinishedBatch(NamedTuple):
    """A batch that the cluster has checked or failed to check, with the Dask future that has the result or error."""

    batch: PrecheckBatch
    future: Any


class DaskPool(Pool):
    """Sends batches to the workers of a Dask cluster, which check them. ``close`` leaves the cluster running.

    Attributes:
        count: number of threads in the cluster.
    """

    def __init__(self, address: str, genesis: Genesis, notify: Callable[[str], None]) -> None:
        """Connect to the scheduler at ``address``, and wait until it has a worker.

        notify: gets a message for the user when a wait for workers begins or ends. Raises ConfigError if Dask or this
        release of the program is missing, WorkInterrupted if the scheduler does not answer or no worker starts.
        """
        try:
            import distributed
        except ImportError:
            raise ConfigError(
                "Dask is not installed", where="--dask", hint=f"In your clone of ledgerd, run: {INSTALL_HINT}"
            ) from None
        self._address = address
        self._notify = notify
        self._lacks_workers = False
        connect: Any = distributed.Client
        try:
            self._client: Any = connect(address, timeout=CONNECT_S, set_as_default=False)
        except (OSError, ValueError) as error:
            why = str(error).split("\n", 1)[0]
            raise WorkInterrupted("cannot connect to the Dask scheduler", where=address, actual=why) from None
        self._finished: SimpleQueue[_FinishedBatch] = SimpleQueue()
        self._futures: dict[int, Any] = {}
        """The futures of unfinished batches, which Dask would drop without a reference."""
        self._chain_updates: list[ChainUpdate] = []
        self._updates_sent = 0
        self._sent_update = ChainUpdate([], [], None)
        self._remote_update: Any = None
        try:
            # This task comes first, because a cluster that scales from zero starts workers only if it has work.
            self._remote_genesis = self._share(encode(genesis))
            self.count = self._wait_for_threads()
            self._check_releases()
        except BaseException:
            self.close()
            raise

    def _share(self, data: bytes) -> Any:
        """Return a future of data that all tasks need.

        It is a task, so that the scheduler can restore it. Dask keeps only one copy of scattered data that is not in
        use, and cancels all further tasks if that copy's worker dies.
        """
        return self._client.submit(bytes, data, pure=False)

    def _count_threads(self) -> int:
        """Return the cluster's threads. Raises WorkInterrupted if the connection to the scheduler is lost."""
        if self._client.status == "running":
            with suppress(OSError):
                return int(sum(self._client.nthreads().values()))
        raise WorkInterrupted(
            "lost the connection to the Dask scheduler",
            where=self._address,
            hint="If the audit was started with --resume, run the same command again to continue",
        )

    def _wait_for_threads(self) -> int:
        """Return the cluster's threads once it has any. Raises WorkInterrupted if that takes too long."""
        deadline = time.monotonic() + FIRST_WORKER_WAIT_S
        while not (threads := self._count_threads()):
            self._report_workers(are_missing=True)
            if time.monotonic() >= deadline:
                hint = f"dask worker {self._address}"
                raise WorkInterrupted("the Dask cluster has no workers", where=self._address, hint=hint)
            time.sleep(FIRST_WORKER_CHECK_S)
        self._report_workers(are_missing=False)
        return threads

    def _report_workers(self, *, are_missing: bool) -> None:
        """Tell the user if the cluster has lost its last worker, or has one again."""
        if are_missing == self._lacks_workers:
            return
        self._lacks_workers = are_missing
        if are_missing:
            self._notify(f"waiting for a Dask worker: the cluster has none. To start one: dask worker {self._address}")
        else:
            self._notify("a Dask worker has joined; continuing")

    def _check_releases(self) -> None:
        """Raise ConfigError if a worker runs another release than this program."""
        release = _program_release()
        for worker, worker_release in self._client.run(_program_release).items():
            if worker_release != release:
                raise ConfigError(
                    "a Dask worker runs a different ledgerd release",
                    where=worker,
                    expected=release,
                    actual=worker_release or "none",
                )

    def start(self, count: int, updates: list[ChainUpdate]) -> None:  # noqa: ARG002 - the cluster has as many as it has
        """Remember ``updates``, a list to which the caller adds new keys, voting sets and rules of the chain.

        ``send`` passes them to the workers. count: not used, because the cluster has its own number of workers.
        """
        self._chain_updates = updates

    @property
    def can_send(self) -> bool:
        """Return whether the cluster can take another batch now."""
        return len(self._futures) < BATCHES_PER_THREAD_MAX * self.count

    def send(self, batch: PrecheckBatch) -> None:
        """Send a batch to the cluster. New keys, voting sets and rules of the chain are sent first."""
        if self._remote_update is None or self._updates_sent < len(self._chain_updates):
            self._send_updates()
        task = encode(batch.task([]))
        future = self._client.submit(_check_on_worker, self._remote_genesis, self._remote_update, task, pure=False)
        self._futures[id(batch)] = future
        future.add_done_callback(lambda done: self._finished.put(_FinishedBatch(batch, done)))

    def _send_updates(self) -> None:
        """Send new keys, voting sets and rules of the chain to every worker."""
        keys = {key.key_id: key for key in self._sent_update.keys}
        sets = {voting_set.set_id: voting_set for voting_set in self._sent_update.sets}
        terms = self._sent_update.terms
        for updates in self._chain_updates[self._updates_sent :]:
            keys |= {key.key_id: key for key in updates.keys}
            sets |= {voting_set.set_id: voting_set for voting_set in updates.sets}
            terms = updates.terms or terms
        self._updates_sent = len(self._chain_updates)
        self._sent_update = ChainUpdate(
            list(keys.values()), [sets[set_id] for set_id in sorted(sets)[-VOTING_SETS_SENT_MAX:]], terms
        )
        self._remote_update = self._share(encode(self._sent_update))

    def collect(self, *, wait: bool) -> None:
        """Set ``result`` of each batch that the cluster has checked. wait: wait for at least one."""
        while wait or not self._finished.empty():
            try:
                done = self._finished.get(timeout=CONNECTION_CHECK_S)
            except Empty:
                self._report_workers(are_missing=not self._count_threads())
                continue
            wait = False
            del self._futures[id(done.batch)]
            done.batch.result = decode_noncanonical(self._fetch_result(done.future), PrecheckResult)
            self._report_workers(are_missing=False)

    def _fetch_result(self, future: Any) -> bytes:
        """Return the result of a finished task. If it was lost with its worker, wait until it is computed again."""
        timeout_s = CONNECTION_CHECK_S
        while future.status not in {"error", "cancelled"}:
            try:
                result: bytes = future.result(timeout=timeout_s)
            except TimeoutError:
                self._report_workers(are_missing=not self._count_threads())
                # A timeout also aborts the download, which must be able to finish on a slow link.
                timeout_s += CONNECTION_CHECK_S
            else:
                return result
        raise self._lost_error(future)

    def _lost_error(self, future: Any) -> WorkInterrupted:
        """Return the error for a task that the cluster did not complete."""
        if future.status != "error":
            return WorkInterrupted("the Dask cluster aborted a task", where=self._address, actual=future.status)
        error = future.exception()
        return WorkInterrupted("a Dask worker failed", where=self._address, actual=f"{type(error).__name__}: {error}")

    def close(self) -> None:
        """Disconnect from the cluster, which continues to run."""
        self._futures.clear()
        self._client.close(timeout=CONNECT_S)


# -- in a worker -------------------------------------------------------------------------------------------------------


def _program_release() -> str:
    """Return the release of this program."""
    try:
        return version("ledgerd")
    except PackageNotFoundError:
        return ""


_ONE_AT_A_TIME: Final = threading.Lock()


def _check_on_worker(genesis: bytes, update: bytes, task: bytes) -> bytes:
    """Check a task in a worker of the cluster; return the encoded PrecheckResult."""
    with _ONE_AT_A_TIME:
        prechecker = _prechecker(genesis, update)
    return encode(prechecker.check(decode_noncanonical(task, PrecheckTask)))


@lru_cache(maxsize=8)
def _prechecker(genesis: bytes, update: bytes) -> Prechecker:
    chain = decode_noncanonical(genesis, Genesis)
    prechecker = Prechecker(chain, compile_rules)
    prechecker.check(PrecheckTask([decode_noncanonical(update, ChainUpdate)], [], []))
    return prechecker

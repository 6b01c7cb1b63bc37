"""``ledger-verify chain --dask`` with a real scheduler and two workers: the same verdict, also when one is killed."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from distributed import Client
from harness.warm_start import run_program

from ledgerd.audit.chain import dask_pool
from ledgerd.audit.chain.dask_pool import DaskPool
from ledgerd.audit.chain.read_ahead import PrecheckBatch
from tests.integration.audit.test_verify_jobs import command, genesis_file, verdict
from tests.integration.dask_kit import DaskCluster, dask_cluster, start_scheduler
from tests.kits.waiting import wait_until
from tests.ledgerd.audit.chain.test_verify import CONTENTS, H
from tests.ledgerd.audit.conftest import data_dir, genesis, original, parts
from tests.ledgerd.audit.tamper import Parts

__all__ = ["data_dir", "genesis", "genesis_file", "original", "parts"]


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaskCluster]:
    with dask_cluster(tmp_path_factory.mktemp("dask")) as cluster:
        yield cluster


@pytest.fixture
def dask(shared_cluster: DaskCluster) -> DaskCluster:
    """The cluster with both workers, even if an earlier test has killed one."""
    shared_cluster.start_missing_workers()
    return shared_cluster


@pytest.mark.parametrize("change", [None, "record_contradicts_itself", "signature_flipped"])
def test_dask_cluster_gives_the_same_verdict_as_one_process(
    change: str | None, parts: Parts, genesis_file: Path, tmp_path: Path, dask: DaskCluster
) -> None:
    if change is not None:
        CONTENTS[change][0](parts)
    export = tmp_path / "chain.export"
    export.write_bytes(parts.to_export())
    found = verdict(export, genesis_file, "--dask", dask.address)
    assert found == verdict(export, genesis_file, "--jobs", 1)
    assert found[1].startswith(
        "OK: 14 blocks" if change is None else f"NOT OK: height {H}, field {CONTENTS[change][2]}"
    )


def test_dask_option_reports_its_threads_and_conflicting_options(
    parts: Parts, genesis_file: Path, tmp_path: Path, dask: DaskCluster
) -> None:
    export = tmp_path / "chain.export"
    export.write_bytes(parts.to_export())

    def said(*options: object) -> str:
        return run_program(*command(export, genesis_file, "--dask", dask.address, *options)).stderr

    assert "2 threads on a Dask cluster" in said()
    assert "--jobs" in said("--jobs", 2)


def test_missing_scheduler_or_workers_gives_a_clear_error(parts: Parts, genesis_file: Path, tmp_path: Path) -> None:
    export = tmp_path / "chain.export"
    export.write_bytes(parts.to_export())
    with ExitStack() as stack:
        address = start_scheduler(stack, tmp_path)
        line = command(export, genesis_file, "--dask", address)
        module, *arguments = line
        without_patience = f"""if True:
            import runpy
            from ledgerd.audit.chain import dask_pool
            dask_pool.FIRST_WORKER_WAIT_S = 0
            runpy.run_module({module!r}, run_name="__main__")
        """
        done = run_program("-c", without_patience, *arguments)
        assert done.returncode == 2
        assert f"waiting for a Dask worker: the cluster has none. To start one: dask worker {address}" in done.stderr
        assert "the Dask cluster has no workers" in done.stderr
    done = run_program(*line)
    assert done.returncode == 2
    assert "cannot connect to the Dask scheduler" in done.stderr
    assert "Traceback" not in done.stderr


def kill_holder_of_chain_data(pool: DaskPool, dask: DaskCluster) -> None:
    """Kill the worker that has the last copy, once the idle cluster has dropped the others."""
    client, shared = pool._client, pool._remote_update

    def last_holders():
        holders = client.who_has([shared]).get(shared.key, ())
        return holders if len(holders) == 1 and not any(client.processing().values()) else ()

    holders = wait_until("one worker has the data", last_holders)
    pid = client.run(os.getpid)[holders[0]]
    (worker,) = (worker for worker in dask.workers if worker.pid == pid)
    worker.kill()
    worker.wait()


def test_work_of_a_killed_worker_is_reassigned(parts: Parts, dask: DaskCluster) -> None:
    batches = [
        PrecheckBatch([block.sealed], [tx for tx in block.transactions if tx])
        for _ in range(20)
        for block in parts.blocks
    ]
    with closing(DaskPool(dask.address, parts.genesis, print)) as pool:
        pool.start(2, [])
        for number, batch in enumerate(batches):
            if number == len(batches) // 2:
                kill_holder_of_chain_data(pool, dask)
            while not pool.can_send:
                pool.collect(wait=True)
            pool.send(batch)
        while any(batch.result is None for batch in batches):
            pool.collect(wait=True)
    assert [len(batch.result.transactions) for batch in batches if batch.result] == [
        len(batch.transactions) for batch in batches
    ]


def test_pool_says_when_it_waits_for_workers_and_continues_with_new_ones(
    parts: Parts, shared_cluster: DaskCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The workers are missing at the start, with a task to run, and with a result to fetch."""
    monkeypatch.setattr(dask_pool, "CONNECTION_CHECK_S", 0.1)
    messages: list[str] = []

    def scale_up_on_demand(message: str) -> None:
        messages.append(message)
        if message.startswith("waiting"):
            wait_until("the cluster has work", lambda: client.run_on_scheduler(count_tasks))
            shared_cluster.start_missing_workers(1)

    def count_tasks(dask_scheduler) -> int:
        return len(dask_scheduler.tasks)

    def kill_workers() -> None:
        for worker in shared_cluster.workers:
            worker.kill()
            worker.wait()
        wait_until("the cluster has no workers", lambda: not client.nthreads())

    unstarted, unfetched = (PrecheckBatch([block.sealed]) for block in parts.blocks[:2])
    with Client(shared_cluster.address, set_as_default=False) as client:
        kill_workers()
        wait_until("earlier tasks are forgotten", lambda: not client.run_on_scheduler(count_tasks))
        with closing(DaskPool(shared_cluster.address, parts.genesis, scale_up_on_demand)) as pool:
            kill_workers()
            pool.send(unstarted)
            pool.collect(wait=True)
            pool.send(unfetched)
            wait_until("the task is finished", lambda: not pool._finished.empty())
            kill_workers()
            pool.collect(wait=True)
    assert unstarted.result is not None
    assert unfetched.result is not None
    assert [message.split(":")[0] for message in messages] == 3 * [
        "waiting for a Dask worker",
        "a Dask worker has joined; continuing",
    ]

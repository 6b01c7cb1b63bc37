"""A background job that fails stays in the status until it succeeds."""

import asyncio

import pytest

from ledger.errors import ConfigError, LedgerError, StoreError
from ledgerd.base.runtime import failed_jobs as module
from ledgerd.base.runtime.failed_jobs import FailedJob, FailedJobs
from ledgerd.base.runtime.keyfile import ReloadableFile
from ledgerd.setup.config import reloading
from tests.kits.waiting import until


def attempt(jobs, job, error=None):
    logged = []
    with jobs.attempt(job, StoreError, lambda event, **fields: logged.append((event, fields)), "failed"):
        if error is not None:
            raise error
    return logged


def test_job_keeps_its_last_error_and_first_time_until_it_succeeds(monkeypatch):
    jobs = FailedJobs()
    monkeypatch.setattr(module, "now_ms", iter([1_000, 2_000]).__next__)
    assert attempt(jobs, "deleting", StoreError("first")) == [("failed", {"error": "first"})]
    attempt(jobs, "deleting", StoreError("second"))
    attempt(jobs, "another job")
    assert jobs.current() == (FailedJob("deleting", "second", 1_000),)
    attempt(jobs, "deleting")
    assert jobs.current() == ()


def test_error_of_another_kind_is_raised_and_is_no_success():
    jobs = FailedJobs()
    attempt(jobs, "deleting", StoreError("first"))
    with pytest.raises(LedgerError, match="other"):
        attempt(jobs, "deleting", LedgerError("other"))
    assert [failed.error for failed in jobs.current()] == ["first"]


async def test_invalid_file_is_reported_without_its_contents_until_it_is_corrected(tmp_path, monkeypatch):
    def read(path):
        if not (text := path.read_text()).isdigit():
            raise ConfigError("invalid token", where=path.name, actual=text)
        return text

    monkeypatch.setattr(reloading, "CHECK_INTERVAL_S", 0.001)
    (path := tmp_path / "token").write_text("1")
    file, jobs = ReloadableFile(path, read), FailedJobs()
    task = asyncio.create_task(reloading.watch_file(file, "token", jobs))
    path.write_text("secret")
    await until(jobs.current)
    await asyncio.sleep(0.02)
    assert [(failed.job, failed.error) for failed in jobs.current()] == [
        ("reloading the token", "token: invalid token")
    ]
    path.write_text("2")
    await until(lambda: not jobs.current())
    task.cancel()
    assert file.value == "2"

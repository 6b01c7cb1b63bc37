"""Uploads are bounded, and a job's failure reaches its user."""

import asyncio

import pytest

from ledger.errors import ConfigError, FieldError
from ledgerd.base.http.errors import NotFound, Overloaded, TooLarge
from ledgerd.carrier.service.uploads.uploaded_files import FILE_BYTES_MAX, FILES_MAX, UploadedFiles


async def add(files, size=5):
    async def chunks():
        yield b"calls"

    return await files.add("calls.csv", "ann", size, chunks())


async def test_only_idle_files_make_room_for_new_ones():
    files = UploadedFiles()
    with pytest.raises(TooLarge):
        await add(files, FILE_BYTES_MAX + 1)
    idle = await add(files)
    for _ in range(FILES_MAX):
        files.start(busy := await add(files), asyncio.Event().wait)
    with pytest.raises(NotFound):
        files.find(idle.state.id, "ann")
    with pytest.raises(Overloaded):
        await add(files)
    with pytest.raises(FieldError):
        files.start(busy, asyncio.Event().wait)
    await files.delete_all()
    assert (busy.job.cancelled(), busy.content.closed) == (True, True)


async def test_failed_job_reports_its_error_without_a_path():
    async def fail():
        raise ConfigError("the disk is full", where="/srv/alpha", hint="Free some space")

    files = UploadedFiles()
    state = files.start(file := await add(files), fail)
    await file.job
    await files.delete_all()
    assert (state.progress, state.error) == (None, "The disk is full. Free some space.")

"""Local calls get the same answers as requests over HTTP, and no more rights than their roles."""

import asyncio
import itertools
import threading
import time
from contextlib import AsyncExitStack, contextmanager
from types import SimpleNamespace

import pytest
from aiohttp import web

from ledgerd.agent.delivery.node_client import LocalNode
from ledgerd.base.http.access import Tokens, host_check_middleware
from ledgerd.base.http.errors import Overloaded
from ledgerd.base.http.json_responses import json_response, problem_middleware
from ledgerd.base.http.local_api import LOCAL_API, LocalApi
from ledgerd.base.http.request_bodies import BODY_MEMORY, BodyMemory, read_body
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.programs.ledgerd import serve_app
from ledgerd.remote import ApiFault, Client
from ledgerd.remote.local_client import LocalClient
from ledgerd.setup.config.options import Address

pytestmark = pytest.mark.usefixtures("virtual_machine")
BODY_BYTES_MAX = 1_000_000


def make_app(streams):
    async def echo(request):
        body = await read_body(request, content_type="application/json", bytes_max=BODY_BYTES_MAX)
        return json_response([request.path, dict(request.query), len(body)])

    async def require(request):
        return json_response(Tokens([], now_ms).require(request, request.match_info["role"]).name)

    async def refuse(_request):
        raise Overloaded("too many concurrent exports")

    async def hang(_request):
        await asyncio.Event().wait()

    async def stream(request):
        streams.append(state := SimpleNamespace(sent=0, has_ended=False))
        response = web.StreamResponse()
        await response.prepare(request)
        try:
            for state.sent in range(int(request.query["pieces"])):
                await response.write(b"%d," % state.sent)
        finally:
            state.has_ended = True
        return response

    app = web.Application(middlewares=[problem_middleware, host_check_middleware(())])
    app[BODY_MEMORY], app[LOCAL_API] = BodyMemory(), LocalApi("service", ["settle"])
    app.router.add_post("/chains/{chain}/{rest:.*}", echo)
    for path, handler in {"role/{role}": require, "refuse": refuse, "hang": hang, "stream": stream}.items():
        app.router.add_get(f"/chains/a/{path}", handler)
    return app


@contextmanager
def serving():
    served, ready = SimpleNamespace(streams=[]), threading.Event()

    async def serve():
        async with AsyncExitStack() as stack:
            app, served.stop = make_app(served.streams), asyncio.Event()
            url = f"http://{await serve_app(stack, app, Address('127.0.0.1', 0), '--api')}/chains/a"
            served.api, served.local, served.remote = app[LOCAL_API], LocalClient(app[LOCAL_API], url), Client(url)
            ready.set()
            await served.stop.wait()

    (thread := threading.Thread(target=lambda: asyncio.run(serve()))).start()
    ready.wait()
    try:
        yield served
    finally:
        served.api.loop.call_soon_threadsafe(served.stop.set)
        thread.join()


def outcome(ask, client):
    try:
        return ask(client)
    except ApiFault as fault:
        return fault.status, fault.sentence()


def read_stream(client, path):
    with client.stream_body(path) as pieces:
        return b"".join(pieces)


REQUESTS = {
    "query": lambda client: client.post("/a%20b?key=x%2Fy&n=1", b"{}"),
    "empty body": lambda client: client.post("/", b""),
    "large body": lambda client: client.post("/", bytes(BODY_BYTES_MAX)),
    "too large": lambda client: client.post("/", bytes(BODY_BYTES_MAX + 1)),
    "wrong type": lambda client: client.post("/", b"1", content_type="text/plain"),
    "other chain": lambda client: client.for_chain("b").for_agent().post("/v1", b"1"),
    "wrong method": lambda client: client.get("/v1"),
    "busy": lambda client: client.get("/refuse"),
    "cut": lambda client: client.get_response("/refuse", bytes_max=10),
    "stream": lambda client: read_stream(client, "/stream?pieces=50"),
    "empty stream": lambda client: read_stream(client, "/stream?pieces=0"),
    "refused stream": lambda client: read_stream(client, "/refuse"),
    "collected stream": lambda client: client.get_bytes("/stream?pieces=50"),
    "timeout": lambda client: client.get("/hang"),
}


@pytest.mark.parametrize("ask", REQUESTS.values(), ids=REQUESTS)
def test_the_outcome_is_the_same_as_over_http(ask):
    with serving() as served:
        assert outcome(ask, served.local) == outcome(ask, served.remote)


def test_only_local_calls_have_the_local_roles_and_no_others():
    with serving() as served:
        assert served.local.get("/role/settle") == served.local.get("/role/settle-read") == "service"
        assert served.local.get_response("/role/private")[0] == 403
        assert served.remote.get_response("/role/settle")[0] == 401


def test_a_stream_waits_for_its_reader_and_ends_when_that_leaves():
    with serving() as served:
        with served.local.stream_body("/stream?pieces=1000") as pieces:
            assert list(itertools.islice(pieces, 2)) == [b"0,", b"1,"]
            time.sleep(1)
            (stream,) = served.streams
            assert not stream.has_ended
        time.sleep(1)
        assert (stream.has_ended, stream.sent) == (True, 3)


def test_an_api_that_is_stuck_or_has_stopped_gives_no_answer():
    with serving() as served:
        asking = LocalNode(served.api).ask("GET", f"{served.local.url}/hang", None)
        assert asyncio.run_coroutine_threadsafe(asking, served.api.loop).result().status == 0
    assert outcome(REQUESTS["query"], served.local)[0] == outcome(REQUESTS["stream"], served.local)[0] == 0
    assert asyncio.run(LocalNode(served.api).ask("GET", served.local.url, None)).status == 0

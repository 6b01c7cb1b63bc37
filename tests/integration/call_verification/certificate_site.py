"""A web server that publishes STIR certificates."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from aiohttp import web
from aiohttp.test_utils import TestServer

from ledgerd.call_verification.service.web_documents import WebFetcher
from tests.kits.tls_kit import write_certificate


class Site:
    """A web site on this machine.

    Attributes:
        files: what is at which path.
        asked: the paths of all requests.
    """

    def __init__(self, url: str, tls: ssl.SSLContext) -> None:
        self.url = url
        self.files: dict[str, bytes] = {}
        self.asked: list[str] = []
        self.web = WebFetcher(may_ask=lambda _address: True, tls=tls)


@asynccontextmanager
async def serving(folder: Path) -> AsyncIterator[Site]:
    """Serve a site until the end of the block."""

    async def answer(request: web.Request) -> web.StreamResponse:
        site.asked.append(request.path)
        if request.path == "/slow":
            response = web.StreamResponse()
            await response.prepare(request)
            for part in (site.files["/a.pem"][:100], site.files["/a.pem"][100:]):
                await response.write(part)
                await asyncio.sleep(0.05)
            return response
        if request.path == "/moved":
            raise web.HTTPFound("/a.pem")
        return web.Response(body=site.files.get(request.path, b"nothing"))

    pair = write_certificate(folder, hosts=["localhost"])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pair.certificate, pair.key)
    app = web.Application()
    app.router.add_get("/{name}", answer)
    server = TestServer(app, scheme="https", host="127.0.0.1")
    await server.start_server(ssl=tls)
    site = Site(f"https://localhost:{server.port}", ssl.create_default_context(cafile=str(pair.certificate)))
    try:
        yield site
    finally:
        await server.close()

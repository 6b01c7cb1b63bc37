"""Serves routes whose modules are imported only when one of them is first requested."""

import asyncio
from collections.abc import Callable, Iterable, Iterator

from aiohttp import web

from ledgerd.base.http.routes import Route, add_routes


class LazyRoutes(web.PlainResource):
    """All routes at and below a path. Middlewares see the route that matches, as if it had been added directly."""

    def __init__(self, prefix: str, load: Callable[[], Iterable[Route]]) -> None:
        super().__init__(prefix)
        self._load = load
        self._router: web.UrlDispatcher | None = None

    async def resolve(self, request: web.Request) -> tuple[web.UrlMappingMatchInfo | None, set[str]]:
        """Return the match for a request below the prefix, which may be the error 404 or 405."""
        if self._router is None:
            # In a thread, because a node must keep voting during the imports.
            routes = await asyncio.to_thread(self._load)
            app = web.Application()
            add_routes(app, routes)
            self._router = app.router
        return await self._router.resolve(request), set()

    def __iter__(self) -> Iterator[web.ResourceRoute]:
        return iter(self._router.routes() if self._router is not None else ())  # type: ignore[arg-type]

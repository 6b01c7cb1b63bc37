"""``ledgerctl web``: serves a page on which to check an invoice or compare two call files.

Source: docs/settle/invoices.md, "In the browser".
"""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from ledger.errors import ConfigError

if TYPE_CHECKING:
    from ssl import SSLContext

    from aiohttp.web import Application

    from ledgerd.setup.config.options import Address

TOKEN_CHARACTERS_MIN: Final = 16
SHUTDOWN_S: Final = 1.0


def web(
    *,
    listen: Annotated[str, typer.Option(metavar="HOST:PORT", help="Address to listen on.")] = "127.0.0.1:8070",
    token_file: Annotated[
        Path | None,
        typer.Option(
            help=(
                "File containing the token that users sign in with. [default: none on loopback, otherwise generated]"
            ),
            show_default=False,
        ),
    ] = None,
    tls_certificate: Annotated[Path | None, typer.Option(help="TLS certificate file (PEM), for serving HTTPS.")] = None,
    tls_key: Annotated[Path | None, typer.Option(help="Private key file (PEM) for the TLS certificate.")] = None,
    api_allow_plaintext: Annotated[
        bool, typer.Option("--api-allow-plaintext", help="Allow plain HTTP on a network address, e.g. in a tunnel.")
    ] = False,
    upload_mib: Annotated[
        int, typer.Option(min=1, help="Maximum total size of the files uploaded for one check.")
    ] = 1024,
    memory_mib: Annotated[
        int, typer.Option(min=64, help="Memory limit for each check; excess data is spilled to disk.")
    ] = 1000,
) -> None:
    """Serve a web page that checks an invoice or compares two call files. Requires no node, and stores no files.

    Example: ledgerctl web
    """
    import asyncio

    from ledgerd.base.runtime.keyfile import new_token, read_token
    from ledgerd.base.runtime.logs import set_up_logs
    from ledgerd.file_checks.web.server import create_app
    from ledgerd.setup.config.options import parse_address
    from ledgerd.setup.config.plaintext import check_listeners

    set_up_logs("warning", "auto")
    address = parse_address(listen, where="--listen")
    tls = _tls_context(tls_certificate, tls_key)
    hint = "Add --tls-certificate and --tls-key, or --api-allow-plaintext if a tunnel or a TLS proxy protects it"
    check_listeners({"--listen": address}, is_allowed=tls is not None or api_allow_plaintext, hint=hint)
    token = read_token(token_file) if token_file else ""
    notices = []
    if token_file and len(token) < TOKEN_CHARACTERS_MIN:
        raise ConfigError("the token is too short", "--token-file", f"at least {TOKEN_CHARACTERS_MIN} characters")
    if not (token or address.is_loopback):
        token, _ = new_token("team", [])
        notices.append(f"Access token, valid until this program stops: {token}")
    app = create_app(token=token, bytes_max=upload_mib << 20, memory_mib=memory_mib)
    asyncio.run(_serve(app, address, tls, notices))


def _tls_context(certificate: Path | None, key: Path | None) -> SSLContext | None:
    if certificate is None and key is None:
        return None
    if certificate is None or key is None:
        raise ConfigError("--tls-certificate and --tls-key must be given together")
    import ssl

    from ledgerd.base.http.certificates import read_certificate

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    read_certificate(certificate, key).load_into(context)
    return context


async def _serve(app: Application, address: Address, tls: SSLContext | None, notices: list[str]) -> None:
    """Serve until a signal arrives, then delete all checks."""
    import asyncio
    import signal
    import socket
    from dataclasses import replace

    from aiohttp.web import AppRunner, TCPSite

    from ledgerd.base.runtime.listeners import listen_errors

    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
    runner = AppRunner(app, access_log=None, shutdown_timeout=SHUTDOWN_S)
    await runner.setup()
    try:
        with listen_errors(f"--listen {address}"):
            await TCPSite(runner, address.host, address.port, ssl_context=tls).start()
        host = socket.gethostname() if address.host in {"0.0.0.0", "::", "*"} else address.host  # noqa: S104 - only compared
        url = f"http{'s' if tls else ''}://{replace(address, host=host, port=runner.addresses[0][1])}/"
        typer.echo("\n".join([f"Open {url} in a browser. Press Ctrl-C to stop.", *notices]))
        await stop.wait()
    finally:
        await runner.cleanup()

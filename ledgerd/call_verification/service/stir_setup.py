"""Applies the options for signed calls (STIR).

Source: docs/connect/stir.md, "Calls from other networks".
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final, NoReturn

from ledger.errors import ConfigError
from ledgerd.base.http.certificates import read_certificate
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.keyfile import ReloadableFile, read_small_file
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.call_verification.placement_service_list import read_placement_service_list
from ledgerd.call_verification.service.call_options import CallOptions
from ledgerd.call_verification.service.identity_verifier import IdentityVerifier, read_signer
from ledgerd.call_verification.service.placement_client import PlacementClient, make_client_tls
from ledgerd.call_verification.service.placement_service import PlacementService, make_server_tls
from ledgerd.call_verification.service.stir_service import StirService
from ledgerd.call_verification.stir_certificates import carrier_code
from ledgerd.call_verification.x509_documents import FAULTS, load_certificates
from ledgerd.setup.config.reloading import watch_file

RENEW_S: Final = 3_600.0


async def set_up_stir_service(
    stack: AsyncExitStack, options: CallOptions, serves: Callable[[str], bool], failed_jobs: FailedJobs
) -> StirService:
    """Return the ``StirService`` for these options, which works until the stack is unwound. Raises ConfigError."""
    signatures = StirService(serves)
    if options.stir_key is not None:
        signatures.signer = read_signer(options.stir_key, options.stir_certificate)
    if options.stir_roots is not None:
        signatures.verifier = IdentityVerifier(options.stir_roots)
        stack.push_async_callback(signatures.verifier.close)
    if options.stir_cps_list is not None:
        if options.stir_key is None:
            _raise_missing_option("stir_cps_list", "stir_key")
        file = ReloadableFile(options.stir_cps_list, read_placement_service_list)
        signatures.services = services = PlacementClient(file.value, make_client_tls(options.stir_key))
        stack.push_async_callback(services.close)

        def use_list(_find: object) -> None:
            services.find_service = file.value

        stack.callback(run_in_background(watch_file(file, "CPS list", failed_jobs, use_list)).cancel)
    if options.stir_cps_listen is not None:
        if signatures.verifier is None:
            _raise_missing_option("stir_cps_listen", "stir_roots")
        if options.tls_certificate is None or options.tls_key is None:
            _raise_missing_option("stir_cps_listen", "tls_certificate and tls_key")
        tls = make_server_tls(read_certificate(options.tls_certificate, options.tls_key), signatures.verifier.roots)
        renewing = _keep_reloading_certificate(tls, options.tls_certificate, options.tls_key, failed_jobs)
        stack.callback(run_in_background(renewing).cancel)
        service = PlacementService(signatures.verifier, _own_provider_code(options.stir_key))
        await service.start(options.stir_cps_listen, tls)
        stack.push_async_callback(service.close)
        signatures.placed = service.placed
    return signatures


async def _keep_reloading_certificate(
    tls: ssl.SSLContext, certificate: Path, key: Path, failed_jobs: FailedJobs
) -> None:
    """Load a server's certificate again every hour: many are renewed every two months."""
    while True:
        await asyncio.sleep(RENEW_S)
        with failed_jobs.attempt(
            "reloading the certificate of the CPS",
            ConfigError,
            get_log("calls").warning,
            "certificate of the CPS not renewed",
        ):
            read_certificate(certificate, key).load_into(tls)


def _raise_missing_option(option: str, needed: str) -> NoReturn:
    raise ConfigError(f"the {option} option requires {needed}", where=option)


def _own_provider_code(key: Path | None) -> str:
    """Return the service provider code in the certificate beside this carrier's key; empty if there is none."""
    if key is None:
        return ""
    try:
        return carrier_code(load_certificates(read_small_file(key, "call signing key"))[0])
    except FAULTS:
        return ""

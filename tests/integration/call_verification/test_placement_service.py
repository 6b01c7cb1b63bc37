"""Out-of-band call signatures between two carriers' nodes, and with curl as a third-party client."""

import asyncio
import json
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.call_verification.announcements import IncomingCall
from ledgerd.call_verification.passports import IdentitySigner, parse_passports
from ledgerd.call_verification.service import placement_service, stir_service
from ledgerd.call_verification.service.call_options import CallOptions
from ledgerd.call_verification.service.stir_service import StirService
from ledgerd.call_verification.service.stir_setup import set_up_stir_service
from ledgerd.setup.config.options import Address, NodeConfig
from ledgerd.setup.free_ports import free_ports
from tests.integration.call_verification.certificate_site import Site, serving
from tests.kits.stir_kit import Holder, make_root
from tests.kits.waiting import until

CALLER, CALLEE, OTHER = "12025550123", "4930901820", "4930901821"
CALL = IncomingCall(CALLER, CALLEE)


class Network:
    """Carriers with certificates of one authority, and a CPS for German numbers.

    Attributes:
        port: of the CPS.
    """

    def __init__(self, folder: Path, site: Site, stack: AsyncExitStack) -> None:
        self.folder, self.site, self._stack = folder, site, stack
        self.root = make_root()
        (folder / "roots.pem").write_bytes(self.root.pem)
        (self.port,) = free_ports(1)
        url = f"https://localhost:{self.port}"
        (folder / "cps.json").write_text(json.dumps({"1-4900000000-100000000": url}))

    def carrier(self, name: str, code: str) -> Holder:
        """Return a carrier whose certificate is on the web site, and its file for the option stir_key."""
        found = self.root.issue(name, code=code)
        self.site.files[f"/{name}.pem"] = found.pem
        found.write(self.folder / f"{name}.key")
        return found

    async def node(self, name: str, prefix: str, *, is_cps: bool = False) -> StirService:
        """Start a carrier's node; ``prefix``: of the carrier's numbers."""
        config = NodeConfig(
            data=self.folder,
            stir_roots=self.folder / "roots.pem",
            stir_key=self.folder / f"{name}.key",
            stir_certificate=f"{self.site.url}/{name}.pem",
            stir_cps_list=None if is_cps else self.folder / "cps.json",
            stir_cps_listen=Address("127.0.0.1", self.port) if is_cps else None,
            tls_certificate=self.folder / "tls.pem",
            tls_key=self.folder / "tls.key",
        )
        found = await set_up_stir_service(
            self._stack, CallOptions.from_config(config), lambda digits: digits.startswith(prefix), FailedJobs()
        )
        assert found.verifier is not None
        found.verifier._web = self.site.web
        return found


@pytest.fixture
async def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Network]:
    monkeypatch.setattr(stir_service, "WAIT_S", 20.0)
    # The nodes trust what the system trusts, here the site's own certificate.
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "tls.pem"))
    async with serving(tmp_path) as site, AsyncExitStack() as stack:
        yield Network(tmp_path, site, stack)


async def test_signature_dropped_in_transit_is_found_at_the_placement_service(network):
    """At the node that is the CPS, and at another one of its carrier."""
    for name, code in (("alfa", "1111"), ("bravo", "2222")):
        network.carrier(name, code)
    cps = await network.node("bravo", "49", is_cps=True)
    alfa, second = await network.node("alfa", "1"), await network.node("bravo", "49")
    assert cps.placed is not None
    assert not cps.may_have_signature(CALL)
    assert second.may_have_signature(CALL)
    assert not await second.is_attested(CALL)
    alfa.sign(CALLER, CALLEE, "")
    # To a number for which no CPS is known.
    alfa.sign(CALLER, "33142685300", "")
    await until(lambda: len(cps.placed or ()))
    for node in (cps, second):
        assert node.may_have_signature(CALL)
        assert await node.is_attested(CALL)
        # Also if something else has come with the call.
        assert await node.is_attested(IncomingCall(CALLER, CALLEE, identity="x.y.z"))
        assert not await node.is_attested(IncomingCall(OTHER, CALLEE))
        assert not await node.is_attested(IncomingCall(CALLER, OTHER))


async def test_a_forwarded_call_keeps_its_signatures(network):
    """bravo's customer forwards a call to one of charlie's."""
    for name, code in (("alfa", "1111"), ("bravo", "2222"), ("charlie", "3333")):
        network.carrier(name, code)
    charlie = await network.node("charlie", "4930901821", is_cps=True)
    alfa, bravo = await network.node("alfa", "1"), await network.node("bravo", "4930901820")
    header = alfa.sign(CALLER, CALLEE, "")
    assert len(parse_passports(header)) == 1
    added = bravo.sign(CALLER, OTHER, header)
    assert added.endswith(";ppt=div")
    for text, proves in ((f"{header},{added}", True), (header, False), (added, False)):
        assert charlie.placed is not None
        charlie.placed = type(charlie.placed)()
        assert await charlie.is_attested(IncomingCall(CALLER, OTHER, identity=text)) is proves
    # Without the header, nobody knows whether the caller has called this customer.
    assert not parse_passports(bravo.sign(CALLER, OTHER, ""))[0].is_full


def curl(network: Network, name: str, path: str, *more: str) -> tuple[int, str]:
    """Return status and body of a carrier's request."""
    key = network.folder / f"{name}.key"
    command = ["curl", "-s", "-w", "\n%{http_code}", "--cacert", str(network.folder / "tls.pem"), "--cert", str(key)]
    done = subprocess.run(
        [*command, "--key", str(key), f"https://localhost:{network.port}{path}", *more],
        capture_output=True,
        text=True,
        check=False,
    )
    body, _, status = done.stdout.rpartition("\n")
    return int(status), body


async def test_placement_api_follows_rfc_8816_and_enforces_access(network, monkeypatch):
    """RFC 8816, 9. Only the carrier itself gets what others have left, and only carriers leave something."""
    for name, code in (("alfa", "1111"), ("bravo", "2222"), ("customer", "")):
        network.carrier(name, code)
    cps = await network.node("bravo", "49", is_cps=True)
    make_root("Stranger").issue("stranger", code="1111").write(network.folder / "stranger.key")
    assert cps.signer is not None
    token = cps.signer.sign(CALLER, CALLEE, is_own=True, now_s=int(time.time())).partition(";")[0]
    stale = cps.signer.sign(CALLER, CALLEE, is_own=True, now_s=int(time.time()) - 70).partition(";")[0]
    path, kind = "/cps/49.30.90.18.20/ppts", ("-H", "Content-Type: application/passport")

    async def ask(name: str, path: str, *more: str) -> tuple[int, str]:
        return await asyncio.to_thread(curl, network, name, path, *more)

    assert (await ask("alfa", path, *kind, "-d", token))[0] == 201
    assert (await ask("bravo", path)) == (200, '["/cps/4930901820/ppts/ppt1"]')
    assert (await ask("bravo", f"{path}/ppt1")) == (200, token)
    for name, where, more, status in (
        ("bravo", f"{path}/ppt2", (), 404),
        ("bravo", "/cps/x/ppts", (), 400),
        ("alfa", path, (), 403),
        ("alfa", f"{path}/ppt1", (), 403),
        ("alfa", path, (*kind, "-d", stale), 400),
        ("alfa", f"/cps/{OTHER}/ppts", (*kind, "-d", token), 400),
        ("alfa", path, (*kind, "-d", "x" * 5_000), 413),
        ("alfa", path, ("-d", token), 415),
        ("customer", path, (*kind, "-d", token), 403),
        # TLS ends the connection.
        ("stranger", path, (*kind, "-d", token), 0),
    ):
        assert (await ask(name, where, *more))[0] == status, (name, where)
    assert cps.placed is not None
    placed = cps.placed
    forged = IdentitySigner(make_root().key, f"{network.site.url}/alfa.pem", "")
    token = forged.sign(CALLER, CALLEE, is_own=True, now_s=int(time.time())).partition(";")[0]
    assert (await ask("alfa", path, *kind, "-d", token))[0] == 201
    # It proves nothing, and would only hide others.
    await until(lambda: len(placed) == 1)
    monkeypatch.setattr(placement_service, "SIGNATURES_BURST_MAX", 1)
    monkeypatch.setattr(placement_service, "SIGNATURES_PER_S", 0)
    assert [(await ask("bravo", path, *kind, "-d", token))[0] for _ in range(2)] == [201, 429]


async def test_stir_options_without_their_prerequisites_are_rejected(network):
    network.carrier("alfa", "1111")
    key = (network.folder / "alfa.key").read_bytes().partition(b"-----BEGIN CERTIFICATE")[0]
    (network.folder / "bare.key").write_bytes(key)
    with pytest.raises(ConfigError, match="certificate"):
        await network.node("bare", "1")
    for missing in ({"stir_cps_list": network.folder / "cps.json"}, {"stir_cps_listen": Address("127.0.0.1", 0)}):
        with pytest.raises(ConfigError, match="option requires"):
            await set_up_stir_service(
                AsyncExitStack(), CallOptions.from_config(NodeConfig(**missing)), str.isdigit, FailedJobs()
            )

"""Signatures of calls (STIR) as OpenSIPS's module ``stir_shaken`` makes and verifies them."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import formatdate
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from ledgerd.call_verification.passports import IdentitySigner, find_proof, parse_passports
from ledgerd.call_verification.stir_certificates import is_signed_with
from tests.integration.opensips_kit import Exchange, Program, free_udp_port, modules, ping_proxy
from tests.integration.proxy_kit import Caller, Message
from tests.kits.stir_kit import Holder, make_root

FOLDER = modules()
pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(
        FOLDER is None or not (FOLDER / "stir_shaken.so").exists(), reason="OpenSIPS has no module stir_shaken"
    ),
    pytest.mark.xdist_group("sip-lab"),
]
CALLER, CALLEE, URL = "442071838750", "12025550123", "https://cert.example/a.pem"
CONFIG = """
stderror_enabled=yes
syslog_enabled=no
socket=udp:127.0.0.1:{port}
mpath="{modules}/"
loadmodule "proto_udp.so"
loadmodule "signaling.so"
loadmodule "sl.so"
loadmodule "tm.so"
loadmodule "sipmsgops.so"
loadmodule "stir_shaken.so"
modparam("stir_shaken", "ca_list", "{folder}/root.pem")
modparam("stir_shaken", "crl_list", "{folder}/crl.pem")
route {{
    if (is_method("ACK")) {{
        exit;
    }}
    if (is_method("OPTIONS")) {{
        sl_send_reply(200, "OK");
        exit;
    }}
    $var(certificate) = "{certificate}";
    if ($hdr(Identity) == NULL) {{
        $var(key) = "{key}";
        stir_shaken_auth("A", "123e4567-e89b-12d3", $var(certificate), $var(key), "{url}", , , "rpl");
        sl_send_reply(480, "Signed");
    }} else if (stir_shaken_verify($var(certificate), $var(code), $var(reason))) {{
        sl_send_reply(480, "Genuine");
    }} else {{
        sl_send_reply($var(code), "$var(reason)");
    }}
}}
"""


@asynccontextmanager
async def opensips(
    folder: Path, root: Holder, carrier: Holder, revoked: list[x509.Certificate]
) -> AsyncIterator[Caller]:
    """Run an OpenSIPS that signs calls without a signature and verifies others; yield a phone."""
    (folder / "root.pem").write_bytes(root.pem)
    (folder / "crl.pem").write_bytes(root.revoke(revoked).public_bytes(Encoding.PEM))
    key = carrier.key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    port = free_udp_port()
    values = {"port": port, "modules": FOLDER, "folder": folder, "url": URL}
    texts = {"certificate": carrier.certificate.public_bytes(Encoding.PEM), "key": key}
    values |= {name: text.decode().replace("\n", "\\n") for name, text in texts.items()}
    (folder / "opensips.cfg").write_text(CONFIG.format(**values))
    arguments = ["-F", "-f", str(folder / "opensips.cfg"), "-m", "64", "-M", "16", "-w", str(folder)]
    program = await Program.start("opensips", arguments, folder / "opensips.log")
    exchange = Exchange(("127.0.0.1", port), 9)
    await exchange.caller.open()
    try:
        await ping_proxy(exchange, program)
        yield exchange.caller
    finally:
        exchange.caller.close()
        await program.stop()


async def answer_to(phone: Caller, *identity: str) -> Message:
    """Return the answer to a call with these signatures."""
    headers = [("Date", formatdate(usegmt=True)), *(("Identity", one) for one in identity)]
    _, answer = await phone.invite(f"+{CALLER}", f"+{CALLEE}", 9, headers=headers)
    return answer


def sign(holder: Holder) -> str:
    """Return the signature of a call that begins now."""
    signer = IdentitySigner(holder.key, URL, "123e4567-e89b-12d3-a456-426655440000")
    return signer.sign(CALLER, CALLEE, is_own=True, now_s=int(time.time()))


async def test_both_accept_the_signatures_of_the_other(tmp_path: Path) -> None:
    root = make_root()
    carrier = root.issue("carrier", code="1234")
    async with opensips(tmp_path, root, carrier, []) as phone:
        (made,) = find_proof(parse_passports((await answer_to(phone)).one("Identity")), CALLER, CALLEE, time.time())
        assert is_signed_with(made, carrier.certificate)
        assert (await answer_to(phone, sign(carrier))).start == "SIP/2.0 480 Genuine"
        # With another key.
        assert (await answer_to(phone, sign(root))).start == "SIP/2.0 438 Invalid Identity Header (bad signature)"


async def test_opensips_refuses_a_certificate_that_was_revoked(tmp_path: Path) -> None:
    root = make_root()
    carrier = root.issue("carrier", code="1234")
    # Built with wolfSSL, the module of OpenSIPS 4 reports a revoked certificate as an internal error.
    has_wolfssl = b"libwolfssl" in (FOLDER / "stir_shaken.so").read_bytes()
    refusal = "500 Error validating certificate" if has_wolfssl else "437 Unsupported Credential"
    async with opensips(tmp_path, root, carrier, [carrier.certificate]) as phone:
        assert (await answer_to(phone, sign(carrier))).start == f"SIP/2.0 {refusal}"

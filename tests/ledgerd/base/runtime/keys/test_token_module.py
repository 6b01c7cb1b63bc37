"""A token that fails costs no more than its own signatures, and a wrong PIN costs one attempt."""

import asyncio
import re
import sys
import threading
from pathlib import Path

import pytest

from ledger.crypto import is_valid_signature
from ledger.errors import ConfigError, SignerUnavailable
from ledgerd.base.runtime.keys import token_key
from ledgerd.base.runtime.keys.token_uri import parse_token_uri
from ledgerd.cli import ledgerctl
from tests.kits.token_kit import needs_softhsm
from tests.kits.waiting import until, wait_until

pytestmark = needs_softhsm
DIGEST = bytes(range(32))
UNITS = sorted((Path(__file__).parents[5] / "docs/systemd").glob("*.service"))


@pytest.fixture(autouse=True)
def quick_probes(monkeypatch):
    monkeypatch.setattr(token_key, "PROBE_INTERVAL_S", 0.01)
    # A busy machine must not look like a slow token.
    monkeypatch.setattr(token_key, "LOOP_DEADLINE_S", 2.0)


def signs(key):
    return is_valid_signature(key.public_key, DIGEST, key.sign(DIGEST))


def create_with(token, label, **attributes):
    """Create a key with attributes that keygen does not set, and return its URI."""
    from pkcs11 import Attribute, KeyType
    from pkcs11.util.ec import encode_named_curve_parameters

    uri = parse_token_uri(token.uri(label))
    module = token_key._module_of(uri)

    def create():
        module._reset()
        session = module._log_in(uri, "246810", is_writable=True)
        curve = {Attribute.EC_PARAMS: encode_named_curve_parameters("secp256r1")}
        template = {Attribute[name]: value for name, value in attributes.items()}
        parameters = session.create_domain_parameters(KeyType.EC, curve, local=True)
        parameters.generate_keypair(store=True, label=label, id=label.encode(), private_template=template)

    module.submit(uri, create).result()
    return uri.text


def test_other_threads_run_while_finalize_hangs(faulty_token):
    key = token_key.open_token_key(faulty_token.uri("node"), create=True)
    before = faulty_token.calls("finalize")
    with faulty_token.fault("broken"), faulty_token.fault("hold-finalize"):
        failing = key._module.submit(key.uri, lambda: key._module.sign(key.uri, "246810", DIGEST))
        wait_until("C_Finalize has begun", lambda: faulty_token.calls("finalize") > before)
        assert not failing.done()
    with pytest.raises(ConfigError, match="the token has failed"):
        failing.result()
    assert signs(key)


async def test_missing_token_leaves_the_other_logged_in_and_is_found_again(faulty_token, monkeypatch):
    faulty_token.add("two")
    submit = token_key.open_token_key(faulty_token.uri("submit", "two"), create=True)
    node = token_key.open_token_key(faulty_token.uri("node"), create=True)
    assert signs(submit)
    calls = faulty_token.calls("login"), faulty_token.calls("finalize")
    with faulty_token.removed("two"):
        with pytest.raises(SignerUnavailable):
            submit.sign(DIGEST)
        for _ in range(5):
            with pytest.raises(ConfigError):
                submit.check_signing()
            assert signs(node)
        assert (faulty_token.calls("login"), faulty_token.calls("finalize")) == calls
    monkeypatch.setattr(node._module, "_reset_due_s", 0.0)
    await until(lambda: not submit.problem)
    assert signs(submit)
    assert signs(node)


def test_idle_key_of_a_removed_token_does_not_delay_its_recovery(faulty_token):
    idle = token_key.open_token_key(faulty_token.uri("submit"), create=True)
    node = token_key.open_token_key(faulty_token.uri("node"), create=True)
    assert signs(idle)
    with faulty_token.removed(), pytest.raises(SignerUnavailable):
        node.sign(DIGEST)
    assert signs(node)
    assert signs(idle)


async def test_vote_has_its_whole_deadline_after_waiting_for_a_transaction(faulty_token, monkeypatch):
    key = token_key.open_token_key(faulty_token.uri("node"), create=True)
    jobs_waiting = []
    result_within = token_key._result_within

    def note_start_of_deadline(future, deadline_s, uri):
        jobs_waiting.append(not (future.running() or future.done()))
        return result_within(future, deadline_s, uri)

    def release_once_queued():
        wait_until("the vote waits", key._module._jobs.qsize)
        hold.unlink()

    hold = faulty_token.folder / "hold-sign"
    hold.touch()
    transaction = key._module.submit(key.uri, lambda: key._module.sign(key.uri, "246810", DIGEST))
    await until(lambda: faulty_token.calls("sign"))
    monkeypatch.setattr(token_key, "_result_within", note_start_of_deadline)
    threading.Thread(target=release_once_queued).start()
    assert signs(key)
    assert jobs_waiting == [False]
    await asyncio.wrap_future(transaction)


def test_key_that_needs_the_pin_for_each_signature_signs(faulty_token):
    key = token_key.open_token_key(create_with(faulty_token, "card", ALWAYS_AUTHENTICATE=True))
    assert signs(key)
    assert signs(key)


def test_key_that_may_not_sign_is_not_rotated_to(phrases, faulty_token, tmp_path):
    uri = create_with(faulty_token, "mute", SIGN=False)
    govern = tmp_path / "govern.pem"
    phrases.output("keygen", str(govern))
    assert "not allowed to sign" in phrases.refusal("key", "rotate", str(govern), uri, "--governance-key", str(govern))


def test_keygen_reports_a_key_that_does_not_sign(phrases, faulty_token):
    with faulty_token.fault("broken"):
        assert "the token has failed" in phrases.refusal("keygen", faulty_token.uri("node"))


def test_wrong_pin_is_tried_once_and_no_unit_restarts_after_it(faulty_token, monkeypatch):
    faulty_token.pin.write_text("111111\n")
    monkeypatch.setattr(sys, "argv", ["ledgerctl", "key", "show", faulty_token.uri("node")])
    for _ in range(2):
        with pytest.raises(SystemExit) as ending:
            ledgerctl.main()
    assert (ending.value.code, faulty_token.calls("login")) == (5, 1)
    restarting = [text for unit in UNITS if "\nRestart=" in (text := unit.read_text())]
    final = [re.search(r"^RestartPreventExitStatus=(.*)", text, re.MULTILINE)[1].split() for text in restarting]
    assert ["5" in statuses for statuses in final] == [True] * 4

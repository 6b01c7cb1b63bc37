"""A chain of four, with one member on a token and one with a passphrase, through a rotation, an outage and restarts."""

import json
import re
import urllib.error
import urllib.request

import pytest
import tomlkit
from harness.cluster_agents import add_agent
from harness.local_processes import stop_all
from typer.testing import CliRunner

from ledgerd.audit.reference.chain import verify_export
from ledgerd.cli.verify import verify
from tests.integration.cluster_kit import WarmAgent, get, metric, post, running_cluster, statuses
from tests.kits.service_kit import kamailio_cdr
from tests.kits.token_kit import needs_softhsm
from tests.kits.waiting import wait_until


def set_options(file, **options):
    merged = tomlkit.loads(file.read_text()).unwrap() | options
    file.write_text(tomlkit.dumps({name: value for name, value in merged.items() if value is not None}))


def restart(node):
    stop(node)
    node.start()
    node.wait_ready()


def final_records(node):
    with urllib.request.urlopen(f"{node.place.url}/metrics", timeout=30) as response:
        return int(float(re.search(r'ledgerd_records_total\{promise="final"} (\S+)', response.read().decode())[1]))


def stop(program):
    assert stop_all([program]) == {program.name: 0}, program.log_tail()


def cdr(name):
    return json.dumps([kamailio_cdr(name, "192.0.2.1", "192.0.2.2")]).encode()


@needs_softhsm
@pytest.mark.timeout(600)
def test_calls_become_final_and_pass_both_verifiers(tmp_path, phrases, token):
    agents = []
    for label in ("node", "submit", "govern"):
        phrases.output("keygen", token.uri(label))

    def prepare(cluster):
        on_token, with_passphrase = cluster.nodes[:2]
        agents.append(WarmAgent(add_agent(cluster, on_token)))
        set_options(on_token.config, next_key=token.uri("node"), calls_api="127.0.0.1:0")
        phrases.give("first", "governance")
        phrases.output("passphrase", with_passphrase.home)
        phrases.give()
        set_options(with_passphrase.config, passphrase_file=str(phrases.file("first")))

    with running_cluster(tmp_path / "net", slot_ms=1000, epoch_slots=12, heartbeat_slots=2, prepare=prepare) as (
        cluster,
        nodes,
    ):
        alpha, beta, gamma, _ = nodes
        (agent,) = agents
        calls = []

        def wait(condition):
            return wait_until(lambda: statuses(nodes) + alpha.log_tail(), condition)

        def govern(node, *words, key):
            connection = ["--node", node.place.url, "--token-file", node.place.home / "token"]
            phrases.output("key", *words, "--governance-key", key, *connection)

        def send(node):
            post(node, "/v1/ingest/kamailio", cdr(f"call-{len(calls)}"))
            calls.append(node.name)

        def wait_until_all_final():
            wait(lambda: final_records(gamma) == len(calls))

        wait(lambda: all(get(node, "/v1/status")["signing"]["state"] == "clear" for node in nodes))
        send(alpha)
        send(beta)
        home = alpha.place.home
        govern(alpha, "rotate", home / "govern.pem", token.uri("govern"), key=home / "govern.pem")
        govern(alpha, "rotate", home / "node.pem", token.uri("node"), key=token.uri("govern"))
        govern(alpha, "add", token.uri("submit"), "--role", "submit", key=token.uri("govern"))
        phrases.give("first", "governance")
        phrases.output("keygen", beta.place.home / "spare.pem")
        govern(beta, "add", beta.place.home / "spare.pub", "--role", "submit", key=beta.place.home / "govern.pem")
        phrases.give()
        wait(lambda: "next key in use" in alpha.log.read_text())

        set_options(alpha.place.config, key=token.uri("node"), next_key=None, submit_key=token.uri("submit"))
        set_options(agent.place.config, submit_key=token.uri("submit"), member="alpha")
        for name in ("node.pem", "submit.pem", "govern.pem"):
            (home / name).unlink()
        for node in (alpha, beta):
            restart(node)
            send(node)
        wait_until_all_final()

        agent.start()
        try:
            agent.wait_ready()
            with token.removed():
                with pytest.raises(urllib.error.HTTPError) as refusal:
                    send(alpha)
                with refusal.value:
                    assert (refusal.value.code, json.load(refusal.value)["type"]) == (
                        503,
                        "urn:ledgerd:problem:signer-unavailable",
                    )
                status = get(alpha, "/v1/status")
                assert status["submit_key_problem"] in status["token_problems"]
                post(agent, "/v1/ingest/kamailio", cdr("acknowledged"))
                wait(lambda: "token does not sign" in agent.log.read_text())
                # The others go on without it.
                send(beta)
                wait_until_all_final()
                wait(lambda: metric(alpha, "ledgerd_hardware_key_up") == 0)
                calls.append("agent")
            wait(lambda: metric(alpha, "ledgerd_hardware_key_up") == 2)
            send(alpha)
            wait_until_all_final()
        finally:
            stop(agent)

        # Now no block is final without the votes of both.
        stop(nodes[3])
        send(alpha)
        wait_until_all_final()
        assert metric(gamma, "ledgerd_members_struck") == 0
        export = tmp_path / "chain.export"
        with urllib.request.urlopen(f"{gamma.place.url}/v1/export?from=1", timeout=30) as response:
            export.write_bytes(response.read())
        audit = CliRunner().invoke(verify.app, ["chain", str(export), "--genesis", str(cluster.genesis_file)])
        assert audit.exit_code == 0, audit.output
        assert verify_export(export, cluster.genesis_file.read_bytes()).ok

"""A standalone node as "Join or found a chain" sets it up, on a chain of its own."""

import json
from contextlib import suppress

from harness.warm_start import run_program, start_speaking

from ledger.genesis import chain_id_of, genesis_from_json
from ledgerd.remote import ApiFault, Client
from tests.kits.carrier_kit import free_addresses
from tests.kits.waiting import WAIT_S, wait_until


class JoinedNode:
    """Use it as a context, which kills the process at its end."""

    def __init__(self, desk):
        self.desk = desk
        self.home = desk / "home"
        self.process = None
        listen, api = free_addresses(2)
        self.url = f"http://{api}"
        self.succeed("node", "init", "alpha", "--listen", listen, "--api", api, "--country", "GB")
        made = run_program(
            *("ledgerd.cli.ledgerctl", "genesis", "new", "--name", "own", "--member", "alpha.member.json:100"),
            folder=desk,
        )
        assert made.returncode == 0, made.stderr
        chain_id = chain_id_of(genesis_from_json((desk / "genesis.json").read_bytes())).hex()
        self.succeed("node", "join", "genesis.json", "--chain-id", chain_id)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def ctl(self, *words, stdin=""):
        return run_program("ledgerd.cli.ledgerctl", *words, "--home", self.home, folder=self.desk, stdin=stdin)

    def succeed(self, *words, stdin=""):
        done = self.ctl(*words, stdin=stdin)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def start(self):
        with (self.desk / "node.log").open("ab") as log:
            self.process = start_speaking("ledgerd.cli.ledgerd", "--config", str(self.home / "node.toml"), log=log)
        wait_until((self.desk / "node.log").read_text, lambda: self.get("/readyz"))
        return self

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait(WAIT_S)
            self.process.stdout.close()
            self.process = None

    def get(self, path):
        with suppress(ApiFault):
            return Client(self.url, (self.home / "token").read_text().strip()).get(path)

    def wait_for_records(self, count):
        """Return the final records once there are so many."""
        wait_until(f"{count} records", lambda: len(self.get("/v1/records")["records"]) >= count)
        return self.get("/v1/records")["records"]

    def find(self, number):
        body = json.dumps({"number": number}).encode()
        return Client(self.url, (self.home / "token").read_text().strip()).post("/v1/records/find", body)["records"]

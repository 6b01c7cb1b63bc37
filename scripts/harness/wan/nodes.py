"""Runs the nodes of a test network on the hosts of an emulated one, with TLS between them."""

import dataclasses
import datetime as dt
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec
import tomlkit
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from harness.local_processes import LocalNode
from harness.namespaces import entered
from harness.wan.network import Host
from ledger.genesis import GenesisMember, genesis_to_json
from ledgerd.base.runtime.keyfile import write_private
from ledgerd.remote import Client
from ledgerd.setup.cluster import Cluster, ClusterNode
from ledgerd.setup.config.options import Address

API_TIMEOUT_S: Final = 30.0
CONFINED: Final = ("setpriv", "--pdeathsig=KILL", "--bounding-set=-net_admin", "--inh-caps=-net_admin")
"""The node dies with the thread that started it, so that its namespace cannot outlive the run. Like an installed node,
it may select only the congestion control that the machine allows."""


class HostClient(Client):
    """A client for an API on the loopback interface of a host. Its requests do not pass the emulated links."""

    def __init__(self, place: ClusterNode, host: Host, timeout_s: float) -> None:
        super().__init__(place.url, place.token, timeout_s=timeout_s)
        self._namespace = host.namespace

    @contextmanager
    def _convert_errors(self) -> Iterator[None]:
        # Every request of the base class opens and closes its connection within this context.
        with entered(self._namespace), super()._convert_errors():
            yield


class WanNode(LocalNode):
    """A ``ledgerd`` process on a host."""

    def __init__(self, place: ClusterNode, host: Host, arguments: Sequence[str] = ()) -> None:
        super().__init__(place, arguments)
        self.host = host
        self.client = self.new_client(API_TIMEOUT_S)

    def new_client(self, timeout_s: float) -> Client:
        """See ``LocalNode.new_client``."""
        return HostClient(self.place, self.host, timeout_s)

    def start(self) -> None:
        """Start the node. Call this from the main thread."""
        self.start_command([sys.executable, *self._arguments])

    def start_command(self, command: Sequence[str], environment: dict[str, str] | None = None) -> None:
        """Start the node with another command, such as that of an earlier release."""
        with self.log.open("ab") as log, entered(self.host.namespace):
            self.process = subprocess.Popen(
                [*CONFINED, *command],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )


def move_to_hosts(cluster: Cluster, hosts: Sequence[Host]) -> Cluster:
    """Rewrite the files of a test network that has never run, so that each node listens on its host, with TLS."""
    places = [
        dataclasses.replace(place, listen=Address(host.address, place.listen.port))
        for place, host in zip(cluster.nodes, hosts, strict=True)
    ]
    endpoints = {place.member_id: f"wss://{place.listen}" for place in places}
    members = [_with_endpoint(member, endpoints[member.member_id]) for member in cluster.genesis.members]
    genesis = msgspec.structs.replace(cluster.genesis, members=members)
    cluster.genesis_file.write_bytes(genesis_to_json(genesis))
    for place in places:
        config = tomlkit.parse(place.config.read_text())
        config["listen"] = str(place.listen)
        config["endpoint"] = endpoints[place.member_id]
        config["peers"] = [endpoint for member_id, endpoint in endpoints.items() if member_id != place.member_id]
        config["tls_certificate"] = str(place.home / "tls.pem")
        config["tls_key"] = str(place.home / "tls.key")
        place.config.write_text(tomlkit.dumps(config))
        _write_certificate(place.home)
    return Cluster(cluster.directory, genesis, tuple(places))


def _with_endpoint(member: GenesisMember, endpoint: str) -> GenesisMember:
    if member.candidate is None:
        return member
    return msgspec.structs.replace(member, candidate=msgspec.structs.replace(member.candidate, endpoint=endpoint))


def _write_certificate(home: Path) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=ledgerd")
    now = dt.datetime.now(dt.UTC)
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
    )
    certificate = certificate.not_valid_before(now - dt.timedelta(days=1)).not_valid_after(now + dt.timedelta(days=365))
    pem = serialization.Encoding.PEM
    (home / "tls.pem").write_bytes(certificate.sign(key, hashes.SHA256()).public_bytes(pem))
    write_private(
        home / "tls.key", key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )

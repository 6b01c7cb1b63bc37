"""The file with which Kafka's own commands get into a cluster."""

import ssl
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.base.kafka.client_properties import ClientProperties, parse_properties, read_client_properties
from tests.kits.tls_kit import write_certificate

OF_JAVA = r"""
# As for kafka-console-consumer.sh --consumer.config
security.protocol=SASL_PLAINTEXT
sasl.mechanism = SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
    username="agent" \
    password="q\\"uo te=";
group.id=mediation
auto.offset.reset=latest
"""
OF_LIBRDKAFKA = """
security.protocol=sasl_plaintext
sasl.mechanisms=PLAIN
sasl.username=agent
sasl.password=p#ss word
"""


def read(tmp_path: Path, text: str) -> ClientProperties:
    file = tmp_path / "client.properties"
    file.write_text(text)
    return read_client_properties(file)


def test_a_file_of_javas_clients_is_read(tmp_path: Path) -> None:
    found = read(tmp_path, OF_JAVA)
    assert found == ClientProperties("SASL_PLAINTEXT", "SCRAM-SHA-512", "agent", 'q"uo te=', None, "mediation")
    assert found.arguments()["sasl_plain_password"] == 'q"uo te='
    assert "uo te" not in repr(found)


def test_a_file_of_librdkafka_is_read(tmp_path: Path) -> None:
    assert read(tmp_path, OF_LIBRDKAFKA) == ClientProperties("SASL_PLAINTEXT", "PLAIN", "agent", "p#ss word")


def test_no_authentication_without_a_properties_file() -> None:
    assert read_client_properties(None).arguments() == {"security_protocol": "PLAINTEXT", "ssl_context": None}


def test_certificates_are_read_and_names_checked(tmp_path: Path) -> None:
    authority = write_certificate(tmp_path, "authority", file="ca")
    own = write_certificate(tmp_path, "agent", hosts=["agent"], signer=authority, file="agent")
    text = f"security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={authority.certificate}\n"
    tls = read(tmp_path, f"{text}ssl.certificate.location={own.certificate}\nssl.key.location={own.key}\n").tls
    assert tls is not None
    assert (tls.check_hostname, tls.verify_mode, len(tls.get_ca_certs())) == (True, ssl.CERT_REQUIRED, 1)
    tls = read(tmp_path, f"{text}ssl.endpoint.identification.algorithm=\n").tls
    assert tls is not None
    assert (tls.check_hostname, tls.verify_mode) == (False, ssl.CERT_REQUIRED)


BAD = {
    "security.protocol=TLS": "security.protocol: invalid choice",
    "security.protocol=SASL_SSL\nsasl.mechanism=GSSAPI": "invalid choice",
    "security.protocol=SASL_SSL\nsasl.username=a": "a user name and password are required",
    "security.protocol=SSL\nssl.truststore.type=JKS\nssl.truststore.location=x": "not supported",
    "security.protocol=SSL\nssl.truststore.location=missing.pem": "cannot read the file: No such file",
    "security.protocol=SSL\nssl.cipher.suites=X": "ssl.cipher.suites: not supported",
    "security.protocol=SSL\n=hunter2": "line 2: invalid property line",
}


@pytest.mark.parametrize("text", BAD)
def test_invalid_property_is_named(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigError) as error:
        read(tmp_path, text)
    assert BAD[text] in error.value.sentence()
    assert "hunter2" not in error.value.sentence()


def test_properties_are_read_as_java_reads_them() -> None:
    text = "a b\nc:d\n ! no\ne\\=f = g\\u0041\\\\\nh=one\\\n   two\ni=\n"
    assert parse_properties(text, "") == {"a": "b", "c": "d", "e=f": "gA\\", "h": "onetwo", "i": ""}


@pytest.mark.parametrize(
    ("options", "password"),
    [
        ("username='ledger' password='a \"b\";c'", 'a "b";c'),
        ("username=ledger password=s3cret-word_1.x", "s3cret-word_1.x"),
        ("password = \"x username='y'\" username = ledger", "x username='y'"),
        ("username=ledger password='new' /* password='old' */", "new"),
        (r"username=ledger password='it\\'s\\t\\101//'", "it's\tA//"),
    ],
)
def test_a_login_has_double_single_or_no_quotes(tmp_path: Path, options: str, password: str) -> None:
    """As in Kafka's own clients."""
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    (file := tmp_path / "client.properties").write_text(
        f"security.protocol=SASL_PLAINTEXT\nsasl.jaas.config={module} required {options};\n"
    )
    properties = read_client_properties(file)
    assert (properties.username, properties.password) == ("ledger", password)

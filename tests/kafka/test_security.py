"""TLS and SASL between workers and brokers."""

import pytest
from confluent_kafka.admin import ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion

from kafka_services.broker import PASSWORD, USER
from kafka_services.certificates import STORE_PASSWORD
from kafka_services.pipeline import price
from kafka_services.tools import full

LOGIN = f'required \\\n    username="{USER}" \\\n    password="{PASSWORD}";'
PROPERTIES = {
    "librdkafka-plain": f"""
        security.protocol=sasl_ssl
        ssl.ca.location=CERTS/ca.crt
        sasl.mechanism=PLAIN
        sasl.username={USER}
        sasl.password={PASSWORD}
    """,
    "java-plain-pem": f"""
        # A comment.
        security.protocol=SASL_SSL
        ssl.truststore.type=PEM
        ssl.truststore.location=CERTS/ca.crt
        sasl.mechanism=PLAIN
        sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule {LOGIN}
        client.dns.lookup=use_all_dns_ips
        key.deserializer=org.apache.kafka.common.serialization.StringDeserializer
    """,
    "java-scram": f"""
        security.protocol = SASL_SSL
        ssl.truststore.type = PEM
        ssl.truststore.location = CERTS/ca.crt
        sasl.mechanism = SCRAM-SHA-512
        sasl.jaas.config = org.apache.kafka.common.security.scram.ScramLoginModule {LOGIN}
    """,
    "java-certificate-pem": """
        security.protocol=SSL
        ssl.truststore.type=PEM
        ssl.truststore.location=CERTS/ca.crt
        ssl.keystore.type=PEM
        ssl.keystore.location=CERTS/client.pem
    """,
    "java-certificate-pkcs12": f"""
        security.protocol=SSL
        ssl.truststore.type=PEM
        ssl.truststore.location=CERTS/ca.crt
        ssl.keystore.type=PKCS12
        ssl.keystore.location=CERTS/client.p12
        ssl.keystore.password={STORE_PASSWORD}
    """,
}


@pytest.fixture(scope="module", autouse=True)
def scram_user(broker):
    user = UserScramCredentialUpsertion(
        USER, ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), PASSWORD.encode()
    )
    broker.admin.alter_user_scram_credentials([user])[USER].result()


def config(pipeline, text):
    file = pipeline.dir / "client.properties"
    file.write_text(text.replace("CERTS", str(pipeline.broker.certs)))
    return "--kafka-config", str(file)


@full
@pytest.mark.parametrize("name", PROPERTIES)
def test_a_worker_reads_and_writes_dead_letters_over_tls(pipeline, name):
    pipeline.create()
    pipeline.send(price(1), b"{")
    address = pipeline.broker.mtls_address if "certificate" in name else pipeline.broker.sasl_address
    worker = pipeline.start(*config(pipeline, PROPERTIES[name]), brokers=address)
    pipeline.drain()
    assert pipeline.prices() == {1: 1}
    assert list(pipeline.reasons()) == [1]
    assert PASSWORD not in worker.log() and STORE_PASSWORD not in worker.log()


@full
def test_a_wrong_password_stalls_the_source_with_an_explanation(pipeline):
    pipeline.create()
    options = [*config(pipeline, PROPERTIES["librdkafka-plain"]), "-X", "sasl.password=mistyped"]
    worker = pipeline.start(*options, brokers=pipeline.broker.sasl_address)
    pipeline.reach("stalled", "authentication")
    assert "mistyped" not in worker.log() + pipeline.last_status


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("security.protocol=SSL\nssl.truststore.location=CERTS/truststore.jks", "JKS"),
        ("security.protocol=SSL\nssl.truststore.type=PKCS12\nssl.truststore.location=CERTS/truststore.p12", "keytool"),
        ("sasl.pasword=x", "sasl.pasword"),
    ],
    ids=["jks", "pkcs12-trust-store", "misspelled"],
)
def test_unusable_properties_are_explained(pipeline, text, named):
    (pipeline.broker.certs / "truststore.jks").write_bytes(bytes.fromhex("feedfeed0000000200000000"))
    pipeline.create()
    options = ["--brokers", pipeline.broker.sasl_address, "--source", pipeline.source, *config(pipeline, text)]
    done = pipeline.store.run("ingest", "--dry-run", *options)
    assert done.returncode == 1
    assert named in done.stderr


@full
def test_without_a_ca_the_certificates_of_the_system_are_trusted(pipeline, monkeypatch):
    pipeline.create()
    options = config(pipeline, PROPERTIES["librdkafka-plain"].replace("ssl.ca.location=CERTS/ca.crt", "debug=security"))
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    monkeypatch.setenv("SSL_CERT_FILE", str(pipeline.broker.certs / "ca.crt"))
    address = pipeline.broker.sasl_address
    pipeline.store.stoa("ingest", "--dry-run", "--brokers", address, "--source", pipeline.source, *options)

    monkeypatch.delenv("SSL_CERT_FILE")
    monkeypatch.setenv("STOA_LOG", "librdkafka=debug")
    worker = pipeline.start(*options, brokers=address)
    pipeline.wait("the rejection of the test CA", lambda: "certificate verify failed" in worker.log())
    assert 'Setting default CA certificate location for kafka to "/etc/' in worker.log()

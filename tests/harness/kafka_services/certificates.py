"""A certificate authority, and key stores in the formats that Kafka users have."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    pkcs12,
)

STORE_PASSWORD = "store-password"


def write_certificates(directory: Path) -> None:
    """Writes `NAME.crt`, `.key`, `.pem` (both) and `.p12` for `ca`, `broker` and `client`, and `truststore.p12`."""
    directory.mkdir()
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "broker", "client")}
    encryption = BestAvailableEncryption(STORE_PASSWORD.encode())
    for name, key in keys.items():
        certificate = _certificate(name, key, keys["ca"])
        public = certificate.public_bytes(Encoding.PEM)
        private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        store = pkcs12.serialize_key_and_certificates(name.encode(), key, certificate, None, encryption)
        for suffix, data in {"crt": public, "key": private, "pem": private + public, "p12": store}.items():
            (directory / f"{name}.{suffix}").write_bytes(data)
        if name == "ca":
            trusted = [pkcs12.PKCS12Certificate(certificate, b"ca")]
            (directory / "truststore.p12").write_bytes(pkcs12.serialize_java_truststore(trusted, encryption))


def _certificate(name: str, key: ec.EllipticCurvePrivateKey, signer: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string(f"CN={name}"))
        .issuer_name(x509.Name.from_rfc4514_string("CN=ca"))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=name == "ca", path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), critical=False)
        .sign(signer, hashes.SHA256())
    )

"""Certificate chains whose every field a test can choose."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftify_ffi import TlsConfig

LOOPBACK = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
_CRITICAL = (x509.BasicConstraints, x509.NameConstraints, x509.PolicyConstraints)


@dataclass(frozen=True)
class Issued:
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        form = serialization.PrivateFormat.PKCS8
        return self.key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())

    @property
    def expires(self) -> int:
        return int(self.certificate.not_valid_after_utc.timestamp())


def issue(
    name: str | x509.Name,
    issuer: Issued | None,
    *extensions: x509.ExtensionType,
    days: tuple[float, float] = (-400, 400),
    key: ec.EllipticCurvePrivateKey | None = None,
) -> Issued:
    """Without an issuer, the certificate is self-signed. `days` are the start and the end of its validity, from now."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]) if isinstance(name, str) else name
    start, end = (datetime.now(UTC) + timedelta(offset) for offset in days)
    builder = (
        x509.CertificateBuilder()
        .issuer_name(issuer.certificate.subject if issuer else subject)
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=isinstance(extension, _CRITICAL))
    return Issued(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


def issue_ca(
    name: str | x509.Name,
    issuer: Issued | None = None,
    *extensions: x509.ExtensionType,
    days: tuple[float, float] = (-4000, 4000),
    key: ec.EllipticCurvePrivateKey | None = None,
) -> Issued:
    return issue(name, issuer, x509.BasicConstraints(True, None), *extensions, days=days, key=key)


def save(directory: Path, own: Issued, chain: Sequence[Issued], trusted: Sequence[Issued]) -> TlsConfig:
    """Writes the key of `own`, the whole `chain` in the given order, and the `trusted` CAs."""
    directory.mkdir(parents=True, exist_ok=True)
    files = {
        "cert.pem": b"".join(one.pem for one in chain),
        "key.pem": own.key_pem,
        "ca.pem": b"".join(one.pem for one in trusted),
    }
    for name, data in files.items():
        (directory / "new").write_bytes(data)
        os.replace(directory / "new", directory / name)
    return TlsConfig(*(directory / name for name in files))

"""Certificates for tests: a CA and the certificates that it signs, as files."""

import os
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from raftify_ffi import TlsConfig


class Authority:
    """A CA whose files lie in `directory`."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.ca = trustme.CA()

    def issue(self, name: str, *identities: str, believes: list[Authority] | None = None) -> TlsConfig:
        """Issues a certificate for these hosts (127.0.0.1 if none is named). Its files replace
        those of the same name."""
        pair = self.ca.issue_cert(*(identities or ("127.0.0.1",)))
        believed = b"".join(one.ca.cert_pem.bytes() for one in believes or [self])
        files = {
            "cert": b"".join(pem.bytes() for pem in pair.cert_chain_pems),
            "key": pair.private_key_pem.bytes(),
            "ca": believed,
        }
        paths = {kind: self.directory / f"{name}-{kind}.pem" for kind in files}
        for kind, data in files.items():
            new = paths[kind].with_suffix(".new")
            new.write_bytes(data)
            os.replace(new, paths[kind])
        return TlsConfig(paths["cert"], paths["key"], paths["ca"])

    def issue_spiffe(self, name: str, spiffe_id: str) -> TlsConfig:
        """Issues a certificate for 127.0.0.1 that has no subject, and whose only URI is `spiffe_id`."""
        tls, now = self.issue(name), datetime.now(UTC)
        plain = x509.load_pem_x509_certificate(Path(tls.cert).read_bytes())
        names = [x509.UniformResourceIdentifier(spiffe_id), x509.IPAddress(ip_address("127.0.0.1"))]
        builder = x509.CertificateBuilder(
            plain.issuer,
            x509.Name([]),
            plain.public_key(),
            plain.serial_number,
            now - timedelta(1),
            now + timedelta(30),
        ).add_extension(x509.SubjectAlternativeName(names), critical=True)
        signed = builder.sign(
            serialization.load_pem_private_key(self.ca.private_key_pem.bytes(), None), hashes.SHA256()
        )
        Path(tls.cert).write_bytes(signed.public_bytes(serialization.Encoding.PEM))
        return tls

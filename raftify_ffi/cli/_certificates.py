"""The command `raftify_cli tls init`: a CA, and certificates for the nodes of a cluster and its clients.

Keys are never overwritten, and existing files are kept. You can therefore rerun the command to add nodes, or to
reissue a certificate that you have deleted.
"""

import datetime
import ipaddress
import os
import re
import shlex
import warnings
from collections.abc import Collection, Sequence
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import click
lazy from cryptography import x509
lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.utils import CryptographyDeprecationWarning
lazy from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from . import _arguments, _options, _render
from ._exit import CliError, InvalidUsage

CLIENT_ROLES: Final = ("admin", "client", "read-only")
_ROLE_PREFIX: Final = "raftify-role:"
_FILE_NAME_PATTERN: Final = re.compile(r"(?!ca$)(?!.*-key$)[A-Za-z0-9][A-Za-z0-9._-]*")
CA_DAYS: Final = 3650
_SUPPORTED_CURVES: Final = ("secp256r1", "secp384r1")
_CERTIFICATE_PATTERN: Final = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----.*?-----END [^-]*-----", re.DOTALL)
_HOST_NAME_PATTERN: Final = re.compile(
    r"(?=.{1,253}$)[A-Za-z0-9_]([A-Za-z0-9_-]{0,62})(\.[A-Za-z0-9_]([A-Za-z0-9_-]{0,62}))*"
)


def _wrong(reason: str) -> CliError:
    return InvalidUsage(f"--host {reason}")


def parse_hosts(given: Sequence[str]) -> dict[str, list[str]]:
    """Returns the hosts that each certificate names, by the name of its files."""
    found: dict[str, list[str]] = {}
    for text in given:
        name, equals, hosts = text.partition("=")
        if not equals or not hosts:
            raise _wrong(f"{text}: expected NAME=HOST, for example node-1=10.0.0.1")
        if not _FILE_NAME_PATTERN.fullmatch(name):
            raise _wrong(f"{text}: {name!r} cannot be used as a file name here; choose a name such as node-1")
        if name in found:
            raise _wrong(f"{text}: {name} is given twice; list its hosts together: {name}=HOST,HOST")
        found[name] = [_host(text, host.strip()) for host in hosts.split(",")]
    return found


def parse_clients(given: Sequence[str], nodes: Collection[str]) -> dict[str, str]:
    """Returns the role of each client certificate, by the name of its files."""
    found: dict[str, str] = {}
    for text in given:
        name, _, role = text.partition("=")
        if role.lower() not in CLIENT_ROLES:
            reason = f"expected NAME=ROLE, where ROLE is one of {', '.join(CLIENT_ROLES)}"
        elif not _FILE_NAME_PATTERN.fullmatch(name):
            reason = f"{name!r} cannot be used as a file name here; choose a name such as web"
        elif name in found or name in nodes:
            reason = f"{name} is given twice; give each certificate its own name"
        else:
            found[name] = role.lower()
            continue
        raise InvalidUsage(f"--client {text}: {reason}")
    return found


def _host(text: str, host: str) -> str:
    plain = host.removeprefix("[").removesuffix("]")
    try:
        return str(ipaddress.ip_address(plain))
    except ValueError:
        pass
    if not _HOST_NAME_PATTERN.fullmatch(host):
        port = "; omit the port" if re.search(r":\d+$", host) else ""
        raise _wrong(f"{text}: {host!r} is neither a host name nor an IP address{port}")
    return host.lower()


def _write(path: Path, data: bytes, mode: int) -> None:
    """Writes a new file. Never overwrites one, and leaves none behind that is not whole."""
    try:
        number = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    except FileExistsError:
        raise CliError(f"{path}: already exists, and was not overwritten; run the command again") from None
    try:
        with open(number, "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
    except BaseException:
        path.unlink(missing_ok=True)
        raise


def _read_pem(path: Path) -> bytes:
    """PEM is ASCII, so keeping only those bytes drops byte order marks and decodes UTF-16, as the nodes do."""
    return bytes(byte for byte in path.read_bytes() if 0 < byte < 0x80).replace(b"\r\n", b"\n").replace(b"\r", b"\n")


def _read_certificates(path: Path) -> list[x509.Certificate]:
    """Returns the valid certificates in a file, of which there is at least one."""
    found = []
    for section in _CERTIFICATE_PATTERN.findall(_read_pem(path)):
        with suppress(ValueError, x509.InvalidVersion), warnings.catch_warnings():
            # Common bundles have old roots whose serial number is 0.
            warnings.simplefilter("ignore", CryptographyDeprecationWarning)
            found.append(x509.load_pem_x509_certificate(section))
    if not found:
        _reject_trust_settings(path)
        raise CliError(
            f"{path}: not a valid certificate in PEM format; restore the file, or convert it with openssl x509"
        )
    return found


def _reject_trust_settings(path: Path) -> None:
    """Raises if the file has sections that are skipped, here as on the nodes. Call this if the others do not suffice."""
    if b"-----BEGIN TRUSTED CERTIFICATE-----" not in _read_pem(path):
        return
    file = shlex.quote(str(path))
    raise CliError(
        f"{path}: its TRUSTED CERTIFICATE sections are not read; convert it with `openssl crl2pkcs7 -nocrl -certfile "
        f"{file} | openssl pkcs7 -print_certs -out new.pem`, and replace it with new.pem"
    )


def _check_curve(path: Path, key: ec.EllipticCurvePrivateKey, remedy: str) -> None:
    if key.curve.name not in _SUPPORTED_CURVES:
        raise CliError(
            f"{path}: the key's curve is {key.curve.name}, but nodes support only P-256 and P-384, and would reject "
            f"the certificate; {remedy}"
        )


def _belongs_to(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> bool:
    try:
        return certificate.public_key() == key.public_key()
    except UnsupportedAlgorithm, ValueError:
        return False


def _is_ca(certificate: x509.Certificate) -> bool:
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return certificate.version == x509.Version.v1  # old roots have no extensions
    except ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return False


class Authority:
    """The CA of one cluster, in a directory."""

    def __init__(self, directory: Path, days: int) -> None:
        self.directory = directory
        self._days = days
        self._now = datetime.datetime.now(datetime.UTC)
        key, made = self._key("ca")
        if (directory / "ca.pem").exists():
            trusted = _read_certificates(directory / "ca.pem")
        elif made:
            trusted = [self._issue("ca", [], None, key)]
        else:
            raise CliError(f"{directory}: has ca-key.pem but no ca.pem; restore ca.pem, or use another directory")

        # While a CA is replaced or renewed, the file has several.
        matching = [certificate for certificate in trusted if _belongs_to(certificate, key)]
        if not matching:
            _reject_trust_settings(directory / "ca.pem")
            raise CliError(f"{directory}: ca-key.pem does not match ca.pem; restore the matching key")
        self._signer = key
        self._ca: x509.Certificate = max(matching, key=lambda certificate: certificate.not_valid_after_utc)
        self._is_first_in_file = trusted[0] in matching

    def expiry_warning(self) -> str:
        """Returns a warning if the CA expires before a new certificate would, and otherwise an empty string."""
        expires = self._ca.not_valid_after_utc
        if expires <= self._now:
            problem = f"expired on {expires:%Y-%m-%d}, so it cannot issue certificates"
        elif expires.date() < (self._now + datetime.timedelta(days=self._days)).date():
            problem = f"expires on {expires:%Y-%m-%d}, so new certificates end then, and not after {self._days} days"
        else:
            return ""
        return f"the CA in {self.directory / 'ca.pem'} {problem}; {self._renewal_advice()}"

    def _renewal_advice(self) -> str:
        replace = "create a new CA in another directory"
        # openssl reads only the first certificate of a file, and would turn an intermediate into a root.
        if not self._is_first_in_file or self._ca.issuer != self._ca.subject:
            return f"add its renewed certificate to that file, or {replace}"
        ca, key = (shlex.quote(str(self.directory / name)) for name in ("ca.pem", "ca-key.pem"))
        command = f"openssl x509 -in {ca} -signkey {key} -days {CA_DAYS} >> {ca}"
        # openssl cannot read a file in which two certificates share a line.
        if not _read_pem(self.directory / "ca.pem").endswith(b"\n"):
            command = f"echo >> {ca} && {command}"
        return f"renew it with `{command}`, or {replace}"

    def _key(self, name: str) -> tuple[ec.EllipticCurvePrivateKey, bool]:
        """Returns the key of that name, and whether it was made now."""
        path = self.directory / f"{name}-key.pem"
        if path.exists():
            try:
                key = serialization.load_pem_private_key(_read_pem(path), None)
            except (TypeError, ValueError) as error:
                raise CliError(
                    f"{path}: cannot be read as an unencrypted private key in PEM format; restore the file, or remove "
                    "its passphrase with openssl pkey"
                ) from error
            except UnsupportedAlgorithm as error:
                raise CliError(
                    f"{path}: this type of key is not supported ({error}); use another directory, to create new keys"
                ) from error
            if not isinstance(key, ec.EllipticCurvePrivateKey):
                raise CliError(f"{path}: not an EC key; create the certificates with the tool that created this key")
            return key, False
        if name == "ca" and (self.directory / "ca.pem").exists():
            raise CliError(f"{self.directory}: has ca.pem but no ca-key.pem; restore the key, or use another directory")
        key = ec.generate_private_key(ec.SECP256R1())
        form, plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        _write(path, key.private_bytes(serialization.Encoding.PEM, form, plain), 0o600)
        return key, True

    def _certificate(self, name: str) -> x509.Certificate | None:
        path = self.directory / f"{name}.pem"
        if not path.exists():
            return None
        chain = _read_certificates(path)
        return next((certificate for certificate in chain if not _is_ca(certificate)), chain[0])

    def _issue(
        self, name: str, hosts: Sequence[str], role: str | None, key: ec.EllipticCurvePrivateKey
    ) -> x509.Certificate:
        def named(text: str) -> x509.Name:
            return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:64])])

        is_ca = name == "ca"
        own = named(f"CA of {self.directory.resolve().name}" if is_ca else name)
        issuer, signer = (own, key) if is_ca else (self._ca.subject, self._signer)
        until = self._now + datetime.timedelta(days=CA_DAYS if is_ca else self._days)
        builder = (
            x509.CertificateBuilder()
            .subject_name(own)
            .issuer_name(issuer)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            # The clocks of the machines may differ a little.
            .not_valid_before(self._now - datetime.timedelta(hours=1))
            .not_valid_after(until if is_ca else min(until, self._ca.not_valid_after_utc))
            .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
            .add_extension(_usage(is_ca), critical=True)
        )
        names = [_general_name(host) for host in hosts]
        if role is not None:
            names.append(x509.UniformResourceIdentifier(_ROLE_PREFIX + role))
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        if not is_ca:
            # Nodes dial each other, so they are clients as well. Clients never act as servers.
            purposes = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if hosts else [])]
            builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        certificate = builder.sign(signer, hashes.SHA256())
        _write(self.directory / f"{name}.pem", certificate.public_bytes(serialization.Encoding.PEM), 0o644)
        return certificate

    def provide(self, name: str, hosts: Sequence[str], role: str) -> dict[str, Any]:
        """Makes the key and the certificate of that name, as far as they are missing."""
        certificate = self._certificate(name)
        if certificate is not None:
            its_hosts, its_role = _names_in(certificate)
            missing = sorted(set(hosts) - set(its_hosts))
            # A node's certificate needs no role.
            if missing or role != (its_role or "node"):
                problem = f"does not cover {', '.join(missing)}" if missing else f"does not have the role {role}"
                raise CliError(
                    f"{self.directory / name}.pem: {problem}; remove it and run this command again to issue a new "
                    "certificate for the same key"
                )
            if not (self.directory / f"{name}-key.pem").exists():
                raise CliError(f"{self.directory / name}-key.pem is missing; restore it, or remove {name}.pem as well")
            made = False
        elif self._ca.not_valid_after_utc <= self._now:
            raise CliError(self.expiry_warning())
        else:
            _check_curve(self.directory / "ca-key.pem", self._signer, "use another directory, to create a new CA")
            key, _ = self._key(name)
            _check_curve(self.directory / f"{name}-key.pem", key, "remove the file, and run this command again")
            certificate, made, its_role = self._issue(name, hosts, role, key), True, role
        return {
            "name": name,
            "hosts": list(hosts),
            "role": its_role,
            "made": made,
            "until": f"{certificate.not_valid_after_utc:%Y-%m-%d}",
            "expired": certificate.not_valid_after_utc <= self._now,
        }


def _usage(is_ca: bool) -> x509.KeyUsage:
    others = dict.fromkeys(("content_commitment", "key_encipherment", "data_encipherment", "key_agreement"), False)
    only = {"encipher_only": False, "decipher_only": False}
    return x509.KeyUsage(digital_signature=not is_ca, key_cert_sign=is_ca, crl_sign=is_ca, **others, **only)


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _names_in(certificate: x509.Certificate) -> tuple[list[str], str | None]:
    """Returns the hosts and the role that a certificate names."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return [], None
    hosts = [*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress))]
    uris = (uri.lower() for uri in names.get_values_for_type(x509.UniformResourceIdentifier))
    return hosts, next((uri.removeprefix(_ROLE_PREFIX) for uri in uris if uri.startswith(_ROLE_PREFIX)), None)


@click.group()
def tls() -> None:
    """Create certificates for nodes and clients."""


@tls.command("init", short_help="Create a CA, and certificates for nodes and clients.")
@click.argument("directory", metavar="DIR", callback=_arguments.path)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="NAME=HOST[,HOST...]",
    help="A node's file name, and the hosts at which others reach it. Repeat for each node.",
)
@click.option(
    "--client",
    "clients",
    multiple=True,
    metavar="NAME=ROLE",
    help="A client's file name, and its role: admin, client or read-only. Repeat for each client.",
)
@click.option(
    "--days",
    type=click.IntRange(min=1, max=3650),
    default=365,
    show_default=True,
    help="Number of days for which the certificates are valid.",
)
@_options.output_option
def tls_init(directory: str, hosts: tuple[str, ...], clients: tuple[str, ...], days: int, output: str | None) -> None:
    """Create a CA in DIR, and a certificate for each node and client.

    It creates only the certificates that you name. Each has a role: node for --host, and the given one for --client.

    Existing files are kept, so you can run the command again to add a node. If a certificate was removed, a new one
    is issued for the same key. No certificate outlasts the CA. If ca.pem has several CAs, the one of ca-key.pem signs.
    """
    if not hosts and not clients:
        raise InvalidUsage("--host is missing; name each node, for example --host node-1=10.0.0.1")
    nodes, folder = parse_hosts(hosts), Path(directory)
    roles = parse_clients(clients, nodes)
    if find_spec("cryptography") is None:
        raise CliError(
            "the package cryptography is missing; install it with `pip install cryptography`, or create the "
            "certificates with OpenSSL"
        )
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        authority = Authority(folder, days)
        made = [authority.provide(name, its, "node") for name, its in nodes.items()]
        made += [authority.provide(name, [], role) for name, role in roles.items()]
    except OSError as error:
        raise CliError(f"{error.filename or folder}: {error.strerror}; choose a writable directory") from error
    warning = authority.expiry_warning()
    if _render.wants_json(output):
        _render.print_json({"directory": str(folder), "certificates": made, "warning": warning or None})
        return
    for one in made:
        details = ", ".join(one["hosts"]) or one["role"]
        who = f"{one['name']} ({details})" if details else one["name"]
        if one["expired"]:
            remedy = f"remove {folder / one['name']}.pem and run this command again to renew it"
            _render.paragraph(f"{who}: expired on {one['until']}; {remedy}")
        else:
            _render.paragraph(f"{who}: {'created' if one['made'] else 'already exists'}, valid until {one['until']}")
    if warning:
        _render.console().print(_render.styled(f"warning: {warning}", style="yellow"), soft_wrap=True)
    if not roles:
        _render.paragraph("For a client's certificate, run this command with --client NAME=ROLE, such as web=client.")
    _render.paragraph(
        f"Each node and client needs three files from {folder}: ca.pem, NAME.pem and NAME-key.pem. Do not copy "
        "ca-key.pem to the nodes."
    )


COMMANDS = (tls,)

"""Files as openssl and keytool write them either work, or get an error with a command that makes them work."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftServiceClient, TlsConfig, TlsError
from support.harness import free_addrs, nodes_in_one_loop, quick_config
from support.infrastructure.chains import LOOPBACK, Issued, issue, issue_ca, save
from support.plugins.skips import need
from support.polling import TIMEOUT
from support.running.processes import run_command
from support.state_machines.stores import KeyValue

SIGN = "openssl x509 -req -in new.csr -CA ca.pem -CAkey ca-key.pem -copy_extensions copyall -out cert.pem"
NAMES = "-addext subjectAltName=IP:127.0.0.1,URI:raftify-role:node"
CONVERTED = {"cert": "new.pem", "key": "new-key.pem", "ca": "new-ca.pem"}
#: Answers the prompts for passwords, which openssl reads from the terminal.
PASSWORDS = """
openssl() { command openssl "$@" -passin pass:secret; }
keytool() { command keytool "$@" -srcstorepass secret -deststorepass secret; }
"""


def request(options: str = NAMES, key: str = "-key key.pem") -> str:
    return f'openssl req -new {key} -utf8 -subj "/O=Ann\'s \\/ Köln/CN=node" {options} -out new.csr'


def with_new_key(algorithm: str) -> str:
    return f"{request(key=f'-newkey {algorithm} -nodes -keyout key.pem')} && {SIGN}"


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Has working files. Its name needs quoting in a command."""
    need("openssl")
    directory, root = tmp_path / "Ann's files", issue_ca("root")
    node = issue("node", root, LOOPBACK)
    save(directory, node, [node], [root])
    (directory / "ca-key.pem").write_bytes(root.key_pem)
    return directory


def files_in(directory: Path) -> TlsConfig:
    return TlsConfig(directory / "cert.pem", directory / "key.pem", directory / "ca.pem")


def shell(directory: Path, commands: str) -> None:
    done = run_command(["bash", "-euo", "pipefail", "-c", commands], directory)
    assert done.returncode == 0, f"{commands}\n{done.stderr}"


async def refusal(directory: Path, tls: TlsConfig) -> str:
    with pytest.raises(TlsError) as caught:
        await Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(directory, tls=tls)).run()
    return str(caught.value)


def subject_in(directory: Path) -> str:
    done = run_command(["openssl", "x509", "-in", "cert.pem", "-noout", "-subject", "-nameopt", "utf8"], directory)
    assert done.returncode == 0, done.stderr
    return done.stdout


def command_in(message: str) -> str:
    (command,) = re.findall("`(.*?)`", message)
    return command


async def assert_works(directory: Path, tls: TlsConfig) -> None:
    async with (
        nodes_in_one_loop(directory, 1, KeyValue, tls=tls) as (node,),
        RaftServiceClient.connect(node.addr, tls=tls) as client,
    ):
        await client.propose(b"a=1", timeout=TIMEOUT)


def rewrite_key(options: str) -> str:
    return f"openssl ec -in key.pem {options} -out new && mv new key.pem"


TO_PKCS8 = "openssl pkcs8 -topk8 -nocrypt -in key.pem -out new && mv new key.pem"
EXPORT = (
    "openssl pkcs12 -export -in cert.pem -inkey key.pem -certfile ca.pem -name Köln -passout pass:secret -out store"
)


@pytest.mark.parametrize(
    "commands",
    [
        pytest.param(f"{rewrite_key('-no_public')} && {TO_PKCS8}", id="P-256 without its public key"),
        pytest.param(
            f"{with_new_key('ec -pkeyopt ec_paramgen_curve:P-384')} && {rewrite_key('-no_public')}",
            id="P-384 without its public key",
        ),
        pytest.param(rewrite_key("-conv_form compressed"), id="compressed public key"),
        pytest.param(rewrite_key("-param_enc explicit"), id="explicit curve"),
        pytest.param(
            f"{EXPORT} && openssl pkcs12 -in store -passin pass:secret -nodes | tee key.pem > cert.pem",
            id="bag attributes",
        ),
    ],
)
async def test_a_valid_key_works_however_it_is_written(directory: Path, commands: str) -> None:
    shell(directory, commands)
    await assert_works(directory, files_in(directory))


async def test_a_key_without_its_public_key_does_not_fit_another_certificate(directory: Path) -> None:
    (directory / "key.pem").write_bytes(issue("other", None).key_pem)
    shell(directory, rewrite_key("-no_public"))
    assert "is not the key of the certificate" in await refusal(directory, files_in(directory))


CONSTRAIN = (
    "openssl req -x509 -key ca-key.pem -subj /CN=root -addext 'nameConstraints=critical,permitted;DNS:a.example' "
    "-out ca.pem"
)
WITH_TYPES = f"-config types {NAMES} -addext extendedKeyUsage=serverAuth"


def string_types(mask: str) -> str:
    """With the mask `default`, openssl writes the subject in Latin-1, and with `pkix` in UTF-16."""
    return f"printf '[req]\\nstring_mask={mask}\\ndistinguished_name=name\\n[name]\\n' > types"


@pytest.mark.parametrize(
    ("commands", "reason"),
    [
        (f"{request(NAMES.replace('IP:', 'DNS:'))} && {SIGN}", "lists 127.0.0.1 as a DNS name"),
        (f"{request(NAMES.replace('IP:127.0.0.1', 'DNS:a.example'))} && {SIGN}", "lacks IP:127.0.0.1"),
        (f"{CONSTRAIN} && {request(f'{NAMES},DNS:127.0.0.1')} && {SIGN}", '"O=Ann\'s / Köln, CN=node" has DNS:127'),
        (f"{CONSTRAIN} && {request(f'{NAMES},DNS:a.example:7001')} && {SIGN}", "has DNS:a.example:7001"),
        (f"{string_types('default')} && {request(WITH_TYPES)} && {SIGN}", '"O=Ann\'s / Köln, CN=node"'),
        (f"{string_types('pkix')} && {request(WITH_TYPES)} && {SIGN}", '"O=Ann\'s / Köln, CN=node"'),
        (f"{request(f'{NAMES} -addext extendedKeyUsage=serverAuth')} && {SIGN}", "lacks clientAuth"),
        (f"{request(f'{NAMES} -addext 1.2.3.4=critical,ASN1:NULL')} && {SIGN}", "critical extension: 1.2.3.4"),
        (f"{request()} && {SIGN} -sha512", "is signed with ecdsa-with-SHA512, and its issuer's key is EC P-256"),
        (with_new_key("rsa:1024"), "is RSA of 1024 bits, which is not supported"),
        (with_new_key("ec -pkeyopt ec_paramgen_curve:P-521"), "is EC P-521, which is not supported"),
        (f"{rewrite_key('-conv_form compressed')} && {request()} && {SIGN}", "is EC with a compressed point"),
        pytest.param(with_new_key("rsa:2560"), "is RSA of 2560 bits, which is not", marks=pytest.mark.deep),
        pytest.param(with_new_key("rsa:5120"), "is RSA of 5120 bits, which is not", marks=pytest.mark.deep),
    ],
    ids=lambda value: "" if "openssl" in value else value,
)
async def test_the_request_in_an_error_cures_it_and_keeps_the_subject_and_the_role(
    directory: Path, commands: str, reason: str
) -> None:
    shell(directory, commands)
    subject = subject_in(directory)
    message = await refusal(directory, files_in(directory))
    assert reason in message

    shell(directory, f"{command_in(message)} && {SIGN} && if [ -e new-key.pem ]; then mv new-key.pem key.pem; fi")
    assert subject_in(directory) == subject
    await assert_works(directory, replace(files_in(directory), require_role=True))


PKCS7 = "openssl crl2pkcs7 -nocrl -certfile ca.pem -certfile cert.pem -out store"
PKCS7_IN_BER = (
    "openssl smime -sign -stream -nodetach -in ca.pem -signer cert.pem -inkey key.pem -outform DER -out store"
)
AS_MICROSOFT_LABELS_IT = "sed s/PKCS7/CERTIFICATE/ store > labelled && mv labelled store"
OTHER_CA = "openssl req -x509 -key key.pem -subj /CN=other | openssl x509"
AS_X509 = "sed 's/ CERTIFICATE-/ X509 CERTIFICATE-/'"
TRUSTSTORE = "keytool -importcert -noprompt -file ca.pem -keystore store -storepass secret"
JKS = (
    f"{EXPORT}.p12 && keytool -importkeystore -srckeystore store.p12 -srcstorepass secret -destkeystore store "
    "-deststoretype JKS -deststorepass secret"
)


@pytest.mark.parametrize(
    ("setting", "commands", "reason"),
    [
        ("ca", "openssl x509 -in ca.pem -outform DER -out store", "a certificate in DER format"),
        ("ca", "openssl x509 -in ca.pem -trustout -out store", "trust settings"),
        ("ca", f"{OTHER_CA} -trustout > store && openssl x509 -in ca.pem -trustout >> store", "trust settings"),
        ("ca", f"{OTHER_CA} > store && openssl x509 -in ca.pem -trustout >> store", "TRUSTED CERTIFICATE sections"),
        ("ca", f"{OTHER_CA} > store && {AS_X509} ca.pem >> store", "X509 CERTIFICATE sections"),
        ("cert", f"{AS_X509} cert.pem > store", "labelled X509 CERTIFICATE"),
        ("cert", "openssl x509 -in cert.pem -trustout | cat - ca.pem > store", "TRUSTED CERTIFICATE sections"),
        ("cert", PKCS7, "PKCS#7"),
        ("cert", f"{PKCS7} && {AS_MICROSOFT_LABELS_IT}", "PKCS#7"),
        ("ca", f"{PKCS7} && {AS_MICROSOFT_LABELS_IT}", "PKCS#7"),
        ("cert", PKCS7_IN_BER, "PKCS#7"),
        ("cert", f"{PKCS7} -outform DER", "PKCS#7"),
        ("cert", EXPORT, "PKCS#12"),
        ("key", EXPORT, "PKCS#12"),
        ("ca", EXPORT, "PKCS#12"),
        ("key", "openssl pkey -in key.pem -outform DER -out store", "a key in DER format"),
        ("key", "openssl pkey -in key.pem -aes128 -passout pass:secret -out store", "the key is encrypted"),
        pytest.param("ca", TRUSTSTORE, "PKCS#12", marks=pytest.mark.deep),
        pytest.param("key", JKS, "Java keystore", marks=pytest.mark.deep),
        pytest.param("cert", JKS.replace("JKS", "JCEKS"), "Java keystore", marks=pytest.mark.deep),
    ],
    ids=lambda value: "" if "openssl" in value else value,
)
async def test_the_conversion_in_an_error_cures_it(directory: Path, setting: str, commands: str, reason: str) -> None:
    if "keytool" in commands:
        need("keytool")
    shell(directory, commands)
    message = await refusal(directory, replace(files_in(directory), **{setting: directory / "store"}))
    assert reason in message

    has_password = "secret" in commands
    shell(directory, (PASSWORDS if has_password else "") + command_in(message))
    converted = directory / CONVERTED[setting]
    await assert_works(directory, replace(files_in(directory), **{setting: converted}))


async def test_a_skipped_section_is_named_only_by_a_connection_that_fails(tmp_path: Path) -> None:
    root = issue_ca("root")
    issuer = issue_ca("issuer", root)
    node = issue("node", issuer, LOOPBACK)

    def with_trusted_section(setting: str, plain: Issued, skipped: Issued) -> TlsConfig:
        file = tmp_path / f"{setting}-with-trust.pem"
        file.write_bytes(plain.pem + skipped.pem.replace(b" CERTIFICATE-", b" TRUSTED CERTIFICATE-"))
        return replace(tls, **{setting: file})

    async def assert_names_section(addr: str, files: TlsConfig) -> None:
        with pytest.raises(TlsError, match=r"TRUSTED CERTIFICATE sections of .*-with-trust\.pem are not read"):
            async with RaftServiceClient.connect(addr, tls=files) as client:
                await client.propose(b"a=1", timeout=TIMEOUT)

    tls = save(tmp_path, node, [node, issuer], [root])
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=with_trusted_section("ca", root, issuer)) as (raft,):
        await assert_names_section(raft.addr, with_trusted_section("cert", node, issuer))
        await assert_names_section(raft.addr, with_trusted_section("ca", issue_ca("other"), root))


async def test_the_conversions_of_one_keystore_do_not_overwrite_each_other(directory: Path) -> None:
    shell(directory, EXPORT)
    tls = TlsConfig(*[directory / "store"] * 3)
    for setting in ("cert", "key", "ca"):
        command = command_in(await refusal(directory, tls))
        shell(directory, PASSWORDS + command)
        tls = replace(tls, **{setting: directory / command.split()[-1]})
    await assert_works(directory, tls)


@pytest.mark.parametrize("entry", ["DNS:*.a.example", "IP:127.0.0.0/255.0.255.0"])
async def test_a_malformed_name_constraint_is_blamed_on_its_ca(directory: Path, entry: str) -> None:
    constrain = CONSTRAIN.replace("DNS:a.example", entry)
    shell(directory, f"{constrain} && {request(f'{NAMES},DNS:b.a.example')} && {SIGN}")
    message = await refusal(directory, files_in(directory))
    assert (
        f'malformed name constraint: the nameConstraints of "CN=root" (certificate 1 of tls_ca) have {entry}' in message
    )


async def test_a_weak_key_of_the_ca_is_not_called_a_wrong_signature(directory: Path) -> None:
    make_ca = "openssl req -x509 -newkey rsa:1024 -nodes -subj /CN=weak -keyout ca-key.pem -out ca.pem"
    shell(directory, f"{make_ca} && {request()} && {SIGN}")
    message = await refusal(directory, files_in(directory))
    assert 'the public key of "CN=weak" (certificate 1 of tls_ca) is RSA of 1024 bits' in message


@pytest.mark.deep
@pytest.mark.parametrize("algorithm", ["EC -groupname secp256r1", "EC -groupname secp384r1", "Ed25519", "RSA"])
async def test_the_files_of_keytool_work(directory: Path, algorithm: str) -> None:
    need("keytool")
    keytool = "keytool -keystore store -storepass secret"
    shell(
        directory,
        f"""
        {keytool} -genkeypair -alias ca -keyalg {algorithm} -dname CN=ca -ext bc:c
        {keytool} -genkeypair -alias node -keyalg {algorithm} -dname CN=node -signer ca -ext san=ip:127.0.0.1
        {keytool} -exportcert -alias ca -rfc -file ca.pem
        {keytool} -delete -alias ca
        openssl pkcs12 -in store -passin pass:secret -nodes | tee key.pem > cert.pem
        """,
    )
    await assert_works(directory, files_in(directory))

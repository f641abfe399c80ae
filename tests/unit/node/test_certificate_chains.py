"""A chain works in any order, and a fault is blamed on the certificate and the field that have it."""

import itertools
import logging
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from raftify_ffi import Raft, RaftServiceClient, TlsConfig, TlsError
from support.harness import free_addrs, nodes_in_one_loop, quick_config
from support.infrastructure.chains import LOOPBACK, Issued, issue, issue_ca, save
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue

EXPIRED, FUTURE = (-400, -1), (1, 400)
ROOT = issue_ca("root")
ISSUER = issue_ca("issuer", ROOT)
NODE = issue("node", ISSUER, LOOPBACK)
SECOND = '"CN=issuer" (certificate 2 of the chain)'
SERVER_ONLY = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH])


def issuer_with(*extensions: x509.ExtensionType, days: tuple[float, float] = (-4000, 4000)) -> Issued:
    return issue_ca("issuer", ROOT, *extensions, days=days, key=ISSUER.key)


async def refusal(tmp_path: Path, tls: TlsConfig) -> str:
    with pytest.raises(TlsError) as caught:
        await Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path, tls=tls)).run()
    return str(caught.value)


async def write(addr: str, tls: TlsConfig) -> None:
    async with RaftServiceClient.connect(addr, tls=tls) as client:
        await client.propose(b"a=1", timeout=TIMEOUT)


INTERMEDIATE_FAULTS = {
    "expired": (
        [issuer_with(days=EXPIRED)],
        f"has expired (according to this machine's clock): the notAfter of {SECOND}",
    ),
    "not valid yet": ([issuer_with(days=FUTURE)], f"the notBefore of {SECOND}"),
    "no CA": ([issue("issuer", ROOT, key=ISSUER.key)], f"the basicConstraints of {SECOND} lack CA:TRUE"),
    "usage": ([issuer_with(SERVER_ONLY)], f"the extendedKeyUsage of {SECOND} lacks clientAuth"),
    "critical": ([issuer_with(x509.PolicyConstraints(0, None))], f"extension: policyConstraints in {SECOND}"),
    "namesake": ([issue_ca("issuer", ROOT)], f'the signature of "CN=node" was not made by {SECOND}'),
    "namesake first": (
        [issue_ca("issuer", ROOT), issuer_with(days=EXPIRED)],
        'the notAfter of "CN=issuer" (certificate 3 of the chain)',
    ),
    "missing": ([], 'is not signed by a CA in tls_ca: the issuer of "CN=node" is "CN=issuer"'),
    "directory constraint": (
        [issuer_with(x509.NameConstraints([x509.DirectoryName(NODE.certificate.subject)], None))],
        f"are not supported: the nameConstraints of {SECOND} restrict directory names",
    ),
}


@pytest.mark.parametrize("case", INTERMEDIATE_FAULTS)
async def test_a_node_names_the_intermediate_that_is_at_fault(tmp_path: Path, case: str) -> None:
    intermediates, expected = INTERMEDIATE_FAULTS[case]
    message = await refusal(tmp_path, save(tmp_path, NODE, [NODE, *intermediates], [ROOT]))
    assert expected in message
    assert "openssl req" not in message, "a new certificate for the node would not help"


async def test_both_sides_name_the_fault_in_a_chain_of_a_client(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=save(tmp_path, NODE, [NODE, ISSUER], [ROOT])) as (node,):
        for case, (intermediates, expected) in INTERMEDIATE_FAULTS.items():
            with pytest.raises(TlsError, match="rejected this side's certificate") as caught:
                await write(node.addr, save(tmp_path / case, NODE, [NODE, *intermediates], [ROOT]))
            assert ("any intermediates" if case == "missing" else expected) in str(caught.value)
            await until(lambda text=expected: any(text in line for line in caplog.messages))


async def test_a_client_names_the_fault_in_a_chain_of_a_node(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=save(tmp_path, NODE, [NODE, ISSUER], [ROOT])) as (node,):
        with pytest.raises(TlsError) as caught:
            await write(node.addr, save(tmp_path / "client", NODE, [NODE, ISSUER], [issue_ca("other")]))
    assert f'its certificate is not signed by a CA in tls_ca: the issuer of {SECOND} is "CN=root"' in str(caught.value)


async def test_a_name_from_a_certificate_stays_on_its_line_of_the_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    web = issue("web\n\x1b[2J", ROOT, LOOPBACK, days=EXPIRED)
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=save(tmp_path, NODE, [NODE, ISSUER], [ROOT])) as (node,):
        with pytest.raises(TlsError) as caught:
            await write(node.addr, save(tmp_path / "client", web, [web], [ROOT]))
        logged = await until(lambda: [line for line in caplog.messages if "CN=web" in line])
    assert all(text.isprintable() for text in (str(caught.value), *logged))


async def test_a_missing_ca_is_not_blamed_on_an_expired_certificate_that_would_not_help(tmp_path: Path) -> None:
    cross_signed = issue_ca("root", issue_ca("retired"), days=EXPIRED, key=ROOT.key)
    message = await refusal(tmp_path, save(tmp_path, NODE, [NODE, ISSUER, cross_signed], [issue_ca("other")]))
    assert "is not signed by a CA in tls_ca" in message and "expired" not in message


async def test_a_path_length_is_blamed_on_the_intermediate_that_sets_it(tmp_path: Path) -> None:
    policy = issue("policy", ROOT, x509.BasicConstraints(True, 0))
    chain = [NODE, issue_ca("issuer", policy, key=ISSUER.key), policy]
    message = await refusal(tmp_path, save(tmp_path, NODE, chain, [ROOT]))
    assert 'the basicConstraints of "CN=policy" (certificate 3 of the chain) have pathlen:0' in message


@pytest.mark.parametrize(
    ("permitted", "expected"),
    [
        (x509.UniformResourceIdentifier("shop.example"), "are not supported: the nameConstraints of {} restrict URIs"),
        (x509.DNSName("other.example"), "forbid: the nameConstraints of {} permit only DNS:other.example, but"),
    ],
)
async def test_an_unsupported_name_constraint_differs_from_a_violated_one(
    tmp_path: Path, permitted: x509.GeneralName, expected: str
) -> None:
    # The constraint on email addresses does not apply to this certificate.
    root = issue_ca("root", None, x509.NameConstraints([x509.RFC822Name("shop.example"), permitted], None))
    names = [*LOOPBACK, x509.DNSName("shop.example"), x509.UniformResourceIdentifier("spiffe://shop.example/raft")]
    node = issue("node", root, x509.SubjectAlternativeName(names))
    message = await refusal(tmp_path, save(tmp_path, node, [node], [ROOT, root]))
    assert expected.format('"CN=root" (certificate 2 of tls_ca)') in message


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("127.0.0.1", "lists 127.0.0.1 as a DNS name, which never matches an IP address"),
        ("127.0.0.1:7001", "not valid host names (DNS:127.0.0.1:7001)"),
        ("a.example", "is valid for a.example, not 127.0.0.1"),
        ("a.example.", "not valid host names (DNS:a.example.)"),
        ("*.example", "not valid host names (DNS:*.example)"),
        ("*.a.example", "is valid for *.a.example, not 127.0.0.1"),
    ],
)
async def test_only_names_that_can_match_are_called_valid(tmp_path: Path, name: str, expected: str) -> None:
    node = issue("node", ROOT, x509.SubjectAlternativeName([x509.DNSName(name)]))
    message = await refusal(tmp_path, save(tmp_path, node, [node], [ROOT]))
    assert expected in message and "valid for 127" not in message


async def test_the_key_of_a_ca_in_the_chain_is_not_taken_for_that_of_the_node(tmp_path: Path) -> None:
    message = await refusal(tmp_path, save(tmp_path, ISSUER, [NODE, ISSUER], [ROOT]))
    assert 'is the key of the CA "CN=issuer"' in message


async def test_a_position_is_that_in_the_file_although_the_chain_is_reordered(tmp_path: Path) -> None:
    message = await refusal(tmp_path, save(tmp_path, NODE, [issuer_with(days=EXPIRED), ROOT, NODE], [ROOT]))
    assert 'the notAfter of "CN=issuer" (certificate 1 of the chain)' in message


async def test_a_leaf_that_is_a_ca_is_not_blamed_on_the_key_in_a_reversed_chain(tmp_path: Path) -> None:
    node = issue_ca("node", ISSUER, LOOPBACK)
    message = await refusal(tmp_path, save(tmp_path, node, [ISSUER, node], [ROOT]))
    assert 'is a CA certificate: the basicConstraints of "CN=node"' in message


async def test_a_damaged_leaf_is_not_blamed_on_the_key_in_a_reversed_chain(tmp_path: Path) -> None:
    tls = save(tmp_path, NODE, [ISSUER], [ROOT])
    lines = NODE.pem.splitlines(keepends=True)
    Path(tls.cert).write_bytes(b"".join([ISSUER.pem, *lines[:2], *lines[3:]]))
    assert "cert.pem: certificate 2 is not a valid X.509 certificate" in await refusal(tmp_path, tls)


async def test_a_renewed_certificate_after_the_expired_one_is_pointed_out(tmp_path: Path) -> None:
    expired = issue("node", ISSUER, LOOPBACK, days=EXPIRED, key=NODE.key)
    message = await refusal(tmp_path, save(tmp_path, NODE, [expired, ISSUER, NODE], [ROOT]))
    assert "remove it from its file, so that certificate 3 is used" in message and "openssl req" not in message


async def test_long_names_that_differ_at_the_end_are_told_apart(tmp_path: Path) -> None:
    def corporate_ca(number: int) -> Issued:
        units = ",".join(f"OU={letter * 60}" for letter in "abc")
        return issue_ca(x509.Name.from_rfc4514_string(f"CN=Issuing CA {number},{units}"))

    node = issue("node", corporate_ca(1), LOOPBACK)
    message = await refusal(tmp_path, save(tmp_path, node, [node], [corporate_ca(2)]))
    assert 'CN=Issuing CA 1"; add its CA to that file' in message


@pytest.mark.parametrize("case", ["expired", "usage"])
async def test_a_client_need_not_trust_its_own_ca_to_name_the_fault(tmp_path: Path, case: str) -> None:
    intermediates, expected = INTERMEDIATE_FAULTS[case]
    of_nodes = issue_ca("nodes")
    own = issue("node", of_nodes, LOOPBACK)
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=save(tmp_path, own, [own], [of_nodes, ROOT])) as (node,):
        with pytest.raises(TlsError) as caught:
            await write(node.addr, save(tmp_path / "client", NODE, [NODE, *intermediates], [of_nodes]))
    assert expected in str(caught.value)


async def test_a_client_is_not_told_to_renew_because_the_node_lacks_its_ca(tmp_path: Path) -> None:
    retired = issue_ca("retired")
    own = issue("node", retired, LOOPBACK)
    cross_signed = issue_ca("root", retired, days=EXPIRED, key=ROOT.key)
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=save(tmp_path, own, [own], [retired])) as (node,):
        with pytest.raises(TlsError) as caught:
            await write(node.addr, save(tmp_path / "client", NODE, [NODE, ISSUER, cross_signed], [retired, ROOT]))
    assert 'the notAfter of "CN=root" (certificate 3 of the chain)' in str(caught.value)
    assert "add your CA to the other side's tls_ca" in str(caught.value)


async def test_a_chain_works_in_any_order_with_its_root_and_with_duplicates(tmp_path: Path) -> None:
    tls = save(tmp_path, NODE, [ROOT, ISSUER, ISSUER, NODE, NODE], [issue_ca("other"), ROOT, ROOT])
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=tls) as (node,):
        for number, chain in enumerate(itertools.permutations([NODE, ISSUER, ROOT])):
            await write(node.addr, replace(tls, cert=save(tmp_path / str(number), NODE, chain, [ROOT]).cert))


SOON = issuer_with(days=(-400, 10))


@pytest.mark.parametrize(
    ("others", "first_to_expire"),
    [
        ([ISSUER, issue_ca("root", issue_ca("retired"), days=EXPIRED, key=ROOT.key)], NODE),
        ([issuer_with(days=EXPIRED), ISSUER], NODE),
        ([SOON, ISSUER], NODE),
        ([SOON, issuer_with(days=FUTURE)], SOON),
        ([ISSUER, issue_ca("root", None, days=EXPIRED, key=ROOT.key)], NODE),
    ],
    ids=["cross-signed", "expired copy", "renewed", "not valid yet", "expired root"],
)
async def test_the_expiry_is_that_of_the_valid_path_that_lasts_longest(
    tmp_path: Path, others: list[Issued], first_to_expire: Issued
) -> None:
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=save(tmp_path, NODE, [NODE, *others], [ROOT])) as (node,):
        assert await until(lambda: node.status.certificate_expires) == first_to_expire.expires


@pytest.mark.parametrize(
    ("issuer", "first_to_expire"), [(SOON, SOON), (issuer_with(days=EXPIRED), NODE)], ids=["soon", "expired"]
)
async def test_an_intermediate_that_is_also_trusted_counts_while_it_leads_to_a_root(
    tmp_path: Path, issuer: Issued, first_to_expire: Issued
) -> None:
    """Clients that trust only the root need it."""
    tls = save(tmp_path, NODE, [NODE, issuer], [issuer, ROOT])
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=tls) as (node,):
        assert await until(lambda: node.status.certificate_expires) == first_to_expire.expires


async def test_an_expired_ca_is_logged_and_connections_work(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    tls = save(tmp_path, NODE, [NODE, ISSUER], [issue_ca("root", None, days=EXPIRED, key=ROOT.key)])
    with caplog.at_level(logging.WARNING, logger="raftify"):
        async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=tls) as (node,):
            await write(node.addr, tls)
            await until(lambda: any(f'the CA "CN=root" in {tls.ca} has expired' in line for line in caplog.messages))

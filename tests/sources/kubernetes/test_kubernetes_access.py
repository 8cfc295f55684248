"""Who we are to an API server: kubeconfigs, and the account of a pod. All servers are on loopback."""

import ssl
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme
import yaml

from pyminuteman.errors import ConfigurationError
from pyminuteman.sources.kubernetes import access
from pyminuteman.sources.kubernetes.access import KubeconfigAccess, connected
from pyminuteman.sources.options import parse_source
from tests.support.waiting import PATIENCE_SECONDS
from tests.support.web_server import WebServer, json_answer, web_server

OK = json_answer("{}")


@pytest.fixture(scope="module")
def ca() -> trustme.CA:
    return trustme.CA()


def server_context(ca: trustme.CA) -> ssl.SSLContext:
    """Clients must have a certificate of the same authority."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    ca.issue_cert("127.0.0.1").configure_cert(context)
    ca.configure_trust(context)
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def kubeconfig(path: Path, server: str, *, cluster: dict[str, Any] | None = None, user: dict[str, Any] | None = None) -> Path:
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "here",
        "contexts": [
            {"name": "here", "context": {"cluster": "one", "user": "me"}},
            {"name": "nobody", "context": {"cluster": "one"}},
            {"name": "lost", "context": {"cluster": "two"}},
        ],
        "clusters": [{"name": "one", "cluster": {"server": server, **(cluster or {})}}],
        "users": [{"name": "me", "user": user or {}}],
    }
    path.write_text(yaml.safe_dump(document))
    return path


async def ask(found: access.Access) -> None:
    with trio.fail_after(PATIENCE_SECONDS):
        async with connected(found) as client:
            assert await client.json("GET", "/x") == {}


def files_in_memory() -> list[str]:
    targets = [str(path.readlink()) for path in Path("/proc/self/fd").iterdir() if path.is_symlink()]
    return [target for target in targets if "kubeconfig" in target and "memfd" in target]


def token_of(server: WebServer) -> str | None:
    return server.requests[-1].headers.get("authorization")


@pytest.mark.parametrize("inline", [True, False])
@pytest.mark.trio
async def test_certificates_and_a_token(ca: trustme.CA, tmp_path: Path, inline: bool) -> None:
    made = ca.issue_cert("client@example.org")
    pems = {
        "certificate-authority": ca.cert_pem,
        "client-certificate": made.cert_chain_pems[0],
        "client-key": made.private_key_pem,
    }
    if inline:
        data = {f"{name}-data": b64encode(pem.bytes()).decode() for name, pem in pems.items()} | {"token": "secret"}
    else:
        for name, pem in pems.items():
            pem.write_to_path(str(tmp_path / name))
        (tmp_path / "token").write_text("secret\n")
        data = {name: name for name in pems} | {"tokenFile": "token", "token": "old"}
    cluster = {key: value for key, value in data.items() if key.startswith("certificate")}
    user = {key: value for key, value in data.items() if key not in cluster}
    async with web_server(OK, tls=server_context(ca)) as server:
        found = KubeconfigAccess(kubeconfig(tmp_path / "config", server.url, cluster=cluster, user=user))
        await ask(found)
        assert token_of(server) == "Bearer secret"
    assert not files_in_memory()


@pytest.mark.trio
async def test_a_kubeconfig_is_read_anew_for_each_connection(tmp_path: Path) -> None:
    async with web_server(OK) as server:
        found = KubeconfigAccess(kubeconfig(tmp_path / "config", server.url, user={"token": "one"}))
        await ask(found)
        kubeconfig(found.path, server.url, user={"token": "two"})
        await ask(found)
        assert token_of(server) == "Bearer two"
        await ask(KubeconfigAccess(found.path, "nobody"))
        assert token_of(server) is None


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda path: path.unlink(), "config: cannot be read: No such file"),
        (lambda path: path.write_text("{"), "config: line 1: is not a kubeconfig: it is not YAML"),
        (lambda path: path.write_text("users:\n- name: me\n\ttoken: x\n"), "config: line 3: is not a kubeconfig"),
        (lambda path: path.write_bytes("a: \xe9\xe9\xe9\xe9\n\x01".encode()), "config: line 2: is not a kubeconfig"),
        (lambda path: path.write_bytes(b"a: 1\nb: 2\nc: \xff\n"), "config: line 3: is not a kubeconfig"),
        (lambda path: path.write_text("a: 2020-13-45"), "config: is not a kubeconfig: it is not YAML"),
        (
            lambda path: path.write_text("contexts: [{name: a}]"),
            "has no current-context, so set one or name a context with the option context; available: 'a'",
        ),
        (lambda path: path.write_text("{contexts: [{name: a}], current-context: a}"), "cluster: the context names no cluster"),
        (lambda path: path.write_text("[]"), "config: context: the file has no current-context"),
        (lambda path: kubeconfig(path, "here"), "config: here: is not a URL"),
        (lambda path: kubeconfig(path, "http://h", user={"exec": {"command": "x"}}), "config: user: exec is not supported"),
        (lambda path: kubeconfig(path, "http://h", cluster={"proxy-url": "x"}), "config: cluster: proxy-url is not supported"),
        (
            lambda path: kubeconfig(path, "http://h", user={"client-key-data": "x"}),
            "config: client-key-data: is not base64",
        ),
        (
            lambda path: kubeconfig(path, "https://h", cluster={"certificate-authority-data": "eA=="}),
            "config: TLS: cannot load the CA certificates",
        ),
    ],
)
def test_an_invalid_kubeconfig_is_rejected_at_once(tmp_path: Path, change: Callable[[Path], object], said: str) -> None:
    path = kubeconfig(tmp_path / "config", "http://h")
    change(path)
    with pytest.raises(ConfigurationError) as caught:
        parse_source(f"kubernetes:{path}")
    assert said in str(caught.value)


def test_a_context_has_to_be_there(tmp_path: Path) -> None:
    path = kubeconfig(tmp_path / "config", "http://h")
    for context, said in (
        ("there", "context: there is no 'there'; available: 'here', 'nobody', 'lost'"),
        ("lost", "cluster: "),
    ):
        with pytest.raises(ConfigurationError, match=said):
            parse_source(f"kubernetes:{path}?context={context}")


def test_without_a_place_it_is_the_pods_account_or_what_kubectl_takes(
    tmp_path: Path, ca: trustme.CA, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(access.HOST, raising=False)
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(ConfigurationError, match=r"\.kube/config: cannot be read"):
        parse_source("kubernetes:")
    (tmp_path / ".kube").mkdir()
    at_home = kubeconfig(tmp_path / ".kube/config", "http://127.0.0.1:1")
    assert parse_source("kubernetes:").name == f"kubernetes:{at_home}"
    named = kubeconfig(tmp_path / "config", "http://127.0.0.1:1")
    monkeypatch.setenv("KUBECONFIG", str(named))
    assert parse_source("kubernetes:").name == f"kubernetes:{named}"
    monkeypatch.setattr(access, "ACCOUNT", tmp_path)
    ca.cert_pem.write_to_path(str(tmp_path / "ca.crt"))
    monkeypatch.setenv(access.HOST, "::1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "6443")
    assert parse_source("kubernetes:").name == "kubernetes:https://[::1]:6443"
    assert parse_source("kubernetes:?context=here").name == f"kubernetes:{named}"


def test_embedded_data_that_is_not_ascii_is_refused(tmp_path: Path) -> None:
    path = kubeconfig(tmp_path / "config", "http://127.0.0.1:1", user={"client-key-data": "é"})
    with pytest.raises(ConfigurationError, match="client-key-data: is not base64"):
        parse_source(f"kubernetes:{path}")


@pytest.mark.trio
async def test_the_files_in_kubeconfig_are_merged_and_the_first_wins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(access.HOST, raising=False)
    (tmp_path / "users").mkdir()
    (tmp_path / "users/token").write_text("first")
    empty, users = tmp_path / "empty", tmp_path / "users/config"
    empty.touch()
    users.write_text(yaml.safe_dump({"users": [{"name": "me", "user": {"tokenFile": "token"}}]}))
    async with web_server(json_answer("1")) as server:
        rest = kubeconfig(tmp_path / "config", server.url, user={"token": "second", "as": "somebody"})
        monkeypatch.setenv("KUBECONFIG", f":{tmp_path}/missing:{empty}:{users}:{rest}:")
        assert parse_source("kubernetes:").name == f"kubernetes:{empty}"
        first, *more = access.default_kubeconfigs()
        async with connected(KubeconfigAccess(first, more=tuple(more))) as client:
            await client.json("GET", "/")
    assert server.requests[0].headers["authorization"] == "Bearer first"

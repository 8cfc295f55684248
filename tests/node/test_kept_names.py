"""After a restart, a service that is only kept in the kernel still has its DNS name."""

import socket
from pathlib import Path

import dns.message
import dns.query
import dns.rcode

from pyminuteman import open_node
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.waiting import PATIENCE_SECONDS, until

WEB = '[[vip]]\nname = "web"\nport = 80\nbackend = [{ address = "10.0.0.5", port = 8080 }]\n'


def ask(name: str, port: int) -> list[str] | str:
    query = dns.message.make_query(f"{name}.minuteman.l4lb.minuteman.internal", "A")
    answer = dns.query.udp(query, "127.0.0.1", port=port, timeout=PATIENCE_SECONDS)
    return [str(row) for rows in answer.answer for row in rows] or dns.rcode.to_text(answer.rcode())


def test_a_kept_service_has_its_name_until_it_is_removed(tmp_path: Path) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    kernel, file = FakeKernel(), tmp_path / "web.toml"
    settings = {
        "node": {"state_directory": str(tmp_path / "state")},
        "names": {"dns_bind": f"127.0.0.1:{port}"},
        "source": [{"name": "files", "place": f"file:{file}", "publish": "none"}],  # so no claim outlives the node
    }
    file.write_text(WEB)
    with open_node(kernel=kernel, settings=settings | {"ipvs": {"on_exit": "keep"}}) as node:
        node.wait_balanced()
        addresses = ask("web", port)
        assert isinstance(addresses, list)
    file.write_text("not TOML")
    for _restart in range(2):
        with open_node(kernel=kernel, settings=settings | {"ipvs": {"on_exit": "keep"}}):
            assert ask("web", port) == addresses
            assert ask("other", port) == "NXDOMAIN", "or every look-up with this search domain would fail"
    with open_node(kernel=kernel, settings=settings):
        file.write_text(WEB.replace("web", "other"))
        until(lambda: ask("web", port) == "NXDOMAIN")

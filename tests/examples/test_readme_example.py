"""README.md: its file of VIPs, and its Python. tests/kernel/test_embedded_node.py runs the example of a whole node."""

import ast
import contextlib
import os
import pathlib
import re
import subprocess
import sys

import pytest

from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.sites.embedded_nodes import Hosts

pytestmark = pytest.mark.quiet

ROOT = pathlib.Path(__file__).parents[2]
README = ROOT / "README.md"
BALANCE = ROOT / "examples" / "balance.py"


def readme_example(name: str) -> str:
    """The one block of Python that uses this name."""
    (code,) = (
        block for block in re.findall(r"(?ms)^```python\n(.*?)^```$", README.read_text(encoding="utf-8")) if name in block
    )
    return code


def test_file_is_the_readme_example() -> None:
    tree, example = ast.parse(BALANCE.read_text(encoding="utf-8")), ast.parse(readme_example("open_node"))
    del tree.body[0]  # the docstring
    assert ast.dump(tree) == ast.dump(example)


def test_the_file_of_vips_is_read_whole(tmp_path: pathlib.Path) -> None:
    (tmp_path / "web.toml").write_text(re.findall(r"(?ms)^```toml\n(.*?)^```$", README.read_text(encoding="utf-8"))[0])
    place = f"file:{tmp_path}/web.toml"
    command = [sys.executable, "-m", "pyminuteman", "vips", "show", "--source", place, "-o", "ipvsadm"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert [line.split()[:3] for line in done.stdout.splitlines()] == [["-A", "-t", "198.18.0.1:80"]] + [
        ["-a", "-t", "198.18.0.1:80"]
    ] * 2
    assert "left out" not in done.stderr


@pytest.mark.kernel
def test_the_examples_of_the_parts_run_as_pasted(tmp_path: pathlib.Path) -> None:
    with ClusterNamespaces(2) as spaces, contextlib.ExitStack() as stack:
        hosts = Hosts(spaces, tmp_path, stack)
        (table := tmp_path / "table.py").write_text(readme_example("IPVSTable"))
        assert hosts.start(0, table).wait(60) == 0, hosts.log(0)
        assert hosts.weights(0) == {"10.0.0.5:8080": 1, "10.0.0.6:8080": 2}

        def start_member(host: int, code: str) -> None:
            code = code.replace("/etc/app/cluster.key", str(hosts.key_file))
            code = code.replace("10.0.0.5", hosts.address(host)).replace("10.0.0.6", hosts.address(1 - host))
            code = code.replace("/var/lib/app", str(tmp_path / f"state{host}"))
            (member := tmp_path / f"member{host}.py").write_text(code.replace("web1", f"web{host}"))
            hosts.start(host, member, env=os.environ | {"PYTHONUNBUFFERED": "1"})

        example = readme_example("open_membership")
        start_member(0, example)
        hosts.until(lambda: "[]" in hosts.log(0))  # it has subscribed, and knows nobody
        # On a busy host, a member can meet another before it subscribes.
        start_member(1, example.replace("as membership:\n", "as membership:\n    membership.wait_joined()\n"))
        hosts.until(lambda: re.search(r"MemberUp.*web1", hosts.log(0)))
        hosts.until(lambda: "['web0']" in hosts.log(1))

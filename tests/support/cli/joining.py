"""Runs ``init`` and ``join`` as on a host of their own."""

import shlex
import subprocess
import sys

from pyminuteman.membership.security.keys import Key
from pyminuteman.node.token import Token

TOKEN = Token((Key.generate(),), ("10.0.0.1:61420",), {"cluster.name": "shop \N{SHOPPING TROLLEY}"}, has_docker=True)


def on_host(directory, addresses, *words, more="true", after="true", stdin=""):
    """Run the command in a network of its own, with an empty /run."""
    links = [
        f"ip link add {name} type veth peer name p{name}; ip address add {address} dev {name}; ip link set {name} up; "
        f"ip link set p{name} up"
        for name, address in addresses.items()
    ]
    command = shlex.join([sys.executable, "-m", "pyminuteman", *words, "--config", str(directory / "config.toml")])
    script = "; ".join(["mount -t tmpfs none /run", *links, more, command, after])
    return subprocess.run(["unshare", "-nm", "sh", "-ec", script], input=stdin, capture_output=True, text=True, check=False)


def files_in(directory):
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in directory.rglob("*") if path.is_file()}

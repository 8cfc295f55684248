"""A real NetworkManager for one node of a :class:`~tests.support.lan.Lan`. ``tools/fetch_network_manager.sh`` unpacks it."""

import os
import subprocess
from pathlib import Path

from tests.support.lan import DEVICE, Lan
from tests.support.tools import missing, tool
from tests.support.waiting import until

UNPACKED = Path(os.environ.get("PMM_NETWORK_MANAGER", Path(__file__).parents[2] / ".cache/network-manager"))
PROGRAM = UNPACKED / "usr/sbin/NetworkManager"

_SETTINGS = """
[main]
plugins = keyfile
auth-polkit = false
no-auto-default = *
hostname-mode = none
dns = none
rc-manager = unmanaged

[keyfile]
path = /run/profiles
"""
_PROFILE = """
[connection]
id = office
type = ethernet
interface-name = {device}

[ipv4]
method = manual
addresses = {address}/24
gateway = {gateway}

[ipv6]
method = ignore
"""
_BUS = """
<busconfig>
  <listen>unix:path=/run/bus</listen>
  <policy context="default">
    <allow own="org.freedesktop.NetworkManager"/>
    <allow send_type="*"/>
    <allow receive_type="*"/>
  </policy>
</busconfig>
"""
# It must not find this machine's own bus or state. A read-only /sys tells it not to wait for udev.
_START = """
for directory in /run /var/lib; do mount -t tmpfs tmpfs $directory; done
mount -t sysfs -o ro sysfs /sys
install -D -m 600 profile /run/profiles/office.nmconnection
"$1" --config-file=bus.xml --fork --nosyslog
exec "$2" --debug --config="$PWD/settings" --config-dir=/run/none --system-config-dir=/run/none
"""


def manage_device(lan: Lan, node: int, directory: Path) -> None:
    """Leave a node's LAN device to a NetworkManager with a static profile, until the LAN ends. ``directory`` gets its log."""
    if not PROGRAM.exists():
        missing(f"{PROGRAM} (tools/fetch_network_manager.sh fetches it, or says why it cannot)")
    command = ["unshare", "--mount", "sh", "-ec", _START, "sh", tool("dbus-daemon"), str(PROGRAM)]
    directory.mkdir()
    (directory / "settings").write_text(_SETTINGS)
    (directory / "bus.xml").write_text(_BUS)
    (directory / "profile").write_text(_PROFILE.format(device=DEVICE, address=lan.address(node), gateway=lan.address("router")))
    environment = os.environ | {
        "DBUS_SYSTEM_BUS_ADDRESS": "unix:path=/run/bus",
        "LD_LIBRARY_PATH": ":".join(map(str, UNPACKED.glob("usr/lib/*-linux-*"))),
    }
    lan.ip(node, f"address flush dev {DEVICE}")
    log = directory / "log"
    with log.open("w") as output:
        process = lan.cluster.namespaces.start(
            node, command, cwd=directory, env=environment, stdout=output, stderr=subprocess.STDOUT
        )

    def has_address() -> bool:
        assert process.poll() is None, log.read_text()
        return lan.address(node) in lan.lan_addresses(node)

    until(has_address, lambda: f"NetworkManager gives the node its address\n{log.read_text()}")

"""Carries out the page on upgrades, on a machine with the older package: python -m tests.packaging.life_of_a_package DIRECTORY

The directory has the packages that the page names. It runs in a guest kernel, where upgrade_page.py starts it. What is the
machine's is in memory.
"""

import re
import sys
import tempfile
from pathlib import Path
from typing import Final

from tests.conftest import ROOT
from tests.support import machines as support
from tests.support.documents import Step, steps

PAGE: Final = ROOT / "docs/how-to/upgrade.md"
INSTALL_PAGE: Final = ROOT / "docs/how-to/install-as-a-service.md"
"""Its transcript uninstalls the package."""
OLDER: Final = re.findall(r"--allow-downgrades \./minuteman_([\d.]+)_", PAGE.read_text())[0]
# The index of this machine's manual, and the lists of all that could be installed, would take longer than all the rest.
MACHINE: Final = """
set -e
mkdir -p /run/usr/upper /run/usr/work /run/systemd/system
mount -t overlay overlay -o lowerdir=/usr,upperdir=/run/usr/upper,workdir=/run/usr/work /usr
cp {root}/tests/support/stand_ins/systemctl /usr/bin/systemctl
rm -f /usr/sbin/policy-rc.d
rm -rf /var/lib/man-db/auto-update /var/lib/apt/lists/* /etc/minuteman /var/lib/minuteman
sed -i /^minuteman:/d /etc/passwd /etc/group
cp {packages}/*.deb .
mkdir /run/web; echo served > /run/web/index.html
setsid python3 -m http.server --directory /run/web 8080 > /run/web.out 2>&1 &
"""
BEFORE: Final = f"""
apt-get install -y ./minuteman_{OLDER}_*.deb
minuteman --version | grep -x 'minuteman {OLDER}'
man -w minuteman.toml
systemd-analyze verify --man=yes minuteman.service
dpkg --verify minuteman
getent passwd minuteman | grep :/var/lib/minuteman:
install -d /var/lib/minuteman
printf '[[vip]]\\nlisten = "tcp://198.18.0.1:80"\\nbackend = [{{ address = "10.61.0.1", port = 8080 }}]\\n' \
> /etc/minuteman/vips.d/web.toml
minuteman init
minuteman ipvs list | grep 198.18.0.1:80
"""


def main(packages: str) -> None:
    """Before the page begins, and what it says."""
    support.COMMAND_SECONDS = 300.0  # dpkg writes and compiles some thousand files
    with tempfile.TemporaryDirectory() as directory, support.Machines(["web1"], Path(directory)) as machines:
        machines.prepare("web1", MACHINE.format(packages=packages, root=ROOT))
        # The package's own command, and not that of the environment that the tests run in.
        own = Path(sys.executable).parent
        machines.carry_out(Step(0, "", "web1", f"export PATH=$(echo $PATH | sed 's#:{own}:#:#')", ()))
        for command in BEFORE.strip().splitlines():
            machines.carry_out(Step(0, "", "web1", command, ("...",)))
        for step in [*steps(PAGE), *steps(INSTALL_PAGE)]:
            machines.carry_out(step)
            if step.section != "Uninstall":
                assert machines.prepare("web1", "curl -sS --max-time 20 http://198.18.0.1") == "served\n"


if __name__ == "__main__":
    main(sys.argv[1])

"""How the Debian package chooses and keeps its Python: the real scripts under the real dpkg, around a stand-in command."""

import runpy
import sys
from pathlib import Path

import pytest

from pyminuteman.testing.kernel_guest import run_in_guest
from pyminuteman.testing.pytest_kernel import require_guest
from tests.packaging.conftest import ROOT, run
from tests.support.tools import tool

pytestmark = pytest.mark.dev_tools

NAME = f"python3.{sys.version_info.minor}"
# Each step prints its name, what dpkg has said, and then a line with the outcome.
STORY = r"""
set -e
mkdir /run/real
mount --bind {prefix} /run/real
for top in etc usr; do
    mkdir /run/$top.new /run/$top.work
    mount -t overlay -o lowerdir=/$top,upperdir=/run/$top.new,workdir=/run/$top.work overlay /$top
done
for empty in /opt /var/lib /var/log /usr/local/bin; do mount -t tmpfs -o mode=755 none $empty; done
mkdir -p /var/lib/dpkg /run/systemd/system
rm -f /usr/bin/python3.1[45] /usr/bin/setpriv
rm -f /usr/bin/systemd-tmpfiles /lib/systemd/systemd-sysctl /lib/systemd/systemd-modules-load
sed -i /^minuteman:/d /etc/passwd /etc/group
ln -sf true /usr/bin/systemctl
ln -sf echo /usr/bin/deb-systemd-invoke

step() {{
    echo "== $1"
    shift
    outcome=done
    dpkg --force-unsafe-io "$@" 2>&1 || outcome=refused
    state=$(dpkg-query -W -f '${{db:Status-Status}} ${{Version}}' minuteman 2>&1) || true
    echo "$outcome, $state, $(minuteman 2>&1 | head -n 1)"
}}
add_python() {{
    mkdir -p /opt/python/$1/bin /opt/python/$1/lib/{name}/site-packages
    ln -s /run/real/bin/{name} /opt/python/$1/bin/
    echo 'home = /run/real/bin' > /opt/python/$1/pyvenv.cfg
    echo "import sys; $2" > /opt/python/$1/lib/{name}/site-packages/flaw.pth
}}

cd {packages}
add_python a-threads 'sys.abiflags = "t"'
add_python b-bare 'sys.modules["_ssl"] = None'
add_python c-private pass
chmod 750 /opt/python/c-private
step "only unusable ones" -i minuteman1.deb
dpkg -i python.deb >/dev/null
step "first installation" -i minuteman1.deb
rm -r /opt/python/a-threads /opt/python/b-bare
step "the last one goes" -r python
step "an upgrade without one" -i minuteman2.deb
step "one comes back" -i python.deb
step "it is updated" -i python.deb
chgrp minuteman /opt/python/c-private
step "another is there" -r python
step "an earlier one comes" -i python.deb
step "an upgrade" -i minuteman2.deb
"""


def pack(tree: Path, name: str, version: int, target: Path) -> None:
    (tree / "DEBIAN").mkdir(exist_ok=True)
    (tree / "DEBIAN").chmod(0o755)
    fields = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: tests\nDescription: for a test\n"
    (tree / "DEBIAN/control").write_text(fields)
    run(tool("dpkg-deb", "dpkg"), "--build", "--root-owner-group", "-Znone", tree, target)


@pytest.fixture
def packages(tmp_path: Path) -> Path:
    ours, pythons = tmp_path / "ours", tmp_path / "pythons"
    runpy.run_path(str(ROOT / "tools/make_deb.py"))["write_scripts"](ours)
    command = ours / "usr/lib/minuteman/pyminuteman/cli.py"
    command.parent.mkdir()
    command.write_text("import os, sys\ndef main(): print(os.readlink(sys.executable))\n")
    for version in 1, 2:
        pack(ours, "minuteman", version, tmp_path / f"minuteman{version}.deb")
    (pythons / "usr/bin").mkdir(parents=True)
    (pythons / "usr/bin" / NAME).symlink_to(f"/run/real/bin/{NAME}")
    pack(pythons, "python", 1, tmp_path / "python.deb")
    return tmp_path


def test_the_package_follows_the_pythons_that_the_service_can_run(packages: Path, request: pytest.FixtureRequest) -> None:
    require_guest(request.config)
    story = STORY.format(prefix=sys.base_prefix, name=NAME, packages=packages)
    done = run_in_guest(["sh", "-c", story], timeout=300, cwd=str(ROOT), ro=[str(packages)], rw=[])
    assert done.returncode == 0, (done.stdout, done.stderr)
    said = dict(step.strip().split("\n", 1) for step in done.stdout.decode().split("== ")[1:])
    outcomes = {step: text.splitlines()[-1] for step, text in said.items()}

    assert outcomes.pop("only unusable ones").startswith("refused, not-installed")
    assert f"a-threads/bin/{NAME}: it is free-threaded" in said["only unusable ones"]
    assert f"b-bare/bin/{NAME}: import of _ssl" in said["only unusable ones"]
    assert f"c-private/bin/{NAME}: the user minuteman cannot run it (Permission denied)" in said["only unusable ones"]

    assert {step: outcome.partition(" 3.14 or")[0] for step, outcome in outcomes.items()} == {
        "first installation": f"done, installed 1, /usr/bin/{NAME}",
        "the last one goes": "done, installed 1, minuteman needs Python",
        "an upgrade without one": "refused, installed 1, minuteman needs Python",
        "one comes back": f"done, installed 1, /usr/bin/{NAME}",
        "it is updated": f"done, installed 1, /usr/bin/{NAME}",
        "another is there": f"done, installed 1, /opt/python/c-private/bin/{NAME}",
        "an earlier one comes": f"done, installed 1, /opt/python/c-private/bin/{NAME}",
        "an upgrade": f"done, installed 2, /usr/bin/{NAME}",
    }
    assert "WARNING: without a Python" in said["the last one goes"]
    restarts = [step for step, text in said.items() if "try-restart minuteman.service" in text]
    assert restarts == ["one comes back", "another is there", "an upgrade"]

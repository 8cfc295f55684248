"""The Debian package: what it holds, and that it works on top of this machine's system, in a guest.

`make test-install` tries more.
"""

import re
import runpy
import sys
from pathlib import Path

import pytest

from pyminuteman import __version__
from pyminuteman.testing.kernel_guest import run_in_guest
from pyminuteman.testing.pytest_kernel import require_guest
from tests.packaging.conftest import ROOT, run, run_paths
from tests.support.tools import tool

pytestmark = pytest.mark.dev_tools

# What is written to /etc, /usr and /var goes into memory.
SCRIPT = """
set -e
for place in etc usr var; do
    mkdir -p /run/over/$place/upper /run/over/$place/work
    mount -t overlay overlay -o lowerdir=/$place,upperdir=/run/over/$place/upper,workdir=/run/over/$place/work /$place
done
rm -f /var/lib/man-db/auto-update # the index of all of this machine's pages takes longer than all the rest
# The machine's own Pythons must not decide the result.
mkdir /run/own
mount --bind {prefix} /run/own
rm -f /usr/bin/python3.1[45] /usr/local/bin/python3.1[45]
mount -t tmpfs none /opt
! dpkg --force-unsafe-io -i {package} >&2 || exit 1
[ ! -e /usr/bin/minuteman ]
mkdir -p /opt/python/any
mount --bind /run/own /opt/python/any
dpkg --force-unsafe-io -i {package} >&2
# An upgrade, between its two steps.
for script in prerm preinst; do /var/lib/dpkg/info/minuteman.$script upgrade; done
minuteman --version
/var/lib/dpkg/info/minuteman.postinst triggered
minuteman ipvs info | head -1
printf '%s' '-A -t 198.18.0.1:80 -s wlc
-a -t 198.18.0.1:80 -r 10.0.0.1:8080 -m -w 1
' | minuteman ipvs import -
ipvsadm -Sn
minuteman vips show --source file:{example} -o ipvsadm | head -1
getent passwd minuteman | cut -d: -f1,6
dpkg --purge minuteman >&2
ls -d /usr/lib/minuteman /usr/bin/minuteman 2>/dev/null || echo gone
"""


def field(package: Path, name: str) -> str:
    return run(tool("dpkg-deb", "dpkg"), "-f", package, name).strip()


def test_the_deb_declares_its_dependencies(package: Path) -> None:
    c_library, *others = field(package, "Depends").split(", ")
    assert c_library.startswith("libc6 (>= 2.")
    assert others == ["libnl-3-200", "libnl-genl-3-200", "libssl3 | libssl3t64", "nftables", "passwd"]


def test_the_deb_contains_its_imports_and_no_tests(package: Path) -> None:
    listed = run(tool("dpkg-deb", "dpkg"), "-c", package).splitlines()
    names = [line.split(maxsplit=5)[5] for line in listed]
    assert all(line.split()[1] == "root/root" for line in listed)
    for wanted in ("trio/__init__.py", "click/core.py", "httpx2/__init__.py", "pyminuteman/ipvs/_native.abi3.so"):
        assert f"./usr/lib/minuteman/{wanted}" in names
    for version in 14, 15:
        assert [name for name in names if f"/_cffi_backend.cpython-3{version}-" in name]
    unwanted = ("/pytest/", "/hypothesis/", "/mypy/", "/pyminuteman/testing/", "/_tests/", "/tests/")
    assert not [name for name in names if any(part in name for part in unwanted)]


def test_the_deb_loads_no_libraries_from_the_builders_directories(package: Path, tmp_path: Path) -> None:
    run(tool("dpkg-deb", "dpkg"), "-x", package, tmp_path)
    assert not [path for path in run_paths(tmp_path) if not path.startswith("$ORIGIN")]


def test_the_deb_has_the_files_that_the_page_on_prometheus_names(package: Path) -> None:
    rules, dashboard = re.findall(r"/usr/share/doc/[\w/.]+", (ROOT / "docs/how-to/prometheus.md").read_text())
    assert {f".{rules}", f".{dashboard}"} <= set(run(tool("dpkg-deb", "dpkg"), "-c", package).split())


def test_installed_used_and_purged(package: Path, request: pytest.FixtureRequest) -> None:
    require_guest(request.config)
    script = SCRIPT.format(package=package, prefix=sys.base_prefix, example=ROOT / "examples/vips.d")
    done = run_in_guest(["sh", "-c", script], timeout=900, cwd=str(ROOT), ro=[str(package.parent)], rw=[])
    assert done.returncode == 0, (done.stdout, done.stderr)
    assert done.stderr.decode().count("no longer updated, until you reboot this host") == 1
    assert done.stderr.decode().count("minuteman needs Python 3.14 or 3.15 in") == 1
    version, _, *rest = done.stdout.decode().splitlines()
    assert version == f"minuteman {__version__}"
    assert rest == [
        "-A -t 198.18.0.1:80 -s wlc",
        "-a -t 198.18.0.1:80 -r 10.0.0.1:8080 -m -w 1",
        "-A -t 198.18.0.1:443 -s mh -b mh-fallback,mh-port",
        "minuteman:/var/lib/minuteman",
        "gone",
    ]


def test_each_instance_gets_its_own_call_of_the_program_that_obeys_policy(tmp_path: Path) -> None:
    listed = "minuteman@blue.service loaded active running A\\nminuteman@red.service loaded active running B\\n"
    for name, script in ("systemctl", f"printf '{listed}'"), ("deb-systemd-invoke", 'echo "$@"; exit 1'):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    invoke = runpy.run_path(str(ROOT / "tools/make_deb.py"))["_INVOKE"]
    called = run("sh", "-ec", f"PATH={tmp_path}:$PATH; {invoke} invoke_for_each_daemon stop")
    assert called.splitlines() == [f"stop minuteman{instance}.service" for instance in ("", "@blue", "@red")]

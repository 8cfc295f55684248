"""Machines for documents to be tried on: each has namespaces of network, mounts and host name of its own, and a shell of root.

``/etc``, ``/srv`` and ``/var`` are those of the machine that runs the tests, and what is written there stays in memory;
``/run`` is empty. So documents can name the places that they mean. What a namespace cannot have is stood in for by the programs
in ``stand_ins``, which come first in the ``PATH``: ``systemctl`` and ``journalctl`` for the daemon's unit, ``ssh`` and ``scp``.
"""

import contextlib
import os
import re
import selectors
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Container, Iterator, Sequence
from pathlib import Path
from typing import Final

from tests.conftest import ROOT
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.documents import Step, answers_as_shown
from tests.support.waiting import PATIENCE_SECONDS

COMMAND_SECONDS = 300.0
"""For one command: a matter of one or two, but for those that wait for something."""
_SHOWN_SECONDS: Final = 2 * PATIENCE_SECONDS
"""Until what a document shows has come true. Each attempt starts programs."""
_STAND_INS: Final = Path(__file__).parent / "stand_ins"
_PANIC: Final = "echo c > /proc/sysrq-trigger"
"""Would end the machine that the tests run on. What others see of it is that nothing comes any more."""
# A command that only looks may look again, until it sees what the document shows.
_LOOKS: Final = (
    *("minuteman status", "minuteman backends", "minuteman vips list", "minuteman members list", "minuteman ipvs list"),
    *("minuteman keys status", "minuteman drain list", "minuteman vips show", "minuteman vips check"),
    *("docker compose logs", "docker-compose logs", "docker run --rm"),
    *("curl", "for ", "ipvsadm -Sn", "journalctl", "psql", "promtool query"),
)
_REPEATABLE: Final = re.compile(r" --dry-run\b| --wait 1s\b")
"""So may one that changes nothing, or nothing more, and that shows what other nodes have said by then."""
_LOGS: Final = "tail -qn 40 /run/*.log 2> /dev/null; test ! -S /run/systemd/private || journalctl -n 40 --no-pager"
_SET_UP: Final = """
set -e
mount -t tmpfs none {base}
for place in etc srv var; do
    mkdir -p {base}/$place/upper {base}/$place/work
    mount -t overlay overlay -o lowerdir=/$place,upperdir={base}/$place/upper,workdir={base}/$place/work /$place
done
mount -t tmpfs none /run
mkdir -p /run/systemd/system /run/minuteman /var/lib/minuteman /etc/minuteman
hostname {name}
grep -qs ^minuteman: /etc/group || echo minuteman:x:62000: >> /etc/group
grep -qs ^minuteman: /etc/passwd || echo minuteman:x:62000:62000::/var/lib/minuteman:/usr/sbin/nologin >> /etc/passwd
cp -r {root}/contrib /srv/contrib
cp -r {root}/examples /srv/examples
cd /srv
set +e
exec bash --noprofile --norc
"""


# A system of its own, of which nothing is this machine's. One of the two scripts after it follows.
_SET_UP_OF_A_SYSTEM: Final = """
set -e
mount -t tmpfs none {base}
mkdir {base}/upper {base}/work {base}/root
mount -t overlay overlay -o lowerdir={system},upperdir={base}/upper,workdir={base}/work {base}/root
cd {base}/root
mount -t proc proc proc; mount -t sysfs sysfs sys; mount --rbind /dev dev; mount -t tmpfs none run; mount -t tmpfs none tmp
mkdir -p ./{directory}
mount --bind {directory} ./{directory}
cp -r {root}/contrib {root}/examples srv
hostname {name}
path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
"""
_WITH_STAND_INS: Final = """
mkdir -p run/systemd/system run/minuteman var/lib/minuteman
cp {root}/tests/support/stand_ins/* usr/local/bin
exec env -i PATH=$path HOME=/root NO_COLOR=1 MACHINES={directory} MACHINE={name} chroot . \
sh -c 'cd /srv; exec bash --noprofile --norc'
"""
# Its own systemd is process 1, and sees only its own cgroups. Container engines need a real root, which chroot does not give.
_BOOTED: Final = """
echo {name} > etc/hostname
mount -t cgroup2 none sys/fs/cgroup
mkdir sys/fs/cgroup/{name}-$$; echo $$ > sys/fs/cgroup/{name}-$$/cgroup.procs
umount sys/fs/cgroup
pivot_root . mnt; cd /; hash -r; PATH=$path; umount -l /mnt
env -i container=other unshare --cgroup --pid --fork --kill-child --mount-proc /lib/systemd/systemd < /dev/null \
> /run/boot.log 2>&1 &
until first=$(pgrep -P $! -x systemd) && test -S /run/systemd/private; do sleep 0.2; done
exec env -i PATH=$path HOME=/root NO_COLOR=1 nsenter --target $first --pid --mount --cgroup \
sh -c 'cd /srv; exec bash --noprofile --norc'
"""


class Machines(contextlib.AbstractContextManager["Machines"]):
    """Machines on one segment, by name; `words` are put in the place of others in all that documents say of them.

    With the root of a `system`, each runs that and not this machine's. If it `boots`, it has its own systemd and no stand-ins.
    ``minuteman join`` gets the token that was printed last on its standard input.
    """

    def __init__(
        self,
        names: Sequence[str],
        directory: Path,
        words: dict[str, str] | None = None,
        *,
        system: Path | None = None,
        boots: bool = False,
    ) -> None:
        self._numbers = {name: number for number, name in enumerate(names)}
        self._words = words or {}
        self._token = ""
        script = _SET_UP if system is None else _SET_UP_OF_A_SYSTEM + (_BOOTED if boots else _WITH_STAND_INS)
        self._cluster = ClusterNamespaces(len(names))
        try:
            self._shells = {
                name: _Shell(self._cluster, number, name, directory, system=system, script=script)
                for name, number in self._numbers.items()
            }
        except BaseException:
            self._cluster.close()
            raise

    def __exit__(self, kind: object, *_: object) -> None:
        for name, shell in self._shells.items():
            if kind is not None:  # before the processes are ended
                with contextlib.suppress(BrokenPipeError):  # this is the shell that was killed for hanging
                    sys.stderr.write(f"--- the log of {name}\n{shell.run(_LOGS)[0]}")
        self._cluster.close()
        for shell in self._shells.values():
            shell.close()

    def carry_out(self, step: Step, *, codes: Container[int] = (0,)) -> None:
        """Give a command of a document, and compare what it answers with what is shown there, and its exit code.

        Raises:
            AssertionError: it answers otherwise, or failed.
        """
        shown = tuple(map(self._translated, step.shown))
        command = self._translated(step.command)
        if command.startswith("minuteman join"):
            command += f" <<< '{self._token}'"
        if command == _PANIC:
            self._cluster.take_down([self._numbers[step.machine]])
            return
        deadline = time.perf_counter() + _SHOWN_SECONDS
        while True:
            answer, code = self._shells[step.machine].run(command)
            fits = answers_as_shown(shown, answer)
            may_repeat = command.startswith(_LOOKS) or _REPEATABLE.search(command)
            if (fits and code in codes) or not may_repeat or time.perf_counter() > deadline:
                break
            time.sleep(1.0)  # each look starts a program, which takes half of that in a guest
        told = f"line {step.line}: {step.machine}# {step.command}\n--- answered, with exit code {code}\n{answer}"
        assert fits, told + "--- and not\n" + "\n".join(shown)
        assert code in codes, told
        if token := re.search(r"mm1-[\w-]+", answer):
            self._token = token[0]

    def prepare(self, machine: str, script: str) -> str:
        """Have something on a machine that its document finds there; it is translated as that is. Return what it prints.

        Raises:
            AssertionError: it failed.
        """
        answer, code = self._shells[machine].run(self._translated(f"(\n{script}\n)"))
        assert code == 0, f"{machine}# {script}\n--- answered, with exit code {code}\n{answer}"
        return answer

    @contextlib.contextmanager
    def running(self, machine: str, command: str, until: str) -> Iterator[None]:
        """Have a command run that does not end by itself: from when it has written these words to the end of the block."""
        log = f"/run/{machine}.log"
        self.prepare(machine, f"rm -f {log}; touch {log}; {command} > {log} 2>&1 & echo $! > {log}.pid")
        self.prepare(
            machine,
            f"until grep -q '{until}' {log}; do kill -0 $(cat {log}.pid) && sleep 0.1 || {{ cat {log}; exit 1; }}; done",
        )
        yield
        self.prepare(machine, f"pid=$(cat {log}.pid); kill $pid && while grep -qs . /proc/$pid/cmdline; do sleep 0.1; done")

    def _translated(self, text: str) -> str:
        for word, other in self._words.items():
            text = text.replace(word, other)
        return text


class _Shell:
    def __init__(
        self, cluster: ClusterNamespaces, number: int, name: str, directory: Path, *, system: Path | None, script: str
    ) -> None:
        self._file, self._answer = directory / f"{name}.command", directory / f"{name}.answer"
        base = directory / name
        base.mkdir()
        places = {"base": base, "root": ROOT, "directory": directory, "system": system}
        script = script.format(name=name, **{key: shlex.quote(str(place)) for key, place in places.items()})
        own = {
            "PATH": f"{_STAND_INS}:{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin:/sbin",
            "MACHINES": str(directory),
            "MACHINE": name,
            "NO_COLOR": "1",
            "PYTHONPATH": str(ROOT),
        }
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("MINUTEMAN_")}
        self._process = cluster.start(
            number,
            ["unshare", "--mount", "--uts", "bash", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=inherited | own,
            start_new_session=True,
        )
        (directory / f"{name}.pid").write_text(str(self._process.pid))
        assert self.run("true") == ("", 0), f"the machine {name} could not be set up"

    def run(self, command: str) -> tuple[str, int]:
        """What a command prints, and its exit code; what it starts in the background goes on."""
        self._file.write_text(command + "\n")
        line = f". {shlex.quote(str(self._file))} < /dev/null > {shlex.quote(str(self._answer))} 2>&1; echo $?\n"
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(line.encode())
        self._process.stdin.flush()
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            if not selector.select(COMMAND_SECONDS):
                os.killpg(self._process.pid, signal.SIGKILL)
                raise AssertionError(f"not done within {COMMAND_SECONDS:g} s: {command}\n{self._answer.read_text()}")
        code = self._process.stdout.readline()
        assert code, f"the shell has ended: {command}"
        return self._answer.read_text(), int(code)

    def close(self) -> None:
        """Let go of its pipes; the process is ended by then."""
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            with contextlib.suppress(BrokenPipeError):
                pipe.close()

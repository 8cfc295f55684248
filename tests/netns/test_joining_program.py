"""The guide's joining program as real processes, through a kill, a restart and a rolling restart."""

import re
import sys
import time
from contextlib import ExitStack

import pytest

from pyminuteman.membership import Key, save_key_file
from tests.conftest import ROOT
from tests.support.cluster.cluster_namespaces import ClusterNamespaces, why_no_cluster_namespaces
from tests.support.tools import needs
from tests.support.waiting import until

pytestmark = [pytest.mark.quiet, needs(why_no_cluster_namespaces())]
HOSTS = range(5)


class Programs:
    def __init__(self, stack, directory, keeps_state):
        page = (ROOT / "docs/membership.md").read_text()
        self._code = re.search(r"(?s)## Join a cluster.*?```python\n(.*?)```", page)[1].replace("/etc/app", str(directory))
        assert "state_directory=" in self._code
        if not keeps_state:
            self._code = re.sub(r".*state_directory=.*\n", "", self._code)
        save_key_file(directory / "cluster.key", [Key.generate()])
        self._spaces = stack.enter_context(ClusterNamespaces(len(HOSTS)))
        self._stack, self._directory, self.processes = stack, directory, {}

    def start(self, host):
        code = self._code.replace("web1", f"web{host}").replace("/var/lib/app", f"{self._directory}/state{host}")
        code = code.replace("10.0.0.5", str(self._spaces.address(host)))
        code = code.replace("10.0.0.6", str(self._spaces.address(int(host == 0))))
        with (self._directory / f"{host}.log").open("w") as log:
            self.processes[host] = self._spaces.start(host, [sys.executable, "-c", code], stdout=log, stderr=log)
        self._stack.callback(self.processes[host].wait)
        self._stack.callback(self.processes[host].kill)
        until(lambda: self.output(host))

    def output(self, host):
        return (self._directory / f"{host}.log").read_text()

    def last_news(self, observer, host):
        output = self.output(observer)
        at_first = ["Up"] if f"'web{host}'" in output.partition("\n")[0] else [""]
        return (at_first + re.findall(rf"(?m)^Member(Up|Suspect|Down|Unheard|Left)\(.*?'web{host}'", output))[-1]

    def all_say(self, host, news):
        return all(self.last_news(observer, host) == news for observer in HOSTS if observer != host)

    def are_all_up(self):
        return all(self.all_say(host, "Up") for host in HOSTS)

    def count(self, word):
        return sum(self.output(host).count(word) for host in HOSTS)

    def stay_quiet(self):
        before = self.count("ViewChanged")
        time.sleep(5)
        return self.count("ViewChanged") == before


@pytest.mark.parametrize("keeps_state", [True, False], ids=["as printed", "without a state directory"])
def test_restarts_leave_every_member_up_and_the_cluster_quiet(tmp_path, keeps_state):
    with ExitStack() as stack:
        programs = Programs(stack, tmp_path, keeps_state)
        for host in HOSTS:
            programs.start(host)
        until(programs.are_all_up)

        programs.processes[2].kill()
        until(lambda: programs.all_say(2, "Down"))
        programs.start(2)
        until(programs.are_all_up)

        for host in HOSTS:
            programs.processes[host].terminate()
            programs.processes[host].wait()
            programs.start(host)
            until(programs.are_all_up)
            assert programs.count("PartitionSuspected") == 0
        until(programs.stay_quiet)
        assert programs.are_all_up()

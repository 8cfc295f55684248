"""The workers of the store's guide share out their shards, also after one is killed."""

import json
import re
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack

from pyminuteman.membership import Key, save_key_file
from tests.conftest import ROOT
from tests.support.waiting import until


def free_endpoint() -> str:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def test_three_workers_share_the_shards_and_two_take_over_those_of_a_killed_one(tmp_path):
    page = (ROOT / "docs/store.md").read_text(encoding="utf-8").replace("/etc/app", str(tmp_path))
    (program,) = re.findall(r"(?ms)^```python\n(.*?)^```$", page)
    (tmp_path / "worker.py").write_text(program)
    save_key_file(tmp_path / "cluster.key", [Key.generate()])
    endpoints = {endpoint: free_endpoint() for endpoint in re.findall(r"127\.0\.0\.1:\d+", page)}
    shards, workers = {}, {}

    def follow(name):
        for line in workers[name].stdout:
            shards[name] = json.loads(line.removeprefix(f"{name} has "))

    def are_shared_by(names):
        return all(name in shards for name in names) and sorted(sum((shards[name] for name in names), [])) == list(range(12))  # noqa: RUF017 - three short lists

    with ExitStack() as stack:
        for name, *places in map(str.split, re.findall(r"(?m)^python worker\.py (.*)$", page)):
            command = [sys.executable, "worker.py", name, *map(endpoints.get, places)]
            workers[name] = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True))
            reader = threading.Thread(target=follow, args=(name,))
            reader.start()
            stack.callback(reader.join)
            stack.callback(workers[name].kill)
        until(lambda: are_shared_by("abc"))
        killed = max(shards, key=lambda name: len(shards[name]))
        workers[killed].kill()
        survivors = set("abc") - {killed}
        until(lambda: are_shared_by(survivors))
        assert [workers[name].poll() for name in survivors] == [None, None]

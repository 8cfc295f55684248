"""The library guide's web application runs under the real gunicorn and uvicorn, with the page's commands."""

import os
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

from pyminuteman import VIP, Backend, open_node
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.conftest import ROOT
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.servers


def get(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().read()


@pytest.mark.parametrize(("server", "option"), [("gunicorn", "--bind=fd://{}"), ("uvicorn", "--fd={}")])
def test_several_workers_ask_one_node(server, option, tmp_path):
    section = (ROOT / "docs/library.md").read_text().partition("## In a web server")[2]
    code = re.search(r"(?ms)^```python\n(.*?)^```$", section)[1]
    words = re.search(rf"(?m)^{server} --.*", section)[0].split()
    path = str(tmp_path / "api.sock")
    assert code.count("DaemonClient(") == 1
    (tmp_path / "shop.py").write_text(code.replace("DaemonClient(", f"DaemonClient({path!r}, "))
    with (
        open_node(kernel=FakeKernel(), api=True, settings={"api": {"socket": path}}) as node,
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor(4) as clients,
    ):
        command = [sys.executable, "-m", *words, option.format(listener.fileno())]
        environment = os.environ | {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}  # for gunicorn's control socket
        with subprocess.Popen(command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()]) as process:
            try:
                for port in (80, 81):
                    node.set_vips([VIP.tcp("198.18.0.1", port, [Backend("10.0.0.5", 8080)])])
                    answers = clients.map(get, [listener.getsockname()[1]] * 20)
                    assert set(answers) == {b"tcp://198.18.0.1:%d\n" % port}
            finally:
                process.terminate()

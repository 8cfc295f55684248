"""Measure the processor time (user and system) that a command uses before it prints its first line."""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.machine import machine, measured_with
from benchmarks.tables import table, write_page

CONFIG = """
[node]
bind = "127.0.0.1:0"
state_directory = "{0}"
realtime = false
[api]
socket = "{0}/api.sock"
[cluster]
contacts = ["127.0.0.1:1"]
[[source]]
name = "files"
place = "file:{0}"
"""
MINUTEMAN = ("-m", "pyminuteman")


def cases(directory: Path) -> dict[str, tuple[str, ...]]:
    """Python's arguments for each case. The first two cases are the lower limits for our commands."""
    config, nobody = str(directory / "config.toml"), str(directory / "nobody.sock")
    return {
        "python": ("-c", "print()"),
        "python, trio": ("-c", "import trio; print()"),
        "--version": (*MINUTEMAN, "--version"),
        "status": (*MINUTEMAN, "status", "--socket", nobody),
        "members list": (*MINUTEMAN, "members", "list", "--socket", nobody),
        "vips list": (*MINUTEMAN, "vips", "list", "--socket", nobody),
        "check-config": (*MINUTEMAN, "check-config", "--config", config),
        "members run": (*MINUTEMAN, "members", "run", "--bind", "127.0.0.1:0"),
        # A user whom nobody has ends it behind its first words, which are remarks on the configuration, and before it touches
        # the host.
        "run": (*MINUTEMAN, "run", "--config", config, "--user", "nobody:of:that:name"),
    }


def until_the_first_line(words: tuple[str, ...]) -> float:
    """Milliseconds of processor time of a process that is ended when it has said something."""
    # As installed, where Python finds its modules compiled, whatever the developer's shell says.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    with subprocess.Popen(
        [sys.executable, *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment
    ) as process:
        assert process.stdout is not None
        line = process.stdout.readline()
        os.kill(process.pid, signal.SIGKILL)  # process.kill() would reap a process that has ended, and lose its usage
        _, _, usage = os.wait4(process.pid, 0)
        process.returncode = 0
    if not line or line.startswith(b"Traceback"):
        raise SystemExit(f"{' '.join(words)} said {line!r}")
    return (usage.ru_utime + usage.ru_stime) * 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=10)
    parser.add_argument("--save", action="store_true", help="also write results/start.md")
    options = parser.parse_args()
    runs = options.runs
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "config.toml").write_text(CONFIG.format(name))
        told = cases(directory)
        # In turns, so that what disturbs the machine for a while disturbs all alike; the first turn writes Python's caches.
        turns = [{case: until_the_first_line(words) for case, words in told.items()} for _ in range(runs + 1)][1:]
    rows = []
    for case in told:
        got = [turn[case] for turn in turns]
        rows.append([f"`{case}`", f"{median(got):.0f}", f"{min(got):.0f}"])
    text = f"{table(['CPU until the first line, ms', 'median', 'minimum'], rows)}\n\n{measured_with(machine())}; {runs} runs.\n"
    print(text)
    if options.save:
        write_page(Path(__file__).parent / "results" / "start.md", "Start-up time", "python benchmarks/start.py --save", text)


if __name__ == "__main__":
    main()

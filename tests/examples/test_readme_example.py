"""README.md: its file of VIPs, and its Python, which tests/kernel/test_embedded_node.py runs."""

import ast
import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).parents[2]
README = ROOT / "README.md"
BALANCE = ROOT / "examples" / "balance.py"


def readme_example() -> str:
    found = re.search(r"^```python\n(.*?)^```$", README.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)
    assert found, "README.md has no Python block"
    return found[1]


def test_file_is_the_readme_example() -> None:
    tree, example = ast.parse(BALANCE.read_text(encoding="utf-8")), ast.parse(readme_example())
    del tree.body[0]  # the docstring
    assert ast.dump(tree) == ast.dump(example)


def test_the_file_of_vips_is_read_whole(tmp_path: pathlib.Path) -> None:
    (tmp_path / "web.toml").write_text(re.findall(r"(?ms)^```toml\n(.*?)^```$", README.read_text(encoding="utf-8"))[0])
    place = f"file:{tmp_path}/web.toml"
    command = [sys.executable, "-m", "pyminuteman", "vips", "show", "--source", place, "-o", "ipvsadm"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert [line.split()[:3] for line in done.stdout.splitlines()] == [["-A", "-t", "198.18.0.1:80"]] + [
        ["-a", "-t", "198.18.0.1:80"]
    ] * 2
    assert "left out" not in done.stderr

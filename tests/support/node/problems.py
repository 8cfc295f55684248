"""Waits for a node to report a problem."""

import trio


async def problem(node, kind, *, is_there=True):
    """Wait for a problem of this kind to come, or to go. Return its text."""
    with trio.fail_after(90):
        while True:
            status = await node.status()
            texts = [problem.text for problem in status.problems if problem.kind == kind]
            if bool(texts) == is_there and status.state != "waiting":
                break
            await trio.sleep(0.05)
    assert not is_there or (status.state, status.summary.verdict != "good") == ("degraded", True)
    return "\n".join(texts)

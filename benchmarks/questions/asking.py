"""Asks one daemon all questions, and notes the processor time that each has cost it."""

import os
import subprocess
import time
from functools import partial
from typing import Any

from benchmarks.cycle.daemon import Daemon
from benchmarks.cycle.program import PATIENCE_SECONDS
from benchmarks.cycle.stage import Stage, worked_seconds
from benchmarks.questions.plan import NODE, PUSH, QUESTIONS, ROUNDS, Question
from benchmarks.questions.shapes import Entry

_BODIES_KEPT_SECONDS = 0.25
_COUNTERS_KEPT_SECONDS = 1.0
_QUIET_SECONDS = 0.15
_QUIET_SHARE = 0.1


class NamedStage(Stage):
    def settings(self) -> dict[str, Any]:
        return super().settings() | {"node.name": NODE}


class Asker:
    def __init__(self, stage: Stage, entries: list[Entry]) -> None:
        self._stage, self._document = stage, {"vip": entries}
        self._daemon = Daemon(stage)
        self._client = self._daemon.client()
        self._ask(PUSH, "")
        stage.wait_until(self._daemon.process, self._has_all_backends, "loaded all backends")
        stage.wait_for_checks(self._daemon.process)
        stage.wait_until_idle(self._daemon.process)

    def _has_all_backends(self) -> bool:
        """A node that has reached a limit holds only a part, and would look fast."""
        time.sleep(_QUIET_SECONDS)
        return self._client.get("/v1/status")["kernel"][0]["destinations"] == self._stage.case.size

    def ask_all(self) -> None:
        for _ in range(ROUNDS):
            for question in QUESTIONS:
                self._stage.note(question.title, self._cost(question) * 1e3)

    def _cost(self, question: Question) -> float:
        at = self._client.get("/v1/backends", {"of": ""})["at"] if "{at}" in question.text else ""
        if question.covers("POST /v1/wait"):  # a wait that is not over stops at its first obstacle, and would look fast
            self._stage.wait_until(self._daemon.process, partial(self._is_over, question), f"ended {question.title}")
        time.sleep(_COUNTERS_KEPT_SECONDS if question.reads_all else _BODIES_KEPT_SECONDS)
        before = worked_seconds(self._daemon.process)
        self._ask(question, at)
        if question.changes:
            self._stage.wait_until(self._daemon.process, self._is_quiet, "become idle")
        return worked_seconds(self._daemon.process) - before

    def _is_over(self, wait: Question) -> bool:
        time.sleep(_QUIET_SECONDS)
        return self._client.post("/v1/wait", wait.body)["over"]

    def _is_quiet(self) -> bool:
        before = worked_seconds(self._daemon.process)
        time.sleep(_QUIET_SECONDS)
        return worked_seconds(self._daemon.process) - before < _QUIET_SHARE * _QUIET_SECONDS

    def _ask(self, question: Question, at: str) -> None:
        words = question.text.format(at=at).split()
        if question is PUSH:
            self._client.push("pushes", self._document)
        elif not question.is_request:
            self._run(words)
        elif words[0] == "GET":
            self._client.text(words[1])
        else:
            self._client.post(words[1], question.body)

    def _run(self, words: list[str]) -> None:
        command = [self._stage.checkout / ".venv/bin/minuteman", *words]
        environment = os.environ | {"MINUTEMAN_SOCKET": str(self._stage.directory / "api.sock")}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
        if done.returncode:
            raise RuntimeError(f"{' '.join(words)} ended with status {done.returncode}: {done.stderr[-500:]}")

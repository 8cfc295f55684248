#!/bin/sh
# Runs a command with only the processor time that nothing else wants. Usage: tools/when_idle.sh COMMAND...
# Linux usually shares a processor among sessions first (sched(7), "The autogroup feature"), and each guest kernel is a session.
# So the command needs a session of its own, with a low priority.
set -eu
setsid sh -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"' sh "$@" &
session=$!
# Ctrl-C does not reach another session, so pass it on.
trap 'kill -TERM "-$session"' HUP INT TERM
wait "$session"

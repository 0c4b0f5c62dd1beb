#!/bin/sh
# Runs three instances of app.py until Ctrl-C: sh run.sh [PYTHON]
python=${1:-python3} here=$(dirname "$0") pids=

start() {
    "$python" "$here/app.py" --config-path "$here/$1" --port "$2" --health-port "$3" &
    pids="$pids $!"
}

trap 'kill $pids 2>/dev/null; wait; exit 0' HUP INT TERM
start n1.toml 8001 10001
start n2.toml 8002 10002
start n3.toml 8003 10003
wait

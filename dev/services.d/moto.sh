# moto, which imitates SQS and SNS, from PyPI. It keeps everything in memory. Its environment also has boto3, with which
# the tests read, and the linters for that script.

MOTO_PACKAGES='moto==5.2.7 boto3==1.45.14 flask==3.1.3 flask-cors==6.1.0 mypy==2.5.0 ruff==0.17.8'

moto_packages() { python3 -c 'import ensurepip' 2>/dev/null || echo python3-venv; }

moto_install() {
  local D=$S/moto/tools
  [ "$(cat "$D/ok" 2>/dev/null)" != "$MOTO_PACKAGES" ] || return 0
  rm -rf "$D"
  python3 -m venv "$D" || return 1
  # shellcheck disable=SC2086
  "$D/bin/pip" install --quiet --disable-pip-version-check --no-compile $MOTO_PACKAGES || return 1
  echo "$MOTO_PACKAGES" >"$D/ok"
}

# moto counts a queue's messages several times for each one that is sent, which makes a long queue very slow. No test
# reads these counts.
MOTO_SERVER='
from moto.server import main
from moto.sqs.models import Queue
Queue.BASE_ATTRIBUTES = [name for name in Queue.BASE_ATTRIBUTES if not name.startswith("ApproximateNumber")]
main()'

# The process is recognized by its data folder, so that is on its command line.
moto_start() {
  mkdir -p "$S/data/moto"
  launch moto env AWS_EC2_METADATA_DISABLED=true "$S/moto/tools/bin/python" -X "pycache_prefix=$S/data/moto/cache" \
    -c "$MOTO_SERVER" -H 127.0.0.1 -p "$(<"$S/moto/port")"
}

moto_ready() { grep -qs 'Running on' "$S/moto/log"; }

moto_stop() { stop_process moto TERM; }

moto_wipe() { rm -rf "$S/data/moto"; }

moto_env() {
  echo "export KEYLANE_TEST_MOTO='127.0.0.1:$(<"$S/moto/port")'"
  echo "export KEYLANE_TEST_PYTHON='$S/moto/tools/bin/python'"
  echo "export AWS_EC2_METADATA_DISABLED=true"
}

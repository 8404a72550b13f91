# RabbitMQ, from the distribution. The scripts on PATH switch users and drop the environment, so they are not used.

# KEYLANE_RABBITMQ_SCRIPTS selects another installation, whose Erlang must be on PATH.
RABBITMQ_SCRIPTS=${KEYLANE_RABBITMQ_SCRIPTS:-/usr/lib/rabbitmq/bin}

rabbitmq_packages() {
  [ -x "$RABBITMQ_SCRIPTS/rabbitmq-server" ] || echo rabbitmq-server
  command -v openssl >/dev/null || echo openssl
}

rabbitmq_install() { [ -z "$(rabbitmq_packages)" ]; }

rabbitmq_settings() {
  cat <<CONF
listeners.tcp.1 = 127.0.0.1:$(<"$S/rabbitmq/port")
listeners.ssl.1 = 127.0.0.1:$(extra_port rabbitmq tls 5000)
ssl_options.certfile = $1/certificate.pem
ssl_options.keyfile = $1/key.pem
default_user = keylane
default_pass = keylane
max_message_size = 262144
vm_memory_high_watermark.absolute = 2GB
disk_free_limit.absolute = 50MB
log.console = true
log.file = false
CONF
}

# Shared by the server and rabbitmqctl. HOME holds the node's cookie.
rabbitmq_variables() {
  cat <<CONF
export HOME='$1' RABBITMQ_NODENAME=keylane@localhost RABBITMQ_CONF_ENV_FILE=/dev/null
export RABBITMQ_MNESIA_BASE='$1/mnesia' RABBITMQ_LOG_BASE='$1/log' RABBITMQ_CONFIG_FILE='$1/rabbitmq.conf'
export RABBITMQ_ENABLED_PLUGINS_FILE='$1/plugins' RABBITMQ_DIST_PORT=$(extra_port rabbitmq cluster 10000)
export ERL_EPMD_ADDRESS=127.0.0.1 ERL_EPMD_PORT=$(extra_port rabbitmq epmd 7000)
export ERL_FLAGS='+S 2:2 +sbwt none +sbwtdcpu none +sbwtdio none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}'
CONF
}

# The port mapper runs as a child of the node and is killed when the node exits. RABBITMQ_ALLOW_INPUT makes the start
# script exec the node instead of supervising it.
rabbitmq_start() {
  local D=$S/data/rabbitmq
  mkdir -p "$D"
  [ -e "$D/certificate.pem" ] || make_certificate rabbitmq "$D"
  echo '[].' >"$D/plugins"
  rabbitmq_settings "$D" >"$D/rabbitmq.conf"
  rabbitmq_variables "$D" >"$D/variables"
  printf '#!/bin/sh\n. "%s"\nexec %s "$@"\n' "$D/variables" "$RABBITMQ_SCRIPTS/rabbitmqctl" >"$S/rabbitmq/ctl"
  chmod +x "$S/rabbitmq/ctl"
  launch rabbitmq sh -c ". '$D/variables'; setpriv --pdeathsig KILL epmd &
    RABBITMQ_ALLOW_INPUT=1 exec $RABBITMQ_SCRIPTS/rabbitmq-server -noinput"
}

rabbitmq_ready() { grep -qs 'started TLS' "$S/rabbitmq/log"; }

rabbitmq_stop() { stop_process rabbitmq TERM; }

rabbitmq_wipe() { rm -rf "$S/data/rabbitmq"; }

rabbitmq_env() {
  echo "export KEYLANE_TEST_RABBITMQ_URL='amqp://keylane:keylane@127.0.0.1:$(<"$S/rabbitmq/port")/%2f'"
  echo "export KEYLANE_TEST_RABBITMQ_TLS_URL='amqps://keylane:keylane@127.0.0.1:$(<"$S/rabbitmq/tls-port")/%2f'"
  echo "export KEYLANE_TEST_RABBITMQ_CA='$S/data/rabbitmq/certificate.pem'"
  echo "export KEYLANE_TEST_RABBITMQ_SERVER='$RABBITMQ_SCRIPTS/rabbitmq-server'"
  echo "export KEYLANE_TEST_RABBITMQ_CTL='$S/rabbitmq/ctl'"
}

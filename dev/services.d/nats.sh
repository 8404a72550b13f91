# NATS with JetStream, from the distribution. One port accepts both TLS and plain connections.

nats_program() { PATH=$PATH:/usr/sbin command -v nats-server; }

nats_packages() {
  nats_program >/dev/null || echo nats-server
  command -v openssl >/dev/null || echo openssl
}

nats_install() { [ -z "$(nats_packages)" ]; }

nats_start() {
  local D=$S/data/nats
  mkdir -p "$D"
  [ -e "$D/certificate.pem" ] || make_certificate nats "$D"
  cat >"$D/settings" <<CONF
listen: "127.0.0.1:$(<"$S/nats/port")"
jetstream { store_dir: "$D", max_mem: 64MB, max_file: 2GB }
tls { cert_file: "$D/certificate.pem", key_file: "$D/key.pem", timeout: 20 }
allow_non_tls: true
authorization {
  timeout: 20
  users: [{ user: keylane, password: keylane, permissions: { publish: { deny: "*.forbidden" } } }]
}
CONF
  launch nats "$(nats_program)" -c "$D/settings"
}

nats_ready() { grep -qs 'Server is ready' "$S/nats/log"; }

nats_stop() { stop_process nats INT; }

nats_wipe() { rm -rf "$S/data/nats"; }

nats_env() {
  echo "export KEYLANE_TEST_NATS_SERVER='$(nats_program)'"
  echo "export KEYLANE_TEST_NATS='127.0.0.1:$(<"$S/nats/port")'"
  echo "export KEYLANE_TEST_NATS_CA='$S/data/nats/certificate.pem'"
}

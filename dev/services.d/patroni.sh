# Three PostgreSQL nodes under Patroni, with synchronous replication and one etcd. See cluster.sh.

patroni_packages() {
  cluster_packages
  pg_packages
  missing patroni:patroni etcd:etcd-server curl:curl
  /usr/bin/python3 -c 'import etcd' 2>/dev/null || echo python3-etcd
}

patroni_install() { [ -z "$(patroni_packages)" ]; }

# The watchdog must stay off: it would reset the machine when a node is frozen. etcd's v2 API is used because
# with v3, a Patroni 3.0.2 leader that resumes after a freeze can overwrite its successor's key and lose commits.
patroni_config() {
  cat <<YAML
scope: keylane
name: node$1
restapi: {listen: "127.0.0.1:800$1", connect_address: "127.0.0.1:800$1"}
etcd: {host: "127.0.0.1:2379"}
watchdog: {mode: "off"}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    synchronous_mode: true
    synchronous_mode_strict: true
    postgresql: {use_pg_rewind: true, parameters: {max_connections: 300}}
  initdb: [{encoding: UTF8}, {locale: C}, {auth: trust}, data-checksums]
postgresql:
  listen: 127.0.0.1:700$1
  connect_address: 127.0.0.1:700$1
  data_dir: $S/data/patroni/$1/data
  pgpass: $S/data/patroni/$1/pgpass
  bin_dir: $(pg_bin)
  basebackup: {checkpoint: fast}
  authentication: {superuser: {username: postgres}, replication: {username: replica, password: replica}}
  parameters: {unix_socket_directories: ""}
YAML
}

# patroni_api N PATH [CURL OPTION...]
patroni_api() { inside patroni curl --noproxy '*' --silent --fail --max-time 60 "http://127.0.0.1:800$1/$2" "${@:3}"; }

patroni_init() {
  local n peer=http://127.0.0.1:2380 client=http://127.0.0.1:2379
  launch_inside patroni etcd etcd --data-dir "$S/data/patroni/etcd" --listen-client-urls $client \
    --advertise-client-urls $client --listen-peer-urls $peer --enable-v2
  for n in 1 2 3; do
    install -d -o "$(pg_user)" "$S/data/patroni/$n"
    patroni_config $n >"$S/data/patroni/$n/patroni.yml"
  done
}

patroni_sql() { inside patroni "$(pg_bin)/psql" -h 127.0.0.1 -p "700$1" -U postgres -XAtc "$2"; }

patroni_has_joined() {
  patroni_api "$1" primary || [ "$(patroni_sql "$1" 'SELECT status FROM pg_stat_wal_receiver')" = streaming ]
}

# Commits wait until there is one, and only it can be promoted.
patroni_synchronous_standby() {
  local n
  for n in 1 2 3; do if patroni_api $n synchronous >/dev/null; then echo $n; return; fi; done
  return 1
}

patroni_node() {
  local data=$S/data/patroni/$1
  pg_set_user
  if ! running "patroni/$1"; then
    drop_lock_of_zombie "$data/data/postmaster.pid"
    launch_inside patroni "$1" "${PG_AS[@]}" env HOME="$data" patroni "$data/patroni.yml"
  fi
  retry "patroni/$1" patroni_has_joined "$1"
  [ "$1" != 3 ] || retry patroni/3 patroni_synchronous_standby
}

# Slow to mark a node down, so that clients reach the demoted primary for longer than their call timeout.
patroni_check() { printf '  %s\n' 'option httpchk GET /primary' 'default-server fall 6' 'timeout check 2s'; }

patroni_switch() {
  patroni_api "$1" switchover --data "{\"leader\": \"node$1\", \"candidate\": \"node$(patroni_synchronous_standby)\"}" >/dev/null ||
    fail "patroni: the switchover was rejected"
}

patroni_url() { echo "postgres://postgres@127.0.0.1:$1/postgres"; }

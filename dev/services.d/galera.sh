# MariaDB Galera: three nodes, of which the first available one is the writer. See cluster.sh.

GALERA_PROVIDER=/usr/lib/galera/libgalera_smm.so

galera_packages() {
  cluster_packages
  mariadb_packages
  missing rsync:rsync lsof:lsof
  [ -e $GALERA_PROVIDER ] || echo galera-4
}

# The state transfer scripts are only unpacked, because installing their package would set up a system server.
galera_install() {
  local D=$S/galera package
  [ ! -e "$D/root.ok" ] || return 0
  (cd "$D" && apt-get -qq -o APT::Sandbox::User="$(id -un)" download mariadb-server mariadb-client) || return 1
  for package in "$D"/*.deb; do dpkg-deb --extract "$package" "$D/root" || return 1; done
  rm "$D"/*.deb
  touch "$D/root.ok"
}

# galera_launch N [OPTION...]
galera_launch() {
  local data=$S/data/galera/$1
  mkdir -p "$data"
  cat >"$data.cnf" <<CONF
[mysqld]
user = root
socket = $S/galera/$1/s
tmpdir = $S/galera/$1
port = 700$1
bind_address = 127.0.0.1
max_connections = 300
character_set_server = utf8mb4
binlog_format = ROW
innodb_autoinc_lock_mode = 2
wsrep_on = ON
wsrep_auto_increment_control = OFF
wsrep_provider = $GALERA_PROVIDER
wsrep_provider_options = "gmcast.listen_addr=tcp://127.0.0.1:800$1;ist.recv_addr=127.0.0.1:810$1"
wsrep_cluster_address = gcomm://127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003
wsrep_node_name = node$1
wsrep_node_address = 127.0.0.1:800$1
wsrep_sst_method = rsync
wsrep_sst_receive_address = 127.0.0.1:820$1
CONF
  # The receiving rsync daemon of root writes as nobody.
  chown -R nobody "$data"
  launch_inside galera "$1" env PATH="$PATH:$S/galera/root/usr/bin" mariadbd --defaults-file="$data.cnf" --datadir="$data" "${@:2}"
}

galera_init() {
  local D=$S/galera
  mariadb-install-db --no-defaults --user=root --datadir="$S/data/galera/1" --tmpdir="$D" --skip-test-db \
    --auth-root-authentication-method=normal --skip-name-resolve \
    >"$D/init.log" 2>&1 || { tail -n 20 "$D/init.log" >&2; fail "galera: mariadb-install-db failed"; }
  galera_launch 1 --wsrep-new-cluster
  write_init_sql "$D/init.sql"
  retry galera/1 node_sql galera 1 "$(<"$D/init.sql")"
}

GALERA_STATE="SELECT count(*) FROM information_schema.global_status WHERE variable_name = 'wsrep_local_state' AND variable_value"

galera_node() {
  running "galera/$1" || galera_launch "$1"
  retry "galera/$1" node_says galera "$1" "$GALERA_STATE = 4"
}

# State 4 is synced. A donor (2) remains the writer, so that a joining node does not move new connections.
galera_check() { sql_check galera "$GALERA_STATE IN (2, 4)"; }

galera_url() { echo "mysql://keylane:keylane@127.0.0.1:$1/keylane_test"; }

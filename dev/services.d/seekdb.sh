# seekdb, the OceanBase kernel on one node, from its maker's Python wheel. See cluster.sh.

seekdb_packages() {
  cluster_packages
  mariadb_packages
  python3 -c 'import ensurepip' 2>/dev/null || echo python3-venv
}

seekdb_install() {
  local D=$S/seekdb
  [ ! -e "$D/root.ok" ] || return 0
  python3 -m venv --clear "$D/root" || return 1
  "$D/root/bin/pip" install --quiet --disable-pip-version-check --no-deps pylibseekdb==1.4.0.post1 || return 1
  touch "$D/root.ok"
}

seekdb_init() {
  # It needs an IPv4 address on an interface other than loopback. Both ends of this one are inside the namespace.
  inside seekdb sh -ec 'ip link add veth0 type veth peer name veth1; ip address add 192.0.2.1/24 dev veth0
    ip link set veth0 up; ip link set veth1 up'
  # It preallocates gigabytes, which are kept out of memory.
  mkdir "$S/seekdb/disk"
  ln -s "$S/seekdb/disk" "$S/data/seekdb/1"
}

seekdb_node() {
  # Any value but `false` lets it send usage reports.
  running seekdb/1 || launch_inside seekdb 1 env TELEMETRY_ENABLED=false \
    "$S"/seekdb/root/lib/python3*/site-packages/pylibseekdb/seekdb --nodaemon --port 7001 --base-dir "$S/data/seekdb/1" \
    --parameter datafile_size=1G --parameter datafile_maxsize=8G --parameter log_disk_size=4G --parameter syslog_level=ERROR
  # On a busy machine, DDL and the first call of a procedure exceed the default query timeout of 10 s. Lock waits
  # would inherit the longer one.
  retry seekdb/1 node_sql seekdb 1 'SET GLOBAL ob_query_timeout = 120000000; SET GLOBAL ob_trx_lock_timeout = 10000000;
    CREATE DATABASE IF NOT EXISTS keylane_test'
}

seekdb_check() { echo '  option tcp-check'; }

seekdb_url() { echo "mysql://root@127.0.0.1:$1/keylane_test?ssl-mode=DISABLED"; }

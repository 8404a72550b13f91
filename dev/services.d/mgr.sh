# MySQL 8.4 Group Replication from conda-forge: three nodes in single-primary mode. See cluster.sh.

mgr_packages() { cluster_packages; mariadb_packages; }

mgr_install() { conda_install mgr mysql-server=8.4; }

mgr_launch() {
  local data=$S/data/mgr/$1
  drop_lock_of_zombie "$S/mgr/$1/s.lock"
  launch_inside mgr "$1" "$S/mgr/root/bin/mysqld" --no-defaults --user=root --datadir="$data" --socket="$S/mgr/$1/s" \
    --port="700$1" --bind-address=127.0.0.1 --mysqlx=OFF --report-host=127.0.0.1 --server-id="$1" --max-connections=300 \
    --gtid-mode=ON --enforce-gtid-consistency=ON --plugin-load-add=group_replication.so \
    --group-replication-group-name=aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa --group-replication-start-on-boot=OFF \
    --group-replication-local-address="127.0.0.1:800$1" --group-replication-ip-allowlist=127.0.0.1 \
    --group-replication-group-seeds=127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003 \
    --tmpdir="$S/mgr/$1" --group-replication-recovery-get-public-key=ON
}

mgr_init() {
  local D=$S/mgr data=$S/data/mgr n
  "$D/root/bin/mysqld" --no-defaults --user=root --datadir="$data/1" --tmpdir="$D" --initialize-insecure >"$D/init.log" 2>&1 ||
    { tail -n 20 "$D/init.log" >&2; fail "mgr: --initialize-insecure failed"; }
  rm "$data/1/auto.cnf" # each copy generates its own server UUID
  for n in 2 3; do cp -a "$data/1" "$data/$n"; done
  for n in 1 2 3; do mgr_launch $n; done
  for n in 1 2 3; do
    retry mgr/$n node_sql mgr $n "CHANGE REPLICATION SOURCE TO SOURCE_USER = 'root' FOR CHANNEL 'group_replication_recovery'"
  done
  node_sql mgr 1 'SET GLOBAL group_replication_bootstrap_group = ON; START GROUP_REPLICATION;
    SET GLOBAL group_replication_bootstrap_group = OFF'
  write_init_sql "$D/init.sql"
  retry mgr/1 node_sql mgr 1 "$(<"$D/init.sql")"
}

MGR_MEMBERS='SELECT count(*) FROM performance_schema.replication_group_members'

# The primary is asked, because a node that was frozen believes for a while that it is still a member.
mgr_has_joined() {
  if node_says mgr "$1" "$MGR_MEMBERS WHERE member_state = 'OFFLINE'"; then node_sql mgr "$1" 'START GROUP_REPLICATION'; fi
  node_says mgr "$(primary_of mgr)" "$MGR_MEMBERS WHERE member_port = 700$1 AND member_state = 'ONLINE'"
}

mgr_node() {
  running "mgr/$1" || mgr_launch "$1"
  retry "mgr/$1" mgr_has_joined "$1"
}

mgr_check() {
  sql_check mgr "$MGR_MEMBERS WHERE member_id = @@server_uuid AND member_role = 'PRIMARY' AND member_state = 'ONLINE'
    AND NOT @@super_read_only"
}

mgr_switch() {
  node_sql mgr "$1" "SELECT group_replication_set_as_primary('$(node_sql mgr "$2" 'SELECT @@server_uuid')')" >/dev/null
}

mgr_url() { echo "mysql://keylane:keylane@127.0.0.1:$1/keylane_test?ssl-mode=DISABLED"; }

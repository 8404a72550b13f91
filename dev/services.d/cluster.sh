# What the database clusters share. Sourced by dev/services.
#
# Some of these servers listen on all addresses, so each cluster runs in a network namespace of its own, which needs
# root. There, node N listens on port 700N. One HAProxy inside and one outside, joined by Unix sockets, expose each
# node and an address that follows the primary. Open connections stay on a demoted node, as they do behind a DNS name.
# A cluster starts empty, and stopping it deletes its data.
#
# A cluster NAME defines NAME_init, NAME_node N (starts the node unless it runs, and returns when it has joined),
# NAME_check (HAProxy's test for the primary), NAME_url PORT, and optionally NAME_switch FROM TO.

export PATH=$PATH:/usr/sbin

is_cluster() { [[ " ${CLUSTERS[*]} " == *" $1 "* ]]; }

nodes_of() { if [ "$1" = seekdb ]; then echo 1; else echo 1 2 3; fi; }

# missing PROGRAM:PACKAGE...: prints the packages of the programs that are not installed.
missing() {
  local pair
  for pair; do command -v "${pair%:*}" >/dev/null || echo "${pair#*:}"; done
}

cluster_packages() { missing haproxy:haproxy ip:iproute2 socat:socat; }

inside() { nsenter --net --target "$(<"$S/$1/inner/pid")" "${@:2}"; }

# launch_inside NAME PART COMMAND...: the command must mention $S/data/NAME/PART, by which `running` recognises it.
launch_inside() {
  mkdir -p "$S/$1/$2"
  launch "$1/$2" nsenter --net --target "$(<"$S/$1/inner/pid")" "${@:3}"
}

# retry NAME/PART COMMAND...: until the command succeeds, for as long as that process lives.
retry() {
  local deadline=$((SECONDS + 240))
  until "${@:2}" >/dev/null 2>&1; do
    if ! exists "$(<"$S/$1/pid")" || [ $SECONDS -ge $deadline ]; then
      tail -n 20 "$S/$1/log" >&2
      fail "$1: gave up waiting for: ${*:2}"
    fi
    sleep 0.5
  done
}

# node_sql NAME N STATEMENTS: on a node of the MySQL family.
node_sql() { inside "$1" timeout 120 mariadb --no-defaults -h 127.0.0.1 -P "700$2" -u root -NBe "$3"; }

node_says() { [ "$(node_sql "$@")" = 1 ]; }

# sql_check NAME QUERY: a node takes writes while the query returns 1.
sql_check() {
  cat >"$S/$1/check" <<SH
#!/bin/sh
[ "\$(timeout 4 mariadb --no-defaults -h 127.0.0.1 -P "\$HAPROXY_SERVER_PORT" -u root -NBe "$2" 2>/dev/null)" = 1 ]
SH
  chmod +x "$S/$1/check"
  printf '  %s\n' 'option external-check' "external-check path '$PATH'" "external-check command $S/$1/check"
}

proxy_defaults() {
  printf '%s\n' global '  maxconn 400' '  nbthread 1' "$@" defaults '  mode tcp' \
    '  timeout connect 5s' '  timeout check 5s' '  timeout client 1h' '  timeout server 1h' '  retries 0'
}

inner_proxy() {
  local n
  proxy_defaults '  external-check' '  insecure-fork-wanted' "  stats socket $S/$1/stats"
  printf '%s\n' 'listen primary' "  bind $S/$1/0.sock" '  balance first' '  default-server inter 2s fall 2 rise 1'
  "$1_check"
  for n in $(nodes_of "$1"); do echo "  server $n 127.0.0.1:700$n check $([ "$1" != patroni ] || echo "port 800$n")"; done
  for n in $(nodes_of "$1"); do printf '%s\n' "listen node$n" "  bind $S/$1/$n.sock" "  server $n 127.0.0.1:700$n"; done
}

outer_proxy() {
  local n
  proxy_defaults
  printf '%s\n' 'listen primary' "  bind 127.0.0.1:$(<"$S/$1/port")" "  server inner $S/$1/0.sock"
  for n in $(nodes_of "$1"); do
    printf '%s\n' "listen node$n" "  bind 127.0.0.1:$(extra_port "$1" "$n" $((n * 100)))" "  server inner $S/$1/$n.sock"
  done
}

# The node that gets new connections.
primary_of() {
  echo 'show stat' | socat - "UNIX-CONNECT:$S/$1/stats" |
    awk -F, '$1 == "primary" && $2 ~ /^[0-9]$/ && $18 ~ /^UP/ && !found { found = $2 } END { print found; exit !found }'
}

cluster_start() {
  local data=$S/data/$1
  [ "$(id -u)" = 0 ] || fail "$1: needs root for its network namespace"
  cluster_wipe "$1"
  mkdir -p "$data/inner" "$S/$1/inner"
  inner_proxy "$1" >"$data/inner/haproxy.cfg"
  outer_proxy "$1" >"$data/haproxy.cfg"
  # shellcheck disable=SC2016
  launch "$1/inner" unshare --net sh -c 'ip link set lo up && exec haproxy -db -f "$0"' "$data/inner/haproxy.cfg"
  # The socket proves that the namespace exists: a node started earlier would be outside it.
  retry "$1/inner" test -S "$S/$1/stats"
  "$1_init"
  join_nodes "$1"
  launch "$1" haproxy -db -f "$data/haproxy.cfg"
}

join_nodes() {
  local n
  for n in $(nodes_of "$1"); do "$1_node" "$n"; done
  retry "$1/inner" primary_of "$1"
}

cluster_ready() { (exec 3<>"/dev/tcp/127.0.0.1/$(<"$S/$1/port")") 2>/dev/null; }

# pids_of NAME/PART: Patroni detaches its postmaster, which is therefore found by its own file.
pids_of() {
  local pid
  if running "$1"; then cat "$S/$1/pid"; fi
  pid=$(sed q "$S/data/$1/data/postmaster.pid" 2>/dev/null) || return 0
  if grep -qsF "$S/data/$1/data" "/proc/$pid/cmdline"; then echo "$pid"; fi
}

kill_part() {
  local pid
  for pid in $(pids_of "$1"); do kill_family "$pid"; done
}

signal_part() {
  local pid
  for pid in $(pids_of "$2"); do signal_family "$1" "$pid"; done
}

cluster_wipe() {
  local part
  for part in "$1" "$1"/{1,2,3,etcd,inner}; do kill_part "$part"; done
  rm -rf "${S:?}/data/$1" "$S/$1/disk" "$S/$1/stats"
}

cluster_stop() { cluster_wipe "$1"; }

cluster_env() {
  local n urls=()
  for n in $(nodes_of "$1"); do urls+=("$("$1_url" "$(<"$S/$1/$n-port")")"); done
  echo "export KEYLANE_TEST_${1^^}_URL='$("$1_url" "$(<"$S/$1/port")")'"
  echo "export KEYLANE_TEST_${1^^}_NODES='${urls[*]}'"
}

has_other_primary() {
  local now
  now=$(primary_of "$1") && [ "$now" != "$2" ]
}

# replace_primary NAME kill|freeze|switch: returns when another node gets the new connections.
replace_primary() {
  local old
  retry "$1/inner" primary_of "$1"
  old=$(primary_of "$1")
  case $2 in
    kill) kill_part "$1/$old" ;;
    freeze) signal_part STOP "$1/$old" ;;
    switch)
      declare -F "$1_switch" >/dev/null || fail "$1: has no planned switchover"
      "$1_switch" "$old" $((old % 3 + 1))
      ;;
  esac
  retry "$1/inner" has_other_primary "$1" "$old"
  say "$1: node $(primary_of "$1") replaced node $old"
}

heal() {
  local n
  for n in $(nodes_of "$1"); do signal_part CONT "$1/$n"; done
  join_nodes "$1"
  say "$1: all nodes have joined"
}

for name in "${CLUSTERS[@]}"; do
  for verb in start ready stop wipe env; do eval "${name}_$verb() { cluster_$verb $name; }"; done
done

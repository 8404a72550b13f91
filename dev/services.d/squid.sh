# Squid, from the distribution, as an egress proxy with a login. It allows only tunnels to 127.0.0.1, and asks no other
# host for names.

squid_program() { PATH=$PATH:/usr/sbin command -v squid; }

squid_packages() {
  squid_program >/dev/null || echo squid
  command -v openssl >/dev/null || echo openssl
}

squid_install() { [ -z "$(squid_packages)" ]; }

squid_start() {
  local D=$S/data/squid port
  port=$(<"$S/squid/port")
  mkdir -p "$D"
  echo "keylane:$(openssl passwd -apr1 'hunter2@/')" >"$D/users"
  echo '127.0.0.1 localhost only-the-proxy.test' >"$D/hosts"
  cat >"$D/settings" <<CONF
http_port 127.0.0.1:$port
visible_hostname localhost
hosts_file $D/hosts
dns_nameservers 127.0.0.1
udp_incoming_address 127.0.0.1
pinger_enable off
auth_param basic program /usr/lib/squid/basic_ncsa_auth $D/users
acl signed_in proxy_auth REQUIRED
acl allowed dst 127.0.0.1
http_access deny !signed_in
http_access allow CONNECT allowed
http_access deny all
cache deny all
access_log none
cache_log /dev/null
pid_filename none
netdb_filename none
max_filedescriptors 4096
shutdown_lifetime 0 seconds
CONF
  # The name keeps its shared memory apart from that of other instances.
  launch squid "$(squid_program)" -N -d 1 -n "keylane$port" -f "$D/settings"
}

squid_ready() { (exec 3<>"/dev/tcp/127.0.0.1/$(<"$S/squid/port")") 2>/dev/null; }

squid_stop() { stop_process squid TERM; }

squid_wipe() { rm -rf "$S/data/squid"; }

squid_env() { echo "export KEYLANE_TEST_SQUID_URL='http://keylane:hunter2%40%2F@127.0.0.1:$(<"$S/squid/port")'"; }

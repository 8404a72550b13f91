# Apache RocketMQ, from Maven's registry: a proxy with an embedded broker, and a name server as its child process.
# The proxy accepts TLS and plain connections on one port, and requires credentials and ACLs.

ROCKETMQ_VERSION=5.5.0
# Of all its jars together.
ROCKETMQ_SHA256=d9c345b5428951d30cc5e0cc1b7c4844a2a3f15f55bbecebb0f5145eb2457535

rocketmq_packages() {
  kafka_packages
  command -v cc >/dev/null || echo gcc libc6-dev
}

rocketmq_pom() {
  local part
  echo '<project><modelVersion>4.0.0</modelVersion><groupId>keylane</groupId><artifactId>rocketmq</artifactId>'
  echo '<version>1</version><packaging>pom</packaging><dependencies>'
  for part in namesrv broker proxy tools; do
    echo "<dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-$part</artifactId>"
    echo "<version>$ROCKETMQ_VERSION</version></dependency>"
  done
  echo '</dependencies></project>'
}

rocketmq_install() {
  [ -z "$(rocketmq_packages)" ] && fetch_jars rocketmq "$ROCKETMQ_VERSION" "$ROCKETMQ_SHA256"
}

# The broker also listens two ports below and one port above listenPort.
rocketmq_broker_settings() {
  cat <<CONF
brokerClusterName=DefaultCluster
brokerName=broker-a
brokerIP1=127.0.0.1
brokerIP2=127.0.0.1
bindAddress=127.0.0.1
listenPort=$(extra_port rocketmq broker 8000)
storePathRootDir=$1/store
flushDiskType=SYNC_FLUSH
autoCreateTopicEnable=false
mappedFileSizeCommitLog=16777216
mappedFileSizeConsumeQueue=600000
mappedFileSizeTimerLog=10485760
# Each flush compares the whole timer wheel, which keeps an idle broker busy.
timerFlushIntervalMs=30000
maxIndexNum=500000
maxHashSlotNum=10000
diskMaxUsedSpaceRatio=95
authenticationMetadataProvider=org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider
authorizationMetadataProvider=org.apache.rocketmq.auth.authorization.provider.LocalAuthorizationMetadataProvider
initAuthenticationUser={"username":"keylane","password":"keylane"}
CONF
}

rocketmq_proxy_settings() {
  cat <<JSON
{
  "rocketMQClusterName": "DefaultCluster",
  "grpcServerPort": $(<"$S/rocketmq/port"),
  "remotingListenPort": $(extra_port rocketmq remoting 5000),
  "localServeAddr": "127.0.0.1",
  "remotingAccessAddr": "127.0.0.1",
  "maxMessageSize": 262144,
  "tlsTestModeEnable": false,
  "tlsKeyPath": "$1/key.pem",
  "tlsCertPath": "$1/certificate.pem",
  "authenticationEnabled": true,
  "authorizationEnabled": true,
  "authorizationMetadataProvider": "org.apache.rocketmq.proxy.auth.ProxyAuthorizationMetadataProvider",
  "authenticationMetadataProvider": "org.apache.rocketmq.proxy.auth.ProxyAuthenticationMetadataProvider"
}
JSON
}

# A script that runs a class of RocketMQ. The gRPC and replication listeners have no setting for their address.
rocketmq_java() {
  cat <<SCRIPT
#!/bin/sh
export ROCKETMQ_HOME='$1' NAMESRV_ADDR=127.0.0.1:$(<"$S/rocketmq/names-port") LD_PRELOAD='$S/rocketmq/loopback.so'
exec java -Xmx768m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.net.preferIPv4Stack=true -Dfile.encoding=UTF-8 \\
  --add-opens=java.base/java.nio=ALL-UNNAMED --add-opens=java.base/sun.nio.ch=ALL-UNNAMED \\
  --add-exports=java.base/jdk.internal.ref=ALL-UNNAMED -Duser.home='$1/home' -Djava.io.tmpdir='$S/rocketmq/tmp' \\
  -cp '$S/rocketmq/libs/*' "\$@"
SCRIPT
}

# mqadmin exits with 0 after an error. It loads classes within a fixed timeout of five seconds, so it must not compete
# with the tests' threads: Linux gives each session its own share of the CPUs.
rocketmq_admin() {
  cat <<'SCRIPT'
#!/bin/sh
output=$(mktemp)
trap 'rm "$output"' EXIT
for _ in 1 2 3; do
  errors=$(setsid --wait "${0%/*}/java" org.apache.rocketmq.tools.command.MQAdminStartup "$@" 2>&1 >"$output") || continue
  case $errors in *Exception*) ;; *) cat "$output"; exit ;; esac
done
echo "$errors" >&2
exit 1
SCRIPT
}

rocketmq_start() {
  local D=$S/data/rocketmq java=$S/rocketmq/java names
  rm -rf "$S/rocketmq/tmp"
  mkdir -p "$D" "$S/rocketmq/tmp"
  [ -e "$D/certificate.pem" ] || make_certificate rocketmq "$D"
  cc -std=c11 -Wall -Wextra -Werror -shared -fPIC -o "$S/rocketmq/loopback.so" "$DEV/services.d/loopback.c" ||
    fail "rocketmq: cannot compile loopback.c"
  names=$(extra_port rocketmq names 10000)
  printf 'listenPort=%s\nbindAddress=127.0.0.1\n' "$names" >"$D/names.conf"
  rocketmq_broker_settings "$D" >"$D/broker.conf"
  rocketmq_proxy_settings "$D" >"$D/proxy.json"
  rocketmq_java "$D" >"$java"
  rocketmq_admin >"$S/rocketmq/admin"
  chmod +x "$java" "$S/rocketmq/admin"
  launch rocketmq sh -c "setpriv --pdeathsig KILL '$java' org.apache.rocketmq.namesrv.NamesrvStartup -c '$D/names.conf' &
    until grep -q 'boot success' '$S/rocketmq/log'; do kill -0 \$! || exit; sleep 0.1; done
    exec '$java' org.apache.rocketmq.proxy.ProxyStartup -n 127.0.0.1:$names -pm local -bc '$D/broker.conf' -pc '$D/proxy.json'"
}

rocketmq_ready() { grep -qs 'startup successfully' "$S/rocketmq/log"; }

rocketmq_stop() { stop_process rocketmq TERM; }

rocketmq_wipe() { rm -rf "$S/data/rocketmq"; }

rocketmq_env() {
  echo "export KEYLANE_TEST_ROCKETMQ='127.0.0.1:$(<"$S/rocketmq/port")'"
  echo "export KEYLANE_TEST_ROCKETMQ_CA='$S/data/rocketmq/certificate.pem'"
  echo "export KEYLANE_TEST_ROCKETMQ_ADMIN='$S/rocketmq/admin'"
}

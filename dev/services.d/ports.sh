# Further ports of a server. Sourced by dev/services.

# extra_port SERVER NAME DISTANCE: prints a free port at that distance from the main one, and stores it in NAME-port.
extra_port() {
  local port=$(($(<"$S/$1/port") + $3))
  while (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do port=$((port + 10)); done
  echo "$port" | tee "$S/$1/$2-port"
}

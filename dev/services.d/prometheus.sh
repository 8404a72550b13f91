# Prometheus and promtool, from the distribution. A test has it scrape a target by writing a file into `targets`.

prometheus_packages() {
  { command -v prometheus && command -v promtool; } >/dev/null || echo prometheus
}

prometheus_install() { [ -z "$(prometheus_packages)" ]; }

prometheus_start() {
  local D=$S/data/prometheus
  mkdir -p "$D/targets"
  cat >"$D/prometheus.yml" <<CONF
scrape_configs:
  - job_name: keylane
    scrape_interval: 1s
    file_sd_configs:
      - files: ['$D/targets/*.json']
        refresh_interval: 5s
CONF
  launch prometheus "$(command -v prometheus)" --config.file="$D/prometheus.yml" \
    --storage.tsdb.path="$D/tsdb" --web.listen-address="127.0.0.1:$(<"$S/prometheus/port")"
}

prometheus_ready() { promtool query instant "http://127.0.0.1:$(<"$S/prometheus/port")" up >/dev/null 2>&1; }

prometheus_stop() { stop_process prometheus TERM; }

prometheus_wipe() { rm -rf "$S/data/prometheus"; }

prometheus_env() {
  echo "export KEYLANE_TEST_PROMETHEUS_URL='http://127.0.0.1:$(<"$S/prometheus/port")'"
  echo "export KEYLANE_TEST_PROMETHEUS_TARGETS='$S/data/prometheus/targets'"
}

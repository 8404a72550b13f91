# Replaces the three databases with the versions that a new project gets, in settings that the default servers do not cover.
# Sourced by dev/services if KEYLANE_VERSIONS is "current".

pg_bin() { echo "$S/pg/root/bin"; }
pg_install() { conda_install pg postgresql=18; }

mysql_install() { conda_install mysql mysql-server=8.4; }
mysql_program() { MYSQLD=("$S/mysql/root/bin/mysqld" --no-defaults --user="$(id -un)"); }

MARIADB_OPTIONS=(--basedir="$S/mariadb/root/usr" --innodb-autoinc-lock-mode=2)
mariadb_program() { PATH=$S/mariadb/root/usr/bin:$S/mariadb/root/usr/sbin command -v "$1"; }
mariadb_packages() { command -v mariadb >/dev/null || echo mariadb-client-core; }

# Debian 13 has MariaDB 11.8.
mariadb_install() {
  local D=$S/mariadb program
  [ ! -e "$D/root.ok" ] || return 0
  unpack_suite trixie "$D/root" mariadb-server-core mariadb-client-core >"$D/install.log" 2>&1 </dev/null ||
    { tail -n 20 "$D/install.log" >&2; return 1; }
  set_loader "$D/root"
  # mariadb-install-db runs these by their paths.
  for program in "$D"/root/usr/{sbin/mariadbd,bin/my_print_defaults,bin/resolveip}; do
    mv "$program" "$program.real" || return 1
    printf '#!/usr/bin/env bash\nexec %s "$@"\n' "${LOADER[*]@Q} ${program@Q}.real" >"$program"
    chmod +x "$program"
  done
  touch "$D/root.ok"
}

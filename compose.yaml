# The databases for `cargo test --features server-tests`, on systems where dev/services does not run. CONTRIBUTING.md
# has the variables. The settings are those of dev/services.d, and the data is lost when a container stops.
name: keylane-tests

services:
  postgres:
    image: postgres:15
    command: >-
      -c max_connections=300 -c max_prepared_transactions=20 -c shared_buffers=256MB
    environment:
      POSTGRES_HOST_AUTH_METHOD: trust
    ports: ["127.0.0.1:15430:5432"]
    tmpfs: [/var/lib/postgresql/data]
    healthcheck:
      test: pg_isready --host 127.0.0.1 --username postgres
      interval: 2s
      retries: 60

  mariadb:
    image: mariadb:10.11
    command: --max-connections=300
    environment:
      MARIADB_ROOT_PASSWORD: keylane
      MARIADB_DATABASE: keylane_test
    ports: ["127.0.0.1:15431:3306"]
    tmpfs: [/var/lib/mysql]
    healthcheck:
      test: healthcheck.sh --connect --innodb_initialized
      interval: 2s
      retries: 60

  mysql:
    image: mysql:8.4
    command: --max-connections=300
    environment:
      MYSQL_ROOT_PASSWORD: keylane
      MYSQL_DATABASE: keylane_test
    ports: ["127.0.0.1:15432:3306"]
    tmpfs: [/var/lib/mysql]
    healthcheck:
      test: mysqladmin ping --host 127.0.0.1
      interval: 2s
      retries: 60
